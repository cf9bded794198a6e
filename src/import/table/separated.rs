//! Tables in text files: separated by commas, semicolons, tabs or bars.

use std::cmp::Reverse;
use std::sync::Arc;

use anyhow::bail;

use super::backslashes::Escape;
use super::layout::Layout;
use super::records::Records;
use super::typed::TableKind;
use super::{Header, Row, Rows, exported, first_of, without_column};
use crate::About;
use crate::reading::Entries;
use crate::source::first_bytes;
use crate::text::Text;

/// The supported cell separators.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// A table whose separator is known.
pub(crate) struct Table {
    written: Written,
    layout: Arc<Layout>,
}

/// A table that `export --format csv` has written.
pub(crate) struct ExportedTable {
    written: Written,
    is_whole: bool,
}

/// How a table is written.
#[derive(Clone, Debug)]
struct Written {
    text: Text,
    separator: u8,
    /// Some programs name the separator in a first line of its own: `sep=;`.
    has_separator_line: bool,
    /// `None` while the header is searched.
    escape: Option<Escape>,
}

impl Table {
    /// # Errors
    /// A key column is missing, a quote is not closed, or the table can be read in several ways.
    pub(crate) fn open(text: &Text, about: &About<'_>) -> anyhow::Result<Self> {
        let (header, mut written) = find_header(text, about.keys)?;
        let escapes = if about.escapes.is_empty() { &Escape::ALL } else { about.escapes };
        written.escape = Some(written.dialect(escapes)?);
        let mut layout = Layout::of(header, written.rows()?, about)?;
        let kind = if written.separator == b',' {
            TableKind::WithCommas
        } else {
            TableKind::WithOtherSeparator
        };
        layout.set_types(about.types, kind, written.rows()?)?;
        Ok(Self { written, layout: Arc::new(layout) })
    }

    pub(crate) fn notes(&self) -> impl Iterator<Item = String> {
        self.layout.notes()
    }

    pub(crate) fn entries(&self) -> anyhow::Result<Entries> {
        Ok(self.layout.entries(self.written.rows()?))
    }
}

impl ExportedTable {
    /// Recognises an export by its header. A spreadsheet may have saved it with another separator.
    pub(crate) fn recognise(text: &Text) -> anyhow::Result<Option<Self>> {
        for separator in SEPARATORS {
            let escape = Some(Escape::None);
            let written =
                Written { text: text.clone(), separator, has_separator_line: false, escape };
            let mut rows = written.rows()?.map_while(Result::ok);
            if rows.next().is_some_and(|row| exported::is_header(&row)) {
                return Ok(Some(Self { written, is_whole: rows.all(|row| row.is_ended) }));
            }
        }
        Ok(None)
    }

    pub(crate) fn entries(&self) -> anyhow::Result<Entries> {
        Ok(exported::entries(self.written.rows()?, self.is_whole))
    }
}

/// Finds the header that has the key columns. If several separators give such a header, chooses the one that gives the
/// most columns.
fn find_header(text: &Text, keys: &[String]) -> anyhow::Result<(Header, Written)> {
    let start = first_bytes(text.read()?)?;
    let named = match *start {
        [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => Some(separator),
        _ => None,
    };
    let mut found: Option<(Header, Written)> = None;
    let mut widest = Vec::new();
    for separator in named.map_or_else(|| SEPARATORS.to_vec(), |separator| vec![separator]) {
        let has_separator_line = named.is_some();
        let written = Written { text: text.clone(), separator, has_separator_line, escape: None };
        let first = first_of(written.rows()?);
        let cells = |rows: &[Row]| rows.iter().map(Row::filled).max().unwrap_or_default();
        if let Some(header) = Header::find(&first, keys)
            && found.as_ref().is_none_or(|(best, _)| header.row.filled() > best.row.filled())
        {
            found = Some((header, written));
        }
        if cells(&first) > cells(&widest) {
            widest = first;
        }
    }
    // The default of R's `write.table` is `"id" "name"`.
    let first_line = start.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if found.is_none() && memchr::memmem::find(first_line, b"\" \"").is_some() {
        bail!("the cells are separated by spaces: save the table with commas, in R with write.csv");
    }
    Ok(found.ok_or_else(|| without_column(&widest, keys))?)
}

impl Written {
    /// Chooses among the dialects whose writers can have written the file. If none has, returns the one that reads the
    /// most rows, so that its error names the damaged row.
    ///
    /// # Errors
    /// Two of these dialects give different texts.
    fn dialect(&self, escapes: &[Escape]) -> anyhow::Result<Escape> {
        if !self.text.has_backslash || escapes.len() == 1 {
            return Ok(escapes[0]);
        }
        let rows = |escape| Self { escape: Some(escape), ..self.clone() }.rows();
        let mut fitting = Vec::new();
        let mut failing = Vec::new();
        for escape in escapes {
            match rows(*escape)?.position(|row| row.is_err()) {
                None => fitting.push(*escape),
                Some(at) => failing.push((at, *escape)),
            }
        }
        let Some((first, others)) = fitting.split_first() else {
            return Ok(failing
                .iter()
                .min_by_key(|(at, _)| Reverse(*at))
                .map_or(escapes[0], |it| it.1));
        };
        for other in others {
            let mut pairs =
                rows(*first)?.map_while(Result::ok).zip(rows(*other)?.map_while(Result::ok));
            if let Some((row, _)) = pairs.find(|(one, other)| one.cells != other.cells) {
                let names = Vec::from_iter(fitting.iter().filter_map(|it| Escape::name_of(&[*it])));
                bail!(
                    "{}: its backslashes can be read in several ways. Choose --escape {}; --help says which program \
                     writes which",
                    row.place,
                    names.join(" or ")
                );
            }
        }
        Ok(*first)
    }

    fn rows(&self) -> anyhow::Result<Rows> {
        let records = Records::new(self.text.read()?, self.separator, self.escape);
        Ok(Box::new(records.skip(self.has_separator_line.into())))
    }
}

#[cfg(test)]
mod tests;
