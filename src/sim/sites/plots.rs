//! Scripted situations in which a simpler design would lose a write, resurrect a deleted value, or never purge.

mod expiry;
mod troubles;

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::sleep;

use self::expiry::{
    a_value_is_freed_after_a_write_elsewhere, a_write_is_retried_after_its_value_was_freed,
    most_clocks_pass_an_expiry, the_clocks_of_one_site_pass_an_expiry,
};
use self::troubles::{
    a_damaged_key_is_healed, a_damaged_write_was_never_pulled, a_rollback_leaves_different_husks,
    a_site_is_rolled_back, a_site_is_rolled_back_while_another_is_cut_off,
    a_sole_replica_is_restored_with_a_purged_value, a_sole_replica_is_restored_without_a_value,
    clocks_jump_past_an_expiry_and_back, full_disks_refuse_a_read_repair,
};
use super::deployment::{Checked, Deployment};
use super::network::Blockage::{Hold, HoldAll, Refuse, RefuseAll};
use super::network::Gate;
use super::network::Leg::{Request, Response};
use super::network::Question::{Changes, MayFence, MayStrip, Records};
use super::stage::{PURGE_TIME, ROUND_TIME, SiteStage};
use crate::history::ValueId;
use crate::phases::repaired;
use crate::run::{Options, RunOutcome};
use crate::scenario::sites::calm_site;
use crate::scenario::{KeyKind, KeyPlan, PLOTS_FROM, Scenario};
use starling_node::PlantedBug;
use starling_node::operation::SiteOrder;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const X: ValueId = 1;
const Y: ValueId = 2;

/// A scripted situation. It begins once the sites A and B pull from each other.
struct SitePlot {
    name: &'static str,
    play: for<'a> fn(&'a SiteStage<'a>) -> LocalBoxFuture<'a, Checked>,
    sites: usize,
    kind: KeyKind,
    finds: &'static [PlantedBug],
}

macro_rules! plots {
    ($($plot:ident($sites:literal, $kind:ident) $(finds $($bug:ident)|+)?,)+) => {
        &[$(SitePlot {
            name: stringify!($plot),
            play: |stage| Box::pin($plot(stage)),
            sites: $sites,
            kind: KeyKind::$kind,
            finds: &[$($(PlantedBug::$bug),+)?],
        }),+]
    };
}

const PLOTS: &[SitePlot] = plots![
    echoes_end(3, Free),
    a_fetch_arrives_after_the_purge(2, Free) finds NumberNotedLate,
    a_fetch_arrives_after_the_removal(2, Free) finds EpochNotNoted,
    a_late_fetch_finds_a_replica_down(2, Free),
    the_puller_dies_during_a_fetch(2, Free) finds PositionStoredFirst,
    a_site_loses_all_replicas(2, Free) finds NoteKeptAfterLoss,
    a_copy_brings_a_deletion(2, Free) finds CopyWithoutTombstones,
    a_copy_lacks_a_local_write(2, Free),
    a_site_misses_a_deletion(2, Free) finds PurgeAlone,
    a_value_is_deleted_on_its_way(2, Free) finds AbsentConfirms,
    a_tombstone_hides_a_value(2, Lww),
    a_tombstone_hides_a_value_on_one_replica(2, Lww) finds MajorityConfirms,
    one_site_strips_late(2, Free) finds DeleteUnasked,
    a_tombstone_is_fetched_during_its_purge(2, Free) finds AskedAfterFence,
    a_site_is_half_removed(3, Lww) finds ListsNotCompared,
    a_site_joins_during_a_purge(3, Free) finds ConfirmsWhileCopying,
    a_removed_site_returns_with_data(2, Free) finds JoinsWithData,
    a_removed_site_returns_empty(2, Free) finds JoinsAgain,
    a_site_is_rolled_back(2, Free) finds RollbackIgnored | RejoinKeepsAll | RejoinRemovesNew,
    a_site_is_rolled_back_while_another_is_cut_off(3, Free),
    a_rollback_leaves_different_husks(2, Free),
    a_sole_replica_is_restored_without_a_value(2, Free) finds LossUnreported,
    a_sole_replica_is_restored_with_a_purged_value(2, Free),
    a_damaged_key_is_healed(2, Free),
    a_damaged_write_was_never_pulled(2, Free),
    clocks_jump_past_an_expiry_and_back(2, Free),
    full_disks_refuse_a_read_repair(2, Free),
    most_clocks_pass_an_expiry(2, Free) finds FreedByOneClock,
    the_clocks_of_one_site_pass_an_expiry(2, Free) finds FreedByOneSite,
    a_write_is_retried_after_its_value_was_freed(2, Free) finds FreedWithoutReceipts,
    a_value_is_freed_after_a_write_elsewhere(2, Lww),
];

