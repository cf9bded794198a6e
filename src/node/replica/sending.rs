//! Tracks keys whose records are being sent to other replicas, so that they are not purged (correctness, section 6,
//! "Strip"). Keys are tracked regardless of their vnode: while a bucket's n changes, a write that was minted in one
//! vnode may continue in another.

use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;

use crate::layout::Place;
use starling_types::{Bucket, KeyPath};

#[derive(Debug, Default)]
pub struct Sending {
    keys: Arc<Mutex<HashMap<KeyPath, u32>>>,
}

/// Held while a key's record is being sent.
#[derive(Debug)]
pub struct SendGuard {
    keys: Arc<Mutex<HashMap<KeyPath, u32>>>,
    path: KeyPath,
}

impl Sending {
    /// Marks a key's record as being sent until the guard is dropped.
    pub fn begin(&self, path: &KeyPath) -> SendGuard {
        let path = path.clone();
        let mut keys = self.keys.lock();
        *keys.entry(path.clone()).or_default() += 1;
        drop(keys);
        SendGuard { keys: Arc::clone(&self.keys), path }
    }

    /// Whether a key's record is being sent.
    pub fn has(&self, place: &Place) -> bool {
        let keys = self.keys.lock();
        keys.contains_key(&place.path)
    }

    /// Whether any record of a bucket is being sent.
    pub fn has_key_of(&self, bucket: &Bucket) -> bool {
        let keys = self.keys.lock();
        keys.keys().any(|path| path.bucket == *bucket)
    }
}

impl Drop for SendGuard {
    fn drop(&mut self) {
        let mut keys = self.keys.lock();
        if let Some(count) = keys.get_mut(&self.path) {
            *count -= 1;
            if *count == 0 {
                keys.remove(&self.path);
            }
        }
    }
}
