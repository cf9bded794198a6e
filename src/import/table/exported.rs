//! Reads the table of `export --format csv` back into keys and values.

use anyhow::Context as _;

use super::{Row, Rows};
use crate::csv_export;
use crate::place::Place;
use crate::reading::{Entries, FoundEntry};
use starling_admin::dump::Entry;

pub(super) fn is_header(row: &Row) -> bool {
    row.cells.iter().eq(csv_export::HEADER.split(','))
}

/// The entries of all rows below the header. Adjacent rows with the same key are siblings. `is_whole` says that the last
/// row has its line break.
pub(super) fn entries(rows: Rows, is_whole: bool) -> Entries {
    let is_filled = |row: &Row| row.cells.iter().any(|cell| !cell.is_empty());
    let rows = rows.skip(1).filter(move |row| row.as_ref().map_or(true, is_filled));
    let mut values = rows.map(|row| value_of(&row?)).peekable();
    let keys = std::iter::from_fn(move || {
        Some(values.next()?.map(|mut found| {
            while let Some(Ok(sibling)) =
                values.next_if(|next| next.as_ref().is_ok_and(|next| is_same_key(next, &found)))
            {
                add_sibling(&mut found, sibling);
            }
            found
        }))
    });
    // CSV exports lack the line that ends other exports.
    let entry = Entry { next: Some(None), ..Entry::default() };
    Box::new(keys.chain(is_whole.then(|| Ok(FoundEntry::new(entry, Place::Line(1), 0)))))
}

fn value_of(row: &Row) -> anyhow::Result<FoundEntry> {
    let entry = csv_export::entry(&row.cells).with_context(|| row.place.to_string())?;
    let sent_bytes = serde_json::to_vec(&entry)?.len();
    Ok(FoundEntry::new(entry, row.place, sent_bytes))
}

fn is_same_key(one: &FoundEntry, other: &FoundEntry) -> bool {
    one.entry.key == other.entry.key && one.entry.key64 == other.entry.key64
}

fn add_sibling(found: &mut FoundEntry, sibling: FoundEntry) {
    let entry = &mut found.entry;
    if entry.versions.is_empty() {
        let key = entry.key.take();
        let key64 = entry.key64.take();
        *entry = Entry { key, key64, versions: vec![std::mem::take(entry)], ..Entry::default() };
    }
    entry.versions.push(Entry { key: None, key64: None, ..sibling.entry });
    found.sent_bytes += sibling.sent_bytes;
}
