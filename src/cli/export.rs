//! `starling export`.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Seek, SeekFrom, Write, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use indicatif::{HumanBytes, HumanCount, ProgressBar, ProgressStyle};
use tokio::time::Instant;

use super::exit::Outcome;
use super::level;
use super::readable::{self, ExportFormat};
use super::replacement::Replacement;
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

/// No export without keys is longer than this.
const EMPTY_EXPORT_BYTES: u64 = 64;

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
    /// The format of the file [default: ndjson]
    #[arg(long, value_enum)]
    format: Option<ExportFormat>,
    /// With `--format csv`: escape no cell. Otherwise, cells that a spreadsheet could run as formulas get a leading apostrophe
    #[arg(long)]
    raw: bool,
    /// Overwrite the file, instead of continuing an interrupted export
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
    /// `None` before the first mark.
    marked: Option<Instant>,
}

pub(super) async fn run(args: ExportArgs) -> anyhow::Result<Outcome> {
    let format = args.format()?;
    let client = args.node.client()?;
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let keys = || {
        let all = Pages::new(client.clone(), &args.bucket, args.consistency);
        all.unrepaired().with("prefix", args.prefix.as_deref())
    };
    let has_content = |path: &&Path| path.metadata().is_ok_and(|it| it.len() > EMPTY_EXPORT_BYTES);
    let replaced = path.filter(|_| args.fresh).filter(has_content);
    if let Some(path) = replaced {
        refuse_emptying(path, keys()).await?;
    }
    let pages = keys().with("values", Some("true".as_ref()));
    let bar = ProgressBar::new_spinner();
    bar.set_style(ProgressStyle::with_template("{spinner} {msg}").expect("a valid template"));
    let written = match replaced {
        _ if format != ExportFormat::Ndjson => write_readable(&args, path, pages, &bar).await,
        Some(path) => replace(path, pages, &bar).await,
        None => write_resumable(path, args.fresh, pages, &bar).await,
    };
    bar.finish_and_clear();
    tell!("starling: exported {}", written?);
    Ok(Outcome::Done)
}

impl ExportArgs {
    fn format(&self) -> Result<ExportFormat, WrongUsage> {
        let extension =
            self.file.as_deref().and_then(Path::extension).map(OsStr::to_ascii_lowercase);
        let why = match (self.format, extension.as_deref().and_then(OsStr::to_str)) {
            (format, _) if self.raw && format != Some(ExportFormat::Csv) => {
                "--raw is for --format csv; no other format escapes cells"
            }
            (None, Some("csv" | "tsv" | "xlsx")) => {
                "the file's name does not choose its format: add --format csv"
            }
            (None, Some("gz" | "zst")) => {
                "an export is not compressed: leave out the file, and pipe it into gzip or zstd"
            }
            (format, _) => return Ok(format.unwrap_or(ExportFormat::Ndjson)),
        };
        Err(WrongUsage(why.into()))
    }
}

/// Returns a description of the exported keys, as the next two functions do.
async fn write_readable(
    args: &ExportArgs,
    path: Option<&Path>,
    pages: Pages,
    bar: &ProgressBar,
) -> anyhow::Result<String> {
    let mut rows = (args.format == Some(ExportFormat::Csv)).then(|| CsvRows::new(args.raw));
    let keys = readable::export(pages, rows.as_mut(), path, args.fresh, bar).await?;
    for note in rows.iter().flat_map(CsvRows::notes) {
        bar.suspend(|| tell!("starling: {note}"));
    }
    Ok(describe_keys(keys))
}

async fn replace(path: &Path, pages: Pages, bar: &ProgressBar) -> anyhow::Result<String> {
    let failed = || format!("can't write to {}", path.display());
    let replacement = Replacement::begin(path).with_context(failed)?;
    let mut output = Output::new(Box::new(replacement.writer()?), None);
    write_all(pages, &mut output, bar).await?;
    replacement.finish().with_context(failed)?;
    Ok(output.describe())
}

