//! Reads files of many formats, and writes their entries into a bucket. A restore writes through it too.

#![warn(clippy::print_stderr, clippy::print_stdout)]

mod batches;
mod check;
mod cluster;
pub mod csv_export;
mod destination;
mod duplicates;
mod form;
pub mod formulas;
mod json;
mod key_numbers;
mod keying;
mod newer;
mod options;
mod place;
mod present;
mod progress;
mod reading;
mod source;
mod survey;
mod table;
mod text;
mod write;
mod writer;

use std::path::Path;

use anyhow::{bail, ensure};
use tokio::time::Instant;

pub use self::batches::MAX_BYTES as BATCH_BYTES;
pub use self::check::Limits;
pub use self::cluster::Cluster;
use self::destination::Stopped;
pub use self::destination::{Destination, WrittenBatch};
pub use self::duplicates::Duplicates;
use self::key_numbers::KeyOrder;
pub use self::keying::Pad;
pub use self::options::About;
use self::place::Place;
pub use self::present::Replacing;
use self::progress::{Progress, Target};
pub use self::reading::FoundEntry;
use self::reading::Opened;
use self::survey::Survey;
pub use self::table::backslashes::Escape;
pub use self::table::layout::Spaces;
pub use self::table::numbers::DecimalMark;
pub use self::table::typed::ColumnTypes;
use starling_admin::buckets::last_drop;
use starling_admin::client::Client;
use starling_admin::errors::WrongUsage;
use starling_admin::note;
use starling_admin::pages::Pages;
use starling_admin::progress::Work;
use starling_admin::sites::before_bulk_writes;
use starling_admin::words::counted;
use starling_api::buckets::BucketView;
use starling_types::{Bucket, Level, Ttl};

/// The input and the manner of an import.
pub struct ImportOptions<'a> {
    pub bucket: Bucket,
    /// `None` for stdin.
    pub path: Option<&'a Path>,
    pub about: About<'a>,
    pub replacing: Replacing,
    /// Ignores the progress of an interrupted import.
    pub is_fresh: bool,
    pub jobs: u16,
    pub level: Option<Level>,
}

/// The entries of an import, by their outcome.
#[derive(Default)]
pub struct Imported {
    /// All entries, including those of the other fields.
    pub entries: u64,
    /// An earlier run has written them.
    pub earlier: u64,
    pub expired: u64,
    /// Another entry of their key was stored instead.
    pub repeats: u64,
    pub left_alone: u64,
    pub in_doubt: u64,
}

/// Imports a file. `written` gets each batch, in order.
pub async fn import(
    client: &Client,
    options: ImportOptions<'_>,
    mut written: impl FnMut(&WrittenBatch),
) -> anyhow::Result<Imported> {
    let ImportOptions { bucket, path, about, replacing, jobs, level, .. } = options;
    let opened = Opened::open(path, &about, &client.progress)?;
    let Cluster { cluster_id, limits, clock } = Cluster::fetch(client).await?;
    let drop_before = last_drop(client, &bucket).await?;
    let target =
        Target { cluster: &cluster_id, bucket: &bucket, last_drop: drop_before, replacing, about };
    let limits =
        limits.needing_dates(replacing == Replacing::Older).of_bucket(client, &bucket).await?;
    let BucketView { group_by, ttl, .. } = client.bucket_view(&bucket).await?;
    let order = KeyOrder { is_exact: limits.is_exact, group_by };
    let survey = Survey::of(&opened, &about, &limits, &order)?;
    if let Some(ttl) = ttl {
        tell_of_ttl(client, &bucket, ttl, &survey);
    }
    let total = survey.entries as u64;
    before_bulk_writes(client, &bucket, replacing != Replacing::Everything).await?;
    let mut progress = resume(client, path, target, options.is_fresh).await?;
    let done = progress.done();
    let found = opened.read(survey, limits)?;
    let meter = client.progress.meter(Work::Entries(Some(total)));
    let began = Instant::now();
    let mut counts = Imported { earlier: done, ..Imported::default() };
    let mut last_written = None;
    let destination = Destination {
        client: client.clone(),
        bucket: bucket.clone(),
        level,
        jobs,
        replacing,
        limits,
        clock,
        sets_aside: false,
    };
    let writing = destination.write_all(found, done, |batch| {
        counts.entries += batch.entries;
        counts.expired += batch.expired;
        counts.repeats += batch.repeats;
        counts.left_alone += batch.left_alone;
        counts.in_doubt += batch.in_doubt;
        last_written = batch.last;
        written(&batch);
        progress.keep_now_and_then(counts.entries);
        meter.advance(batch.entries);
        meter.describe(pace(counts.entries, done, began));
    });
    if let Err(stopped) = writing.await {
        progress.keep(counts.entries);
        let is_kept = path.is_some_and(Path::is_file);
        client.progress.note(&stopped.explain(last_written, is_kept));
        return Err(stopped.error);
    }
    progress.finish();
    ensure!(counts.entries == total, "the file has shrunk since it was checked; import it again");
    ensure!(
        last_drop(client, &bucket).await? <= drop_before,
        "{bucket} was dropped during the import, so keys and properties may be missing; import again"
    );
    Ok(counts)
}

fn tell_of_ttl(client: &Client, bucket: &Bucket, ttl: Ttl, survey: &Survey) {
    if survey.uses_ttl {
        note!(
            client,
            "entries without an expiry date expire in {ttl}, which is the ttl of {bucket}"
        );
    }
    if survey.has_endless {
        note!(
            client,
            "exported values without an expiry get none. `starling bucket apply-ttl {bucket}` gives them its ttl of {ttl}"
        );
    }
}

/// The message beside the bar. An earlier import has written `done` of the entries.
fn pace(count: u64, done: u64, began: Instant) -> String {
    let per_second = count.saturating_sub(done) as f64 / began.elapsed().as_secs_f64().max(0.001);
    format!("{count} entries, {per_second:.0}/s")
}

/// Fails if it is unknown for some keys whether they were written.
pub fn check_doubt(keys: u64) -> anyhow::Result<()> {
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
    if let Some(flags) = progress.other_flags() {
        let flags = if flags.is_empty() { "no options for reading it" } else { flags };
        bail!(WrongUsage(format!(
            "the interrupted import of this file had {flags}: use the same options to continue, or --fresh to import \
             all rows again"
        )));
    }
    let done = progress.done();
    if done == 0 || !Pages::new(client.clone(), target.bucket, None).may_have_keys().await? {
        return Ok(Progress::of(path, target, true));
    }
    note!(client, " continuing after the first {done} entries; --fresh starts from the beginning");
    Ok(progress)
}

impl Stopped {
    /// Says which entries are certainly written, and how to continue after them.
    fn explain(&self, last: Option<Place>, is_kept: bool) -> String {
        let after = if self.is_within_batch { "perhaps some entries" } else { "nothing" };
        let Some(last) = last else {
            let part = if self.is_within_batch { "perhaps a part" } else { "nothing" };
            return format!("{part} of the file was imported");
        };
        let next = if is_kept {
            "start the same command again to continue"
        } else {
            "to continue, import the whole input again"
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
