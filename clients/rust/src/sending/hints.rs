//! Logs the hints that nodes add to responses, such as why a query can't match.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// A hint names its bucket and index, so there can be any number of different ones.
const MOST_HINTS: usize = 100;

/// The hints that a client has logged.
#[derive(Default)]
pub(crate) struct Hints(Mutex<BTreeSet<String>>);

impl Hints {
    pub(crate) fn log_once(&self, hint: Option<&str>) {
        let Some(hint) = hint else { return };
        let mut logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() < MOST_HINTS && logged.insert(hint.to_owned()) {
            drop(logged);
            tracing::warn!("{hint}");
        }
    }
}
