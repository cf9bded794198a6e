//! Formulas that a library has saved without computing them.

use anyhow::bail;
use calamine::{Data, DataType as _, Range};

use super::part_contains;

/// Whether an `.xlsx` file asks its reader to compute all formulas. XlsxWriter saves 0 as their results.
pub(super) fn are_uncomputed(file: &[u8]) -> bool {
    part_contains(file, "xl/workbook.xml", r#"fullCalcOnLoad="1""#)
}

/// `data` has the sorted numbers of the data rows.
pub(super) fn refuse_missing(
    formulas: &Range<String>,
    cells: &Range<Data>,
    data: &[u32],
    are_uncomputed: bool,
) -> anyhow::Result<()> {
    let is_missing = |it: &Data| it.is_empty() || (are_uncomputed && *it == Data::Float(0.0));
    let (top, left) = formulas.start().unwrap_or_default();
    for (row, column, formula) in formulas.used_cells() {
        let row = top + u32::try_from(row)?;
        let result = cells.get_value((row, left + u32::try_from(column)?));
        if result.is_none_or(is_missing) && data.binary_search(&row).is_ok() {
            bail!(
                "row {}: the formula ={formula} has no saved result; open the workbook in a spreadsheet, recalculate \
                 it, and save it",
                row + 1
            );
        }
    }
    Ok(())
}
