//! `list`, `keys` and `page`. Queries of an index use the same pages.

use std::collections::VecDeque;
use std::fmt;

use http::Method;
use percent_encoding::percent_encode;
use serde::Deserialize;

use super::awaited;
use super::builds::read_properties;
use super::count::Count;
use super::find::IndexQuery;
use super::scope::Scope;
use crate::entry::Listed;
use crate::key::{ENCODED, check_bucket};
use crate::options::{call_options, staleness_option};
use crate::sending::Outgoing;
use crate::sending::deadline::Deadline;
use crate::sending::pace::Work;
use crate::session::ClientSession;
use crate::values::Values;
use crate::{Answer, Entry, Error, Format, Key};

/// The largest page size. Nodes return fewer keys if the values are large.
pub(super) const MOST_KEYS: usize = 1_000;
const DEFAULT_KEYS: usize = 100;

/// One page of a list.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Page<T> {
    /// The entries of this page. An unreadable value appears as an error, such as [`Error::Siblings`]. A page may be
    /// empty even if more follow.
    pub entries: Vec<Result<Entry<T>, Error>>,
    /// The cursor of the next page; `None` after the last one.
    pub next: Option<String>,
}

/// A page that is to be read; see [`Bucket::page`](crate::Bucket::page).
#[must_use = "it begins with `.await`"]
pub struct PageOf<F: Format> {
    pub(super) scope: Scope,
    values: Values<F>,
    pub(super) selection: Selection,
    /// Set for a query of an index. Its conditions replace the prefix and the bounds of the keys.
    pub(super) index: Option<IndexQuery>,
    limit: usize,
    cursor: Option<String>,
}

/// Which keys are listed.
pub(super) struct Selection {
    prefix: Key,
    start: Option<Key>,
    end: Option<Key>,
    pub(super) is_reverse: bool,
}

/// The body of a list response.
#[derive(Deserialize)]
struct Found {
    keys: Vec<Listed>,
    next: Option<String>,
    hint: Option<String>,
}

impl<F: Format> PageOf<F> {
    pub(crate) fn new(scope: Scope, values: Values<F>, prefix: Key) -> Self {
        let selection = Selection { prefix, start: None, end: None, is_reverse: false };
        Self { scope, values, selection, index: None, limit: DEFAULT_KEYS, cursor: None }
    }

    call_options!();
    staleness_option!();

    /// The maximum number of keys: 1 to 1,000, and 100 by default.
    pub fn limit(mut self, keys: usize) -> Self {
        self.limit = keys;
        self
    }

    /// Continues after another page. Pass that page's `next`.
    pub fn cursor(mut self, cursor: impl Into<Option<String>>) -> Self {
        self.cursor = cursor.into();
        self
    }

    /// The inclusive lower bound of the keys.
    pub fn start(mut self, key: impl Into<Key>) -> Self {
        self.selection.start = Some(key.into());
        self
    }

    /// The exclusive upper bound of the keys.
    pub fn end(mut self, key: impl Into<Key>) -> Self {
        self.selection.end = Some(key.into());
        self
    }

    /// Lists in descending order. Only for buckets with sorted keys.
    pub fn reverse(mut self) -> Self {
        self.selection.is_reverse = true;
        self
    }

    async fn run(self) -> Result<Page<F::Value>, Error> {
        self.fetch().await
    }

    pub(super) async fn fetch(&self) -> Result<Page<F::Value>, Error> {
        let Found { keys, next, .. } = self.ask("&values=true").await?;
        let entries = keys.into_iter().filter_map(|listed| self.read(listed).transpose());
        Ok(Page { entries: entries.collect(), next })
    }

    /// Reads a page of keys, with further parameters.
    async fn ask(&self, more: &str) -> Result<Found, Error> {
        let more = format!("&limit={}{more}", self.limit);
        let found: Found = self.send(&more, Some(Work::List)).await?.json()?;
        self.scope.sender.hints.log_once(found.hint.as_deref());
        Ok(found)
    }

    /// Sends the selection and the cursor, with further parameters.
    pub(super) async fn send(&self, more: &str, work: Option<Work>) -> Result<Answer, Error> {
        check_bucket(&self.scope.bucket)?;
        let (path, own) = match &self.index {
            // Send no consistency level, because nodes reject that parameter in index queries.
            Some(index) => index.target(&self.scope.bucket)?,
            None => (format!("/v1/keys/{}", self.scope.bucket), self.scope.options.for_reads()?),
        };
        let mut request = Outgoing::new(Method::GET, path, self.query() + &own + more);
        request.work = work;
        let deadline = self.scope.options.deadline()?;
        match self.session(deadline).await? {
            Some(session) => session.send_list(&self.scope.bucket, &mut request, deadline).await,
            None => self.scope.sender.send(&mut request, deadline).await,
        }
    }

    /// Returns the session if this request lists the keys of an exact bucket. Nodes reject session tokens in index
    /// queries, and in lists of buckets that are not exact.
    async fn session(&self, deadline: Deadline) -> Result<Option<&ClientSession>, Error> {
        let (Some(session), None) = (self.scope.session.as_deref(), &self.index) else {
            return Ok(None);
        };
        if session.tokens().of_bucket(&self.scope.bucket).is_some() {
            return Ok(Some(session));
        }
        let properties: serde_json::Value = read_properties(&self.scope, deadline).await?.json()?;
        Ok((properties["exact"] == true).then_some(session))
    }

