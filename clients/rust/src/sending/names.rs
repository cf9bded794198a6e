//! The names that edits send as `Starling-Sender`.
//!
//! To detect retries, a document remembers only the last write of each sender name. So two edits in flight must not
//! share a name. For the same reason, a name is never reused if a delayed attempt of its edit may still reach a node.

use std::sync::{Mutex, PoisonError};

use super::request::new_write_id;

/// The names that no edit uses now.
#[derive(Debug, Default)]
pub(crate) struct SenderNames(Mutex<Vec<String>>);

impl SenderNames {
    /// Reuses the most recently freed name, so that few names are in use. Creates one if none is free.
    pub(crate) fn take(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_else(new_write_id)
    }

    /// Frees a name whose edit was sent once, and whose outcome is known.
    pub(crate) fn give_back(&self, name: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(name);
    }
}
