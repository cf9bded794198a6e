//! The end of a run: retries writes with an unknown outcome, compares the replicas, and reads all keys once more.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::buckets;
use crate::follower::{Follower, PAUSE};
use crate::history::{Item, Kind, Operation, Outcome};
use crate::nodes::{Request, Response, elements};
use crate::run::Run;
use crate::workloads::Workload;

/// How many requests of one workload run at once.
const AT_ONCE: usize = 8;

/// The minimum time for listing the keys and letting the followers catch up, even if the `Plan::settle` time is already
/// used up.
pub(crate) const LAST_CHANCE: Duration = Duration::from_secs(10);

/// How many times to repeat the replica comparison after a read at `all`. The read can return before it has repaired
/// all replicas.
const LOOKS_AFTER_A_READ: usize = 10;

/// Records the cluster's final state. Observations that miss the deadline are left out of the history.
pub(crate) async fn observe(run: &Run, followers: Vec<Follower<'_>>, deadline: Instant) {
    settle_writes(run, deadline).await;
    let each = followers.into_iter().map(async |follower| {
        // Compare first: listing the keys repairs replicas, which would hide their differences.
        compare_replicas(run, follower.workload, deadline).await;
        list_and_follow(run, follower, deadline.max(Instant::now() + LAST_CHANCE)).await;
    });
    join_all(each).await;
}

/// Retries writes to exact buckets until their outcome is known. The judge needs the revision of every applied write.
async fn settle_writes(run: &Run, deadline: Instant) {
    let open = std::mem::take(&mut *run.open_writes.lock());
    let settled = stream::iter(open).for_each_concurrent(AT_ONCE, async |mut write| {
        if Instant::now() < deadline
            && write.note(&run.insist(&write.request, deadline).await, true)
        {
            write.operation.ended_us = run.now_us();
        }
        run.record(write.operation);
    });
    settled.await;
}

/// The result of comparing the replicas of a key.
enum Comparison {
    Equal,
    /// A majority of the replicas is equal. The named nodes are down or incomplete.
    Partial(Vec<String>),
    /// One item for each replica.
    Different(Vec<Item>),
    /// No node reaches a majority of the replicas.
    Unknown,
}

