//! `starling verify`: runs workloads on a cluster, and says whether it kept its promises.

mod text;
mod timeline;

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use chrono::Utc;
use clap::Args;
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use rand::TryRng as _;
use tokio::time::{Instant, sleep, timeout};

use super::chart;
use super::exit::Outcome;
use super::output::{self, tell};
use super::signals::StopSignals;
use crate::client::NodeArgs;
use starling_admin::access::read_flag_file;
use starling_admin::errors::{WrongUsage, in_one_line};
use starling_admin::private;
use starling_admin::scheme::{SchemeRule, has_tls};
use starling_api::cluster::ClusterView;
use starling_types::dates;
use starling_types::{Bucket, Ttl};
use starling_verify::report::Verdict;
use starling_verify::{History, Nodes, Plan, Progress, Report, judge};

const AFTER_HELP: &str = "\
It works in five buckets of its own, causes no faults, and deletes its keys afterwards.
The first run creates the buckets. That needs the right admin, and all nodes up. Later runs need read and write.
With --site, it shares two new buckets between the sites, and drops them afterwards. That needs admin at each site.
Ctrl-C ends the workloads early, and still gives a verdict. A second Ctrl-C ends the command at once.

Exit codes: 0 sound; 1 an anomaly, or the run could not begin; 2 wrong usage;
4 not proved, for example because too few operations succeeded";

/// A limit is needed because the history is kept in memory.
const MOST_OPERATIONS: u64 = 1_000_000;

/// The maximum duration of a run. It must be well below a day, because each run deletes the keys of runs that are a day
/// old.
const LONGEST: Duration = Duration::from_hours(6);

/// The timeout for the first request to each node, which asks which cluster the node belongs to.
const FIRST_RESPONSE: Duration = Duration::from_secs(10);

/// The exit code of a warning, as in `cluster status --check`.
const NOT_PROVED: u8 = 4;

/// Runs reads and writes in five buckets of its own, and checks that the cluster keeps its promises.
/// Causes no faults, and deletes its keys afterwards.
#[derive(Args, Debug)]
#[command(after_help = AFTER_HELP)]
#[command(mut_arg("node", |arg| arg.help("Addresses of the nodes, separated by commas. Each one gets requests")))]
pub(super) struct VerifyArgs {
    /// How long the workloads run, such as 60s or 5m
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    duration: Duration,
    /// How long the cluster has afterwards to serve again, and to make its replicas agree
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    settle: Duration,
    /// Operations a second, at most
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: u32,
    /// Pad the values of the ordinary bucket to this size, up to 1 MiB
    #[arg(long, value_name = "BYTES", default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=1 << 20))]
    value_bytes: u32,
    /// The ordinary bucket. The others have this name with -exact, -documents, -indexed and -unique
    #[arg(long, default_value = "starling-verify")]
    bucket: String,
    /// The consistency level of GETs. Writes use quorum. The workloads of sessions choose their own levels
    #[arg(long, value_name = "LEVEL", default_value = "quorum", value_parser = ["quorum", "one"])]
    #[arg(ignore_case = true)]
    consistency: String,
    /// The nodes of another site, separated by commas. Repeat it for each site. The sites must know each other
    #[arg(long, value_name = "URL,...", conflicts_with = "check")]
    site: Vec<String>,
    /// A file with the token for a --site. Give one for each, in the same order [default: the token for --node]
    #[arg(long, value_name = "FILE", requires = "site")]
    site_token_file: Vec<PathBuf>,
    /// Report stale reads at the level one too, although that level allows them
    #[arg(long)]
    expect_fresh: bool,
    /// Write all operations to this file, as JSON lines
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Judge a file of --history again, without a cluster
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["duration", "settle", "rate", "value_bytes", "bucket", "consistency", "history"])]
    check: Option<PathBuf>,
    /// Draw latency and errors over time into this HTML file
    #[arg(long, value_name = "FILE")]
    chart: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Parses a duration with a unit. A bare number means seconds, as in `starling bench`.
fn parse_time(text: &str) -> Result<Duration, String> {
    let time = text.parse::<Ttl>().or_else(|_| format!("{text}s").parse());
    let time = time.ok().map(|time| Duration::from_millis(time.ms())).filter(|it| *it <= LONGEST);
    time.ok_or_else(|| "use a duration such as 90s or 1h30m, above 0 and up to 6h".into())
}