    /// Decodes the entry of a listed key. Returns `None` if the key no longer exists.
    fn read(&self, listed: Listed) -> Result<Option<Entry<F::Value>>, Error> {
        let key = listed.key()?;
        let entry = listed.into_entry(key);
        if !entry.exists {
            return Ok(None);
        }
        let mut entry = self.values.read(entry)?;
        let value = entry.value.take();
        Ok(value.map(|value| entry.with(value)))
    }

    fn query(&self) -> String {
        let Selection { prefix, start, end, is_reverse } = &self.selection;
        let mut query = String::new();
        let texts = [
            ("prefix", Some(prefix.as_bytes()).filter(|prefix| !prefix.is_empty())),
            ("cursor", self.cursor.as_deref().map(str::as_bytes)),
            ("start", start.as_ref().map(Key::as_bytes)),
            ("end", end.as_ref().map(Key::as_bytes)),
        ];
        for (name, text) in texts {
            if let Some(text) = text {
                query += &format!("&{name}={}", percent_encode(text, ENCODED));
            }
        }
        if *is_reverse {
            query += "&reverse=true";
        }
        query
    }
}

awaited!([F: Format] PageOf<F> => 'static Page<F::Value>);

/// All keys with a prefix, page after page; see [`Bucket::list`](crate::Bucket::list).
#[must_use = "it begins with `next`"]
pub struct List<F: Format> {
    pub(super) page: PageOf<F>,
    entries: VecDeque<Result<Entry<F::Value>, Error>>,
    is_done: bool,
}

impl<F: Format> fmt::Debug for List<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("List").field(&self.page.scope.bucket).finish()
    }
}

impl<F: Format> List<F> {
    pub(crate) fn new(page: PageOf<F>) -> Self {
        Self { page: page.limit(MOST_KEYS), entries: VecDeque::new(), is_done: false }
    }

    /// The next key; `None` after the last one.
    ///
    /// # Errors
    /// As for [`Bucket::get`](crate::Bucket::get). The next call skips a key with an unreadable value, and retries a
    /// failed request.
    pub async fn next(&mut self) -> Result<Option<Entry<F::Value>>, Error> {
        loop {
            if let Some(entry) = self.entries.pop_front() {
                return entry.map(Some);
            }
            if self.is_done {
                return Ok(None);
            }
            let page = self.page.fetch().await?;
            self.entries = page.entries.into();
            self.is_done = page.next.is_none();
            self.page.cursor = page.next;
        }
    }
}

/// The keys of a list without their values; see [`Bucket::keys`](crate::Bucket::keys).
#[must_use = "it begins with `next`"]
pub struct Keys<F: Format> {
    pub(super) page: PageOf<F>,
    listed: VecDeque<Listed>,
    is_done: bool,
}

impl<F: Format> fmt::Debug for Keys<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Keys").field(&self.page.scope.bucket).finish()
    }
}

impl<F: Format> Keys<F> {
    pub(crate) fn new(page: PageOf<F>) -> Self {
        Self { page: page.limit(MOST_KEYS), listed: VecDeque::new(), is_done: false }
    }

    /// The next key; `None` after the last one.
    ///
    /// # Errors
    /// [`Error::Refused`], or [`Error::Unavailable`]. The next call requests the same page again.
    pub async fn next(&mut self) -> Result<Option<Key>, Error> {
        while self.listed.is_empty() && !self.is_done {
            let Found { keys, next, .. } = self.page.ask("").await?;
            self.listed = keys.into();
            self.is_done = next.is_none();
            self.page.cursor = next;
        }
        self.listed.pop_front().as_ref().map(Listed::key).transpose()
    }
}

/// Defines builder methods on `List`, `Keys` and `Count` that forward an option to each page request.
macro_rules! of_pages {
    ($($options:tt)*) => {
        page_options!(List, $($options)*);
        page_options!(Keys, $($options)*);
        page_options!(Count, $($options)*);
    };
}

macro_rules! page_options {
    ($list:ident, $($(#[$doc:meta])* $name:ident($($argument:ident: $kind:ty)?);)*) => {
        impl<F: Format> $list<F> {
            $($(#[$doc])*
            pub fn $name(mut self, $($argument: $kind)?) -> Self {
                self.page = self.page.$name($($argument)?);
                self
            })*
        }
    };
}

of_pages! {
    /// The timeout of each page, including retries and waits.
    timeout(timeout: std::time::Duration);
    /// How many replicas have to answer.
    consistency(level: crate::Level);
    /// Allows a page to be stale by up to `bound`, and overrides the consistency level. Only for exact buckets.
    max_staleness(bound: std::time::Duration);
    /// The inclusive lower bound of the keys.
    start(key: impl Into<Key>);
    /// The exclusive upper bound of the keys.
    end(key: impl Into<Key>);
    /// Lists in descending order. Only for buckets with sorted keys.
    reverse();
}
