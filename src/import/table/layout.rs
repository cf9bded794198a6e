//! Finds the rows and columns of a table that are data, and turns these rows into entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use anyhow::{Context as _, anyhow, bail};

use super::footer::{FooterVerdict, Profile};
use super::typed::{ColumnTypes, TableKind, TypedColumns};
use super::{Header, MAX_SEARCHED, Row, Rows, short, trim};
use crate::counted;
use crate::reading::{Entries, FoundEntry, KEY_SEPARATOR};
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;

/// The data of a table. All counts of rows leave out the header and the empty rows.
#[derive(Debug)]
pub(super) struct Layout {
    header: Header,
    all_rows: usize,
    /// The number of data rows. Any further rows are the footer.
    data_rows: usize,
    first_column: FirstColumn,
    typed: TypedColumns,
    notes: Vec<String>,
}

/// The contents of a column without a name that precedes the named columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstColumn {
    Empty,
    /// It only counts the rows, as pandas and R do by default. It is left out.
    RowNumbers(usize),
    /// It is stored in the field `""`.
    Data(usize),
}

/// The result of one pass over the rows.
struct RowSurvey<'a> {
    /// The profile of all rows before `last`.
    profile: Profile<'a>,
    /// The rows that may be a footer.
    last: VecDeque<Row>,
    rows: usize,
    /// The first row with a cell in the unnamed first column.
    first_filled: Option<usize>,
    /// The number of leading rows whose cell in the unnamed first column is the row's number. `numbered[0]` assumes
    /// that rows are numbered from 0, and `numbered[1]` from 1.
    numbered: [usize; 2],
}

impl Layout {
    /// Scans all rows to find the data. `footer_rows` is the number of trailing rows to skip; `None` detects the footer
    /// automatically.
    ///
    /// # Errors
    /// If a row can't be read, or two columns have the same name.
    pub(super) fn of(
        header: Header,
        rows: Rows,
        footer_rows: Option<usize>,
    ) -> anyhow::Result<Self> {
        let mut survey = RowSurvey::of(&header, rows)?;
        header.check()?;
        let mut notes = Vec::from_iter(header.note());
        let all_rows = survey.rows;
        let footer_rows = footer_rows.unwrap_or_else(|| survey.find_footer(&mut notes));
        let data_rows = all_rows.checked_sub(footer_rows).ok_or_else(|| {
            let rows = counted(all_rows as u64, "row", "rows");
            WrongUsage(format!("--skip-footer is {footer_rows}, but the table has only {rows}"))
        })?;
        let first_column = survey.first_column(&header, data_rows);
        notes.extend(first_column.note(&header).map(str::to_owned));
        Ok(Self {
            header,
            all_rows,
            data_rows,
            first_column,
            typed: TypedColumns::default(),
            notes,
        })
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
        let data = self.data(rows);
        self.typed = TypedColumns::of(&self.header, (types, kind), data, &mut self.notes)?;
        Ok(())
    }

    /// Describes the parts of the file that are left out, or may be misread.
    pub(super) fn notes(&self) -> &[String] {
        &self.notes
    }

    /// Filters the file's rows to the data rows.
    pub(super) fn data(&self, rows: Rows) -> Rows {
        Box::new(self.header.below(rows).take(self.data_rows))
    }

    /// The name of the JSON field that stores a column; `None` if the column is left out.
    pub(super) fn field(&self, column: usize) -> Option<&str> {
        let name = self.header.row.cells.get(column).map(str::trim);
        name.filter(|name| !name.is_empty() || self.first_column == FirstColumn::Data(column))
    }

    pub(super) fn entries(self: &Arc<Self>, rows: Rows) -> Entries {
        let layout = Arc::clone(self);
        Box::new(self.data(rows).enumerate().map(move |(number, row)| {
            let row = row?;
            let rest = layout.all_rows.saturating_sub(number);
            let entry = layout.entry(&row).map_err(|error| {
                if number == 0 || rest > MAX_SEARCHED {
                    return error;
                }
                anyhow!("{error}. If the table ends above it, use --skip-footer {rest}")
            });
            entry.with_context(|| row.place.to_string())
        }))
    }

