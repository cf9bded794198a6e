//! The node's PID file.

use std::path::Path;

use anyhow::Context as _;

/// A written PID file, with its previous contents.
pub(crate) struct PidFile<'a> {
    path: &'a Path,
    before: Option<Vec<u8>>,
}

impl<'a> PidFile<'a> {
    /// Writes the id of this process.
    ///
    /// # Errors
    /// If the file can't be written.
    pub(crate) fn write(path: &'a Path) -> anyhow::Result<Self> {
        let before = std::fs::read(path).ok();
        std::fs::write(path, own_line())
            .with_context(|| format!("can't write the process id to {}", path.display()))?;
        Ok(Self { path, before })
    }

    /// Restores the file's previous contents after a failed startup. The previous id may belong to a process that still
    /// runs this node. Does nothing if another process has written its own id meanwhile.
    pub(crate) fn put_back(self) {
        if !std::fs::read(self.path).is_ok_and(|now| now == own_line().as_bytes()) {
            return;
        }
        let put_back = match &self.before {
            Some(before) => std::fs::write(self.path, before),
            None => std::fs::remove_file(self.path),
        };
        if let Err(error) = put_back {
            tracing::warn!(file = %self.path.display(), %error, "could not restore the PID file; it has the wrong process id");
        }
    }
}

fn own_line() -> String {
    format!("{}\n", std::process::id())
}
