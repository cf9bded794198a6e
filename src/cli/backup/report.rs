//! The result of a restore or a recovery.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::{Value, json};

use crate::bucket_contents::describe_keys;
use crate::exit::Outcome;
use crate::output::{self, tell};
use starling_admin::client::Client;
use starling_admin::words::counted;
use starling_backup::history::file::Mark;
use starling_backup::restore::{RestoreEnd, RestoreOptions, Restored, RestoredKeys};
use starling_import::check_doubt;
use starling_types::Bucket;
use starling_types::dates;

/// The exit code if buckets or keys were left out.
pub(super) const LEFT_OUT: u8 = 4;

/// Fails unless everything was restored.
pub(super) fn conclude(options: &RestoreOptions, end: RestoreEnd) -> anyhow::Result<Outcome> {
    check(options, &end)?;
    ensure!(
        end.lacks_replicas.is_empty(),
        "keys of {} may be missing, because --without leaves too few of their replicas",
        end.lacks_replicas.join(", ")
    );
    if let Some(step) = end.next_step {
        tell!("starling: {step}");
    }
    end.cleaned.map(|()| if end.is_whole { Outcome::Done } else { Outcome::Code(LEFT_OUT) })
}

fn origin(end: &RestoreEnd) -> String {
    match (&end.moments, &end.name) {
        (Some(_), name) if name == "latest" => "history".into(),
        (Some(_), name) => format!("history at {name}"),
        (None, name) => format!("backup {name}"),
    }
}

pub(super) fn as_json(RestoreEnd { name, moments, restored, took, .. }: &RestoreEnd) -> Value {
    json!({
        "name": name, "keys": restored.sum(|it| it.keys), "present": restored.sum(|it| it.present),
        "expired": restored.sum(|it| it.expired), "refused": restored.sum(|it| it.refused), "buckets": restored.buckets,
        "failed": restored.failed, "seconds": took.as_secs_f64(), "moments": moments.as_ref().map(times_of),
        "deleted": restored.sum(|it| it.deleted), "differing": restored.sum(|it| it.differing)
    })
}

/// Prints the state of each bucket, and a summary.
pub(super) async fn print(client: &Client, end: &RestoreEnd) -> std::io::Result<()> {
    let restored @ Restored { buckets, failed } = &end.restored;
    for bucket in &end.restored_before {
        output::write_line(&format!("{bucket}: restored by an earlier run"))?;
    }
    for (bucket, counts) in buckets.iter().filter(|(bucket, _)| !failed.contains_key(*bucket)) {
        output::write_line(&format!("{bucket}: {}", describe_counts(counts)))?;
    }
    for bucket in failed.keys() {
        // The batches that were under way have written an unknown number of keys, so count them in the cluster.
        let keys = describe_keys(client, bucket).await.unwrap_or_else(|_| "its keys".into());
        output::write_line(&format!("{bucket}: FAILED, with {keys} in the cluster"))?;
    }
    if !failed.is_empty() {
        let buckets = counted(failed.len() as u64, "bucket", "buckets");
        return output::write_line(&format!("{buckets} from {} failed", origin(end)));
    }
    let keys = counted(restored.sum(|it| it.keys), "key", "keys");
    let mut line =
        format!("restored {keys} from {} in {:.1} s", origin(end), end.took.as_secs_f64());
    let present = restored.sum(|it| it.present);
    line.extend(
        (present > 0).then(|| format!("; {} there already", counted(present, "was", "were"))),
    );
    let expired = restored.sum(|it| it.expired);
    line.extend((expired > 0).then(|| format!("; {expired} expired since")));
    output::write_line(&line)
}

fn describe_counts(counts: &RestoredKeys) -> String {
    let mut text = counted(counts.keys, "key", "keys");
    let others = [
        (counts.present, "there already"),
        (counts.differing, "with another value"),
        (counts.deleted, "LACKING, because they were deleted"),
        (counts.refused, "LACKING, because the cluster can't take them"),
        (counts.in_doubt, "in doubt"),
    ];
    for (keys, state) in others.into_iter().filter(|(keys, _)| *keys > 0) {
        text += &format!("; {keys} {state}");
    }
    text
}

fn check(args: &RestoreOptions, end: &RestoreEnd) -> anyhow::Result<()> {
    let restored @ Restored { failed, .. } = &end.restored;
    let origin = origin(end);
    let refused = restored.sum(|it| it.refused);
    let names: Vec<&str> = failed.keys().map(Bucket::as_str).collect();
    let shares = match args.only {
        Some(_) => ". If a bucket was dropped, or you drop it now, run ALL shares again",
        None => "",
    };
    ensure!(
        failed.is_empty(),
        "the restore is incomplete: {} failed, as said above. Remove the cause, and restore the {origin} again, with --yes{shares}",
        names.join(", ")
    );
    ensure!(refused == 0, "the cluster can't take {refused} of the keys, as said above");
    check_doubt(restored.sum(|it| it.in_doubt))?;
    if let Some(share) = args.only {
        tell!(
            "starling: this was share {share}. The restore is complete once all shares have ended"
        );
    }
    if restored.sum(|it| it.keys + it.deleted + it.differing) == 0 {
        warn_of_no_keys(args, &origin, restored);
    }
    Ok(())
}

fn times_of(moments: &BTreeMap<Bucket, Mark>) -> BTreeMap<&Bucket, Value> {
    let times = |mark: &Mark| json!({"begun": dates::rfc3339(mark.begun_ms), "ended": dates::rfc3339(mark.ended_ms)});
    moments.iter().map(|(bucket, mark)| (bucket, times(mark))).collect()
}

fn warn_of_no_keys(args: &RestoreOptions, origin: &str, restored: &Restored) {
    let present = restored.sum(|it| it.present);
    let expired = restored.sum(|it| it.expired);
    // The other shares, the histories or an earlier run may have all buckets.
    let has_no_part = (args.only.is_some() || args.without_history || args.at.is_some())
        && restored.buckets.is_empty();
    if !has_no_part && (present == 0 || args.only_missing) {
        let why = match (present, expired, &args.part.prefix) {
            (1.., ..) => "All its keys have a value in the cluster",
            (0, 1.., _) => "All its keys have expired",
            (0, 0, Some(_)) => "It has no key with this prefix",
            (0, 0, None) => "It has no keys",
        };
        let advice = match args.at {
            Some(_) => "`starling backup history` shows when they had a value",
            None => {
                "it may have been made after their loss: `starling backup list` shows the other backups, and \
                     `starling backup show` what each holds"
            }
        };
        let share = args.only.map_or_else(String::new, |share| format!("share {share} of "));
        tell!(
            "starling: warning: NO KEY WAS RESTORED from {share}{origin}. {why}. If keys are missing, {advice}"
        );
    }
}
