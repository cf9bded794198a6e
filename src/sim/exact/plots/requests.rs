//! Plots about single requests. No node is lost in them.

use std::time::Duration;

use super::stage::{text_of, until, wait_s};
use super::{Played, broken, ensure};
use crate::evidence::Violation;
use crate::exact::Stage;
use crate::exact::clients::{path, terms};
use crate::world::address;
use starling_node::operation::{
    Atomic, AtomicAnswer, AtomicOperation, BucketPatch, Service, Write,
};
use starling_protocol::causality::Intent;
use starling_storage::Space;
use starling_types::Level;

const INTENT: Option<Intent> = Some(Intent { key: 1, request: 1 });

impl Stage {
    async fn atomic(&self, operations: Vec<AtomicOperation>) -> Result<AtomicAnswer, Violation> {
        let sending = self.through(0, async |node, bucket| {
            node.atomic(Atomic {
                bucket,
                operations,
                intent: INTENT,
                account: None,
                terms: terms(None),
            })
            .await
        });
        let sent = sending.await.ok_or_else(|| broken("the node does not serve"))?;
        sent.map_err(|error| broken(format!("a batch has failed: {error}")))
    }

    /// The index of the last entry on a node's disk.
    fn last_index(&self, node: usize) -> u64 {
        let entries =
            self.world.machines[node].running().map(|it| it.disk.memory().entries(Space::Log));
        let last = entries.into_iter().flatten().last();
        last.and_then(|(key, _)| key.last_chunk().copied()).map_or(0, u64::from_be_bytes)
    }

    fn elections(&self) -> Vec<String> {
        let metrics =
            self.world.machines.iter().filter_map(|it| Some(it.running()?.metrics.encode()));
        let count = |text: String| {
            text.lines().find(|it| it.starts_with("starling_exact_elections")).map(str::to_owned)
        };
        metrics.filter_map(count).collect()
    }
}

/// In an ordinary bucket, two isolated replicas each store an attempt of the same write. A client sees and deletes one
/// attempt. The other attempt reaches the remaining replicas later, and must not bring the value back.
pub(super) async fn an_attempt_comes_late(stage: &Stage, is_first_late: bool) -> Played {
    stage.begin(None).await?;
    let stage = stage.ordinary();
    let mut write = Write { intent: INTENT, ..stage.write_of("k", "x") };
    write.terms.level = Some(Level::One);
    stage.split(&[0], &[1, 2]);
    stage.split(&[1], &[2]);
    wait_s(8).await;
    for node in [0, 1] {
        stage.send(node, write.clone()).await.map_err(|error| broken(error.to_string()))?;
    }
    let late = usize::from(!is_first_late);
    stage.heal();
    stage.split(&[late], &stage.others(&[late]));
    wait_s(8).await;
    stage.expect(2, "k", Some("x")).await?;
    stage.put(2, "k", "").await?;
    stage.heal();
    wait_s(15).await;
    stage.expect(late, "k", None).await
}

/// Two nodes confirm that the bucket is empty, and are cut off before they learn that it has become exact.
pub(super) async fn a_split_as_the_bucket_becomes_exact(stage: &Stage) -> Played {
    (0..5).for_each(|node| stage.power_on(node));
    stage.ordinary().put(0, "k", "formed").await?;
    wait_s(2).await;
    let holders = stage.holders();
    let slow = Duration::from_millis(30);
    let cut_off = stage.others(&holders);
    for (from, to) in holders.iter().flat_map(|from| cut_off.iter().map(move |to| (*from, *to))) {
        stage.world.common.network.delay(&address(from), &address(to), slow..=slow);
    }
    let patch = BucketPatch { exact: Some(Some(true)), ..BucketPatch::default() };
    let patching =
        stage.through(holders[0], async |node, bucket| node.patch_bucket(bucket, patch).await);
    let splitting = async {
        until("the bucket is exact", || stage.state().features.exact(&stage.bucket).is_some())
            .await?;
        stage.split(&cut_off, &holders);
        Ok(())
    };
    tokio::join!(biased; patching, splitting).1?;
    for key in (0..10).map(|number| format!("k{number}")) {
        stage.put(holders[0], &key, "new").await?;
        let got = stage.get(cut_off[0], &key, Level::Quorum).await;
        let is_right = got.as_ref().map_or(true, |got| text_of(got).is_some());
        ensure(is_right, format!("a read has missed a completed write: {got:?}"))?;
    }
    Ok(())
}

