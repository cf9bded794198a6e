//! Sites whose disks, clocks or links go wrong.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tokio::time::sleep;

use super::super::world::{World, address, id, keys};
use super::{
    DAY_MS, Internet, add, caught_up, is_conflict, key, node, order, patch, pull,
    restart_with_clock, share, site, two_sites,
};
use crate::operation::{Service, SiteOrder};
use crate::view::PullState;
use starling_api::sites::RolledBack;
use starling_protocol::document::WriteKind;
use starling_storage::{Durability, MemoryStore, Space};
use starling_types::{KeyPath, Level, ReplicationFactor};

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
    restore(internet, ("nyc", nyc), snapshot).await;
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
async fn a_restart_that_one_node_has_missed_is_no_rollback() {
    let internet = Arc::default();
    let fra = site(&internet, "fra", World::new(1)).await;
    let unreplicated = World::new(3)
        .configure(|settings| settings.replication_factor = ReplicationFactor::new(1).unwrap());
    let mut nyc = site(&internet, "nyc", unreplicated).await;
    nyc.settle().await;
    add(&fra, "nyc").await.unwrap();
    add(&nyc, "fra").await.unwrap();
    share(&fra, &nyc).await;
    nyc.network.cut(&address(1), &address(3));
    nyc.network.cut(&address(3), &address(1));
    nyc.stop(3).await;
    nyc.start(&[3]).await;
    // The position of fra learns the new start from node 2, and then returns to node 1.
    for through in [2, 1] {
        internet.0.lock().insert("nyc".into(), Arc::clone(&nyc.member(through).node));
        sleep(Duration::from_secs(20)).await;
    }
    nyc.network.heal_all();
    caught_up(&fra).await;
    assert_eq!(pull(&nyc).rolled_back, None);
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
    assert!(verdict(&nyc).await.contains("The clock of site fra is"), "{}", verdict(&nyc).await);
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
    let own = pull(&fra);
    let reverse = pull(&fra).reverse.unwrap();
    assert_eq!((own.state, reverse.state), (PullState::Following, Some(PullState::Failing)));
    assert!(verdict(&fra).await.contains("Site nyc lacks the last"), "{}", verdict(&fra).await);
    internet.connect("fra", &fra);
    sleep(Duration::from_secs(5)).await;
    assert!(!verdict(&fra).await.contains("nyc"));
}

/// Deletes a key at the first site, and lets days pass until all have purged it.
async fn delete_and_purge(sites: &[&World], key: &KeyPath) {
    sites[0].delete(1, key).ok().await;
    sleep(Duration::from_secs(5)).await;
    for _ in 0..3 {
        sites
            .iter()
            .for_each(|site| site.clock(1).suspend(Duration::from_millis(2 * DAY_MS as u64)));
        sleep(Duration::from_secs(130)).await;
    }
    assert!(sites.iter().all(|site| site.stored(1, key).is_none()));
}

async fn restore(internet: &Internet, (url, site): (&str, &mut World), snapshot: MemoryStore) {
    site.crash(1);
    site.put_disk(1, snapshot);
    site.start(&[1]).await;
    internet.connect(url, site);
}

async fn rejoin(site: &World) {
    site.within(20, "it notices", |site| pull(site).rolled_back == Some(RolledBack::Here)).await;
    node(site).rejoin_sites().await.unwrap();
    sleep(Duration::from_secs(10)).await;
}

