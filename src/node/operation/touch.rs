//! A touch sets a new expiry, and keeps the value (correctness, section 2, "Touches").
//!
//! The minter or the leader does that in one step. In an ordinary bucket the minter may refuse. The value is then read, and
//! written back if the key is unchanged.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::before::{self, Wanted, require_unmodified};
use super::{Condition, GetAnswer, OperationError, Seen, Service, Write, WriteAnswer, WriteKind};
use starling_protocol::causality::{Content, Shown, Value};

/// The backoff after losing a race with another write. It is multiplied by the number of attempts so far.
const PAUSE: Duration = Duration::from_millis(5);

/// After this many attempts on the same versions, suspect a stale replica, and read from all replicas. A key that is only
/// busy needs no such read, which would wait for a sick replica.
const TRIES_AT_LEVEL: u32 = 3;

/// Why a touch has failed.
#[derive(Debug)]
pub enum TouchError {
    /// The key has no value, or it has siblings. Holds the read that shows it.
    NoSingleValue(Box<GetAnswer>),
    /// Other writes of the key came first until the deadline.
    Outrun,
    Failed(OperationError),
}

impl From<OperationError> for TouchError {
    fn from(error: OperationError) -> Self {
        Self::Failed(error)
    }
}

/// Gives a key's value the write's `lifespan`. The write's content is ignored. `date_s` is `If-Unmodified-Since`.
///
/// # Errors
/// [`TouchError`].
pub async fn touch(
    service: &dyn Service,
    mut write: Write,
    date_s: Option<u64>,
) -> Result<WriteAnswer, TouchError> {
    write.kind = WriteKind::Touch;
    write.mutation.content = Content::Value(Value::default());
    let bucket = service.bucket(&write.mutation.path.bucket)?;
    if !bucket.exact && !bucket.documents {
        return touch_or_write_back(service, write, date_s).await;
    }
    require_unmodified(service, &mut write, date_s).await?;
    if !bucket.exact {
        write.mutation.conditions.push(Condition::SomethingLive);
    }
    match service.write(write.clone()).await {
        Err(OperationError::PreconditionFailed { set: None, context, reached, epoch }) => {
            // Only a read tells a deleted key from an unknown one. It may already show a later value.
            let found = before::read(service, &write, Wanted::Heads).await?;
            let deleted = found.shown != Shown::Nothing { deleted: false };
            let shown = Shown::Nothing { deleted };
            let found = GetAnswer { shown, context, reached, epoch, exact: None, ..found };
            Err(TouchError::NoSingleValue(Box::new(found)))
        }
        wrote => Ok(wrote?),
    }
}

async fn touch_or_write_back(
    service: &dyn Service,
    mut write: Write,
    date_s: Option<u64>,
) -> Result<WriteAnswer, TouchError> {
    // The client's context may cover a newer write that the minter lacks, and the old value must not replace that write.
    let told = std::mem::replace(&mut write.mutation.seen, Seen::OwnRead);
    let mut last_set = None;
    let mut same_reads = 0;
    for tries in 1.. {
        if date_s.is_none() {
            match service.write(write.clone()).await {
                Err(OperationError::PreconditionFailed { .. } | OperationError::Level(_)) => {}
                wrote => return Ok(wrote?),
            }
        }
        let wanted = if same_reads >= TRIES_AT_LEVEL { Wanted::ValueOfAll } else { Wanted::Value };
        let found = before::read(service, &write, wanted).await?;
        same_reads = if last_set == Some(found.set) { same_reads + 1 } else { 1 };
        last_set = Some(found.set);
        let mut rewrite = Write { kind: WriteKind::Rewrite, ..write.clone() };
        let unmodified = date_s.map(|date_s| before::unchanged_since(date_s, &found, &told));
        rewrite.mutation.conditions.extend(unmodified);
        if let Some(wrote) = write_back(service, rewrite, found).await? {
            return Ok(wrote);
        }
        if Instant::now() + tries * PAUSE >= write.terms.deadline {
            break;
        }
        sleep(tries * PAUSE).await;
    }
    Err(TouchError::Outrun)
}

/// Writes the value that was found, if the key is unchanged. `None` if another write came first.
async fn write_back(
    service: &dyn Service,
    mut write: Write,
    found: GetAnswer,
) -> Result<Option<WriteAnswer>, TouchError> {
    let value = match &found.shown {
        Shown::One(version) => version.value(),
        Shown::Nothing { .. } | Shown::Siblings(_) => None,
    };
    let has_value = value.is_some();
    // A retry goes to the minter even without a value, because an earlier attempt may have succeeded.
    if !has_value && write.intent.is_none() {
        return Err(TouchError::NoSingleValue(Box::new(found)));
    }
    write.mutation.content = Content::Value(value.cloned().unwrap_or_default().rewritten());
    let unchanged = if has_value { vec![found.set] } else { Vec::new() };
    write.mutation.conditions.push(Condition::SetIsOneOf(unchanged));
    match service.write(write).await {
        Err(OperationError::PreconditionFailed { .. }) if !has_value => {
            Err(TouchError::NoSingleValue(Box::new(found)))
        }
        Err(OperationError::PreconditionFailed { set, .. }) if set != Some(found.set) => Ok(None),
        wrote => Ok(Some(wrote?)),
    }
}
