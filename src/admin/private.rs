//! Keeps files with users' data from the other users of a machine.

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use rustix::fs::Mode;

use crate::progress::Progress;

/// The permission bits of the group and of all other users.
const OF_OTHERS: u32 = 0o077;

/// Makes all files and folders private that this process creates from now on. The libraries that write backups and
/// work files take no mode.
pub fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Returns options that open a file for writing, and create it for its owner only. An existing file needs [`restrict`].
pub fn file_options() -> OpenOptions {
    let mut options = File::options();
    options.write(true).create(true).mode(0o600);
    options
}

/// Takes the rights to an open file or folder from all users except its owner. Leaves devices and pipes alone.
///
/// Only warns if that is impossible, because some file systems have no modes.
pub fn restrict(file: &File, path: &Path, progress: &Progress) -> io::Result<()> {
    let found = file.metadata()?;
    let mode = found.permissions().mode();
    if mode & OF_OTHERS == 0 || !(found.is_file() || found.is_dir()) {
        return Ok(());
    }
    // Some file systems report success and keep the mode, so only the new mode tells.
    drop(file.set_permissions(Permissions::from_mode(mode & !OF_OTHERS)));
    if file.metadata()?.permissions().mode() & OF_OTHERS != 0 {
        let path = path.display();
        progress.note(&format!(
            "warning: other users may be able to read {path}, and its mode can't be changed"
        ));
    }
    Ok(())
}
