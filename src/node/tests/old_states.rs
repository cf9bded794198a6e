//! Clusters whose stored feature level is below 5 (correctness, section 23).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::sleep;

use super::world::{World, address, id, path};
use crate::StartError;
use starling_peer::messages::{Answer, Envelope, Refusal, Reply, Request, decode, encode};
use starling_peer::{Caller, Handler};
use starling_protocol::cluster::ClusterState;
use starling_storage::schema::{FORMAT, MetaKey};
use starling_storage::{BoxFuture, Space, frame};
use starling_types::{FeatureLevel, Level, MessageVersions, Release};

const MINUTE: Duration = Duration::from_secs(60);

/// A node of an older release, which responds to everything with its state.
struct OldNode(ClusterState);

impl Handler for OldNode {
    fn call(self: Arc<Self>, _: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        let reply: Reply = Ok(Answer::State(Box::new(self.0.clone())));
        let mut bytes = encode(&reply, Release::THIS.messages.newest()).unwrap().to_vec();
        bytes[0] = request[0];
        Box::pin(std::future::ready(bytes.into()))
    }

    fn receive(self: Arc<Self>, _: &Caller, _: Bytes) {}
}

/// The versions of release 0.5.0, and those of 0.6.0 in an unfinished upgrade.
fn old_versions() -> [MessageVersions; 2] {
    ["11-15", "11-16"].map(|versions| versions.parse().unwrap())
}

/// Three stopped nodes with one key, whose directories have this level. Also returns their state.
async fn stopped_at(level: u8) -> (World, ClusterState) {
    let release = Release { level: FeatureLevel::new(level), ..Release::THIS };
    // Such a node can't open its own directory again, but it can form a cluster.
    let mut world = World::new(3).running(release).started().await;
    world.put(1, &path("b", "k"), "old").level(Level::All).ok().await;
    let state = world.state(1);
    for i in 1..=3 {
        world.stop(i).await;
        let disk = world.take_disk(i);
        let format = frame::encode(1, &(FORMAT + u32::from(level)));
        disk.damage(Space::Meta, MetaKey::Format.to_bytes(), format);
        world.put_disk(i, disk);
    }
    (world.running(Release::THIS), state)
}

fn run_old(world: &World, i: usize, versions: MessageVersions, state: &ClusterState) {
    let node = Arc::new(OldNode(state.clone()));
    drop(world.network.attach_speaking(versions, address(i), node));
}

async fn is_closed(world: &World, i: usize) -> bool {
    world.member(i).node.disk.directory().promised_level().await.unwrap() == Release::THIS.level
}

