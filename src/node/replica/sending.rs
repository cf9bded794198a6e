//! Tracks keys whose records are being sent to other replicas, so that they are not purged (correctness, section 6,
//! "Strip"). Keys are tracked regardless of their vnode: while a bucket's n changes, a write that was minted in one
//! vnode may continue in another.

use std::collections::BTreeMap;
use std::sync::Arc;

use foldhash::HashSet;
use parking_lot::Mutex;

use starling_types::{Bucket, KeyPath};

/// The keys of each bundle, by a number that no other bundle here has.
type Bundles = Arc<Mutex<BTreeMap<u64, Vec<KeyPath>>>>;

#[derive(Debug, Default)]
pub(crate) struct Sending(Bundles);

/// Held while the records of a bundle are being sent.
#[derive(Debug)]
pub(crate) struct SendGuard(Bundles, u64);

impl Sending {
    /// Marks records as being sent until the guard is dropped. The caller holds their keys' locks.
    pub(crate) fn begin(&self, paths: Vec<KeyPath>) -> SendGuard {
        let mut bundles = self.0.lock();
        let number = bundles.last_key_value().map_or(0, |(last, _)| last + 1);
        bundles.insert(number, paths);
        SendGuard(Arc::clone(&self.0), number)
    }

    /// The keys among `paths` whose records are being sent.
    pub(crate) fn among<'a>(&self, paths: impl Iterator<Item = &'a KeyPath>) -> HashSet<KeyPath> {
        let asked: HashSet<&KeyPath> = paths.collect();
        self.0.lock().values().flatten().filter(|path| asked.contains(path)).cloned().collect()
    }

    /// Whether any record of a bucket is being sent.
    pub(crate) fn has_key_of(&self, bucket: &Bucket) -> bool {
        self.0.lock().values().flatten().any(|path| path.bucket == *bucket)
    }
}

impl Drop for SendGuard {
    fn drop(&mut self) {
        let _paths = self.0.lock().remove(&self.1);
    }
}
