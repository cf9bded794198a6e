//! Reads and writes of one key, shared by all calls of a bucket.

use std::sync::Arc;

use http::{Method, StatusCode};

use crate::content::{Content, META_PREFIX};
use crate::options::Options;
use crate::sending::deadline::Deadline;
use crate::sending::pace::Work;
use crate::sending::{Outgoing, Sender};
use crate::session::{ClientSession, KeyName, SessionTurn};
use crate::{Answer, Entry, Error, Failure, Key, Ttl};

/// The bucket, session and options of a call.
#[derive(Clone)]
pub(crate) struct Scope {
    pub(crate) sender: Arc<Sender>,
    pub(crate) session: Option<Arc<ClientSession>>,
    pub(crate) bucket: Arc<str>,
    pub(crate) options: Options,
}

/// The content and the conditions of a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct Change {
    /// `None` deletes.
    pub(crate) content: Option<Content>,
    pub(crate) ttl: Option<Ttl>,
    pub(crate) condition: Option<Condition>,
    pub(crate) context: Option<String>,
}

/// The precondition of a write.
#[derive(Clone, Debug)]
pub(crate) enum Condition {
    /// The key holds nothing.
    IfAbsent,
    /// The key still has this ETag.
    IfMatch(String),
}

impl Condition {
    /// Returns the condition that the key has a value.
    pub(crate) fn exists() -> Self {
        Self::IfMatch("*".into())
    }

    /// Makes this the condition of a write. Fails if the write has one already.
    pub(crate) fn put_into(self, place: &mut Option<Self>) -> Result<(), Error> {
        let why = "a write has one condition: create, replaces and if_exists exclude each other";
        place.replace(self).map_or(Ok(()), |_| Err(Error::Invalid(why.into())))
    }

    /// Returns the condition that the key has not changed since `entry`.
    pub(crate) fn unchanged<V>(entry: &Entry<V>) -> Result<Self, Error> {
        if !entry.exists {
            return Ok(Self::IfAbsent);
        }
        entry.seen.etag.clone().map(Self::IfMatch).ok_or_else(|| {
            let why = "the write of this entry met another write";
            let message = format!("{:?} has changed: {why}", entry.key);
            Error::Conflict(Failure { message, ..Failure::default() })
        })
    }
}

impl Scope {
    pub(crate) fn name_of(&self, key: &Key) -> KeyName {
        KeyName { bucket: self.bucket.clone(), key: key.clone() }
    }

    /// Sends a request for one key, in the session if there is one.
    pub(super) async fn send(
        &self,
        key: &Key,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        match &self.session {
            Some(session) => session.send(self.name_of(key), request, deadline).await,
            None => self.sender.send(request, deadline).await,
        }
    }

    /// Waits until the session's earlier requests for these keys have finished. Returns `None` without a session.
    pub(super) async fn turn(
        &self,
        keys: Vec<&Key>,
        deadline: Deadline,
    ) -> Result<Option<SessionTurn<'_>>, Error> {
        let Some(session) = &self.session else { return Ok(None) };
        let names = keys.into_iter().map(|key| self.name_of(key)).collect();
        session.turn(names, deadline).await.map(Some)
    }

    /// Reads a key.
    pub(crate) async fn read(&self, key: &Key, deadline: Deadline) -> Result<Entry, Error> {
        let path = key.path("kv", &self.bucket)?;
        let mut request =
            Outgoing::new(Method::GET, path, self.options.for_reads()?).timed_as(Work::Get);
        let answer = self.send(key, &mut request, deadline).await?;
        Entry::found(key.clone(), &answer)
    }

    /// Writes a key, and returns the entry as it is then.
    pub(crate) async fn write(
        &self,
        key: &Key,
        change: Change,
        deadline: Deadline,
    ) -> Result<Entry, Error> {
        let method = if change.content.is_some() { Method::PUT } else { Method::DELETE };
        let mut request = self.writing(method, key, &change)?;
        if let Some(Content { data, content_type, encoding, meta, .. }) = &change.content {
            request.set("content-type", content_type)?;
            if let Some(encoding) = encoding {
                request.set("content-encoding", encoding)?;
            }
            for (name, text) in meta {
                request.set(&format!("{META_PREFIX}{name}"), text)?;
            }
            request.body = data.clone();
        }
        let answer = self.send(key, &mut request, deadline).await?;
        refuse_stranger(&request, &answer)?;
        Ok(written(key, change.content, &answer))
    }

    /// Sets a new `ttl`. Returns whether the key has a value.
    pub(crate) async fn touch(
        &self,
        key: &Key,
        change: &Change,
        deadline: Deadline,
    ) -> Result<bool, Error> {
        let mut request = self.writing(Method::PATCH, key, change)?;
        let answer = self.send(key, &mut request, deadline).await?;
        if answer.is_missing() {
            return Ok(false);
        }
        refuse_stranger(&request, &answer).map(|()| true)
    }

    /// Builds a write request without a body.
    pub(super) fn writing(
        &self,
        method: Method,
        key: &Key,
        change: &Change,
    ) -> Result<Outgoing, Error> {
        let mut query = self.options.for_writes();
        if let Some(ttl) = change.ttl {
            query += &format!("&ttl={ttl}");
        }
        let mut request = Outgoing::new(method, key.path("kv", &self.bucket)?, query)
            .writing()
            .timed_as(Work::Write);
        let id = request.write_id.clone().unwrap_or_default();
        request.set("idempotency-key", &id)?;
        match &change.condition {
            Some(Condition::IfAbsent) => request.set("if-none-match", "*")?,
            Some(Condition::IfMatch(etag)) => request.set("if-match", etag)?,
            None => {}
        }
        if let Some(context) = &change.context {
            request.set("starling-context", context)?;
        }
        Ok(request)
    }
}

/// Rejects a success status that nodes never send, because the outcome of the write is then unknown.
fn refuse_stranger(request: &Outgoing, answer: &Answer) -> Result<(), Error> {
    if answer.status == StatusCode::NO_CONTENT { Ok(()) } else { Err(stranger(request, answer)) }
}

pub(super) fn stranger(request: &Outgoing, answer: &Answer) -> Error {
    let status = answer.status.as_u16();
    let message =
        format!("{status}, which is not from a node: is there a proxy, or another server?");
    let maybe_applied = true;
    let request_id = request.write_id.clone();
    Error::Refused(Failure { message, maybe_applied, request_id, ..Failure::default() })
}

fn written(key: &Key, content: Option<Content>, answer: &Answer) -> Entry {
    let id = answer.header("starling-version").map(str::to_owned);
    let versions = content.map(|content| content.into_version(id));
    Entry::new(key.clone(), answer, versions.into_iter().collect())
}
