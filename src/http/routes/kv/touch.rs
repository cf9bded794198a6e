//! PATCH: sets a new `ttl` for the current value.
//!
//! The minter does that in one step. If it can't, the value is read, and written back if the key is unchanged. That way
//! also tells a missing value from siblings, and from a failed condition.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::before::{self, Wanted};
use super::get::not_found;
use super::idempotency::intent;
use super::write::{apply_unmodified_since, done, prepare};
use crate::message::answer::Answer;
use crate::message::error::{Code, Failure};
use crate::message::parameters::RawParameters;
use crate::message::preconditions;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::json::MAX_JSON_BYTES;
use crate::request::usage::{self, BegunWrite};
use starling_node::operation::{
    Atomic, AtomicOperation, AtomicResult, Condition, GetAnswer, OperationError, Seen, Write,
    WriteAnswer, WriteKind,
};
use starling_protocol::causality::{Content, Shown, Value};

/// The backoff after losing a race with another write. It is multiplied by the number of attempts so far.
const PAUSE: Duration = Duration::from_millis(5);

/// After this many attempts on the same versions, suspect a stale replica, and read from all replicas. A key that is only
/// busy needs no such read, which would wait for a sick replica.
const TRIES_AT_LEVEL: u32 = 3;

/// Sets a new expiry, and keeps the value with its type and metadata.
///
/// # Errors
/// `not-found`, `has-siblings`, and the errors of a PUT.
pub(crate) async fn touch(
    app: &App,
    call: &mut Call<'_>,
    body: &mut RequestBody<'_>,
) -> Result<Answer, Failure> {
    let path = call.key_path()?;
    let head = call.head;
    let content = |asked: &RawParameters<'_>| asked.check_touch().map(|()| Content::Tombstone);
    let mut write = prepare(app, call, path, content)?;
    super::write::refuse_yielding(&write)?;
    body.meter(call);
    if body.next(MAX_JSON_BYTES).await?.is_some() {
        let detail = "PATCH of a key takes no body, as it keeps the value; PUT stores another one";
        return Err(Failure::new(Code::InvalidRequest, detail));
    }
    // Compute the idempotency hash now, before `write` gets the key's current value. A retry may read a different
    // value, but must have the same hash.
    write.intent = intent(&head.headers, &head.method, &write.mutation.content, write.lifespan)?;
    let date_s = preconditions::unmodified_since(&head.headers);
    let bucket = app.service.bucket(&write.mutation.path.bucket)?;
    if bucket.exact {
        apply_unmodified_since(app, &head.headers, &mut write).await?;
        return touch_exact(app, call, write).await.map(done);
    }
    if bucket.documents {
        apply_unmodified_since(app, &head.headers, &mut write).await?;
        return touch_document(app, call, write).await.map(done);
    }
    let mut last_set = None;
    let mut same_reads = 0;
    for tries in 1.. {
        if date_s.is_none()
            && let Some(wrote) = touch_at_minter(app, call, write.clone()).await?
        {
            return Ok(done(wrote));
        }
        let wanted = if same_reads >= TRIES_AT_LEVEL { Wanted::ValueOfAll } else { Wanted::Value };
        let found = before::read(app, &write, wanted).await?;
        same_reads = if last_set == Some(found.set) { same_reads + 1 } else { 1 };
        last_set = Some(found.set);
        if let Some(wrote) = write_again(app, call, write.clone(), date_s, found).await? {
            return Ok(done(wrote));
        }
        if Instant::now() + tries * PAUSE >= write.terms.deadline {
            break;
        }
        sleep(tries * PAUSE).await;
    }
    let detail = "other writes of the key came first until the time was up; try again";
    Err(Failure::new(Code::Timeout, detail))
}

/// An exact bucket sets the expiry in a single log entry.
async fn touch_exact(app: &App, call: &Call<'_>, mut write: Write) -> Result<WriteAnswer, Failure> {
    // Replace the placeholder tombstone with an empty value. Otherwise the statistics and the audit log would record a
    // deletion.
    write.mutation.content = Content::Value(Value::default());
    let begun = BegunWrite::new(app, call, &write);
    let answer = app.service.atomic(Atomic::of(AtomicOperation::Touch, write.clone())).await;
    let failure = match answer.map(|mut answer| answer.results.pop()) {
        Ok(Some(AtomicResult::Wrote(wrote))) => {
            begun.end(Ok(&wrote));
            return Ok(wrote);
        }
        Ok(Some(AtomicResult::Refused {
            error: OperationError::PreconditionFailed { set: None, context, reached, epoch },
            was_deleted,
        })) => Failure::not_found(was_deleted).with_context(&context).with_answers(reached, epoch),
        Ok(Some(AtomicResult::Refused { error, .. })) | Err(error) => error.into(),
        Ok(_) => OperationError::KeyReused.into(),
    };
    begun.fail(failure.code());
    if failure.code() == Code::NotFound && write.terms.freshness.session.is_some() {
        return Err(
            failure.with_freshness(&before::read(app, &write, Wanted::Heads).await?.freshness)
        );
    }
    Err(failure)
}

