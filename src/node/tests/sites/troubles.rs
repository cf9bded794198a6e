//! Sites whose disks, clocks or links go wrong.

use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::super::world::{World, keys};
use super::{
    DAY_MS, Internet, add, caught_up, is_conflict, key, node, order, patch, pull,
    restart_with_clock, share, site, two_sites,
};
use crate::operation::{Service, SiteOrder};
use crate::view::PullState;
use starling_api::sites::RolledBack;
use starling_storage::{Durability, MemoryStore, Space};
use std::sync::Arc;

async fn verdict(world: &World) -> String {
    format!("{:?}", node(world).overview().await.unwrap().verdict)
}

fn snapshot(world: &World) -> MemoryStore {
    world.member(1).store.crash()
}

/// Restores the only node of `nyc` after `fra` has pulled a later write.
async fn roll_back(internet: &Internet, fra: &World, nyc: &mut World, snapshot: MemoryStore) {
    nyc.put(1, &key(), "later").ok().await;
    caught_up(fra).await;
    nyc.crash(1);
    nyc.put_disk(1, snapshot);
    nyc.start(&[1]).await;
    internet.connect("nyc", nyc);
    fra.within(20, "fra notices", |fra| pull(fra).rolled_back == Some(RolledBack::There)).await;
    assert_eq!(pull(nyc).rolled_back, Some(RolledBack::Here));
}

#[tokio::test(start_paused = true)]
async fn a_site_that_has_only_named_another_one_is_still_new() {
    let (_internet, fra, nyc) = two_sites(1).await;
    patch(&nyc, json!({"sites": ["fra"]})).await.unwrap();
    fra.put(1, &key(), "v").ok().await;
    patch(&fra, json!({"sites": ["nyc"]})).await.unwrap();
    caught_up(&nyc).await;
    assert_eq!(nyc.values(1, &key()).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn each_rollback_is_noticed_also_one_to_before_an_earlier_rejoin() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    let mut snapshots = vec![snapshot(&nyc), snapshot(&nyc)];
    for round in 0..3 {
        roll_back(&internet, &fra, &mut nyc, snapshots.pop().unwrap()).await;
        assert!(verdict(&fra).await.contains("run `starling site rejoin` at nyc"));
        assert!(verdict(&nyc).await.contains("run `starling site rejoin` here"));
        assert!(is_conflict(node(&fra).rejoin_sites().await));
        assert!(is_conflict(order(&fra, "nyc", SiteOrder::Copy).await));
        node(&nyc).rejoin_sites().await.unwrap();
        caught_up(&nyc).await;
        caught_up(&fra).await;
        assert_eq!(nyc.stored(1, &key()), fra.stored(1, &key()));
        if round == 0 {
            snapshots.push(snapshot(&nyc));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_rejoin_waits_while_the_clocks_differ() {
    let (internet, mut fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    let copy = snapshot(&nyc);
    roll_back(&internet, &fra, &mut nyc, copy).await;
    let new = &keys(1)[0];
    nyc.put(1, new, "since").ok().await;
    // By this clock, the new write would look older than anything that fra lacks.
    restart_with_clock(&mut nyc, 3 * DAY_MS).await;
    internet.connect("nyc", &nyc);
    node(&nyc).rejoin_sites().await.unwrap();
    nyc.within(20, "the rejoin waits", |nyc| {
        pull(nyc).error.is_some_and(|it| it.contains("clocks"))
    })
    .await;
    assert!(
        verdict(&nyc).await.contains("The clock of site fra is 3 days behind"),
        "{}",
        verdict(&nyc).await
    );
    restart_with_clock(&mut nyc, 0).await;
    restart_with_clock(&mut fra, 0).await;
    internet.connect("nyc", &nyc);
    internet.connect("fra", &fra);
    caught_up(&fra).await;
    assert_eq!(fra.values(1, new).await, ["since"]);
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_without_fsyncs_starts_a_copy_unless_other_replicas_are_intact() {
    for (nodes, copies) in [(1, true), (3, false)] {
        let internet = Arc::default();
        let fra = site(&internet, "fra", World::new(1)).await;
        let lazy =
            World::new(nodes).configure(|settings| settings.durability = Durability::Interval);
        let mut nyc = site(&internet, "nyc", lazy).await;
        nyc.settle().await;
        add(&fra, "nyc").await.unwrap();
        add(&nyc, "fra").await.unwrap();
        share(&fra, &nyc).await;
        let epoch = nyc.state(1).epoch;
        nyc.crash(nodes);
        nyc.start(&[nodes]).await;
        nyc.settle().await;
        assert_eq!(nyc.state(1).epoch > epoch, copies, "{nodes} nodes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_that_cannot_be_read_holds_up_the_wait_but_no_other_key() {
    let (internet, fra, nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    internet.cut("fra").await;
    fra.put(1, &key(), "lost").ok().await;
    let store = &fra.member(1).store;
    for (row, record) in store.entries(Space::Records) {
        store.damage(Space::Records, row, record.slice(1..));
    }
    internet.connect("fra", &fra);
    for key in keys(20) {
        fra.put(1, &key, "v").ok().await;
        nyc.within(10, "the key arrives", |nyc| nyc.stored(1, &key).is_some()).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert!(pull(&nyc).state == PullState::Failing && pull(&nyc).behind_seconds > Some(20.0));
    Service::begin_repair(node(&fra), true).await.unwrap();
    caught_up(&nyc).await;
    assert_eq!(pull(&nyc).state, PullState::Following);
}

#[tokio::test(start_paused = true)]
async fn the_main_site_warns_when_its_standby_does_not_pull() {
    let (internet, fra, nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    internet.cut("fra").await;
    sleep(Duration::from_secs(65)).await;
    let (own, reverse) = (pull(&fra), pull(&fra).reverse.unwrap());
    assert_eq!((own.state, reverse.state), (PullState::Following, Some(PullState::Failing)));
    assert!(verdict(&fra).await.contains("Site nyc lacks the last"), "{}", verdict(&fra).await);
    internet.connect("fra", &fra);
    sleep(Duration::from_secs(5)).await;
    assert!(!verdict(&fra).await.contains("nyc"));
}
