//! Runs the rounds of one bucket for all its readers on this node, and wakes the readers when there are new changes.
//!
//! A reader never joins a round that began before its request. Such a round could return older data than the reader has
//! already seen through another node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::lists::Asking;
use super::log::LogRound;
use super::round::{FinishedRound, RoundPlan};
use super::{Changes, origin_of};
use crate::layout::{Layout, Peer};
use crate::operation::FollowError;
use crate::peers::calls::CallOptions;
use crate::replica::feed::ANSWER_MARGIN;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::watched::Watched;
use starling_peer::messages::{Answer, ChangesAnswer, ChangesAsk, Request};
use starling_protocol::changes::{ChangeStamp, DiskId, Stamps};
use starling_types::Bucket;

/// The minimum interval between rounds.
const APART: Duration = Duration::from_millis(25);

/// How long a round waits, per reader, for the previous round's readers to ask again. A reader that misses the shared
/// round needs another round, which reads the same keys a second time.
const FOR_EACH_READER: Duration = Duration::from_micros(500);

/// The longest that a round waits for readers, or for the round before it.
const LONGEST_DELAY: Duration = Duration::from_millis(400);

/// How many keys a round reads at most.
pub(super) const MAX_KEYS: usize = 1_000;

/// Readers share a round if their positions in each node's change list are at most this many changes apart.
const NEAR: u64 = 400;

/// The long-poll timeout. After this time without a change, the call returns and is repeated.
const LONGEST_CALL: Duration = Duration::from_secs(30);

/// The retry delay for a node that is down or has rejected the call.
const CALL_AGAIN: Duration = Duration::from_millis(250);

/// The delay before waking readers after one replica reports a write. It gives the other replicas time to commit the
/// write too.
const SETTLE: Duration = Duration::from_millis(5);

/// How long a hub lives without readers, so that a paging client finds it again on its next request.
const LINGER: Duration = Duration::from_secs(5);

/// One reader's request for the next round.
pub(super) struct RoundAsk {
    pub stamps: Stamps,
    pub prefix: Bytes,
    pub most_keys: usize,
    pub with_values: bool,
    pub deadline: Instant,
}

/// The result of a round, shared by its readers.
#[derive(Clone)]
pub(super) enum SharedRound {
    Lists(Arc<FinishedRound>),
    Log(Arc<LogRound>),
}

type RoundOutcome = Result<SharedRound, FollowError>;

type Waiting = (RoundAsk, oneshot::Sender<RoundOutcome>);

pub(super) struct Hub {
    bucket: Bucket,
    waiting: Watched<Vec<Waiting>>,
    /// Incremented whenever a round might find new changes.
    pub news: Watched<u64>,
    /// The previous round's result. Only `PlantedBug::EarlierReadReused` uses it.
    earlier: Mutex<Option<(Stamps, RoundOutcome)>>,
}

impl Hub {
    pub(super) fn start(changes: &Arc<Changes>, bucket: Bucket) -> Arc<Self> {
        let waiting = Watched::new(Vec::new());
        let news = Watched::new(0);
        let hub = Arc::new(Self { bucket, waiting, news, earlier: Mutex::default() });
        let running = Arc::clone(&hub);
        let all = Arc::clone(changes);
        changes.runtime.tasks.spawn_untracked(async move {
            tokio::select! {
                biased;
                () = running.make_rounds(&all) => {}
                () = running.listen(&all) => {}
            }
        });
        hub
    }

