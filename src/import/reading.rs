//! Opens a file of any supported format, and reads its entries.

use std::path::Path;

use anyhow::{Context as _, ensure};
use tokio::sync::mpsc;

use super::check::Limits;
use super::form::{Form, TextForm};
use super::json;
use super::keying::Keying;
use super::options::About;
use super::place::Place;
use super::source::{Source, first_bytes};
use super::survey::Survey;
use super::table::separated::{ExportedTable, Table};
use super::table::workbook::Sheet;
use super::text::Text;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_admin::progress::Progress;

/// How many entries are read ahead.
const AHEAD: usize = 100;

const NEEDS_KEY: &str = "the file is a table: name the column with the keys: --key COLUMN";

/// An entry and its position in the file.
#[derive(Debug)]
pub struct FoundEntry {
    pub(super) entry: Entry,
    pub(super) place: Place,
    /// The entry's approximate size in a request.
    pub(super) sent_bytes: usize,
    /// The fields of a row or an object that make up its key, as they are written.
    pub(super) key_parts: Vec<String>,
    /// Another entry of its key is stored instead.
    pub(super) is_repeat: bool,
}

impl FoundEntry {
    pub(super) const fn new(entry: Entry, place: Place, sent_bytes: usize) -> Self {
        Self { entry, place, sent_bytes, key_parts: Vec::new(), is_repeat: false }
    }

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
        Self::new(entry, Place::Key(number), sent_bytes)
    }
}

/// The entries of a file in their order.
pub(super) type Entries = Box<dyn Iterator<Item = anyhow::Result<FoundEntry>> + Send>;

/// Reads a file from its start.
type Reader = Box<dyn Fn() -> anyhow::Result<Entries>>;

/// A file whose format is known.
pub(super) struct Opened {
    pub(super) keying: Keying,
    reader: Reader,
}

impl Opened {
    /// Opens a file, or stdin if there is no path.
    ///
    /// # Errors
    /// The format is unsupported, or the options don't fit it.
    pub(super) fn open(
        path: Option<&Path>,
        about: &About<'_>,
        progress: &Progress,
    ) -> anyhow::Result<Self> {
        let keying = Keying::of(about)?;
        let source = Source::open(path)?;
        let first = first_bytes(source.read()?)?;
        ensure!(
            path.is_some() || !source.is_empty()?,
            "stdin is empty: name the bucket, and then the file"
        );
        // DynamoDB exports an empty partition as an empty compressed file.
        if first.is_empty() && !source.is_empty()? && !about.keys.is_empty() {
            return Ok(Self { keying, reader: Box::new(|| Ok(Box::new(std::iter::empty()))) });
        }
        let reader = match Form::of(&first, about.encoding)? {
            Form::Workbook => open_workbook(&source, about, progress)?,
            Form::Text => {
                refuse(about.sheet.is_some(), "--sheet is for workbooks, and the file is not one")?;
                let text = Text::of(source, about.encoding)?;
                match TextForm::of(&first_bytes(text.read()?)?)? {
                    TextForm::Json => open_json(text, about)?,
                    TextForm::Table => open_table(&text, about, progress)?,
                }
            }
        };
        Ok(Self { keying, reader })
    }

    /// Includes the `{"next":…}` lines of an export.
    pub(super) fn entries_and_marks(&self) -> anyhow::Result<Entries> {
        (self.reader)()
    }

    pub(super) fn entries(&self) -> anyhow::Result<Entries> {
        let all = self.entries_and_marks()?;
        Ok(Box::new(all.filter(|found| !found.as_ref().is_ok_and(|it| it.entry.next.is_some()))))
    }

    /// Reads the entries on a separate thread, with a bounded read-ahead.
    pub(super) fn read(
        self,
        survey: Survey,
        limits: Limits,
    ) -> anyhow::Result<mpsc::Receiver<anyhow::Result<FoundEntry>>> {
        let (sender, receiver) = mpsc::channel(AHEAD);
        let entries = self.entries()?.enumerate().map(move |(number, found)| {
            let found = found?;
            ensure!(number < survey.entries, "the file has grown since it was checked");
            limits.check(&found.entry).with_context(|| found.place.to_string())?;
            Ok(FoundEntry { is_repeat: survey.repeats.contains(number), ..found })
        });
        std::thread::spawn(move || {
            for found in entries {
                let is_last = found.is_err();
                // Sending fails only if the import has ended already.
                if sender.blocking_send(found).is_err() || is_last {
                    break;
                }
            }
        });
        Ok(receiver)
    }
}

fn open_workbook(
    source: &Source,
    about: &About<'_>,
    progress: &Progress,
) -> anyhow::Result<Reader> {
    refuse(about.keys.is_empty(), NEEDS_KEY)?;
    refuse(!about.escapes.is_empty(), "--escape is for CSV, and the file is a workbook")?;
    let has_mark = about.types.decimal_mark.is_some();
    refuse(has_mark, "--decimal-mark is for text files, and the file is a workbook")?;
    let sheet = Sheet::open(source, about)?;
    for note in &sheet.notes {
        progress.note(note);
    }
    Ok(Box::new(move || Ok(sheet.entries())))
}

fn open_json(text: Text, about: &About<'_>) -> anyhow::Result<Reader> {
    refuse(about.footer_rows.is_some(), "--skip-footer is for tables, and the file is JSON")?;
    refuse(about.spaces.is_some(), "--spaces is for tables, and the file is JSON")?;
    refuse(!about.escapes.is_empty(), "--escape is for CSV, and the file is JSON")?;
    refuse(
        !about.types.numbers.is_empty() || !about.types.booleans.is_empty(),
        "--number and --boolean are for tables, and the file is JSON, which keeps its types",
    )?;
    let keying = Keying::of(about)?;
    Ok(Box::new(move || Ok(json::entries(text.read()?, keying.clone()))))
}

fn open_table(text: &Text, about: &About<'_>, progress: &Progress) -> anyhow::Result<Reader> {
    if let Some(export) = ExportedTable::recognise(text)? {
        refuse(!about.keys.is_empty(), json::HAS_KEYS)?;
        return Ok(Box::new(move || export.entries()));
    }
    refuse(about.keys.is_empty(), NEEDS_KEY)?;
    let table = Table::open(text, about)?;
    for note in table.notes() {
        progress.note(&note);
    }
    Ok(Box::new(move || table.entries()))
}

fn refuse(is_wrong: bool, why: &str) -> Result<(), WrongUsage> {
    if is_wrong { Err(WrongUsage(why.into())) } else { Ok(()) }
}