#[tokio::test(start_paused = true)]
async fn a_stopped_cluster_serves_without_one_node_and_raises_its_level_without_a_hold() {
    let (mut world, state) = stopped_at(3).await;
    world.start(&[1, 2]).await;
    world.settle().await;
    assert!(is_closed(&world, 1).await && is_closed(&world, 2).await);
    assert_eq!(world.state(1).stamp(), state.stamp());
    assert_eq!(world.state(1).features.level(), FeatureLevel::OLDEST);
    assert_eq!(world.values(2, &path("b", "k")).await, ["old"]);
    world.start(&[3]).await;
    let has_risen = |world: &World| world.state(3).features.level() == Release::THIS.level;
    world.within(20, "the level rises", has_risen).await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_changes_nothing_until_most_nodes_run_this_release() {
    let (mut world, _) = stopped_at(4).await;
    world.launch(1).await;
    sleep(MINUTE).await;
    assert!(!is_closed(&world, 1).await);
    assert!(world.why_not(1).contains("node-2, node-3"), "{}", world.why_not(1));
    world.start(&[2]).await;
    world.within(5, "it serves", |world| world.serves(1)).await;
}

#[tokio::test(start_paused = true)]
async fn beside_an_old_node_nothing_changes_until_all_nodes_were_stopped() {
    for versions in old_versions() {
        let (mut world, state) = stopped_at(4).await;
        let disk = world.take_disk(1);
        let before = disk.entries(Space::Meta);
        world.put_disk(1, disk);
        run_old(&world, 3, versions, &state);
        world.launch(1).await;
        sleep(MINUTE).await;
        let why = world.why_not(1);
        assert!(why.contains("level 4") && why.contains("on node-3"), "{why}");

        // The operator stops the old node in order to copy the directories, and a supervisor restarts the waiting one.
        world.network.detach(&address(3));
        sleep(MINUTE).await;
        assert!(world.why_not(1).contains("stop all nodes"), "{}", world.why_not(1));
        world.crash(1);
        world.launch(1).await;
        sleep(MINUTE).await;
        assert_eq!(world.member(1).store.entries(Space::Meta), before);

        world.start(&[2, 3]).await;
        world.within(5, "it serves", |world| world.serves(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_rolling_upgrade_and_a_rolling_restart_change_nothing() {
    for versions in old_versions() {
        let (mut world, state) = stopped_at(4).await;
        run_old(&world, 3, versions, &state);
        world.launch(1).await;
        world.launch(2).await;
        sleep(MINUTE).await;
        world.network.detach(&address(3));
        world.launch(3).await;
        for i in 1..=3 {
            sleep(MINUTE).await;
            world.crash(i);
            world.launch(i).await;
        }
        sleep(MINUTE).await;
        for i in 1..=3 {
            assert!(!is_closed(&world, i).await, "{i}");
            assert!(world.why_not(i).contains("stop all nodes"), "{}", world.why_not(i));
        }

        (1..=3).for_each(|i| world.crash(i));
        world.start(&[1, 2, 3]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn once_a_peer_has_closed_its_directory_the_advice_is_to_go_on() {
    for versions in old_versions() {
        let (mut world, state) = stopped_at(4).await;
        world.start(&[1, 3]).await;
        world.stop(3).await;
        // The operator has put a copy back, and started the older release on it.
        run_old(&world, 3, versions, &state);
        world.launch(2).await;
        sleep(MINUTE).await;
        let why = world.why_not(2);
        assert!(why.contains("node-1 can no longer go back") && !why.contains("0.6.0"), "{why}");
        assert!(!is_closed(&world, 2).await);

        world.network.detach(&address(3));
        world.within(20, "it serves", |world| world.serves(2)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_majority_waits_for_an_old_node_that_is_silent_for_a_moment() {
    let (mut world, state) = stopped_at(4).await;
    world.launch(1).await;
    world.launch(2).await;
    sleep(Duration::from_secs(5)).await;
    run_old(&world, 3, old_versions()[1], &state);
    sleep(MINUTE).await;
    assert!(!is_closed(&world, 1).await && !is_closed(&world, 2).await);
}

#[tokio::test(start_paused = true)]
async fn an_old_node_that_returns_is_refused_and_reported() {
    for versions in old_versions() {
        let (mut world, state) = stopped_at(4).await;
        world.start(&[1, 2]).await;
        run_old(&world, 3, versions, &state);
        world.settle().await;
        assert!(world.member(1).metrics.alarms("no-common-version") > 0);
        let first = &world.member(1).node;
        let layout = first.layout.get().unwrap();
        let others = layout.others().filter(|peer| first.peers.has_other_release(peer));
        assert_eq!(others.map(|peer| &peer.id).collect::<Vec<_>>(), [&id(3)]);

        let node = &state.nodes[2];
        let envelope = Envelope {
            from: node.id.clone(),
            incarnation: node.incarnation,
            to: None,
            stamp: Some(state.stamp()),
            timeout_ms: 1_000,
            request_id: None,
            request: Request::Status,
        };
        let request = encode(&envelope, 16).unwrap();
        let reply = Arc::clone(&world.member(1).node).call(Caller::Unproven, request).await;
        let reply: Reply = decode(&reply, Release::THIS.messages).unwrap();
        assert!(matches!(reply, Err(Refusal::Version(17))), "{reply:?}");

        // A closed directory has no way back, so its restart does not wait.
        world.stop(1).await;
        world.start(&[1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_node_does_not_join_old_nodes() {
    for versions in old_versions() {
        let (world, state) = stopped_at(4).await;
        run_old(&world, 1, versions, &state);
        let mut world = world.configure(|settings| {
            settings.initial_nodes.clear();
            settings.join = vec![address(1)];
        });
        let refused = world.try_start(&[4]).await.remove(0);
        assert!(matches!(refused, Err(StartError::OldCluster(_))), "{refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_directory_without_fences_does_not_count_as_having_missed_no_purge() {
    for (level, has_fences) in [(3, false), (4, true)] {
        let (mut world, _) = stopped_at(level).await;
        world.start(&[1, 2]).await;
        assert_eq!(world.member(1).node.runtime.opened.last_accepted.is_some(), has_fences);
    }
}
