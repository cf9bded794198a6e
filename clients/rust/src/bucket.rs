//! A bucket, and its calls.

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::calls::scope::Scope;
use crate::options::{call_options, ttl_option};
use crate::session::{ClientSession, KeyName};
use crate::values::Values;
use crate::{
    Atomic, Changes, Clear, Count, Delete, DropBucket, Edit, Entry, Error, Find, FindCount,
    FindKeys, FindOne, FindPage, Format, Get, GetMany, Increment, Key, Keys, List, PageOf, Put,
    Request, Touch, Ttl, Update, Wait, WriteMany,
};

/// The minimum timeout of `configure` and `drop`, which need the agreement of all nodes.
const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(30);

/// A bucket whose values are of one kind. [`Client::json`], `text` and `bytes` open it.
///
/// [`Client::json`]: crate::Client::json
#[must_use = "it does nothing before one of its calls"]
pub struct Bucket<F: Format> {
    scope: Scope,
    values: Values<F>,
}

impl<F: Format> Bucket<F> {
    pub(crate) fn new(scope: Scope) -> Self {
        Self { scope, values: Values::default() }
    }

    call_options!();
    ttl_option!();

    /// Sets the function that merges two concurrently written values. Siblings have no order, so the result must not
    /// depend on the order.
    pub fn merge<M>(mut self, merge: M) -> Self
    where
        M: Fn(F::Value, F::Value) -> F::Value + Send + Sync + 'static,
    {
        self.values.merge = Some(Arc::new(merge));
        self
    }

    /// Sets the default value. A missing key then reads as this value instead of `None`.
    pub fn default(mut self, value: F::Value) -> Self {
        self.values.default = Some(F::encode(value.borrow()));
        self
    }

    /// Reads a key. A missing key is not an error: its value is `None`.
    pub fn get(&self, key: impl Into<Key>) -> Get<F> {
        Get { scope: self.scope.clone(), values: self.values.clone(), key: key.into() }
    }