#[tokio::test(start_paused = true)]
async fn a_rejoin_keeps_a_write_that_was_never_pulled_although_all_clocks_jumped() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    let copy = snapshot(&nyc);
    let unpulled = &keys(1)[0];
    roll_back(&internet, &fra, &mut nyc, copy).await;
    nyc.put(1, unpulled, "v").ok().await;
    [&fra, &nyc].iter().for_each(|site| site.clock(1).set_ahead(2 * DAY_MS));
    rejoin(&nyc).await;
    caught_up(&fra).await;
    assert_eq!(fra.values(1, unpulled).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn of_two_restored_sites_the_one_with_the_newer_snapshot_may_rejoin_first() {
    let (internet, mut fra, mut nyc) = two_sites(1).await;
    let deleted = &keys(1)[0];
    fra.put(1, deleted, "v").ok().await;
    share(&fra, &nyc).await;
    let older = snapshot(&nyc);
    delete_and_purge(&[&fra, &nyc], deleted).await;
    fra.put(1, &key(), "synced").ok().await;
    let newer = snapshot(&fra);
    fra.put(1, &key(), "later").ok().await;
    caught_up(&nyc).await;
    restore(&internet, ("fra", &mut fra), newer).await;
    sleep(Duration::from_secs(5)).await;
    restore(&internet, ("nyc", &mut nyc), older).await;
    rejoin(&fra).await;
    rejoin(&nyc).await;
    caught_up(&fra).await;
    assert!(fra.values(1, deleted).await.is_empty() && nyc.values(1, deleted).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_site_that_is_restored_to_before_the_sharing_names_the_other_again_and_rejoins() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    let deleted = &keys(1)[0];
    nyc.put(1, deleted, "v").ok().await;
    let copy = snapshot(&nyc);
    patch(&nyc, json!({"sites": ["fra"]})).await.unwrap();
    patch(&fra, json!({"sites": ["nyc"]})).await.unwrap();
    caught_up(&fra).await;
    delete_and_purge(&[&fra, &nyc], deleted).await;
    restore(&internet, ("nyc", &mut nyc), copy).await;
    nyc.put(1, &key(), "since").ok().await;
    patch(&nyc, json!({"sites": ["fra"]})).await.unwrap();
    rejoin(&nyc).await;
    caught_up(&fra).await;
    assert!(fra.values(1, deleted).await.is_empty());
    assert_eq!(fra.values(1, &key()).await, ["since"]);
}

#[tokio::test(start_paused = true)]
async fn a_site_that_is_restored_to_before_a_third_one_joined_adds_it_again() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    fra.put(1, &key(), "v").ok().await;
    share(&fra, &nyc).await;
    let copy = snapshot(&nyc);
    let lon = third_site(&internet, &fra, &nyc).await;
    restore(&internet, ("nyc", &mut nyc), copy).await;
    rejoin(&nyc).await;
    add(&nyc, "lon").await.unwrap();
    patch(&nyc, json!({"sites": ["fra", "lon"]})).await.unwrap();
    sleep(Duration::from_secs(10)).await;
    for world in [&fra, &nyc, &lon] {
        assert_eq!(states(world), [PullState::Following; 2]);
    }

    // A rejoin that waits for a lost site must not look like a copy, or a drain would wait for ever.
    internet.cut("lon").await;
    node(&nyc).rejoin_sites().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(states(&nyc), [PullState::Failing; 2]);
}

fn states(world: &World) -> Vec<PullState> {
    let sites = node(world).sites().unwrap().sites.into_values();
    sites.flat_map(|site| site.buckets.into_values()).map(|pull| pull.state).collect()
}

#[tokio::test(start_paused = true)]
async fn a_refused_join_never_advises_to_drop_an_exact_bucket() {
    let (_internet, fra, nyc) = two_sites(1).await;
    fra.put(1, &key(), "v").ok().await;
    patch(&nyc, json!({"exact": true})).await.unwrap();
    let refusal = patch(&fra, json!({"sites": ["nyc"]})).await.unwrap_err().to_string();
    assert!(refusal.ends_with("an exact bucket can't be shared"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn a_sharing_that_was_ended_after_a_rollback_stays_ended() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    fra.put(1, &key(), "v").ok().await;
    share(&fra, &nyc).await;
    let copy = snapshot(&nyc);
    roll_back(&internet, &fra, &mut nyc, copy).await;
    patch(&nyc, json!({"sites": null})).await.unwrap();
    assert!(is_conflict(patch(&nyc, json!({"sites": ["fra"]})).await));
}

#[tokio::test(start_paused = true)]
async fn a_rejoin_waits_for_the_delivery_of_hints() {
    let (_internet, fra, nyc) = two_sites(3).await;
    share(&fra, &nyc).await;
    let cut_off = (2..=3).find(|i| id(*i) != pull(&nyc).node).unwrap();
    let keeper = 5 - cut_off;
    nyc.network.cut(&address(keeper), &address(cut_off));
    nyc.put(keeper, &key(), "v").ok().await;
    nyc.within(30, "a hint is stored", |nyc| nyc.count(keeper, Space::Hints) > 0).await;
    node(&nyc).rejoin_sites().await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(pull(&nyc).state, PullState::Failing);
    nyc.network.heal_all();
    caught_up(&nyc).await;
    assert_eq!(nyc.count(keeper, Space::Hints), 0);
}

async fn third_site(internet: &Arc<Internet>, fra: &World, nyc: &World) -> World {
    let lon = site(internet, "lon", World::new(1)).await;
    lon.settle().await;
    for (at, other) in [(fra, "lon"), (nyc, "lon"), (&lon, "fra"), (&lon, "nyc")] {
        add(at, other).await.unwrap();
    }
    for (at, others) in [(fra, ["lon", "nyc"]), (nyc, ["fra", "lon"]), (&lon, ["fra", "nyc"])] {
        patch(at, json!({"sites": others})).await.unwrap();
    }
    sleep(Duration::from_secs(10)).await;
    lon
}

#[tokio::test(start_paused = true)]
async fn two_restored_sites_of_three_bring_no_purged_key_back() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    fra.put(1, &key(), "v").ok().await;
    share(&fra, &nyc).await;
    let mut lon = third_site(&internet, &fra, &nyc).await;
    let copies = [snapshot(&nyc), snapshot(&lon)];
    delete_and_purge(&[&fra, &nyc, &lon], &key()).await;
    for (site, copy) in [("nyc", &mut nyc), ("lon", &mut lon)].into_iter().zip(copies) {
        restore(&internet, site, copy).await;
    }
    rejoin(&nyc).await;
    rejoin(&lon).await;
    for world in [&fra, &nyc, &lon] {
        assert_eq!(states(world), [PullState::Following; 2]);
        assert!(world.values(1, &key()).await.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_after_a_rollback_stays_without_the_purged_document() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    let deleted = key();
    let kept = &keys(1)[0];
    for site in [&fra, &nyc] {
        patch(site, json!({"documents": true})).await.unwrap();
    }
    for key in [&deleted, kept] {
        fra.put(1, key, r#"{"card":"4111","visits":100}"#).ok().await;
    }
    share(&fra, &nyc).await;
    let copy = snapshot(&nyc);
    delete_and_purge(&[&fra, &nyc], &deleted).await;
    restore(&internet, ("nyc", &mut nyc), copy).await;
    for key in [&deleted, kept] {
        let mut edit = nyc.put(1, key, r#"{"increment":{"/visits":1}}"#);
        edit.write.kind = WriteKind::Edit;
        edit.ok().await;
    }
    rejoin(&nyc).await;
    caught_up(&fra).await;
    for site in [&fra, &nyc] {
        assert_eq!(site.values(1, &deleted).await, [r#"{"visits":1}"#]);
        assert_eq!(site.values(1, kept).await, [r#"{"card":"4111","visits":101}"#]);
    }
}

#[tokio::test(start_paused = true)]
async fn newer_snapshots_that_are_restored_after_a_rejoin_keep_their_unpulled_writes() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    let older = snapshot(&nyc);
    let unpulled = &keys(1)[0];
    nyc.put(1, &key(), "pulled").ok().await;
    caught_up(&fra).await;
    internet.cut("nyc").await;
    nyc.put(1, unpulled, "v").ok().await;
    let newer = snapshot(&nyc);
    restore(&internet, ("nyc", &mut nyc), older).await;
    rejoin(&nyc).await;
    [&fra, &nyc].iter().for_each(|site| site.clock(1).set_ahead(DAY_MS));
    caught_up(&fra).await;
    restore(&internet, ("nyc", &mut nyc), newer).await;
    rejoin(&nyc).await;
    caught_up(&fra).await;
    assert_eq!(fra.values(1, unpulled).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_rejoin_keeps_a_write_that_was_only_on_a_node_that_was_down() {
    let (internet, fra, mut nyc) = two_sites(3).await;
    share(&fra, &nyc).await;
    internet.cut("nyc").await;
    nyc.network.isolate(&address(3));
    nyc.put(3, &key(), "v").level(Level::One).ok().await;
    nyc.crash(3);
    nyc.network.heal_all();
    nyc.settle().await;
    internet.connect("nyc", &nyc);
    for i in 1..=3 {
        fra.clock(i).set_ahead(DAY_MS);
        nyc.clock(i).set_ahead(DAY_MS);
    }
    caught_up(&fra).await;
    internet.cut("nyc").await;
    nyc.start(&[3]).await;
    node(&nyc).rejoin_sites().await.unwrap();
    caught_up(&nyc).await;
    internet.connect("nyc", &nyc);
    caught_up(&fra).await;
    assert_eq!(fra.values(1, &key()).await, ["v"]);
}
