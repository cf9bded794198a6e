//! Replaces a file only once its new content is whole.

use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::terminal;
use starling_admin::private;

/// The new content of a file. It is deleted if this is dropped.
pub(super) struct Replacement<'a> {
    path: &'a Path,
    content: NamedTempFile,
}

impl<'a> Replacement<'a> {
    pub(super) fn begin(path: &'a Path) -> io::Result<Self> {
        let content = if path.is_symlink() {
            NamedTempFile::new()?
        } else {
            NamedTempFile::new_in(path.with_file_name("."))?
        };
        Ok(Self { path, content })
    }

    pub(super) fn writer(&self) -> io::Result<File> {
        self.content.as_file().try_clone()
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        if !self.path.is_symlink() {
            self.content.as_file().sync_data()?;
            self.content.persist(self.path)?;
            return Ok(());
        }
        // A rename would replace the link itself. It may be /dev/stdout, whose file the shell holds open.
        let mut file = private::file_options().truncate(true).open(self.path)?;
        private::restrict(&file, self.path, &terminal::progress())?;
        self.content.rewind()?;
        io::copy(&mut self.content, &mut file)?;
        file.sync_data()
    }
}
