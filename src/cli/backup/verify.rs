//! `starling backup verify`.

use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;

use super::TargetArgs;
use super::list::describe_history;
use crate::exit::Outcome;
use crate::output;
use starling_admin::words::counted;
use starling_backup::history::overview::HistorySummary;
use starling_backup::verify::{VerifiedBackup, verify};
use starling_types::Ttl;

#[derive(Args, Debug)]
#[command(
    after_help = "Exit codes: 0 the backup is sound; 1 a file is missing or damaged, the backup is too old, or the target can't be read; \
                        2 wrong usage;\n4 the backup is sound, and there are foreign files"
)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// The backup, as `starling backup list` names it [default: the latest, and all histories]
    backup: Option<String>,
    /// Fail if the backup is partial, or if it or a history's latest moment is older than this, such as 26h
    #[arg(long, value_name = "TIME")]
    max_age: Option<Ttl>,
    /// Name foreign files, and exit with 0 anyway
    #[arg(long)]
    allow_foreign: bool,
    /// How many files are read at once. Each is held in memory
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = super::jobs())]
    jobs: u16,
    /// Write the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(args: VerifyArgs) -> anyhow::Result<Outcome> {
    let target = args.target.place().open()?;
    let verified = verify(&target, args.backup.as_deref(), args.jobs).await?;
    print(&verified.backup, &verified.histories, args.json)?;
    verified.check(args.max_age)?;
    Ok(if verified.backup.foreign.is_empty() || args.allow_foreign {
        Outcome::Done
    } else {
        Outcome::Code(4)
    })
}

fn print(
    backup: &VerifiedBackup,
    histories: &[HistorySummary<'_>],
    as_json: bool,
) -> std::io::Result<()> {
    let found: [(&str, Vec<&String>); 3] = [
        (
            "missing",
            backup.missing.iter().chain(histories.iter().flat_map(|it| &it.missing)).collect(),
        ),
        (
            "damaged",
            backup.damaged.iter().chain(histories.iter().flat_map(|it| &it.damaged)).collect(),
        ),
        ("foreign", backup.foreign.iter().collect()),
    ];
    if as_json {
        let is_sound = backup.is_sound() && histories.iter().all(HistorySummary::is_sound);
        let mut result = json!({"name": backup.name, "sound": is_sound, "files": backup.files, "bytes": backup.bytes});
        result["histories"] = histories.iter().map(describe_history).collect();
        found.iter().for_each(|(kind, paths)| result[kind] = json!(paths));
        return output::write_json(&result);
    }
    for (kind, paths) in found {
        paths.iter().try_for_each(|path| output::write_line(&format!("{kind}: {path}")))?;
    }
    if let Some(name) = backup.name.as_ref().filter(|_| backup.is_sound()) {
        output::write_line(&format!(
            "backup {name} is sound: {} files, {}",
            backup.files,
            HumanBytes(backup.bytes)
        ))?;
    }
    for HistorySummary { history, files, bytes, .. } in histories.iter().filter(|it| it.is_sound())
    {
        let size = format!("{}, {}", counted(*files as u64, "file", "files"), HumanBytes(*bytes));
        output::write_line(&format!(
            "the history of {} from cluster {} is sound: {size}",
            history.bucket,
            history.short_cluster()
        ))?;
    }
    Ok(())
}
