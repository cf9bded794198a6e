//! `get_many`, `put_many` and `delete_many`.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use http::StatusCode;

use super::awaited;
use super::batch::{Action, Chunks, Operation, request_of, still_open, take_results};
use super::scope::Scope;
use crate::content::Content;
use crate::key::check_bucket;
use crate::options::{call_options, staleness_option, ttl_option};
use crate::sending::deadline::Deadline;
use crate::values::Values;
use crate::{Entry, Error, Failure, Format, Key, SomeFailed};

/// Keys, with the values that are to be written.
type Items<'a> = Box<dyn Iterator<Item = (Key, Result<Option<Content>, Error>)> + Send + 'a>;

/// Reads of many keys; see [`Bucket::get_many`](crate::Bucket::get_many).
#[must_use = "it begins with `.await`"]
pub struct GetMany<'a, F: Format> {
    scope: Scope,
    values: Values<F>,
    keys: Items<'a>,
}

impl<'a, F: Format> GetMany<'a, F> {
    pub(crate) fn new<K: Into<Key>>(
        scope: Scope,
        values: Values<F>,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> Self {
        Self { scope, values, keys: bare(keys) }
    }

    call_options!();
    staleness_option!();

    async fn run(self) -> Result<Vec<Entry<Option<F::Value>>>, Error> {
        let (done, mut errors) = run(&self.scope, Action::Get, self.keys).await?;
        let mut entries = Vec::new();
        let mut raw = Vec::new();
        for operation in done {
            let key = operation.key.clone();
            let entry = match entry_of(&self.scope, operation).await {
                Ok(entry) => entry,
                Err(error) => {
                    errors.insert(key, error);
                    continue;
                }
            };
            match self.values.read(entry.clone()) {
                Ok(read) => {
                    entries.push(read);
                    raw.push(entry);
                }
                Err(error) => {
                    errors.insert(entry.key, error);
                }
            }
        }
        if errors.is_empty() {
            return Ok(entries);
        }
        Err(Error::SomeFailed(SomeFailed { errors, done: raw }))
    }
}

awaited!(['a, F: Format] GetMany<'a, F> => 'a Vec<Entry<Option<F::Value>>>);

/// Returns the entry that a GET found. A value too large for a batch response is fetched with a separate request.
async fn entry_of(scope: &Scope, operation: Operation) -> Result<Entry, Error> {
    if operation.is_too_large() {
        return scope.read(&operation.key, scope.options.deadline()?).await;
    }
    Ok(operation.result.into_entry(operation.key))
}

/// Writes of many keys; see [`Bucket::put_many`](crate::Bucket::put_many) and `delete_many`.
#[must_use = "it begins with `.await`"]
pub struct WriteMany<'a> {
    scope: Scope,
    action: Action,
    items: Items<'a>,
}

impl<'a> WriteMany<'a> {
    pub(crate) fn puts<F: Format, K: Into<Key>, V: Borrow<F::Given>>(
        scope: Scope,
        items: impl IntoIterator<Item = (K, V), IntoIter: Send + 'a>,
    ) -> Self {
        let items = items.into_iter().map(|(key, value)| {
            let content = F::encode(value.borrow()).map(Content::new::<F>);
            (key.into(), content.map(Some))
        });
        Self { scope, action: Action::Put, items: Box::new(items) }
    }

    pub(crate) fn deletes<K: Into<Key>>(
        scope: Scope,
        keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>,
    ) -> Self {
        Self { scope, action: Action::Delete, items: bare(keys) }
    }

    call_options!();
    ttl_option!();

    async fn run(self) -> Result<(), Error> {
        let (_, errors) = run(&self.scope, self.action, self.items).await?;
        if errors.is_empty() {
            return Ok(());
        }
        Err(Error::SomeFailed(SomeFailed { errors, done: Vec::new() }))
    }
}

awaited!(['a] WriteMany<'a> => 'a ());

fn bare<'a, K: Into<Key>>(keys: impl IntoIterator<Item = K, IntoIter: Send + 'a>) -> Items<'a> {
    Box::new(keys.into_iter().map(|key| (key.into(), Ok(None))))
}

type Done = (Vec<Operation>, BTreeMap<Key, Error>);

/// Runs all operations. Returns the completed reads, and the errors of failed operations.
async fn run(scope: &Scope, action: Action, items: Items<'_>) -> Result<Done, Error> {
    check_bucket(&scope.bucket)?;
    let ttl = scope.options.ttl.filter(|_| action == Action::Put);
    let operations = items.map(|(key, content)| {
        let named = |error| Error::Invalid(format!("{key:?} can't be written: {error}"));
        let content = content.map_err(named)?;
        Operation::new(action, &scope.bucket, key, content.as_ref(), ttl)
    });
    let mut chunks = Chunks::new(operations, scope.session.is_some());
    let mut done = Vec::new();
    let mut errors = BTreeMap::new();
    let mut given_up = None;
    loop {
        let chunk = chunks.next()?;
        if chunk.is_empty() {
            return Ok((done, errors));
        }
        let mut ended = Vec::new();
        match &given_up {
            None => given_up = run_chunk(scope, action, chunk, &mut ended).await?,
            Some(error) => {
                for open in chunk {
                    note_error(&mut errors, open.key, Error::clone(error));
                }
            }
        }
        for operation in ended {
            match operation.error {
                Some(_) if action == Action::Get && operation.is_too_large() => {
                    done.push(operation)
                }
                Some(error) => note_error(&mut errors, operation.key, error),
                None if action == Action::Get => done.push(operation),
                None => {}
            }
        }
    }
}

/// A key can come twice. Its later error must not hide that its earlier write may count.
fn note_error(errors: &mut BTreeMap<Key, Error>, key: Key, error: Error) {
    if !errors.get(&key).is_some_and(Error::maybe_applied) {
        errors.insert(key, error);
    }
}

/// Sends operations until each of them has ended.
///
/// Returns `Some(error)` if the request failed before any operation got a final result, and later requests would
/// probably fail too. The caller then fails all later chunks with this error, without sending them. Otherwise each of
/// those chunks would also use up its whole timeout.
async fn run_chunk(
    scope: &Scope,
    action: Action,
    operations: Vec<Operation>,
    ended: &mut Vec<Operation>,
) -> Result<Option<Error>, Error> {
    let order: Vec<Key> = operations.iter().map(|operation| operation.key.clone()).collect();
    let options = &scope.options;
    let query = if action == Action::Get { options.for_reads()? } else { options.for_writes() };
    let mut open = operations;
    let mut given_up = None;
    while !open.is_empty() {
        let sent = send(scope, action, &query, &mut open, options.deadline()?).await;
        open = still_open(open, ended);
        let Err(error) = sent else { continue };
        if ended.is_empty() {
            given_up = not_tried(&error);
        }
        for mut operation in open.drain(..) {
            operation.give_up(&error);
            ended.push(operation);
        }
    }
    let places: BTreeMap<_, _> = order.iter().enumerate().map(|(at, key)| (key, at)).collect();
    ended.sort_by_key(|operation| places.get(&operation.key).copied());
    Ok(given_up)
}

/// Sends one batch request, and retries until at least one operation has a final result.
async fn send(
    scope: &Scope,
    action: Action,
    query: &str,
    operations: &mut [Operation],
    deadline: Deadline,
) -> Result<(), Error> {
    let keys = operations.iter().map(|operation| &operation.key).collect();
    let turn = scope.turn(keys, deadline).await?;
    let mut request = request_of(operations, query, action, turn.as_ref())?;
    let sent = scope
        .sender
        .send_until(&mut request, deadline, &mut |answer, is_in_doubt| {
            take_results(operations, answer, is_in_doubt)
        })
        .await;
    if let Some(turn) = turn {
        turn.finish(operations.iter().map(|operation| operation.result.session.as_deref()));
    }
    for operation in operations {
        operation.is_in_doubt |= request.is_in_doubt;
    }
    sent.map(drop)
}

/// After a whole batch request failed with `error`, returns the error to report for the operations not yet sent.
/// Returns `None` if the failure was specific to that request, so that the next may succeed.
fn not_tried(error: &Error) -> Option<Error> {
    let of_one_request = [StatusCode::BAD_REQUEST, StatusCode::PAYLOAD_TOO_LARGE];
    match error {
        Error::Refused(Failure { answer: Some(answer), .. })
            if of_one_request.contains(&answer.status) =>
        {
            None
        }
        Error::Refused(_) | Error::Invalid(_) => Some(error.clone()),
        _ => Some(Error::Unavailable(Failure {
            message: format!("not tried, because: {error}"),
            ..Failure::default()
        })),
    }
}
