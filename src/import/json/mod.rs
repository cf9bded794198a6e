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
use super::keying::Keying;
use super::place::Place;
use super::reading::{Entries, FoundEntry};
use super::source::Input;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;

pub(super) const HAS_KEYS: &str = "the file is an export, and has its own keys: leave out --key";

/// Reads the entries of a JSON file. If `keying` names fields, each object is stored whole, under a key built from those
/// fields. Otherwise each object must state a key and a value, as in an export.
pub(super) fn entries(input: Input, keying: Keying) -> Entries {
    let mut values = Values::new(input).peekable();
    let next = move || {
        let value = values.next()?;
        let is_last = || values.peek().is_none();
        Some(match value.and_then(|(place, text)| entries_of(&text, place, &keying, is_last)) {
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
    keying: &Keying,
    is_last: impl FnOnce() -> bool,
) -> anyhow::Result<Vec<FoundEntry>> {
    let entry = if keying.fields.is_empty() {
        keys::entry(text).map(|entry| FoundEntry::new(entry, place, text.len()))
    } else {
        let is_exported = |it: Entry| it.is_exported() && it.content_type.is_some();
        ensure!(!serde_json::from_slice(text).is_ok_and(is_exported), WrongUsage(HAS_KEYS.into()));
        documents::entry(text, keying, place)
    };
    if entry.is_err()
        && let Ok(response) = serde_json::from_slice::<EtcdResponse>(text)
    {
        let why = "the file is from etcdctl, and has its own keys: leave out --key";
        ensure!(keying.fields.is_empty(), WrongUsage(why.into()));
        return response.entries(place, is_last());
    }
    Ok(vec![entry.with_context(|| place.to_string())?])
}
