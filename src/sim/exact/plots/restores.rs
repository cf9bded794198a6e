//! Plots in which disks are restored from snapshots.

use bytes::Bytes;

use super::stage::wait_s;
use super::{Played, broken, ensure};
use crate::evidence::Violation;
use crate::exact::Stage;
use crate::followers::reader::{patience, quorum_terms};
use crate::world::node_id;
use starling_node::operation::{
    BucketPatch, Condition, Follow, OperationError, Service, Since, WriteAnswer,
};
use starling_storage::MemoryStore;

impl Stage {
    pub(super) fn restart(&self, node: usize, disk: Option<MemoryStore>) {
        self.kill(node);
        disk.into_iter()
            .for_each(|disk| self.world.machines[node].with_disk_at_rest(|it| *it = disk));
        self.power_on(node);
    }

    /// Reads the change feed to its end. Returns whether there was a reset, and the final position.
    async fn follow(&self, since: Since) -> Result<(bool, Since), Violation> {
        let following = self.through(0, async |node, bucket| {
            let terms = quorum_terms();
            let prefix = Bytes::new();
            let timeout = std::time::Duration::from_secs(5);
            let request_id = terms.request_id;
            let follow = Follow {
                bucket,
                prefix,
                since,
                limit: 100,
                with_values: false,
                timeout,
                request_id,
            };
            let mut follower = node.follow(follow).ok()?;
            let mut has_reset = false;
            loop {
                let page = follower.next(&patience(std::time::Duration::ZERO)).await.ok()?;
                has_reset |= page.reset;
                if page.caught_up {
                    return Some((has_reset, Since::Position(page.next)));
                }
            }
        });
        following
            .await
            .flatten()
            .ok_or_else(|| broken(format!("{} can't be followed", self.bucket)))
    }

    /// Sends a conditional write, which requires that the key still has the ETag in the earlier response `wrote`.
    /// Returns whether the condition held.
    async fn matches(&self, key: &str, wrote: &WriteAnswer) -> Result<bool, Violation> {
        let mut write = self.write_of(key, "replaced");
        write.mutation.conditions = vec![Condition::SetIsOneOf(wrote.set.into_iter().collect())];
        match self.send(0, write).await {
            Ok(_) => Ok(true),
            Err(OperationError::PreconditionFailed { .. }) => Ok(false),
            Err(error) => Err(broken(format!("{key} can't be written: {error}"))),
        }
    }
}

/// Makes the members' histories diverge. Members `restored` and `knowing` commit a write. Then `knowing` is cut off,
/// and `restored` is rolled back to a snapshot and commits a different write with member `lagging`.
///
/// - `is_restarted`: `restored` also restarts before the first of these writes, so both may have the same Raft term.
/// - `retires`: the log of `knowing` is truncated, so it gives up its membership. The first write then survives only in
///   the data left on its disk.
pub(super) async fn members_differ(stage: &Stage, is_restarted: bool, retires: bool) -> Played {
    stage.begin(None).await?;
    let [restored, knowing, lagging] = stage.voters().await?[..] else { unreachable!("n is 3") };
    stage.put(restored, "k", "old").await?;
    wait_s(2).await;
    stage.split(&[lagging], &[restored, knowing]);
    let snapshot = stage.world.machines[restored].snapshot();
    if is_restarted {
        stage.restart(restored, None);
    }
    stage.put(restored, "k", "first").await?;
    wait_s(2).await;
    stage.heal();
    stage.split(&[knowing], &[restored, lagging]);
    stage.restart(restored, Some(snapshot));
    stage.put(restored, "k", "second").await?;
    if retires {
        stage.kill(knowing);
        stage.world.machines[knowing].cut_log_at_next_start();
        stage.power_on(knowing);
    }
    stage.heal();
    wait_s(5).await;
    // A real node restarts itself when it learns that its data is outdated.
    stage.restart(restored, None);
    stage.verdict(lagging, "exact-copies-differ").await?;
    wait_s(2).await;
    let alarms = |node: &usize| {
        stage.world.machines[*node].running().map_or(0, |it| it.metrics.alarms("members-differ"))
    };
    ensure(
        [restored, knowing, lagging].iter().map(alarms).sum::<u64>() > 0,
        "no alarm was raised",
    )?;
    let (chosen, value) = if is_restarted { (lagging, "second") } else { (knowing, "first") };
    let choose = async move |node: std::sync::Arc<starling_node::Node>, bucket| {
        node.choose_copy(bucket, node_id(chosen)).await.is_ok()
    };
    stage.operate("chooses a copy", choose).await?;
    stage.settle(1).await?;
    stage.expect(restored, "k", Some(value)).await
}

/// All disks, and optionally the clocks, are restored to one moment. ETags and feed positions from after that moment
/// must become invalid.
pub(super) async fn all_disks_go_back(stage: &Stage, is_clock_back: bool) -> Played {
    stage.begin(None).await?;
    let stages = [stage.clone(), stage.ordinary()];
    let mut positions = Vec::new();
    for stage in &stages {
        let patch = BucketPatch { changes: Some(Some(true)), ..BucketPatch::default() };
        stage
            .operate("enables the change feed", async |node, bucket| {
                node.patch_bucket(bucket, patch).await.is_ok()
            })
            .await?;
        positions.push(stage.follow(Since::Beginning).await?.1);
    }
    let kept = stage.put(0, "kept", "old").await?;
    wait_s(1).await;
    let snapshots: Vec<_> = stage.world.machines.iter().map(|machine| machine.snapshot()).collect();
    (0..3).for_each(|node| stage.restart(node, None));
    stage.settle(0).await?;
    let lost = stage.put(0, "k", "lost").await?;
    for (stage, position) in stages.iter().zip(&mut positions) {
        stage.put(0, "other", "lost").await?;
        let (has_reset, next) = stage.follow(position.clone()).await?;
        ensure(
            !has_reset,
            format!("an ordinary restart has reset a follower of {}", stage.bucket),
        )?;
        *position = next;
    }
    (0..3).for_each(|node| stage.kill(node));
    for (machine, snapshot) in stage.world.machines.iter().zip(snapshots) {
        machine.clock.jump(if is_clock_back { -3_600_000 } else { 0 });
        stage.restart(machine.number, Some(snapshot));
    }
    stage.settle(0).await?;
    let new = stage.put(0, "k", "new").await?;
    let least = if is_clock_back { kept.revision } else { lost.revision };
    ensure(new.revision > least, format!("revision {:?} is not above {least:?}", new.revision))?;
    ensure(!stage.matches("k", &lost).await?, "an ETag from after the snapshots has matched")?;
    ensure(stage.matches("kept", &kept).await?, "an ETag from before the snapshots is void")?;
    for (stage, position) in stages.iter().zip(positions) {
        let (has_reset, _) = stage.follow(position).await?;
        ensure(has_reset, format!("a follower of {} keeps writes that are lost", stage.bucket))?;
    }
    Ok(())
}
