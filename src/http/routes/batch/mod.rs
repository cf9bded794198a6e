//! `POST /v1/batch`: operations on many keys in one request.
//!
//! Unless the batch is atomic, each operation behaves like a single request, and fails independently. Operations on the
//! same key run in order; all others run concurrently.

mod atomic;
mod operation;
pub mod request;
mod results;

use std::collections::{BTreeMap, HashSet};

use foldhash::{HashMap, HashMapExt};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::operation::{EndedOperation, Requested};
use self::request::{Form, Operation};
use self::results::Results;
pub use self::results::Trouble;
use crate::message::answer::Answer;
use crate::message::error::{Code, Failure};
use crate::message::headers::IDEMPOTENCY_KEY;
use crate::message::parameters::{Kind, RawParameters};
use crate::request::app::{App, BatchSummary, Call};
use crate::request::body::RequestBody;
use starling_protocol::causality::MOST_RECEIPTS;
use starling_types::KeyPath;

/// The largest body, and the largest response.
const MAX_BYTES: usize = 16 << 20;

/// The maximum number of reads that have started, but whose results are not yet in the response. Results are appended
/// in request order.
const READS_AT_ONCE: usize = 128;

/// The maximum number of runs under way. A run of one write reserves no memory for a small record.
const RUNS_AT_ONCE: usize = 32;

/// Replaces `READS_AT_ONCE` under a `bytes_per_second` limit. Bytes are charged only after a read, so a batch can
/// overshoot the limit by this many values.
const LIMITED_READS_AT_ONCE: usize = 8;

/// The maximum number of writes with an `idempotency_key` that a batch may send to one document. A document remembers
/// only `MOST_RECEIPTS` idempotency keys, and half of those are left for other clients.
const MAX_WRITES_OF_A_DOCUMENT: usize = MOST_RECEIPTS / 2;

