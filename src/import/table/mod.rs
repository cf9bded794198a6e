//! Tables: the rows of a spreadsheet, each as a JSON object of its cells.

pub(super) mod backslashes;
mod exported;
mod footer;
mod last_cells;
pub(super) mod layout;
pub(super) mod numbers;
mod records;
pub(super) mod separated;
pub(super) mod typed;
pub(super) mod workbook;

use std::cmp::Reverse;

use anyhow::ensure;
use csv::StringRecord;

use super::place::Place;
use super::short;
use super::text::Lines;
use starling_admin::errors::WrongUsage;

/// How many rows are searched at the start for the header, and at the end for a footer. Many tables have a title above
/// the header, or totals below the data.
const MAX_SEARCHED: usize = 20;

/// A row as it is written.
#[derive(Clone, Debug)]
struct Row {
    place: Place,
    cells: StringRecord,
    /// False for the last row of a text without a final line break.
    is_ended: bool,
}

impl Row {
    /// How many cells are not empty.
    fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim().is_empty()).count()
    }

    /// A cell without the spaces around it. It is empty if the row is too short.
    fn cell(&self, at: usize) -> &str {
        self.cells.get(at).map_or("", trim)
    }

    /// Returns the index of the unnamed column just before the first named one, if this header row has one. pandas and
    /// R write their row labels in such a column.
    fn unnamed_first(&self) -> Option<usize> {
        self.cells.iter().position(|cell| !cell.trim().is_empty())?.checked_sub(1)
    }

    /// The number of the line or row that follows. In a text, a cell may span lines.
    fn next_line(&self) -> u64 {
        let mut within = Lines::default();
        if let Place::Line(_) = self.place {
            within.pass(self.cells.as_slice().as_bytes());
        }
        line_of(self.place) + within.next()
    }

    fn names(&self) -> String {
        let names = self.cells.iter().map(str::trim).filter(|name| !name.is_empty());
        names.collect::<Vec<_>>().join(", ")
    }
}

type Rows = Box<dyn Iterator<Item = anyhow::Result<Row>> + Send>;

/// The row with the names of the columns.
#[derive(Clone, Debug)]
struct Header {
    row: Row,
    /// The columns whose texts make up the key.
    keys_at: Vec<usize>,
    /// The rows above it.
    above: Vec<Place>,
}

impl Header {
    /// Finds the header among the first rows. Prefers an exact match of the key columns' names to a case-insensitive
    /// one.
    fn find(first: &[Row], keys: &[String]) -> Option<Self> {
        let find = |is_same: fn(&str, &str) -> bool| {
            let place = |row: &Row, key: &str| match key {
                "" => row.unnamed_first(),
                _ => row.cells.iter().position(|name| is_same(name.trim(), key)),
            };
            first.iter().enumerate().find_map(|(at, row)| {
                let keys_at = keys.iter().map(|key| place(row, key)).collect::<Option<Vec<_>>>()?;
                // Only title rows may precede the header, and they are narrower. If a row above is at least as wide,
                // this row is data, and one of its cells matched the column's name by chance.
                let above = &first[..at];
                let most = row.filled();
                let is_title = |row: &Row| row.filled() <= 1 || row.filled() < most;
                let above = above.iter().all(is_title).then_some(above)?;
                let above = above.iter().map(|row| row.place).collect();
                Some(Self { row: row.clone(), keys_at, above })
            })
        };
        find(|name, key| name == key).or_else(|| find(is_similar))
    }

    fn check(&self) -> anyhow::Result<()> {
        let names: Vec<&str> = self.row.cells.iter().map(str::trim).collect();
        for (at, name) in names.iter().enumerate().filter(|(_, name)| !name.is_empty()) {
            ensure!(
                !names[at + 1..].contains(name),
                "two columns have the name {name:?}: rename one"
            );
        }
        Ok(())
    }

    /// Finds a column like a key column: by its exact name, or otherwise in any letter case.
    fn position(&self, name: &str) -> Result<usize, WrongUsage> {
        let names = || self.row.cells.iter().map(str::trim);
        let exact = match name {
            "" => self.row.unnamed_first(),
            _ => names().position(|it| it == name),
        };
        exact
            .or_else(|| names().position(|it| !it.is_empty() && is_similar(it, name)))
            .ok_or_else(|| without_column(std::slice::from_ref(&self.row), &[name.to_owned()]))
    }

    /// Filters the file's rows to the non-empty ones below the header.
    fn below(&self, rows: Rows) -> Rows {
        let is_filled =
            |row: &anyhow::Result<Row>| row.as_ref().map_or(true, |row| row.filled() > 0);
        Box::new(rows.skip(self.above.len() + 1).filter(is_filled))
    }

    /// A note for the user about skipped rows above the header.
    fn note(&self) -> Option<String> {
        let first = self.above.first()?;
        let last = self.above.last()?;
        let above = if first == last { first.to_string() } else { format!("{first} to {last}") };
        Some(format!(
            "the table begins with {}: the rows above it are left out ({above})",
            self.row.place
        ))
    }
}

/// The first rows, as far as they can be read.
fn first_of(rows: Rows) -> Vec<Row> {
    rows.map_while(Result::ok).take(MAX_SEARCHED).collect()
}

fn is_similar(one: &str, other: &str) -> bool {
    one.to_lowercase() == other.to_lowercase()
}

/// The error for a missing key column. It lists the existing columns.
fn without_column(first: &[Row], keys: &[String]) -> WrongUsage {
    let width = |row: &Row| row.filled() + usize::from(row.unnamed_first().is_some());
    let widest = first.iter().max_by_key(|row| (width(row), Reverse(line_of(row.place))));
    let has = |key: &str| {
        widest.is_some_and(|row| row.cells.iter().any(|name| is_similar(name.trim(), key)))
    };
    let missing = keys.iter().find(|key| !has(key)).or(keys.first());
    let names = widest.map(Row::names).filter(|names| !names.is_empty());
    let missing = missing.map_or("", |key| key);
    let names = names.unwrap_or_else(|| "none".into());
    WrongUsage(format!("there is no column {missing:?}; there are {names}"))
}

fn line_of(place: Place) -> u64 {
    match place {
        Place::Line(number)
        | Place::Row(number)
        | Place::Key(number)
        | Place::Object { number, .. } => number,
    }
}

/// Trims white space, and the NUL bytes with which some programs pad cells.
fn trim(cell: &str) -> &str {
    cell.trim_matches(|character: char| character.is_whitespace() || character == '\0')
}