    /// Waits for the next round. `None` if the round was cancelled.
    pub(super) async fn round(&self, ask: RoundAsk) -> Option<RoundOutcome> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.change(|waiting| {
            waiting.push((ask, sender));
            true
        });
        receiver.await.ok()
    }

    /// Prepares calls about this bucket in the given layout.
    pub(super) fn asking<'a>(
        &'a self,
        changes: &'a Changes,
        layout: &'a Layout,
        deadline: Instant,
    ) -> Asking<'a> {
        let partitions = changes.holders.lock().of(layout, &self.bucket);
        let terms = CallOptions { at: layout.stamp, deadline, request_id: None };
        Asking { changes, layout, bucket: &self.bucket, partitions, terms }
    }

    /// Makes rounds until no reader is left.
    async fn make_rounds(self: &Arc<Self>, changes: &Arc<Changes>) {
        loop {
            if timeout(LINGER, self.waiting.wait_for(|waiting| !waiting.is_empty())).await.is_err()
            {
                let mut hubs = changes.hubs.lock();
                // Only the map of hubs and this task still refer to the hub, so no reader is left.
                if Arc::strong_count(self) == 2 {
                    hubs.remove(&self.bucket);
                    return;
                }
                continue;
            }
            let begun = Instant::now();
            let mut cohorts = self.take_cohorts(changes);
            cohorts.sort_by_key(Vec::len);
            let readers = cohorts.last().map_or(0, Vec::len);
            let serve = |cohort| {
                let hub = Arc::clone(self);
                let all = Arc::clone(changes);
                changes.runtime.tasks.spawn(async move { hub.serve(&all, cohort).await })
            };
            let mut rounds: Vec<_> = cohorts.into_iter().map(serve).collect();
            if let Some(largest) = rounds.pop() {
                drop(timeout(LONGEST_DELAY, largest).await);
            }
            let until = Instant::now() + (FOR_EACH_READER * readers as u32).min(LONGEST_DELAY);
            sleep_until(begun + APART).await;
            drop(
                timeout_at(until, self.waiting.wait_for(|waiting| waiting.len() >= readers)).await,
            );
        }
    }

    /// Takes the waiting readers, split into cohorts that can each share a round.
    fn take_cohorts(&self, changes: &Changes) -> Vec<Vec<Waiting>> {
        let mut all = Vec::new();
        self.waiting.change(|waiting| {
            all = std::mem::take(waiting);
            false
        });
        let layout = changes.layout.get().expect("only a serving node has readers");
        let up = layout.peers.iter().filter(|peer| layout.is_up(peer));
        let disks: Vec<DiskId> =
            up.map(|peer| peer.incarnation.into()).chain([DiskId::LOG]).collect();
        let mut cohorts: Vec<Vec<Waiting>> = Vec::new();
        for reader in all {
            let is_near = |cohort: &&mut Vec<Waiting>| {
                disks.iter().all(|disk| {
                    let one = cohort[0].0.stamps.of(*disk);
                    let other = reader.0.stamps.of(*disk);
                    one.start == other.start && one.count.abs_diff(other.count) <= NEAR
                })
            };
            match cohorts.iter_mut().find(is_near) {
                Some(cohort) => cohort.push(reader),
                None => cohorts.push(vec![reader]),
            }
        }
        cohorts
    }

    async fn serve(&self, changes: &Changes, cohort: Vec<Waiting>) {
        let (first, _) = &cohort[0];
        let most_keys = if cohort.len() == 1 { first.most_keys } else { MAX_KEYS };
        let prefixes = cohort.iter().map(|(ask, _)| ask.prefix.clone()).collect();
        let with_values = cohort.iter().any(|(ask, _)| ask.with_values);
        let mut plan = RoundPlan { after: first.stamps.clone(), prefixes, most_keys, with_values };
        cohort.iter().for_each(|(ask, _)| plan.after.lower_to(&ask.stamps));
        let deadline = cohort.iter().map(|(ask, _)| ask.deadline).max().unwrap_or(first.deadline);
        let round = async {
            let news = *self.news.borrow();
            let layout = changes.layout.serving()?;
            let asking = self.asking(changes, &layout, deadline);
            if asking.is_exact() {
                return Ok(SharedRound::Log(Arc::new(asking.log_round(&plan, news).await?)));
            }
            let origin = origin_of(&layout, &self.bucket)?;
            Ok(SharedRound::Lists(Arc::new(asking.round(&plan, origin, news).await)))
        };
        let mut outcome: RoundOutcome = round.await;
        if changes.runtime.instruments.has(PlantedBug::EarlierReadReused) {
            let mut earlier = self.earlier.lock();
            match earlier.take().filter(|(after, _)| *after == plan.after) {
                Some((_, reused)) => outcome = reused,
                None => *earlier = Some((plan.after, outcome.clone())),
            }
        }
        // A reader may have given up.
        cohort.into_iter().for_each(|(_, reader)| drop(reader.send(outcome.clone())));
    }

    fn announce(&self) {
        self.news.change(|news| {
            *news += 1;
            true
        });
    }

    /// Long-polls every node. A new epoch cancels all calls and wakes the readers. Never returns.
    async fn listen(&self, changes: &Changes) {
        loop {
            let layout = changes.layout.get().expect("only a serving node has readers");
            let calls = async {
                if layout.state.features.exact(&self.bucket).is_some() {
                    return self.listen_to_group(changes, &layout).await;
                }
                join_all(layout.peers.iter().map(|peer| self.listen_to(changes, &layout, peer)))
                    .await;
            };
            tokio::select! {
                biased;
                () = changes.layout.present.wait_for(|present| *present != Some(layout.stamp)) => {}
                () = calls => {}
            }
            self.announce();
            // Pause to avoid spinning: a new layout is published a moment before `layout.present` is updated to match.
            sleep(SETTLE).await;
        }
    }

    async fn listen_to_group(&self, changes: &Changes, layout: &Layout) {
        let mut heard = None;
        loop {
            let deadline = Instant::now() + LONGEST_CALL;
            let reached = self.asking(changes, layout, deadline).revision().await.ok();
            if std::mem::replace(&mut heard, reached) != reached {
                self.announce();
            }
            sleep(if reached.is_some() { APART } else { CALL_AGAIN }).await;
            if let Some(revision) = reached {
                changes.exact.wait_for_change(&self.bucket, revision, deadline).await;
            }
        }
    }

    async fn listen_to(&self, changes: &Changes, layout: &Layout, peer: &Arc<Peer>) {
        let mut heard = ChangeStamp::default();
        loop {
            let request = Request::Changes(Box::new(ChangesAsk::Wait(self.bucket.clone(), heard)));
            let deadline = Instant::now() + LONGEST_CALL + ANSWER_MARGIN;
            let answer = match layout.is_up(peer) {
                true => changes.peers.call(&layout.stamp, peer, request, deadline, None).await.ok(),
                false => None,
            };
            let reached = if let Some(Answer::Changes(answer)) = answer
                && let ChangesAnswer::Reached(stamp) = *answer
            {
                stamp
            } else {
                // The call failed, so rounds may be missing this node's changes. Forget its last stamp, so that its
                // next successful response wakes the readers.
                ChangeStamp::default()
            };
            if std::mem::replace(&mut heard, reached) != reached {
                sleep(SETTLE).await;
                self.announce();
            }
            sleep(if reached == ChangeStamp::default() { CALL_AGAIN } else { APART - SETTLE })
                .await;
        }
    }
}
