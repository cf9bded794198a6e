//! Once a second, fetches and stores the pullers' notes, starts the pulls that are assigned to this node, and reports
//! rollbacks and losses.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Sharing;
use super::puller::Puller;
use crate::layout::Layout;
use crate::links::NoticedRollback;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::pull::PullId;
use starling_types::NodeId;

const ROUND_EVERY: Duration = Duration::from_secs(1);

/// Damaged keys are tried every so many rounds.
const HEAL_EVERY: usize = 3;

pub(super) struct SiteUpkeep {
    sharing: Arc<Sharing>,
    seen: Option<Arc<Layout>>,
    has_pulls: bool,
    /// How often this task has run while the cluster had pulls.
    rounds: usize,
    pullers: BTreeMap<PullId, JoinHandle<()>>,
    healing: Option<JoinHandle<()>>,
}

impl Recurring for SiteUpkeep {
    const NAME: &'static str = "sites";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let current = &self.sharing.parts.layout;
        let is_changed = |_: &_| {
            let both =
                self.seen.as_ref().and_then(|seen| Some((seen, current.with_ring_of(seen).ok()?)));
            both.is_none_or(|(seen, now)| !now.state.features.has_sites_of(&seen.state.features))
        };
        tokio::select! {
            biased;
            () = current.present.wait_for(is_changed) => {}
            () = sleep(ROUND_EVERY), if self.has_pulls => {}
        }
    }

    async fn round(&mut self, _: &Report) -> RoundOutcome {
        let sharing = Arc::clone(&self.sharing);
        let Some(layout) = sharing.parts.layout.get() else { return RoundOutcome::Done };
        let pulls: BTreeSet<PullId> =
            sharing.links.pulls(&layout).into_iter().map(|pull| pull.id).collect();
        self.seen = Some(Arc::clone(&layout));
        self.has_pulls = !pulls.is_empty();
        let notes = &sharing.links.notes;
        notes.retain(&pulls);
        if !self.has_pulls {
            sharing.links.rollback.forget();
            return RoundOutcome::Done;
        }
        self.rounds += 1;
        self.store_halt(&layout).await;
        sharing.report_loss().await;
        self.follow(&layout, pulls).await;
        notes.store().await;
        self.heal(&layout);
        RoundOutcome::Done
    }
}

impl SiteUpkeep {
    pub(super) fn new(sharing: &Arc<Sharing>) -> Self {
        Self {
            sharing: Arc::clone(sharing),
            seen: None,
            has_pulls: false,
            rounds: 0,
            pullers: BTreeMap::new(),
            healing: None,
        }
    }

    /// Puts a rollback that this node has noticed into the cluster state, where it stops all nodes.
    async fn store_halt(&self, layout: &Layout) {
        let features = &layout.state.features;
        if let Some(NoticedRollback { era, seen }) = self.sharing.links.rollback.noticed(layout)
            && features.site_history().halt < Some(seen)
            && let Err(error) = self.sharing.topology.halt_sharing(era, seen).await
        {
            tracing::debug!(%error, "the rollback is not stored yet");
        }
    }

    fn heal(&mut self, layout: &Layout) {
        let sharing = &self.sharing;
        let is_due = self.rounds.is_multiple_of(HEAL_EVERY)
            && self.healing.as_ref().is_none_or(JoinHandle::is_finished);
        if is_due && !sharing.links.rollback.is_halted(layout) {
            let places = sharing.lost_places();
            self.healing = (!places.is_empty())
                .then(|| sharing.parts.runtime.tasks.spawn(Arc::clone(sharing).heal(places)));
        }
    }

    /// Fetches the progress of these pulls from peers, and starts those that are assigned to this node and not running.
    async fn follow(&mut self, layout: &Layout, pulls: BTreeSet<PullId>) {
        self.pullers.retain(|_, task| !task.is_finished());
        let node_of = |id: &PullId| self.sharing.links.puller_of(layout, id).id.clone();
        let mut asked: BTreeSet<NodeId> = pulls.iter().map(node_of).collect();
        let is_missing =
            |id: &PullId| node_of(id) == layout.this().id && !self.pullers.contains_key(id);
        let missing: Vec<PullId> = pulls.into_iter().filter(is_missing).collect();
        // Also ask one more node, round-robin: the puller may be unreachable, or another node may have pulled while
        // this one was cut off.
        asked.insert(layout.peers[self.rounds % layout.peers.len()].id.clone());
        let peers = layout
            .others()
            .filter(|peer| peer.is_up() && (!missing.is_empty() || asked.contains(&peer.id)));
        join_all(peers.map(|peer| self.sharing.links.notes.learn_from(layout, peer))).await;
        for id in missing {
            let puller = Puller::new(&self.sharing, id.clone());
            self.pullers.insert(id, self.sharing.parts.runtime.tasks.spawn(puller.run()));
        }
    }
}
