//! Atomic batches: operations on keys of one exact bucket that all take effect, or none does.

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::Serialize;

use super::awaited;
use super::batch::{Action, joined, operation_json, results_of};
use super::edit::{check_key, encode, increment_of, is_check};
use super::scope::{Condition, Scope};
use crate::content::Content;
use crate::entry::Listed;
use crate::key::check_bucket;
use crate::options::call_options;
use crate::sending::Outgoing;
use crate::session::SessionTurn;
use crate::values::{JSON, Values};
use crate::{Entry, Error, Failure, Format, Key, Ttl};

/// The operations of an atomic batch; see [`Bucket::atomic`](crate::Bucket::atomic).
///
/// `.await` does all of them at one moment, and returns an entry for each. If a condition fails, nothing is written, and
/// [`Error::changed_keys`] names the keys that have changed.
#[must_use = "it begins with `.await`"]
pub struct Atomic<F: Format> {
    scope: Scope,
    values: Values<F>,
    planned: Result<Vec<Planned>, Error>,
}

struct Planned {
    action: Action,
    key: Key,
    content: Option<Content>,
    edit: Option<Bytes>,
    ttl: Option<Ttl>,
    condition: Option<Condition>,
}

impl<F: Format> Atomic<F> {
    pub(crate) fn new(scope: Scope, values: Values<F>) -> Self {
        Self { scope, values, planned: Ok(Vec::new()) }
    }

    call_options!();

    /// Stores a value.
    pub fn put(self, key: impl Into<Key>, value: &F::Given) -> Self {
        let ttl = self.scope.options.ttl;
        self.add(Action::Put, key.into()).amend(|put| {
            put.content = Some(Content::new::<F>(F::encode(value)?));
            put.ttl = ttl;
            Ok(())
        })
    }

    /// Stores a value. The batch fails if the key already exists.
    pub fn create(self, key: impl Into<Key>, value: &F::Given) -> Self {
        self.put(key, value).amend(|put| Condition::IfAbsent.put_into(&mut put.condition))
    }

    /// Edits a JSON value, as [`Bucket::edit`](crate::Bucket::edit) does. The batch fails if the edit's `expect` or a
    /// bound fails. The entry has the [`counters`](Entry::counters), and no value.
    pub fn edit(self, key: impl Into<Key>, edit: &impl Serialize) -> Self {
        let ttl = self.scope.options.ttl;
        self.add(Action::Edit, key.into()).amend(|last| {
            let json = encode(edit)?;
            last.ttl = ttl.filter(|_| !is_check(&json));
            last.edit = Some(json);
            Ok(())
        })
    }

    /// An [`edit`](Self::edit) that adds to the number at a JSON Pointer.
    pub fn increment(self, key: impl Into<Key>, path: &str, by: i64) -> Self {
        self.edit(key, &increment_of(path, by))
    }

    /// Deletes a key.
    pub fn delete(self, key: impl Into<Key>) -> Self {
        self.add(Action::Delete, key.into())
    }

    /// Reads a key. The read sees the operations before it.
    pub fn get(self, key: impl Into<Key>) -> Self {
        self.add(Action::Get, key.into())
    }

    /// Reads the key of an entry. The batch fails if the key has changed since that entry.
    pub fn check<V>(self, entry: &Entry<V>) -> Self {
        self.get(entry.key.clone()).replaces(entry)
    }

    /// Makes the previously added operation conditional: the batch fails if its key has changed since `entry`.
    pub fn replaces<V>(self, entry: &Entry<V>) -> Self {
        self.amend(|last| {
            check_key(&last.key, entry)?;
            Condition::unchanged(entry)?.put_into(&mut last.condition)
        })
    }

    /// Makes the previously added operation conditional: the batch fails if its key has no value.
    pub fn if_exists(self) -> Self {
        self.amend(|last| Condition::exists().put_into(&mut last.condition))
    }

    /// How long the value of the last operation lives.
    pub fn ttl(self, ttl: impl Into<Ttl>) -> Self {
        self.amend(|last| {
            last.ttl = Some(ttl.into());
            match last.action {
                Action::Put | Action::Edit => Ok(()),
                _ => Err(Error::Invalid("ttl has to follow a put, a create or an edit".into())),
            }
        })
    }

