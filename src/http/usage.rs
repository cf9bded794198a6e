//! Reports reads and writes of keys to the observer. Single requests and operations of batches are reported alike.

use super::app::{App, Observer};
use crate::node::operation::{
    Get, GetAnswer, KeyUse, ListAnswer, OperationError, UseKind, Write, WriteAnswer,
};
use crate::protocol::causality::{Content, Shown, Version};
use crate::types::{Bucket, KeyPath};

/// Reads a key, and reports it.
pub(super) async fn read(app: &App, get: Get) -> Result<GetAnswer, OperationError> {
    let path = get.path.clone();
    let read = app.service.get(get).await;
    note_read(app, &path, &read);
    read
}

/// Reports a read that has ended.
pub(super) fn note_read(app: &App, path: &KeyPath, read: &Result<GetAnswer, OperationError>) {
    let read = read.as_ref().ok();
    app.observer.key_used(&KeyUse {
        kind: UseKind::Read,
        bucket: &path.bucket,
        key: Some(&path.key),
        bytes: read.map_or(0, |read| value_bytes(&read.shown)),
        siblings: read.map(|read| read.siblings),
    });
}

/// Reports a page of a list.
pub(super) fn note_page(observer: &dyn Observer, bucket: &Bucket, page: &ListAnswer) {
    let bytes = page.keys.iter().map(|listed| value_bytes(&listed.shown)).sum();
    observer.key_used(&KeyUse { kind: UseKind::List, bucket, key: None, bytes, siblings: None });
}

fn value_bytes(shown: &Shown) -> u64 {
    let versions = match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions.as_slice(),
    };
    versions.iter().filter_map(Version::value).map(|value| value.body.len() as u64).sum()
}

/// Writes a key, and reports it.
pub(super) async fn write(app: &App, write: Write) -> Result<WriteAnswer, OperationError> {
    let begun = BegunWrite::new(app, &write);
    let wrote = app.service.write(write).await;
    begun.end(&wrote);
    wrote
}

/// A write whose outcome is still to be reported.
pub(super) struct BegunWrite<'a> {
    app: &'a App,
    path: KeyPath,
    /// `None` for a deletion.
    value_bytes: Option<u64>,
}

impl<'a> BegunWrite<'a> {
    pub(super) fn new(app: &'a App, write: &Write) -> Self {
        let value_bytes = match &write.mutation.content {
            Content::Value(value) => Some(value.body.len() as u64),
            Content::Tombstone => None,
        };
        Self { app, path: write.mutation.path.clone(), value_bytes }
    }

    pub(super) fn end(self, wrote: &Result<WriteAnswer, OperationError>) {
        self.app.observer.key_used(&KeyUse {
            kind: if self.value_bytes.is_some() { UseKind::Write } else { UseKind::Delete },
            bucket: &self.path.bucket,
            key: Some(&self.path.key),
            bytes: self.value_bytes.filter(|_| wrote.is_ok()).unwrap_or(0),
            siblings: match wrote {
                Ok(wrote) => Some(wrote.siblings),
                Err(OperationError::TooManySiblings { count, .. }) => Some(*count),
                Err(_) => None,
            },
        });
    }
}
