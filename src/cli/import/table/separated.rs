//! Tables in text files: separated by commas, semicolons, tabs or bars.

use std::io::{self, BufRead, Read};
use std::sync::Arc;

use anyhow::Context as _;
use csv::{ReaderBuilder, StringRecord};

use super::separated_cells::Cells;
use super::{Header, Row, Rows, entries, first_of, without_column};
use crate::import::place::Place;
use crate::import::reading::Entries;
use crate::import::text::Text;
use crate::output::tell;

/// What may separate the cells of a row.
const SEPARATORS: [u8; 4] = [b',', b';', b'\t', b'|'];

/// A table whose separator is known.
pub(in crate::import) struct Table {
    written: Written,
    header: Arc<Header>,
}

/// How a table is written.
#[derive(Clone, Debug)]
struct Written {
    text: Text,
    separator: u8,
    /// Some programs name the separator in a first line of its own: `sep=;`.
    has_separator_line: bool,
}

impl Table {
    /// Finds the column with the keys. The separator is the one by which there are most columns with it.
    ///
    /// # Errors
    /// Names the columns if none has the name, and the line of quotes that don't end.
    pub(in crate::import) fn open(text: &Text, keys: &[String]) -> anyhow::Result<Self> {
        let named = named_separator(text)?;
        let separators = named.map_or_else(|| SEPARATORS.to_vec(), |separator| vec![separator]);
        let mut found: Option<(Header, Written)> = None;
        let mut widest = Vec::new();
        for separator in separators {
            let has_separator_line = named.is_some();
            let written = Written { text: text.clone(), separator, has_separator_line };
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
        let (header, written) = found.ok_or_else(|| without_column(&widest, keys))?;
        io::copy(&mut written.cells()?, &mut io::sink())?;
        header.check()?;
        if let Some(note) = header.note() {
            tell!("starling: {note}");
        }
        Ok(Self { written, header: Arc::new(header) })
    }

    pub(in crate::import) fn entries(&self) -> anyhow::Result<Entries> {
        Ok(entries(self.written.rows()?, &self.header))
    }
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
    fn cells(&self) -> anyhow::Result<Cells> {
        let mut input = self.text.read()?;
        if self.has_separator_line {
            input.read_until(b'\n', &mut Vec::new()).context("can't read the file")?;
        }
        Ok(Cells::new(input, self.separator, 1 + u64::from(self.has_separator_line)))
    }

    fn rows(&self) -> anyhow::Result<Rows> {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(self.separator).flexible(true).has_headers(false);
        let mut reader = builder.from_reader(self.cells()?);
        let mut cells = StringRecord::new();
        let mut next = move || {
            let is_row = reader.read_record(&mut cells)?;
            let place = cells.position().map_or(0, csv::Position::byte);
            let place = Place::Line(reader.get_ref().line_of(place));
            anyhow::Ok(is_row.then(|| Row { place, cells: cells.clone() }))
        };
        Ok(Box::new(std::iter::from_fn(move || next().transpose())))
    }
}

#[cfg(test)]
mod tests;