/// All clocks are two days ahead for a few seconds. The other nodes would outvote the leader's alone.
pub(super) async fn the_clocks_jump(stage: &Stage) -> Played {
    const TWO_DAYS_MS: i64 = 2 * 86_400_000;
    stage.begin(None).await?;
    let write = || vec![AtomicOperation::Write(Box::new(stage.write_of("k", "x")))];
    stage.atomic(write()).await?;
    for by_ms in [TWO_DAYS_MS, -TWO_DAYS_MS] {
        for machine in &stage.world.machines {
            machine.clock.jump(by_ms);
        }
        wait_s(5).await;
    }
    ensure(stage.atomic(write()).await?.is_replay, "a retried write was applied twice")
}

/// A read-only batch must not use up its `Idempotency-Key`, which a later write reuses.
pub(super) async fn a_batch_only_reads(stage: &Stage) -> Played {
    stage.begin(None).await?;
    stage.put(0, "k", "x").await?;
    wait_s(1).await;
    let rows =
        || stage.world.machines[0].running().map(|it| it.disk.memory().entries(Space::Exact));
    let before = rows();
    stage.atomic(vec![AtomicOperation::Read(path(&stage.bucket, "k").key, Vec::new())]).await?;
    wait_s(1).await;
    ensure(rows() == before, "a read has stored something")?;
    let wrote =
        stage.atomic(vec![AtomicOperation::Write(Box::new(stage.write_of("k", "y")))]).await?;
    ensure(wrote.is_done && !wrote.is_replay, "a reader has used up a writer's Idempotency-Key")
}

/// One node can't reach the leader directly. Requests through that node must still succeed.
pub(super) async fn one_link_is_dead(stage: &Stage, is_member: bool) -> Played {
    stage.begin(None).await?;
    let voters = stage.voters().await?;
    let node = if is_member { voters[1] } else { stage.others(&voters)[0] };
    stage.split(&[node], &voters[..1]);
    for value in (0..20).map(|number| number.to_string()) {
        let wrote = stage.send(node, stage.write_of("k", &value)).await;
        wrote.map_err(|error| broken(format!("one dead link has failed a write: {error}")))?;
        stage.expect(node, "k", Some(&value)).await?;
        wait_s(1).await;
    }
    stage.verdict(voters[2], "dead-link").await.map(drop)
}

/// A large batch on slow disks must not cause an election, and must be appended only once.
pub(super) async fn all_disks_are_slow(stage: &Stage) -> Played {
    stage.begin(None).await?;
    stage.put(0, "k", "x").await?;
    let leader = stage.leader().await?;
    let ms = Duration::from_millis;
    let elections = stage.elections();
    let index = stage.last_index(leader);
    for machine in &stage.world.machines {
        machine.set_disk_faults(|faults| faults.read = ms(30)..=ms(30));
    }
    let write =
        |number| AtomicOperation::Write(Box::new(stage.write_of(&format!("k{number}"), "x")));
    stage.atomic((0..500).map(write).collect()).await?;
    ensure(stage.elections() == elections, "a slow batch caused an election")?;
    let appended = stage.last_index(leader) - index;
    ensure(appended == 1, format!("one batch was appended {appended} times"))
}

/// All nodes are up, but the voters can't reach each other. The status must report that, and must not mark any node as
/// safe to stop.
pub(super) async fn the_voters_lose_their_links(stage: &Stage) -> Played {
    stage.begin(None).await?;
    let voters = stage.voters().await?;
    stage.split(&voters[..1], &voters[1..]);
    stage.split(&voters[1..2], &voters[2..]);
    let other = stage.others(&voters)[0];
    stage.verdict(other, "exact-bucket-cut-apart").await?;
    let view = stage.through(other, async |node, _| node.overview().await.ok()).await.flatten();
    let may_stop = view.map(|view| view.nodes.iter().any(|node| node.may_stop));
    ensure(may_stop == Some(false), "a node may stop although links are dead")?;
    stage.heal();
    stage.put(other, "k", "x").await.map(drop)
}
