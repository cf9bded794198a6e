//! `starling import`.

mod batches;
mod check;
mod cluster;
mod destination;
mod form;
mod json;
mod newer;
mod place;
mod present;
mod progress;
mod reading;
mod source;
mod table;
mod tally;
mod text;
mod write;
mod writer;
mod yielding;

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use clap::Args;
use encoding_rs::Encoding;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::Instant;

pub(super) use self::batches::MAX_BYTES as BATCH_BYTES;
pub(super) use self::check::Limits;
pub(super) use self::cluster::Cluster;
use self::destination::Stopped;
pub(super) use self::destination::{Destination, WrittenBatch};
use self::place::Place;
pub(crate) use self::present::Replacing;
use self::progress::{Progress, Target};
pub(super) use self::reading::FoundEntry;
use self::reading::{About, FileReading, Opened};
use self::table::backslashes::Escape;
use self::table::numbers::DecimalMark;
use self::table::typed::ColumnTypes;
pub(super) use self::tally::counted;
pub(crate) use self::yielding::Yielding;
use super::bucket_drop::last_drop;
use super::client::{Client, NodeArgs};
use super::exit::{Outcome, WrongUsage};
use super::level;
use super::pages::Pages;
use super::site;
use crate::output::tell;
use starling_types::{Bucket, Level};

/// Writes the keys of a file into a bucket: an export of Starling (in any format), Consul or etcd, or with `--key` a table
/// (CSV, Excel) or JSON objects, also of MongoDB and DynamoDB. Files may be compressed. Existing values of these keys
/// are replaced. An import that was interrupted continues when it is started again.
#[derive(Args, Debug)]
pub(super) struct ImportArgs {
    /// The bucket
    bucket: Bucket,
    /// The file; `-` or nothing: stdin
    file: Option<PathBuf>,
    /// The column of a table, or the field of JSON objects, that has the keys. Each row or object becomes a JSON value.
    /// Repeat the flag to join several columns into one key, with slashes. `--key ''` selects a first column without a name
    #[arg(long, value_name = "NAME")]
    key: Vec<String>,
    /// A column of a table to store as numbers instead of text. Empty cells become null. Repeat the flag for more columns
    #[arg(long, value_name = "COLUMN", requires = "key")]
    number: Vec<String>,
    /// A column to store as booleans: true or false, yes or no, 1 or 0. Empty cells become null. Can be repeated
    #[arg(long, value_name = "COLUMN", requires = "key")]
    boolean: Vec<String>,
    /// Whether numbers are written as 1,234.5 or as 1.234,5. Needed only if the cells don't show it
    #[arg(long, value_name = "MARK", requires = "number")]
    decimal_mark: Option<DecimalMark>,
    /// The sheet of a workbook. Needed only if several sheets have the column
    #[arg(long, value_name = "NAME", requires = "key")]
    sheet: Option<String>,
    /// How many rows at the end of a table are not data, not counting empty rows. Without it, totals and notes are
    /// recognised and left out; 0 imports all rows
    #[arg(long, value_name = "N", requires = "key")]
    skip_footer: Option<usize>,
    /// The encoding of a file that is not UTF-8, such as windows-1250, shift_jis or macintosh
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// How a CSV file writes a quote within a cell. Needed only if the file can be read in both ways
    #[arg(long, value_name = "HOW", requires = "key")]
    escape: Option<Escape>,
    /// Begin with the first key, even if a part was imported already
    #[arg(long)]
    fresh: bool,
    /// Leave keys alone that were modified after their entries in the export
    #[arg(long, conflicts_with = "key")]
    keep_newer: bool,
    /// Write only missing keys. List the keys that differ or were recently deleted, and leave them alone
    #[arg(long, conflicts_with = "keep_newer")]
    only_missing: bool,
    /// How many requests are sent at once, each with up to 1,000 keys
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = at_once())]
    jobs: u16,
    /// How many replicas must have each key
    #[arg(long, value_name = "LEVEL", value_parser = level::of_writes())]
    consistency: Option<Level>,
    #[command(flatten)]
    node: NodeArgs,
}

impl ImportArgs {
    const fn replacing(&self) -> Replacing {
        match (self.keep_newer, self.only_missing) {
            (true, _) => Replacing::Older,
            (_, true) => Replacing::NothingButListing,
            _ => Replacing::Everything,
        }
    }

    fn about(&self) -> About<'_> {
        let types = ColumnTypes {
            numbers: &self.number,
            booleans: &self.boolean,
            decimal_mark: self.decimal_mark,
        };
        About {
            keys: &self.key,
            types,
            sheet: self.sheet.as_deref(),
            encoding: self.encoding,
            escape: self.escape,
        }
    }
}

fn at_once() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..=1_024)
}

/// Parses any encoding name that browsers accept.
fn encoding(name: &str) -> Result<&'static Encoding, String> {
    let known = Encoding::for_label_no_replacement(name.as_bytes());
    known.ok_or_else(|| {
        "unknown encoding; names are, for example, utf-8, utf-16le, windows-1250, iso-8859-2, koi8-r, shift_jis, gbk \
         and macintosh"
            .into()
    })
}

