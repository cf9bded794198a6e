//! A node's overview of its cluster: the summary sentence, and the facts behind it.

use std::time::Duration;

use bytes::Bytes;

use super::topology::{join, three_and_a_candidate, write_all};
use super::world::{World, id, keys, path};
use crate::operation::{BucketChange, ChangeRequest, OperationError, Service};
use crate::view::{ClusterView, CopiesView, NodeState, NodeView, PhaseView, Readiness, Severity};
use starling_storage::schema::record_key;
use starling_storage::{MemoryStore, Space};
use starling_types::{Bucket, KeyPath, Level, Weight};

const WELL: &str = "All data is safe. Nothing to do.";

async fn look(world: &World, through: usize) -> ClusterView {
    world.member(through).node.overview().await.expect("it serves")
}

async fn sentence(world: &World, through: usize) -> String {
    look(world, through).await.verdict.expect("an overview has a verdict").sentence
}

/// Waits until a node's summary has the expected text.
async fn says(world: &World, through: usize, expected: &str) {
    let mut said = String::new();
    for _ in 0..300 {
        said = sentence(world, through).await;
        if said == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    panic!("expected {expected:?}, got {said:?}");
}

fn node(view: &ClusterView, i: usize) -> &NodeView {
    view.nodes.iter().rfind(|node| node.id == id(i)).expect("it is listed")
}

/// `partitions[i]` is the number of partitions with `i` live copies.
fn copies(partitions: &[u32]) -> Option<CopiesView> {
    Some(CopiesView { wanted: partitions.len() as u8 - 1, partitions: partitions.into() })
}

#[tokio::test(start_paused = true)]
async fn a_healthy_cluster_is_reported_as_healthy_with_the_status_of_every_node() {
    let world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys(20), "v").await;
    let view = look(&world, 2).await;
    let verdict = view.verdict.clone().expect("an overview has a verdict");
    assert_eq!((verdict.severity, verdict.sentence.as_str()), (Severity::Ok, WELL));
    assert!(verdict.also.is_empty(), "{verdict:?}");
    assert_eq!(view.copies, copies(&[0, 0, 0, 16]));
    for i in 1..=3 {
        let node = node(&view, i);
        assert!(node.may_stop, "{node:?}");
        let status = node.status.as_ref().expect("it was asked");
        assert!(status.takes_writes && status.alarms.is_empty(), "{status:?}");
        assert_eq!((status.incomplete_partitions, status.damaged_keys), (0, 0));
    }
    let repair = world.member(2).node.repair_of_all().await.expect("it serves");
    assert_eq!(repair.nodes.len(), 3);
    assert!(repair.nodes.iter().all(|node| node.pairs.len() == 2), "{repair:?}");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_go_down_are_reported_with_advice() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    assert_eq!(sentence(&world, 1).await, WELL);
    world.crash(3);
    says(&world, 1, "All data is safe. Start node-3 again.").await;
    let view = look(&world, 1).await;
    assert_eq!(view.copies, copies(&[0, 0, 16, 0]));
    assert!(!node(&view, 1).may_stop && !node(&view, 2).may_stop, "the last two are needed");
    let away = node(&view, 3);
    assert_eq!(away.state, NodeState::Down);
    assert!(
        away.since.is_some() && away.status.is_some(),
        "the last known status is shown: {away:?}"
    );
    world.crash(2);
    says(&world, 1, "Data can't be reached. node-1 sees 1 of 3 nodes: is it cut off?").await;
    world.start(&[2, 3]).await;
    says(&world, 1, WELL).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_is_not_ready_while_most_partitions_have_no_quorum() {
    let is_ready = |world: &World| world.member(1).node.readiness() == Readiness::Ready;
    let mut world = World::new(5).started().await;
    world.settle().await;
    world.crash(4);
    world.crash(5);
    says(&world, 1, "Data is at risk. Start node-4 or node-5 now.").await;
    assert!(is_ready(&world), "the majority serves most keys");
    world.crash(3);
    world.within(30, "the minority is not ready", |world| !is_ready(world)).await;
    world.start(&[3]).await;
    world.within(30, "the majority is ready again", is_ready).await;
}

#[tokio::test(start_paused = true)]
async fn partitions_without_a_quorum_put_data_at_risk() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    assert!(node(&look(&world, 1).await, 5).may_stop);
    world.crash(4);
    world.crash(5);
    says(&world, 1, "Data is at risk. Start node-4 or node-5 now.").await;
    let view = look(&world, 1).await;
    let copies = view.copies.as_ref().expect("they are counted");
    assert!(copies.partitions[1] > 0 && copies.partitions[0] == 0, "{copies:?}");
    assert!((1..=3).all(|i| !node(&view, i).may_stop));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_with_fewer_replicas_counts_too() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let change = BucketChange { n: Some(2), ..BucketChange::default() };
    let bucket = Bucket::new("narrow").expect("valid");
    world.member(1).node.change_bucket(bucket, Some(change)).await.expect("it fits");
    world.settled(60).await;
    says(&world, 1, WELL).await;
    let view = look(&world, 1).await;
    assert_eq!(view.bucket_copies, [copies(&[0, 0, 16]).expect("some")]);
    assert!(!node(&view, 3).may_stop, "two of two are a quorum");
    world.crash(3);
    says(&world, 1, "Data is at risk. Start node-3 now.").await;
}

