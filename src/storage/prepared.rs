//! Sorted entries that are ready to be added to a store as a whole.

use std::path::PathBuf;

use crate::{Batch, Space};

/// The result of [`Store::prepare_sorted`](crate::Store::prepare_sorted). Only that store can add it.
#[derive(Debug)]
pub enum Prepared {
    Batch(Batch),
    File(PreparedFile),
}

/// A data file that its store does not use yet. Dropping this removes the file.
#[derive(Debug)]
pub struct PreparedFile {
    pub space: Space,
    pub path: PathBuf,
}

impl Drop for PreparedFile {
    fn drop(&mut self) {
        // The store may have taken the file. If one stays, the store removes it when it is opened again.
        drop(std::fs::remove_file(&self.path));
    }
}
