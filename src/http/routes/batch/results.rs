//! Builds the response to a batch, one result at a time.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use http::HeaderValue;
use http::header::CONTENT_TYPE;

use super::MAX_BYTES;
use super::operation::{EndedOperation, OperationOutcome, path};
use super::request::Operation;
use crate::message::answer::{self, Answer};
use crate::message::error::{Code, Failure};
use crate::message::late::{LateJson, encoded_bytes};
use crate::message::preconditions::Both;
use crate::request::app::{App, Call};
use crate::request::usage;
use crate::routes::{hints, kv};
use starling_api::batch::{BatchResults, DoneOperation, FoundSiblings, FoundValue, KeyName};
use starling_node::memory::{SMALL_BYTES, Share};
use starling_node::operation::{GetAnswer, OperationError, WriteAnswer};
use starling_protocol::causality::{Shown, Version};
use starling_types::dates;

/// About how long a result is without its value.
const RESULT_BYTES: usize = 512;

/// Marks a successful response in which some operation failed on the server's side.
#[derive(Clone, Copy, Debug)]
pub struct Trouble(pub Code);

pub(super) struct Results<'a> {
    app: &'a App,
    call: &'a Call<'a>,
    json: LateJson,
    failed: usize,
    /// The first server-side failure.
    trouble: Option<Trouble>,
    /// The operations that were not begun because the node is not ready.
    unready: Vec<Failure>,
    /// The total number of results, and how many are still missing.
    count: usize,
    left: usize,
    /// The memory reserved for the operations. It grows with the values that were read.
    share: Option<Share>,
}

impl<'a> Results<'a> {
    /// Starts an empty list for `count` results.
    pub(super) fn new(
        app: &'a App,
        call: &'a Call<'_>,
        count: usize,
        share: Option<Share>,
    ) -> Self {
        let json = LateJson::default();
        Self {
            app,
            call,
            json,
            failed: 0,
            trouble: None,
            unready: Vec::new(),
            count,
            left: count,
            share,
        }
    }

    /// Adds the result of the next operation.
    pub(super) fn add(&mut self, ended: EndedOperation<'_>) {
        if self.json.len() > 0 {
            self.json.put_text(",");
        }
        self.left -= 1;
        let EndedOperation { operation, expected, outcome } = ended;
        let added = outcome.and_then(|outcome| match outcome {
            OperationOutcome::Wrote(wrote) => {
                self.add_write(operation, &wrote);
                Ok(())
            }
            OperationOutcome::Read(got) => self.add_read(operation, &expected, got),
        });
        if let Err(failure) = added {
            if failure.code() == Code::Internal {
                let detail = failure.detail();
                tracing::error!(request_id = %self.call.request_id, detail, "internal error");
            }
            self.failed += 1;
            let result = failure.as_result();
            if result.status >= 500 {
                self.trouble.get_or_insert(Trouble(failure.code()));
            }
            self.json.put(&result);
            if failure.code() == Code::NotReady && !result.maybe_applied {
                self.unready.push(failure);
            }
        }
    }

    fn add_write(&mut self, operation: &Operation<'_>, wrote: &WriteAnswer) {
        let counters = operation.said.edit.map(|_| wrote.counters.clone());
        self.json.put(&DoneOperation {
            status: if counters.is_some() { 200 } else { 204 },
            version: Some(wrote.version.to_string()),
            etag: wrote.set.map(|set| answer::etag_text(set, "")),
            context: Cow::Borrowed(&wrote.context),
            session: wrote.session.as_deref().map(Cow::from),
            staleness: None,
            siblings: wrote.siblings,
            expires: wrote.expires_ms.map(dates::rfc3339),
            revision: wrote.revision,
            replayed: operation.said.idempotency_key.as_ref().map(|_| wrote.is_replay),
            counters,
            hint: hints::of_edit(&operation.said.bucket, wrote),
        });
    }

    fn add_read(
        &mut self,
        operation: &Operation<'_>,
        expected: &Both<'_>,
        mut got: GetAnswer,
    ) -> Result<(), Failure> {
        let shown = std::mem::replace(&mut got.shown, Shown::Nothing { deleted: false });
        let (suffix, versions) = match shown {
            Shown::Nothing { deleted } => return Err(kv::not_found(deleted, got)),
            Shown::One(version) => ("", vec![version]),
            Shown::Siblings(versions) => (".j", versions),
        };
        let etag = answer::etag(got.set, suffix);
        let is_known = kv::unmodified(expected, Some(&etag), &got)?;
        let etag = etag.to_str().unwrap_or_default().to_owned();
        let bytes = versions.iter().filter_map(Version::value).map(|value| value.body.len()).sum();
        let mut json = LateJson::with_room(RESULT_BYTES + encoded_bytes(bytes).min(SMALL_BYTES));
        if is_known {
            json.put(&DoneOperation {
                status: 304,
                version: None,
                etag: Some(etag),
                context: Cow::Borrowed(&*got.context),
                session: got.freshness.session.as_deref().map(Cow::from),
                staleness: got.freshness.staleness_ms,
                siblings: got.siblings,
                expires: got.expires_ms.map(dates::rfc3339),
                revision: got.exact.map(|read| read.revision),
                replayed: None,
                counters: None,
                hint: None,
            });
        } else {
            put_found(&mut json, operation, etag, &versions, &got);
        }
        // Release the read's memory reservation first. `make_room` reserves memory for the same values again.
        drop(got.share.take());
        self.make_room(json.len())?;
        if self.call.may_be_limited && !is_known {
            usage::charge_bytes(self.app, self.call, &path(operation)?.bucket, bytes as u64);
        }
        if self.json.len() == 0 {
            // Size the buffer from the first result, because the others are often about as large.
            self.json.reserve((json.len() * self.count).min(SMALL_BYTES * 4));
        }
        self.json.append(json);
        Ok(())
    }