/// This many consecutive seeds play each plot once.
pub const PLOT_COUNT: u64 = PLOTS.len() as u64;

/// The first seed of the plot that is designed to find this planted bug.
pub fn plot_against(bug: PlantedBug) -> Option<u64> {
    PLOTS.iter().position(|plot| plot.finds.contains(&bug)).map(|at| PLOTS_FROM + at as u64)
}

pub(super) fn run(seed: u64, options: &Options) -> RunOutcome {
    let plot = &PLOTS[((seed - PLOTS_FROM) % PLOT_COUNT) as usize];
    let mut random = StdRng::seed_from_u64(seed);
    let is_lww = plot.kind == KeyKind::Lww;
    let bucket = if is_lww { "lww" } else { "free" };
    let key = KeyPlan { bucket, name: "k".into(), kind: plot.kind.clone() };
    // In `lww` plots, run anti-entropy seldom. Otherwise a value that must stay on one replica would spread too early.
    let site = |_| Scenario { is_lazy: is_lww, ..calm_site(&mut random, vec![key.clone()]) };
    Deployment::play(&Vec::from_iter((0..plot.sites).map(site)), options, async |sites| {
        sites.trace.note("plot", plot.name);
        let stage = SiteStage { sites };
        let played = async {
            sites.join(&[A, B]).await?;
            stage.all_catch_up().await?;
            (plot.play)(&stage).await
        };
        let mut violations = Vec::from_iter(played.await.err());
        violations.iter_mut().for_each(|it| it.text = format!("{}: {}", plot.name, it.text));
        RunOutcome { violations, ..RunOutcome::default() }
    })
}

async fn echoes_end(stage: &SiteStage<'_>) -> Checked {
    stage.sites.join(&[C]).await?;
    stage.put(A, X).await?;
    stage.put(B, Y).await?;
    stage.ends_with(&[X, Y]).await
}

/// Site A writes the value x, and site B fetches it. The response is held back until the returned gate is dropped.
/// Meanwhile, a client deletes x at `site`.
async fn delete_during_fetch(stage: &SiteStage<'_>, site: usize) -> Checked<Gate> {
    let fetch = stage.block(B, A, Hold(Response(Records)));
    let x = stage.put(A, X).await?;
    stage.until("x is on its way", || fetch.caught() > 0).await?;
    stage.delete(site, x).await?;
    Ok(fetch)
}

async fn a_fetch_arrives_after_the_purge(stage: &SiteStage<'_>) -> Checked {
    let fetch = delete_during_fetch(stage, B).await?;
    stage.purges(B).await?;
    stage.nothing_returns(B, fetch).await?;
    stage.ends_with(&[]).await
}

async fn a_fetch_arrives_after_the_removal(stage: &SiteStage<'_>) -> Checked {
    let _cut = stage.block(A, B, RefuseAll);
    let fetch = delete_during_fetch(stage, B).await?;
    stage.sites.remove(A, Duration::ZERO).await?;
    stage.purges(B).await?;
    stage.nothing_returns(B, fetch).await?;
    stage.ends_with(&[]).await
}

/// The late record must not be stored as a hint for the replica that is down. The hint would bypass the check that
/// rejects records fetched before a purge.
async fn a_late_fetch_finds_a_replica_down(stage: &SiteStage<'_>) -> Checked {
    let fetch = delete_during_fetch(stage, B).await?;
    stage.purges(B).await?;
    stage.purges(A).await?;
    stage.kill(B, (stage.puller(B, A) + 1) % 3);
    stage.nothing_returns(B, fetch).await?;
    stage.ends_with(&[]).await
}

