//! Runs one operation of a batch like a single request.

use http::{HeaderName, HeaderValue, Method};
use tokio::time::Instant;

use super::request::Operation;
use crate::message::error::{Code, Failure};
use crate::message::parameters;
use crate::message::parameters::{Kind, RawParameters};
use crate::message::preconditions::{self, Both};
use crate::request::app::{App, Call};
use crate::request::body;
use crate::request::tenants::RequestCost;
use crate::request::usage::{self, BegunWrite};
use crate::routes::kv;
use starling_api::batch::{BatchMethod, BatchOperation};
use starling_node::memory::Share;
use starling_node::operation::{
    Freshness, Get, GetAnswer, Mutation, OperationError, RequestOptions, Write, WriteAnswer,
    replica_count,
};
use starling_protocol::causality::{Content, Value};
use starling_protocol::document::{WriteKind, memory_for_source};
use starling_types::{Bucket, Key, KeyPath, Level, Lifespan, Limit, Right};

/// The default media type of a `text` value.
const TEXT_TYPE: &str = "text/plain; charset=utf-8";

/// The most bytes of a value's type and encoding.
const MAX_TYPE_BYTES: usize = 48 << 10;

/// The parsed parameters of a batch.
pub(super) struct Requested<'a> {
    app: &'a App,
    /// The options for reads and for writes; `None` if the batch has no such operation.
    terms: [Option<RequestOptions>; 2],
    write_kind: WriteKind,
    call: &'a Call<'a>,
    body_bytes: usize,
}

/// An operation that has ended.
pub(super) struct EndedOperation<'a> {
    pub operation: &'a Operation<'a>,
    /// The operation's preconditions.
    pub expected: Both<'a>,
    pub outcome: Result<OperationOutcome, Failure>,
}

/// An operation as a request to the node.
pub(super) enum Wanted {
    Read(Get),
    Write(Box<Write>),
}

#[expect(clippy::large_enum_variant, reason = "a box would cost each read an allocation")]
pub(super) enum OperationOutcome {
    Read(GetAnswer),
    Wrote(WriteAnswer),
}

impl EndedOperation<'_> {
    /// The session token in its result.
    pub(super) fn session(&self) -> Option<&str> {
        match self.outcome.as_ref().ok()? {
            OperationOutcome::Read(read) => read.freshness.session.as_deref(),
            OperationOutcome::Wrote(wrote) => wrote.session.as_deref(),
        }
    }
}

impl Operation<'_> {
    /// Whether it is a GET.
    pub fn is_read(&self) -> bool {
        self.said.method == BatchMethod::Get
    }

    /// Adds details about this operation to a failure.
    pub(super) fn explain(&self, mut failure: Failure, expected: &Both<'_>) -> Failure {
        if self.said.method == BatchMethod::Post {
            let has_conditions =
                expected.0.is_some() || expected.1.is_some() || self.said.context.is_some();
            failure = kv::explain_edit(failure, &self.value, has_conditions);
        }
        preconditions::explain_tags(failure, expected.0.as_ref())
    }
}

