//! Forced recovery after the loss of a majority.

use std::collections::BTreeSet;
use std::time::Duration;

use super::world::{World, address, id, keys, path, reading};
use crate::Phase;
use crate::operation::{ChangeRequest, RecoverRequest, Service, TopologyError};
use starling_peer::messages::{Answer, Recovery};
use starling_types::{KeyPath, Level};

#[tokio::test(start_paused = true)]
async fn a_cluster_goes_on_without_a_majority_that_is_lost() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let keys = keys(40);
    for key in &keys {
        world.put(1, key, "v").level(Level::All).ok().await;
    }
    let survivors: BTreeSet<_> = [id(1), id(2)].into();
    let lost: BTreeSet<_> = [id(3), id(4), id(5)].into();
    let request = RecoverRequest { survivors, lost };
    let early = world.member(1).node.cluster.topology.recover(request.clone()).await;
    assert!(matches!(early, Err(TopologyError::Alive(_))), "{early:?}");
    for i in 3..6 {
        world.crash(i);
    }
    world.settle().await;
    let stuck =
        world.change(1, ChangeRequest { leave: [id(5)].into(), ..Default::default() }).await;
    assert!(matches!(stuck, Err(TopologyError::NoMajority(_))), "{stuck:?}");
    let recovery = recovery_of(&world, &request);
    world.member(1).node.cluster.topology.recover(request).await.expect("a majority is gone");
    world.within(30, "both serve", |w| w.serves(1) && w.serves(2)).await;
    let drop_lost = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
    world.change(2, drop_lost).await.expect("the lost nodes are removed");
    world.settled(60).await;
    assert_eq!(world.state(2).nodes.len(), 2);
    world.put(1, &keys[0], "after").ok().await;
    // A third survivor that was away may still wait for this node's confirmation.
    assert_eq!(recovering(&world, 1, &recovery).await, Ok(()));
    world.crash(1);
    world.start(&[1]).await;
    assert_eq!(recovering(&world, 1, &recovery).await, Ok(()), "after a restart too");
    let mut other = recovery;
    other.state.nodes.pop();
    recovering(&world, 1, &other).await.expect_err("the node finished a different recovery");
}

async fn begin_endless_rebuild_of_node_2(world: &mut World) {
    world.crash(2);
    world.wipe(2);
    world.network.cut(&address(2), &address(3));
    world.launch(2).await;
    world.within(60, "the rebuild begins", |it| it.state(1).transition.is_some()).await;
}

async fn go_on_with_node_1(world: &mut World) {
    let request = RecoverRequest { survivors: [id(1)].into(), lost: [id(2), id(3)].into() };
    world.member(1).node.cluster.topology.recover(request).await.expect("a majority is gone");
    world.within(30, "the survivor serves", |it| it.serves(1)).await;
    let drop_lost = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
    world.change(1, drop_lost).await.expect("the lost nodes are removed");
    world.crash(2);
    world.settled(60).await;
}

