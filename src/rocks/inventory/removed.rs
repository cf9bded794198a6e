//! Writes removed data files again while RocksDB still has them open. That works only on Linux.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::NeededFile;
use crate::monitor::free_bytes;
use crate::open::sync_dir;
use starling_storage::HELD_FOLDERS;

/// Returns whether the file is back. Other kinds of file may still grow, so a copy would lack later writes.
pub(super) fn write_again(dir: &Path, file: &NeededFile) -> io::Result<bool> {
    let path = dir.join(&file.name);
    if path.try_exists()? || free_bytes(dir)? < 2 * file.bytes {
        return Ok(false);
    }
    let Some(mut source) = still_open(dir, &file.name) else { return Ok(false) };
    let new = path.with_extension("dbtmp");
    let written = fs::File::create(&new).and_then(|mut copy| {
        io::copy(&mut source, &mut copy)?;
        copy.sync_all()?;
        // Unlike a rename, this never replaces a file that the operator has put back meanwhile.
        fs::hard_link(&new, path)
    });
    fs::remove_file(new)?;
    written.and_then(|()| sync_dir(dir)).map(|()| true)
}

fn still_open(dir: &Path, name: &str) -> Option<fs::File> {
    let removed = fs::read_link(dir).ok()?.join(format!("{name} (deleted)"));
    let is_removed = |link: &PathBuf| fs::read_link(link).is_ok_and(|target| target == removed);
    let mut links = fs::read_dir(HELD_FOLDERS).ok()?.flatten().map(|entry| entry.path());
    let link = links.find(is_removed)?;
    // RocksDB may have closed the descriptor meanwhile, and another file may have got its number.
    fs::File::open(&link).ok().filter(|_| is_removed(&link))
}
