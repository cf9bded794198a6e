//! `put`, `create` and `delete`.

use super::awaited;
use super::scope::{Change, Condition, Scope};
use crate::content::Content;
use crate::options::{call_options, ttl_option};
use crate::{Entry, Error, Failure, Format, Key};

/// Defines the `replaces` method, which makes a write conditional.
macro_rules! condition {
    ($($check_key:path)?) => {
        /// Writes only if the key has not changed since `entry` was read or written. Otherwise fails with
        /// [`Error::Conflict`].
        pub fn replaces<V>(mut self, entry: &Entry<V>) -> Self {
            self.change = self.change.and_then(|mut change| {
                $($check_key(&self.key, entry)?;)?
                Condition::unchanged(entry)?.put_into(&mut change.condition)?;
                Ok(change)
            });
            self
        }
    };
}

/// Defines the `if_exists` method.
macro_rules! if_exists {
    () => {
        /// Writes only if the key has a value. Otherwise fails with [`Error::Conflict`].
        pub fn if_exists(mut self) -> Self {
            self.change = self.change.and_then(|mut change| {
                Condition::exists().put_into(&mut change.condition)?;
                Ok(change)
            });
            self
        }
    };
}

/// Defines the `context` option of a write.
macro_rules! context {
    () => {
        /// Replaces exactly the versions that a `Starling-Context` names, such as
        /// [`Seen::context`](crate::Seen::context). With `none`, existing values stay as siblings. This is for tools
        /// that show contexts. Applications use `replaces`.
        pub fn context(mut self, context: impl Into<String>) -> Self {
            if let Ok(change) = &mut self.change {
                change.context = Some(context.into());
            }
            self
        }
    };
}

pub(crate) use {condition, if_exists};

/// A write; see [`Bucket::put`](crate::Bucket::put).
#[must_use = "it begins with `.await`"]
pub struct Put {
    scope: Scope,
    key: Key,
    change: Result<Change, Error>,
}

impl Put {
    pub(crate) fn new<F: Format>(scope: Scope, key: Key, value: &F::Given) -> Self {
        let change = F::encode(value).map(|data| {
            let content = Content::new::<F>(data);
            Change { content: Some(content), ..Change::default() }
        });
        Self { scope, key, change }
    }

    /// Writes only if the key holds nothing.
    pub(crate) fn if_absent(mut self) -> Self {
        if let Ok(change) = &mut self.change {
            change.condition = Some(Condition::IfAbsent);
        }
        self
    }

    /// Overrides the content type of the bucket's format.
    pub fn content_type(self, content_type: impl Into<String>) -> Self {
        self.amend(|content| content.set_type(content_type.into()))
    }

    /// Adds a metadata entry to the value. Call it once for each name.
    pub fn meta(self, name: &str, text: impl Into<String>) -> Self {
        self.amend(|content| content.set_meta(name, text.into()))
    }

    fn amend(mut self, amend: impl FnOnce(&mut Content) -> Result<(), Error>) -> Self {
        self.change = self.change.and_then(|mut change| {
            change.content.as_mut().map(amend).transpose()?;
            Ok(change)
        });
        self
    }

    call_options!();
    ttl_option!();
    condition!();
    if_exists!();
    context!();

    async fn run(self) -> Result<Entry, Error> {
        let deadline = self.scope.options.deadline()?;
        let change = Change { ttl: self.scope.options.ttl, ..self.change? };
        let creates = matches!(change.condition, Some(Condition::IfAbsent));
        match self.scope.write(&self.key, change, deadline).await {
            Err(Error::Conflict(failure)) if creates => {
                let message = format!("{:?} exists already, so nothing was written", self.key);
                Err(Error::Conflict(Failure { message, ..failure }))
            }
            written => written,
        }
    }
}

awaited!([] Put => 'static Entry);

/// A deletion; see [`Bucket::delete`](crate::Bucket::delete).
#[must_use = "it begins with `.await`"]
pub struct Delete {
    scope: Scope,
    key: Key,
    change: Result<Change, Error>,
}

impl Delete {
    pub(crate) fn new(scope: Scope, key: Key) -> Self {
        Self { scope, key, change: Ok(Change::default()) }
    }

    call_options!();
    condition!();
    if_exists!();
    context!();

    async fn run(self) -> Result<(), Error> {
        let deadline = self.scope.options.deadline()?;
        self.scope.write(&self.key, self.change?, deadline).await?;
        Ok(())
    }
}

awaited!([] Delete => 'static ());
