//! Imports JSON, from `starling export` or from other programs.

mod bare_words;
mod documents;
mod fields;
mod keys;
mod plain;
mod values;

use anyhow::Context as _;

use self::values::Values;
use super::reading::{Entries, FoundEntry};
use super::source::Input;

/// Reads the entries of a JSON file. If `keys` names fields, each object is stored whole, under a key built from those
/// fields. If `keys` is empty, each object must state a key and a value, as in an export.
pub(super) fn entries(input: Input, keys: &[String]) -> Entries {
    let names = keys.to_vec();
    Box::new(Values::new(input).map(move |value| {
        let (place, text) = value?;
        let entry =
            if names.is_empty() { keys::entry(&text) } else { documents::entry(&text, &names) };
        let entry = entry.with_context(|| place.to_string())?;
        Ok(FoundEntry { entry, place, sent_bytes: text.len(), is_trimmed: false })
    }))
}
