//! Notices a text that may be cut off within its last cell. Many sound files lack a final line break too, so the cell
//! also has to be shorter than all above it, and that must be unlikely to be chance.

use anyhow::bail;

use super::{Row, short};

/// With fewer rows above it, a last cell is often the shortest by chance.
const MANY_ROWS: usize = 20;

#[derive(Default)]
pub(super) struct LastCells {
    ended_rows: usize,
    /// The length of the shortest last cell in those rows.
    shortest: Option<usize>,
    unended: Option<Row>,
}

impl LastCells {
    pub(super) fn add(&mut self, row: &Row) {
        if row.is_ended {
            let length = last_cell(row).len();
            self.shortest = Some(self.shortest.map_or(length, |it| it.min(length)));
            self.ended_rows += 1;
        } else {
            self.unended = Some(row.clone());
        }
    }

    /// A last row with fewer cells than `columns` has an error of its own.
    pub(super) fn refuse_cut(&self, columns: usize) -> anyhow::Result<()> {
        if let Some(row) = &self.unended
            && row.cells.len() >= columns
            && self.ended_rows >= MANY_ROWS
            && Some(last_cell(row).len()) < self.shortest
        {
            bail!(
                "{}: it has no line break, and its last cell, {:?}, is shorter than all above it, so the file may be \
                 cut off. If it is whole, end it with a line break, or add --partial",
                row.place,
                short(last_cell(row))
            );
        }
        Ok(())
    }
}

fn last_cell(row: &Row) -> &str {
    row.cells.iter().next_back().unwrap_or_default()
}
