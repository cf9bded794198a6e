//! Pulls that go on despite restored or rebuilt nodes, clock jumps, full or damaged disks, and large records.

use std::fs;
use std::os::unix::fs::FileExt as _;

use serde_json::Value;
use starling_storage::Space;

use super::link::Link;
use super::site::{DAY_MS, ONE_REPLICA, SHORT_GRACE, Site};
use super::{PATIENCE, ask_site, delete, get, put};
use crate::copies::{put_back, save};
use crate::disk_faults::{stop_and_find_file, value};
use crate::http::Request;
use crate::process::eventually;
use crate::site_commands::until_printed;

async fn wait_status(site: &Site, key: &str, status: u16) {
    let request = Request::get(format!("/v1/kv/carts/{key}"));
    let holds = || async { site.cluster.ask(0, request.clone()).await.status == status };
    eventually(&format!("{key} gets {status} at {}", site.name), PATIENCE, holds).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_the_restore_of_a_sole_replica_a_wait_ends_with_equal_keys() {
    let [fra, mut nyc] =
        Site::connected(Site::start("fra", 1, ""), Site::start("nyc", 3, ONE_REPLICA)).await;
    fra.fill("deleted", 30).await;
    fra.share("carts", &nyc).await;
    nyc.stop(1).await;
    save(&nyc.cluster, 1);
    nyc.resume(1).await;
    fra.ok("bucket clear carts --yes").await;
    fra.fill("later", 30).await;
    fra.exchange(&nyc).await;
    nyc.stop(1).await;
    put_back(&nyc.cluster, 1);
    nyc.resume(1).await;
    fra.exchange(&nyc).await;
    for site in [&fra, &nyc] {
        assert_eq!((site.keys("later").await.len(), site.keys("deleted").await.len()), (30, 0));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_does_not_succeed_while_pulled_keys_were_only_on_a_lost_disk() {
    let [fra, mut nyc] =
        Site::connected(Site::start("fra", 1, ""), Site::start("nyc", 3, ONE_REPLICA)).await;
    fra.fill("k", 30).await;
    fra.share("carts", &nyc).await;
    nyc.cluster.kill9(2);
    fs::remove_dir_all(nyc.cluster.nodes[2].data_dir()).expect("removed");
    nyc.cluster.launch_with(2, &["--rebuild"]);
    eventually("the loss is seen", PATIENCE, || async {
        nyc.json("/v1/cluster").await["verdict"].to_string().contains("--accept-loss")
    })
    .await;
    let mut wait = nyc.spawn("site wait fra", &nyc.cluster.folder().join("wait.log"));
    until_printed(&wait, "this site has lost disks").await;
    let node = &nyc.cluster.nodes[2].id;
    nyc.ok(&format!("cluster apply --replace {node}={node} --accept-loss --yes")).await;
    assert!(wait.wait(PATIENCE).await.success(), "{}", wait.log());
    nyc.ok("cluster wait").await;
    assert_eq!(nyc.keys("").await.len(), 30);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_ends_although_one_node_of_the_source_was_rebuilt_and_another_is_down() {
    let [mut fra, mut nyc] =
        Site::connected(Site::start("fra", 3, ""), Site::start("nyc", 1, "")).await;
    fra.fill("early", 5).await;
    fra.share("carts", &nyc).await;
    nyc.stop(0).await;
    fra.stop(2).await;
    fra.cluster.launch_with(2, &["--rebuild"]);
    fra.cluster.wait_ready().await;
    fra.ok("cluster wait").await;
    fra.stop(1).await;
    fra.fill("later", 5).await;
    nyc.resume(0).await;
    nyc.wait_for(&fra).await;
    assert_eq!(nyc.keys("").await.len(), 10);
}

/// Waits until a follower at the position `since` catches up with a page that has the key.
async fn wait_change(site: &Site, since: &str, key: &str) {
    eventually(&format!("a follower gets {key}"), PATIENCE, || async {
        let page = site.json(&format!("/v1/changes/carts?since={since}")).await;
        let has_key = |changes: &Vec<Value>| changes.iter().any(|change| change["key"] == key);
        page["caught_up"] == true && page["changes"].as_array().is_some_and(has_key)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pull_and_a_follower_go_on_after_a_clock_jump_past_an_expiry() {
    let [fra, mut nyc] = Site::pair("").await;
    fra.ok("put carts expiring v --ttl 1d").await;
    fra.share("carts", &nyc).await;
    let page = fra.json("/v1/changes/carts?since=now").await;
    let before = page["next"].as_str().expect("a position");
    nyc.stop(0).await;
    fra.shift_clock(2 * DAY_MS);
    wait_change(&fra, before, "expiring").await;
    fra.shift_clock(0);
    put(&fra.cluster, "later", "v").await;
    nyc.resume(0).await;
    nyc.wait_for(&fra).await;
    assert_eq!(nyc.contents().await, "expiring=v later=v");
    wait_change(&fra, before, "later").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_full_disks_can_be_copied_and_exported() {
    let [mut old, new] =
        Site::connected(Site::start("old", 3, ""), Site::start("new", 1, "")).await;
    old.fill("acknowledged", 20).await;
    for i in [1, 2] {
        old.stop(i).await;
        old.resume_full(i).await;
    }
    old.wait_full().await;
    // These writes stay on the first node, and the full ones refuse their read repair.
    for number in 0..20 {
        old.cluster.ask(0, Request::put(format!("/v1/kv/carts/failed-{number}"), "v")).await;
    }
    old.ok("bucket set carts --sites new").await;
    new.ok("bucket set carts --sites old").await;
    new.wait_for(&old).await;
    assert_eq!(new.keys("acknowledged").await.len(), 20);
    assert_eq!(old.ok("export carts").await.matches("acknowledged-").count(), 20);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_site_receives_deletions_and_stops_no_purge() {
    let [mut fra, mut nyc] = Site::pair(SHORT_GRACE).await;
    // An expired value would not do: if it is freed first, its grace begins again after the clocks have moved.
    put(&fra.cluster, "purged", "v").await;
    delete(&fra.cluster, "purged").await;
    put(&fra.cluster, "deleted", "v").await;
    fra.share("carts", &nyc).await;
    nyc.stop(0).await;
    put(&fra.cluster, "refused", "v").await;
    fra.stop(0).await;
    fra.shift_clock(3 * DAY_MS);
    nyc.shift_clock(3 * DAY_MS);
    nyc.resume_full(0).await;
    nyc.wait_full().await;
    fra.resume(0).await;
    tokio::join!(fra.wait_purged(1), nyc.wait_purged(1));
    delete(&fra.cluster, "deleted").await;
    wait_status(&nyc, "deleted", 404).await;
    nyc.wait_pull(&fra, |pull| pull["state"] == "failing").await;
    nyc.fails("site wait fra --timeout 2s", 1, "gave up").await;

    nyc.stop(0).await;
    nyc.resume(0).await;
    nyc.wait_for(&fra).await;
    assert_eq!(nyc.contents().await, "refused=v");
}

/// Enough keys for many blocks of a data file.
const KEYS: usize = 50;

async fn fill_blocks(site: &Site) {
    for key in 0..KEYS {
        let write = Request::put(format!("/v1/kv/carts/{key}"), value(key, 0));
        ask_site(&site.cluster, write).await.expect(204);
    }
}

/// Restarts a site with one damaged block. Returns the number of keys that can't be read.
async fn damage_block(site: &mut Site) -> usize {
    let path = stop_and_find_file(&mut site.cluster, 0, Space::Records).await;
    let file = fs::File::options().write(true).open(path).expect("it is there");
    file.write_all_at(&[0x5a; 16], file.metadata().expect("a size").len() / 2).expect("written");
    site.resume(0).await;
    let mut damaged = 0;
    for key in 0..KEYS {
        let read = || site.cluster.ask(0, Request::get(format!("/v1/kv/carts/{key}")));
        // A read is also refused if the node finds the damage of the previous key meanwhile.
        damaged += usize::from(read().await.status != 200 && read().await.status != 200);
    }
    assert!(damaged > 0, "the damage has hit no key");
    damaged
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_keys_are_repaired_from_the_other_site() {
    let [fra, mut nyc] = Site::pair("").await;
    let link = nyc.link_to(&fra).await;
    fill_blocks(&fra).await;
    fra.share("carts", &nyc).await;
    link.cut();
    damage_block(&mut nyc).await;
    link.restore();
    for key in 0..KEYS {
        let read = get(&nyc.cluster, &key.to_string()).await;
        assert!(read.expect(200).body == value(key, 0), "key {key}");
    }
    fra.exchange(&nyc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_keys_that_were_never_pulled_hold_up_no_other_key() {
    let [mut fra, mut nyc] = Site::pair("").await;
    fra.share("carts", &nyc).await;
    fra.stop(0).await;
    fill_blocks(&nyc).await;
    let damaged = damage_block(&mut nyc).await;
    fra.resume(0).await;
    let has_others = || async { fra.keys("").await.len() == KEYS - damaged };
    eventually("the intact keys arrive", PATIENCE, has_others).await;
    put(&nyc.cluster, "later", "v").await;
    wait_status(&fra, "later", 200).await;
    fra.wait_pull(&nyc, |pull| pull["state"] == "failing").await;
    fra.fails("site wait nyc --timeout 2s", 1, "gave up").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_largest_siblings_of_two_sites_can_be_read_through_any_node() {
    // Four such values are just over 64 MiB, which is the frame limit for the siblings of one site.
    const VALUE_BYTES: usize = (16 << 20) + 1_024;
    let settings = format!("{ONE_REPLICA}max_siblings = 2\nmax_value_bytes = {VALUE_BYTES}\n");
    let [fra, nyc] =
        Site::connected(Site::start("fra", 2, &settings), Site::start("nyc", 1, &settings)).await;
    let links = [fra.link_to(&nyc).await, nyc.link_to(&fra).await];
    fra.share("carts", &nyc).await;
    links.iter().for_each(Link::cut);
    let target = "/v1/kv/carts/large?timeout=50s";
    for (byte, site) in (0..).zip([&fra, &fra, &nyc, &nyc]) {
        let write = Request::put(target, vec![byte; VALUE_BYTES]).context("none");
        assert_eq!(site.cluster.ask(0, write).await.status, 204);
    }
    links[0].restore();
    fra.wait_for(&nyc).await;
    for i in 0..2 {
        let read =
            fra.cluster.ask(i, Request::get(target).header("Accept", "multipart/mixed")).await;
        assert_eq!((read.status, read.body.len() / VALUE_BYTES), (300, 4), "node {i}");
    }
}
