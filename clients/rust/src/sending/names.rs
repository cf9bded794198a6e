//! The names that edits send as `Starling-Sender`.
//!
//! To detect retries, a document remembers only the last write of each sender name. So two edits in flight must not
//! share a name. For the same reason, a name is never reused if a delayed attempt of its edit may still reach a node.

use std::process;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::request::new_write_id;

/// The names that no edit uses now.
#[derive(Debug, Default)]
pub(crate) struct SenderNames(Mutex<FreeNames>);

#[derive(Debug, Default)]
struct FreeNames {
    names: Vec<String>,
    /// The id of the owning process, to detect a fork.
    process: u32,
}

impl SenderNames {
    /// Reuses the most recently freed name, so that few names are in use. Creates one if none is free.
    pub(crate) fn take(&self) -> String {
        self.free().names.pop().unwrap_or_else(new_write_id)
    }

    /// Frees a name whose edit was sent once, and whose outcome is known.
    pub(crate) fn give_back(&self, name: String) {
        self.free().names.push(name);
    }

    fn free(&self) -> MutexGuard<'_, FreeNames> {
        let mut free = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let process = process::id();
        if free.process != process {
            // After a fork, the parent still uses these names.
            *free = FreeNames { names: Vec::new(), process };
        }
        free
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_reused_only_by_its_own_process() {
        let names = SenderNames::default();
        let name = names.take();
        names.give_back(name.clone());
        assert_eq!(names.take(), name);

        names.give_back(name.clone());
        // A real fork would need `unsafe`.
        names.0.lock().unwrap().process += 1;
        assert_ne!(names.take(), name);
    }
}
