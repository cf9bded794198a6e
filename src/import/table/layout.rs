//! Finds the rows and columns of a table that are data, and turns these rows into entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail, ensure};

use super::last_cells::LastCells;
use super::typed::{ColumnTypes, TableKind, TypedColumns};
use super::{Header, Row, Rows, footer, short, trim};
use crate::keying::Keying;
use crate::reading::{Entries, FoundEntry};
use crate::{About, counted};
use starling_admin::errors::WrongUsage;

const CHOOSE_SPACES: &str =
    "--spaces trim removes the spaces around all cells, and --spaces keep stores them";

/// The handling of spaces around cells. Without a choice they are kept, but refused in column names and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spaces {
    Keep,
    Trim,
}

/// The data of a table. All counts of rows leave out the header and the empty rows.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) header: Header,
    keying: Keying,
    expires_at: Option<usize>,
    all_rows: usize,
    /// The number of data rows. Any further rows are the footer.
    data_rows: usize,
    /// The fewest cells that a row may have.
    least_cells: usize,
    spaces: Option<Spaces>,
    typed: TypedColumns,
}

impl Layout {
    /// Scans the table to find its data. `rows` are all rows of the file.
    ///
    /// # Errors
    /// A row can't be read, the last rows may be a footer, or the names of the columns are unusable.
    pub(super) fn of(header: Header, rows: Rows, about: &About<'_>) -> anyhow::Result<Self> {
        header.check()?;
        let names = Vec::from_iter(&header.row.cells);
        let is_spaced = |name: &&&str| !trim(name).is_empty() && trim(name) != **name;
        if let Some(name) = names.iter().find(is_spaced).filter(|_| about.spaces.is_none()) {
            bail!("the column {name:?} has spaces around its name; {CHOOSE_SPACES}");
        }
        let mut all_rows = 0_usize;
        let mut last_cells = LastCells::default();
        let mut rows = header.below(rows).inspect(|row| {
            all_rows += 1;
            if let Ok(row) = row {
                last_cells.add(row);
            }
        });
        match about.footer_rows {
            None => footer::refuse(&header, rows)?,
            Some(_) => rows.try_for_each(|row| row.map(drop))?,
        }
        let footer_rows = about.footer_rows.unwrap_or_default();
        if footer_rows == 0 && !about.is_partial {
            last_cells.refuse_cut(names.len())?;
        }
        let data_rows = all_rows.checked_sub(footer_rows).ok_or_else(|| {
            let rows = counted(all_rows as u64, "row", "rows");
            WrongUsage(format!("--skip-footer is {footer_rows}, but the table has only {rows}"))
        })?;
        let last_named = names.iter().rposition(|name| !trim(name).is_empty());
        Ok(Self {
            keying: Keying::of(about)?,
            expires_at: about.expires.map(|name| header.position(name)).transpose()?,
            all_rows,
            data_rows,
            least_cells: last_named.filter(|_| !about.is_partial).map_or(0, |at| at + 1),
            spaces: about.spaces,
            typed: TypedColumns::default(),
            header,
        })
    }

    /// Names the rows that are left out above and below the table.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let footer_rows = self.all_rows - self.data_rows;
        let footer =
            format!("--skip-footer leaves out {}", counted(footer_rows as u64, "row", "rows"));
        self.header.note().into_iter().chain((footer_rows > 0).then_some(footer))
    }

    /// Gives columns their types. `rows` are all rows of the file.
    ///
    /// # Errors
    /// The errors of [`TypedColumns::of`].
    pub(super) fn set_types(
        &mut self,
        types: ColumnTypes<'_>,
        kind: TableKind,
        rows: Rows,
    ) -> anyhow::Result<()> {
        self.typed = TypedColumns::of(&self.header, types, kind, self.data(rows))?;
        Ok(())
    }

    /// Filters the file's rows to the data rows.
    pub(super) fn data(&self, rows: Rows) -> Rows {
        Box::new(self.header.below(rows).take(self.data_rows))
    }

    /// The name of the JSON field that stores a column; `None` if the column has no name. The row labels of pandas and
    /// R are stored in the field `""`.
    pub(super) fn field(&self, column: usize) -> Option<&str> {
        match self.header.row.cell(column) {
            "" => (self.header.row.unnamed_first() == Some(column)).then_some(""),
            _ => self.header.row.cells.get(column).map(|name| self.text(name)),
        }
    }

    fn text<'a>(&self, cell: &'a str) -> &'a str {
        if self.spaces == Some(Spaces::Trim) { trim(cell) } else { cell }
    }

    pub(super) fn entries(self: &Arc<Self>, rows: Rows) -> Entries {
        let layout = Arc::clone(self);
        Box::new(self.data(rows).enumerate().map(move |(number, row)| {
            let row = row?;
            let entry = layout.entry(&row).map_err(|error| {
                // For an earlier row, that option would also leave out the good rows below.
                if number == 0 || number + 1 < layout.data_rows {
                    return error;
                }
                let rest = layout.all_rows - number;
                anyhow!("{error}. If the table ends above it, use --skip-footer {rest}")
            });
            entry.with_context(|| row.place.to_string())
        }))
    }

    fn entry(&self, row: &Row) -> anyhow::Result<FoundEntry> {
        ensure!(
            row.cells.len() >= self.least_cells,
            "it has only {} of {} cells, so the file may be cut off; --partial accepts short rows",
            row.cells.len(),
            self.least_cells
        );
        // A joined file may bring its byte order mark.
        let cells = row.cells.as_slice().trim_start_matches('\u{feff}');
        ensure!(
            row.cells.len() == 1 || cells != self.header.row.cells.as_slice(),
            "it repeats the header; remove it, or import the joined files one by one"
        );
        let mut parts = Vec::new();
        for at in &self.header.keys_at {
            let part = self.text(row.cells.get(*at).unwrap_or_default());
            ensure!(!trim(part).is_empty(), "it has no key: give it one, or remove it");
            let is_settled = self.spaces.is_some() || trim(part) == part;
            ensure!(is_settled, "the key {:?} has spaces around it; {CHOOSE_SPACES}", short(part));
            parts.push(part.to_owned());
        }
        let expiry = self.expires_at.map_or("", |at| row.cell(at));
        self.keying.entry(parts, expiry, self.json(row)?, row.place)
    }

    fn json(&self, row: &Row) -> anyhow::Result<String> {
        let mut object = BTreeMap::new();
        for (at, cell) in row.cells.iter().enumerate() {
            match self.field(at) {
                None | Some("") if trim(cell).is_empty() => {}
                Some(name) => {
                    let value = self.typed.value(at, self.text(cell));
                    object.insert(name, value.map_err(|why| anyhow!("column {name:?}: {why}"))?);
                }
                None if at == self.header.row.cells.len() => bail!(
                    "{cell:?} stands in a column without a name: the row has more cells than the header. Quote \
                     cells that contain the separator; give R's write.table col.names = NA"
                ),
                None => bail!(
                    "{cell:?} stands in a column without a name: name the column, or remove it"
                ),
            }
        }
        Ok(serde_json::to_string(&object)?)
    }
}
