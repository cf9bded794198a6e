//! Finds the files of a second store in a directory, as after a copy into a directory that was not empty. RocksDB would
//! delete the other store's data files, and replay its logs.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use super::current_manifest;
use crate::file_names::Numbered;
use crate::manifest::{ManifestContents, first_number};

/// The last bytes of a finished data file (`kBlockBasedTableMagicNumber`).
const FOOTER: [u8; 8] = 0x88e2_41b7_85f4_cff7_u64.to_le_bytes();

/// The properties of a data file are within this many bytes of its end, and are not compressed.
const TAIL_BYTES: u64 = 16 << 10;

/// The end of the name of a property. Its value follows, and is the id of the store that wrote the file.
const WRITER_PROPERTY: &[u8] = b".db.identity";

/// That property's value in a file that was written outside of any store.
const NO_STORE: &[u8] = b"SST Writer";

/// The end of the name of the property with a data file's highest sequence number.
const SEQUENCE_PROPERTY: &[u8] = b"key.largest.seqno";

/// A log whose number is this far beyond that of the oldest log is not RocksDB's, such as `20270101.log`.
pub(super) const FARTHEST_LOG: u64 = 1_000_000;

/// A file of a closed store that belongs to another store, or to a later state of this one. `reached` is the last sequence
/// number that an opening would recover.
pub(super) fn in_closed_store(
    dir: &Path,
    names: &[String],
    manifest: &ManifestContents,
    reached: Option<u64>,
) -> Option<String> {
    let is_live = |number: u64| manifest.data_files.contains_key(&number);
    let is_foreign =
        |number: &u64| store_id_in(dir, *number).is_some_and(|id| id != manifest.store_id);
    let is_too_far = |log: &u64| *log > manifest.oldest_log + FARTHEST_LOG;
    later_manifest(dir, names)
        .or_else(|| data_file(dir, names, &manifest.store_id, is_live, reached))
        .or_else(|| {
            Some(Numbered::Manifest.name(Numbered::Manifest.among(names).find(is_foreign)?))
        })
        .or_else(|| Some(Numbered::Log.name(Numbered::Log.among(names).find(is_too_far)?)))
}

/// An unlisted data file of another store, or one with writes after `reached`. A crash leaves unlisted files too, but the
/// logs or other data files have their writes.
pub(super) fn data_file(
    dir: &Path,
    names: &[String],
    store_id: &[u8],
    is_live: impl Fn(u64) -> bool,
    reached: Option<u64>,
) -> Option<String> {
    let unlisted = Numbered::Data.among(names).filter(|number| !is_live(*number));
    unlisted.map(|number| Numbered::Data.name(number)).find(|name| {
        let tail = tail_of(&dir.join(name)).unwrap_or_default();
        let is_foreign = property(&tail, WRITER_PROPERTY)
            .is_some_and(|writer| !writer.starts_with(store_id) && !writer.starts_with(NO_STORE));
        let sequence = property(&tail, SEQUENCE_PROPERTY).and_then(first_number);
        tail.ends_with(&FOOTER) && (is_foreign || (reached.is_some() && sequence > reached))
    })
}

/// The id of the store that wrote a manifest.
pub(super) fn store_id_in(dir: &Path, manifest: u64) -> Option<Vec<u8>> {
    let bytes = fs::read(dir.join(Numbered::Manifest.name(manifest))).ok()?;
    Some(ManifestContents::parse(&bytes)?.store_id).filter(|id| !id.is_empty())
}

/// A manifest that was in use after the current one. An interrupted opening also leaves a later manifest, but it has not
/// written its options yet.
fn later_manifest(dir: &Path, names: &[String]) -> Option<String> {
    let used = current_manifest(dir)? + 1..Numbered::Options.among(names).max()?;
    let later = Numbered::Manifest.among(names).find(|number| used.contains(number))?;
    Some(Numbered::Manifest.name(later))
}

fn tail_of(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(TAIL_BYTES)))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(tail)
}

/// The bytes that begin with the value of a property.
fn property<'a>(tail: &'a [u8], name: &[u8]) -> Option<&'a [u8]> {
    let at = tail.windows(name.len()).rposition(|it| it == name)?;
    Some(&tail[at + name.len()..])
}