async fn the_puller_dies_during_a_fetch(stage: &SiteStage<'_>) -> Checked {
    // The first record begins a new epoch before it is fetched.
    stage.put_everywhere(A, Y).await?;
    // Pause B's polling until x is on all of A's replicas. Otherwise a later page of changes could report x again, and
    // hide that the first fetch was lost.
    let changes = stop_polls(stage).await?;
    stage.put(A, X).await?;
    let fetch = stage.block(B, A, Hold(Response(Records)));
    drop(changes);
    stage.until("x is on its way", || fetch.caught() > 0).await?;
    sleep(ROUND_TIME).await;
    stage.kill(B, stage.puller(B, A));
    drop(fetch);
    stage.ends_with(&[X, Y]).await
}

/// Holds B's requests for changes before they reach A. B still reports its pull as `following`, until a request has
/// timed out at each of A's URLs.
async fn stop_polls(stage: &SiteStage<'_>) -> Checked<Gate> {
    stop_polls_of(stage, B, A).await
}

async fn stop_polls_of(stage: &SiteStage<'_>, puller: usize, source: usize) -> Checked<Gate> {
    let changes = stage.block(puller, source, Hold(Request(Changes)));
    stage.until("no request for changes is open", || changes.caught() > 0).await?;
    Ok(changes)
}

async fn a_site_loses_all_replicas(stage: &SiteStage<'_>) -> Checked {
    stage.put_everywhere(A, X).await?;
    let healing = stage.block(B, A, Refuse(Request(Records)));
    stage.damage_key(B).await?;
    sleep(ROUND_TIME).await;
    stage.accept_loss(B).await;
    drop(healing);
    stage.ends_with(&[X]).await
}

async fn a_copy_brings_a_deletion(stage: &SiteStage<'_>) -> Checked {
    let x = stage.put_everywhere(A, X).await?;
    let cut = stage.block(A, B, RefuseAll);
    stage.delete(B, x).await?;
    stage.sites.order(A, B, SiteOrder::Copy).await?;
    sleep(ROUND_TIME).await;
    drop(cut);
    stage.ends_with(&[]).await
}

async fn a_copy_lacks_a_local_write(stage: &SiteStage<'_>) -> Checked {
    let cut = stage.block(B, A, RefuseAll);
    stage.put(A, X).await?;
    stage.sites.order(A, B, SiteOrder::Copy).await?;
    stage.catches_up(A, B).await?;
    drop(cut);
    stage.ends_with(&[X]).await
}

async fn a_site_misses_a_deletion(stage: &SiteStage<'_>) -> Checked {
    let x = stage.put_everywhere(A, X).await?;
    let cut = stage.block(B, A, RefuseAll);
    stage.delete(A, x).await?;
    sleep(PURGE_TIME).await;
    // B has not seen the delete. So this write makes A fetch a record that contains both y and the deleted x.
    stage.put(B, Y).await?;
    drop(cut);
    stage.ends_with(&[Y]).await
}

async fn a_value_is_deleted_on_its_way(stage: &SiteStage<'_>) -> Checked {
    let fetch = delete_during_fetch(stage, A).await?;
    sleep(PURGE_TIME).await;
    drop(fetch);
    stage.ends_with(&[]).await
}

/// In an `lww` bucket, B's tombstone hides the concurrent but older value x, which B has not pulled yet. If B purged
/// the tombstone, x would become visible.
async fn hide(stage: &SiteStage<'_>, write_x: impl Future<Output = Checked>) -> Checked {
    let y = stage.put_everywhere(B, Y).await?;
    let changes = stop_polls(stage).await?;
    sleep(ROUND_TIME).await;
    write_x.await?;
    sleep(Duration::from_millis(10)).await;
    stage.delete(B, y).await?;
    sleep(PURGE_TIME).await;
    drop(changes);
    // A lone write may reach A's last replica only by anti-entropy, which this plot has made rare. That has its own limit.
    repaired(&stage.sites.worlds[A]).await?;
    stage.ends_with(&[]).await
}

async fn a_tombstone_hides_a_value(stage: &SiteStage<'_>) -> Checked {
    hide(stage, async { stage.put(A, X).await.map(drop) }).await
}

async fn a_tombstone_hides_a_value_on_one_replica(stage: &SiteStage<'_>) -> Checked {
    hide(stage, stage.put_on_one_replica(A, X)).await
}

/// Deletes a key, and lets only site A reduce its tombstone to a husk. Site B keeps the tombstone until the returned
/// gate is dropped.
async fn strip_only_at_a(stage: &SiteStage<'_>) -> Checked<Gate> {
    let x = stage.put_everywhere(A, X).await?;
    let strip = stage.block(B, A, Refuse(Request(MayStrip)));
    stage.delete(A, x).await?;
    stage.strips(A).await?;
    Ok(strip)
}

