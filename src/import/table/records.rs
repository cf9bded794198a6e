//! Reads the rows of a text with the `csv` crate, and refuses quotes that the crate would pass over.

use std::collections::VecDeque;
use std::io::{self, Read};

use anyhow::{Context as _, ensure};
use csv::{Reader, ReaderBuilder, StringRecord};

use super::backslashes::Escape;
use super::{Row, short};
use crate::place::Place;
use crate::source::Input;
use crate::text::Lines;

pub(super) struct Records {
    reader: Reader<Recorded>,
    separator: char,
    /// `None` while the dialect is unknown, or if it has no quotes. No row is checked then.
    escape: Option<Escape>,
    lines: Lines,
}

/// Keeps the bytes that the `csv` crate has taken, until their row is checked.
struct Recorded {
    input: Input,
    bytes: VecDeque<u8>,
}

impl Read for Recorded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.extend(&buffer[..count]);
        Ok(count)
    }
}

impl Records {
    pub(super) fn new(input: Input, separator: u8, escape: Option<Escape>) -> Self {
        let mut builder = ReaderBuilder::new();
        // Titles and footers are narrower than the table, so its layout checks the widths.
        builder.delimiter(separator).flexible(true).has_headers(false);
        builder.escape(escape.filter(|it| *it != Escape::None).map(|_| b'\\'));
        builder.quoting(escape != Some(Escape::Unquoted));
        let escape = escape.filter(|it| *it != Escape::Unquoted);
        let reader = builder.from_reader(Recorded { input, bytes: VecDeque::new() });
        Self { reader, separator: separator.into(), escape, lines: Lines::default() }
    }

    fn read(&mut self) -> anyhow::Result<Option<Row>> {
        let start = self.reader.position().byte();
        let mut cells = StringRecord::new();
        if !self.reader.read_record(&mut cells)? {
            return Ok(None);
        }
        let length = usize::try_from(self.reader.position().byte() - start)?;
        let taken = String::from_utf8(self.reader.get_mut().bytes.drain(..length).collect())?;
        // The crate skips empty lines, and a byte order mark at the start.
        let written = taken.strip_prefix('\u{feff}').filter(|_| start == 0).unwrap_or(&taken);
        let written = written.trim_start_matches(['\r', '\n']);
        self.lines.pass(&taken.as_bytes()[..length - written.len()]);
        let place = Place::Line(self.lines.next());
        self.lines.pass(written.as_bytes());
        if let Some(escape) = self.escape.filter(|_| written.contains(['"', '\\'])) {
            cells = self.texts(written, &cells, escape).with_context(|| place.to_string())?;
        }
        Ok(Some(Row { place, cells, is_ended: written.ends_with(['\r', '\n']) }))
    }

    /// Compares the cells with the row as it is written, and returns their texts.
    fn texts(
        &self,
        mut rest: &str,
        cells: &StringRecord,
        escape: Escape,
    ) -> anyhow::Result<StringRecord> {
        let mut texts = StringRecord::new();
        for cell in cells {
            let length =
                if rest.starts_with('"') { quoted_length(rest, escape) } else { Some(cell.len()) };
            let length =
                length.context("the quotes that begin here never end: the file may be cut off")?;
            let (written, after) = rest.split_at(length);
            ensure!(
                !written.starts_with(' ') || !written.trim_start().starts_with('"'),
                "a space stands before the quotes of a cell; remove the spaces after the separators"
            );
            ensure!(
                after.is_empty() || after.starts_with([self.separator, '\r', '\n']),
                "the quotes that begin here do not end with the cell. If quotes are ordinary text, add --escape unquoted"
            );
            texts.push_field(&escape.text(written, cell, self.separator).with_context(|| {
                let name = Escape::name_of(&[escape]).unwrap_or_default();
                format!("the cell {} does not fit --escape {name}", short(written))
            })?);
            rest = after.get(1..).unwrap_or_default();
        }
        Ok(texts)
    }
}

/// The length of the quoted cell at the start of `text`. `None` if its quotes never end.
fn quoted_length(text: &str, escape: Escape) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().skip(1).peekable();
    while let Some((at, byte)) = bytes.next() {
        match byte {
            b'\\' if escape != Escape::None => drop(bytes.next()),
            b'"' if escape == Escape::None && bytes.next_if(|(_, it)| *it == b'"').is_some() => {}
            b'"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

impl Iterator for Records {
    type Item = anyhow::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
