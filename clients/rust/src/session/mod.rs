//! Sends the requests of a session with their tokens.

mod queues;
mod tokens;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::time::timeout_at;

use self::queues::{KeyQueues, QueuePlace};
use self::tokens::{NEW, SessionTokens};
use crate::sending::deadline::Deadline;
use crate::sending::{Outgoing, Sender};
use crate::{Answer, Error, Failure, Key};

const HEADER: &str = "starling-session";

/// A key with its bucket.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct KeyName {
    pub(crate) bucket: Arc<str>,
    pub(crate) key: Key,
}

/// The tokens and the queues of one session.
pub(crate) struct ClientSession {
    sender: Arc<Sender>,
    tokens: Mutex<SessionTokens>,
    queues: KeyQueues,
}

/// One request's exclusive use of its keys. The session's other requests for these keys wait until this is dropped.
pub(crate) struct SessionTurn<'a> {
    session: &'a ClientSession,
    place: QueuePlace<'a>,
    /// The token to send for each key.
    pub(crate) tokens: Vec<String>,
}

impl ClientSession {
    pub(crate) fn new(sender: Arc<Sender>) -> Self {
        Self { sender, tokens: Mutex::default(), queues: KeyQueues::default() }
    }

    pub(crate) fn tokens(&self) -> MutexGuard<'_, SessionTokens> {
        self.tokens.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for all earlier requests with any of these keys.
    pub(crate) async fn turn(
        &self,
        names: Vec<KeyName>,
        deadline: Deadline,
    ) -> Result<SessionTurn<'_>, Error> {
        let place = self.queues.enter(names);
        if timeout_at(deadline.end, place.until_first()).await.is_err() {
            let time = deadline.total;
            let message =
                format!("earlier calls of the session used the key for {time:?}: try again later");
            return Err(Error::Unavailable(Failure { message, ..Failure::default() }));
        }
        let tokens = place.names.iter().map(|name| self.tokens().of_key(name)).collect();
        Ok(SessionTurn { session: self, place, tokens })
    }

    /// Sends a request for one key.
    pub(crate) async fn send(
        &self,
        name: KeyName,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        if request.waits_until.is_some() {
            if let Some(answer) = self.poll(&name, request, deadline).await? {
                return Ok(answer);
            }
            request.waits_until = None;
        }
        let turn = self.turn(vec![name], deadline).await?;
        request.set(HEADER, &turn.tokens[0])?;
        let answer = self.sender.send(request, deadline).await?;
        turn.finish([answer.header(HEADER)]);
        Ok(answer)
    }

    /// Sends the request for a page of an exact bucket.
    pub(crate) async fn send_list(
        &self,
        bucket: &Arc<str>,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Answer, Error> {
        let sent = self.tokens().of_bucket(bucket);
        request.set(HEADER, sent.as_deref().unwrap_or(NEW))?;
        let answer = self.sender.send(request, deadline).await?;
        if let Some(received) = answer.header(HEADER) {
            self.tokens().advance_bucket(bucket, received);
        }
        Ok(answer)
    }

    /// Sends a long poll without blocking the session's other requests for the key. Returns `None` if one of those
    /// requests may have seen a newer value than the poll's response.
    async fn poll(
        &self,
        name: &KeyName,
        request: &mut Outgoing,
        deadline: Deadline,
    ) -> Result<Option<Answer>, Error> {
        let sent = self.tokens().of_key(name);
        request.set(HEADER, &sent)?;
        let answer = self.sender.send(request, deadline).await?;
        let place = self.queues.enter(vec![name.clone()]);
        if !place.is_first() || self.tokens().of_key(name) != sent {
            return Ok(None);
        }
        self.tokens().advance(name, &sent, answer.header(HEADER));
        Ok(Some(answer))
    }
}

impl SessionTurn<'_> {
    /// Stores the session token that the response has for each key, and ends the turn.
    pub(crate) fn finish<'t>(self, received: impl IntoIterator<Item = Option<&'t str>>) {
        let mut kept = self.session.tokens();
        for ((name, sent), received) in self.place.names.iter().zip(&self.tokens).zip(received) {
            kept.advance(name, sent, received);
        }
    }
}
