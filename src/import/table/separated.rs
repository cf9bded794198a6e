//! Tables in text files: separated by commas, semicolons, tabs or bars.

use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;

use anyhow::{Context as _, bail};
use csv::{ReaderBuilder, StringRecord};

use super::backslashes::{Escape, Unescaped, first_escaped, text_of_cqlsh};
use super::layout::Layout;
use super::separated_cells::Cells;
use super::typed::{ColumnTypes, TableKind};
use super::{Header, Row, Rows, exported, first_of, without_column};
use crate::form::LOOKED_AT_BYTES;
use crate::place::Place;
use crate::reading::Entries;
use crate::source::peek;
use crate::text::Text;

/// The supported cell separators.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// A table whose separator is known.
pub(crate) struct Table {
    written: Written,
    layout: Arc<Layout>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

/// A table that `export --format csv` has written.
pub(crate) struct ExportedTable(Written);

/// How a table is written.
#[derive(Clone, Debug)]
struct Written {
    text: Text,
    separator: u8,
    /// Some programs name the separator in a first line of its own: `sep=;`.
    has_separator_line: bool,
    escape: Escape,
}

impl Table {
    /// Finds the header that has the key columns. If several separators give such a header, chooses the one that gives
    /// the most columns.
    ///
    /// # Errors
    /// A key column is missing, or a quote is not closed.
    pub(crate) fn open(
        text: &Text,
        keys: &[String],
        types: ColumnTypes<'_>,
        footer_rows: Option<usize>,
        named_escape: Option<Escape>,
    ) -> anyhow::Result<Self> {
        let escape = named_escape.unwrap_or(Escape::None);
        let named = named_separator(text)?;
        let separators = named.map_or_else(|| SEPARATORS.to_vec(), |separator| vec![separator]);
        let mut found: Option<(Header, Written)> = None;
        let mut widest = Vec::new();
        for separator in separators {
            let has_separator_line = named.is_some();
            let written = Written { text: text.clone(), separator, has_separator_line, escape };
            let first = first_of(written.rows()?);
            let cells = |rows: &[Row]| rows.iter().map(Row::filled).max().unwrap_or_default();
            if let Some(header) = Header::find(&first, keys) {
                let is_better =
                    |(best, _): &(Header, Written)| header.row.filled() > best.row.filled();
                if found.as_ref().is_none_or(is_better) {
                    found = Some((header, written));
                }
            }
            if cells(&first) > cells(&widest) {
                widest = first;
            }
        }
        let Some((header, mut written)) = found else {
            if widest.is_empty() && has_spaces_as_separator(text)? {
                bail!(
                    "the cells are separated by spaces: save the table with commas, in R with write.csv"
                );
            }
            bail!(without_column(&widest, keys));
        };
        let mut notes = Vec::new();
        if named_escape.is_none() {
            written.escape = written.guess_escape(&mut notes)?;
        }
        let mut layout = Layout::of(header, written.rows()?, footer_rows)?;
        let kind = if written.separator == b',' {
            TableKind::WithCommas
        } else {
            TableKind::WithOtherSeparator
        };
        layout.set_types(types, kind, written.rows()?)?;
        notes.extend_from_slice(layout.notes());
        Ok(Self { written, layout: Arc::new(layout), notes })
    }

    pub(crate) fn entries(&self) -> anyhow::Result<Entries> {
        Ok(self.layout.entries(self.written.rows()?))
    }
}

impl ExportedTable {
    /// Recognises an export by its header. A spreadsheet may have saved it with another separator.
    pub(crate) fn recognise(text: &Text) -> anyhow::Result<Option<Self>> {
        for separator in SEPARATORS {
            let written = Written {
                text: text.clone(),
                separator,
                has_separator_line: false,
                escape: Escape::None,
            };
            if written
                .rows()?
                .next()
                .is_some_and(|row| row.is_ok_and(|row| exported::is_header(&row)))
            {
                return Ok(Some(Self(written)));
            }
        }
        Ok(None)
    }

    pub(crate) fn entries(&self) -> anyhow::Result<Entries> {
        Ok(exported::entries(self.0.rows()?))
    }
}

/// Recognises the default of R's `write.table`: `"id" "name"`.
fn has_spaces_as_separator(text: &Text) -> anyhow::Result<bool> {
    let (first, _) = peek(text.read()?, LOOKED_AT_BYTES)?;
    let line = first.split(|byte| *byte == b'\n').next().unwrap_or_default();
    Ok(memchr::memmem::find(line, b"\" \"").is_some())
}

/// The separator that the first line names.
fn named_separator(text: &Text) -> anyhow::Result<Option<u8>> {
    let mut first = Vec::new();
    text.read()?.take(7).read_to_end(&mut first).context("can't read the file")?;
    Ok(match *first {
        [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => Some(separator),
        _ => None,
    })
}

impl Written {
    /// Chooses backslashes only if the file is no standard CSV. Warns if it can be read in both ways.
    fn guess_escape(&self, notes: &mut Vec<String>) -> anyhow::Result<Escape> {
        let first =
            |character| first_escaped(self.text.read()?, character).context("can't read the file");
        let quote = first(b'"')?.map(|line| format!("line {line} has \\\""));
        let backslash = first(b'\\')?.map(|line| format!("line {line} has \\\\"));
        let Some(found) = quote.as_ref().or(backslash.as_ref()) else { return Ok(Escape::None) };
        let is_readable =
            |escape| anyhow::Ok(Self { escape, ..self.clone() }.rows()?.all(|row| row.is_ok()));
        if !is_readable(Escape::Backslash)? {
            return Ok(Escape::None);
        }
        if is_readable(Escape::None)? {
            notes.push(format!(
                "warning: {found}, and backslashes are kept. If the file is from Cassandra, import again with --escape cqlsh, \
                 or for DSBulk with --escape backslash. --escape none ends this warning"
            ));
            return Ok(Escape::None);
        }
        notes.push(
            "\\\" is read as a quote, and \\\\ as a backslash, as with --escape backslash".into(),
        );
        notes.extend(backslash.map(|found| {
            format!("warning: {found}. If the file is from cqlsh, which escapes text twice, import again with --escape cqlsh")
        }));
        Ok(Escape::Backslash)
    }

    fn cells(&self) -> anyhow::Result<Cells> {
        let mut input = self.text.read()?;
        if self.has_separator_line {
            input.read_until(b'\n', &mut Vec::new()).context("can't read the file")?;
        }
        if self.escape != Escape::None {
            input = Box::new(BufReader::new(Unescaped::new(input, self.separator)));
        }
        Ok(Cells::new(input, self.separator, 1 + u64::from(self.has_separator_line)))
    }

    fn rows(&self) -> anyhow::Result<Rows> {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(self.separator).flexible(true).has_headers(false);
        let mut reader = builder.from_reader(self.cells()?);
        let mut cells = StringRecord::new();
        let escape = self.escape;
        let mut next = move || {
            let is_row = reader.read_record(&mut cells)?;
            let place = cells.position().map_or(0, csv::Position::byte);
            let place = Place::Line(reader.get_ref().line_of(place));
            let cells = match escape {
                Escape::Cqlsh => cells.iter().map(text_of_cqlsh).collect(),
                Escape::None | Escape::Backslash => cells.clone(),
            };
            anyhow::Ok(is_row.then_some(Row { place, cells }))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }
}

#[cfg(test)]
mod tests;
