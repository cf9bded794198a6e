//! Merged cells. The file has their value only in their first part.

use std::io::Cursor;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use calamine::{Data, Dimensions, Range, Sheets};

use super::part_contains;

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

/// Fails for an `.ods` file with merged cells.
pub(super) fn refuse_unreported(file: &[u8]) -> anyhow::Result<()> {
    ensure!(
        !part_contains(file, "content.xml", "covered-table-cell"),
        "the workbook has merged cells, which are not read from .ods files. Save it as .xlsx, or store only the first \
         part of each with --plain-numbers"
    );
    Ok(())
}

/// Fails for a row of `data` whose only value is merged over several columns.
pub(super) fn refuse_headings(
    merged: &[Dimensions],
    data: &[u32],
    cells: &Range<Data>,
) -> anyhow::Result<()> {
    let (top, _) = cells.start().unwrap_or_default();
    for Dimensions { start, .. } in merged.iter().filter(|it| it.start.1 < it.end.1) {
        let values =
            || cells[(start.0 - top) as usize].iter().filter(|it| **it != Data::Empty).count();
        ensure!(
            data.binary_search(&start.0).is_err() || values() > 1,
            "row {}: its key is merged with other columns, as a heading is: remove the row, or split the cell",
            start.0 + 1
        );
    }
    Ok(())
}

/// The first columns of merged cells. A note that is merged across a table is recognised by its empty columns.
pub(super) fn first_columns(merged: &[Dimensions]) -> Vec<Dimensions> {
    merged.iter().map(|it| Dimensions { start: it.start, end: (it.end.0, it.start.1) }).collect()
}

/// Gives each part of a merged cell its value.
pub(super) fn fill(cells: &mut Range<Data>, merged: &[Dimensions]) {
    let (last_row, last_column) = cells.end().unwrap_or_default();
    for Dimensions { start, end } in merged {
        let Some(value) = cells.get_value(*start).cloned() else { continue };
        for row in start.0..=end.0.min(last_row) {
            for column in start.1..=end.1.min(last_column) {
                cells.set_value((row, column), value.clone());
            }
        }
    }
}