    /// Reads a key, lets the function modify the value, and writes it back if the key is unchanged. Retries on a
    /// conflict, so the function may run several times.
    ///
    /// The function gets `None` for a missing key, and sets `None` to delete the key. If it changes nothing, nothing is
    /// written. Modify the value in place: if the function returns a new value instead, the call fails with
    /// [`Error::Invalid`]. The value keeps its content type and its metadata.
    pub fn update<'a, R: 'static>(
        &self,
        key: impl Into<Key>,
        change: impl FnMut(&mut Option<F::Value>) -> R + Send + 'a,
    ) -> Update<'a, F> {
        Update::new(self.scope.clone(), self.values.clone(), key.into(), change)
    }

    /// Edits fields of a JSON value on the server, and returns the incremented numbers. The bucket must hold documents,
    /// or be exact. An edit is an object such as `json!({"increment": {"/visits": 1}, "add": {"/tags": ["new"]}})`.
    ///
    /// Fails with [`Error::Conflict`] if a number would end up outside the edit's `at_least` or `at_most` bound, or if a
    /// field lacks the value that the edit's `expect` gives for it. [`Error::field`] names that field.
    pub fn edit(&self, key: impl Into<Key>, edit: &impl Serialize) -> Edit {
        Edit::new(self.scope.clone(), key.into(), edit)
    }

    /// An [`edit`](Self::edit) that adds to the number at a JSON Pointer, and returns the result.
    pub fn increment(&self, key: impl Into<Key>, path: &str, by: i64) -> Increment {
        Increment::new(self.scope.clone(), key.into(), path, by)
    }

    /// Overwrites a key. With `.replaces(&entry)` it fails with [`Error::Conflict`] if the key has changed since that
    /// entry.
    pub fn put(&self, key: impl Into<Key>, value: &F::Given) -> Put {
        Put::new::<F>(self.scope.clone(), key.into(), value)
    }

    /// Writes a new key. Fails with [`Error::Conflict`] if the key exists.
    pub fn create(&self, key: impl Into<Key>, value: &F::Given) -> Put {
        self.put(key, value).if_absent()
    }

    /// Sets a new `ttl` without changing the value. Returns whether the key has a value. With `.replaces(&entry)` it
    /// fails with [`Error::Conflict`] if the key has changed since that entry.
    pub fn touch(&self, key: impl Into<Key>, ttl: impl Into<Ttl>) -> Touch<F> {
        Touch::new(self.scope.clone(), self.values.clone(), key.into(), ttl.into())
    }

    /// Deletes a key. With `.replaces(&entry)` it fails with [`Error::Conflict`] if the key has changed since that
    /// entry.
    pub fn delete(&self, key: impl Into<Key>) -> Delete {
        Delete::new(self.scope.clone(), key.into())
    }

    /// Reads many keys, and returns their entries in the same order. Fails with [`Error::SomeFailed`] if any read
    /// fails.
    pub fn get_many<'a, K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> GetMany<'a, F> {
        GetMany::new(self.scope.clone(), self.values.clone(), keys)
    }

    /// Overwrites many keys, in order but not atomically. Fails with [`Error::SomeFailed`] if any write fails.
    pub fn put_many<'a, K: Into<Key>, V: Borrow<F::Given>>(
        &self,
        items: impl IntoIterator<Item = (K, V), IntoIter: Send + 'a>,
    ) -> WriteMany<'a> {
        WriteMany::puts::<F, _, _>(self.scope.clone(), items)
    }

    /// Deletes many keys. Fails with [`Error::SomeFailed`] if any deletion fails.
    pub fn delete_many<'a, K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> WriteMany<'a> {
        WriteMany::deletes(self.scope.clone(), keys)
    }

    /// Deletes all keys, and keeps the bucket's properties. Keys that are written meanwhile may stay.
    pub fn clear(&self) -> Clear {
        Clear::new(self.scope.clone())
    }

    /// Removes the bucket with its keys and properties for good. Needs every node, and the right `admin`.
    pub fn drop(&self) -> DropBucket {
        DropBucket::new(self.scope.clone())
            .timeout(self.scope.options.timeout.max(CONFIGURE_TIMEOUT))
    }

    /// Follows the changes to keys that begin with `prefix`. Call [`Changes::next`] for each page. The bucket needs the
    /// property `changes`.
    pub fn changes(&self, prefix: impl Into<Key>) -> Changes<F> {
        Changes::new(self.scope.clone(), self.values.clone(), prefix.into())
    }

    /// Returns the new entry as soon as the key differs from `entry`, or `None` once `time` has passed.
    pub fn wait<V>(&self, entry: &Entry<V>, time: Duration) -> Wait<F> {
        Wait::new(self.scope.clone(), self.values.clone(), entry, time)
    }

    /// Begins a batch whose operations all take effect, or none does. The bucket must be exact.
    pub fn atomic(&self) -> Atomic<F> {
        Atomic::new(self.scope.clone(), self.values.clone())
    }

    /// Sets the given properties of the bucket, such as `json!({"exact": true})`, and keeps the others. The response
    /// has all properties. A `ttl` may be a number of seconds. The `admin` right is needed only if a property actually
    /// changes.
    ///
    /// With `indexes`, it waits until the declared indexes are ready. It fails with [`Error::Refused`] and the code
    /// `index-failed` if a unique index finds duplicates, and with [`Error::Unavailable`] and `index-building` if time is up.
    pub fn configure(&self, properties: &impl Serialize) -> Request {
        let request = Request::configure(self.scope.clone(), properties);
        request.timeout(self.scope.options.timeout.max(CONFIGURE_TIMEOUT))
    }

    /// Lists all keys that begin with `prefix`. Call [`List::next`] for each entry. In a bucket with `group_by`, the
    /// keys are sorted.
    pub fn list(&self, prefix: impl Into<Key>) -> List<F> {
        List::new(self.page(prefix))
    }

    /// Lists the same keys as [`Bucket::list`], without reading their values. Call [`Keys::next`] for each key.
    pub fn keys(&self, prefix: impl Into<Key>) -> Keys<F> {
        Keys::new(self.page(prefix))
    }

    /// Reads one page of keys that begin with `prefix`. [`Page::next`](crate::Page::next) is the cursor of the next
    /// page.
    pub fn page(&self, prefix: impl Into<Key>) -> PageOf<F> {
        PageOf::new(self.scope.clone(), self.values.clone(), prefix.into())
    }

    /// Counts the keys of [`Bucket::list`], without transferring them.
    pub fn count(&self, prefix: impl Into<Key>) -> Count<F> {
        Count::new(self.page(prefix))
    }

    /// Queries an index: `orders.find("by-status").equal("paid").start("2026-12")`. Call [`Find::next`] for each entry.
    /// Entries are sorted by the index's fields. A key that matches several times is returned once per match.
    pub fn find(&self, index: &str) -> Find<F> {
        Find::new(self.find_page(index))
    }

    /// Finds the same keys as [`Bucket::find`], without their values. Call [`FindKeys::next`] for each key.
    pub fn find_keys(&self, index: &str) -> FindKeys<F> {
        FindKeys::new(self.find_page(index))
    }

    /// Reads one page of [`Bucket::find`]. [`Page::next`](crate::Page::next) is the cursor of the next page.
    pub fn find_page(&self, index: &str) -> FindPage<F> {
        FindPage::new(self.page(""), index)
    }

    /// Reads the first entry of [`Bucket::find`]. Returns `None` if nothing matches.
    pub fn find_one(&self, index: &str) -> FindOne<F> {
        FindOne::new(self.find_page(index))
    }

    /// Counts the entries of [`Bucket::find`], without transferring them.
    pub fn find_count(&self, index: &str) -> FindCount<F> {
        FindCount::new(self.find_page(index))
    }

    /// Returns this session's token for a key, to pass to [`resume`](Self::resume) in another session. Returns `"new"`
    /// if the session has no token for the key.
    ///
    /// # Errors
    /// [`Error::Invalid`] for a wrong key, or if the bucket was not opened from a [session](crate::Client::session).
    pub fn token(&self, key: impl Into<Key>) -> Result<String, Error> {
        let (session, name) = self.in_session(&key.into())?;
        Ok(session.tokens().of_key(&name))
    }

    /// Resumes another session from its [`token`](Self::token) for the key. The token `new` starts afresh.
    ///
    /// # Errors
    /// As for `token`, and [`Error::Invalid`] if the token is malformed.
    pub fn resume(&self, key: impl Into<Key>, token: &str) -> Result<(), Error> {
        let (session, name) = self.in_session(&key.into())?;
        session.tokens().resume(&name, token)
    }

    fn in_session(&self, key: &Key) -> Result<(&ClientSession, KeyName), Error> {
        key.check()?;
        let why = "only a session has tokens: open the bucket from Client::session";
        let session = self.scope.session.as_deref().ok_or_else(|| Error::Invalid(why.into()))?;
        Ok((session, self.scope.name_of(key)))
    }

    /// Decodes the value of an entry that an error or a write has returned.
    ///
    /// # Errors
    /// As [`Bucket::get`], but no request is sent.
    pub fn read(&self, entry: Entry) -> Result<Entry<Option<F::Value>>, Error> {
        self.values.read(entry)
    }

    /// Returns all concurrent values of an entry: usually one, and none for a missing key.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a value is not in this bucket's format.
    pub fn siblings<V>(&self, entry: &Entry<V>) -> Result<Vec<F::Value>, Error> {
        Values::<F>::siblings(entry)
    }
}

impl<F: Format> Clone for Bucket<F> {
    fn clone(&self) -> Self {
        Self { scope: self.scope.clone(), values: self.values.clone() }
    }
}

impl<F: Format> fmt::Debug for Bucket<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.scope.bucket).finish()
    }
}
