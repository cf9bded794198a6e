//! The names that edits send as `Starling-Sender`.
//!
//! A document remembers only the last write of each name. So no two open edits may share a name, and a name whose edit may
//! still arrive somewhere is never used again.

use std::sync::{Mutex, PoisonError};

use super::request::new_write_id;

/// The names that no edit uses now.
#[derive(Debug, Default)]
pub(crate) struct SenderNames(Mutex<Vec<String>>);

impl SenderNames {
    /// The name that was returned last, so that few names are in use; otherwise a new one.
    pub(crate) fn take(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop().unwrap_or_else(new_write_id)
    }

    /// Returns a name whose edit was sent once, and whose outcome is known.
    pub(crate) fn give_back(&self, name: String) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(name);
    }
}
