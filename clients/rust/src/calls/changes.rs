//! `changes` and `wait`.

use std::time::Duration;

use http::{Method, StatusCode};
use percent_encoding::percent_encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::awaited;
use super::scope::Scope;
use crate::entry::Listed;
use crate::key::{ENCODED, check_bucket};
use crate::options::call_options;
use crate::sending::Outgoing;
use crate::sending::deadline::Deadline;
use crate::values::Values;
use crate::{Entry, Error, Format, Key};

/// The longest time of one long poll. A node that hangs is noticed only after this time.
const POLL: Duration = Duration::from_secs(15);
/// With less time left than this, no further poll is sent, because nodes measure waits in whole milliseconds.
const LEAST: Duration = Duration::from_millis(2);
const PAUSE: Duration = Duration::from_millis(250);
/// A longer position is sent as the body of a POST, because proxies limit the length of URLs.
const LONGEST_IN_URL: usize = 2_000;

/// Keys that have changed, each in its latest state.
#[derive(Clone, Debug, Deserialize)]
#[non_exhaustive]
pub struct ChangePage<E> {
    /// The changed keys. There may be none.
    #[serde(rename = "changes")]
    pub entries: Vec<E>,
    /// The position after this page. Store it once the page is handled, and pass it to [`Changes::since`].
    pub next: String,
    /// Whether the feed starts over with this page, and sends all existing keys. A key that has not arrived by the time
    /// `caught_up` is true no longer exists.
    pub reset: bool,
    /// No further change is waiting.
    pub caught_up: bool,
}

/// The entry of a changed key, or the reason why its value can't be read.
type Changed<F> = Result<Entry<Option<<F as Format>::Value>>, Error>;

/// The changes of a bucket, page after page; see [`Bucket::changes`](crate::Bucket::changes).
#[must_use = "it begins with `next`"]
pub struct Changes<F: Format> {
    scope: Scope,
    values: Values<F>,
    prefix: Key,
    since: String,
    /// The long-poll time. It is zero for the first request, so that the node turns `since=now` into a position at
    /// once. If the node failed during a first long poll, the retry would start from a later "now" and miss changes.
    wait: Duration,
}

impl<F: Format> Changes<F> {
    pub(crate) fn new(scope: Scope, values: Values<F>, prefix: Key) -> Self {
        Self { scope, values, prefix, since: "now".into(), wait: Duration::ZERO }
    }

    /// Where to begin: `"now"` (the default), `"beginning"`, or the `next` of a page.
    pub fn since(mut self, position: impl Into<String>) -> Self {
        self.since = position.into();
        self
    }

    /// The timeout of each request, not counting its wait for a change.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.scope.options.timeout = timeout;
        self
    }

    /// Returns the next page. If nodes fail, it retries on others indefinitely. Dropping the future loses no change.
    ///
    /// The entry of a deleted key has `exists == false`. An entry whose value can't be decoded appears as an error.
    ///
    /// # Errors
    /// [`Error::Refused`] if the bucket lacks the property `changes`, the position is invalid, or a right is missing.
    pub async fn next(&mut self) -> Result<ChangePage<Changed<F>>, Error> {
        let ChangePage { entries, next, reset, caught_up } = self.next_as::<Listed>(true).await?;
        let read = |listed: Listed| {
            let key = listed.key()?;
            self.values.read(listed.into_entry(key))
        };
        Ok(ChangePage { entries: entries.into_iter().map(read).collect(), next, reset, caught_up })
    }

    /// Like `next`, but deserializes each change from the HTTP API's JSON into `E`, instead of decoding it as an entry.
    /// Values are included only if `with_values` is set. Meant for tools.
    ///
    /// # Errors
    /// As for [`Self::next`].
    pub async fn next_as<E: DeserializeOwned>(
        &mut self,
        with_values: bool,
    ) -> Result<ChangePage<E>, Error> {
        check_bucket(&self.scope.bucket)?;
        let path = format!("/v1/changes/{}", self.scope.bucket);
        let since = percent_encode(self.since.as_bytes(), ENCODED);
        let mut query = format!("&values={with_values}");
        if !self.prefix.as_bytes().is_empty() {
            query += &format!("&prefix={}", percent_encode(self.prefix.as_bytes(), ENCODED));
        }
        let answer = loop {
            let mut request = Outgoing::new(Method::GET, path.clone(), query.clone());
            if self.since.len() > LONGEST_IN_URL {
                request.method = Method::POST;
                request.body = self.since.clone().into();
                request.set("content-type", "text/plain")?;
            } else {
                request.query += &format!("&since={since}");
            }
            let deadline = begin_poll(&self.scope, &mut request, self.wait)?;
            match self.scope.sender.send(&mut request, deadline).await {
                Err(Error::Unavailable(why)) => {
                    tracing::warn!(
                        "the changes of {} are requested again: {why}",
                        self.scope.bucket
                    );
                    sleep(PAUSE).await;
                }
                settled => break settled?,
            }
        };
        let page: ChangePage<E> = answer.json()?;
        // The feed made no progress, because too few replicas are up. Pause to avoid a busy loop.
        if page.entries.is_empty() && !page.caught_up && page.next == self.since {
            sleep(PAUSE).await;
        }
        self.since.clone_from(&page.next);
        self.wait = if page.caught_up { POLL } else { Duration::ZERO };
        Ok(page)
    }
}

