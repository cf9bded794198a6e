//! Properties of buckets, as maps that consecutive cluster states share until one of them changes a map.

use std::any::Any;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use starling_types::Bucket;

/// One property of all buckets that have it. `PerBucket<()>` is encoded like a set.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct PerBucket<V>(Arc<BTreeMap<Bucket, V>>);

/// New values of some buckets. `None` removes a bucket.
pub(super) type BucketChanges<V> = Vec<(Bucket, Option<V>)>;

impl<V> Default for PerBucket<V> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<V> Deref for PerBucket<V> {
    type Target = BTreeMap<Bucket, V>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<V: Clone + PartialEq> PerBucket<V> {
    /// Sets or removes a bucket's value. Returns whether that is a change.
    pub(super) fn put(&mut self, bucket: &Bucket, value: Option<V>) -> bool {
        let is_changed = self.get(bucket) != value.as_ref();
        if is_changed {
            apply(Arc::make_mut(&mut self.0), [(bucket.clone(), value)]);
        }
        is_changed
    }

    fn changes_since(&self, before: &dyn BucketField) -> BucketChanges<V>
    where
        V: 'static,
    {
        let before: &Self = (before as &dyn Any).downcast_ref().expect("the same field");
        if Arc::ptr_eq(&self.0, &before.0) { Vec::new() } else { changes(before, self) }
    }
}

/// A [`PerBucket`] of any type. The methods with `before` take the same field of another state.
pub(super) trait BucketField: Any {
    fn changed_buckets(&self, before: &dyn BucketField) -> Vec<Bucket>;

    fn encode_changes(&self, before: &dyn BucketField) -> Bytes;

    /// Applies the result of [`Self::encode_changes`], and returns the encoding of the whole field.
    fn apply_changes(&mut self, encoded: &[u8]) -> Option<Bytes>;

    /// Replaces all values. A field that can't be read is empty.
    fn decode(&mut self, encoded: &[u8]);
}

impl<V: Clone + PartialEq + Serialize + DeserializeOwned + 'static> BucketField for PerBucket<V> {
    fn changed_buckets(&self, before: &dyn BucketField) -> Vec<Bucket> {
        self.changes_since(before).into_iter().map(|(bucket, _)| bucket).collect()
    }

    fn encode_changes(&self, before: &dyn BucketField) -> Bytes {
        encode(&self.changes_since(before))
    }

    fn apply_changes(&mut self, encoded: &[u8]) -> Option<Bytes> {
        let changes: BucketChanges<V> = postcard::from_bytes(encoded).ok()?;
        apply(Arc::make_mut(&mut self.0), changes);
        Some(encode(self))
    }

    fn decode(&mut self, encoded: &[u8]) {
        *self = postcard::from_bytes(encoded).unwrap_or_default();
    }
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(value).expect("plain data always encodes").into()
}

/// The changes that turn `before` into `after`, in the order of the buckets.
pub(super) fn changes<V: Clone + PartialEq>(
    before: &BTreeMap<Bucket, V>,
    after: &BTreeMap<Bucket, V>,
) -> BucketChanges<V> {
    let mut old = before.iter().peekable();
    let mut new = after.iter().peekable();
    let mut changes = Vec::new();
    loop {
        let order = match (old.peek(), new.peek()) {
            (None, None) => return changes,
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            // Most names are shared, and `==` then only compares two pointers.
            (Some((old, _)), Some((new, _))) if old == new => Ordering::Equal,
            (Some((old, _)), Some((new, _))) => old.cmp(new),
        };
        match (old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge())) {
            (Some((_, old)), Some((_, new))) if old == new => {}
            (_, Some((bucket, new))) => changes.push((bucket.clone(), Some(new.clone()))),
            (old, None) => changes.extend(old.map(|(bucket, _)| (bucket.clone(), None))),
        }
    }
}

pub(super) fn apply<V>(
    map: &mut BTreeMap<Bucket, V>,
    changes: impl IntoIterator<Item = (Bucket, Option<V>)>,
) {
    for (bucket, value) in changes {
        match value {
            Some(value) => map.insert(bucket, value),
            None => map.remove(&bucket),
        };
    }
}
