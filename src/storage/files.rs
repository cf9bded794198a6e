//! The reports of a store about its files.

use std::fmt;
use std::path::PathBuf;

/// The advice for files with a wrong owner or mode.
pub(crate) const PERMISSION_CURE: &str = "give the whole data directory to the user who runs the node, with `chown -R` \
                                          and `chmod -R u+rwX`";

/// A file or folder that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileNotice {
    pub condition: FileCondition,
    pub path: PathBuf,
}

/// The reason for a [`FileNotice`], the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileCondition {
    /// The data directory no longer has its path. The store goes on in it.
    FolderMoved,
    /// The log has vanished or was cut, and flushing its writes has failed.
    LogUnsaved,
    /// This process may not read the file, or may not link it into a checkpoint.
    Forbidden,
    /// Like `Missing`, for a file that no other replica can replace.
    MetadataMissing,
    /// The file is missing or too short. The store still uses it if it returns.
    Missing,
    /// The manifest was removed, cut or exchanged. Closing the store writes a new one.
    ManifestLost,
    /// A folder with the store as it was before files were given up.
    StoreKept,
    /// The file was given up, and the node has not dropped all its records yet.
    BeingReplaced,
    /// The file was given up, and is now kept outside the store.
    SetAside,
    /// The file was given up when the store was opened.
    GivenUp,
    /// A log or a data file has vanished or was cut, and the process could still save its writes.
    Saved,
}

impl fmt::Display for FileNotice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match self.condition {
            FileCondition::FolderMoved => {
                write!(f, "{path} was moved or removed: put it back before the node restarts")
            }
            FileCondition::LogUnsaved => write!(
                f,
                "{path} was removed or cut, and its writes are only in memory: check the disk, and keep the node running"
            ),
            FileCondition::Forbidden => {
                write!(f, "{path} has a wrong owner or mode: {PERMISSION_CURE}")
            }
            FileCondition::MetadataMissing => write!(
                f,
                "{path} is missing or too short, and has the node's own metadata: put it back before the node stops. \
                 Otherwise it needs --rebuild. If no other node has its keys, save them now with `starling export`"
            ),
            FileCondition::Missing => write!(
                f,
                "{path} is missing or too short: put it back if you can. If all data of the node has other replicas, \
                 the node repairs itself. Otherwise a start with --accept-loss gives the file up. Before that, try \
                 `starling export`: the running node may still read the file"
            ),
            FileCondition::ManifestLost => {
                write!(
                    f,
                    "{path} was removed or overwritten. The node writes a new one when it closes its store, so don't kill it"
                )
            }
            FileCondition::StoreKept => write!(
                f,
                "{path} keeps the store as it was before files were given up. The node removes this folder after a \
                 complete repair. If it stays, keys may be lost: see \"Missing files\" in docs/repair.md"
            ),
            FileCondition::BeingReplaced => {
                write!(f, "{path} was missing or too short, and its records are being replaced")
            }
            FileCondition::SetAside => write!(
                f,
                "{path} is set aside, because the node has given this file up. Delete it once you know that no key is \
                 lost"
            ),
            FileCondition::GivenUp => {
                write!(f, "{path} was missing or too short, and the node has gone on without it")
            }
            FileCondition::Saved => write!(
                f,
                "{path} was removed or cut, and its writes were saved from memory. Keep clean-up jobs out of this \
                 folder: its *.log files hold data"
            ),
        }
    }
}
