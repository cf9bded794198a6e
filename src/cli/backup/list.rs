//! `starling backup list`.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::{Value, json};

use super::TargetArgs;
use crate::exit::Outcome;
use crate::output::{self, tell};
use crate::table::{Align, Table};
use starling_backup::documents::Completion;
use starling_backup::history::names::TimeSpan;
use starling_backup::history::overview::{self, HistorySummary};
use starling_backup::history::times::shown_time;
use starling_backup::naming::{short_cluster, state};
use starling_backup::order::StoredBackup;
use starling_types::dates;

#[derive(Args, Debug)]
pub(crate) struct ListBackupsArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Write the list as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: ListBackupsArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let mut backups = Vec::new();
    for StoredBackup { name, folder, completion, .. } in target.backups_in_order().await? {
        if folder.is_complete {
            backups.push((name, completion));
        } else {
            tell!(
                "starling: {name} is unfinished; the next `backup create` uses its files, and deletes it"
            );
        }
    }
    let histories = overview::summaries(&target, false).await?;
    if args.json {
        let one = |(name, completion): &(String, Option<Completion>)| match completion {
            Some(completion) => describe(name, completion),
            None => json!({"name": name, "state": "damaged"}),
        };
        let mut listed = json!({"backups": backups.iter().map(one).collect::<Vec<_>>()});
        if !histories.is_empty() {
            listed["histories"] = histories.iter().map(describe_history).collect();
        }
        output::write_json(&listed)?;
    } else if backups.is_empty() && histories.is_empty() {
        tell!("starling: {} has no complete backup", target.name);
    } else {
        let tables = [
            (!backups.is_empty()).then(|| render(&backups)),
            (!histories.is_empty()).then(|| render_histories(&histories)),
        ];
        output::write(tables.into_iter().flatten().collect::<Vec<_>>().join("\n").as_bytes())?;
    }
    Ok(Outcome::Done)
}

fn render(backups: &[(String, Option<Completion>)]) -> String {
    let mut table = Table::new([
        ("BACKUP", Align::Left),
        ("STATE", Align::Left),
        ("NODES", Align::Right),
        ("SIZE", Align::Right),
        ("CLUSTER", Align::Left),
        ("MADE BY", Align::Left),
    ]);
    for (name, completion) in backups {
        let Some(completion @ Completion { plan, .. }) = completion else {
            table.push([name.as_str().into(), "damaged".into()]);
            continue;
        };
        table.push([
            name.as_str().into(),
            state(plan).into(),
            format!("{} of {}", plan.nodes.len(), plan.nodes.len() + plan.absent.len()).into(),
            HumanBytes(completion.bytes).to_string().into(),
            short_cluster(plan).into(),
            if plan.by_recorder { "recorder" } else { "-" }.into(),
        ]);
    }
    table.render()
}

/// A backup as `--json` shows it.
pub(super) fn describe(name: &str, completion: &Completion) -> Value {
    let Completion { plan, finished_ms, files, bytes, .. } = completion;
    json!({
        "name": name,
        "state": state(plan),
        "begun": dates::short_rfc3339(plan.begun_ms),
        "finished": dates::short_rfc3339(*finished_ms),
        "cluster_id": plan.cluster_id,
        "by_recorder": plan.by_recorder,
        "nodes": plan.nodes.keys().collect::<Vec<_>>(),
        "absent": plan.absent,
        "files": files,
        "bytes": bytes,
    })
}

fn render_histories(all: &[HistorySummary<'_>]) -> String {
    let columns = ["HISTORY", "STATE", "EARLIEST", "LATEST", "SIZE", "CLUSTER"];
    let mut table = Table::new(
        columns.map(|name| (name, if name == "SIZE" { Align::Right } else { Align::Left })),
    );
    let mut remarks = String::new();
    for summary in all {
        let bucket = &summary.history.bucket;
        let cluster = summary.history.short_cluster();
        let [earliest, latest] = [summary.earliest_ms(), summary.latest_ms()]
            .map(|ms| ms.map_or("-".into(), shown_time));
        for TimeSpan { from_ms, until_ms } in summary.gaps() {
            let what = if from_ms < until_ms { "a gap" } else { "the clock was set back" };
            remarks += &format!(
                "{bucket} of {cluster}: {what} from {} to {}\n",
                shown_time(from_ms),
                shown_time(until_ms)
            );
        }
        remarks.extend(summary.missing.iter().map(|path| format!("missing: {path}\n")));
        let size = HumanBytes(summary.bytes).to_string();
        table.push(
            [bucket.to_string(), summary.state().into(), earliest, latest, size, cluster]
                .map(Into::into),
        );
    }
    table.render() + &remarks
}

/// The history as `--json` shows it.
pub(super) fn describe_history(summary: &HistorySummary<'_>) -> Value {
    let gap = |gap: TimeSpan| json!({"from": dates::rfc3339(gap.from_ms), "until": dates::rfc3339(gap.until_ms)});
    json!({
        "bucket": summary.history.bucket, "cluster_id": summary.history.cluster, "state": summary.state(),
        "earliest": summary.earliest_ms().map(dates::rfc3339), "latest": summary.latest_ms().map(dates::rfc3339),
        "gaps": summary.gaps().map(gap).collect::<Vec<_>>(), "missing": summary.missing, "files": summary.files, "bytes": summary.bytes,
    })
}
