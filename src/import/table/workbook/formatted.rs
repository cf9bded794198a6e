//! Applies a sheet's number formats to its data. Warns where a format displays more than the bare number, such as a
//! currency sign.

use std::collections::{BTreeMap, HashMap};

use calamine::{Data, DataType as _, Range, StyleRange};

use super::number_format::{NumberFormat, Shown};
use super::number_text;
use crate::place::Place;
use crate::table::layout::Layout;

/// A cell of the data that holds a number.
pub(super) struct NumberCell<'a> {
    /// The row and the column in the sheet, from 0.
    position: (u32, u32),
    field: &'a str,
    number: f64,
}

/// The numeric cells in `rows`. Row numbers start at 0.
pub(super) fn numbers<'a>(
    cells: &'a Range<Data>,
    rows: &'a [u32],
    layout: &'a Layout,
) -> impl Iterator<Item = NumberCell<'a>> {
    let left = cells.start().map_or(0, |(_, column)| column);
    rows.iter().flat_map(move |row| {
        (0..cells.width()).zip(left..).filter_map(move |(at, column)| {
            let position = (*row, column);
            let cell = cells.get_value(position).filter(|it| it.is_float() || it.is_int())?;
            Some(NumberCell { position, field: layout.field(at)?, number: cell.as_f64()? })
        })
    })
}

/// The effect of the formats on an import.
#[derive(Debug, Default)]
pub(super) struct Formatted {
    /// The position and displayed text of each number that is formatted as an identifier, such as the postal code
    /// 00501. This text is imported instead of the number.
    pub(super) codes: Vec<((u32, u32), String)>,
    pub(super) notes: Vec<String>,
}

impl Formatted {
    pub(super) fn of<'a>(
        numbers: impl Iterator<Item = NumberCell<'a>>,
        styles: &StyleRange,
    ) -> Self {
        let (mut formats, mut codes) = (HashMap::new(), Vec::new());
        // Each column gets at most two warnings: one for numbers imported as displayed, and one for numbers whose
        // format is dropped.
        let mut notes = BTreeMap::new();
        for NumberCell { position, field, number } in numbers {
            let format = styles.get(position).and_then(|style| style.number_format.as_ref());
            let Some(format) = format.map(|format| &*format.format_code) else { continue };
            let parsed = formats.entry(format).or_insert_with(|| NumberFormat::parse(format));
            let place = Place::Row(u64::from(position.0) + 1);
            match parsed.show(number) {
                Shown::Number => {}
                Shown::Decorated => {
                    notes.entry((position.1, false)).or_insert_with(|| {
                        let number = number_text(number);
                        format!(
                            "the column {field:?} is stored as plain numbers, without the cell format {format}: \
                             {number} in {place}"
                        )
                    });
                }
                Shown::Code(code) => {
                    notes.entry((position.1, true)).or_insert_with(|| {
                        format!(
                            "the column {field:?} is stored as its cell format shows it: {code:?} for {number} in {place}"
                        )
                    });
                    codes.push((position, code));
                }
            }
        }
        Self { codes, notes: notes.into_values().collect() }
    }

    /// For the kinds of workbook whose formats `calamine` does not read.
    pub(super) fn unknown<'a>(mut numbers: impl Iterator<Item = NumberCell<'a>>) -> Self {
        let note = "cell formats are read only from .xlsx files: a number that is shown as 00501 is stored as 501. \
                    To keep leading zeros, save the workbook as .xlsx";
        Self {
            codes: Vec::new(),
            notes: numbers.next().map(|_| note.to_owned()).into_iter().collect(),
        }
    }
}
