//! Exact buckets: retention, and their status reports. The simulator tests them under faults.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, advance, sleep};

use super::lists::all_of;
use super::sick_nodes::{delay_links, sick_for};
use super::world::{World, address, id, path};
use crate::operation::{
    BucketPatch, Follow, FollowError, List, ListError, Patience, Service, Since,
};
use crate::view::ClusterView;
use starling_peer::loopback::Link;
use starling_protocol::causality::Intent;
use starling_protocol::exact::{CLOCK_STEP_MS, MOST_FIRST_REVISION};
use starling_protocol::operation::OperationError;
use starling_storage::Space;
use starling_types::{Bucket, Level, RequestId};

fn bucket() -> Bucket {
    Bucket::new("b").expect("valid")
}

async fn with_exact_bucket(world: World) -> World {
    let world = world.started().await;
    let patch =
        BucketPatch { exact: Some(Some(true)), changes: Some(Some(true)), ..<_>::default() };
    world.member(1).node.patch_bucket(bucket(), patch).await.expect("it is empty");
    world.settle().await;
    world
}

pub(super) async fn leader(world: &World, through: usize) -> Option<usize> {
    let leader = world.member(through).node.exact_group(&bucket()).await?.leader?;
    (1..=3).find(|node| id(*node) == leader)
}

async fn status(world: &World, through: usize) -> ClusterView {
    world.member(through).node.overview().await.expect("it serves")
}

