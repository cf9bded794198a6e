//! Workbooks of Excel and LibreOffice.

mod formatted;
mod merged;
mod number_format;
mod results;

use std::io::{Cursor, Read, read_to_string};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use calamine::{
    Data, ExcelDateTime, Range, Reader, SheetVisible, Sheets, open_workbook_auto_from_rs,
};
use zip::ZipArchive;

use super::layout::Layout;
use super::typed::TableKind;
use super::{Header, Row, Rows, first_of, line_of, without_column};
use crate::About;
use crate::place::Place;
use crate::reading::Entries;
use crate::source::{Source, unreadable};
use starling_admin::errors::WrongUsage;

/// Excel shows and saves this many digits. Further digits in the file are rounding errors.
const DIGITS: usize = 15;

/// 2^53: up to here, an `f64` represents every integer exactly.
const MAX_EXACT: f64 = 9_007_199_254_740_992.0;

const SECONDS_OF_DAY: f64 = 86_400.0;

/// The sheet that is imported.
pub(crate) struct Sheet {
    cells: Arc<Range<Data>>,
    layout: Arc<Layout>,
    /// Remarks for the operator.
    pub notes: Vec<String>,
}

impl Sheet {
    /// Opens the named sheet, or finds the visible sheet that has the key columns.
    ///
    /// # Errors
    /// No sheet has the key columns, or several do.
    pub(crate) fn open(source: &Source, about: &About<'_>) -> anyhow::Result<Self> {
        let types = about.types;
        let mut bytes = Vec::new();
        source.read()?.read_to_end(&mut bytes).map_err(unreadable)?;
        let bytes = Bytes::from(bytes);
        let mut workbook =
            open_workbook_auto_from_rs(Cursor::new(bytes.clone())).map_err(|_| {
                anyhow!(
                    "the file can't be read as a workbook: it may be cut off, or have a password. Save the sheet as CSV"
                )
            })?;
        let ChosenSheet { name, mut cells, header, note } = choose(&mut workbook, about)?;
        let merged = merged::below(&mut workbook, &name, line_of(header.row.place))?;
        merged::fill(Arc::make_mut(&mut cells), &merged::first_columns(&merged));
        let mut layout = Layout::of(header, rows(&cells), about)?;
        let data = data_rows(&layout, &cells)?;
        merged::refuse_headings(&merged, &data, &cells)?;
        if let Sheets::Xlsx(workbook) = &mut workbook {
            let formulas =
                workbook.worksheet_formula(&name).context("the formulas can't be read")?;
            results::refuse_missing(&formulas, &cells, &data, results::are_uncomputed(&bytes))?;
            let styles = workbook.worksheet_style(&name).context("the formats can't be read")?;
            let numbers = formatted::numbers(&cells, &data, &layout);
            let codes = formatted::codes(numbers, &styles, types.has_plain_numbers)?;
            for (position, code) in codes {
                Arc::make_mut(&mut cells).set_value(position, Data::String(code));
            }
        } else if !types.has_plain_numbers {
            formatted::refuse_possible_codes(formatted::numbers(&cells, &data, &layout))?;
            merged::refuse_unreported(&bytes)?;
        }
        merged::fill(Arc::make_mut(&mut cells), &merged);
        layout.set_types(types, TableKind::Workbook, rows(&cells))?;
        let notes = note.into_iter().chain(layout.notes()).collect();
        Ok(Self { cells, layout: Arc::new(layout), notes })
    }

    pub(crate) fn entries(&self) -> Entries {
        self.layout.entries(rows(&self.cells))
    }
}

/// The only sheet with the key columns.
struct ChosenSheet {
    name: String,
    cells: Arc<Range<Data>>,
    header: Header,
    /// Names the sheet, if there are others.
    note: Option<String>,
}

