//! `update`: read, modify and conditionally write, with retries on conflicts.

use std::any::Any;
use std::borrow::Borrow as _;
use std::time::Duration;

use tokio::time::Instant;

use super::awaited;
use super::scope::{Change, Condition, Scope};
use crate::content::Content;
use crate::options::{call_options, ttl_option};
use crate::values::Values;
use crate::{Entry, Error, Failure, Format, Key, Ttl};

/// Wraps the caller's function, which should modify the value in place. Returns true if the function returned a value,
/// which suggests that the caller meant to replace the value that way.
type Changing<'a, V> = Box<dyn FnMut(&mut Option<V>) -> bool + Send + 'a>;

/// A read-modify-write; see [`Bucket::update`](crate::Bucket::update).
#[must_use = "it begins with `.await`"]
pub struct Update<'a, F: Format> {
    scope: Scope,
    values: Values<F>,
    key: Key,
    change: Changing<'a, F::Value>,
}

impl<'a, F: Format> Update<'a, F> {
    pub(crate) fn new<R: 'static>(
        scope: Scope,
        values: Values<F>,
        key: Key,
        mut change: impl FnMut(&mut Option<F::Value>) -> R + Send + 'a,
    ) -> Self {
        let change = move |value: &mut Option<F::Value>| {
            let returned: &dyn Any = &change(value);
            let optional = returned.downcast_ref::<Option<F::Value>>();
            returned.is::<F::Value>() || optional.is_some_and(Option::is_some)
        };
        Self { scope, values, key, change: Box::new(change) }
    }

    call_options!();
    ttl_option!();

    async fn run(self) -> Result<Entry<Option<F::Value>>, Error> {
        let Self { scope, values, key, mut change } = self;
        let mut deadline = scope.options.deadline()?;
        let place = scope.sender.turns.enter(&scope.bucket, &key);
        let _turn = place.come(Instant::now() + deadline.total / 2).await;
        let mut lost = None;
        loop {
            let mut entry = values.read(scope.read(&key, deadline).await?)?;
            if entry.exists && entry.seen.etag.is_none() {
                let message = format!("{key:?} came without its ETag: does a proxy remove it?");
                return Err(Error::Refused(Failure { message, ..Failure::default() }));
            }
            let before = encoded::<F>(&entry)?;
            let began = Instant::now();
            let gave_value_back = change(&mut entry.value);
            // Time spent in the caller's function does not count towards the timeout.
            deadline.extend(began.elapsed());
            let after = encoded::<F>(&entry)?;
            let is_changed = before != after;
            if gave_value_back && !is_changed {
                return Err(Error::Invalid(GAVE_BACK.into()));
            }
            // Merged siblings are written back even if the function changes nothing.
            let is_merged = entry.seen.versions.len() > 1;
            if !(is_changed || is_merged) || (after.is_none() && !entry.exists) {
                return Ok(entry);
            }
            if let Some(failure) = lost.take_if(|_| deadline.has_passed(Instant::now())) {
                return Err(beaten(&key, scope.options.timeout, failure));
            }
            let write = write_of::<F, _>(&entry, after, scope.options.ttl)?;
            match scope.write(&key, write, deadline).await {
                Err(Error::Conflict(failure)) if deadline.has_passed(Instant::now()) => {
                    return Err(beaten(&key, scope.options.timeout, failure));
                }
                Err(Error::Conflict(failure)) => lost = Some(failure),
                Err(error) => return Err(error),
                Ok(written) => return Ok(written.with(entry.value)),
            }
        }
    }
}

const GAVE_BACK: &str =
    "the function returned a value and changed nothing: it has to modify its argument in place";

/// Builds the write of the new value, on the condition that the key is unchanged.
fn write_of<F: Format, V>(
    entry: &Entry<V>,
    data: Option<Vec<u8>>,
    ttl: Option<Ttl>,
) -> Result<Change, Error> {
    let content = data.map(|data| Content::replacing::<F, V>(data, entry)).transpose()?;
    // The value keeps its expiry, unless the bucket or the call sets a `ttl`.
    let ttl = ttl.or(entry.exists.then_some(Ttl::Keep)).filter(|_| content.is_some());
    Ok(Change { content, ttl, condition: Some(Condition::unchanged(entry)?), context: None })
}

pub(crate) fn beaten(key: &Key, time: Duration, failure: Failure) -> Error {
    let message = format!("other writers of {key:?} were faster for {time:?}: try again later");
    Error::Unavailable(Failure { message, maybe_applied: false, ..failure })
}

/// Encodes the entry's value, if it has one.
fn encoded<F: Format>(entry: &Entry<Option<F::Value>>) -> Result<Option<Vec<u8>>, Error> {
    entry.value.as_ref().map(|value| F::encode(value.borrow())).transpose()
}

awaited!(['a, F: Format] Update<'a, F> => 'a Entry<Option<F::Value>>);