#[tokio::test(start_paused = true)]
async fn a_cluster_is_recovered_if_a_second_disk_goes_back_during_a_rebuild() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.settle().await;
    let copy = world.member(3).store.crash();
    world.stop(3).await;
    world.start(&[3]).await;
    world.settle().await;
    begin_endless_rebuild_of_node_2(&mut world).await;
    world.settle().await;
    world.crash(3);
    world.put_disk(3, copy);
    world.network.heal_all();
    assert!(world.try_start(&[3]).await[0].as_ref().is_err_and(|error| error.starts_again()));
    world.crash(3);
    world.launch(3).await;
    world.within(30, "it says what to do", |it| it.why_not(3).contains("--missing")).await;

    world.crash(3);
    world.settle().await;
    go_on_with_node_1(&mut world).await;
    assert_eq!(world.values(1, &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn errors_lead_to_a_recovery_if_a_second_node_dies_during_a_rebuild() {
    let mut world = World::new(3).started().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.settle().await;
    begin_endless_rebuild_of_node_2(&mut world).await;
    world.within(60, "the new disk serves", |it| it.serves(2)).await;
    world.crash(3);
    tokio::time::sleep(Duration::from_secs(15)).await;

    let verdict = world.member(2).node.overview().await.unwrap().verdict.unwrap();
    assert!(verdict.sentence.contains("node-2 sees"), "{verdict:?}");
    let error = world.member(1).node.get(reading(&key, Level::Quorum)).await.unwrap_err();
    assert!(error.to_string().contains("too few of its old or of its new replicas"), "{error}");
    let dead = ChangeRequest { dead: [id(3)].into(), accept_loss: true, ..<_>::default() };
    let error = world.change(1, dead).await.unwrap_err().to_string();
    assert!(error.contains("starling cluster recover"), "{error}");
    for i in [1, 2] {
        let request = RecoverRequest { survivors: [id(1), id(2)].into(), lost: [id(3)].into() };
        let error = world.member(i).node.cluster.topology.recover(request).await.unwrap_err();
        assert!(error.to_string().starts_with("node-2 is being rebuilt"), "{error}");
    }
    go_on_with_node_1(&mut world).await;
    assert_eq!(world.values(1, &key).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_recovery_says_to_leave_a_joining_node_out() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.network.cut(&address(4), &address(3));
    world.network.cut(&address(3), &address(4));
    world.start_candidate(4, true).await;
    world.within(60, "it begins to join", |it| it.state(1).transition.is_some()).await;
    world.crash(2);
    world.crash(3);
    world.settle().await;
    let topology = &world.member(1).node.cluster.topology;
    let lost = BTreeSet::from([id(2), id(3)]);
    let request = RecoverRequest { survivors: [id(1), id(4)].into(), lost: lost.clone() };
    let error = topology.recover(request).await.unwrap_err().to_string();
    assert!(error.starts_with("node-4 is still being added"), "{error}");
    topology.recover(RecoverRequest { survivors: [id(1)].into(), lost }).await.unwrap();
}

/// The recovery that node 1 begins.
fn recovery_of(world: &World, request: &RecoverRequest) -> Recovery {
    let RecoverRequest { survivors, lost } = request;
    let survivors = survivors.iter().cloned().collect();
    Recovery { state: world.state(1).recovered(lost), survivors }
}

/// A node's response to a recovery request.
async fn recovering(world: &World, i: usize, recovery: &Recovery) -> Result<(), String> {
    match world.member(i).node.cluster.recovery.answer_recover(recovery.clone()).await {
        Ok(Answer::Recovering(kept)) => kept,
        other => panic!("{other:?}"),
    }
}

/// A starting node first has to retire its actors and to build its trees.
#[tokio::test(start_paused = true)]
async fn a_starting_node_begins_no_recovery_that_would_make_it_serve() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let request = RecoverRequest { survivors: [id(1)].into(), lost: (2..=5).map(id).collect() };
    for i in 2..=5 {
        world.crash(i);
    }
    world.settle().await;
    let recovery = recovery_of(&world, &request);
    let node = &world.member(1).node;
    node.runtime.suspend("as in a start");
    recovering(&world, 1, &recovery).await.expect_err("it does not serve");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!world.serves(1));
    node.runtime.resume();
    assert_eq!(recovering(&world, 1, &recovery).await, Ok(()));
    world.within(10, "it goes on", |world| world.serves(1)).await;
}

#[tokio::test(start_paused = true)]
async fn a_recovery_that_a_survivor_cannot_store_stops_no_node() {
    let mut world = World::new(5).started().await;
    for i in 2..=5 {
        world.crash(i);
    }
    world.settle().await;
    let survivors = [id(1), id(2)].into();
    let request = RecoverRequest { survivors, lost: (3..=5).map(id).collect() };
    world.member(1).node.cluster.topology.recover(request).await.expect_err("one of them is down");
    assert!(world.serves(1));
    let request = RecoverRequest { survivors: [id(1)].into(), lost: (2..=5).map(id).collect() };
    world.member(1).node.cluster.topology.recover(request).await.expect("it is up");
    world.within(10, "it goes on", |world| world.serves(1)).await;
}

/// The two recoveries conflict at node 2, the first node that both name as a survivor.
#[tokio::test(start_paused = true)]
async fn one_of_two_recoveries_wins_if_one_declares_the_others_node_lost() {
    let mut world = World::new(7).started().await;
    for i in 4..=7 {
        world.crash(i);
    }
    world.settle().await;
    let all =
        RecoverRequest { survivors: [id(1), id(2), id(3)].into(), lost: (4..=7).map(id).collect() };
    let two =
        RecoverRequest { survivors: [id(2), id(3)].into(), lost: [1, 4, 5, 6, 7].map(id).into() };
    let node = &world.member(1).node;
    let other = &world.member(2).node;
    drop(tokio::join!(node.cluster.topology.recover(all), other.cluster.topology.recover(two)));
    world.within(30, "they serve", |world| world.serves(2) && world.serves(3)).await;
    assert_eq!(world.state(2), world.state(3));
}

#[tokio::test(start_paused = true)]
async fn one_of_two_recoveries_with_different_survivors_wins() {
    let mut world = World::new(7).started().await;
    for i in 4..=7 {
        world.crash(i);
    }
    world.settle().await;
    let lost = |from: usize| (from..=7).map(id).collect();
    let two = RecoverRequest { survivors: [id(1), id(2)].into(), lost: lost(3) };
    let three = RecoverRequest { survivors: [id(1), id(2), id(3)].into(), lost: lost(4) };
    let node = &world.member(1).node;
    let other = &world.member(2).node;
    let (two, three) =
        tokio::join!(node.cluster.topology.recover(two), other.cluster.topology.recover(three));
    assert!(two.is_ok() != three.is_ok(), "{two:?}, {three:?}");
    let survivors = if two.is_ok() { 2 } else { 3 };
    world.within(30, "they serve", |world| (1..=survivors).all(|i| world.serves(i))).await;
    assert_eq!(world.state(1), world.state(2));
}

/// The node is suspended, as it is while a forced recovery waits for another survivor.
#[tokio::test(start_paused = true)]
async fn damage_found_while_a_node_is_suspended_is_repaired_when_it_resumes() {
    let world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(2, &key, "v").level(Level::All).ok().await;
    let node = &world.member(1).node;
    let (vnode, _) = node.place_of(&key).expect("it serves");
    node.runtime.suspend("waiting for others");
    node.replica.mark_incomplete(vnode).await.expect("it is kept");
    node.runtime.due.refill_now();
    // Comparisons are due meanwhile, too.
    tokio::time::sleep(3 * node.runtime.settings.repair.interval).await;
    assert!(node.replica.vnodes.is_incomplete(vnode));
    node.runtime.resume();
    let is_mended = |world: &World| !world.member(1).node.replica.vnodes.is_incomplete(vnode);
    world.within(30, "it is repaired", is_mended).await;
}

/// Node 2 is declared dead while node 3 is incomplete, and still needs node 2's data.
#[tokio::test(start_paused = true)]
async fn replacing_a_dead_node_needs_accept_loss_while_another_replica_is_incomplete() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(2, &key, "v").level(Level::All).ok().await;
    world.start_candidate(4, false).await;
    world.crash(2);
    world.settle().await;
    let node = &world.member(3).node;
    let (vnode, _) = node.place_of(&key).expect("it serves");
    node.replica.mark_incomplete(vnode).await.expect("it is kept");
    let replace = ChangeRequest {
        replace: [(id(2), id(4))].into(),
        dead: [id(2)].into(),
        ..ChangeRequest::default()
    };
    let refused = world.change(1, replace.clone()).await;
    let Err(TopologyError::Wrong(why)) = refused else { panic!("{refused:?}") };
    assert!(why.starts_with("1 partitions have too few") && why.contains("--accept-loss"), "{why}");
    world.change(1, ChangeRequest { accept_loss: true, ..replace }).await.expect("it is accepted");
    world.settled(60).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_was_declared_lost_is_told_so() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    world.crash(2);
    world.crash(3);
    world.settle().await;
    let given_up = RecoverRequest { survivors: [id(1)].into(), lost: [id(2), id(3)].into() };
    world.member(1).node.cluster.topology.recover(given_up).await.expect("a majority is gone");
    world.within(30, "it goes on", |world| world.serves(1)).await;
    world.start_candidate(3, false).await;
    let is_told = |world: &World| {
        let phase = world.member(3).node.runtime.phase.borrow();
        matches!(&*phase, Phase::Starting(why) | Phase::Refusing(why) if why.contains("declared this node lost"))
    };
    world.within(30, "it is told", is_told).await;
}