/// Whether node 1's `explain` reports the replica on node `i` as incomplete.
async fn is_incomplete(world: &World, key: &KeyPath, i: usize) -> Option<bool> {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(5);
    let node = &world.member(1).node;
    let explained = Service::explain(node, key.clone(), deadline).await.expect("it serves");
    explained.replicas.iter().find(|it| it.node == id(i)).map(|it| it.incomplete)
}

#[tokio::test(start_paused = true)]
async fn a_join_is_reported_from_the_candidate_to_the_end_of_the_transition() {
    let keys = keys(50);
    let world = three_and_a_candidate(&keys).await;
    says(&world, 1, "All data is safe. node-4 waits to be added.").await;
    let ring = |next| world.member(1).node.ring(None, next).expect("it serves");
    let before = ring(false).expect("there is always one");
    assert!(ring(true).is_none());
    world.change(1, join(4)).await.expect("it fits");
    assert_eq!(sentence(&world, 1).await, "All data is safe. node-4 is joining, nothing to do.");
    let next = ring(true).expect("a transition has a next ring");
    assert_eq!(next.layout_version, before.layout_version + 1);
    let holds = |replicas: &[starling_types::NodeId]| replicas.contains(&id(4));
    assert!(next.partitions.iter().any(|partition| holds(&partition.replicas)));
    // For keys that move to the new node, that node is incomplete until it has received all data.
    let mut lacking = 0;
    for key in &keys {
        lacking += usize::from(is_incomplete(&world, key, 4).await == Some(true));
    }
    assert!(lacking > 0);
    world.settled(60).await;
    says(&world, 1, WELL).await;
    for key in &keys {
        assert_ne!(is_incomplete(&world, key, 4).await, Some(true), "{key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_transition_reports_that_it_waits_for_a_dead_joiner() {
    let mut world = three_and_a_candidate(&[]).await;
    world.change(1, join(4)).await.expect("it fits");
    world.crash(4);
    let has_begun = |world: &World| world.state(1).transition.is_some();
    assert!(has_begun(&world));
    says(&world, 1, "All data is safe. The transition waits for node-4.").await;
    let transition = look(&world, 1).await.transition.expect("it is stuck");
    assert_ne!(transition.phase, PhaseView::Finish);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_lost_its_disk_is_filled_while_no_other_may_stop() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys(50), "v").await;
    world.stop(3).await;
    world.wipe(3);
    world.start_candidate(3, true).await;
    says(&world, 1, "All data is safe. node-3 is being filled: stop no other node.").await;
    let view = look(&world, 1).await;
    assert!(!node(&view, 1).may_stop && !node(&view, 2).may_stop);
    world.settled(60).await;
    says(&world, 1, WELL).await;
}

#[tokio::test(start_paused = true)]
async fn the_status_of_a_replaced_node_is_not_shown_for_its_successor() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    write_all(&world, 1, &keys(50), "v").await;
    world.member(3).store.leave_free(Some(0));
    says(&world, 1, "All data is safe. node-3 refuses writes: free its disk.").await;
    world.stop(3).await;
    world.wipe(3);
    world.start_candidate(3, true).await;
    for _ in 0..300 {
        let said = look(&world, 1).await.verdict.expect("an overview has a verdict");
        assert!(!format!("{said:?}").contains("refuses writes"), "{said:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_whose_copies_are_all_damaged_is_never_called_safe() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    write_all(&world, 1, std::slice::from_ref(&key), "v").await;
    world.settle().await;
    let vnode = world.state(1).vnode_of(&key);
    for i in 1..=3 {
        let damaged = Bytes::from_static(b"no record");
        world.member(i).store.damage(Space::Records, record_key(vnode, &key), damaged);
    }
    for through in 1..=3 {
        let read = world.get_at(through, &key, Level::Quorum).await;
        assert!(matches!(read, Err(OperationError::Damaged(_))), "{read:?}");
    }
    says(&world, 2, "Data is at risk. 1 key has no undamaged copy.").await;
    world.member(1).node.begin_repair(true).await.expect("all are up");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let told = look(&world, 2).await.verdict.expect("an overview has a verdict");
    assert_eq!(told.code, "alarm", "somebody should look at those disks: {told:?}");
    for i in 1..=3 {
        world.member(i).node.acknowledge_alarms();
    }
    says(&world, 2, WELL).await;
}

#[tokio::test(start_paused = true)]
async fn a_long_repair_keeps_its_speed_limit_and_is_reported() {
    let world = World::new(2).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.repair.max_bytes_per_second = 1 << 20;
        settings.replication_factor = 2.try_into().unwrap();
    });
    let mut world = world.started().await;
    world.stop(2).await;
    world.settle().await;
    let value = "v".repeat(4_000);
    for key in keys(4_000) {
        world.put(1, &key, &value).level(Level::One).ok().await;
    }
    world.start(&[2]).await;
    let mut said = Vec::new();
    let mut records = 0;
    while records < 4_000 {
        said.push(sentence(&world, 1).await);
        tokio::time::sleep(Duration::from_millis(500)).await;
        let before = std::mem::replace(&mut records, world.count(2, Space::Records));
        assert!(records - before < 1_000, "{before} to {records} records at once");
    }
    let is_repair = |it: &String| {
        it.starts_with("Copies differ. node-") && it.contains(" is exchanging records with node-")
    };
    assert!(said.iter().any(is_repair), "{said:?}");
    says(&world, 1, WELL).await;
}