pub(super) async fn run(args: VerifyArgs) -> anyhow::Result<Outcome> {
    let history_file = args.history.as_ref().or(args.check.as_ref());
    if args.chart.as_ref().zip(history_file).is_some_and(|(one, other)| is_same_file(one, other)) {
        return Err(
            WrongUsage("--chart would overwrite the history: name another file".into()).into()
        );
    }
    let history = match &args.check {
        Some(path) => read_history(path)?,
        None => run_workloads(&args).await?,
    };
    let report = judge(&history, args.expect_fresh);
    match args.json {
        true => output::write_json(&serde_json::to_value(&report)?)?,
        false => output::write(text::render(&report).as_bytes())?,
    }
    if let Some(path) = &args.history {
        write_history(&history, path).with_context(|| format!("can't write {}", path.display()))?;
    }
    if let Some(path) = &args.chart {
        output::write_file(path, draw(&history, &report)?.as_bytes())?;
    }
    Ok(match report.verdict {
        Verdict::Sound => Outcome::Done,
        Verdict::Anomaly => Outcome::Code(1),
        Verdict::NotProved => Outcome::Code(NOT_PROVED),
    })
}

fn is_same_file(one: &Path, other: &Path) -> bool {
    let whole = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path)).ok();
    whole(one) == whole(other)
}

fn write_history(history: &History, path: &Path) -> anyhow::Result<()> {
    let file = private::file_options().truncate(true).open(path)?;
    private::restrict(&file, path, &crate::terminal::progress())?;
    history.write(BufWriter::new(file))
}

fn read_history(path: &Path) -> Result<History, WrongUsage> {
    let history =
        File::open(path).map_err(Into::into).and_then(|it| History::read(BufReader::new(it)));
    history
        .map_err(|error| WrongUsage(format!("--check {}: {}", path.display(), in_one_line(&error))))
}

fn other_sites(args: &VerifyArgs, first: &Nodes) -> Result<Vec<Nodes>, WrongUsage> {
    if ![0, args.site.len()].contains(&args.site_token_file.len()) {
        return Err(WrongUsage("give one --site-token-file for each --site, or none".into()));
    }
    let endpoints = args.node.endpoints();
    let rule = SchemeRule {
        has_tls: has_tls(&endpoints.urls()),
        has_token: endpoints.access.scheme_rule().has_token || !args.site_token_file.is_empty(),
    };
    let mut tokens = args.site_token_file.iter().map(|it| read_flag_file("--site-token-file", it));
    let sites = args.site.iter().map(|site| {
        let urls: Vec<String> = site.split(',').map(|it| rule.url(it.trim())).collect();
        if !rule.has_tls && has_tls(&urls) {
            return Err(WrongUsage(format!(
                "--site {site}: name a site with https in --node. If this site speaks no TLS, name its nodes as \
                 http://HOST:PORT, and a token travels unencrypted"
            )));
        }
        let token = tokens.next().transpose()?.map(|token| token.trim().to_owned());
        first
            .of_other_site(urls, token)
            .map_err(|error| WrongUsage(format!("--site {site}: {error}")))
    });
    sites.collect()
}

fn plan(args: &VerifyArgs) -> anyhow::Result<Plan> {
    let seed = rand::rngs::SysRng.try_next_u64().context("the system gives no randomness")?;
    // Use new bucket names for each run, because sites can't share a bucket a second time.
    let bucket = match args.site[..] {
        [] => args.bucket.clone(),
        _ => format!("{}-{:012x}", args.bucket, seed >> 16),
    };
    for name in [args.bucket.clone(), format!("{bucket}-documents")] {
        Bucket::new(&name).map_err(|error| WrongUsage(format!("--bucket {name}: {error}")))?;
    }
    if args.duration.as_secs() * u64::from(args.rate) > MOST_OPERATIONS {
        let why = format!(
            "a run keeps at most {MOST_OPERATIONS} operations in memory: lower --duration or --rate"
        );
        return Err(WrongUsage(why).into());
    }
    let nodes = args.node.each_alone()?;
    Ok(Plan {
        other_sites: other_sites(args, &nodes)?,
        nodes,
        bucket,
        duration: args.duration,
        settle: args.settle,
        rate: args.rate,
        value_bytes: args.value_bytes as usize,
        reads_at_one: args.consistency.eq_ignore_ascii_case("one"),
        now: Utc::now().timestamp().unsigned_abs(),
        seed,
    })
}

