//! The rows of `export --format csv`: how they are written, and how they are read back.

use anyhow::{bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use csv::{QuoteStyle, StringRecord, WriterBuilder};

use super::formulas::{could_run, could_run_if_split};
use starling_admin::dump::Entry;
use starling_admin::words::counted;

/// The names of the columns.
pub const HEADER: &str = "key,value,content_type,modified,expires,base64";

/// Makes a spreadsheet treat a cell as text.
const ESCAPE: char = '\'';

/// The word in a row's last column that says its cells are escaped. Without this word, an import could not tell an
/// escaped `=1` from the literal value `'=1`. The word goes into the `base64` column instead of a new one, so that
/// exports without formulas keep their format.
const ESCAPED: &str = "escaped";

/// Writes rows, and counts how they differ from the stored keys.
#[derive(Debug, Default)]
pub struct CsvRows {
    is_raw: bool,
    escaped_cells: u64,
    /// Values with metadata or a content encoding, for which there are no columns.
    incomplete_values: u64,
}

impl CsvRows {
    /// With `is_raw`, no cell is escaped.
    pub fn new(is_raw: bool) -> Self {
        Self { is_raw, ..Self::default() }
    }

    /// Appends a row for each value of a key. The last column names the columns that are in base64.
    pub fn put(&mut self, text: &mut Vec<u8>, entry: &Entry) -> anyhow::Result<()> {
        for version in entry.all_versions().iter().filter(|version| version.has_value()) {
            let is_incomplete = version.content_encoding.is_some() || !version.meta.is_empty();
            self.incomplete_values += u64::from(is_incomplete);
            let cells = [
                entry.key.as_deref().or(entry.key64.as_deref()),
                version.text().or(version.value.as_deref()),
                version.content_type.as_deref(),
                version.modified.as_deref(),
                version.expires.as_deref(),
            ];
            let mut cells = cells.map(|cell| cell.unwrap_or_default().to_owned());
            let is_escaped = !self.is_raw && self.escape(&mut cells);
            let marks = [
                entry.key64.as_ref().map(|_| "key"),
                version.value.as_ref().map(|_| "value"),
                is_escaped.then_some(ESCAPED),
            ];
            let marks = marks.into_iter().flatten().collect::<Vec<_>>().join(" ");
            let needs_quotes = !self.is_raw && cells.iter().any(|cell| could_run_if_split(cell));
            let style = if needs_quotes { QuoteStyle::Always } else { QuoteStyle::Necessary };
            let mut row = WriterBuilder::new().quote_style(style).from_writer(&mut *text);
            row.write_record(cells.iter().chain([&marks]))?;
            row.flush()?;
        }
        Ok(())
    }

    /// Escapes the cells of a row. Returns false if no cell could run as a formula.
    fn escape(&mut self, cells: &mut [String]) -> bool {
        if !cells.iter().any(|cell| could_run(cell)) {
            return false;
        }
        // Also escape cells that already begin with an apostrophe, because an import strips one from every cell of an
        // escaped row.
        for cell in cells.iter_mut().filter(|cell| could_run(cell) || cell.starts_with(ESCAPE)) {
            cell.insert(0, ESCAPE);
            self.escaped_cells += 1;
        }
        true
    }

    /// Describes how the rows differ from the stored keys.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if self.escaped_cells > 0 {
            let cells = counted(self.escaped_cells, "cell", "cells");
            notes.push(format!(
                "escaped {cells} with an apostrophe, so that a spreadsheet runs no formula; --raw escapes none"
            ));
        }
        if self.incomplete_values > 0 {
            let values = counted(self.incomplete_values, "value", "values");
            notes.push(format!(
                "left out the metadata or content encoding of {values}; the other formats keep them"
            ));
        }
        notes
    }
}

/// Reads a row back: a key with one of its values.
pub fn entry(row: &StringRecord) -> anyhow::Result<Entry> {
    let cells: Vec<&str> = row.iter().collect();
    let [key, value, content_type, modified, expires, marks] = cells[..] else {
        bail!(
            "it has {}, and a row of an export has 6",
            counted(row.len() as u64, "cell", "cells")
        );
    };
    let is_known = |mark| ["key", "value", ESCAPED].contains(&mark);
    ensure!(
        marks.split_whitespace().all(is_known),
        "the column base64 has {marks:?}; it takes the words key, value and {ESCAPED}"
    );
    let has = |mark| marks.split_whitespace().any(|found| found == mark);
    let [key, value, content_type, modified, expires] =
        [key, value, content_type, modified, expires]
            .map(|cell| cell.strip_prefix(ESCAPE).filter(|_| has(ESCAPED)).unwrap_or(cell));
    let filled = |cell: &str| (!cell.is_empty()).then(|| cell.to_owned());
    Ok(Entry {
        key: (!has("key")).then(|| key.to_owned()),
        key64: has("key").then(|| key.to_owned()),
        // Always use `value`: `text` would add a default content type.
        value: Some(if has("value") { value.to_owned() } else { STANDARD.encode(value) }),
        content_type: filled(content_type),
        modified: filled(modified),
        expires: filled(expires),
        ..Entry::default()
    })
}