    /// Reserves `bytes` of memory for a result.
    fn make_room(&mut self, bytes: usize) -> Result<(), Failure> {
        // The value would not fit even if all other results were short. Return a permanent error, because retrying this
        // batch can't help.
        if bytes + (self.count - 1) * RESULT_BYTES > MAX_BYTES {
            let detail =
                "this value is too large for the response to a batch; read it with GET /v1/kv";
            return Err(Failure::new(Code::ValueTooLarge, detail));
        }
        let all = self.json.len() + bytes;
        // Leave space for a short result for each remaining operation, so that its error can always be reported.
        if all + self.left * RESULT_BYTES > MAX_BYTES {
            let detail = "with this value the response would be larger than 16 MiB; ask for it in another batch";
            return Err(Failure::new(Code::Overloaded, detail));
        }
        let has_room = all <= SMALL_BYTES
            || match &mut self.share {
                Some(share) => share.try_grow_to(all),
                None => {
                    self.share = self.app.service.memory().clients.try_take(all);
                    self.share.is_some()
                }
            };
        if has_room { Ok(()) } else { Err(OperationError::Overloaded.into()) }
    }

    /// The response, once all operations have ended.
    ///
    /// # Errors
    /// `not-ready` if every operation failed with that error. The whole request fails so that proxies, which see only
    /// the HTTP status, try another node.
    pub(super) fn into_answer(mut self) -> Result<Answer, Failure> {
        if self.unready.len() == self.count
            && let Some(failure) = self.unready.pop()
        {
            return Err(failure);
        }
        let mut json = LateJson::default();
        let head = BatchResults { failed: self.failed, results: Vec::new() };
        json.put_with_list(&head, once(self.json), LateJson::append);
        let bytes = json.len();
        let mut answer = Answer::new(json.into_payload());
        answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(trouble) = self.trouble {
            answer.extensions_mut().insert(trouble);
        }
        if let Some(mut share) = self.share.filter(|_| bytes > SMALL_BYTES) {
            share.shrink_to(bytes);
            answer.body_mut().keep(Arc::new(share));
        }
        Ok(answer)
    }
}

/// Appends the result of a GET: one value, or siblings.
fn put_found(
    json: &mut LateJson,
    operation: &Operation<'_>,
    etag: String,
    versions: &[Version],
    got: &GetAnswer,
) {
    let key = KeyName::of(&operation.key);
    let context = Cow::Borrowed(&*got.context);
    let session = got.freshness.session.as_deref().map(Cow::from);
    let staleness = got.freshness.staleness_ms;
    if let [version] = versions
        && let Some(value) = version.value()
    {
        let meta =
            value.shown_meta().map(|(name, text)| (name.as_str().into(), text.as_str().into()));
        let found = FoundValue {
            status: 200,
            key,
            version: version.dot().to_string(),
            etag,
            context,
            session,
            staleness,
            siblings: got.siblings,
            modified: dates::rfc3339(version.stamp().wall_ms()),
            written: value.written().map(ToString::to_string),
            expires: got.expires_ms.map(dates::rfc3339),
            revision: got.exact.map(|read| read.revision),
            bytes: value.body.len(),
            content_type: kv::type_of(value).into(),
            content_encoding: kv::non_empty(&value.content_encoding).map(Cow::from),
            meta: meta.collect(),
            value: String::new(),
        };
        return json.put_with_value(&found, &value.body);
    }
    let newest = versions.iter().map(|version| version.stamp().wall_ms()).max();
    let found = FoundSiblings {
        status: 300,
        key,
        version: None,
        etag,
        context,
        session,
        staleness,
        siblings: got.siblings,
        modified: dates::rfc3339(newest.unwrap_or_default()),
        expires: got.expires_ms.map(dates::rfc3339),
        bytes: None,
        content_type: None,
        content_encoding: None,
        meta: BTreeMap::new(),
        versions: Vec::new(),
    };
    kv::put_into(json, &found, versions);
}
