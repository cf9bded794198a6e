//! The columns that are stored as numbers or booleans.

use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use serde::Serialize;
use serde_json::value::RawValue;

use super::numbers::{Amount, DecimalMark};
use super::{Header, Rows, short, trim};
use starling_admin::errors::WrongUsage;

/// The words for booleans, in lower case. Spreadsheets save them in the language of their user.
const TRUE: &str =
    "true t yes y 1 wahr ja vrai oui verdadero verdadeiro vero waar sant prawda истина";
const FALSE: &str = "false f no n 0 falsch nein faux non falso onwaar falskt fałsz ложь";

/// The user's options for the types of columns.
#[derive(Clone, Copy, Debug, Default)]
pub struct ColumnTypes<'a> {
    pub numbers: &'a [String],
    pub booleans: &'a [String],
    pub decimal_mark: Option<DecimalMark>,
    /// Allows numbers to lose their currencies and cell formats.
    pub has_plain_numbers: bool,
}

/// The kind of file, which says how likely decimal commas are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TableKind {
    /// Its numeric cells are read with a point, whatever its text cells have.
    Workbook,
    WithCommas,
    /// Spreadsheets choose another separator where the comma is the decimal mark.
    WithOtherSeparator,
}

/// The value of a field.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum FieldValue<'a> {
    Null,
    Boolean(bool),
    Number(Box<RawValue>),
    Text(&'a str),
}

#[derive(Debug)]
enum Column {
    Boolean,
    Number(NumberColumn),
}

#[derive(Debug, Default)]
struct NumberColumn {
    mark: Option<DecimalMark>,
    unit: Option<char>,
    /// Without a known mark, `1.234` has decimals.
    prefers_point: bool,
}

/// The columns that are not text, by their positions.
#[derive(Debug, Default)]
pub(super) struct TypedColumns(BTreeMap<usize, Column>);

impl TypedColumns {
    /// Finds the named columns, and reads the `data` rows for their decimal marks and units.
    ///
    /// # Errors
    /// A column is missing, has two types, or would lose its currency.
    pub(super) fn of(
        header: &Header,
        types: ColumnTypes<'_>,
        kind: TableKind,
        data: Rows,
    ) -> anyhow::Result<Self> {
        let mut numbers = BTreeMap::new();
        for name in types.numbers {
            let prefers_point = kind != TableKind::WithOtherSeparator;
            let column = NumberColumn { mark: types.decimal_mark, unit: None, prefers_point };
            numbers.insert(header.position(name)?, column);
        }
        let mut columns = BTreeMap::new();
        for name in types.booleans {
            let at = header.position(name)?;
            let why = format!("the column {name:?} is named by both --number and --boolean");
            ensure!(!numbers.contains_key(&at), WrongUsage(why));
            columns.insert(at, Column::Boolean);
        }
        for row in data.take(if numbers.is_empty() { 0 } else { usize::MAX }) {
            let row = row?;
            for (at, column) in &mut numbers {
                let amount = Amount::of(row.cell(*at));
                column.unit = column.unit.or(amount.unit);
                if column.mark.is_none() && kind != TableKind::Workbook {
                    column.mark = amount.evident_mark();
                }
            }
        }
        // A column with only cells such as 1.200 follows the other columns, if those agree.
        let marks = Vec::from_iter(numbers.values().filter_map(|column| column.mark));
        let common = marks.first().copied().filter(|first| marks.iter().all(|it| it == first));
        for (at, mut column) in numbers {
            column.mark = column.mark.or(common);
            let name = header.row.cell(at);
            if let Some(unit) = column.unit.filter(|unit| *unit != '%' && !types.has_plain_numbers)
            {
                bail!(
                    "the column {name:?} would lose its {unit} as a number; --plain-numbers allows that"
                );
            }
            columns.insert(at, Column::Number(column));
        }
        Ok(Self(columns))
    }

    /// Converts a cell. Spaces around a number or a boolean mean nothing.
    ///
    /// # Errors
    /// The cell does not have its column's type.
    pub(super) fn value<'a>(&self, at: usize, cell: &'a str) -> anyhow::Result<FieldValue<'a>> {
        Ok(match self.0.get(&at) {
            None => FieldValue::Text(cell),
            Some(_) if trim(cell).is_empty() => FieldValue::Null,
            Some(Column::Boolean) => FieldValue::Boolean(boolean(trim(cell))?),
            Some(Column::Number(column)) => {
                FieldValue::Number(RawValue::from_string(column.json(trim(cell))?)?)
            }
        })
    }
}

impl NumberColumn {
    fn json(&self, cell: &str) -> anyhow::Result<String> {
        let amount = Amount::of(cell);
        let shown = || short(cell);
        let json = match (
            amount.json(DecimalMark::Point),
            amount.json(DecimalMark::Comma),
            self.mark,
        ) {
            (None, None, _) => {
                bail!("{:?} is not a number; correct it, or empty the cell", shown())
            }
            _ if amount.has_leading_zero() => bail!(
                "{:?} would lose its leading zero as a number; remove the zero, or import the column as text",
                shown()
            ),
            (json, _, Some(DecimalMark::Point)) | (_, json, Some(DecimalMark::Comma)) => json,
            (Some(point), Some(comma), None)
                if point != comma && (cell.contains(',') || !self.prefers_point) =>
            {
                bail!(
                    "{:?} can be {point} or {comma}; use --decimal-mark point or comma, or in a workbook convert the \
                     cell to a number",
                    shown()
                )
            }
            (point, comma, None) => point.or(comma),
        };
        if let Some((unit, other)) =
            amount.unit.zip(self.unit).filter(|(unit, other)| unit != other)
        {
            bail!(
                "{:?} has {unit}, and another cell has {other}; move the units to a column of their own",
                shown()
            );
        }
        json.with_context(|| {
            let mark = if self.mark == Some(DecimalMark::Point) { "point" } else { "comma" };
            format!(
                "{:?} is not a number with a decimal {mark}; use one decimal mark in the column",
                shown()
            )
        })
    }
}

fn boolean(cell: &str) -> anyhow::Result<bool> {
    let word = cell.to_lowercase();
    let [is_true, is_false] = [TRUE, FALSE].map(|words| words.split(' ').any(|it| it == word));
    ensure!(
        is_true || is_false,
        "{:?} is not a boolean; write true or false, or empty the cell",
        short(cell)
    );
    Ok(is_true)
}
