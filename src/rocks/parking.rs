//! Moves the closed store of a node that waits for its disk into a subfolder. The operator can then copy the node's real
//! files in, and they mix with nothing. A *parked* store has only the identity under which the node waits.
//!
//! `CURRENT` enters the subfolder last, and leaves it first. So a subfolder without that file is from an interrupted move.

use std::fs;
use std::io;
use std::path::Path;

use crate::file_names::{CURRENT, is_of_a_store};
use crate::open::sync_dir;
use crate::operator_files::names;

pub(crate) const FOLDER: &str = "waiting-store";

pub(crate) fn park(dir: &Path) -> io::Result<()> {
    let parked = dir.join(FOLDER);
    fs::create_dir(&parked)?;
    move_all_except_current(dir, &parked)?;
    fs::rename(dir.join(CURRENT), parked.join(CURRENT))?;
    sync_dir(&parked)
}

/// Moves a parked store back, or removes it if another store has arrived.
pub(crate) fn unpark(dir: &Path) -> io::Result<()> {
    let parked = dir.join(FOLDER);
    let discarded = parked.with_extension("old");
    if parked.join(CURRENT).exists() {
        if names(dir)?.iter().any(|name| is_of_a_store(name)) {
            fs::rename(&parked, &discarded)?;
        } else {
            fs::rename(parked.join(CURRENT), dir.join(CURRENT))?;
        }
        sync_dir(dir)?;
    }
    if parked.exists() {
        move_all_except_current(&parked, dir)?;
        fs::remove_dir(&parked)?;
    }
    if discarded.exists() {
        fs::remove_dir_all(discarded)?;
    }
    Ok(())
}

fn move_all_except_current(from: &Path, to: &Path) -> io::Result<()> {
    for name in names(from)? {
        if is_of_a_store(&name) && name != CURRENT {
            fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    sync_dir(to)
}
