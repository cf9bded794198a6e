//! Reports reads and writes of keys to the observer, the limits and the audit log.
//! Single requests and operations of batches are reported alike.

use std::borrow::Cow;

use http::Method;

use super::app::{App, Call};
use super::tenants::RequestCost;
use crate::message::error::{Code, Failure};
use starling_node::operation::{
    AuditEntry, Caller, Get, GetAnswer, KeyUse, OperationError, UseKind, Write, WriteAnswer,
};
use starling_protocol::causality::{Content, Shown, Version};
use starling_types::dates;
use starling_types::{Bucket, KeyPath};

/// Reads a key, and reports it.
pub(crate) async fn read(
    app: &App,
    call: &Call<'_>,
    get: Get,
) -> Result<GetAnswer, OperationError> {
    let path = get.path.clone();
    let read = app.service.get(get).await;
    note_read(app, call, &path, read.as_ref().ok());
    read
}

/// Reports a finished read to the usage statistics. `read` is `None` if the read failed.
pub(crate) fn note_read(app: &App, call: &Call<'_>, path: &KeyPath, read: Option<&GetAnswer>) {
    let bytes = read.map_or(0, |read| value_bytes(&read.shown));
    app.observer.key_used(&KeyUse {
        kind: UseKind::Read,
        bucket: &path.bucket,
        key: Some(&path.key),
        token: token_name(call.caller.as_ref()).as_deref(),
        bytes,
        siblings: read.map(|read| read.siblings),
    });
}

/// Charges the bytes of returned values to the rate limits. A request's body is charged while it is read.
pub(crate) fn charge_bytes(app: &App, call: &Call<'_>, bucket: &Bucket, bytes: u64) {
    if call.may_be_limited {
        app.limiter.charge(call.caller.as_ref(), bucket, RequestCost { requests: 0, bytes });
    }
}

pub(crate) fn token_name(caller: Option<&Caller>) -> Option<Cow<'_, str>> {
    caller.map(|caller| caller.entry.holder.name())
}

pub(crate) fn value_bytes(shown: &Shown) -> u64 {
    let versions = match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions.as_slice(),
    };
    versions.iter().filter_map(Version::value).map(|value| value.body.len() as u64).sum()
}

/// Writes a key, and reports it.
pub(crate) async fn write(
    app: &App,
    call: &Call<'_>,
    write: Write,
) -> Result<WriteAnswer, OperationError> {
    let begun = BegunWrite::new(app, call, &write);
    let wrote = app.service.write(write).await;
    begun.end(wrote.as_ref());
    wrote
}

/// A write whose outcome is not reported yet. The audit line is written on drop, because a write continues after its
/// client disconnects and must still be logged.
pub(crate) struct BegunWrite<'a> {
    app: &'a App,
    call: &'a Call<'a>,
    outcome: &'static str,
    path: KeyPath,
    /// `None` for a deletion.
    value_bytes: Option<u64>,
    is_edit: bool,
}

impl<'a> BegunWrite<'a> {
    pub(crate) fn new(app: &'a App, call: &'a Call<'a>, write: &Write) -> Self {
        let value_bytes = match &write.mutation.content {
            Content::Value(value) => Some(value.body.len() as u64),
            Content::Tombstone => None,
        };
        let path = write.mutation.path.clone();
        let is_edit = write.kind.is_edit();
        Self { app, call, outcome: "unknown", path, value_bytes, is_edit }
    }

    /// Sets the outcome of a failed write for the audit log. Unlike `end`, it does not update the usage statistics.
    pub(crate) fn fail(mut self, code: Code) {
        self.outcome = code.name();
    }

    pub(crate) fn end(mut self, wrote: Result<&WriteAnswer, &OperationError>) {
        self.outcome = match wrote {
            Ok(wrote) if wrote.is_replay => "replayed",
            Ok(_) => "ok",
            Err(error) => Failure::from(error.clone()).code().name(),
        };
        self.app.observer.key_used(&KeyUse {
            kind: if self.value_bytes.is_some() { UseKind::Write } else { UseKind::Delete },
            bucket: &self.path.bucket,
            key: Some(&self.path.key),
            token: token_name(self.call.caller.as_ref()).as_deref(),
            bytes: self.value_bytes.filter(|_| wrote.is_ok()).unwrap_or(0),
            siblings: match wrote {
                Ok(wrote) => Some(wrote.siblings),
                Err(OperationError::TooManySiblings { count, .. }) => Some(*count),
                Err(_) => None,
            },
        });
    }
}

impl Drop for BegunWrite<'_> {
    fn drop(&mut self) {
        let log = self.app.observer.audit_log().filter(|log| log.covers(&self.path.bucket));
        let Some(log) = log else { return };
        let token = self.call.caller.as_ref().map(|caller| (caller.entry.name(), caller.id));
        log.record(&AuditEntry {
            time: &dates::rfc3339(self.app.service.wall_ms()),
            operation: match self.value_bytes {
                None => "delete",
                Some(_) if self.is_edit => "edit",
                Some(_) if self.call.head.method == Method::PATCH => "patch",
                Some(_) => "put",
            },
            path: &self.path,
            outcome: self.outcome,
            token: token.as_ref().map(|(name, id)| (name.as_str(), *id)),
            client: self.call.client,
            forwarded_for: self.call.forwarded_for(),
            request_id: &self.call.request_id,
        });
    }
}
