//! Scripted situations in which a simpler design would miss a change (correctness, section 13). Each runs on three
//! nodes, without other clients or faults.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, join_all};
use tokio::time::timeout;

use super::reader::{Manner, patience, quorum_terms, through};
use super::stage::{ALL, KEYS, PROMPTLY, Played, Stage, Written, pause};
use crate::disk::DiskFaults;
use crate::evidence::Violation;
use crate::properties::p15_latest_states as p15;
use crate::world::{World, node_id};
use starling_node::operation::{ChangeRequest, Get, JoinRequest, Service};
use starling_protocol::cluster::ClusterState;
use starling_storage::Space;
use starling_types::Level;

type Plot = for<'a> fn(&'a Stage) -> LocalBoxFuture<'a, Played>;

macro_rules! plots {
    ($($plot:ident),+ $(,)?) => {
        &[$((stringify!($plot), |stage| Box::pin($plot(stage)))),+]
    };
}

/// All plots, with their names.
pub(crate) const PLOTS: &[(&str, Plot)] = plots![
    writes_reach_few_replicas,
    concurrent_writes_reach_one_replica_each,
    one_replica_has_a_write_when_the_reader_begins,
    a_reader_goes_back_and_changes_nodes,
    disks_are_slow,
    stamps_leave_no_entries_before_a_restart,
    a_node_is_down_when_the_reader_begins,
    deletions_are_purged_while_the_reader_is_away,
    a_key_is_purged_during_a_round,
    keys_change_and_the_reader_crashes_during_a_copy,
    a_list_is_damaged,
    clocks_are_ahead_during_a_copy,
    nodes_join_while_a_reader_waits,
    clients_wait_for_keys,
];

/// Plays the plot with this number.
pub(crate) async fn play(world: &Arc<World>, number: usize) -> Vec<Violation> {
    let (name, plot) = PLOTS[number];
    world.common.trace.note("plot", name);
    let played = async { plot(&Stage::set(world).await?).await };
    played
        .await
        .err()
        .map(|text| Violation::new(p15::NAME, format!("{name}: {text}")))
        .into_iter()
        .collect()
}

async fn writes_reach_few_replicas(stage: &Stage) -> Played {
    let mut copy = stage.reader(2).await?;
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Value, &[1, 2])).await?;
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Sibling, &[0])).await?;
    // Freeze one node. It must not delay the reader's pages for long.
    stage.world.machines[0].running().into_iter().for_each(|running| running.process.stop());
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Sibling, &[1, 2])).await
}

async fn concurrent_writes_reach_one_replica_each(stage: &Stage) -> Played {
    let mut copy = stage.reader(2).await?;
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Sibling, &[0])).await?;
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Sibling, &[1])).await
}

async fn one_replica_has_a_write_when_the_reader_begins(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, &[0]).await?;
    let mut copy = stage.reader(2).await?;
    pause(2_000).await;
    stage.repair().await?;
    stage.check(&mut copy, 0).await
}

async fn a_reader_goes_back_and_changes_nodes(stage: &Stage) -> Played {
    let mut copy = stage.reader(0).await?;
    let stored = copy.bookmark.clone();
    for node in [0, 1] {
        stage.write(KEYS, Written::Value, ALL).await?;
        copy.ask(node, Manner::default()).await;
        copy.crash(stored.clone());
    }
    stage.check(&mut copy, 0).await
}

async fn disks_are_slow(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, ALL).await?;
    let mut copy = stage.reader(0).await?;
    stage.disks(ALL, |disk| disk.sync = Duration::from_millis(800)..=Duration::from_millis(800));
    let reading = async {
        for _ in 0..20 {
            copy.ask(1, Manner::default()).await;
            pause(100).await;
        }
    };
    tokio::join!(stage.write(KEYS, Written::Value, ALL), reading).0?;
    stage.repair().await?;
    stage.check(&mut copy, 0).await
}

async fn stamps_leave_no_entries_before_a_restart(stage: &Stage) -> Played {
    for node in ALL {
        stage.put(KEYS, *node, Level::All).await;
    }
    stage.disks(ALL, |disk| disk.refusal = 1.0);
    for node in ALL {
        stage.put(KEYS, *node, Level::One).await;
    }
    stage.disks(ALL, |disk| disk.refusal = 0.0);
    let mut copy = stage.reader(0).await?;
    stage.kill(ALL);
    stage.power_on(ALL).await;
    stage.until("a write succeeds", async || stage.put(0..1, 0, Level::All).await).await?;
    stage.check(&mut copy, 0).await
}

async fn a_node_is_down_when_the_reader_begins(stage: &Stage) -> Played {
    stage.kill(&[2]);
    let mut copy = stage.reader(0).await?;
    stage.power_on(&[2]).await;
    pause(5_000).await;
    stage.write(KEYS, Written::Value, &[2]).await?;
    stage.hears(&mut copy, 0, async { Ok(()) }).await
}

async fn deletions_are_purged_while_the_reader_is_away(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, ALL).await?;
    stage.write(KEYS, Written::Deletion, &[0]).await?;
    let mut away = stage.reader(2).await?;
    let mut present = stage.reader(2).await?;
    stage.repair().await?;
    stage.check(&mut present, 0).await?;
    stage.purged(KEYS).await?;
    stage.check(&mut present, 0).await?;
    stage.check(&mut away, 1).await
}

