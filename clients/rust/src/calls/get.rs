//! `get`.

use super::awaited;
use super::scope::Scope;
use crate::options::{call_options, staleness_option};
use crate::values::Values;
use crate::{Entry, Error, Format, Key};

/// A read; see [`Bucket::get`](crate::Bucket::get).
#[must_use = "it begins with `.await`"]
pub struct Get<F: Format> {
    pub(crate) scope: Scope,
    pub(crate) values: Values<F>,
    pub(crate) key: Key,
}

impl<F: Format> Get<F> {
    call_options!();
    staleness_option!();

    async fn run(self) -> Result<Entry<Option<F::Value>>, Error> {
        let deadline = self.scope.options.deadline()?;
        self.values.read(self.scope.read(&self.key, deadline).await?)
    }
}

awaited!([F: Format] Get<F> => 'static Entry<Option<F::Value>>);
