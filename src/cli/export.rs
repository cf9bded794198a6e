//! `starling export`.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Seek, SeekFrom, Write, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use tokio::time::Instant;

use super::exit::Outcome;
use super::level;
use super::readable::{self, ExportFormat};
use super::terminal;
use crate::client::NodeArgs;
use crate::output::{TerminalSafe, tell};
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_admin::pages::{MAX_KEYS, Pages};
use starling_admin::private;
use starling_import::csv_export::CsvRows;
use starling_types::{Bucket, Level};

/// After this many bytes or this much time, the file is synced and gets a *mark*: a line with the cursor to resume
/// from.
const MARK_EVERY_BYTES: u64 = 16 << 20;
const MARK_EVERY: Duration = Duration::from_secs(2);

/// Writes the keys of a bucket with their values and siblings, one JSON object per line, for `starling import`. An
/// interrupted export resumes when it is run again with the same file. `--format json` and `--format csv` are
/// human-readable.
#[derive(Args, Debug)]
pub(super) struct ExportArgs {
    /// The bucket
    bucket: Bucket,
    /// The file to write, which only its owner can read; `-` or nothing: stdout
    file: Option<PathBuf>,
    /// Only keys that begin with this
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
    /// The format of the file
    #[arg(long, value_enum, default_value_t = ExportFormat::Ndjson)]
    format: ExportFormat,
    /// With `--format csv`: escape no cell. Otherwise, cells that a spreadsheet could run as formulas get a leading apostrophe
    #[arg(long)]
    raw: bool,
    /// Start again, even if the file already has a part of the export
    #[arg(long)]
    fresh: bool,
    /// How many replicas must answer
    #[arg(long, value_name = "LEVEL", value_parser = level::of_reads())]
    consistency: Option<Level>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Where an export goes.
struct Output {
    writer: BufWriter<Box<dyn Write>>,
    /// A second handle of the file, for fsync.
    file: Option<File>,
    /// The length to truncate the file to, just before the first write.
    end: Option<u64>,
    keys: u64,
    bytes: u64,
    unmarked_bytes: u64,
    marked: Instant,
}

pub(super) async fn run(args: ExportArgs) -> anyhow::Result<Outcome> {
    if args.raw && args.format != ExportFormat::Csv {
        return Err(
            WrongUsage("--raw is for --format csv; no other format escapes cells".into()).into()
        );
    }
    let client = args.node.client()?;
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let pages = Pages::new(client, &args.bucket, args.consistency)
        .unrepaired()
        .with("prefix", args.prefix.as_deref())
        .with("values", Some("true".as_ref()));
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {msg}").expect("a valid template"));
    if args.format != ExportFormat::Ndjson {
        let mut rows = (args.format == ExportFormat::Csv).then(|| CsvRows::new(args.raw));
        let written = readable::export(pages, rows.as_mut(), (path, args.fresh), &bar).await;
        bar.finish_and_clear();
        let keys = written?;
        for note in rows.iter().flat_map(CsvRows::notes) {
            tell!("starling: {note}");
        }
        tell!("starling: exported {} keys", HumanCount(keys));
        return Ok(Outcome::Done);
    }
    let (mut output, next) = match path {
        None => (Output::new(Box::new(TerminalSafe(stdout())), None), None),
        // An export to a pipe, such as `>(gzip > FILE)`, can't be resumed.
        Some(path) if path.metadata().is_ok_and(|found| !found.is_file()) => {
            let file = File::options().write(true).open(path);
            let file = file.with_context(|| format!("can't write to {}", path.display()))?;
            (Output::new(Box::new(TerminalSafe(file)), None), None)
        }
        Some(path) => {
            let reading = || format!("can't go on with {}", path.display());
            let ExportFile { file, next, end } = open(path, args.fresh).with_context(reading)?;
            if next == Some(None) {
                let path = path.display();
                let why = format!("{path} has a whole export already; --fresh writes it again");
                return Err(WrongUsage(why).into());
            }
            private::restrict(&file, path, &terminal::progress()).with_context(reading)?;
            let copy = file.try_clone().context("can't open the file twice")?;
            (Output::new(Box::new(file), Some((copy, end))), next.flatten())
        }
    };
    if next.is_some() {
        tell!("starling: resuming the interrupted export");
    }
    let written = write_all(pages.from(next), &mut output, &bar).await;
    bar.finish_and_clear();
    written?;
    tell!("starling: exported {}", output.describe());
    Ok(Outcome::Done)
}

async fn write_all(mut pages: Pages, output: &mut Output, bar: &ProgressBar) -> anyhow::Result<()> {
    let mut next = None;
    loop {
        let page = match pages.next(MAX_KEYS).await {
            Ok(Some(page)) => page,
            Ok(None) => return Ok(()),
            Err(error) => {
                // Write a mark, so that the next run resumes after these lines.
                if output.unmarked_bytes > 0 {
                    output.mark(next)?;
                }
                return Err(error);
            }
        };
        output.begin()?;
        for view in page.keys {
            output.write(&Entry::try_from(view)?)?;
            output.keys += 1;
        }
        if page.next.is_none() || output.is_mark_due() {
            output.mark(page.next.clone())?;
        }
        next = page.next;
        bar.set_message(output.describe());
        bar.tick();
    }
}

impl Output {
    /// `file` is a second handle of the writer's file, and the length to keep.
    fn new(writer: Box<dyn Write>, file: Option<(File, u64)>) -> Self {
        let writer = BufWriter::with_capacity(1 << 20, writer);
        let (file, end) = file.unzip();
        Self { writer, file, end, keys: 0, bytes: 0, unmarked_bytes: 0, marked: Instant::now() }
    }

