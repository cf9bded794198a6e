//! The retention that a target remembers, so that one start with a shorter `--keep` deletes nothing.

use serde::{Deserialize, Serialize};

use super::FollowOptions;
use crate::history::timeline::Timeline;
use crate::target::BackupTarget;
use starling_types::Ttl;

const PATH: &str = "history/retention.json";

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

#[derive(Serialize, Deserialize)]
struct Retention {
    keep: Ttl,
}

/// Returns the target's retention, after a follower's options have changed it. Call it before each deletion, because the
/// target may have been swapped, or another follower may have raised it.
pub(super) async fn settle(target: &BackupTarget, options: &FollowOptions) -> anyhow::Result<Ttl> {
    let asked = options.keep;
    let stored = target.read::<Retention>(&PATH.into()).await?.sound().map(|it| it.keep);
    let remembered = match stored {
        // Consent for some buckets must not shorten the histories of the others, or the backups.
        _ if options.may_shorten && options.bucket.is_empty() => asked,
        Some(stored) if stored.ms() >= asked.ms() => stored,
        Some(_) => asked,
        None => evident(target, asked).await?,
    };
    if stored != Some(remembered) {
        // A full target takes no upload, and needs its deletions most. The next call tries again.
        drop(target.write(&PATH.into(), &Retention { keep: remembered }).await);
    }
    Ok(remembered)
}

/// The retention of a target that has stored none: `asked`, or as long as its histories reach back.
async fn evident(target: &BackupTarget, asked: Ttl) -> anyhow::Result<Ttl> {
    let mut longest_ms = 0;
    for history in target.histories().await? {
        longest_ms = longest_ms.max(kept_ms(&history.timeline().await?));
    }
    if longest_ms <= asked.ms() {
        return Ok(asked);
    }
    let days = longest_ms.min(Ttl::MOST_MS).div_ceil(DAY_MS);
    Ok(format!("{days}d").parse()?)
}

/// How far a history reaches back. An idle bucket's first mark stays at any age, so that one counts for a day at most.
fn kept_ms(timeline: &Timeline<'_>) -> u64 {
    let marked = timeline.files.iter().filter(|file| file.name.span().is_some());
    let times = Vec::from_iter(marked.map(|file| file.name.followed_ms()));
    let [first_ms, second_ms, ..] = times[..] else { return 0 };
    let latest_ms = times.iter().copied().fold(timeline.end.followed_ms, u64::max);
    latest_ms - first_ms.max(second_ms.saturating_sub(DAY_MS))
}