/// Carries out a batch.
///
/// # Errors
/// `unsupported-media-type`, `invalid-parameter`, the errors of `RequestBody::read`, and `invalid-request`, which names
/// the malformed operation. `not-ready` if every operation fails with that code. In each of these cases, no operation
/// was applied.
pub async fn run(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let head = call.head;
    let form = Form::of(&head.headers)?;
    let asked = RawParameters::collect(head.uri.query(), &head.headers, Kind::Batch)?;
    call.timeout = asked.timeout()?;
    body.meter(call);
    let body = body.read_json(MAX_BYTES).await?;
    call.complete = Instant::now();
    let ((operations, is_atomic), share) = request::read_within_memory(app, &body, form).await?;
    let first = operations.first().and_then(|first| operation::path(first).ok());
    call.batch = Some(Box::new(BatchSummary { operations: operations.len(), first }));
    let requested = Requested::of(app, call, &asked, &operations, body.len())?;
    let results = Results::new(app, call, operations.len(), share);
    if is_atomic {
        return Box::pin(atomic::run(app, call, &requested, &operations, &body, results)).await;
    }
    if head.headers.contains_key(&IDEMPOTENCY_KEY) {
        let detail = "only an atomic batch takes an Idempotency-Key; in another one, give each write an idempotency_key";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    check_receipts(app, &operations)?;
    carry_out(&requested, &operations, results).await
}

/// Rejects a batch after which a document could have forgotten some of the batch's idempotency keys. A retry would apply
/// those writes twice. A document keeps a limited number of receipts, and only the latest one of each sender.
fn check_receipts(app: &App, operations: &[Operation<'_>]) -> Result<(), Failure> {
    let mut counts = HashMap::<_, usize>::new();
    let mut senders = HashSet::new();
    for operation in operations.iter().filter(|it| it.said.idempotency_key.is_some()) {
        let name = (&*operation.said.bucket, &operation.key);
        let count = counts.entry(name).or_default();
        *count += 1;
        let sender = operation.said.sender.as_deref();
        let (what, advice) = if *count == MAX_WRITES_OF_A_DOCUMENT + 1 {
            let what =
                format!("more than {MAX_WRITES_OF_A_DOCUMENT} writes with an idempotency_key");
            (what, "Join them into one write, or send several batches")
        } else if sender.is_some_and(|sender| !senders.insert((name, sender))) {
            ("two writes with the same sender".into(), "Give each its own sender, or none")
        } else {
            continue;
        };
        let is_document =
            |path: &KeyPath| app.service.bucket(&path.bucket).is_ok_and(|it| it.documents);
        if let Some(path) = operation::path(operation).ok().filter(is_document) {
            let detail = format!(
                "nothing of the batch was done: for the document {:?} it has {what}, so a retry could apply them twice. {advice}",
                String::from_utf8_lossy(path.key.as_bytes())
            );
            return Err(Failure::new(Code::InvalidRequest, detail));
        }
    }
    Ok(())
}

async fn carry_out(
    requested: &Requested<'_>,
    operations: &[Operation<'_>],
    mut results: Results<'_>,
) -> Result<Answer, Failure> {
    let reads_at_once =
        if requested.has_byte_rate(operations) { LIMITED_READS_AT_ONCE } else { READS_AT_ONCE };
    let mut waiting = runs(operations, reads_at_once).into_iter().peekable();
    let mut running = FuturesOrdered::new();
    let mut reads = 0;
    loop {
        while let Some(next) = waiting.next_if(|next| {
            running.len() < RUNS_AT_ONCE && (reads == 0 || reads + next.reads() <= reads_at_once)
        }) {
            reads += next.reads();
            running.push_back(perform(requested, next));
        }
        let Some(ended) = running.next().await else { return results.into_answer() };
        for ended in ended {
            reads -= usize::from(ended.operation.is_read());
            results.add(ended);
        }
    }
}

async fn perform<'a>(requested: &Requested<'_>, run: Run<'a>) -> Vec<EndedOperation<'a>> {
    let mut renewed = match run.before {
        Some(before) => before.await.unwrap_or_default(),
        None => RenewedSessions::new(),
    };
    let sent = run.operations[0].said.session.as_deref();
    let latest = sent.and_then(|sent| renewed.get(sent)).map(String::as_str);
    let ended = requested.perform(run.operations, latest).await;
    if let Some(next) = run.own {
        renewed.extend(sent.map(str::to_owned).zip(ended[0].session().map(String::from)));
        drop(next.send(renewed));
    }
    ended
}

/// Maps a session token that the client sent to that session's latest token. It is passed from each operation to the
/// next one on the same key, so that the session includes the batch's earlier operations.
type RenewedSessions = BTreeMap<String, String>;

/// Consecutive operations that run together: either all reads or all writes.
struct Run<'a> {
    operations: Vec<&'a Operation<'a>>,
    /// Waits for the previous operation on the same key. Set only in a run of one operation.
    before: Option<oneshot::Receiver<RenewedSessions>>,
    /// Tells the next operation on the same key that it may start. Set only in a run of one operation, so that
    /// unrelated operations can't delay the signal.
    own: Option<oneshot::Sender<RenewedSessions>>,
}

impl Run<'_> {
    /// How many keys it reads.
    fn reads(&self) -> usize {
        self.operations.iter().filter(|operation| operation.is_read()).count()
    }

    /// Whether `next`, which has no ordering dependencies, can join this run.
    fn takes(&self, next: &Operation<'_>, reads_at_once: usize) -> bool {
        let Some(last) = self.operations.last() else { return false };
        let is_full = next.is_read() && self.operations.len() >= reads_at_once;
        let is_alone = self.before.is_some() || self.own.is_some();
        !is_alone && last.is_read() == next.is_read() && !is_full
    }
}

fn runs<'a>(operations: &'a [Operation<'a>], reads_at_once: usize) -> Vec<Run<'a>> {
    let mut runs: Vec<Run<'a>> = Vec::new();
    for (operation, KeyOrder { before, own }) in operations.iter().zip(turns(operations)) {
        let is_alone = before.is_some() || own.is_some();
        match runs.last_mut().filter(|run| !is_alone && run.takes(operation, reads_at_once)) {
            Some(run) => run.operations.push(operation),
            None => runs.push(Run { operations: vec![operation], before, own }),
        }
    }
    runs
}

/// The channels that order a batch's operations on one key. An operation waits on `before` for its predecessor, and
/// sends on `own` when it has finished.
#[derive(Debug, Default)]
struct KeyOrder {
    before: Option<oneshot::Receiver<RenewedSessions>>,
    own: Option<oneshot::Sender<RenewedSessions>>,
}

fn turns(operations: &[Operation<'_>]) -> Vec<KeyOrder> {
    let mut turns: Vec<KeyOrder> = Vec::with_capacity(operations.len());
    let mut latest = HashMap::with_capacity(operations.len());
    for (index, operation) in operations.iter().enumerate() {
        turns.push(KeyOrder::default());
        let path = (&*operation.said.bucket, &operation.key);
        if let Some(before) = latest.insert(path, index) {
            let (own, next) = oneshot::channel();
            turns[before].own = Some(own);
            turns[index].before = Some(next);
        }
    }
    turns
}
