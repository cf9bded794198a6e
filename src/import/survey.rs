//! Reads a whole file before the first write, and refuses it unless each entry can be stored as it is written.

use anyhow::{Context as _, bail, ensure};

use super::check::Limits;
use super::duplicates::{Duplicates, Repeats, SeenKeys};
use super::key_numbers::{KeyNumbers, KeyOrder};
use super::options::About;
use super::place::Place;
use super::reading::Opened;
use starling_admin::client::quoted_key;

/// A file that has passed all checks.
pub(super) struct Survey {
    pub(super) entries: usize,
    pub(super) repeats: Repeats,
    /// Some entry gets the bucket's `ttl`.
    pub(super) uses_ttl: bool,
    /// Some exported value never expires.
    pub(super) has_endless: bool,
}

impl Survey {
    /// # Errors
    /// Names the cause, its position, and the option that settles it.
    pub(super) fn of(
        file: &Opened,
        about: &About<'_>,
        limits: &Limits,
        order: &KeyOrder,
    ) -> anyhow::Result<Self> {
        let mut seen = SeenKeys::new();
        let mut numbers = KeyNumbers::new(&file.keying, order);
        let mut entries = 0;
        let mut has_expiry = false;
        let mut uses_ttl = false;
        let mut has_endless = false;
        // The last line of an export whose end has not come yet.
        let mut open_export = None;
        for found in file.entries_and_marks()? {
            let found = found?;
            if let Some(next) = &found.entry.next {
                open_export = next.as_ref().map(|_| found.place);
                continue;
            }
            // With `--format json`, the array's closing bracket shows that an export is complete.
            if found.entry.is_exported() && matches!(found.place, Place::Line(_)) {
                open_export = Some(found.place);
            }
            limits.check(&found.entry).with_context(|| found.place.to_string())?;
            // An expired entry is not written, so it competes with no other entry.
            if !limits.has_expired(&found.entry) {
                seen.add(entries, &found.entry)?;
            }
            numbers.add(&found.key_parts);
            has_expiry |= found.entry.expires.is_some();
            let is_undated = found.entry.all_versions().iter().any(|it| it.expires.is_none());
            uses_ttl |= is_undated && !found.entry.is_exported();
            has_endless |= is_undated && found.entry.is_exported();
            entries += 1;
        }
        if let Some(place) = open_export.filter(|_| !about.is_partial) {
            bail!(
                "the export is cut off at {place}: it lacks its last line, {{\"next\":null}}, or in CSV its last line \
                 break. Repeat the export, or import this part with --partial"
            );
        }
        if let Some(field) = about.expires {
            ensure!(
                has_expiry || entries == 0,
                "--expires names {field:?}, but no entry has a date there"
            );
        }
        if !about.has_keys_as_written {
            numbers.check()?;
        }
        let repeats = seen.repeats(about.duplicates.unwrap_or(Duplicates::Last))?;
        if let Some((later, earlier)) = repeats.conflict.filter(|_| about.duplicates.is_none()) {
            bail!(describe_conflict(file, earlier, later)?);
        }
        Ok(Self { entries, repeats, uses_ttl, has_endless })
    }
}

/// Reads the file again, because the survey keeps only hashes.
fn describe_conflict(file: &Opened, earlier: usize, later: usize) -> anyhow::Result<String> {
    let mut entries = file.entries()?;
    let mut skip = |count| entries.nth(count).context("the file has changed while it was read")?;
    let first = skip(earlier)?;
    let second = skip(later - earlier - 1)?;
    let wider_key = if first.key_parts.is_empty() { "" } else { ", or add another --key" };
    Ok(format!(
        "{} and {} have the same key, {}, but different values. Choose one with --duplicates first or last{wider_key}",
        first.place,
        second.place,
        quoted_key(&first.entry.name()?)
    ))
}
