//! Finds the large records that a commit replaces. The result decides when a file is swept. The sweep looks up each key
//! again.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::pointer::Pointer;
use crate::database::Database;
use crate::read;
use crate::record_cache::{CacheKey, Known, RecordCache};
use starling_storage::{Batch, BatchEntry, Space};

/// The pointers that a commit replaces.
pub(crate) enum Replaced {
    These(Vec<Pointer>),
    /// Any pointer may be replaced.
    Unknown,
}

impl Replaced {
    /// Looks the old pointers up, before the commit. The node has just read these keys, so they are usually in memory.
    pub(crate) fn by<'a>(
        batches: impl Iterator<Item = &'a Batch>,
        database: &Database,
        cache: &RecordCache,
    ) -> Self {
        let mut replaced = Vec::new();
        if database.values().table.lock().is_empty() {
            return Self::These(replaced);
        }
        let pointer = |stored: Option<&Bytes>| Pointer::of(Space::Records, stored?);
        let mut written = BTreeMap::new();
        for change in batches.flat_map(Batch::changes) {
            let (key, new) = match change {
                BatchEntry::Put { space: Space::Records, key, value } => (key, Some(value)),
                BatchEntry::Delete { space: Space::Records, key } => (key, None),
                BatchEntry::DeleteRange { space: Space::Records, .. } => return Self::Unknown,
                _ => continue,
            };
            replaced.extend(match written.insert(key, new) {
                Some(earlier) => pointer(earlier),
                None => match cache.get(CacheKey::of_record(key)) {
                    Known::Value(old) => pointer(old.as_ref()),
                    Known::Nothing(_) => match read::pointer(database, key) {
                        Ok(old) => old,
                        Err(_) => return Self::Unknown,
                    },
                },
            });
        }
        Self::These(replaced)
    }

    /// Counts the records as dead, once the commit has ended.
    pub(crate) fn note(self, database: &Database, has_succeeded: bool) {
        let files = database.values();
        let sequence = || database.db().latest_sequence_number();
        match self {
            _ if !has_succeeded => files.table.lock().note_failed_commit(sequence() + 1),
            Self::Unknown => files.table.lock().note_all_replaced(sequence()),
            Self::These(pointers) => {
                for Pointer { row, .. } in pointers {
                    files.table.lock().note_replaced(&row, sequence());
                    files.cache.lock().forget(&row);
                }
            }
        }
    }
}