/// Crashes all nodes except node 1. Node 1 then stores a recovery that names node 2 as the other survivor, so it waits
/// for node 2.
async fn leave_one_of_two_survivors(world: &mut World, is_restarted: bool) -> RecoverRequest {
    let two = RecoverRequest { survivors: [id(1), id(2)].into(), lost: (3..=5).map(id).collect() };
    let recovery = recovery_of(world, &two);
    for i in 2..=5 {
        world.crash(i);
    }
    world.settle().await;
    assert_eq!(recovering(world, 1, &recovery).await, Ok(()));
    if is_restarted {
        world.crash(1);
        world.start_candidate(1, false).await;
    }
    two
}

#[tokio::test(start_paused = true)]
async fn a_recovery_whose_other_survivor_is_lost_too_is_followed_by_another_one() {
    for is_restarted in [false, true] {
        let mut world = World::new(5).started().await;
        world.settle().await;
        let is_here = |key: &KeyPath| {
            world.member(1).node.place_of(key).expect("it serves").1.contains(&id(1))
        };
        let key = keys(40).into_iter().find(is_here).expect("it holds some");
        world.put(1, &key, "v").level(Level::All).ok().await;
        let two = leave_one_of_two_survivors(&mut world, is_restarted).await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        assert!(!world.serves(1), "it waits for node 2");
        let recover = async |world: &World, request: &RecoverRequest| {
            world.member(1).node.cluster.topology.recover(request.clone()).await
        };
        let given_up =
            RecoverRequest { survivors: [id(1), id(3)].into(), lost: [2, 4, 5].map(id).into() };
        let refused = recover(&world, &given_up).await;
        assert!(
            matches!(&refused, Err(TopologyError::Wrong(why)) if why.contains("declared lost in an earlier recovery")),
            "{refused:?}"
        );
        let again = recover(&world, &two).await;
        assert!(matches!(again, Err(TopologyError::NoMajority(_))), "node 2 is down: {again:?}");
        let alone = RecoverRequest { survivors: [id(1)].into(), lost: (2..=5).map(id).collect() };
        recover(&world, &alone).await.expect("the others are down");
        world.within(30, "it goes on", |world| world.serves(1)).await;
        assert_eq!(world.state(1).voters().count(), 1);
        let drop_lost = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
        world.change(1, drop_lost).await.expect("the lost nodes are removed");
        world.settled(60).await;
        assert_eq!(world.values(1, &key).await, ["v"]);
    }
}