async fn a_key_is_purged_during_a_round(stage: &Stage) -> Played {
    const SLOW: Duration = Duration::from_secs(20);
    stage.write(0..1, Written::Value, ALL).await?;
    let mut copy = stage.reader(0).await?;
    stage.write(0..1, Written::Deletion, ALL).await?;
    // Slow down record reads, so that the key is purged after the reader finds it in the change lists, but before its
    // record is read.
    stage.disks(ALL, |disk| (disk.miss, disk.read) = (1.0, SLOW..=SLOW));
    let purging = async {
        pause(50).await;
        stage.disks(ALL, |disk| *disk = DiskFaults::default());
        stage.purged(0..1).await
    };
    tokio::join!(copy.ask(0, Manner { timeout: 2 * SLOW, ..Manner::default() }), purging).1?;
    stage.check(&mut copy, 0).await
}

async fn keys_change_and_the_reader_crashes_during_a_copy(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, ALL).await?;
    let mut copy = stage.copier();
    copy.ask(0, Manner { limit: 2, pages: 4, ..Manner::default() }).await;
    copy.crash(copy.bookmark.clone());
    stage.write(0..KEYS.end / 2, Written::Value, ALL).await?;
    stage.check(&mut copy, 1).await
}

async fn a_list_is_damaged(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, &[0]).await?;
    let mut copy = stage.reader(2).await?;
    let mut finder = stage.reader(2).await?;
    stage.repair().await?;
    let disk = stage.world.machines[1].running().ok_or("a node is off")?.disk;
    for (row, _) in disk.memory().entries(Space::Changes) {
        disk.memory().damage(Space::Changes, row, Bytes::from_static(b"damaged"));
    }
    stage.check(&mut finder, 0).await?;
    pause(3_000).await;
    stage.check(&mut copy, 0).await?;
    // Check that the node with the damaged change list reports new changes again.
    stage.hears(&mut copy, 2, stage.write(KEYS, Written::Sibling, &[1])).await
}

async fn clocks_are_ahead_during_a_copy(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Expiring, ALL).await?;
    // Add a sibling, so that the key is not purged. A purge would make the reader copy the bucket again, which would
    // hide a missed expiry.
    stage.write(KEYS, Written::Sibling, ALL).await?;
    [1, 2].into_iter().for_each(|node| stage.world.machines[node].clock.jump(60_000));
    pause(2_000).await;
    let mut copy = stage.copier();
    copy.ask(0, Manner { pages: 3, ..Manner::default() }).await;
    pause(12_000).await;
    stage.check(&mut copy, 1).await
}

async fn nodes_join_while_a_reader_waits(stage: &Stage) -> Played {
    stage.write(KEYS, Written::Value, ALL).await?;
    stage.power_on(&[3, 4]).await;
    let mut copy = stage.reader(0).await?;
    let join = |number: usize| {
        let peer = Some(stage.world.machines[number].address().to_string());
        JoinRequest { id: node_id(number), peer, zone: None, weight: None }
    };
    let request = ChangeRequest { join: vec![join(3), join(4)], ..ChangeRequest::default() };
    let apply = |node| async move { Service::apply(&node, request).await.ok() };
    let is_over = |state: ClusterState| state.transition.is_none();
    let joining = async {
        through(&stage.world, 0, apply).await.ok_or("the transition does not begin")?;
        let has_ended = async || stage.world.observer.latest_state().is_some_and(is_over);
        stage.until("the transition ends", has_ended).await?;
        let is_written = stage.put(0..KEYS.end / 2, 0, Level::Quorum).await;
        is_written.then_some(()).ok_or_else(|| "a write has failed".into())
    };
    stage.hears(&mut copy, 0, joining).await?;
    stage.check(&mut copy, 0).await
}

async fn clients_wait_for_keys(stage: &Stage) -> Played {
    // The write comes between the client's read and its wait, or during the wait.
    for (waits_after_ms, nodes) in [(500, ALL), (0, &[1, 2]), (0, &[0])] {
        let wait = |key| {
            let path = stage.world.path(key);
            through(&stage.world, 2, move |node| async move {
                let get = || Get {
                    path: path.clone(),
                    version: None,
                    with_bodies: true,
                    terms: quorum_terms(),
                };
                let known = node.get(get()).await.ok()?.set;
                let mut watch = node.watch_key(path.clone()).ok()?;
                pause(waits_after_ms).await;
                let patience = patience(Duration::from_secs(20));
                loop {
                    watch.changed(known, &patience).await;
                    if node.get(get()).await.ok()?.set != known {
                        return Some(());
                    }
                }
            })
        };
        let writing = async {
            pause(200).await;
            stage.write(KEYS, Written::Sibling, nodes).await
        };
        let (heard, written) = tokio::join!(timeout(PROMPTLY, join_all(KEYS.map(wait))), writing);
        written?;
        if !heard.is_ok_and(|heard| heard.iter().all(Option::is_some)) {
            return Err(format!(
                "a client was not notified of a write to the nodes {nodes:?} within {PROMPTLY:?}"
            ));
        }
        stage.repair().await?;
    }
    Ok(())
}
