//! Finds the files of a second store in a directory, as after a copy into a directory that was not empty. RocksDB would
//! delete the other store's data files, and replay its logs.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use super::current_manifest;
use crate::data_folder::DataFolder;
use crate::file_names::Numbered;
use starling_storage::OpenError;

/// The last bytes of a finished data file (`kBlockBasedTableMagicNumber`).
const FOOTER: [u8; 8] = 0x88e2_41b7_85f4_cff7_u64.to_le_bytes();

/// The properties of a data file are within this many bytes of its end, and are not compressed.
const TAIL_BYTES: u64 = 16 << 10;

/// The end of the name of a property. Its value follows, and is the id of the store that wrote the file.
const WRITER_PROPERTY: &[u8] = b".db.identity";

/// That property's value in a file that was written outside of any store.
const NO_STORE: &[u8] = b"SST Writer";

/// Fails if one of these files belongs to another store, or to a later state of this one.
pub(super) fn refuse(
    folder: &DataFolder,
    names: &[String],
    store_id: &[u8],
    is_live: impl Fn(u64) -> bool,
) -> Result<(), OpenError> {
    let dir = folder.held();
    let unlisted = Numbered::Data.among(names).filter(|number| !is_live(*number));
    let foreign = unlisted
        .map(|number| Numbered::Data.name(number))
        .find(|name| is_foreign(&dir.join(name), store_id).unwrap_or(false));
    match foreign.or_else(|| later_manifest(dir, names)) {
        Some(file) => Err(OpenError::Mixed { dir: folder.named().into(), file }),
        None => Ok(()),
    }
}

/// A manifest that was in use after the current one. An interrupted opening also leaves a later manifest, but it has not
/// written its options yet.
fn later_manifest(dir: &Path, names: &[String]) -> Option<String> {
    let used = current_manifest(dir)? + 1..Numbered::Options.among(names).max()?;
    let later = Numbered::Manifest.among(names).find(|number| used.contains(number))?;
    Some(Numbered::Manifest.name(later))
}

fn is_foreign(path: &Path, store_id: &[u8]) -> io::Result<bool> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    if !tail.ends_with(&FOOTER) {
        return Ok(false);
    }
    let property = tail.windows(WRITER_PROPERTY.len()).rposition(|it| it == WRITER_PROPERTY);
    let writer = property.map(|at| &tail[at + WRITER_PROPERTY.len()..]);
    Ok(writer.is_some_and(|writer| !writer.starts_with(store_id) && !writer.starts_with(NO_STORE)))
}
