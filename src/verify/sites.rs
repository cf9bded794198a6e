//! The steps of a run on several sites: share the buckets, wait for the pulls, compare the sites, and drop the buckets.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::{join_all, try_join_all};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::buckets::{self, PATIENCE};
use crate::ending::{LAST_CHANCE, list_keys};
use crate::follower::PAUSE;
use crate::history::{Kind, Operation, Outcome};
use crate::nodes::{Request, Response};
use crate::run::Run;
use crate::workloads::Workload;

/// Creates the buckets at all sites, and shares them. Removes them again if that fails.
pub(crate) async fn prepare(runs: &[Run]) -> anyhow::Result<()> {
    let names = names_of_others(runs).await?;
    let shared = async {
        for run in runs {
            buckets::prepare(run).await?;
        }
        for (run, names) in runs.iter().zip(&names) {
            set_sites(run, names).await?;
        }
        anyhow::Ok(())
    };
    let Err(error) = shared.await else { return Ok(()) };
    Err(match clean_up(runs).await {
        Ok(()) => error,
        Err(_) => error.context(format!("the buckets {}* may be left", runs[0].plan.bucket)),
    })
}

/// For each site, returns the names under which it knows the other sites.
async fn names_of_others(runs: &[Run]) -> anyhow::Result<Vec<Vec<String>>> {
    let clusters = try_join_all(runs.iter().map(cluster_id)).await?;
    let mut all = Vec::new();
    for (run, own) in runs.iter().zip(&clusters) {
        let view = read(run, "/v1/sites").await?;
        let others = runs.iter().zip(&clusters).filter(|(other, _)| other.site != run.site);
        let names = others.map(|(other, id)| {
            let here = run.nodes().url(0);
            let there = other.nodes().url(0);
            ensure!(id != own, "{here} and {there} belong to the same cluster");
            let mut known = view["sites"].as_object().into_iter().flatten();
            let (name, _) = known.find(|(_, site)| site["cluster_id"] == *id).with_context(|| {
                format!("the cluster of {here} does not know that of {there}: run `starling site add` at both")
            })?;
            Ok(name.clone())
        });
        all.push(names.collect::<anyhow::Result<_>>()?);
    }
    Ok(all)
}

/// Returns the site's cluster id. Fails if the site's nodes belong to different clusters, because their responses would
/// contradict each other.
async fn cluster_id(run: &Run) -> anyhow::Result<Value> {
    let id = read(run, "/v1/cluster").await?["cluster_id"].clone();
    let nodes = run.nodes();
    let request = Request::get("/v1/cluster".into());
    let asked = (0..nodes.urls().len()).map(|node| nodes.send(node, &request, PATIENCE));
    let is_same = |it: &Response| it.status != 200 || it.json()["cluster_id"] == id;
    ensure!(
        join_all(asked).await.iter().all(is_same),
        "the nodes {} belong to several clusters: give each site its own --site",
        nodes.urls().join(",")
    );
    Ok(id)
}

async fn read(run: &Run, path: &str) -> anyhow::Result<Value> {
    let response = run.insist(&Request::get(path.into()), Instant::now() + PATIENCE).await;
    ensure!(response.status == 200, "can't read {path}: {}", response.detail());
    Ok(response.json())
}

async fn set_sites(run: &Run, names: &[String]) -> anyhow::Result<()> {
    for bucket in run.kinds().map(|kind| run.bucket(kind)) {
        let request = Request::new(Method::PATCH, format!("/v1/buckets/{bucket}"));
        let request = request.json(&json!({"sites": names}));
        let response = run.insist(&request, Instant::now() + PATIENCE).await;
        ensure!(
            response.status == 200,
            "can't set the sites of the bucket {bucket}: {}",
            response.detail()
        );
    }
    Ok(())
}

/// Waits up to `patience` until each site reports that it has all writes acknowledged before this call. Returns whether
/// every site did so in time.
pub(crate) async fn wait(runs: &[Run], patience: Duration) -> bool {
    let since = Instant::now();
    let request = Request::get("/v1/sites".into());
    let each = runs.iter().map(async |run| {
        while since.elapsed() < patience {
            // A site has caught up if its lag is shorter than the time waited so far. Measure that time before the
            // request, so that a slow response can't inflate it.
            let waited = since.elapsed();
            let is_good = |response: &Response| {
                let view = response.json();
                run.kinds()
                    .all(|kind| recent_pulls(&view, &run.bucket(kind), waited) == runs.len() - 1)
            };
            if is_good(&run.insist_on(&request, Instant::now(), is_good).await) {
                run.history().run.sites[run.place()].caught_up_us.get_or_insert(run.now_us());
                return true;
            }
            sleep(PAUSE).await;
        }
        false
    });
    !join_all(each).await.contains(&false)
}

/// Counts the pulls of a bucket that are less than `limit` behind.
fn recent_pulls(view: &Value, bucket: &str, limit: Duration) -> usize {
    let sites = view["sites"].as_object().into_iter().flatten();
    let behind = sites.filter_map(|(_, site)| site["buckets"][bucket]["behind_seconds"].as_f64());
    behind.filter(|seconds| *seconds < limit.as_secs_f64()).count()
}

/// Lists the keys at every site until the sites agree, and records the listings for the judge. Listings that differ are
/// recorded only if replication lag can't explain the difference.
///
/// A write with an unknown outcome may have reached a quorum only just now. So a difference is recorded only after the
/// deadline, and only if the listings stayed the same while all sites completed another pull.
pub(crate) async fn compare(runs: &[Run], workload: &Workload, deadline: Instant) {
    let deadline = deadline.max(Instant::now() + LAST_CHANCE);
    let mut before = None;
    loop {
        let begun_us = runs[0].now_us();
        let is_last = Instant::now() >= deadline;
        let listed = try_join_all(runs.iter().map(|run| list_keys(run, workload, deadline)));
        let Ok(lists) = listed.await else { return };
        if lists.iter().all(|it| *it == lists[0]) || (is_last && before.as_ref() == Some(&lists)) {
            for (run, items) in runs.iter().zip(lists) {
                let operation = workload.operation(Kind::SiteCopy, begun_us);
                run.record(Operation {
                    ended_us: run.now_us(),
                    outcome: Outcome::Ok,
                    items,
                    ..operation
                });
            }
            return;
        }
        if is_last {
            return;
        }
        before = wait(runs, LAST_CHANCE).await.then_some(lists);
    }
}

/// Ends the sharing, and drops the buckets, at each site that responds.
pub(crate) async fn clean_up(runs: &[Run]) -> anyhow::Result<()> {
    let each = runs.iter().map(async |run| {
        set_sites(run, &[]).await?;
        for bucket in run.kinds().map(|kind| run.bucket(kind)) {
            let request = Request::new(Method::POST, format!("/v1/buckets/{bucket}/drop"));
            let response = run.insist(&request, Instant::now() + PATIENCE).await;
            ensure!(
                matches!(response.status, 200 | 202),
                "can't drop the bucket {bucket}: {}",
                response.detail()
            );
        }
        Ok(())
    });
    join_all(each).await.into_iter().collect()
}
