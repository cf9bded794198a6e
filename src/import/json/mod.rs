//! Imports JSON, from `starling export` or from other programs.

mod bare_words;
mod documents;
mod etcd;
mod fields;
mod keys;
mod plain;
mod values;

use anyhow::{Context as _, ensure};

use self::etcd::EtcdResponse;
use self::values::Values;
use super::place::Place;
use super::reading::{Entries, FoundEntry};
use super::source::Input;
use starling_admin::errors::WrongUsage;

/// Reads the entries of a JSON file. If `keys` names fields, each object is stored whole, under a key built from those
/// fields. If `keys` is empty, each object must state a key and a value, as in an export.
pub(super) fn entries(input: Input, keys: &[String]) -> Entries {
    let names = keys.to_vec();
    let mut values = Values::new(input).peekable();
    let next = move || {
        let value = values.next()?;
        let is_last = || values.peek().is_none();
        Some(match value.and_then(|(place, text)| entries_of(&text, place, &names, is_last)) {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    };
    Box::new(std::iter::from_fn(next).flatten())
}

/// An object is one entry, unless it is a response of etcd.
fn entries_of(
    text: &[u8],
    place: Place,
    keys: &[String],
    is_last: impl FnOnce() -> bool,
) -> anyhow::Result<Vec<FoundEntry>> {
    let entry = if keys.is_empty() { keys::entry(text) } else { documents::entry(text, keys) };
    if entry.is_err()
        && let Ok(response) = serde_json::from_slice::<EtcdResponse>(text)
    {
        let why = "the file is from etcdctl, and has its own keys: leave out --key";
        ensure!(keys.is_empty(), WrongUsage(why.into()));
        return response.entries(place, is_last());
    }
    let entry = entry.with_context(|| place.to_string())?;
    Ok(vec![FoundEntry { entry, place, sent_bytes: text.len(), is_trimmed: false }])
}