#[tokio::test(start_paused = true)]
async fn a_slow_repair_of_few_large_values_is_reported_from_its_start_to_its_end() {
    let world = World::new(3).configure(|settings| {
        settings.hints.max_bytes = 0;
        settings.repair.max_bytes_per_second = 150_000;
    });
    let mut world = world.started().await;
    world.stop(3).await;
    world.settle().await;
    let value = "v".repeat(1 << 20);
    for key in keys(24) {
        world.put(1, &key, &value).ok().await;
    }
    world.start(&[3]).await;
    tokio::time::sleep(Duration::from_secs(15)).await;
    let mut said = Vec::new();
    while world.count(3, Space::Records) < 24 {
        said.push(sentence(&world, 1).await);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert!(said.iter().all(|it| it.starts_with("Copies differ.")), "{said:#?}");
    assert!(said.iter().any(|it| it.ends_with("to go.")), "{said:#?}");
    tokio::time::sleep(Duration::from_secs(60)).await;
    says(&world, 1, WELL).await;
}

/// The node has no vnodes to drop, but may have hints. Nothing is purged until it has left.
#[tokio::test(start_paused = true)]
async fn a_node_removed_while_down_is_waited_for_and_named() {
    let mut world = World::new(4).configure(|settings| {
        settings.initial_nodes[3].weight = Weight::ZERO;
    });
    world.start(&[1, 2, 3, 4]).await;
    world.settle().await;
    world.crash(4);
    world.settle().await;
    let leave = ChangeRequest { leave: [id(4)].into(), ..ChangeRequest::default() };
    world.change(1, leave).await.expect("it holds nothing");
    world.within(60, "nothing moves", |world| world.state(1).transition.is_none()).await;
    world.settle().await;
    let waiting = look(&world, 1).await.transition.expect("it has yet to leave");
    assert_eq!(
        (waiting.phase, &waiting.waiting_for[..]),
        (PhaseView::Finish, &["node-4".to_owned()][..])
    );
    let dead = ChangeRequest { dead: [id(4)].into(), ..ChangeRequest::default() };
    world.change(1, dead).await.expect("it is gone");
    world.settled(60).await;
    assert!(look(&world, 1).await.transition.is_none());
}

#[tokio::test(start_paused = true)]
async fn every_node_names_the_wrong_clock_without_any_write() {
    let world = World::new(3).started().await;
    world.settle().await;
    world.clock(3).set_ahead(600_000);
    for through in 1..=3 {
        says(&world, through, "All data is safe. The clock of node-3 is 10 min ahead: correct it.")
            .await;
    }
    let view = look(&world, 1).await;
    let ahead = |i| node(&view, i).status.as_ref().and_then(|status| status.clock_ahead_ms);
    assert_eq!([1, 2, 3].map(|i| ahead(i).is_some()), [false, false, true]);
    world.clock(3).set_ahead(0);
    says(&world, 1, WELL).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_has_just_restarted_needs_no_warning() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    assert_eq!(sentence(&world, 1).await, "All data is safe. Start node-3 again.");
    world.start(&[3]).await;
    for _ in 0..100 {
        let also = look(&world, 1).await.verdict.expect("an overview has a verdict").also;
        assert!(also.is_empty(), "{also:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn every_node_warns_of_a_history_that_has_stopped_also_after_a_restart() {
    let mut world = World::new(3).started().await;
    let bucket = path("b", "k").bucket;
    let patch = crate::operation::BucketPatch { changes: Some(Some(true)), ..<_>::default() };
    world.member(1).node.patch_bucket(bucket.clone(), patch).await.unwrap();
    let code =
        async |world: &World| world.member(2).node.overview().await.unwrap().verdict.unwrap().code;
    let report = Some([(bucket.clone(), 3_000)].into());
    for _ in 0..30 {
        world.member(1).node.note_histories(report.clone()).await.unwrap();
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    assert_eq!(code(&world).await, "healthy");
    let epoch = world.state(1).epoch;
    world.member(3).node.note_histories(report).await.unwrap();
    assert_eq!(world.state(3).epoch, epoch, "a report changes no cluster state");
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(100)).await;
        assert_eq!(code(&world).await, "history-stopped");
        for i in 1..=3 {
            world.stop(i).await;
        }
        world.start(&[1, 2, 3]).await;
    }
    world.member(1).node.note_histories(None).await.unwrap();
    tokio::time::sleep(Duration::from_secs(100)).await;
    assert_eq!(code(&world).await, "healthy");
}

#[tokio::test(start_paused = true)]
async fn a_node_is_reported_as_starting_before_it_greets_and_until_it_stays_silent() {
    const DOWN: &str = "All data is safe. Start node-3 again.";
    const STARTING: &str = "All data is safe. node-3 is starting.";
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    says(&world, 1, DOWN).await;
    let disk = world.take_disk(3);
    let opened = world.open_at(3, 3, disk).await.expect("it opens");
    says(&world, 1, STARTING).await;

    opened.node.stop().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(sentence(&world, 1).await, STARTING, "one failed call proves nothing");
    says(&world, 1, DOWN).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_replaces_itself_has_time_to_be_heard() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(3);
    world.settle().await;
    let empty = MemoryStore::new(world.durability());
    let candidate = world.open_at(3, 3, empty).await.expect("it opens");
    // The start is cancelled, so the node responds to calls and never begins to serve.
    let started = tokio::time::timeout(Duration::from_secs(10), candidate.node.start()).await;
    assert!(started.is_err(), "it waits to be applied");
    let replace = ChangeRequest { replace: [(id(3), id(3))].into(), ..ChangeRequest::default() };
    world.change(1, replace).await.expect("it is a candidate");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(node(&look(&world, 1).await, 3).state, NodeState::Up);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let view = look(&world, 1).await;
    assert_eq!(node(&view, 3).state, NodeState::Down);
    assert!(node(&view, 3).starting);
}
