//! `starling backup list`, and the names of backups.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::coverage;
use super::documents::{BackupPlan, Completion};
use super::history::overview::{self, HistorySummary};
use super::order::StoredBackup;
use super::target::TargetArgs;
use crate::exit::Outcome;
use crate::output::{self, span, tell};
use crate::table::{Align, Table};

/// How far the clocks of two machines may differ.
const CLOCKS_DIFFER_MS: u64 = 5 * 60 * 1_000;

#[derive(Args, Debug)]
pub(crate) struct ListBackupsArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Write the list as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: ListBackupsArgs) -> anyhow::Result<Outcome> {
    let target = args.target.open()?;
    let mut backups = Vec::new();
    for StoredBackup { name, folder, completion, .. } in target.backups_in_order().await? {
        if folder.is_complete {
            backups.push((name, completion));
        } else {
            tell!("starling: {name} is unfinished; the next backup uses its files, and deletes it");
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
            listed["histories"] = histories.iter().map(HistorySummary::describe).collect();
        }
        output::write_json(&listed)?;
    } else if backups.is_empty() && histories.is_empty() {
        tell!("starling: {} has no complete backup", target.name);
    } else {
        let tables = [
            (!backups.is_empty()).then(|| render(&backups)),
            (!histories.is_empty()).then(|| overview::render(&histories)),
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
        ]);
    }
    table.render()
}

/// The state of a finished backup.
pub(super) fn state(plan: &BackupPlan) -> &'static str {
    if coverage::gaps(plan).is_empty() { "complete" } else { "partial" }
}

/// Names a finished backup, with its age and its cluster.
pub(super) fn introduce(name: &str, plan: &BackupPlan) -> String {
    let age = match seconds_since(plan.begun_ms) {
        Some(seconds) => format!("{} old", span(seconds)),
        None => "dated in the future".into(),
    };
    format!("backup {name}, {}, {age}, of cluster {}", state(plan), short_cluster(plan))
}

/// How long ago a time was. `None` if it is well in the future.
pub(super) fn seconds_since(ms: u64) -> Option<u64> {
    let now_ms = now_ms();
    (ms <= now_ms + CLOCKS_DIFFER_MS).then(|| now_ms.saturating_sub(ms) / 1_000)
}

fn short_cluster(plan: &BackupPlan) -> String {
    plan.cluster_id.chars().take(8).collect()
}

/// A backup as `--json` shows it.
pub(super) fn describe(name: &str, completion: &Completion) -> Value {
    let Completion { plan, finished_ms, files, bytes, .. } = completion;
    json!({
        "name": name,
        "state": state(plan),
        "begun": rfc3339(plan.begun_ms),
        "finished": rfc3339(*finished_ms),
        "cluster_id": plan.cluster_id,
        "nodes": plan.nodes.keys().collect::<Vec<_>>(),
        "absent": plan.absent,
        "files": files,
        "bytes": bytes,
    })
}

/// The name of a backup that begins at this time: the date and the time in UTC.
pub(super) fn name_at(ms: u64) -> String {
    let at = moment(ms);
    let (hour, minute, second, milli) = at.to_hms_milli();
    format!("{}T{hour:02}{minute:02}{second:02}.{milli:03}Z", at.date())
}

pub(super) fn now_ms() -> u64 {
    u64::try_from(OffsetDateTime::now_utc().unix_timestamp_nanos() / 1_000_000).unwrap_or_default()
}

pub(super) fn rfc3339(ms: u64) -> String {
    moment(ms).format(&Rfc3339).unwrap_or_default()
}

/// A date with three decimals, as the API writes it.
pub(super) fn rfc3339_with_ms(ms: u64) -> String {
    format!("{}.{:03}Z", rfc3339(ms - ms % 1_000).trim_end_matches('Z'), ms % 1_000)
}

fn moment(ms: u64) -> OffsetDateTime {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(ms) * 1_000_000);
    at.unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