#[tokio::test(start_paused = true)]
async fn a_leader_behind_slow_links_hands_over_although_writes_keep_coming() {
    for one_way_ms in [100, 120] {
        for every_ms in [20, 50] {
            let world = with_exact_bucket(World::new(3)).await;
            let first = leader(&world, 1).await.expect("it has a leader");
            let through = first % 3 + 1;
            let write = async |number: u64| {
                sleep(Duration::from_millis(number * every_ms)).await;
                let begun = Instant::now();
                world.put(through, &path("b", &number.to_string()), "v").ok().await;
                begun.elapsed()
            };
            // After one sudden delay, the leader would miss its majority, and step down at once.
            let slow_down = async {
                for quarters in 1..=4 {
                    sleep(Duration::from_millis(100)).await;
                    delay_links(&world, first, Duration::from_millis(one_way_ms * quarters / 4));
                }
            };
            let writes = join_all((0..4_000 / every_ms).map(write));
            let (times, ()) = tokio::join!(biased; writes, slow_down);
            let case = format!("{one_way_ms} ms, a write every {every_ms} ms: {times:?}");
            assert!(times.iter().all(|it| *it < Duration::from_secs(2)), "{case}");
            assert!(times.last() < Some(&Duration::from_millis(one_way_ms)), "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sick_new_leader_does_not_wait_to_hand_over_to_its_dead_predecessor() {
    let world = with_exact_bucket(World::new(3)).await;
    let first = leader(&world, 1).await.expect("it has a leader");
    let others: Vec<usize> = (1..=3).filter(|node| *node != first).collect();
    // A node stays aside for five seconds after its links have recovered.
    for node in &others {
        delay_links(&world, *node, Duration::from_millis(50));
        while !sick_for(&world, first).contains(node) {
            world.put(*node, &path("other", "k"), "v").ok().await;
        }
        delay_links(&world, *node, Duration::from_millis(1));
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(sick_for(&world, first), others);
    world.network.isolate(&address(first));
    world.put(others[0], &path("b", "k"), "v").within(Duration::from_secs(1)).ok().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_keeps_a_leader_on_a_slow_network() {
    for one_way_ms in [100, 200] {
        let world = with_exact_bucket(World::new(3)).await;
        let delay = Duration::from_millis(one_way_ms);
        world.network.set_climate(Link { delay: delay..=delay, ..<_>::default() });
        // The group needs an election to learn of the delay.
        let first = leader(&world, 1).await.expect("it has a leader");
        world.network.isolate(&address(first));
        let through = first % 3 + 1;
        world.put(through, &path("b", "k"), "v").within(Duration::from_secs(20)).ok().await;
        for _ in 0..20 {
            world.put(through, &path("b", "k"), "v").within(Duration::from_secs(2)).ok().await;
            // Long enough for the group to fall asleep.
            sleep(Duration::from_secs(2)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_receipt_expires_after_a_day() {
    let world = with_exact_bucket(World::new(1)).await;
    let is_replay = async || {
        let mut put = world.put(1, &path("b", "k"), "v");
        put.write.intent = Some(Intent { key: 1, request: 1 });
        put.ok().await.is_replay
    };
    let pass_steps = async |steps: u64| {
        for _ in 0..steps {
            advance(Duration::from_millis(CLOCK_STEP_MS)).await;
            sleep(Duration::from_secs(3)).await;
        }
    };
    assert!(!is_replay().await);
    pass_steps(24 * 6).await;
    assert!(is_replay().await);
    pass_steps(3).await;
    assert!(!is_replay().await);
}

#[tokio::test(start_paused = true)]
async fn an_idle_group_drops_the_entries_that_all_members_have() {
    let mut world = with_exact_bucket(World::new(3)).await;
    world.stop(3).await;
    for _ in 0..1_100 {
        world.put(1, &path("b", "k"), "v").ok().await;
    }
    world.settle().await;
    assert!(world.count(1, Space::Log) > 1_100, "node-3 lacks them");
    world.start(&[3]).await;
    let are_dropped = |world: &World| (1..=3).all(|node| world.count(node, Space::Log) < 10);
    world.within(10, "the logs are empty", are_dropped).await;
}

#[tokio::test(start_paused = true)]
async fn every_way_to_read_waits_for_memory_and_is_then_refused() {
    const LARGE: usize = 200 << 10;
    let world =
        with_exact_bucket(World::new(3).configure(|it| it.max_in_flight_bytes = 4 * LARGE)).await;
    let key = path("b", "k");
    let node = &world.member(1).node;
    let follow = Follow {
        bucket: bucket(),
        prefix: Bytes::new(),
        since: Since::Now,
        limit: 10,
        with_values: true,
        timeout: Duration::from_secs(5),
        request_id: RequestId::from_random(1),
    };
    let mut follower = node.follow(follow).expect("changes are on");
    let until = tokio::time::Instant::now();
    let patience = Patience { until, stop: <_>::default() };
    follower.next(&patience).await.expect("it begins");
    world.put(1, &key, &"x".repeat(LARGE - 1_024)).ok().await;
    world.settle().await;
    let held = [world.get(1, &key).await, world.get(1, &key).await];
    for level in [Level::Quorum, Level::One] {
        assert!(matches!(world.get_at(1, &key, level).await, Err(OperationError::Overloaded)));
    }
    let listed = node.list(List { with_values: true, ..all_of("b", 10) }).await;
    assert!(matches!(listed, Err(ListError::Operation(OperationError::Overloaded))), "{listed:?}");
    let page = follower.next(&patience).await;
    assert!(matches!(page, Err(FollowError::Operation(OperationError::Overloaded))), "{page:?}");
    drop(held);
    assert_eq!(follower.next(&patience).await.expect("there is memory").changes.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn no_other_node_may_stop_while_a_member_catches_up() {
    let world = with_exact_bucket(World::new(3)).await;
    let leader = leader(&world, 1).await.expect("it has one");
    let lagging = leader % 3 + 1;
    world.network.refuse(&address(leader), &address(lagging));
    for _ in 0..50 {
        world.put(leader, &path("b", "k"), "v").ok().await;
        sleep(Duration::from_millis(200)).await;
    }
    let view = status(&world, 6 - leader - lagging).await;
    for node in &view.nodes {
        let is_lagging = node.id == id(lagging);
        assert_eq!(node.may_stop, is_lagging, "{}", node.id);
        assert_eq!(
            node.status.as_ref().expect("it is up").behind_in.len(),
            usize::from(is_lagging)
        );
    }
    assert_eq!(view.verdict.expect("it has one").code, "dead-link");
    world.network.heal_all();
    world.settle().await;
    assert!(status(&world, leader).await.nodes.iter().all(|node| node.may_stop));
}

#[tokio::test(start_paused = true)]
async fn a_bucket_without_a_majority_has_no_leader_and_is_named() {
    let mut world = with_exact_bucket(World::new(3)).await;
    let last = leader(&world, 1).await.expect("it has one");
    (1..=3).filter(|node| *node != last).for_each(|node| world.crash(node));
    sleep(Duration::from_secs(10)).await;
    assert_eq!(leader(&world, last).await, None);
    let why = status(&world, last).await.verdict.expect("it has one").why;
    assert!(why.contains("Exact bucket b does not serve"), "{why}");
    let metrics = world.member(last).metrics.encode();
    assert!(metrics.contains(r#"starling_exact_groups{state="no-leader"} 1"#), "{metrics}");
}

#[tokio::test(start_paused = true)]
async fn an_idle_bucket_whose_leader_has_died_is_shown_with_a_new_one() {
    // Ask before and after the failure detector has noticed.
    for pause in [0, 20] {
        let mut world = with_exact_bucket(World::new(3)).await;
        let first = leader(&world, 1).await.expect("it has one");
        sleep(Duration::from_secs(5)).await;
        world.crash(first);
        sleep(Duration::from_secs(pause)).await;
        let next = leader(&world, first % 3 + 1).await;
        assert!(next.is_some_and(|next| next != first), "after {pause} s: {next:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bucket_whose_voters_run_but_are_cut_apart_has_no_leader() {
    let mut world = with_exact_bucket(World::new(4)).await;
    let group = world.member(1).node.exact_group(&bucket()).await.expect("it is exact");
    let mut nodes = [1, 2, 3, 4];
    nodes.sort_by_key(|node| {
        (group.leader == Some(id(*node)), group.members.iter().any(|it| it.node == id(*node)))
    });
    let [outsider, one, other, first] = nodes;
    world.crash(first);
    world.network.cut(&address(one), &address(other));
    world.network.cut(&address(other), &address(one));
    let group = world.member(outsider).node.exact_group(&bucket()).await.expect("it is exact");
    assert_eq!((group.leader, group.members.iter().filter(|it| it.up).count()), (None, 2));
}

#[tokio::test(start_paused = true)]
async fn min_revision_raises_the_revisions_of_an_exact_bucket_only() {
    let world = with_exact_bucket(World::new(3)).await;
    let raise = async |name: &str, revision| {
        let patch = BucketPatch { min_revision: Some(revision), ..BucketPatch::default() };
        world.member(2).node.patch_bucket(Bucket::new(name).expect("valid"), patch).await.is_ok()
    };
    let revision =
        async || world.put(1, &path("b", "k"), "v").ok().await.revision.expect("it is exact");
    let ahead = 2 * revision().await;
    assert!(raise("b", ahead).await && raise("b", 1).await);
    assert_eq!(revision().await, ahead + 1);
    assert!(!raise("b", MOST_FIRST_REVISION + 1).await && !raise("ordinary", 1).await);
}

#[tokio::test(start_paused = true)]
async fn late_heartbeats_after_a_large_write_cause_no_election() {
    let world = with_exact_bucket(World::new(3)).await;
    let first = leader(&world, 1).await.expect("it has one");
    world.put(first, &path("b", "k"), &"v".repeat(5 << 20)).ok().await;
    sleep(Duration::from_millis(50)).await;
    for other in (1..=3).filter(|node| *node != first) {
        world.network.cut(&address(first), &address(other));
    }
    let healing = async {
        sleep(Duration::from_millis(350)).await;
        world.network.heal_all();
    };
    // The write keeps the leader active. A leader that goes idle while its followers can't hear it is replaced anyway.
    let key = path("b", "small");
    tokio::join!(biased; world.put(first, &key, "v").ok(), healing);
    world.settle().await;
    assert_eq!(leader(&world, 1).await, Some(first));
}
