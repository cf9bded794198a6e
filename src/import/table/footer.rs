//! Recognises rows that may be totals or notes below a table, by comparing them with the rows above.

use std::collections::VecDeque;

use anyhow::bail;

use super::{Header, MAX_SEARCHED, Row, line_of, short};

/// The labels of a row of totals, in lower case and with letters only.
const TOTALS: &str = "total totals grandtotal subtotal sum average mean count summe gesamt gesamtsumme insgesamt \
                      ergebnis gesamtergebnis somme totalgénéral totalgeneral totalgeral totale totaal totalt summa \
                      suma soma razem celkem toplam итого всего 合計 合计 总计 総計 합계";

/// The properties that the rows of a table have in common.
#[derive(Debug)]
struct Profile {
    columns: Vec<ColumnProfile>,
    rows: usize,
    fewest_filled: usize,
    /// The line or row that follows the last row.
    next_line: u64,
    has_empty_rows: bool,
}

#[derive(Clone, Debug, Default)]
struct ColumnProfile {
    has_marked_cell: bool,
    /// Some cell has words, as opposed to a number, a code such as `A17`, or an email address.
    has_words: bool,
}

/// Fails if the last of the `rows` below the header may be a footer. Only the user can tell.
pub(super) fn refuse(
    header: &Header,
    rows: impl Iterator<Item = anyhow::Result<Row>>,
) -> anyhow::Result<()> {
    let mut profile = Profile::new(header);
    let mut last = VecDeque::new();
    for row in rows {
        last.push_back(row?);
        if last.len() > MAX_SEARCHED {
            last.pop_front().inspect(|row| profile.add(row));
        }
    }
    while let Some(row) = last.pop_front() {
        let follows_gap = !profile.has_empty_rows && line_of(row.place) > profile.next_line;
        let is_footer = profile.is_note(&row, follows_gap) || has_total_label(&row);
        let ends_table = || last.iter().all(|it| profile.is_note(it, true) || has_total_label(it));
        if begins_with_total(&row, header) || (is_footer && ends_table()) {
            bail!(
                "{} ({:?}) may be a total or a note. --skip-footer {} leaves out this row and all below it, and \
                 --skip-footer 0 imports all rows",
                row.place,
                short(&row.names()),
                last.len() + 1
            );
        }
        profile.add(&row);
    }
    Ok(())
}

impl Profile {
    fn new(header: &Header) -> Self {
        Self {
            columns: vec![ColumnProfile::default(); header.row.cells.len()],
            rows: 0,
            fewest_filled: usize::MAX,
            next_line: 0,
            has_empty_rows: false,
        }
    }

    /// Adds the next row that is not empty.
    fn add(&mut self, row: &Row) {
        self.has_empty_rows |= self.rows > 0 && line_of(row.place) > self.next_line;
        self.next_line = row.next_line();
        self.rows += 1;
        self.fewest_filled = self.fewest_filled.min(row.filled());
        for (at, column) in self.columns.iter_mut().enumerate() {
            column.has_marked_cell = column.has_marked_cell || is_marked(row.cell(at));
            column.has_words = column.has_words || is_words(row.cell(at));
        }
    }

    /// Requires two of the indicators below, because each one also occurs in real data.
    fn is_note(&self, row: &Row, is_apart: bool) -> bool {
        let first = (0..self.columns.len()).find(|at| !row.cell(*at).is_empty());
        let Some(at) = first.filter(|_| self.rows > 0) else { return false };
        let cell = row.cell(at);
        let column = &self.columns[at];
        let is_phrase = cell.contains(' ') || !cell.contains(char::is_alphanumeric);
        if row.filled() > 1 && !is_phrase && !is_marked(cell) && has_digit(cell) {
            // It begins with a number or a code.
            return false;
        }
        let signs = [
            is_apart,
            row.filled() < self.fewest_filled,
            row.filled() == 1 && is_phrase && (self.fewest_filled > 1 || !column.has_words),
            is_marked(cell) && !column.has_marked_cell,
            is_words(cell) && !column.has_words,
        ];
        signs.into_iter().filter(|is_there| *is_there).count() >= 2
    }
}

/// Whether the row's first cell or its key begins with the label of a total, as `Total sales` does.
fn begins_with_total(row: &Row, header: &Header) -> bool {
    let first = row.cells.iter().map(str::trim).find(|cell| !cell.is_empty());
    let mut labels = header.keys_at.iter().map(|at| row.cell(*at)).chain(first);
    // Keys such as `count-7` and `sum@example.org` are no labels.
    let is_label = |text: &str| !has_digit(text) && is_total(text);
    labels.any(|label| is_label(label) || label.split(' ').next().is_some_and(is_label))
}

/// Whether the row's only words are the label of a total.
fn has_total_label(row: &Row) -> bool {
    let mut words = row.cells.iter().filter(|cell| is_words(cell));
    words.next().is_some_and(is_total) && words.next().is_none()
}

fn is_total(label: &str) -> bool {
    let letters: String = label.chars().filter(|it| it.is_alphabetic()).collect();
    let letters = letters.to_lowercase();
    TOTALS.split(' ').any(|total| total == letters)
}

/// Checks for the punctuation of a note: `* estimated`, `(3 rows)`, `Source: …`.
fn is_marked(cell: &str) -> bool {
    cell.starts_with(['#', '*', '(', '©'])
        || cell.starts_with("--")
        || cell.ends_with(':')
        || cell.contains(": ")
}

fn is_words(cell: &str) -> bool {
    let is_code = !cell.contains(' ') && (has_digit(cell) || cell.contains('@'));
    !is_code && cell.contains(char::is_alphabetic)
}

fn has_digit(cell: &str) -> bool {
    cell.contains(|it: char| it.is_ascii_digit())
}
