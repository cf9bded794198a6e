//! Cells that are merged over several rows. The file has their value only in the first row.

use std::io::Cursor;

use anyhow::Context as _;
use bytes::Bytes;
use calamine::{Data, Dimensions, Range, Sheets};

/// The merged cells below a row, whose number counts from 1. `calamine` does not report those of `.ods` files.
pub(super) fn below(
    workbook: &mut Sheets<Cursor<Bytes>>,
    sheet: &str,
    row: u64,
) -> anyhow::Result<Vec<Dimensions>> {
    let failed = "the merged cells can't be read";
    let mut merged = match workbook {
        Sheets::Xlsx(workbook) => workbook.merge_cells_by_sheet_name(sheet).context(failed)?,
        Sheets::Xlsb(workbook) => workbook.merge_cells_by_sheet_name(sheet).context(failed)?,
        Sheets::Xls(workbook) => workbook.merge_cells_by_sheet_name(sheet).context(failed)?,
        Sheets::Ods(_) => Vec::new(),
    };
    merged.retain(|cell| u64::from(cell.start.0) >= row);
    Ok(merged)
}

/// Gives each row of a merged cell its value.
pub(super) fn fill(cells: &mut Range<Data>, merged: &[Dimensions]) {
    let last_row = cells.end().unwrap_or_default().0;
    for Dimensions { start, end } in merged {
        let Some(value) = cells.get_value(*start).cloned() else { continue };
        for row in start.0..=end.0.min(last_row) {
            cells.set_value((row, start.1), value.clone());
        }
    }
}