/// Sets a document's expiry in one step at the minter. A separate read and write could keep losing to concurrent edits.
async fn touch_document(
    app: &App,
    call: &Call<'_>,
    mut write: Write,
) -> Result<WriteAnswer, Failure> {
    (write.kind, write.mutation.content) = (WriteKind::Touch, Content::Value(Value::default()));
    write.mutation.conditions.push(Condition::SomethingLive);
    match usage::write(app, call, write.clone()).await {
        Err(OperationError::PreconditionFailed { set: None, context, reached, epoch }) => {
            let found = before::read(app, &write, Wanted::Heads).await?;
            let was_deleted = found.shown != Shown::Nothing { deleted: false };
            let failure = Failure::not_found(was_deleted).with_freshness(&found.freshness);
            Err(failure.with_context(&context).with_answers(reached, epoch))
        }
        wrote => Ok(wrote?),
    }
}

/// Lets the minter write its own copy of the value again, so that simultaneous touches don't defeat each other. `None`
/// if it has refused.
async fn touch_at_minter(
    app: &App,
    call: &Call<'_>,
    mut write: Write,
) -> Result<Option<WriteAnswer>, OperationError> {
    write.kind = WriteKind::Touch;
    write.mutation.content = Content::Value(Value::default());
    write.mutation.seen = Seen::OwnRead;
    let begun = BegunWrite::new(app, call, &write);
    let wrote = app.service.write(write).await;
    if let Err(OperationError::PreconditionFailed { .. } | OperationError::Level(_)) = wrote {
        begun.withdraw();
        return Ok(None);
    }
    begun.end(wrote.as_ref());
    wrote.map(Some)
}

/// Writes the value back with its new expiry. `None`: another write came first.
async fn write_again(
    app: &App,
    call: &Call<'_>,
    mut write: Write,
    date_s: Option<u64>,
    mut found: GetAnswer,
) -> Result<Option<WriteAnswer>, Failure> {
    let value = match std::mem::replace(&mut found.shown, Shown::Nothing { deleted: false }) {
        Shown::One(version) => version.into_content(),
        Shown::Nothing { deleted } => {
            return done_before(app, write, not_found(deleted, found)).await.map(Some);
        }
        Shown::Siblings(_) => {
            return done_before(app, write, has_siblings(found)).await.map(Some);
        }
    };
    let mutation = &mut write.mutation;
    let date = date_s.map(|date_s| before::unchanged_since(date_s, &found, &mutation.seen));
    mutation.conditions.extend(date);
    mutation.conditions.push(Condition::SetIsOneOf(vec![found.set]));
    mutation.content = match value {
        Content::Value(value) => Content::Value(value.rewritten()),
        other => other,
    };
    // Ignore the client's context. It may cover a newer write that this read missed, and writing the old value back
    // must not replace that write.
    mutation.seen = Seen::OwnRead;
    write.kind = WriteKind::Rewrite;
    match usage::write(app, call, write).await {
        Err(OperationError::PreconditionFailed { set, .. }) if set != Some(found.set) => Ok(None),
        wrote => Ok(Some(wrote?)),
    }
}

/// Handles a key with no value or with siblings. Replays the result of an earlier attempt if there was one, and
/// otherwise returns `failure`.
async fn done_before(
    app: &App,
    mut write: Write,
    failure: Failure,
) -> Result<WriteAnswer, Failure> {
    if write.intent.is_none() {
        return Err(failure);
    }
    // Send the write only to look up its idempotency key. This condition never matches, so nothing is stored.
    write.mutation.conditions = vec![Condition::SetIsOneOf(Vec::new())];
    match app.service.write(write).await {
        Err(OperationError::PreconditionFailed { .. }) => Err(failure),
        wrote => Ok(wrote?),
    }
}

fn has_siblings(found: GetAnswer) -> Failure {
    let detail = "the key has siblings; read it, merge them, and write the result with the new ttl";
    let failure = Failure::new(Code::HasSiblings, detail).with_context(&found.context);
    failure.with_answers(found.reached, found.epoch)
}