async fn run_workloads(args: &VerifyArgs) -> anyhow::Result<History> {
    let plan = plan(args)?;
    [&args.history, &args.chart]
        .into_iter()
        .flatten()
        .try_for_each(|path| output::check_writable(path))?;
    check_nodes(&args.node).await?;

    let progress = Arc::<Progress>::default();
    let signals = StopSignals::catch().context("can't catch signals")?;
    let bar = ProgressBar::new(args.duration.as_millis() as u64);
    let history = tokio::select! {
        history = starling_verify::run(plan, Arc::clone(&progress)) => history,
        never = show(&bar, &progress) => match never {},
        () = stop_on_signal(signals, &progress, &bar) => std::process::exit(130),
    };
    bar.finish_and_clear();
    history
}

/// Refuses nodes of several clusters, whose responses would contradict each other. Names the nodes that don't serve.
async fn check_nodes(nodes: &NodeArgs) -> anyhow::Result<()> {
    let urls = nodes.endpoints().urls();
    let asked = urls.iter().map(async |url| {
        let client = nodes.endpoints().client_at(url)?;
        let view = timeout(FIRST_RESPONSE, client.get::<ClusterView>("/v1/cluster")).await;
        view.unwrap_or_else(|_| Err(anyhow!("no response from {url}")))
    });
    let views = join_all(asked).await;
    let Some(first) = views.iter().flatten().next() else {
        return views.into_iter().try_for_each(|view| view.map(drop));
    };
    for (url, view) in urls.iter().zip(&views) {
        match view {
            Ok(view) if view.cluster_id == first.cluster_id => {}
            Ok(_) => {
                return Err(WrongUsage(format!(
                    "--node: {url} belongs to another cluster than {}; give each further site its own --site",
                    first.this_node
                ))
                .into());
            }
            Err(error) if error.is::<WrongUsage>() => {
                return Err(WrongUsage(error.to_string()).into());
            }
            Err(_) => tell!(
                "{url} does not serve at the moment. The run goes on, and sends it requests anyway"
            ),
        }
    }
    Ok(())
}

/// Handles stop signals, and returns when the process must exit at once. The first signal stops the workloads, and lets
/// the cleanup run. The function returns on the second signal. Before the workloads start there is nothing to clean up,
/// so it returns on the first.
async fn stop_on_signal(mut signals: StopSignals, progress: &Progress, bar: &ProgressBar) {
    signals.received().await;
    if progress.begun.is_cancelled() {
        progress.stop.cancel();
        bar.suspend(|| {
            tell!("checking the end state, and deleting the keys; a second Ctrl-C leaves them")
        });
        signals.received().await;
    }
    bar.finish_and_clear();
}

/// Keeps the progress bar up to date. It shows only on a terminal.
async fn show(bar: &ProgressBar, progress: &Progress) -> std::convert::Infallible {
    let style = ProgressStyle::with_template("verifying {bar:24} {percent:>3} %  {wide_msg}");
    bar.set_style(style.expect("a valid template").progress_chars("━━ "));
    bar.set_message("preparing the buckets");
    progress.begun.cancelled().await;
    let begun = Instant::now();
    loop {
        let [succeeded, failed] =
            [&progress.succeeded, &progress.failed].map(|it| it.load(Ordering::Relaxed));
        let end = if progress.stop.is_cancelled() { ", checking the end state" } else { "" };
        bar.set_position(begun.elapsed().as_millis() as u64);
        bar.set_message(format!("{succeeded} succeeded, {failed} failed{end}"));
        sleep(Duration::from_millis(200)).await;
    }
}

fn draw(history: &History, report: &Report) -> anyhow::Result<String> {
    let begun = dates::short_rfc3339(history.run.begun.saturating_mul(1_000));
    let points = timeline::points(history)?;
    let text = text::render(report);
    chart::render(&chart::Page {
        title: "starling verify",
        subtitle: &begun,
        points: &points,
        text: &text,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit_or_counts_seconds() {
        assert_eq!(
            ["90", "1m30s", "1.5m"].map(parse_time),
            [const { Ok(Duration::from_secs(90)) }; 3]
        );
        for wrong in ["", "0", "-1", "7h", "m"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }
}