    /// Truncates the file after its last mark.
    fn begin(&mut self) -> anyhow::Result<()> {
        if let (Some(file), Some(end)) = (&mut self.file, self.end.take()) {
            file.set_len(end).context("can't truncate the file after its last mark")?;
            // Both handles share one file offset.
            file.seek(SeekFrom::Start(end)).context("can't go to the end of the file")?;
        }
        Ok(())
    }

    fn is_mark_due(&self) -> bool {
        self.unmarked_bytes >= MARK_EVERY_BYTES || self.marked.elapsed() >= MARK_EVERY
    }

    fn write(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let mut line = serde_json::to_vec(entry)?;
        line.push(b'\n');
        self.writer.write_all(&line).context("can't write the export")?;
        self.bytes += line.len() as u64;
        self.unmarked_bytes += line.len() as u64;
        Ok(())
    }

    /// Syncs all lines, and then writes a mark.
    fn mark(&mut self, next: Option<String>) -> anyhow::Result<()> {
        self.sync()?;
        self.write(&Entry { next: Some(next), ..Entry::default() })?;
        (self.unmarked_bytes, self.marked) = (0, Instant::now());
        self.sync()
    }

    fn sync(&mut self) -> anyhow::Result<()> {
        self.writer.flush().context("can't write the export")?;
        if let Some(file) = &self.file {
            file.sync_data().context("can't make the export durable")?;
        }
        Ok(())
    }

    fn describe(&self) -> String {
        format!("{} keys, {}", HumanCount(self.keys), HumanBytes(self.bytes))
    }
}

/// The kind of a line in an existing file.
enum Line {
    /// The cursor to resume from; `None` if the export is complete.
    Mark(Option<String>),
    /// A key, or the beginning of a line that was cut off.
    Exported,
    /// Something else: the file must not be overwritten.
    Foreign,
}

impl Line {
    fn of(line: &[u8]) -> Self {
        let begins = [&b"{\"key"[..], b"{\"next"];
        let is_begun =
            || begins.iter().any(|begin| line.starts_with(begin) || begin.starts_with(line));
        let is_whole = line.ends_with(b"\n");
        match serde_json::from_slice::<Entry>(line) {
            Ok(Entry { next: Some(next), .. }) if is_whole => Self::Mark(next),
            Ok(entry) if entry.next.is_some() || entry.is_exported() => Self::Exported,
            Err(error) if error.is_eof() && !is_whole && is_begun() => Self::Exported,
            _ => Self::Foreign,
        }
    }
}

/// An existing file to resume.
struct ExportFile {
    file: File,
    /// The cursor of the last mark, if there is a mark.
    next: Option<Option<String>>,
    /// The file offset just after the last mark.
    end: u64,
}

/// Opens a file without changing its contents.
fn open(path: &Path, is_fresh: bool) -> anyhow::Result<ExportFile> {
    let file = private::file_options().read(true).truncate(false).open(path)?;
    let (mut next, mut end) = (None, 0);
    if is_fresh {
        return Ok(ExportFile { file, next, end });
    }
    let (mut reader, mut at, mut line) = (BufReader::new(&file), 0, Vec::new());
    loop {
        line.clear();
        let read = reader.read_until(b'\n', &mut line)?;
        if read == 0 {
            break;
        }
        at += read as u64;
        match Line::of(&line) {
            Line::Mark(cursor) => (next, end) = (Some(cursor), at),
            Line::Foreign if end == 0 => {
                let why = "it is not an export; name another file, or overwrite it with --fresh";
                return Err(WrongUsage(why.into()).into());
            }
            Line::Exported | Line::Foreign => {}
        }
    }
    Ok(ExportFile { file, next, end })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_export_resumes_after_its_last_mark() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("export");
        let key = "{\"key\":\"a\",\"modified\":\"2026-12-19T10:00:00Z\",\"value\":\"\"}\n";
        let mark = "{\"next\":\"abc\"}\n";
        let end = "{\"next\":null}\n";
        for (written, kept, next) in [
            (String::new(), String::new(), None),
            (key.to_owned(), String::new(), None),
            (
                format!("{key}{mark}{key}{{\"ke"),
                format!("{key}{mark}"),
                Some(Some("abc".to_owned())),
            ),
            (
                format!("{key}{mark}{key}{{\"next\":nu"),
                format!("{key}{mark}"),
                Some(Some("abc".into())),
            ),
            (format!("{key}{mark}{key}{end}"), format!("{key}{mark}{key}{end}"), Some(None)),
        ] {
            fs::write(&path, &written).expect("written");
            let found = open(&path, false).expect("an export");
            assert_eq!(found.next, next, "{written}");
            assert_eq!(fs::read_to_string(&path).expect("readable"), written, "not begun");
            let copy = found.file.try_clone().expect("open");
            let mut output = Output::new(Box::new(found.file), Some((copy, found.end)));
            output.begin().expect("cut");
            output.mark(None).expect("written");
            assert_eq!(fs::read_to_string(&path).expect("readable"), format!("{kept}{end}"));
        }
        for other in [
            "my notes\n",
            "my notes",
            "{\"key\": \"x\"}",
            "{\"key\":\"a\",\"text\":\"by hand\"}\n",
            "{\"a\": 1}",
        ] {
            fs::write(&path, other).expect("written");
            assert!(open(&path, false).is_err(), "{other}");
            assert_eq!(fs::read_to_string(&path).expect("readable"), other);
        }
        assert_eq!(open(&path, true).expect("anew").end, 0);
    }
}
