//! Request bodies, with limits on their size, their stalls and their total memory.
//!
//! Memory for a large body is reserved in full before the body is read, and before the client gets `100 Continue`. So
//! no request holds half a body while it waits for memory for the rest. A body of unknown length starts without a
//! reservation. Once it outgrows `SMALL_BYTES`, it reserves the maximum body size.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::header::{CONTENT_ENCODING, EXPECT};
use http::request::Parts;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout, timeout_at};

use super::admission::{Admission, Permit};
use super::allowance::Allowance;
use super::app::{App, Call};
use super::tenants::TransferMeter;
use crate::message::digests::ExpectedDigests;
use crate::message::error::{Code, Failure};
use crate::message::limits::HttpLimits;
use starling_node::memory::{Memory, PATIENCE, SMALL_BYTES, Share};
use starling_node::operation::OperationError;

/// An unread body up to this size is read and dropped, so that the connection can be used again.
const MAX_SKIPPED_BYTES: u64 = 64 * 1024;
/// The total timeout for discarding an unread body.
const MAX_SKIPPING: Duration = Duration::from_secs(2);
/// A request whose body takes longer than this releases its admission permit, and is admitted again once the body is
/// complete.
const SLOW: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub struct RequestBody<'a> {
    head: &'a Parts,
    incoming: Body,
    read_bytes: usize,
    limits: &'a HttpLimits,
    /// The client waits for `100 Continue`, which hyper sends when the body is first polled.
    awaits_continue: bool,
    state: BodyState,
    admission: &'a Admission,
    memory: &'a Memory,
    /// The request's admission permit.
    permit: Option<Permit<'a>>,
    /// When the permit is released, if the body is not complete by then.
    slow_at: Instant,
    /// Reserved for a large body while it is read.
    share: Option<Share>,
    /// Reserved for the headers and a small body, from their arrival until the response is made.
    small_share: Option<Share>,
    /// How long the upload may keep its memory reservation while other requests wait for memory.
    allowance: Option<Allowance>,
    /// Set if the request's token or bucket has limits.
    meter: Option<TransferMeter>,
    digests: ExpectedDigests,
}

/// How far a body was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyState {
    /// There may be more.
    Open,
    /// The body was read to its end.
    Whole,
    /// The body failed, stalled or was abandoned, so the connection can't be reused.
    Broken,
}