pub(super) async fn run(args: ImportArgs) -> anyhow::Result<Outcome> {
    let client = args.node.client()?;
    let path = args.file.as_deref().filter(|path| *path != Path::new("-"));
    let (about, replacing) = (args.about(), args.replacing());
    let opened = Opened::open(path, about, args.skip_footer)?;
    let Cluster { cluster_id, limits, clock, keeps_dates } = Cluster::fetch(&client).await?;
    let drop_before = last_drop(&client, &args.bucket).await?;
    let target = Target {
        cluster: &cluster_id,
        bucket: &args.bucket,
        last_drop: drop_before,
        replacing,
        about,
    };
    let limits = limits.needing_dates(args.keep_newer).of_bucket(&client, &args.bucket).await?;
    let total = opened.check(&limits)?;
    site::wait::before_bulk_writes(&client, &args.bucket, replacing != Replacing::Everything)
        .await?;
    let mut progress = resume(&client, path, target, args.fresh).await?;
    let done = progress.done();
    let FileReading { found, tally } = opened.read(limits)?;
    let ImportArgs { bucket, consistency: level, jobs, .. } = args;
    let bar = bar(total);
    let (mut count, mut expired, mut older, began) = (0_u64, 0_u64, 0_u64, Instant::now());
    let (mut last_written, mut in_doubt) = (None, 0);
    let destination = Destination {
        fills_batches: false,
        client: client.clone(),
        bucket: bucket.clone(),
        level,
        jobs,
        replacing,
        limits,
        clock,
        keeps_dates,
    };
    let written = destination.write_all(found, done, |batch| {
        count += batch.entries;
        expired += batch.expired;
        older += batch.left_alone;
        in_doubt += batch.in_doubt;
        last_written = batch.last;
        progress.keep_now_and_then(count);
        bar.inc(batch.entries);
        bar.set_message(pace(count, done, began));
    });
    if let Err(stopped) = written.await {
        bar.finish_and_clear();
        progress.keep(count);
        let is_kept = path.is_some() && total.is_some();
        tell!("starling: {}", stopped.explain(last_written, is_kept));
        return Err(stopped.error);
    }
    bar.finish_and_clear();
    progress.finish();
    ensure!(
        last_drop(&client, &bucket).await? <= drop_before,
        "{bucket} was dropped during the import, so keys and properties may be missing; import again"
    );
    let tally = tally.await.unwrap_or_default();
    for warning in tally.warnings() {
        tell!("starling: {warning}");
    }
    tell!("starling: {}", sum_up(count - in_doubt, done, expired, (older, replacing)));
    tally.check_end()?;
    check_doubt(in_doubt)?;
    Ok(Outcome::Done)
}

/// The message beside the bar. An earlier import has written `done` of the entries.
fn pace(count: u64, done: u64, began: Instant) -> String {
    let per_second = count.saturating_sub(done) as f64 / began.elapsed().as_secs_f64().max(0.001);
    format!("{count} entries, {per_second:.0}/s")
}

/// Fails if it is unknown for some keys whether they were written.
pub(super) fn check_doubt(keys: u64) -> anyhow::Result<()> {
    ensure!(
        keys == 0,
        "{}, named above, may have been written beside another value; all others are done. Check them with `starling get` \
         when all nodes are up",
        counted(keys, "key", "keys")
    );
    Ok(())
}

/// Loads the progress of an interrupted import, unless the bucket was cleared since.
async fn resume(
    client: &Client,
    path: Option<&Path>,
    target: Target<'_>,
    is_fresh: bool,
) -> anyhow::Result<Progress> {
    let progress = Progress::of(path, target, is_fresh);
    if let Some(flags) = progress.other_types() {
        let flags = if flags.is_empty() { "no --number or --boolean" } else { flags };
        bail!(WrongUsage(format!(
            "the interrupted import of this file had {flags}: use the same options to continue, or --fresh to import \
             all rows again"
        )));
    }
    let done = progress.done();
    if done == 0 || !Pages::new(client.clone(), target.bucket, None).may_have_keys().await? {
        return Ok(Progress::of(path, target, true));
    }
    tell!("starling: continuing after the first {done} entries; --fresh starts from the beginning");
    Ok(progress)
}

/// Summarizes how many entries this run has imported. An earlier run wrote the first `done`.
fn sum_up(count: u64, done: u64, expired: u64, (older, replacing): (u64, Replacing)) -> String {
    let before = done.min(count);
    let imported = counted(count - before - expired - older, "entry", "entries");
    let mut text = format!("imported {imported}");
    if before > 0 {
        text += &format!(", in addition to {before} from an earlier run");
    }
    if expired > 0 {
        let were = if expired == 1 { "was" } else { "were" };
        text += &format!("; {expired} had expired and {were} left out");
    }
    match replacing {
        _ if older == 0 => {}
        Replacing::Older => {
            text += &format!("; kept {}", counted(older, "newer key", "newer keys"))
        }
        _ => text += &format!("; left {} alone", counted(older, "existing key", "existing keys")),
    }
    text
}

impl Stopped {
    /// Says which entries are certainly written, and how to continue after them.
    fn explain(&self, last: Option<Place>, is_kept: bool) -> String {
        let after = if self.is_within_batch { "perhaps some entries" } else { "nothing" };
        let Some(last) = last else {
            let part = if self.is_within_batch { "perhaps a part" } else { "nothing" };
            return format!("{part} of the file was imported");
        };
        let next = match last {
            _ if is_kept => "start the same command again to continue".into(),
            Place::Line(line) => format!("to continue, import the lines from {} on", line + 1),
            _ => "to continue, import the whole input again".into(),
        };
        format!("everything up to {last} is imported, and {after} after it; {next}")
    }
}

/// The beginning of a text, for a message.
fn short(text: &str) -> String {
    let mut short: String = text.chars().take(40).collect();
    if short.len() < text.len() {
        short += "…";
    }
    short
}

fn bar(total: Option<u64>) -> ProgressBar {
    let (bar, template) = match total {
        Some(total) => (ProgressBar::new(total), "{bar:24} {percent:>3} %  {msg}"),
        None => (ProgressBar::new_spinner(), "{spinner} {msg}"),
    };
    let style = ProgressStyle::with_template(template).expect("a valid template");
    bar.with_style(style.progress_chars("━━ "))
}
