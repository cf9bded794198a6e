//! Responses to requests that are rejected before parsing. They bypass hyper and the handlers.

use http::HeaderValue;
use http::header::DATE;

use crate::message::answer::{self, Answer};
use crate::message::error::{Code, ErrorContext, Failure};
use crate::message::headers::IDEMPOTENCY_KEY;
use crate::message::origin::Origins;
use crate::message::{headers, unread};
use starling_types::{Epoch, RequestId};

/// The values for the common headers of such a response.
pub(crate) struct Signature<'a> {
    pub request_id: &'a RequestId,
    pub epoch: Epoch,
    pub wall_ms: u64,
    pub origins: &'a Origins,
}

impl Signature<'_> {
    /// Adds the common headers, and the `Date` that hyper would add.
    pub(super) fn sign(&self, answer: &mut Answer, came: &[u8]) {
        let headers = answer.headers_mut();
        answer::protect(headers);
        headers.insert(headers::EPOCH.clone(), HeaderValue::from(self.epoch.get()));
        headers.insert(headers::REQUEST_ID.clone(), answer::text(self.request_id.as_str()));
        // Add `Starling-Replayed: false` if the request has an `Idempotency-Key`, or if its headers are incomplete and
        // so might include one.
        if unread::header(came, &IDEMPOTENCY_KEY) != Ok(None) {
            headers.insert(headers::REPLAYED.clone(), HeaderValue::from_static("false"));
        }
        self.origins.mark_unread(came, headers);
        if let Some(date) = answer::http_date(self.wall_ms) {
            headers.insert(DATE, date);
        }
    }
}

/// Builds the rejection of a request. `came` has the bytes received so far.
pub(crate) fn refusal(code: Code, detail: &str, came: &[u8], signature: &Signature<'_>) -> Answer {
    let request_id = signature.request_id;
    tracing::debug!(%request_id, code = code.name(), detail, "refused before it was read");
    let error_context = ErrorContext { request_id, is_write: true };
    let mut answer = Failure::new(code, detail).closing().into_answer(error_context);
    signature.sign(&mut answer, came);
    answer
}
