//! Applies a sheet's number formats to its data.

use std::collections::HashMap;

use anyhow::{bail, ensure};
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
    is_key: bool,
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
            let is_key = layout.header.keys_at.contains(&at);
            Some(NumberCell { position, field: layout.field(at)?, is_key, number: cell.as_f64()? })
        })
    })
}

/// The position and displayed text of each number that is formatted as an identifier, such as the postal code 00501.
/// This text is imported instead of the number.
pub(super) type Codes = Vec<((u32, u32), String)>;

/// # Errors
/// The formats give one column several units, so that its plain numbers would mislead.
pub(super) fn codes<'a>(
    numbers: impl Iterator<Item = NumberCell<'a>>,
    styles: &StyleRange,
    has_plain_numbers: bool,
) -> anyhow::Result<Codes> {
    let mut formats = HashMap::new();
    let mut units = HashMap::new();
    let mut codes = Vec::new();
    for cell in numbers {
        let format = styles.get(cell.position).and_then(|style| style.number_format.as_ref());
        let Some(format) = format.map(|format| &*format.format_code) else { continue };
        let parsed = formats.entry(format).or_insert_with(|| NumberFormat::parse(format));
        let is_plain = || {
            parsed.has_code_for(cell.number)
                || parsed.is_plain_for(cell.number)
                || format == "#,##0"
        };
        match parsed.show(cell.number) {
            Shown::Code(code) => codes.push((cell.position, code)),
            _ if cell.is_key && !is_plain() => {
                let code = with_zeros(cell.number, format);
                ensure!(
                    code.is_some() || has_plain_numbers,
                    "{}: the key {} has the cell format {format:?}. Make the column text, or leave the format out with --plain-numbers",
                    cell.place(),
                    number_text(cell.number)
                );
                codes.extend(code.map(|code| (cell.position, code)));
            }
            Shown::Number => {}
            Shown::Decorated(unit) => {
                let first = units.entry(cell.field).or_insert_with(|| unit.clone());
                ensure!(
                    has_plain_numbers || *first == unit,
                    "{}: the column {:?} has cell formats with {first:?} and with {unit:?}. Move the units to a column \
                     of their own, or leave them out with --plain-numbers",
                    cell.place(),
                    cell.field
                );
            }
        }
    }
    Ok(codes)
}

/// A fraction with the final zeros that a format such as `0.00` shows. Article numbers can look like that.
fn with_zeros(number: f64, format: &str) -> Option<String> {
    let zeros = format.strip_prefix("0.").filter(|it| it.bytes().all(|byte| byte == b'0'))?;
    let shown = format!("{number:.*}", zeros.len());
    (shown.parse() == Ok(number)).then_some(shown)
}

/// For the kinds of workbook whose formats `calamine` does not read.
pub(super) fn refuse_possible_codes<'a>(
    mut numbers: impl Iterator<Item = NumberCell<'a>>,
) -> anyhow::Result<()> {
    let Some(cell) = numbers.find(|it| it.is_key || (it.number >= 0.0 && it.number.fract() == 0.0))
    else {
        return Ok(());
    };
    bail!(
        "{}: the column {:?} has the number {}, and its cell format may show leading zeros, or final ones. Formats are read only from \
         .xlsx files: save the workbook as .xlsx, or leave them out with --plain-numbers",
        cell.place(),
        cell.field,
        number_text(cell.number)
    )
}

impl NumberCell<'_> {
    fn place(&self) -> Place {
        Place::Row(u64::from(self.position.0) + 1)
    }
}