fn choose(workbook: &mut Sheets<Cursor<Bytes>>, about: &About<'_>) -> anyhow::Result<ChosenSheet> {
    let mut found = Vec::new();
    let mut other_rows = Vec::new();
    for name in names(workbook, about.sheet)? {
        let cells = workbook.worksheet_range(&name);
        let cells = Arc::new(cells.with_context(|| format!("the sheet {name:?} can't be read"))?);
        let first = first_of(rows(&cells));
        match Header::find(&first, about.keys) {
            Some(header) => found.push(ChosenSheet { name, cells, header, note: None }),
            None => other_rows.extend(first),
        }
    }
    if found.len() > 1 {
        let names: Vec<String> = found.iter().map(|sheet| format!("{:?}", sheet.name)).collect();
        bail!(WrongUsage(format!(
            "several sheets have such a column: name one with --sheet; there are {}",
            names.join(", ")
        )));
    }
    let sheet = found.pop().ok_or_else(|| without_column(&other_rows, about.keys))?;
    let note = format!("importing the sheet {:?}; no other has such a column", sheet.name);
    Ok(ChosenSheet { note: (!other_rows.is_empty()).then_some(note), ..sheet })
}

/// The sorted numbers of the rows with data, from 0.
fn data_rows(layout: &Layout, cells: &Arc<Range<Data>>) -> anyhow::Result<Vec<u32>> {
    layout.data(rows(cells)).map(|row| Ok(u32::try_from(line_of(row?.place) - 1)?)).collect()
}

/// Whether a file within a zipped workbook has a text. This finds facts that `calamine` does not report.
fn part_contains(workbook: &[u8], part: &str, text: &str) -> bool {
    let read =
        || read_to_string(ZipArchive::new(Cursor::new(workbook)).ok()?.by_name(part).ok()?).ok();
    read().is_some_and(|xml| xml.contains(text))
}

/// The sheets to look at.
fn names(workbook: &Sheets<Cursor<Bytes>>, named: Option<&str>) -> anyhow::Result<Vec<String>> {
    let all = workbook.sheets_metadata();
    let Some(named) = named else {
        let visible = all.iter().filter(|sheet| sheet.visible == SheetVisible::Visible);
        return Ok(visible.map(|sheet| sheet.name.clone()).collect());
    };
    if all.iter().any(|sheet| sheet.name == named) {
        return Ok(vec![named.to_owned()]);
    }
    let names: Vec<String> = all.iter().map(|sheet| format!("{:?}", sheet.name)).collect();
    bail!(WrongUsage(format!("there is no sheet {named:?}; there are {}", names.join(", "))))
}

fn rows(cells: &Arc<Range<Data>>) -> Rows {
    let cells = Arc::clone(cells);
    let (height, width) = cells.get_size();
    let first = cells.start().map_or(0, |(row, _)| u64::from(row)) + 1;
    Box::new((0..height).map(move |at| {
        let row = (0..width).map(|column| cells.get((at, column)).map_or_else(String::new, text));
        Ok(Row { place: Place::Row(first + at as u64), cells: row.collect(), is_ended: true })
    }))
}

/// Formats a cell as a CSV export would, except that dates don't depend on the locale.
fn text(cell: &Data) -> String {
    match cell {
        Data::Empty => String::new(),
        Data::String(text) | Data::DateTimeIso(text) | Data::DurationIso(text) => text.clone(),
        Data::Int(number) => number.to_string(),
        Data::Float(number) => number_text(*number),
        Data::Bool(true) => "TRUE".into(),
        Data::Bool(false) => "FALSE".into(),
        Data::DateTime(date) => date_text(*date),
        Data::Error(error) => error.to_string(),
    }
}

fn number_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= MAX_EXACT {
        return format!("{number:.0}");
    }
    let rounded = format!("{number:.*e}", DIGITS - 1);
    rounded.parse().unwrap_or(number).to_string()
}

fn date_text(date: ExcelDateTime) -> String {
    let days = date.as_f64();
    if date.is_duration() {
        let seconds = (days * SECONDS_OF_DAY).round() as i64;
        let sign = if seconds < 0 { "-" } else { "" };
        let seconds = seconds.abs();
        let hours = seconds / 3_600;
        let minutes = seconds / 60 % 60;
        return format!("{sign}{hours}:{minutes:02}:{:02}", seconds % 60);
    }
    if days < 0.0 {
        // Excel has no dates before 1900.
        return number_text(days);
    }
    let (year, month, day, hour, minute, second, ms) = date.to_ymd_hms_milli();
    let mut time = format!("{hour:02}:{minute:02}:{second:02}");
    if ms > 0 {
        time += &format!(".{ms:03}");
    }
    let date = format!("{year:04}-{month:02}-{day:02}");
    match (days < 1.0, time == "00:00:00") {
        (true, _) => time,
        (false, true) => date,
        (false, false) => format!("{date}T{time}"),
    }
}

#[cfg(test)]
mod tests;
