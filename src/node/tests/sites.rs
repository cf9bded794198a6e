//! The interaction of shared buckets with other features (correctness, section 19). The simulator checks the rules of
//! pulls and purges.

mod troubles;
mod yielding;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tokio::time::sleep;

use super::topology::write_all;
use super::world::{World, address, id, keys, path, reading, values_of};
use crate::Node;
use crate::operation::{
    BoxFuture, OperationError, ReplicationRequest, ReplicationResponse, Service, Session,
    SiteAddress, SiteChange, SiteError, SiteFailure, SiteIdentity, SiteOrder, SiteTransport,
    TopologyError,
};
use crate::view::{PullState, PullView};
use starling_types::{Bucket, KeyPath, Level, SiteName};

/// The nodes that other sites can reach, by URL.
#[derive(Default)]
struct Internet(Mutex<BTreeMap<String, Arc<Node>>>);

impl Internet {
    fn node(&self, url: &str) -> Result<Arc<Node>, SiteFailure> {
        self.0.lock().get(url).cloned().ok_or(SiteFailure::Failed("no connection".into()))
    }

    fn connect(&self, url: &str, world: &World) {
        self.0.lock().insert(url.into(), Arc::clone(node(world)));
    }

    async fn cut(&self, url: &str) {
        self.0.lock().remove(url);
        sleep(Duration::from_secs(2)).await;
    }
}

impl SiteTransport for Internet {
    fn check(&self, _: &SiteAddress) -> Result<(), String> {
        Ok(())
    }

    fn identify<'a>(
        &'a self,
        _: &'a SiteAddress,
        url: &'a str,
    ) -> BoxFuture<'a, Result<SiteIdentity, SiteFailure>> {
        Box::pin(async move {
            let state = &self.node(url)?.layout.get().unwrap().state;
            Ok(SiteIdentity { cluster: state.cluster, level: state.features.level() })
        })
    }

    fn ask<'a>(
        &'a self,
        _: &'a SiteAddress,
        url: &'a str,
        bucket: &'a Bucket,
        request: &'a ReplicationRequest,
    ) -> BoxFuture<'a, Result<ReplicationResponse, SiteFailure>> {
        Box::pin(async move {
            sleep(Duration::from_millis(50)).await;
            Ok(self.node(url)?.answer_site(bucket.clone(), request.clone()).await?)
        })
    }
}

fn node(world: &World) -> &Arc<Node> {
    &world.member(1).node
}

fn key() -> KeyPath {
    path("b", "k")
}

async fn site(internet: &Arc<Internet>, url: &str, world: World) -> World {
    let number = internet.0.lock().len() as u64;
    let world = world.into_site(number, Arc::clone(internet) as _).started().await;
    internet.connect(url, &world);
    world
}

async fn order(world: &World, name: &str, order: SiteOrder) -> Result<(), TopologyError> {
    node(world).change_site(SiteName::new(name).unwrap(), order).await
}

async fn add(world: &World, name: &str) -> Result<(), TopologyError> {
    order(world, name, SiteOrder::Put(SiteChange { urls: vec![name.into()], ..<_>::default() }))
        .await
}