/// Nodes 1 and 2 store a recovery and wait for node 3. Then they recover without it.
#[tokio::test(start_paused = true)]
async fn a_survivor_that_was_declared_lost_meanwhile_is_told_so() {
    let mut world = World::new(7).started().await;
    world.settle().await;
    let three =
        RecoverRequest { survivors: (1..=3).map(id).collect(), lost: (4..=7).map(id).collect() };
    let recovery = recovery_of(&world, &three);
    for i in 4..=7 {
        world.crash(i);
    }
    world.settle().await;
    let isolated = address(3);
    world.network.isolate(&isolated);
    for i in 1..=3 {
        assert_eq!(recovering(&world, i, &recovery).await, Ok(()));
    }
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!((1..=3).all(|i| !world.serves(i)));
    let two = RecoverRequest { survivors: [id(1), id(2)].into(), lost: (3..=7).map(id).collect() };
    let recover = async || world.member(2).node.cluster.topology.recover(two.clone()).await;
    recover().await.expect("node 3 does not answer");
    world.within(30, "they go on", |world| world.serves(1) && world.serves(2)).await;
    assert_eq!(world.state(1), world.state(2));
    world.network.rejoin(&isolated);
    let is_told = |world: &World| {
        let phase = world.member(3).node.runtime.phase.borrow();
        matches!(&*phase, Phase::Refusing(why) if why.contains("declared this node lost"))
    };
    world.within(30, "it is told", is_told).await;
}

