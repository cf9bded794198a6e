//! Why calls fail. Each error says what to do.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::{Answer, Entry, Key};

/// Why a call has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The write's condition failed, because another writer was faster.
    #[error("{0}")]
    Conflict(Failure),
    /// A node refuses the request as it is, or no node has a trusted certificate. Sending it again does not help.
    #[error("{0}")]
    Refused(Failure),
    /// Another key has the same values in a unique index. Nothing was written, and a retry does not help.
    #[error("{0}")]
    NotUnique(Box<NotUnique>),
    /// No node completed the request in time. A write was certainly not applied, and can be retried.
    #[error("{0}")]
    Unavailable(Failure),
    /// The outcome of the write is unknown, and it may still be applied later. Either the call timed out, or a retry
    /// failed its condition, which proves nothing about the earlier try.
    #[error("{0}")]
    MaybeWritten(Failure),
    /// The key holds several values that were written at the same time, and the bucket can't merge them.
    /// [`Bucket::siblings`](crate::Bucket::siblings) reads them: write one with `.replaces(&entry)`.
    #[error(
        "{:?} holds several values that were written at the same time: give the bucket a merge function, \
         or write one of Bucket::siblings(&entry) with .replaces(&entry)",
        .0.key
    )]
    Siblings(Box<Entry>),
    /// Some keys of a multi-key call failed. All others succeeded.
    #[error("{0}")]
    SomeFailed(SomeFailed),
    /// An argument is invalid, or a value does not fit the bucket's format.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// The error code of the last response, or `None` if no node responded. Every node explains it at `/errors/CODE`.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        self.failure()?.code.as_deref()
    }

    /// Names the request in the nodes' logs.
    #[must_use]
    pub fn request_id(&self) -> Option<&str> {
        self.failure()?.request_id.as_deref()
    }

    /// Whether the write may have been applied despite the error.
    #[must_use]
    pub fn maybe_applied(&self) -> bool {
        match self {
            Self::SomeFailed(some) => some.errors.values().any(Self::maybe_applied),
            _ => self.failure().is_some_and(|failure| failure.maybe_applied),
        }
    }

    /// The last response, for further details. `None` if no node responded.
    #[must_use]
    pub fn answer(&self) -> Option<&Answer> {
        self.failure()?.answer.as_deref()
    }

    /// The addresses of the nodes that did not respond to their last attempt, with the reasons.
    pub fn silent(&self) -> impl Iterator<Item = (&str, &Silence)> {
        let silent = self.failure().into_iter().flat_map(|failure| failure.silent.iter());
        silent.map(|(node, silence)| (node.as_str(), silence))
    }

    /// After an atomic batch that failed with [`Error::Conflict`]: the keys whose conditions have failed.
    #[must_use]
    pub fn changed_keys(&self) -> &[Key] {
        self.failure().map_or(&[], |failure| &failure.conditions.changed_keys)
    }

    /// After [`Error::Conflict`]: the path of the `expect` or the bound that has failed. In a batch, that of the first failure.
    #[must_use]
    pub fn field(&self) -> Option<&str> {
        self.failure()?.conditions.field.as_deref()
    }

    fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Conflict(failure)
            | Self::Refused(failure)
            | Self::Unavailable(failure)
            | Self::MaybeWritten(failure) => Some(failure),
            Self::NotUnique(refusal) => Some(&refusal.failure),
            Self::Siblings(_) | Self::SomeFailed(_) | Self::Invalid(_) => None,
        }
    }

    /// Builds a `NotUnique` error. The write was certainly not applied, even if an earlier attempt's response was lost:
    /// had that attempt succeeded, the node would have replayed its result.
    pub(crate) fn not_unique(index: Option<String>, failure: Failure) -> Self {
        let failure = Failure { maybe_applied: false, ..failure };
        Self::NotUnique(Box::new(NotUnique { index: index.unwrap_or_default(), failure }))
    }
}

/// A write that a unique index has refused.
#[derive(Clone, Debug)]
pub struct NotUnique {
    /// The name of the index.
    pub index: String,
    failure: Failure,
}

impl fmt::Display for NotUnique {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.failure, f)
    }
}

/// The details of a failed request. It displays as a sentence, and the methods of [`Error`] return its parts.
#[derive(Clone, Debug, Default)]
pub struct Failure {
    pub(crate) message: String,
    pub(crate) code: Option<String>,
    pub(crate) request_id: Option<String>,
    pub(crate) maybe_applied: bool,
    pub(crate) answer: Option<Arc<Answer>>,
    /// Behind a pointer, so that every `Result` stays small.
    pub(crate) silent: Arc<BTreeMap<String, Silence>>,
    pub(crate) conditions: Box<FailedConditions>,
}

/// The details of an [`Error::Conflict`]. Empty for other errors.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedConditions {
    pub(crate) changed_keys: Vec<Key>,
    pub(crate) field: Option<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// The reason why a node did not respond.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Silence {
    /// Whether a connection to the node was established.
    pub was_reached: bool,
    /// The error from the operating system or TLS. `None` for a timeout.
    pub reason: Option<String>,
    /// Whether the client has rejected the node's certificate.
    pub is_untrusted: bool,
}

impl Silence {
    /// The attempt timed out.
    pub(crate) fn late(was_reached: bool) -> Self {
        Self { was_reached, reason: None, is_untrusted: false }
    }

    /// No connection could be opened.
    pub(crate) fn unreached(reason: String) -> Self {
        Self { was_reached: false, reason: Some(reason), is_untrusted: false }
    }
}

impl fmt::Display for Silence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.was_reached, &self.reason) {
            (_, Some(reason)) if self.is_untrusted => write!(f, "is not trusted ({reason})"),
            (false, Some(reason)) => write!(f, "can't be reached ({reason})"),
            (false, None) => f.write_str("can't be reached in time"),
            (true, Some(reason)) => write!(f, "gave no answer ({reason})"),
            (true, None) => f.write_str("did not answer in time"),
        }
    }
}

/// How many failed keys the text of an error names.
const NAMED_KEYS: usize = 10;

/// The keys of a call that have failed, and why.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct SomeFailed {
    /// The error of each failed key.
    pub errors: BTreeMap<Key, Error>,
    /// The entries that `get_many` could read. [`Bucket::read`](crate::Bucket::read) decodes their values.
    pub done: Vec<Entry>,
}

impl SomeFailed {
    /// The keys that have failed.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.errors.keys()
    }
}

impl fmt::Display for SomeFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named: Vec<_> = self.keys().take(NAMED_KEYS).map(|key| format!("{key:?}")).collect();
        write!(f, "{} keys have failed, all others are done: ", self.errors.len())?;
        write!(f, "{}", named.join(", "))?;
        if self.errors.len() > NAMED_KEYS {
            write!(f, " and {} more", self.errors.len() - NAMED_KEYS)?;
        }
        match self.errors.values().next() {
            Some(first) => write!(f, " (the first one: {first})"),
            None => Ok(()),
        }
    }
}