    fn entry(&self, row: &Row) -> anyhow::Result<FoundEntry> {
        let mut object = BTreeMap::new();
        let mut is_trimmed = false;
        for (at, cell) in row.cells.iter().enumerate() {
            let trimmed = trim(cell);
            is_trimmed |= trimmed != cell;
            match self.field(at) {
                Some(name) => {
                    let value = self.typed.value(at, trimmed);
                    object.insert(name, value.map_err(|why| anyhow!("column {name:?}: {why}"))?);
                }
                None if trimmed.is_empty() || self.first_column == FirstColumn::RowNumbers(at) => {}
                None if at == self.header.row.cells.len() => bail!(
                    "{trimmed:?} stands in a column without a name: the row has more cells than the header. Quote \
                     cells that contain the separator; give R's write.table col.names = NA"
                ),
                None => bail!("{trimmed:?} stands in a column without a name"),
            }
        }
        let parts: Vec<&str> = self.header.keys_at.iter().map(|at| row.cell(*at)).collect();
        if parts.contains(&"") {
            bail!("it has no key");
        }
        let key = Some(parts.join(KEY_SEPARATOR));
        let json = serde_json::to_string(&object)?;
        // Double the size as an upper bound, because the request escapes each quote of the JSON with a backslash.
        let sent_bytes = 2 * json.len();
        let entry = Entry { key, json: Some(json), ..Entry::default() };
        Ok(FoundEntry { entry, place: row.place, sent_bytes, is_trimmed })
    }
}

impl FirstColumn {
    fn note(self, header: &Header) -> Option<&'static str> {
        match self {
            Self::RowNumbers(_) => {
                Some("the first column has no name and only numbers the rows: it is left out")
            }
            Self::Data(at) if !header.keys_at.contains(&at) => {
                Some("the first column has no name: it is stored in the field \"\"")
            }
            Self::Data(_) | Self::Empty => None,
        }
    }
}

impl<'a> RowSurvey<'a> {
    fn of(header: &'a Header, rows: Rows) -> anyhow::Result<Self> {
        let (profile, last) = (Profile::new(header), VecDeque::new());
        let mut survey = Self { profile, last, rows: 0, first_filled: None, numbered: [0; 2] };
        let unnamed = header.row.unnamed_first();
        for row in header.below(rows) {
            let row = row?;
            if let Some(cell) = unnamed.map(|at| row.cell(at)).filter(|cell| !cell.is_empty()) {
                survey.first_filled.get_or_insert(survey.rows);
                for (start, count) in survey.numbered.iter_mut().enumerate() {
                    let is_next = *count == survey.rows && cell == (start + *count).to_string();
                    *count += usize::from(is_next);
                }
            }
            survey.rows += 1;
            survey.last.push_back(row);
            if survey.last.len() > MAX_SEARCHED {
                survey.pass_row();
            }
        }
        Ok(survey)
    }

    /// Accepts the first footer candidate as a data row.
    fn pass_row(&mut self) {
        if let Some(row) = self.last.pop_front() {
            self.profile.add(&row);
        }
    }

    /// Returns the number of trailing rows that are certainly not data. Doubtful rows are imported, because losing a
    /// row is worse than storing an extra key.
    fn find_footer(&mut self, notes: &mut Vec<String>) -> usize {
        let mut has_warned = false;
        while let Some(row) = self.last.front() {
            let (place, text, rest) = (row.place, short(&row.names()), self.last.len());
            match self.profile.judge(self.last.iter()) {
                FooterVerdict::Footer => {
                    let rows = counted(rest as u64, "row", "rows");
                    notes.push(format!(
                        "the table ends above {place} ({text:?}): left out {rows} of totals or notes; \
                         --skip-footer 0 imports all rows"
                    ));
                    return rest;
                }
                FooterVerdict::Doubtful if !has_warned => {
                    has_warned = true;
                    notes.push(format!(
                        "{place} ({text:?}) may be a total or a note, and is read as data; \
                         --skip-footer {rest} ends the table above it"
                    ));
                }
                FooterVerdict::Doubtful | FooterVerdict::Data => {}
            }
            self.pass_row();
        }
        0
    }

    fn first_column(&self, header: &Header, data_rows: usize) -> FirstColumn {
        let is_filled = self.first_filled.is_some_and(|row| row < data_rows);
        let is_numbered = self.numbered.iter().any(|count| *count >= data_rows);
        match header.row.unnamed_first().filter(|_| is_filled) {
            None => FirstColumn::Empty,
            Some(at) if is_numbered && !header.keys_at.contains(&at) => FirstColumn::RowNumbers(at),
            Some(at) => FirstColumn::Data(at),
        }
    }
}