async fn write_resumable(
    path: Option<&Path>,
    is_fresh: bool,
    pages: Pages,
    bar: &ProgressBar,
) -> anyhow::Result<String> {
    let (mut output, next) = output_for(path, is_fresh)?;
    if next.is_none() {
        write_all(pages, &mut output, bar).await?;
        return Ok(output.describe());
    }
    tell!("starling: resuming the interrupted export");
    let written = write_all(pages.from(next), &mut output, bar).await;
    written.context("to begin again, or if the file has the export of other keys, add --fresh")?;
    Ok(format!("{}, in addition to those of the earlier run", output.describe()))
}

/// A mistyped bucket or prefix must not replace a good export with an empty one.
async fn refuse_emptying(path: &Path, keys: Pages) -> anyhow::Result<()> {
    ensure!(
        keys.has_keys().await?,
        "there are no keys to export, so {} stays as it is. Check the bucket's name and --prefix, or delete that file",
        path.display()
    );
    Ok(())
}

/// Opens the output. Also returns the cursor from which an interrupted export goes on.
fn output_for(path: Option<&Path>, is_fresh: bool) -> anyhow::Result<(Output, Option<String>)> {
    let Some(path) = path else {
        return Ok((Output::new(Box::new(TerminalSafe(stdout())), None), None));
    };
    let failed = || format!("can't write to {}", path.display());
    // An export to a pipe, such as `>(gzip > FILE)`, can't be resumed.
    if path.metadata().is_ok_and(|found| !found.is_file()) {
        let file = File::options().write(true).open(path).with_context(failed)?;
        return Ok((Output::new(Box::new(TerminalSafe(file)), None), None));
    }
    let ExportFile { file, next, end } = open(path, is_fresh).with_context(failed)?;
    let whole = format!("{} has a whole export already; --fresh overwrites it", path.display());
    ensure!(next != Some(None), WrongUsage(whole));
    private::restrict(&file, path, &terminal::progress()).with_context(failed)?;
    let copy = file.try_clone().context("can't open the file twice")?;
    Ok((Output::new(Box::new(file), Some((copy, end))), next.flatten()))
}

fn describe_keys(keys: u64) -> String {
    format!("{} {}", HumanCount(keys), if keys == 1 { "key" } else { "keys" })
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
        Self { writer, file, end, keys: 0, bytes: 0, unmarked_bytes: 0, marked: None }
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
        // The first page gets a mark, because only a file with a mark can be resumed.
        self.unmarked_bytes >= MARK_EVERY_BYTES
            || self.marked.is_none_or(|marked| marked.elapsed() >= MARK_EVERY)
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
        self.unmarked_bytes = 0;
        self.marked = Some(Instant::now());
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
        format!("{}, {}", describe_keys(self.keys), HumanBytes(self.bytes))
    }
}

/// The cursor in a line, if the line is a mark. The cursor is `None` at the end of the export.
fn mark_in(line: &[u8]) -> Option<Option<String>> {
    let next = serde_json::from_slice::<Entry>(line).ok()?.next?;
    (next.is_none() || line.ends_with(b"\n")).then_some(next)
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
    let mut next = None;
    let mut end = 0;
    if is_fresh {
        return Ok(ExportFile { file, next, end });
    }
    let mut reader = BufReader::new(&file);
    let mut at = 0;
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = reader.read_until(b'\n', &mut line)?;
        if read == 0 {
            break;
        }
        at += read as u64;
        if let Some(cursor) = mark_in(&line) {
            next = Some(cursor);
            end = at;
        }
    }
    // Keys without a mark may be a part that somebody has taken from an export.
    let why = "it exists, and is not an interrupted export; name another file, or overwrite it with --fresh";
    ensure!(next.is_some() || at == 0, WrongUsage(why.into()));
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
            key,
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
        fs::write(&path, format!("{key}{mark}{key}{}", end.trim())).expect("written");
        assert_eq!(open(&path, false).expect("an export").next, Some(None));
        assert_eq!(open(&path, true).expect("anew").end, 0);
    }
}
