//! Entries for people: `export --format json` and `--format csv`, and short forms for reports.

use std::fs::File;
use std::io::{BufWriter, Write, stdout};
use std::path::Path;

use anyhow::Context as _;
use clap::ValueEnum;
use indicatif::{HumanCount, ProgressBar};
use serde::de::IgnoredAny;

use crate::output::TerminalSafe;
use crate::replacement::Replacement;
use starling_admin::dump::Entry;
use starling_admin::errors::WrongUsage;
use starling_admin::pages::{MAX_KEYS, Pages};
use starling_import::csv_export::{self, CsvRows};

/// The form of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ExportFormat {
    /// One JSON object per line, with values in base64
    Ndjson,
    /// A JSON array. Values appear as JSON or text where possible
    Json,
    /// A table with a row for each value, which `import` reads back
    Csv,
}

/// Exports the keys to a file or to stdout, and returns how many there were. The format is CSV if `rows` is given,
/// otherwise JSON. The file appears only when it is complete.
pub(super) async fn export(
    pages: Pages,
    rows: Option<&mut CsvRows>,
    path: Option<&Path>,
    may_overwrite: bool,
    bar: &ProgressBar,
) -> anyhow::Result<u64> {
    let Some(path) = path else { return write_all(pages, rows, TerminalSafe(stdout()), bar).await };
    let failed = || format!("can't write to {}", path.display());
    match path.metadata() {
        Ok(found) if !found.is_file() => {
            let pipe = File::options().write(true).open(path).with_context(failed)?;
            return write_all(pages, rows, TerminalSafe(pipe), bar).await;
        }
        Ok(found) if found.len() > 0 && !may_overwrite => {
            let why = format!("{} exists; --fresh overwrites it", path.display());
            return Err(WrongUsage(why).into());
        }
        _ => {}
    }
    let replacement = Replacement::begin(path).with_context(failed)?;
    let keys = write_all(pages, rows, replacement.writer()?, bar).await?;
    replacement.finish().with_context(failed)?;
    Ok(keys)
}

async fn write_all(
    mut pages: Pages,
    mut rows: Option<&mut CsvRows>,
    output: impl Write,
    bar: &ProgressBar,
) -> anyhow::Result<u64> {
    let (head, end) = if rows.is_some() {
        (format!("{}\n", csv_export::HEADER), "")
    } else {
        ("[".into(), "\n]\n")
    };
    let mut output = BufWriter::new(output);
    let mut text = Vec::from(head);
    let mut keys = 0;
    while let Some(page) = pages.next(MAX_KEYS).await? {
        for view in page.keys {
            let entry = readable(Entry::try_from(view)?)?;
            if let Some(rows) = &mut rows {
                rows.put(&mut text, &entry)?;
            } else {
                text.extend_from_slice(if keys == 0 { b"\n" } else { b",\n" });
                serde_json::to_writer(&mut text, &entry)?;
            }
            keys += 1;
        }
        output.write_all(&std::mem::take(&mut text)).context("can't write the export")?;
        bar.set_message(format!("{} keys", HumanCount(keys)));
    }
    let ended = output.write_all(end.as_bytes()).and_then(|()| output.flush());
    ended.context("can't write the export").map(|()| keys)
}

/// Replaces base64 values with JSON or text where possible.
pub(super) fn readable(mut entry: Entry) -> anyhow::Result<Entry> {
    entry.versions = entry.versions.into_iter().map(readable).collect::<anyhow::Result<_>>()?;
    let is_binary =
        |text: &str| text.chars().any(|it| it.is_control() && !it.is_ascii_whitespace());
    let text = entry.body()?.and_then(|body| String::from_utf8(body).ok());
    let Some(text) = text.filter(|text| !is_binary(text)) else { return Ok(entry) };
    // Recognize objects and arrays under any content type, because tools often mislabel JSON. Treat a scalar such as
    // `42` as JSON only if the content type says so.
    let has_json_type = entry.content_type.as_deref().is_some_and(|it| it.contains("json"));
    let may_be_json = has_json_type || text.trim_start().starts_with(['{', '[']);
    entry.value = None;
    match may_be_json && serde_json::from_str::<IgnoredAny>(&text).is_ok() {
        true => entry.json = Some(text),
        false => entry.text = Some(text),
    }
    Ok(entry)
}

/// Formats the start of a value as one line.
pub(super) fn shortened(value: &[u8]) -> String {
    const MOST_BYTES: usize = 200;
    if value.len() <= MOST_BYTES {
        return starling_admin::words::shown(value);
    }
    // Don't cut a character of UTF-8 in two.
    let end =
        (MOST_BYTES - 3..=MOST_BYTES).rfind(|at| value[*at] & 0xc0 != 0x80).unwrap_or(MOST_BYTES);
    format!("{}… ({} bytes)", starling_admin::words::shown(&value[..end]), value.len())
}

/// Formats a key's value or siblings as one line.
pub(super) fn in_short(entry: Option<&Entry>) -> String {
    let Some(entry) = entry else { return "(none)".into() };
    let one = |version: &Entry| {
        let mut line =
            version.body().ok().flatten().map_or_else(|| in_short(None), |body| shortened(&body));
        line.extend(version.expires.as_ref().map(|date| format!(" (expires {date})")));
        line
    };
    let all: Vec<String> = entry.all_versions().iter().map(one).collect();
    format!("{}{}", if all.len() > 1 { "siblings: " } else { "" }, all.join(" | "))
}