impl<F: Format> std::fmt::Debug for Changes<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Changes").field(&self.scope.bucket).finish()
    }
}

/// A wait for the change of one key; see [`Bucket::wait`](crate::Bucket::wait).
#[must_use = "it begins with `.await`"]
pub struct Wait<F: Format> {
    scope: Scope,
    values: Values<F>,
    key: Key,
    exists: bool,
    etag: Option<String>,
    time: Duration,
}

impl<F: Format> Wait<F> {
    pub(crate) fn new<V>(
        scope: Scope,
        values: Values<F>,
        entry: &Entry<V>,
        time: Duration,
    ) -> Self {
        let etag = entry.seen.etag.clone().filter(|_| entry.exists);
        Self { scope, values, key: entry.key.clone(), exists: entry.exists, etag, time }
    }

    call_options!();

    async fn run(self) -> Result<Option<Entry<Option<F::Value>>>, Error> {
        let Self { scope, values, key, exists, etag, time } = self;
        let mut request =
            Outgoing::new(Method::GET, key.path("kv", &scope.bucket)?, scope.options.for_reads()?);
        if let Some(etag) = &etag {
            request.set("if-none-match", etag)?;
        }
        // An existing entry lacks an ETag if it came from a write that met another write. The key then already differs
        // from the entry, so don't wait.
        let time = if exists && etag.is_none() { Duration::ZERO } else { time };
        let begun = Instant::now();
        loop {
            let asked = Instant::now();
            let wait = time.saturating_sub(begun.elapsed()).min(POLL);
            let mut poll = request.clone();
            let deadline = begin_poll(&scope, &mut poll, wait)?;
            let answer = scope.send(&key, &mut poll, deadline).await?;
            if answer.status != StatusCode::NOT_MODIFIED && (exists || !answer.is_missing()) {
                return values.read(Entry::found(key, &answer)?).map(Some);
            }
            if time.saturating_sub(begun.elapsed()) < LEAST {
                return Ok(None);
            }
            // A node that is shutting down ends long polls early. Pause to avoid a busy loop.
            if asked.elapsed() + PAUSE < wait {
                sleep(PAUSE).await;
            }
        }
    }
}

awaited!([F: Format] Wait<F> => 'static Option<Entry<Option<F::Value>>>);

/// Makes `request` a long poll of up to `wait`. Returns a deadline of `wait` plus the call's timeout.
fn begin_poll(scope: &Scope, request: &mut Outgoing, wait: Duration) -> Result<Deadline, Error> {
    let mut deadline = scope.options.deadline()?;
    deadline.extend(wait);
    request.waits_until = Some(Instant::now() + wait);
    Ok(deadline)
}