impl<'a> RequestBody<'a> {
    /// Wraps the body of a request with these headers, which began at `begun`.
    pub fn new(incoming: Body, head: &'a Parts, app: &'a App, begun: Instant) -> Self {
        let awaits_continue = head
            .headers
            .get(EXPECT)
            .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"100-continue"));
        Self {
            head,
            incoming,
            read_bytes: 0,
            limits: &app.limits,
            awaits_continue,
            state: BodyState::Open,
            admission: &app.admission,
            memory: app.service.memory(),
            permit: None,
            slow_at: begun + SLOW,
            share: None,
            small_share: None,
            allowance: None,
            meter: None,
            digests: ExpectedDigests::default(),
        }
    }

    /// Subjects the body to the limits of the request's token and bucket. Call this once `timeout` is parsed.
    pub(crate) fn meter(&mut self, call: &Call<'_>) {
        self.meter = call.upload_meter();
    }

    /// Holds the request's admission permit. A slow body releases it early, so that slow clients can't block others.
    pub(crate) fn take_place(&mut self, permit: Option<Permit<'a>>) {
        self.permit = permit;
    }

    /// Releases the admission permit.
    pub(crate) fn leave_place(&mut self) {
        self.permit = None;
        self.small_share = None;
    }

    /// Whether the body was large enough to need a memory reservation.
    pub(crate) fn was_large(&self) -> bool {
        self.allowance.is_some()
    }

    /// Reads the body to its end. A large body's memory stays reserved until the returned bytes are dropped.
    ///
    /// # Errors
    /// `value-too-large`, before reading if `Content-Length` is too large; `overloaded`; `body-timeout`;
    /// `invalid-request` if the body is truncated or wrongly framed; `digest-mismatch`.
    pub async fn read(&mut self, max_bytes: usize) -> Result<Bytes, Failure> {
        self.check_announced(max_bytes)?;
        self.digests.add(&self.head.headers)?;
        let had_place = self.permit.is_some();
        let announced = usize::try_from(self.incoming.size_hint().lower()).unwrap_or(max_bytes);
        self.make_room(announced, Allowance::new(announced as u64, self.limits)).await?;
        let whole = self.read_all(announced, max_bytes).await?;
        if !self.digests.is_empty() {
            Box::pin(check_digests(std::mem::take(&mut self.digests), whole.clone())).await?;
        }
        if had_place && self.permit.is_none() {
            let admitted = self.admission.admit_first(self.memory.into());
            self.permit = Some(admitted.map_err(App::overloaded)?);
        }
        Ok(match self.share.take() {
            Some(mut share) => {
                share.shrink_to(whole.len());
                Arc::new(share).hold(whole)
            }
            None => {
                self.small_share = self.memory.admit_small(self.head_bytes() + whole.len()).await?;
                whole
            }
        })
    }

    /// Like [`Self::read`], for a body that the node parses as JSON.
    ///
    /// # Errors
    /// Also `unsupported-media-type` if the body is compressed.
    pub(crate) async fn read_json(&mut self, max_bytes: usize) -> Result<Bytes, Failure> {
        let bytes = self.read(max_bytes).await?;
        // The header alone proves nothing: some clients send plain text with `identity` or `utf-8` in it.
        if self.head.headers.contains_key(CONTENT_ENCODING) && std::str::from_utf8(&bytes).is_err()
        {
            let detail =
                "this call takes no Content-Encoding; send the JSON uncompressed, in UTF-8";
            return Err(Failure::new(Code::UnsupportedMediaType, detail));
        }
        Ok(bytes)
    }

    /// The size of the target and the headers, which a write copies into its record.
    fn head_bytes(&self) -> usize {
        self.head.uri.path().len() + self.head.headers.values().map(|it| it.len()).sum::<usize>()
    }

    /// Checks the size that the client announced.
    fn check_announced(&self, max_bytes: usize) -> Result<(), Failure> {
        let left_bytes = max_bytes.saturating_sub(self.read_bytes);
        if self.incoming.size_hint().lower() > left_bytes as u64 {
            return Err(too_large(max_bytes));
        }
        Ok(())
    }

    /// Reserves `bytes` of memory, unless the body is small or already has a reservation. `allowance` is the upload's
    /// time limit, which applies only while other requests wait for memory.
    async fn make_room(
        &mut self,
        bytes: usize,
        allowance: Option<Allowance>,
    ) -> Result<(), Failure> {
        if bytes <= SMALL_BYTES || self.share.is_some() {
            return Ok(());
        }
        let share = self.memory.clients.take(bytes, Instant::now() + PATIENCE).await;
        self.share = Some(share.ok_or(OperationError::Overloaded)?);
        self.allowance = allowance;
        Ok(())
    }

    async fn read_all(&mut self, announced: usize, max_bytes: usize) -> Result<Bytes, Failure> {
        let Some(first) = self.next(max_bytes).await? else {
            return Ok(Bytes::new());
        };
        if self.incoming.is_end_stream() {
            return Ok(first);
        }
        let mut whole = BytesMut::with_capacity(announced.max(2 * first.len()));
        whole.extend_from_slice(&first);
        drop(first);
        while let Some(more) = self.next(max_bytes).await? {
            if whole.len() + more.len() > SMALL_BYTES {
                let allowance = Allowance::of_unknown_length(self.limits);
                self.make_room(max_bytes, Some(allowance)).await?;
            }
            whole.extend_from_slice(&more);
        }
        Ok(whole.freeze())
    }

    /// The next chunk, or `None` at the end. `max_bytes` limits the whole body. Unlike `read`, this reserves no memory.
    ///
    /// # Errors
    /// The errors of [`read`](Self::read), except `overloaded`.
    pub async fn next(&mut self, max_bytes: usize) -> Result<Option<Bytes>, Failure> {
        self.check_announced(max_bytes)?;
        self.awaits_continue = false;
        loop {
            let frame = match self.frame().await? {
                Some(Ok(frame)) => frame,
                None => {
                    self.state = BodyState::Whole;
                    return Ok(None);
                }
                Some(Err(error)) => {
                    self.state = BodyState::Broken;
                    let detail = format!("the body broke off or is malformed: {error}");
                    return Err(Failure::new(Code::InvalidRequest, detail).closing());
                }
            };
            if let Some(trailers) = frame.trailers_ref() {
                self.digests.add(trailers)?;
            }
            let Ok(data) = frame.into_data() else { continue };
            self.meter.iter().for_each(|meter| meter.charge(data.len()));
            if data.len() > max_bytes.saturating_sub(self.read_bytes) {
                self.state = BodyState::Broken;
                return Err(too_large(max_bytes));
            }
            self.read_bytes += data.len();
            self.allowance.iter_mut().for_each(|allowance| allowance.earn(data.len()));
            return Ok(Some(data));
        }
    }

    /// The next frame. Fails if none comes for too long, or if the body is slow while others need its memory or its
    /// place in `requests_at_once`.
    async fn frame(&mut self) -> Result<Option<Result<Frame<Bytes>, axum::Error>>, Failure> {
        let stalled_at = Instant::now() + self.limits.body_timeout;
        loop {
            let mut until = stalled_at;
            if self.permit.is_some() {
                until = until.min(self.slow_at);
            }
            if let Some(allowance) = self.allowance {
                until = until.min(allowance.look_at(&self.memory.clients));
            }
            if let Some(meter) = &self.meter {
                until = until.min(meter.look_at());
            }
            match timeout_at(until, self.incoming.frame()).await {
                Ok(frame) => return Ok(frame),
                Err(_) if until == stalled_at => {
                    let detail = "the body stalled for too long; send it without pausing";
                    return Err(self.timed_out(detail));
                }
                Err(_) if self.permit.is_some() && until == self.slow_at => self.permit = None,
                Err(_) if self.has_to_give_way() => {
                    let detail = "the body came too slowly while other requests waited for the memory \
                                  that it takes; retry after a pause, or send it faster";
                    return Err(self.timed_out(detail));
                }
                Err(_) if self.meter.as_ref().is_some_and(|it| it.look_at() <= Instant::now()) => {
                    let detail = "the body took longer than the request's timeout while requests_at_once \
                                  refused other requests; send it faster, or raise the timeout";
                    return Err(self.timed_out(detail));
                }
                Err(_) => {}
            }
        }
    }

    /// Whether the body has been too slow while others wait for its memory.
    fn has_to_give_way(&self) -> bool {
        let look_at = |allowance: Allowance| allowance.look_at(&self.memory.clients);
        self.allowance.is_some_and(|allowance| look_at(allowance) <= Instant::now())
    }

    fn timed_out(&mut self, detail: &str) -> Failure {
        self.state = BodyState::Broken;
        Failure::new(Code::BodyTimeout, detail).closing()
    }

    /// Discards the rest of the body, so that the connection can take the next request. Returns false if it can't, for
    /// example because the rest is too large or too slow. The connection must then close after the response.
    pub async fn skip(&mut self) -> bool {
        if self.incoming.is_end_stream() || self.state == BodyState::Whole {
            return true;
        }
        let announced = self.incoming.size_hint();
        if self.state == BodyState::Broken
            || self.awaits_continue
            || announced.lower() > MAX_SKIPPED_BYTES
        {
            return false;
        }
        let skip = async {
            let mut left = MAX_SKIPPED_BYTES;
            while let Some(frame) = self.incoming.frame().await {
                let Ok(frame) = frame else { return false };
                let len = frame.data_ref().map_or(0, Bytes::len) as u64;
                let Some(rest) = left.checked_sub(len) else { return false };
                left = rest;
            }
            true
        };
        timeout(MAX_SKIPPING, skip).await.unwrap_or(false)
    }
}

/// Hashes a large body on another thread, so that it holds up no other request.
async fn check_digests(digests: ExpectedDigests, body: Bytes) -> Result<(), Failure> {
    if body.len() <= SMALL_BYTES {
        return digests.check(&body);
    }
    let checked = spawn_blocking(move || digests.check(&body)).await;
    checked.map_err(|error| Failure::new(Code::Internal, error.to_string()))?
}

/// The error for a body above the limit.
pub(crate) fn too_large(max_bytes: usize) -> Failure {
    let detail = format!("the body is above the limit of {max_bytes} bytes; send less");
    Failure::new(Code::ValueTooLarge, detail).closing()
}
