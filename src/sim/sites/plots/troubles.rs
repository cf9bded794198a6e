//! Plots in which a site's disks or clocks go wrong.

use tokio::time::sleep;

use super::{A, B, C, X, Y};
use crate::evidence::Violation;
use crate::sites::deployment::Checked;
use crate::sites::network::Blockage::{Refuse, RefuseAll};
use crate::sites::network::Leg::Request;
use crate::sites::network::Question::MayFence;
use crate::sites::stage::{PURGE_TIME, ROUND_TIME, SiteStage};
use starling_storage::MemoryStore;

/// Returns snapshots of B's disks that hold the value x. All sites have purged x by then.
async fn snapshots_with_a_purged_value(stage: &SiteStage<'_>) -> Checked<Vec<MemoryStore>> {
    let x = stage.put_everywhere(A, X).await?;
    let snapshots = stage.sites.snapshots(B);
    stage.delete(A, x).await?;
    for site in stage.sites.members() {
        stage.purges(site).await?;
    }
    Ok(snapshots)
}

pub(super) async fn a_site_is_rolled_back(stage: &SiteStage<'_>) -> Checked {
    stage.sites.roll_back(B, snapshots_with_a_purged_value(stage).await?);
    stage.recovers(B).await?;
    stage.put(B, Y).await?;
    sleep(PURGE_TIME).await;
    stage.sites.rejoin(B).await?;
    stage.ends_with(&[Y]).await
}

/// B pulls C's value y before its rollback is noticed. By then y is old, and A lacks it. The rejoin must keep it.
pub(super) async fn a_site_is_rolled_back_while_another_is_cut_off(
    stage: &SiteStage<'_>,
) -> Checked {
    stage.sites.join(&[C]).await?;
    stage.all_catch_up().await?;
    let [a_c, c_a, b_c, c_b] =
        [(A, C), (C, A), (B, C), (C, B)].map(|(from, to)| stage.block(from, to, RefuseAll));
    sleep(ROUND_TIME).await;
    stage.put(C, Y).await?;
    sleep(ROUND_TIME).await;
    let snapshots = stage.sites.snapshots(B);
    stage.put(B, X).await?;
    stage.catches_up(A, B).await?;
    let cuts = [(A, B), (B, A)].map(|(from, to)| stage.block(from, to, RefuseAll));
    stage.sites.roll_back(B, snapshots);
    stage.recovers(B).await?;
    drop((b_c, c_b));
    stage.catches_up(B, C).await?;
    drop(cuts);
    stage.sites.halts(B).await?;
    stage.sites.rejoin(B).await?;
    stage.catches_up(A, B).await?;
    drop((a_c, c_a));
    stage.ends_with(&[X, Y]).await
}

/// B's snapshots have the husk of x. At the rollback, A has only the husk of y.
pub(super) async fn a_rollback_leaves_different_husks(stage: &SiteStage<'_>) -> Checked {
    let x = stage.put_everywhere(B, X).await?;
    let fence = stage.block(B, A, Refuse(Request(MayFence)));
    stage.delete(B, x).await?;
    stage.purges(A).await?;
    let snapshots = stage.sites.snapshots(B);
    drop(fence);
    stage.purges(B).await?;
    let y = stage.put_everywhere(A, Y).await?;
    let fence = stage.block(A, B, Refuse(Request(MayFence)));
    stage.delete(A, y).await?;
    stage.purges(B).await?;
    let other_fence = stage.block(B, A, Refuse(Request(MayFence)));
    stage.sites.roll_back(B, snapshots);
    stage.sites.halts(B).await?;
    stage.sites.rejoin(B).await?;
    stage.all_catch_up().await?;
    drop((fence, other_fence));
    stage.ends_with(&[]).await
}

pub(super) async fn a_sole_replica_is_restored_without_a_value(stage: &SiteStage<'_>) -> Checked {
    stage.keep_one_replica(B).await?;
    let mut snapshots = stage.sites.snapshots(B);
    stage.put_everywhere(A, X).await?;
    let holder = stage.holder(B);
    stage.sites.restore(B, holder, snapshots.swap_remove(holder));
    stage.ends_with(&[X]).await
}

pub(super) async fn a_sole_replica_is_restored_with_a_purged_value(
    stage: &SiteStage<'_>,
) -> Checked {
    stage.keep_one_replica(B).await?;
    let mut snapshots = snapshots_with_a_purged_value(stage).await?;
    stage.put_everywhere(A, Y).await?;
    let holder = stage.holder(B);
    stage.sites.restore(B, holder, snapshots.swap_remove(holder));
    stage.ends_with(&[Y]).await
}

pub(super) async fn a_damaged_key_is_healed(stage: &SiteStage<'_>) -> Checked {
    stage.put_everywhere(B, X).await?;
    let cut = stage.block(B, A, RefuseAll);
    // A's record now differs from the lost one. Only A's position shows that it includes x.
    stage.put(A, Y).await?;
    stage.damage_key(B).await?;
    drop(cut);
    stage.ends_with(&[X, Y]).await
}

pub(super) async fn a_damaged_write_was_never_pulled(stage: &SiteStage<'_>) -> Checked {
    stage.put_everywhere(A, X).await?;
    let cut = stage.block(A, B, RefuseAll);
    sleep(ROUND_TIME).await;
    stage.put(B, Y).await?;
    stage.damage_key(B).await?;
    drop(cut);
    sleep(3 * PURGE_TIME).await;
    if stage.is_readable(B).await {
        return Err(Violation::new(
            "P1 no acknowledged write lost",
            "an older record has replaced a damaged one",
        ));
    }
    stage.accept_loss(B).await;
    stage.ends_with(&[X]).await
}

pub(super) async fn clocks_jump_past_an_expiry_and_back(stage: &SiteStage<'_>) -> Checked {
    const TWO_HOURS_MS: i64 = 2 * 3_600_000;
    stage.expire_in_an_hour(A).await?;
    let x = stage.put_everywhere(A, X).await?;
    let cuts = [(A, B), (B, A)].map(|(from, to)| stage.block(from, to, RefuseAll));
    sleep(ROUND_TIME).await;
    stage.move_clocks(A, TWO_HOURS_MS);
    sleep(ROUND_TIME).await;
    stage.move_clocks(A, -TWO_HOURS_MS);
    drop(cuts);
    stage.all_catch_up().await?;
    stage.delete(B, x).await?;
    stage.ends_with(&[]).await
}

pub(super) async fn full_disks_refuse_a_read_repair(stage: &SiteStage<'_>) -> Checked {
    let cut = stage.block(B, A, RefuseAll);
    sleep(ROUND_TIME).await;
    stage.put(A, X).await?;
    stage.fill_other_disks(A, true);
    sleep(ROUND_TIME).await;
    stage.put_on_one_replica(A, Y).await?;
    drop(cut);
    stage.catches_up(B, A).await?;
    stage.fill_other_disks(A, false);
    stage.ends_with(&[X, Y]).await
}
