//! `starling bench`: drives nodes with a workload, and shows the results.

mod arguments;
mod compare;
mod histograms;
mod live;
mod losses;
mod summary;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use chrono::Utc;
use serde_json::{Map, Value};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) use self::arguments::BenchArgs;
use self::histograms::HistogramLog;
use self::live::Live;
use super::chart;
use super::exit::Outcome;
use super::output;
use super::server::raise_file_limit;
use super::signals::StopSignals;
use starling_admin::client::{Client, json, send};
use starling_admin::scheme::advise_on_plain_port;
use starling_load::request::SEPARATOR;
use starling_load::run::Measured;
use starling_load::{Plan, Report, run as drive};
use starling_types::Bucket;
use starling_types::dates;

pub(super) async fn run(args: BenchArgs) -> anyhow::Result<Outcome> {
    if let Some([old, new]) = args.compared() {
        return compare(old, new);
    }
    let plan = args.plan()?;
    let mut files = Files::of(&args)?;
    raise_file_limit();
    let stop = CancellationToken::new();
    let signals = StopSignals::catch().context("can't catch signals")?;
    tokio::spawn(cancel_on_signal(signals, stop.clone()));
    if plan.workload.needs_a_group() {
        group_keys(&args.client()?, &plan.target.bucket).await?;
    }
    if plan.workload.needs_edits() {
        allow_edits(&args.client()?, &plan.target.bucket).await?;
    }
    let first_write = Instant::now();
    if let Some((first, count)) = args.keys_to_load(&plan) {
        for (load, keys) in plan.to_load_in_batches(first, count) {
            let live = Live::new("loading", &load, keys);
            let Some(loaded) = unless_stopped(block(load, &stop, live, None).await, &stop)? else {
                return Ok(Outcome::Interrupted);
            };
            let failed = loaded.all.failed() * keys;
            let kinds = kinds(&loaded);
            ensure!(failed == 0, "{failed} of {count} values could not be stored: {kinds}");
        }
        if plan.is_verifying {
            plan.keys.stored().add(first..first + count);
        }
    }
    if stop.is_cancelled() {
        return Ok(Outcome::Interrupted);
    }
    let begun = Utc::now() + plan.warm_up;
    let settings = args.settings(&plan);
    let live = Live::new("measuring", &plan, 1);
    let measured = block(plan.clone(), &stop, live, files.histograms.take()).await;
    let Some(measured) = unless_stopped(measured, &stop)? else {
        return Ok(Outcome::Interrupted);
    };
    let report = Report::of(&measured, dates::shortest_rfc3339(begun), settings);
    if stop.is_cancelled() && report.total.count == 0 {
        return Ok(Outcome::Interrupted);
    }
    files.write(&report)?;
    if args.json {
        output::write_json(&serde_json::to_value(&report)?)?;
    } else {
        output::write(summary::render(&report).as_bytes())?;
    }
    let wrong = report.errors.iter().filter(|(kind, _)| kind.starts_with("wrong value"));
    let wrong: u64 = wrong.map(|(_, count)| count).sum();
    ensure!(wrong == 0, "{wrong} values that were read are not those that were stored");
    ensure!(report.total.count > 0, "no request succeeded");
    if plan.is_verifying {
        losses::check(&args, &plan, first_write).await?;
    }
    Ok(Outcome::Done)
}

/// Sets the bucket's `group_by`, and keeps its other properties. A bucket that already has keys can't change it.
async fn group_keys(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    // A PUT resets omitted properties, so send them all.
    let mut properties: Map<String, Value> = client.get(&path).await?;
    // Leave out `sites`, which a PUT keeps if it is omitted. The list may have changed since the GET, and sending an
    // outdated one would stop sharing the bucket with a site.
    properties.remove("sites");
    if properties.insert("group_by".into(), SEPARATOR.into()) == Some(SEPARATOR.into()) {
        return Ok(());
    }
    json(&send(client.request("PUT", &path).json(&properties)).await?).map(drop)
}

/// Makes a bucket a document bucket, unless it takes edits already.
async fn allow_edits(client: &Client, bucket: &Bucket) -> anyhow::Result<()> {
    let path = format!("/v1/buckets/{bucket}");
    let properties: Value = client.get(&path).await?;
    if properties["documents"] == true || properties["exact"] == true {
        return Ok(());
    }
    let patch = serde_json::json!({"documents": true});
    json(&send(client.request("PATCH", &path).json(&patch)).await?).map(drop)
}

/// Runs a plan on threads of its own, so that this runtime stays free.
async fn block(
    plan: Plan,
    stop: &CancellationToken,
    mut live: Live,
    mut log: Option<HistogramLog>,
) -> anyhow::Result<Measured> {
    let stop = stop.clone();
    let run = move || -> anyhow::Result<Measured> {
        let mut noted = Ok(());
        let measured = drive(&plan, &stop, &mut |second| {
            live.show(second);
            if let (Some(log), Ok(())) = (&mut log, &noted) {
                noted = log.note(second);
            }
        });
        let measured = measured.map_err(|error| advise_on_plain_port(error.into(), "--node"))?;
        live.end();
        noted?;
        Ok(measured)
    };
    tokio::task::spawn_blocking(run).await.context("the load generator failed")?
}

/// Returns the measurement, or `None` if the run failed because it was stopped.
fn unless_stopped(
    measured: anyhow::Result<Measured>,
    stop: &CancellationToken,
) -> anyhow::Result<Option<Measured>> {
    match measured {
        Err(_) if stop.is_cancelled() => Ok(None),
        measured => measured.map(Some),
    }
}

async fn cancel_on_signal(mut signals: StopSignals, stop: CancellationToken) {
    signals.received().await;
    stop.cancel();
    // A second signal ends the process without waiting for the last responses.
    signals.received().await;
    std::process::exit(130);
}

fn kinds(measured: &Measured) -> String {
    let kinds = measured.all.errors.iter().map(|(kind, count)| format!("{count} × {kind}"));
    kinds.collect::<Vec<_>>().join(", ")
}

fn compare(old: &Path, new: &Path) -> anyhow::Result<Outcome> {
    let old = compare::read(old)?;
    let new = compare::read(new)?;
    output::write(compare::render(&old, &new).as_bytes())?;
    Ok(Outcome::Done)
}

/// The output files. They are checked before the measurement, so that an unwritable path does not waste a run. Their
/// contents stay until there are new results.
struct Files {
    save: Option<PathBuf>,
    chart: Option<PathBuf>,
    histograms: Option<HistogramLog>,
}

impl Files {
    fn of(args: &BenchArgs) -> anyhow::Result<Self> {
        for path in [&args.save, &args.chart].into_iter().flatten() {
            output::check_writable(path)?;
        }
        let histograms = args.histograms.as_deref().map(HistogramLog::create).transpose()?;
        Ok(Self { save: args.save.clone(), chart: args.chart.clone(), histograms })
    }

    fn write(&self, report: &Report) -> anyhow::Result<()> {
        if let Some(path) = &self.save {
            output::write_file(path, serde_json::to_string_pretty(report)?.as_bytes())?;
        }
        if let Some(path) = &self.chart {
            let subtitle = &format!("{} · {}", report.software, report.begun);
            let points = &report.seconds;
            let text = &summary::render(report);
            let page = chart::Page { title: "starling bench", subtitle, points, text };
            output::write_file(path, chart::render(&page)?.as_bytes())?;
        }
        Ok(())
    }
}
