//! `touch`: sets a new `ttl` on an existing value.

use std::borrow::Borrow as _;

use tokio::time::Instant;

use super::awaited;
use super::scope::{Change, Condition, Scope};
use super::update::beaten;
use super::write::condition;
use crate::answer::HAS_SIBLINGS;
use crate::content::Content;
use crate::options::call_options;
use crate::values::Values;
use crate::{Entry, Error, Format, Key, Ttl};

/// A new `ttl` for a value; see [`Bucket::touch`](crate::Bucket::touch).
#[must_use = "it begins with `.await`"]
pub struct Touch<F: Format> {
    scope: Scope,
    values: Values<F>,
    key: Key,
    change: Result<Change, Error>,
}

impl<F: Format> Touch<F> {
    pub(crate) fn new(scope: Scope, values: Values<F>, key: Key, ttl: Ttl) -> Self {
        let change = Change { ttl: Some(ttl), ..Change::default() };
        Self { scope, values, key, change: Ok(change) }
    }

    call_options!();
    condition!();

    async fn run(self) -> Result<bool, Error> {
        let Self { scope, values, key, change } = self;
        let change = change?;
        let deadline = scope.options.deadline()?;
        loop {
            match scope.touch(&key, &change, deadline).await {
                Err(Error::Refused(refusal)) if refusal.code.as_deref() == Some(HAS_SIBLINGS) => {}
                touched => return touched,
            }
            let entry = values.read(scope.read(&key, deadline).await?)?;
            let Some(value) = entry.value.as_ref().filter(|_| entry.exists) else {
                return Ok(false);
            };
            let content = Some(Content::replacing::<F, _>(F::encode(value.borrow())?, &entry)?);
            let condition = match &change.condition {
                Some(condition) => condition.clone(),
                None => Condition::unchanged(&entry)?,
            };
            let merged = Change { content, condition: Some(condition), ..change.clone() };
            match scope.write(&key, merged, deadline).await {
                Err(Error::Conflict(failure)) if change.condition.is_none() => {
                    if deadline.has_passed(Instant::now()) {
                        return Err(beaten(&key, scope.options.timeout, failure));
                    }
                }
                written => return written.map(|_| true),
            }
        }
    }
}

awaited!([F: Format] Touch<F> => 'static bool);