/// Waits until the replicas of all written keys agree.
async fn compare_replicas(run: &Run, workload: &'static Workload, deadline: Instant) {
    let mut open: BTreeSet<String> = {
        let history = run.history();
        let is_write = |it: &&Operation| it.workload == workload.name && it.kind == Kind::Write;
        let writes = history.operations.iter().filter(is_write);
        writes.flat_map(|write| &write.items).map(|item| item.key.clone()).collect()
    };
    loop {
        let is_last = Instant::now() >= deadline;
        let compared = stream::iter(open.clone()).map(async |key| {
            let comparison = compare(run, workload, &key).await;
            (key, comparison)
        });
        let mut compared = compared.buffer_unordered(AT_ONCE);
        while let Some((key, comparison)) = compared.next().await {
            match comparison {
                Comparison::Equal => drop(open.remove(&key)),
                Comparison::Different(_) => {}
                // A node that is down may return before the deadline, so try again in the next pass.
                _ if !is_last => break,
                Comparison::Partial(missing) => {
                    let site = run.site.map(|site| format!(" of site {site}")).unwrap_or_default();
                    run.history()
                        .run
                        .not_compared
                        .extend(missing.into_iter().map(|node| node + &site));
                    open.remove(&key);
                }
                Comparison::Unknown => return run.history().run.unsettled_keys += 1,
            }
        }
        if open.is_empty() || is_last {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    let judged = stream::iter(&open)
        .for_each_concurrent(4 * AT_ONCE, |key| judge_difference(run, workload, key));
    judged.await;
}

/// Decides whether replicas that differ at the deadline break a promise, or are only late.
async fn judge_difference(run: &Run, workload: &'static Workload, key: &str) {
    let begun_us = run.now_us();
    let read = Request::get(format!("{}?consistency=all", run.path("kv", workload, key)));
    let is_read = !workload.is_exact() && run.insist(&read, Instant::now()).await.error().is_none();
    let mut comparison = compare(run, workload, key).await;
    for _ in 0..LOOKS_AFTER_A_READ {
        if is_read && matches!(comparison, Comparison::Different(_)) {
            sleep(PAUSE).await;
            comparison = compare(run, workload, key).await;
        }
    }
    match comparison {
        Comparison::Equal | Comparison::Partial(_) => {
            run.history().run.repaired_by_reads += u64::from(is_read)
        }
        Comparison::Different(items) if is_read || have_diverged(&items) => {
            let operation = workload.operation(Kind::Replicas, begun_us);
            run.record(Operation {
                ended_us: run.now_us(),
                outcome: Outcome::Ok,
                items,
                ..operation
            });
        }
        _ => run.history().run.unsettled_keys += 1,
    }
}

/// Whether two replicas have different writes with the same version id. Replication lag can't explain that.
fn have_diverged(replicas: &[Item]) -> bool {
    let versions: BTreeSet<&String> = replicas.iter().flat_map(|item| &item.values).collect();
    let names: BTreeSet<_> = versions.iter().map(|version| version.split(' ').next()).collect();
    names.len() < versions.len()
}

/// Compares the replicas that are up and complete. Deletions are left out, because each replica purges them at its own time.
async fn compare(run: &Run, workload: &Workload, key: &str) -> Comparison {
    let is_there =
        |replica: &&Value| !replica["versions"].is_null() && replica["incomplete"] == false;
    // Accept only a response that covers a majority of the replicas. A partitioned node reports just its own replica.
    let sees_most = |response: &Response| {
        let view = response.json();
        2 * elements(&view["replicas"]).iter().filter(is_there).count()
            > elements(&view["replicas"]).len()
    };
    let request = Request::get(run.path("explain", workload, key));
    let response = run.insist_on(&request, Instant::now(), sees_most).await;
    if !sees_most(&response) {
        return Comparison::Unknown;
    }
    let view = response.json();
    let (there, missing): (Vec<&Value>, Vec<_>) =
        elements(&view["replicas"]).iter().partition(is_there);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let items = there.iter().map(|replica| {
        let live = elements(&replica["versions"]).iter().filter(|it| it["deleted"] == false);
        let name = |it: &Value| format!("{} of {}", text(&it["version"]), text(&it["modified"]));
        let mut values: Vec<String> = live.map(name).collect();
        values.sort();
        Item { key: key.into(), values, replica: Some(text(&replica["node"])), ..Item::default() }
    });
    let items: Vec<Item> = items.collect();
    match items.iter().all(|item| item.values == items[0].values) {
        false => Comparison::Different(items),
        true if missing.is_empty() => Comparison::Equal,
        true => Comparison::Partial(missing.iter().map(|replica| text(&replica["node"])).collect()),
    }
}

/// Lists the workload's keys, and then lets the follower catch up. A write with an unknown outcome may land between
/// these two steps, so they are repeated until the follower's state matches the listing. Each listing that differs from
/// the previous one is recorded.
async fn list_and_follow(run: &Run, mut follower: Follower<'_>, deadline: Instant) {
    let workload = follower.workload;
    let mut recorded = None;
    let record = |kind, begun_us, items| {
        let operation = workload.operation(kind, begun_us);
        run.record(Operation { ended_us: run.now_us(), outcome: Outcome::Ok, items, ..operation });
    };
    loop {
        let begun_us = run.now_us();
        let is_last = Instant::now() >= deadline;
        let Ok(items) = list_keys(run, workload, deadline).await else { return };
        if recorded.as_ref() != Some(&items) {
            record(Kind::LastList, begun_us, items.clone());
        }
        let is_caught_up = catch_up(&mut follower, deadline).await;
        if is_caught_up && (is_last || follower.copy() == items) {
            return record(Kind::FollowerCopy, run.now_us(), follower.copy());
        }
        if is_last {
            return;
        }
        recorded = Some(items);
        sleep(PAUSE).await;
    }
}

/// Lists the workload's keys with their values, sorted.
pub(crate) async fn list_keys(
    run: &Run,
    workload: &Workload,
    deadline: Instant,
) -> anyhow::Result<Vec<Item>> {
    let prefix = run.prefix_of(workload);
    let mut items = buckets::list(run, workload.bucket, &prefix, deadline, usize::MAX).await?;
    items.sort_by(|one, other| one.key.cmp(&other.key));
    items.dedup();
    Ok(items)
}

/// Returns false if the follower has not caught up by the deadline.
async fn catch_up(follower: &mut Follower<'_>, deadline: Instant) -> bool {
    loop {
        match follower.next_page().await {
            Some(true) => return true,
            _ if Instant::now() >= deadline => return false,
            _ => sleep(PAUSE / 10).await,
        }
    }
}