async fn patch(world: &World, patch: Json) -> Result<(), TopologyError> {
    node(world).patch_bucket(key().bucket, serde_json::from_value(patch).unwrap()).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_site_below_feature_level_5_is_refused() {
    let (_internet, fra, nyc) = two_sites(1).await;
    let [to, from] = [&fra, &nyc].map(|site| site.state(1).cluster.to_string());
    for (level, is_refused) in [(4, true), (5, false)] {
        let request = json!({"from": from, "to": to, "feature_level": level, "ask": "describe"});
        let request = serde_json::from_value(request).unwrap();
        let response = node(&fra).answer_site(key().bucket, request).await;
        assert_eq!(matches!(response, Err(TopologyError::OldSite(_))), is_refused, "{response:?}");
    }
}

/// Two sites that know each other.
async fn two_sites(nodes: usize) -> (Arc<Internet>, World, World) {
    let internet = Arc::default();
    let fra = site(&internet, "fra", World::new(nodes)).await;
    let nyc = site(&internet, "nyc", World::new(nodes)).await;
    nyc.settle().await;
    add(&fra, "nyc").await.unwrap();
    add(&nyc, "fra").await.unwrap();
    (internet, fra, nyc)
}

async fn share(fra: &World, nyc: &World) {
    patch(fra, json!({"sites": ["nyc"]})).await.unwrap();
    patch(nyc, json!({"sites": ["fra"]})).await.unwrap();
    caught_up(fra).await;
    caught_up(nyc).await;
}

fn pull(world: &World) -> PullView {
    node(world).sites().unwrap().sites.pop_first().unwrap().1.buckets.pop_first().unwrap().1
}

/// Waits as `starling site wait` does.
async fn caught_up(world: &World) {
    let begun = tokio::time::Instant::now();
    let has_all = |world: &World| {
        pull(world).behind_seconds.is_some_and(|it| it < begun.elapsed().as_secs_f64())
    };
    world.within(60, "the pull catches up", has_all).await;
}

fn is_conflict<T>(outcome: Result<T, TopologyError>) -> bool {
    matches!(outcome, Err(TopologyError::Site(SiteError::Conflict(_))))
}

#[tokio::test(start_paused = true)]
async fn a_copy_of_several_pages_brings_every_record_once() {
    let (_internet, fra, nyc) = two_sites(1).await;
    let keys = keys(1_100);
    let large = "x".repeat(900_000);
    for (number, key) in keys.iter().enumerate() {
        fra.put(1, key, if number < 6 { &large } else { "v" }).ok().await;
    }
    fra.delete(1, &keys[9]).ok().await;
    share(&fra, &nyc).await;
    assert!(keys.iter().all(|key| nyc.stored(1, key) == fra.stored(1, key)));

    order(&nyc, "fra", SiteOrder::Copy).await.unwrap();
    assert_eq!((pull(&nyc).state, pull(&nyc).behind_seconds), (PullState::Copying, None));
    caught_up(&nyc).await;
    assert_eq!(
        [&fra, &nyc].map(|it| it.metric(1, "starling_site_fetched_records_total")),
        [0.0, 1_100.0]
    );
}

#[tokio::test(start_paused = true)]
async fn a_context_and_a_session_of_another_site_cover_a_write_that_has_not_arrived() {
    let (internet, fra, nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    internet.cut("fra").await;
    let mut first = fra.put(1, &key(), "first");
    first.write.terms.freshness.session = Some(Arc::new(Session::New));
    let first = first.ok().await;
    let session =
        node(&nyc).open_session(&first.session.unwrap(), &key().bucket, Some(&key().key)).unwrap();
    let read = || {
        let mut get = reading(&key(), Level::One);
        get.terms.freshness.session = Some(Arc::new(session.clone()));
        nyc.read(1, get)
    };
    assert!(matches!(read().await, Err(OperationError::SessionAhead(_))));
    // Let two days pass. In an unshared bucket, a session would now assume that its missing write was purged.
    [&fra, &nyc]
        .iter()
        .for_each(|site| site.clock(1).suspend(Duration::from_millis(2 * DAY_MS as u64)));
    nyc.settle().await;
    assert!(matches!(read().await, Err(OperationError::SessionAhead(_))));

    nyc.put(1, &key(), "second").context(&first.context).ok().await;
    internet.connect("fra", &fra);
    caught_up(&nyc).await;
    caught_up(&fra).await;
    assert_eq!(values_of(&read().await.unwrap()), ["second"]);
    assert_eq!(fra.values(1, &key()).await, ["second"]);

    let unshared = path("other", "k");
    assert!(
        node(&nyc).open_context(&fra.put(1, &unshared, "v").ok().await.context, &unshared).is_err()
    );
}

#[tokio::test(start_paused = true)]
async fn a_shared_bucket_keeps_its_kind_and_feed_and_cannot_be_shared_again_after_a_drop() {
    let (_internet, fra, nyc) = two_sites(1).await;
    fra.put(1, &key(), "v").ok().await;
    share(&fra, &nyc).await;
    for wrong in [
        json!({"exact": true}),
        json!({"documents": true}),
        json!({"changes": false}),
        json!({"changes": null}),
    ] {
        assert!(is_conflict(patch(&nyc, wrong.clone()).await), "{wrong}");
    }
    assert!(is_conflict(node(&nyc).drop_bucket(key().bucket).await));
    for change in [Some(<_>::default()), None] {
        let (view, _) = node(&nyc).change_bucket(key().bucket, change).await.unwrap();
        assert_eq!((view.sites.len(), view.changes), (1, true));
    }
    patch(&nyc, json!({"sites": null})).await.unwrap();
    node(&nyc).drop_bucket(key().bucket).await.unwrap();
    assert!(is_conflict(patch(&nyc, json!({"sites": ["fra"]})).await));
    fra.within(10, "fra notices", |fra| pull(fra).state == PullState::Waiting).await;
}

#[tokio::test(start_paused = true)]
async fn a_site_joins_last_with_the_same_kind_and_with_all_nodes_up() {
    let (_internet, fra, mut nyc) = two_sites(3).await;
    patch(&fra, json!({"documents": true})).await.unwrap();
    fra.put(1, &key(), "{}").ok().await;
    let joining = json!({"sites": ["fra"], "documents": true});
    assert!(is_conflict(patch(&nyc, joining.clone()).await));
    nyc.crash(3);
    assert!(matches!(
        patch(&fra, json!({"sites": ["nyc"]})).await,
        Err(TopologyError::Site(SiteError::Unreachable(_)))
    ));
    nyc.start(&[3]).await;
    nyc.settle().await;
    patch(&fra, json!({"sites": ["nyc"]})).await.unwrap();
    assert!(is_conflict(patch(&nyc, json!({"sites": ["fra"]})).await));
    patch(&nyc, joining).await.unwrap();
    caught_up(&nyc).await;
    assert_eq!(nyc.values(2, &key()).await, ["{}"]);
}

#[tokio::test(start_paused = true)]
async fn a_pull_keeps_its_position_across_a_restart_and_the_status_warns_while_it_fails() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    internet.cut("fra").await;
    nyc.stop(1).await;
    sleep(Duration::from_secs(70)).await;
    nyc.start(&[1]).await;
    nyc.settle().await;
    assert_eq!(pull(&nyc).error.as_deref(), Some("fra: no connection"));
    assert!(pull(&nyc).behind_seconds > Some(70.0));
    let verdict = async || format!("{:?}", node(&nyc).overview().await.unwrap().verdict);
    assert!(verdict().await.contains("Bucket b gets no changes from site fra"));
    internet.connect("fra", &fra);
    caught_up(&nyc).await;
    assert!(!verdict().await.contains("site fra"));
}

const DAY_MS: i64 = 24 * 3_600_000;

/// Sets the clock during a restart, because a running node does not count a clock jump as elapsed time.
async fn restart_with_clock(world: &mut World, ahead_ms: i64) {
    world.stop(1).await;
    world.clock(1).set_ahead(ahead_ms);
    world.start(&[1]).await;
}

#[tokio::test(start_paused = true)]
async fn a_pull_leaves_a_node_that_is_cut_off_from_its_cluster() {
    let (internet, fra, nyc) = two_sites(3).await;
    share(&fra, &nyc).await;
    internet.0.lock().insert("fra-2".into(), Arc::clone(&fra.member(2).node));
    let both = SiteChange { urls: vec!["fra".into(), "fra-2".into()], ..<_>::default() };
    order(&nyc, "fra", SiteOrder::Put(both)).await.unwrap();
    fra.network.isolate(&address(1));
    fra.settle().await;
    fra.put(2, &key(), "v").ok().await;
    caught_up(&nyc).await;
    assert_eq!(nyc.values(1, &key()).await, ["v"]);
}

#[tokio::test(start_paused = true)]
async fn a_value_is_purged_only_once_it_has_expired_by_the_clocks_of_all_sites() {
    let internet = Arc::default();
    let world = || World::new(1).configure(|settings| settings.gc_grace = Duration::from_secs(30));
    let mut fra = site(&internet, "fra", world()).await;
    let mut nyc = site(&internet, "nyc", world()).await;
    add(&fra, "nyc").await.unwrap();
    add(&nyc, "fra").await.unwrap();
    patch(&fra, json!({"ttl": "7d"})).await.unwrap();
    fra.put(1, &key(), "v").ok().await;
    share(&fra, &nyc).await;
    restart_with_clock(&mut fra, 10 * DAY_MS).await;
    internet.connect("fra", &fra);
    sleep(Duration::from_secs(130)).await;
    assert!(fra.stored(1, &key()).unwrap().versions()[0].value().is_some());

    restart_with_clock(&mut nyc, 10 * DAY_MS).await;
    internet.connect("nyc", &nyc);
    let is_freed = |it: &World| it.stored(1, &key()).unwrap().versions()[0].value().is_none();
    fra.within(300, "both free it", |fra| is_freed(fra) && is_freed(&nyc)).await;

    for (name, world) in [("fra", &mut fra), ("nyc", &mut nyc)] {
        restart_with_clock(world, 13 * DAY_MS).await;
        internet.connect(name, world);
    }
    fra.within(300, "both purge", |fra| fra.stored(1, &key()).or(nyc.stored(1, &key())).is_none())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_set_back_during_a_restart_hides_no_lag() {
    let (internet, fra, mut nyc) = two_sites(1).await;
    share(&fra, &nyc).await;
    internet.cut("fra").await;
    nyc.stop(1).await;
    sleep(Duration::from_secs(100)).await;
    nyc.clock(1).set_ahead(-100_000);
    nyc.start(&[1]).await;
    nyc.settle().await;
    assert!(pull(&nyc).behind_seconds > Some(100.0));
}

#[tokio::test(start_paused = true)]
async fn a_puller_hands_over_if_only_its_own_link_is_down() {
    let (_internet, fra, mut nyc) = two_sites(3).await;
    share(&fra, &nyc).await;
    let puller = (1..=3).find(|i| id(*i) == pull(&nyc).node).unwrap();
    nyc.stop(puller).await;
    nyc.sites = Some(Arc::new(Internet::default()));
    nyc.start(&[puller]).await;
    nyc.within(10, "the pull fails", |nyc| pull(nyc).state == PullState::Failing).await;
    fra.put(1, &key(), "v").ok().await;
    caught_up(&nyc).await;
    assert_eq!(nyc.values(1, &key()).await, ["v"]);
    assert_ne!(pull(&nyc).node, id(puller));
}

#[tokio::test(start_paused = true)]
async fn cut_off_nodes_merge_no_deletions_from_a_removed_site() {
    let (_internet, fra, nyc) = two_sites(5).await;
    let keys = keys(40);
    write_all(&fra, 1, &keys, "v").await;
    share(&fra, &nyc).await;
    for (kept, cut_off) in (1..=3).flat_map(|kept| [(kept, 4), (kept, 5)]) {
        fra.network.cut(&address(kept), &address(cut_off));
        fra.network.cut(&address(cut_off), &address(kept));
    }
    fra.settle().await;
    order(&fra, "nyc", SiteOrder::Remove).await.unwrap();
    for key in &keys {
        nyc.delete(1, key).ok().await;
    }
    sleep(Duration::from_secs(30)).await;
    fra.network.heal_all();
    sleep(Duration::from_secs(90)).await;
    for key in &keys {
        assert_eq!(fra.values(4, key).await, ["v"], "{key:?}");
    }
}
