//! Guarantees that hold for every edit of a record.

use std::time::Duration;

use tokio::time::Instant;

use super::world::{World, id, path};
use crate::layout::Place;
use crate::replica::edit::{ChangeOptions, Edit, Look, Next, Stored};
use starling_peer::messages::{Carried, Refusal};
use starling_protocol::causality::{Content, Context, Record, Value};
use starling_storage::{CommitFault, Space, Syncing};
use starling_types::{ActorId, HlcStamp, PurgeNumber};

struct Drop;

impl Edit for Drop {
    type Refused = Refusal;

    fn next(self, _now: &Stored) -> Result<Next, Refusal> {
        Ok(Next::Remove)
    }
}

/// A record of one version, minted elsewhere.
fn record_of(actor: u64, text: &'static str) -> Carried {
    let mut record = Record::absent();
    let content = Content::Value(Value { body: text.into(), ..Value::default() });
    record.update(&Context::empty(), content, HlcStamp::default(), ActorId::new(actor), 0);
    Carried { record: record.to_stored_bytes(), purge: PurgeNumber::default() }
}

#[tokio::test(start_paused = true)]
async fn a_failed_batch_is_reported_and_leaves_a_correct_tree_for_any_edit() {
    let world = World::new(1).started().await;
    let member = world.member(1);
    let key = path("b", "k");
    let node = &member.node;
    let place = Place::new(world.state(1).vnode_of(&key), key.clone());
    let at = world.state(1).stamp();
    let faults = [CommitFault::UnknownAndLost, CommitFault::UnknownButApplied];
    let mut told = 0;
    for fault in faults {
        // A merge.
        member.store.fail_next_commit(fault);
        let deadline = Instant::now() + Duration::from_secs(5);
        let merged = node.replica.merge(&at, &place, record_of(7, "v"), &id(2), deadline).await;
        assert!(merged.is_err());
        told += 1;
        assert_eq!(member.metrics.alarms("failed-batch"), told);
        // A record that is dropped.
        world.put(1, &key, "v").ok().await;
        member.store.fail_next_commit(fault);
        let (_, done) =
            node.replica.change(&place, Drop, &ChangeOptions::at(at)).await.expect("queued");
        assert!(done.await.is_err());
        told += 1;
        assert_eq!(member.metrics.alarms("failed-batch"), told);
        assert_eq!(node.wrong_trees().await, Vec::<String>::new());
        // A write of vnode metadata.
        member.store.fail_next_commit(fault);
        assert!(node.replica.vnodes.retire_for_good(&[place.vnode]).await.is_err());
        told += 1;
        assert_eq!(member.metrics.alarms("failed-batch"), told);
    }
}

#[tokio::test(start_paused = true)]
async fn edits_of_one_key_in_one_batch_build_on_one_another() {
    let world = World::new(1).started().await;
    let node = &world.member(1).node;
    let key = path("b", "k");
    let vnode = world.state(1).vnode_of(&key);
    let at = world.state(1).stamp();
    let records = vec![
        (key.clone(), record_of(7, "a")),
        (path("b", "other"), record_of(7, "c")),
        (key.clone(), record_of(8, "b")),
    ];
    let deadline = Instant::now() + Duration::from_secs(5);
    let from = (&id(2), Syncing::AsConfigured);
    let merged = node.replica.merge_all(&at, vnode, records, from, deadline).await;
    assert!(merged[0].1.is_ok() && merged[2].1.is_ok(), "{merged:?}");
    assert_eq!(world.values(1, &key).await, ["a", "b"]);
    assert_eq!(node.wrong_trees().await, Vec::<String>::new());
}

#[tokio::test(start_paused = true)]
async fn verifying_a_record_corrects_wrong_indexes() {
    let world = World::new(1).started().await;
    let member = world.member(1);
    let key = path("b", "k");
    world.put(1, &key, "v").ok().await;
    let place = Place::new(world.state(1).vnode_of(&key), key.clone());
    let digest = place.tree_key(member.node.layout.shape());
    member.store.damage(Space::Trees, digest, "something else".into());
    let looked = member.node.replica.change(&place, Look, &ChangeOptions::verifying()).await;
    let (_, done) = looked.expect("it reads");
    done.await.expect("the store works");
    assert_eq!(member.metrics.alarms("wrong-tree"), 1);
    assert_eq!(member.node.wrong_trees().await, Vec::<String>::new());
}
