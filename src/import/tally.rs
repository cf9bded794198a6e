//! Statistics and warnings about an imported file.

use std::collections::HashSet;

use anyhow::ensure;
use xxhash_rust::xxh3::xxh3_64;

use super::place::Place;
use super::reading::FoundEntry;
use starling_admin::words::counted;

/// How many keys are remembered to detect duplicates. They take about 150 MB.
const MAX_KEYS: usize = 10_000_000;

/// Counts the entries of a file while they are read.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Hashes of the keys.
    keys: HashSet<u64>,
    /// The number of entries that repeat an earlier entry's key. The next field locates the first such entry.
    repeated: u64,
    first_repeated: Option<(Place, String)>,
    /// The number of rows that had spaces around cells. The next field locates the first such row.
    trimmed: u64,
    first_trimmed: Option<Place>,
    /// The entries come from `starling export`, and are not hand-written.
    is_export: bool,
    /// The last line so far was `{"next":null}`, which ends a complete export.
    is_whole: bool,
}

impl Tally {
    /// Counts an entry. Returns false for an export's `{"next":…}` line, which has a cursor instead of a key.
    pub(super) fn add(&mut self, found: &FoundEntry) -> anyhow::Result<bool> {
        if let Some(next) = &found.entry.next {
            self.is_whole = next.is_none();
            return Ok(false);
        }
        // Only a line-based export must end with `{"next":null}`. With `--format json`, the array's closing bracket
        // shows that the file is complete.
        self.is_export |= found.entry.is_exported() && matches!(found.place, Place::Line(_));
        self.is_whole = false;
        if found.is_trimmed {
            self.trimmed += 1;
            self.first_trimmed.get_or_insert(found.place);
        }
        let key = found.entry.name()?;
        let hash = xxh3_64(key.as_bytes());
        if self.keys.contains(&hash) {
            self.repeated += 1;
            let shown = || (found.place, String::from_utf8_lossy(key.as_bytes()).into_owned());
            self.first_repeated.get_or_insert_with(shown);
        } else if self.keys.len() < MAX_KEYS {
            self.keys.insert(hash);
        }
        Ok(true)
    }

    /// Warnings about trimmed cells and duplicate keys.
    pub(super) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if let Some(place) = self.first_trimmed {
            let rows = counted(self.trimmed, "row", "rows");
            warnings.push(format!("spaces around cells were removed in {rows}, first in {place}"));
        }
        if let Some((place, key)) = &self.first_repeated {
            let least = if self.keys.len() < MAX_KEYS { "" } else { "at least " };
            let replaced = counted(self.repeated, "entry was", "entries were");
            let keys = counted(self.keys.len() as u64, "key remains", "keys remain");
            warnings.push(format!(
                "{least}{replaced} replaced by a later one with the same key, first by {place} with {key:?}; \
                 {least}{keys}"
            ));
        }
        warnings
    }

    /// Fails for a truncated export. Its keys are imported, but the user must learn that others may be missing.
    pub(super) fn check_end(&self) -> anyhow::Result<()> {
        ensure!(
            self.is_whole || !self.is_export,
            "all keys of the file are imported, but its last line, {{\"next\":null}}, is missing: if the export was \
             cut off, others are missing too"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally(lines: &str) -> Tally {
        let mut tally = Tally::default();
        for (number, line) in (1..).zip(lines.lines()) {
            let entry = serde_json::from_str(line).expect(line);
            let place = Place::Line(number);
            let found = FoundEntry { entry, place, sent_bytes: 0, is_trimmed: false };
            tally.add(&found).expect("a key");
        }
        tally
    }

    #[test]
    fn duplicate_keys_are_counted() {
        let lines = "{\"key\":\"a\",\"text\":\"1\"}\n{\"key\":\"b\",\"text\":\"2\"}\n";
        assert!(tally(lines).warnings().is_empty());
        let warnings = tally(&lines.repeat(3)).warnings();
        let expected = "4 entries were replaced by a later one with the same key, first by line 3 with \"a\"; 2 keys \
                        remain";
        assert_eq!(warnings, [expected]);
    }

    #[test]
    fn a_truncated_export_is_reported_after_its_keys() {
        let exported = "{\"key\":\"a\",\"modified\":\"2026-12-19T10:00:00Z\",\"value\":\"\"}\n";
        let by_hand = "{\"key\":\"a\",\"text\":\"\"}\n";
        let (mark, end) = ("{\"next\":\"abc\"}\n", "{\"next\":null}\n");
        for (lines, is_fine) in [
            (format!("{exported}{mark}{exported}{end}"), true),
            (by_hand.into(), true),
            (exported.into(), false),
            (format!("{exported}{mark}"), false),
            (format!("{exported}{end}{exported}"), false),
        ] {
            assert_eq!(tally(&lines).check_end().is_ok(), is_fine, "{lines}");
        }
    }
}
