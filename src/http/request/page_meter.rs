//! Usage accounting and rate limiting for the pages of a key listing, an index query or a change feed. A stream can run
//! for long, so the caller's rights and limits are looked up again for each page.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::sleep;

use crate::message::error::Failure;
use crate::request::access::Reader;
use crate::request::app::{App, Call, Observer};
use crate::request::tenants::{Limiter, RequestCost};
use crate::request::usage::{token_name, value_bytes};
use starling_node::operation::{Caller, ChangesPage, KeyChange, KeyUse, ListAnswer, UseKind};
use starling_types::Bucket;

/// How often a throttled stream checks whether its limit was raised.
const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct PageMeter {
    limiter: Limiter,
    observer: Arc<dyn Observer>,
    /// `None`: anybody may read.
    reader: Option<Reader>,
    /// The caller at the start of the request.
    caller: Option<Caller>,
    bucket: Bucket,
    /// A HEAD returns no values, so it is charged none.
    is_head: bool,
    /// True until the first page is charged. Each key costs one request of the rate limit, but the first key was
    /// already paid for at admission.
    is_first: AtomicBool,
}

impl PageMeter {
    pub(crate) fn new(app: &App, call: &Call<'_>, bucket: &Bucket) -> Self {
        Self {
            limiter: app.limiter.clone(),
            observer: Arc::clone(&app.observer),
            reader: Reader::of(app, call, bucket),
            caller: call.caller.clone(),
            bucket: bucket.clone(),
            is_head: call.is_head(),
            is_first: AtomicBool::new(true),
        }
    }

    /// Authenticates the caller again, and fails if it has lost read access. `None` if anybody may read.
    pub(crate) fn check(&self) -> Result<Option<Caller>, Failure> {
        self.reader.as_ref().map(Reader::caller).transpose()
    }

    /// Waits until the rates of the token and the bucket allow another page.
    pub(crate) async fn wait(&self) -> Result<(), Failure> {
        while let Some(delay) = self.limiter.delay(self.check()?.as_ref(), &self.bucket) {
            sleep(delay.min(LOOK_EVERY) + Duration::from_millis(1)).await;
        }
        Ok(())
    }

    pub(crate) fn note_page(&self, page: &ListAnswer) {
        self.note(
            page.key_count(),
            page.keys.iter().map(|listed| value_bytes(&listed.shown)).sum(),
        );
    }

    /// Records the usage of a change feed page, in the same way as for a key listing. Empty pages are free.
    pub(crate) fn note_changes(&self, page: &ChangesPage, with_values: bool) {
        let bytes = page.changes.iter().map(|change| match &**change {
            KeyChange::Written(listed) if with_values => value_bytes(&listed.shown),
            _ => 0,
        });
        if !page.changes.is_empty() {
            self.note(page.changes.len(), bytes.sum());
        }
    }

    fn note(&self, keys: usize, bytes: u64) {
        let bucket = &self.bucket;
        let token = token_name(self.caller.as_ref());
        let requests =
            keys.saturating_sub(self.is_first.swap(false, Ordering::Relaxed).into()) as u64;
        self.limiter.charge(
            self.check().ok().flatten().as_ref(),
            bucket,
            RequestCost { requests, bytes: if self.is_head { 0 } else { bytes } },
        );
        let kind = UseKind::List;
        let token = token.as_deref();
        self.observer.key_used(&KeyUse { kind, bucket, key: None, token, bytes, siblings: None });
    }
}