impl<'a> Requested<'a> {
    /// Parses the parameters of a batch with these operations.
    ///
    /// # Errors
    /// `invalid-parameter`.
    pub(super) fn of(
        app: &'a App,
        call: &'a Call<'a>,
        asked: &RawParameters<'_>,
        operations: &[Operation<'_>],
        body_bytes: usize,
    ) -> Result<Self, Failure> {
        let terms = |kind| -> Result<Option<RequestOptions>, Failure> {
            let is_such = |operation: &&Operation<'_>| operation.is_read() == (kind == Kind::Read);
            let Some(first) = operations.iter().find(is_such) else { return Ok(None) };
            let n = || {
                Bucket::new(&first.said.bucket)
                    .map_or(0, |bucket| replica_count(&*app.service, &bucket))
            };
            let terms = asked.terms(kind, n)?;
            Ok(Some(RequestOptions {
                level: terms.level,
                sloppy: terms.sloppy,
                deadline: call.complete + terms.timeout,
                request_id: call.request_id.clone(),
                freshness: Freshness {
                    is_unrepaired: false,
                    has_expired: false,
                    session: None,
                    max_staleness_ms: asked.max_staleness_ms(kind)?,
                },
            }))
        };
        let terms = [terms(Kind::Read)?, terms(Kind::Write)?];
        Ok(Self { app, terms, write_kind: asked.write_kind()?, call, body_bytes })
    }

    /// Picks one set of options for a non-empty atomic batch: either the reads' or the writes'. Writes to an exact
    /// bucket allow only `quorum`. So options with another consistency level are preferred, which lets the node see
    /// that level and reject the batch.
    pub(super) fn atomic_terms(&self) -> RequestOptions {
        let is_usual =
            |terms: &&RequestOptions| terms.level.is_none_or(|level| level == Level::Quorum);
        let terms = self.terms.iter().flatten().min_by_key(is_usual);
        terms.cloned().expect("there are terms for each kind of operation in the batch")
    }

    /// Runs operations together. They must be all reads or all writes, on distinct keys. `session` is given only with a
    /// single operation, and replaces that operation's session token.
    pub(super) async fn perform<'o>(
        &self,
        operations: Vec<&'o Operation<'o>>,
        session: Option<&str>,
    ) -> Vec<EndedOperation<'o>> {
        let read_count = operations.iter().filter(|operation| operation.is_read()).count();
        let mut reads = Vec::with_capacity(read_count);
        let mut writes = Vec::with_capacity(operations.len() - read_count);
        let mut judged = Vec::with_capacity(operations.len());
        for operation in operations {
            let _parsing = self.room_to_parse(operation).await;
            let admitted = self
                .authorize(operation)
                .and_then(|()| self.admit(std::slice::from_ref(operation)));
            let (expected, wanted) = match admitted.and_then(|()| expected_by(operation)) {
                Ok(expected) => {
                    let wanted = self.wanted(operation, &expected, session);
                    (expected, wanted)
                }
                Err(failure) => ((None, None), Err(failure)),
            };
            let refused = match wanted {
                Ok(Wanted::Read(read)) => {
                    reads.push(read);
                    None
                }
                Ok(Wanted::Write(write)) => {
                    writes.push(*write);
                    None
                }
                Err(failure) => Some(failure),
            };
            judged.push((operation, expected, refused));
        }
        let mut outcomes = self.carry_out(reads, writes).await.into_iter();
        let ended = judged.into_iter().map(|(operation, expected, refused)| {
            let outcome = match refused {
                Some(failure) => Err(failure),
                None => outcomes.next().expect("each has an outcome").map_err(Failure::from),
            };
            let outcome = outcome.map_err(|failure| operation.explain(failure, &expected));
            EndedOperation { operation, expected, outcome }
        });
        ended.collect()
    }

    /// Waits for the memory that [`Self::wanted`] takes to check an edit.
    pub(super) async fn room_to_parse(&self, operation: &Operation<'_>) -> Option<Share> {
        let bytes = operation.said.edit.map_or(0, |_| memory_for_source(&operation.value));
        self.app.service.memory().to_parse(bytes).await
    }

    async fn carry_out(
        &self,
        reads: Vec<Get>,
        writes: Vec<Write>,
    ) -> Vec<Result<OperationOutcome, OperationError>> {
        let paths: Vec<KeyPath> = reads.iter().map(|read| read.path.clone()).collect();
        let begun: Vec<BegunWrite<'_>> =
            writes.iter().map(|write| BegunWrite::new(self.app, self.call, write)).collect();
        let (read, written) = match writes.is_empty() {
            true => (self.app.service.get_all(reads).await, Vec::new()),
            false => (Vec::new(), self.app.service.write_all(writes).await),
        };
        paths.iter().zip(&read).for_each(|(path, read)| {
            usage::note_read(self.app, self.call, path, read.as_ref().ok())
        });
        begun.into_iter().zip(&written).for_each(|(begun, wrote)| begun.end(wrote.as_ref()));
        let read = read.into_iter().map(|answer| answer.map(OperationOutcome::Read));
        read.chain(written.into_iter().map(|answer| answer.map(OperationOutcome::Wrote))).collect()
    }

    /// Whether `bytes_per_second` limits any of the operations.
    pub(super) fn has_byte_rate(&self, operations: &[Operation<'_>]) -> bool {
        let mut paths = operations.iter().filter_map(|operation| path(operation).ok());
        self.call.may_be_limited
            && paths.any(|path| {
                self.app.limiter.lowest(self.call, &path.bucket, Limit::BytesPerSecond).is_some()
            })
    }

    /// Checks the caller's rights for an operation.
    pub(super) fn authorize(&self, operation: &Operation<'_>) -> Result<(), Failure> {
        let path = path(operation)?;
        let right = if operation.is_read() { Right::Read } else { Right::Write };
        self.app.authorize_operation(self.call, right, &path.bucket)?;
        if operation.said.method == BatchMethod::Post {
            kv::authorize_expect(self.app, self.call, &path.bucket, &operation.value)?;
        }
        self.app.authorize_keys(self.call, path.key.as_bytes())
    }

    /// Checks and charges the token's and the bucket's limits for these operations as one unit. They must all be in one
    /// bucket. Call this after [`Self::authorize`], so that no stranger uses up a bucket's rates. Call it before
    /// [`Self::wanted`], so that invalid operations are paid for too.
    pub(super) fn admit(&self, operations: &[Operation<'_>]) -> Result<(), Failure> {
        let Some(first) = operations.first().filter(|_| self.call.may_be_limited) else {
            return Ok(());
        };
        let limiter = &self.app.limiter;
        let bucket = path(first)?.bucket;
        let bytes = operations.iter().map(|operation| operation.value.len() as u64).sum();
        let cost = RequestCost { requests: operations.len() as u64, bytes };
        // The token has paid for the body. If that debt refused operations, it would pay for them again in a retry.
        let has_reads = operations.iter().any(Operation::is_read);
        let own_bytes = if has_reads { self.body_bytes as u64 } else { u64::MAX };
        limiter.admit(self.call, Some(&bucket), cost, own_bytes)?;
        let stores =
            |it: &Operation<'_>| matches!(it.said.method, BatchMethod::Put | BatchMethod::Post);
        if operations.iter().any(stores) { limiter.check_quota(&bucket) } else { Ok(()) }
    }

    /// Converts an operation that has passed [`Self::authorize`] into a read or a write. If `session` is given, it replaces
    /// the operation's session token.
    pub(super) fn wanted(
        &self,
        operation: &Operation<'_>,
        expected: &Both<'_>,
        session: Option<&str>,
    ) -> Result<Wanted, Failure> {
        let parsed = &operation.said;
        let lifespan = lifespan(parsed)?;
        if operation.is_read() && (parsed.idempotency_key.is_some() || parsed.sender.is_some()) {
            let detail = "idempotency_key and sender are for writes; leave them out of a GET";
            return Err(Failure::new(Code::InvalidRequest, detail));
        }
        let path = path(operation)?;
        let [reading, writing] = &self.terms;
        let terms = if operation.is_read() { reading } else { writing };
        let mut terms =
            terms.clone().expect("there are terms for each kind of operation in the batch");
        if let Some(token) = session.or(parsed.session.as_deref()) {
            terms.freshness.session =
                Some(kv::session(&*self.app.service, token, &path.bucket, Some(&path.key))?);
        }
        if Instant::now() >= terms.deadline {
            let detail =
                "the deadline had passed when it was this operation's turn; nothing was done";
            return Err(Failure::new(Code::Timeout, detail));
        }
        let (method, content) = match parsed.method {
            BatchMethod::Get => {
                return Ok(Wanted::Read(Get { path, version: None, with_bodies: true, terms }));
            }
            BatchMethod::Put => (Method::PUT, Content::Value(self.value(operation)?)),
            BatchMethod::Post => (Method::POST, Content::Value(self.value(operation)?)),
            BatchMethod::Delete => (Method::DELETE, Content::Tombstone),
        };
        self.app.limiter.check_type(self.call, &path.bucket, &content)?;
        let seen = kv::seen(self.app, parsed.context.as_deref(), &path)?;
        let conditions = preconditions::for_write(expected)?;
        let sender = kv::sender("sender", parsed.sender.as_deref())?;
        let mutation = Mutation { path, content, seen, conditions };
        let mut write = Box::new(Write {
            sender,
            lifespan,
            kind: self.write_kind,
            ..Write::new(mutation, terms)
        });
        if parsed.method == BatchMethod::Post {
            kv::make_edit(&mut write, operation.value.clone())?;
        }
        let content = &write.mutation.content;
        let named = |key: &str| {
            kv::named("idempotency_key", key.as_bytes(), &method, content, write.lifespan)
        };
        write.intent = parsed.idempotency_key.as_deref().map(named).transpose()?;
        Ok(Wanted::Write(write))
    }

    fn value(&self, operation: &Operation<'_>) -> Result<Value, Failure> {
        let Operation { said: parsed, value, .. } = operation;
        let max_bytes = self.app.limits.max_value_bytes;
        if value.len() > max_bytes {
            return Err(body::too_large(max_bytes));
        }
        let usual = match (&parsed.text, parsed.json) {
            (Some(_), _) => Some(TEXT_TYPE),
            (None, Some(_)) => Some("application/json"),
            (None, None) => None,
        };
        let content_type = parsed.content_type.as_deref().or(usual);
        let texts = [
            header_text("content_type", content_type)?,
            header_text("content_encoding", parsed.content_encoding.as_deref())?,
        ];
        if texts.iter().flatten().map(|text| text.len()).sum::<usize>() > MAX_TYPE_BYTES {
            let detail = "content_type and content_encoding have at most 48 KiB together, as the headers of a request have";
            return Err(Failure::new(Code::HeadersTooLarge, detail));
        }
        let mut names = Vec::new();
        for (name, text) in parsed.meta.iter().flatten() {
            names.push((meta_name(name)?, header_text(name, Some(text))?.unwrap_or_default()));
        }
        let meta = names.iter().map(|(name, text)| (name.as_str(), *text)).collect();
        kv::value(texts, meta, value.clone())
    }
}

/// Parses an operation's preconditions.
pub(super) fn expected_by<'a>(operation: &'a Operation<'a>) -> Result<Both<'a>, Failure> {
    let parsed = &operation.said;
    preconditions::of_texts(parsed.if_match.as_deref(), parsed.if_none_match.as_deref())
}

fn lifespan(parsed: &BatchOperation<'_>) -> Result<Lifespan, Failure> {
    match parsed.ttl.as_deref() {
        None => Ok(Lifespan::default()),
        Some(ttl) if matches!(parsed.method, BatchMethod::Put | BatchMethod::Post) => {
            parameters::lifespan("ttl", ttl)
        }
        Some(_) => Err(parameters::ttl_of_no_put("ttl")),
    }
}

pub(super) fn path(operation: &Operation<'_>) -> Result<KeyPath, Failure> {
    let bucket = Bucket::new(&operation.said.bucket);
    let bucket = bucket.map_err(|error| Failure::new(Code::InvalidBucket, error.to_string()))?;
    let key = Key::new(operation.key.clone());
    let key = key.map_err(|error| Failure::new(Code::InvalidKey, error.to_string()))?;
    Ok(KeyPath { bucket, key })
}

/// Trims a text, and checks that it is a valid header value.
fn header_text<'a>(name: &str, text: Option<&'a str>) -> Result<Option<&'a str>, Failure> {
    let text = text.map(|text| text.trim_matches([' ', '\t']));
    if text.is_some_and(|text| HeaderValue::from_bytes(text.as_bytes()).is_err()) {
        let name = name.escape_debug();
        let detail =
            format!("{name} has a line end or another control character, which no header can have");
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    Ok(text)
}

/// Validates a metadata name, and lowercases it like a header name.
fn meta_name(name: &str) -> Result<String, Failure> {
    if name.is_empty() || HeaderName::from_bytes(name.as_bytes()).is_err() {
        let name = name.escape_debug();
        let detail = format!("\"{name}\" can't be the name of metadata; use letters, digits and -");
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    Ok(name.to_ascii_lowercase())
}
