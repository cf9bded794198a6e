//! Opens a file of any supported format, checks it, and reads its entries.

use std::path::Path;

use anyhow::{Context as _, ensure};
use encoding_rs::Encoding;
use tokio::sync::{mpsc, oneshot};

use super::check::Limits;
use super::form::{Form, LOOKED_AT_BYTES, TextForm};
use super::json;
use super::place::Place;
use super::source::{self, Source, peek};
use super::table::backslashes::Escape;
use super::table::separated::{ExportedTable, Table};
use super::table::typed::ColumnTypes;
use super::table::workbook::Sheet;
use super::tally::Tally;
use super::text::Text;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_admin::progress::Progress;

/// Joins the parts of a key that is built from several columns or fields.
pub(super) const KEY_SEPARATOR: &str = "/";

/// How many entries are read ahead.
const AHEAD: usize = 100;

/// An entry and its position in the file.
#[derive(Debug)]
pub struct FoundEntry {
    pub(super) entry: Entry,
    pub(super) place: Place,
    /// The entry's approximate size in a request.
    pub(super) sent_bytes: usize,
    /// Spaces around its cells were removed.
    pub(super) is_trimmed: bool,
}

impl FoundEntry {
    /// At least the size of all its versions. A request has only one of them.
    pub fn memory_bytes(&self) -> usize {
        self.sent_bytes * self.entry.all_versions().len()
    }

    /// Wraps a key from a backup. `number` is its position in the bucket.
    pub fn of_backup(entry: Entry, number: u64) -> Self {
        // The fields of an operation with their names, its idempotency key and its date.
        const FIXED_BYTES: usize = 320;
        // JSON takes up to six bytes for a control character.
        let quoted = |text: &String| {
            let is_escaped = |byte: &u8| matches!(byte, ..b' ' | b'"' | b'\\');
            text.len() + 5 * text.bytes().filter(is_escaped).count() + 3
        };
        let key_bytes: usize = entry.key.iter().chain(&entry.key64).map(quoted).sum();
        let bytes = |version: &Entry| {
            let meta = version.meta.iter().flat_map(|(name, text)| [name, text]);
            let texts = meta.chain(&version.content_type).chain(&version.content_encoding);
            let value_bytes = version.value.as_ref().map_or(0, String::len);
            FIXED_BYTES + key_bytes + texts.map(quoted).sum::<usize>() + value_bytes
        };
        let sent_bytes = entry.all_versions().iter().map(bytes).max().unwrap_or_default();
        Self { entry, place: Place::Key(number), sent_bytes, is_trimmed: false }
    }
}

/// The entries of a file in their order.
pub(super) type Entries = Box<dyn Iterator<Item = anyhow::Result<FoundEntry>> + Send>;

/// The user's options for reading a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct About<'a> {
    /// The columns or fields that make up the key.
    pub keys: &'a [String],
    pub types: ColumnTypes<'a>,
    pub sheet: Option<&'a str>,
    pub encoding: Option<&'static Encoding>,
    pub escape: Option<Escape>,
}

/// A file whose format is known.
pub(super) enum Opened {
    /// A file that can be read repeatedly.
    File(Box<dyn Fn() -> anyhow::Result<Entries>>),
    /// Lines that can be read only once. Each is checked as it is read.
    Stream(Entries),
}

/// A file that is being read.
pub(super) struct FileReading {
    pub(super) found: mpsc::Receiver<anyhow::Result<FoundEntry>>,
    /// The file's statistics. Not sent if the file could not be read to its end.
    pub(super) tally: oneshot::Receiver<Tally>,
}

