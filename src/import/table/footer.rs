//! Recognises totals and notes below a table, by comparing them with the rows above.

use super::{Header, Row, line_of};

/// The labels of a row of totals, in lower case and with letters only.
const TOTALS: &str = "total totals grandtotal subtotal sum average mean count summe gesamt gesamtsumme insgesamt \
                      ergebnis gesamtergebnis somme totalgénéral totalgeneral totalgeral totale totaal totalt summa \
                      suma soma razem celkem toplam итого всего 合計 合计 总计 総計 합계";

/// Whether a row is data or part of a footer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FooterVerdict {
    Data,
    Doubtful,
    Footer,
}

/// The properties that the rows of a table have in common.
#[derive(Debug)]
pub(super) struct Profile<'a> {
    header: &'a Header,
    columns: Vec<ColumnProfile>,
    rows: usize,
    fewest_filled: usize,
    /// The line or row that follows the last row.
    next_line: u64,
    has_empty_rows: bool,
}

#[derive(Clone, Debug, Default)]
struct ColumnProfile {
    has_empty_cell: bool,
    has_marked_cell: bool,
    /// Some cell has words, as opposed to a number, a code such as `A17`, or an email address.
    has_words: bool,
    /// The column's sum, parsed with a decimal point and with a decimal comma.
    sums: [f64; 2],
}

impl<'a> Profile<'a> {
    pub(super) fn new(header: &'a Header) -> Self {
        Self {
            header,
            columns: vec![ColumnProfile::default(); header.row.cells.len()],
            rows: 0,
            fewest_filled: usize::MAX,
            next_line: 0,
            has_empty_rows: false,
        }
    }

    /// Adds the next row that is not empty.
    pub(super) fn add(&mut self, row: &Row) {
        self.has_empty_rows |= self.rows > 0 && line_of(row.place) > self.next_line;
        self.next_line = row.next_line();
        self.rows += 1;
        self.fewest_filled = self.fewest_filled.min(row.filled());
        for (at, column) in self.columns.iter_mut().enumerate() {
            let cell = row.cell(at);
            column.has_empty_cell |= cell.is_empty();
            column.has_marked_cell = column.has_marked_cell || is_marked(cell);
            column.has_words = column.has_words || is_words(cell);
            for (sum, number) in column.sums.iter_mut().zip(numbers(cell)) {
                *sum += number.unwrap_or_default();
            }
        }
    }

    /// Judges whether the rows in `rest` form a footer, by comparing them with the rows added so far. If any row in
    /// `rest` looks like data, the verdict is `Data`.
    pub(super) fn judge<'r>(&self, rest: impl Iterator<Item = &'r Row>) -> FooterVerdict {
        if self.rows == 0 {
            return FooterVerdict::Data;
        }
        let verdicts = rest.enumerate().map(|(at, row)| {
            let follows_gap = !self.has_empty_rows && line_of(row.place) > self.next_line;
            self.as_totals(row).max(self.as_note(row, follows_gap || at > 0))
        });
        verdicts.min().unwrap_or(FooterVerdict::Data)
    }

    /// Judges whether a row holds totals. A label alone proves nothing: `total` may be an ordinary key.
    fn as_totals(&self, row: &Row) -> FooterVerdict {
        let cells = || (0..self.columns.len()).map(|at| (at, row.cell(at)));
        let mut texts = cells().filter(|(_, cell)| cell.contains(char::is_alphabetic));
        let (label, has_more_texts) = (texts.next(), texts.any(|(_, cell)| !has_digit(cell)));
        let has_sum = self.rows > 1 && cells().any(|(at, cell)| self.columns[at].has_sum(cell));
        let has_no_key = !self.has_key(row);
        match label {
            None if has_no_key && has_sum => FooterVerdict::Footer,
            Some((at, label)) if is_total(label) && !has_more_texts => {
                let has_gap =
                    cells().any(|(at, cell)| cell.is_empty() && !self.columns[at].has_empty_cell);
                // A lower-case `total` in a fully filled row may be an ordinary key, next to keys such as `hits` and
                // `misses`.
                let is_like_key = label.bytes().all(|it| it.is_ascii_lowercase()) && !has_gap;
                let is_sure =
                    has_no_key || !self.columns[at].has_words || (has_sum && !is_like_key);
                if is_sure { self.verdict_by(row, at) } else { FooterVerdict::Doubtful }
            }
            _ => FooterVerdict::Data,
        }
    }

    /// Judges whether a row is a footnote. Requires three of the indicators below, because each one also occurs in real
    /// data.
    fn as_note(&self, row: &Row, is_apart: bool) -> FooterVerdict {
        let first = (0..self.columns.len()).find(|at| !row.cell(*at).is_empty());
        let Some(at) = first else { return FooterVerdict::Data };
        let (cell, column) = (row.cell(at), &self.columns[at]);
        let is_phrase = cell.contains(' ') || !cell.contains(char::is_alphanumeric);
        if row.filled() > 1 && !is_phrase && !is_marked(cell) && has_digit(cell) {
            // It begins with a number or a code.
            return FooterVerdict::Data;
        }
        let signs = [
            is_apart,
            row.filled() < self.fewest_filled,
            row.filled() == 1 && is_phrase && (self.fewest_filled > 1 || !column.has_words),
            is_marked(cell) && !column.has_marked_cell,
            is_words(cell) && !column.has_words,
        ];
        match signs.into_iter().filter(|is_there| *is_there).count() {
            0 | 1 => FooterVerdict::Data,
            2 => FooterVerdict::Doubtful,
            _ => self.verdict_by(row, at),
        }
    }

    /// Judges a row whose cell in `column` looks like a totals label or a footnote. If the row has a key in another
    /// column, it may still be data.
    fn verdict_by(&self, row: &Row, column: usize) -> FooterVerdict {
        let has_other_key = self.has_key(row) && !self.header.keys_at.contains(&column);
        if has_other_key { FooterVerdict::Doubtful } else { FooterVerdict::Footer }
    }

    fn has_key(&self, row: &Row) -> bool {
        self.header.keys_at.iter().all(|at| !row.cell(*at).is_empty())
    }
}

impl ColumnProfile {
    fn has_sum(&self, cell: &str) -> bool {
        let is_near = |(number, sum): (Option<f64>, f64)| {
            number.is_some_and(|number| (number - sum).abs() < 1e-6 * sum.abs())
        };
        numbers(cell).into_iter().zip(self.sums).any(is_near)
    }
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

/// Parses an amount twice: once assuming a decimal point, and once assuming a decimal comma.
fn numbers(cell: &str) -> [Option<f64>; 2] {
    if cell.is_empty() || cell.contains(char::is_alphabetic) {
        return [None; 2];
    }
    ['.', ','].map(|mark| {
        let kept = cell.chars().filter(|it| it.is_ascii_digit() || *it == '-' || *it == mark);
        kept.map(|it| if it == mark { '.' } else { it }).collect::<String>().parse().ok()
    })
}