    /// The content type of the last operation's value.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        self.amend(|last| last.content_mut()?.set_type(content_type.into()))
    }

    /// Adds a metadata entry to the last operation's value.
    pub fn meta(self, name: &str, text: impl Into<String>) -> Self {
        self.amend(|last| last.content_mut()?.set_meta(name, text.into()))
    }

    fn add(mut self, action: Action, key: Key) -> Self {
        if let Ok(planned) = &mut self.planned {
            planned.push(Planned {
                action,
                key,
                content: None,
                edit: None,
                ttl: None,
                condition: None,
            });
        }
        self
    }

    fn amend(mut self, change: impl FnOnce(&mut Planned) -> Result<(), Error>) -> Self {
        self.planned = self.planned.and_then(|mut planned| {
            let misplaced = || {
                Error::Invalid(
                    "replaces, if_exists, ttl, content_type and meta have to follow an operation"
                        .into(),
                )
            };
            change(planned.last_mut().ok_or_else(misplaced)?)?;
            Ok(planned)
        });
        self
    }

    async fn run(self) -> Result<Vec<Entry<Option<F::Value>>>, Error> {
        let planned = self.planned?;
        let deadline = self.scope.options.deadline()?;
        if planned.is_empty() {
            return Ok(Vec::new());
        }
        let keys = planned.iter().map(|one| &one.key).collect();
        let turn = self.scope.turn(keys, deadline).await?;
        let mut request = request_of(&self.scope, &planned, turn.as_ref())?;
        let sent = self.scope.sender.send(&mut request, deadline).await;
        let results = results_of(&sent.map_err(|error| with_changed_keys(error, &planned))?);
        let maybe_applied = request.write_id.is_some();
        let request_id = request.write_id;
        let unreadable = |message| {
            let request_id = request_id.clone();
            Error::Refused(Failure { message, maybe_applied, request_id, ..Failure::default() })
        };
        if results.len() != planned.len() {
            let got = results.len();
            let sent = planned.len();
            return Err(unreadable(format!(
                "{got} results for {sent} operations: is there a proxy?"
            )));
        }
        if let Some(turn) = turn {
            turn.finish(results.iter().map(|result| result.session.as_deref()));
        }
        for result in &results {
            self.scope.sender.hints.log_once(result.hint.as_deref());
        }
        let read = |(one, result): (Planned, Listed)| {
            if let Some(edit) = &one.edit {
                let no_counters =
                    || unreadable("an edit's result has no counters: is there a proxy?".into());
                return result.into_edited(one.key, edit).ok_or_else(no_counters);
            }
            let entry = self.values.read(one.into_entry(result));
            entry.map_err(|error| unreadable(format!("the batch was done, but {error}")))
        };
        planned.into_iter().zip(results).map(read).collect()
    }
}

awaited!([F: Format] Atomic<F> => 'static Vec<Entry<Option<F::Value>>>);

impl Planned {
    fn content_mut(&mut self) -> Result<&mut Content, Error> {
        let misplaced = "content_type and meta have to follow a put or a create";
        self.content.as_mut().ok_or_else(|| Error::Invalid(misplaced.into()))
    }

    fn to_json(&self, bucket: &str) -> Result<Vec<u8>, Error> {
        let condition = self.condition.clone().map(|condition| match condition {
            Condition::IfAbsent => ("if_none_match", "*".to_owned()),
            Condition::IfMatch(etag) => ("if_match", etag),
        });
        let fields = condition.into_iter().chain(self.ttl.map(|ttl| ("ttl", ttl.to_string())));
        let mut json =
            operation_json(self.action, bucket, &self.key, fields, self.content.as_ref())?;
        if let Some(edit) = &self.edit {
            json.pop();
            json.extend([&b",\"edit\":"[..], edit, b"}"].concat());
        }
        Ok(json)
    }

    fn into_entry(self, result: Listed) -> Entry {
        match self.content {
            Some(content) => result.holding(content),
            None => result,
        }
        .into_entry(self.key)
    }
}

fn request_of(
    scope: &Scope,
    planned: &[Planned],
    turn: Option<&SessionTurn<'_>>,
) -> Result<Outgoing, Error> {
    check_bucket(&scope.bucket)?;
    let mut request = Outgoing::new(Method::POST, "/v1/batch".into(), scope.options.for_writes());
    if planned.iter().any(|one| one.action != Action::Get) {
        request = request.writing();
        request.set("idempotency-key", &request.write_id.clone().unwrap_or_default())?;
    }
    let operations = planned.iter().map(|one| one.to_json(&scope.bucket));
    let operations = operations.collect::<Result<Vec<_>, _>>()?;
    let operations = joined(operations.iter().map(Vec::as_slice), turn);
    request.body = [&b"{\"atomic\":true,\"operations\":["[..], &operations, b"]}"].concat().into();
    request.set("content-type", JSON)?;
    Ok(request)
}

fn with_changed_keys(error: Error, planned: &[Planned]) -> Error {
    let Error::Conflict(mut failure) = error else { return error };
    let results = failure.answer.as_deref().map(results_of).unwrap_or_default();
    let failed = planned.iter().zip(results);
    let failed = failed.filter(|(_, result)| result.status == StatusCode::PRECONDITION_FAILED);
    failure.conditions.changed_keys = failed.map(|(one, _)| one.key.clone()).collect();
    Error::Conflict(failure)
}