async fn one_site_strips_late(stage: &SiteStage<'_>) -> Checked {
    let strip = strip_only_at_a(stage).await?;
    sleep(PURGE_TIME).await;
    drop(strip);
    stage.ends_with(&[]).await
}

async fn a_tombstone_is_fetched_during_its_purge(stage: &SiteStage<'_>) -> Checked {
    let x = stage.put_everywhere(A, X).await?;
    let changes = stop_polls(stage).await?;
    let strip = stage.block(A, B, Refuse(Request(MayStrip)));
    let question = stage.block(B, A, Hold(Request(MayFence)));
    stage.delete(B, x).await?;
    stage.until("each replica of B leads a purge", || question.caught() >= 3).await?;
    // A sends the tombstone back to B. It differs from B's husk, so B fetches it.
    let fetch = stage.block(B, A, Hold(Response(Records)));
    drop(changes);
    stage.until("the tombstone is on its way", || fetch.caught() > 0).await?;
    drop(strip);
    stage.strips(A).await?;
    drop(question);
    stage.purges(B).await?;
    stage.nothing_returns(B, fetch).await?;
    stage.ends_with(&[]).await
}

/// A has removed C, but C's older value still reaches A through B.
async fn a_site_is_half_removed(stage: &SiteStage<'_>) -> Checked {
    stage.sites.join(&[C]).await?;
    let y = stage.put_everywhere(A, Y).await?;
    let cuts = [A, B].map(|site| stage.block(site, C, HoldAll));
    stage.put(C, X).await?;
    stage.sites.order(A, C, SiteOrder::Remove).await?;
    stage.delete(A, y).await?;
    sleep(PURGE_TIME).await;
    drop(cuts);
    stage.catches_up(B, C).await?;
    stage.sites.remove(C, Duration::ZERO).await?;
    stage.ends_with(&[]).await
}

/// Site C joins while A asks the other sites to confirm a purge. C gets the request before it has copied B's tombstone.
/// B gets it after reducing that tombstone to a husk. So neither response reveals the tombstone.
async fn a_site_joins_during_a_purge(stage: &SiteStage<'_>) -> Checked {
    let strip_at_b = strip_only_at_a(stage).await?;
    let strip_at_c = stage.block(C, A, Refuse(Request(MayStrip)));
    let copy = stage.block(C, B, Refuse(Request(Changes)));
    stage.sites.join(&[C]).await?;
    stage.catches_up(A, C).await?;
    stage.catches_up(A, B).await?;
    let question = stage.block(A, B, Hold(Request(MayFence)));
    stage.until("each replica of A leads a purge", || question.caught() >= 3).await?;
    let changes = stage.block(A, C, Hold(Response(Changes)));
    drop((copy, strip_at_b));
    stage.strips(B).await?;
    drop(question);
    sleep(ROUND_TIME).await;
    stage.nothing_returns(A, changes).await?;
    drop(strip_at_c);
    stage.ends_with(&[]).await
}

/// Both sites have x and remove each other. Then `site` deletes and purges x. The final checks cover only B.
async fn part_and_purge(stage: &SiteStage<'_>, site: usize) -> Checked {
    let x = stage.put_everywhere(site, X).await?;
    stage.sites.remove(A, Duration::ZERO).await?;
    stage.sites.order(A, B, SiteOrder::Remove).await?;
    sleep(ROUND_TIME).await;
    stage.delete(site, x).await?;
    stage.purges(site).await
}

async fn a_removed_site_returns_with_data(stage: &SiteStage<'_>) -> Checked {
    part_and_purge(stage, B).await?;
    stage.share_again([B, A]).await?;
    stage.ends_with(&[]).await
}

/// Site A has purged x, so it adds x's dot to the context of later writes. If A could rejoin, its write y would replace
/// x at B, although y's writer never saw x.
async fn a_removed_site_returns_empty(stage: &SiteStage<'_>) -> Checked {
    part_and_purge(stage, A).await?;
    let _copy = stage.block(A, B, Refuse(Request(Changes)));
    let has_joined = stage.share_again([B, A]).await?;
    stage.put(A, Y).await?;
    stage.ends_with(if has_joined { &[X, Y] } else { &[X] }).await
}