impl Opened {
    /// Opens a file, or stdin if there is no path. `footer_rows` is the number of trailing table rows to skip.
    ///
    /// Piped input is copied to a temporary file, so that it can be read twice. A piped export is streamed instead,
    /// because it may be larger than the disk.
    ///
    /// # Errors
    /// The format is unsupported, or the options don't fit it.
    pub(super) fn open(
        path: Option<&Path>,
        about: About<'_>,
        footer_rows: Option<usize>,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        let tell = |notes: &[String]| {
            for note in notes {
                progress.note(note);
            }
        };
        let source = match path.map(Source::open).transpose()?.flatten() {
            Some(source) => source,
            None => {
                let (first, input) = peek(source::stream(path)?, 1)?;
                if about.keys.is_empty() && matches!(&first[..], b"{" | b"") {
                    return Ok(Self::Stream(json::entries(input, &[])));
                }
                Source::copy_of(input)?
            }
        };
        let (first, _) = peek(source.read()?, LOOKED_AT_BYTES)?;
        if Form::of(&first)? == Form::Workbook {
            let why = "--escape is for CSV, and the file is a workbook";
            ensure!(about.escape.is_none(), WrongUsage(why.into()));
            let sheet =
                Sheet::open(&source, about.sheet, columns(about)?, about.types, footer_rows)?;
            tell(&sheet.notes);
            return Ok(Self::File(Box::new(move || Ok(sheet.entries()))));
        }
        if about.sheet.is_some() {
            return Err(
                WrongUsage("--sheet is for workbooks, and the file is not one".into()).into()
            );
        }
        let text = Text::of(source, about.encoding)?;
        tell(text.remark.as_slice());
        let (first, _) = peek(text.read()?, LOOKED_AT_BYTES)?;
        Ok(Self::File(match TextForm::of(&first)? {
            TextForm::Json if footer_rows.is_some() => {
                return Err(
                    WrongUsage("--skip-footer is for tables, and the file is JSON".into()).into()
                );
            }
            TextForm::Json if !about.types.flags().is_empty() => {
                let why = "--number and --boolean are for tables, and the file is JSON, which keeps its types";
                return Err(WrongUsage(why.into()).into());
            }
            TextForm::Json if about.escape.is_some() => {
                return Err(WrongUsage("--escape is for CSV, and the file is JSON".into()).into());
            }
            TextForm::Json => {
                let keys = about.keys.to_vec();
                Box::new(move || Ok(json::entries(text.read()?, &keys)))
            }
            TextForm::Table => match ExportedTable::recognise(&text)? {
                Some(export) if about.keys.is_empty() => Box::new(move || export.entries()),
                export => {
                    if export.is_some() {
                        progress.note("the file is an export: --key stores each row as a JSON object; without --key, \
                             the exported values are stored"
                        );
                    }
                    let table = Table::open(
                        &text,
                        columns(about)?,
                        about.types,
                        footer_rows,
                        about.escape,
                    )?;
                    tell(&table.notes);
                    Box::new(move || table.entries())
                }
            },
        }))
    }

    /// Checks all entries, and counts them. Returns `None` if they can be read only once.
    ///
    /// # Errors
    /// Names the position of an entry that can't be imported.
    pub(super) fn check(&self, limits: &Limits) -> anyhow::Result<Option<u64>> {
        let Self::File(read) = self else { return Ok(None) };
        let mut count = 0;
        for found in read()? {
            let found = found?;
            if found.entry.next.is_none() {
                limits.check(&found.entry).with_context(|| found.place.to_string())?;
                count += 1;
            }
        }
        Ok(Some(count))
    }

    /// Reads the entries on a separate thread, with a bounded read-ahead.
    pub(super) fn read(self, limits: Limits) -> anyhow::Result<FileReading> {
        let (sender, found) = mpsc::channel(AHEAD);
        let (ended, tally) = oneshot::channel();
        let entries = match self {
            Self::File(read) => read()?,
            Self::Stream(entries) => entries,
        };
        std::thread::spawn(move || {
            let send = |found| sender.blocking_send(found).is_ok();
            // Sending fails only if the import has ended already.
            match send_all(entries, &limits, |found| send(Ok(found))) {
                Ok(tally) => drop(ended.send(tally)),
                Err(error) => drop(send(Err(error))),
            }
        });
        Ok(FileReading { found, tally })
    }
}

/// Passes entries to `take` until it returns false.
fn send_all(
    entries: Entries,
    limits: &Limits,
    mut take: impl FnMut(FoundEntry) -> bool,
) -> anyhow::Result<Tally> {
    let mut tally = Tally::default();
    for found in entries {
        let found = found?;
        if found.entry.next.is_none() {
            limits.check(&found.entry).with_context(|| found.place.to_string())?;
        }
        if tally.add(&found)? && !take(found) {
            break;
        }
    }
    Ok(tally)
}

/// The key columns, which every table import needs.
fn columns(about: About<'_>) -> Result<&[String], WrongUsage> {
    let why = "the file is a table: name the column with the keys: --key COLUMN";
    if about.keys.is_empty() { Err(WrongUsage(why.into())) } else { Ok(about.keys) }
}