/// Node 2 was down when the recovery ended. Node 3, which could confirm the recovery, has since been lost.
#[tokio::test(start_paused = true)]
async fn a_survivor_that_was_away_follows_the_others_without_asking_all_of_them() {
    let mut world = World::new(7).started().await;
    world.settle().await;
    let three =
        RecoverRequest { survivors: (1..=3).map(id).collect(), lost: (4..=7).map(id).collect() };
    let recovery = recovery_of(&world, &three);
    for i in 4..=7 {
        world.crash(i);
    }
    world.settle().await;
    // Node 2 waits this long for each of two confirmations. The others wait only once, so they finish first.
    let slow = Duration::from_secs(2);
    for i in [1, 3] {
        world.network.delay(&address(2), &address(i), slow..=slow);
    }
    for i in 1..=3 {
        assert_eq!(recovering(&world, i, &recovery).await, Ok(()));
    }
    world.within(30, "two go on", |world| world.serves(1) && world.serves(3)).await;
    assert!(!world.serves(2));
    world.crash(2);
    world.network.heal_all();
    let drop_lost = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
    world.change(1, drop_lost).await.expect("two of three vote");
    world.settle().await;
    world.crash(3);
    world.start(&[2]).await;
    world.within(60, "it serves", |world| world.serves(2)).await;
    assert!(world.state(2).epoch > recovery.state.epoch);
}

/// Node 1 waits for node 2 in a recovery; meanwhile the others are back, and take writes.
#[tokio::test(start_paused = true)]
async fn nodes_wrongly_declared_lost_are_not_silently_removed() {
    for is_restarted in [false, true] {
        let mut world = World::new(5).started().await;
        world.settle().await;
        leave_one_of_two_survivors(&mut world, is_restarted).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        world.start(&[3, 4, 5]).await;
        let key = path("b", "k");
        world.put(3, &key, "acknowledged").ok().await;
        let alone = RecoverRequest { survivors: [id(1)].into(), lost: (2..=5).map(id).collect() };
        let refused = world.member(1).node.cluster.topology.recover(alone).await;
        assert!(matches!(refused, Err(TopologyError::Alive(_))), "{refused:?}");
        if is_restarted {
            world.crash(1);
        }
        world.start(&[2]).await;
        if is_restarted {
            world.start_candidate(1, false).await;
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert!((2..=5).all(|i| world.serves(i)) && !world.serves(1));
        assert_eq!(world.values(2, &key).await, ["acknowledged"]);
        let phase = world.member(1).node.runtime.phase.borrow().clone();
        assert!(matches!(&phase, Phase::Starting(why) if why.contains("--rebuild")), "{phase:?}");
    }
}

/// The survivor is merely slower to confirm than the others.
#[tokio::test(start_paused = true)]
async fn a_responsive_survivor_is_not_declared_lost_in_a_further_recovery() {
    let mut world = World::new(5).started().await;
    world.settle().await;
    let two = RecoverRequest { survivors: [id(1), id(2)].into(), lost: (3..=5).map(id).collect() };
    let recovery = recovery_of(&world, &two);
    for i in 3..=5 {
        world.crash(i);
    }
    world.settle().await;
    world.member(2).node.runtime.suspend("as in a start");
    assert_eq!(recovering(&world, 1, &recovery).await, Ok(()));
    let alone = RecoverRequest { survivors: [id(1)].into(), lost: (2..=5).map(id).collect() };
    let refused = world.member(1).node.cluster.topology.recover(alone).await;
    assert!(matches!(refused, Err(TopologyError::Alive(_))), "{refused:?}");
    world.member(2).node.runtime.resume();
    world.within(30, "they go on", |world| world.serves(1) && world.serves(2)).await;
}

/// The survivor's last stop was a power cut, and the other nodes are lost.
#[tokio::test(start_paused = true)]
async fn a_sole_survivor_that_lacks_data_goes_on_with_what_it_has() {
    let mut world = World::new(3).started().await;
    world.settle().await;
    let key = path("b", "k");
    world.put(1, &key, "v").level(Level::All).ok().await;
    world.crash(2);
    world.crash(3);
    world.settle().await;
    let node = &world.member(1).node;
    let (vnode, _) = node.place_of(&key).expect("it serves");
    node.replica.mark_incomplete(vnode).await.expect("it is kept");
    node.runtime.due.refill_now();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert!(node.replica.vnodes.is_incomplete(vnode), "the others may come back");
    let alone = RecoverRequest { survivors: [id(1)].into(), lost: [id(2), id(3)].into() };
    node.cluster.topology.recover(alone).await.expect("a majority is gone");
    let is_whole = |world: &World| !world.member(1).node.replica.vnodes.is_incomplete(vnode);
    world.within(30, "nothing more can come", is_whole).await;
    let drop_lost = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
    world.change(1, drop_lost).await.expect("the lost nodes are removed");
    world.settled(60).await;
    assert_eq!(world.values(1, &key).await, ["v"]);
}
