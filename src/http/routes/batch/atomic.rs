//! A batch with `"atomic": true`: all of its operations take effect at one moment, or none does.

use http::HeaderValue;

use super::operation::{EndedOperation, OperationOutcome, Requested, Wanted, expected_by, path};
use super::request::Operation;
use super::results::Results;
use crate::message::answer::Answer;
use crate::message::error::{Code, Failure};
use crate::message::headers;
use crate::message::preconditions::{self, Both};
use crate::request::access::prefix_of;
use crate::request::app::{App, Call};
use crate::request::usage::{self, BegunWrite};
use crate::routes::kv;
use starling_api::batch::at_index;
use starling_node::operation::{
    Atomic, AtomicAnswer, AtomicOperation, AtomicResult, RequestOptions, Session,
};
use starling_protocol::exact::ReceiptAccount;

/// Runs an atomic batch. `body` is the raw request, which is hashed to recognise retries.
///
/// # Errors
/// If one operation fails, the whole batch fails with that operation's error. `precondition-failed`, `wrong-type` and
/// `not-unique` come with the result of each operation. Also `not-exact`, and the errors of a write.
pub(super) async fn run(
    app: &App,
    call: &Call<'_>,
    requested: &Requested<'_>,
    operations: &[Operation<'_>],
    body: &[u8],
    mut results: Results<'_>,
) -> Result<Answer, Failure> {
    let Some(first) = operations.first() else { return results.into_answer() };
    let mut prepared = Vec::new();
    let mut begun = Vec::new();
    let mut terms = requested.atomic_terms();
    for (index, operation) in operations.iter().enumerate() {
        authorize(requested, first, operation).map_err(with_place(index))?;
    }
    requested.admit(operations)?;
    for (index, operation) in operations.iter().enumerate() {
        let _parsing = requested.room_to_parse(operation).await;
        prepared.push(prepare(requested, operation, &mut terms).map_err(with_place(index))?);
    }
    let (expected, prepared): (Vec<Both<'_>>, Vec<AtomicOperation>) = prepared.into_iter().unzip();
    // Ignore the idempotency key of a read-only batch: only writes store a result for retries.
    let has_writes = prepared.iter().any(|it| !matches!(it, AtomicOperation::Read(..)));
    let intent = kv::intent_of_batch(
        &call.head.headers,
        prefix_of(call),
        &without_sessions(body, operations),
    )?
    .filter(|_| has_writes);
    for operation in &prepared {
        begun.push(match operation {
            AtomicOperation::Write(write) => Some(BegunWrite::new(app, call, write)),
            _ => None,
        });
    }
    let account = prefix_of(call).map(ReceiptAccount::of);
    let atomic =
        Atomic { bucket: path(first)?.bucket, operations: prepared, intent, account, terms };
    let AtomicAnswer { is_done, is_replay, results: outcomes } =
        match app.service.atomic(atomic).await {
            Ok(answer) => answer,
            Err(error) => {
                begun.into_iter().flatten().for_each(|write| write.end(Err(&error)));
                return Err(error.into());
            }
        };
    let mut refusals = Vec::new();
    for (((operation, expected), begun), outcome) in
        operations.iter().zip(expected).zip(begun).zip(outcomes)
    {
        match report(app, call, operation, begun, outcome) {
            Ok(outcome) => {
                results.add(EndedOperation { operation, expected, outcome: Ok(outcome) })
            }
            Err(failure) => refusals.push(operation.explain(failure, &expected)),
        }
    }
    let replayed = HeaderValue::from_static(if is_replay { "true" } else { "false" });
    if !is_done {
        let failure = refusal_of(refusals);
        return Err(if is_replay {
            failure.with(headers::REPLAYED.clone(), replayed)
        } else {
            failure
        });
    }
    let mut answer = results.into_answer()?;
    answer.headers_mut().extend(intent.map(|_| (headers::REPLAYED.clone(), replayed)));
    Ok(answer)
}

/// Makes the failure of one operation the failure of the whole batch.
fn with_place(index: usize) -> impl FnOnce(Failure) -> Failure {
    move |failure| {
        let place = at_index(index, &failure.detail());
        failure.with_detail(format!("nothing of the batch was done: {place}"))
    }
}

/// The failure of a whole batch, from those of its operations.
fn refusal_of(refusals: Vec<Failure>) -> Failure {
    // A later failure may be a consequence of the first one.
    let first = refusals.iter().enumerate().find(|(_, it)| it.code() != Code::NotApplied);
    let unmet = "a condition does not hold, so nothing of the batch was done";
    let code = first.map_or(Code::PreconditionFailed, |(_, failure)| failure.code());
    let detail = match first {
        Some((index, failure)) if code != Code::PreconditionFailed => {
            format!("nothing of the batch was done: {}", at_index(index, &failure.detail()))
        }
        Some((index, failure)) if failure.field().is_some() => {
            format!("{unmet}: {}", at_index(index, &failure.detail()))
        }
        _ => format!("{unmet}; results says which"),
    };
    Failure::new(code, detail).with_results(refusals)
}

/// Cuts the session tokens out of the body, and returns the remaining slices. The slices are hashed to recognize a
/// retry. The tokens must not affect the hash, because a retry may carry newer ones.
fn without_sessions<'b>(mut body: &'b [u8], operations: &[Operation<'_>]) -> Vec<&'b [u8]> {
    let mut parts = Vec::new();
    for token in operations.iter().filter_map(|operation| operation.said.session.as_deref()) {
        // The parser borrows a token from the body unless it has JSON escapes, so its address gives its offset.
        if body.as_ptr_range().contains(&token.as_ptr()) {
            let at = token.as_ptr().addr() - body.as_ptr().addr();
            parts.push(&body[..at]);
            body = &body[at + token.len()..];
        }
    }
    parts.push(body);
    parts
}

/// Checks that an operation is in the bucket of the first one, and that the caller may do it.
fn authorize(
    requested: &Requested<'_>,
    first: &Operation<'_>,
    operation: &Operation<'_>,
) -> Result<(), Failure> {
    if operation.said.bucket != first.said.bucket {
        let detail = "all operations of an atomic batch have to be in one exact bucket";
        return Err(Failure::new(Code::NotExact, detail));
    }
    requested.authorize(operation)
}

/// Converts an operation into the node's type. `terms` has the options of the whole batch. Its session is replaced if
/// this operation has a newer one.
fn prepare<'a>(
    requested: &Requested<'_>,
    operation: &'a Operation<'a>,
    terms: &mut RequestOptions,
) -> Result<(Both<'a>, AtomicOperation), Failure> {
    if operation.said.idempotency_key.is_some() {
        let detail = "an atomic batch has one Idempotency-Key; send it as a header";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    let expected = expected_by(operation)?;
    let (session, prepared) = match requested.wanted(operation, &expected, None)? {
        Wanted::Read(get) => (
            get.terms.freshness.session,
            AtomicOperation::Read(get.path.key, preconditions::for_write(&expected)?),
        ),
        Wanted::Write(write) => {
            (write.terms.freshness.session.clone(), AtomicOperation::Write(write))
        }
    };
    let sessions = terms.freshness.session.take().into_iter().chain(session);
    terms.freshness.session = sessions
        .max_by_key(|it| if let Session::OfBucket(_, revision) = **it { revision } else { 0 });
    Ok((expected, prepared))
}

/// Reports an operation to the usage statistics and the audit log, and returns its outcome.
fn report(
    app: &App,
    call: &Call<'_>,
    operation: &Operation<'_>,
    begun: Option<BegunWrite<'_>>,
    result: AtomicResult,
) -> Result<OperationOutcome, Failure> {
    let failure = match result {
        AtomicResult::Read(read) => {
            usage::note_read(app, call, &path(operation)?, Some(&read));
            return Ok(OperationOutcome::Read(*read));
        }
        AtomicResult::Wrote(wrote) => {
            begun.into_iter().for_each(|write| write.end(Ok(&wrote)));
            return Ok(OperationOutcome::Wrote(wrote));
        }
        AtomicResult::Refused(error) => error.into(),
        AtomicResult::NotApplied => {
            Failure::new(Code::NotApplied, "another operation of the batch was refused")
        }
    };
    begun.into_iter().for_each(|write| write.fail(failure.code()));
    Err(failure)
}
