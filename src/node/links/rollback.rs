//! Notices that this site was restored from older copies of its disks (correctness, section 19, rule 12).
//!
//! Each other site remembers the last position that it got from this one, and sends it with every request and response.
//! Its witnesses say how far this site's disks had got.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, Request};
use starling_protocol::changes::{FeedPosition, Witness, Witnesses};
use starling_protocol::cluster::site_history::split_era;
use starling_protocol::quorum::majority;
use starling_types::Bucket;

/// How long a node has to confirm that its disk lacks writes.
const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// A rollback that this node has noticed. It counts until its era ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NoticedRollback {
    /// This site's era at the time. A node that has only missed the next era must not stop that one.
    pub era: u64,
    /// The era that the other site has seen.
    pub seen: u64,
}

pub(crate) struct Rollback {
    parts: CoreParts,
    noticed: Mutex<Option<NoticedRollback>>,
}

impl Rollback {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        Self { parts: parts.clone(), noticed: Mutex::default() }
    }

    /// Whether this site has lost writes up to a position that another site has got from it, in any era.
    pub(crate) async fn has_lost(&self, layout: &Layout, bucket: &Bucket, position: &str) -> bool {
        let (seen, text) = split_era(position);
        if seen > layout.state.features.site_history().era {
            return true;
        }
        let Ok(position) = FeedPosition::open(text, bucket, b"") else { return false };
        self.lacks(layout, bucket, &position.witnesses).await
    }

    /// Stops this node's sharing if the position shows a rollback that no rejoin has ended.
    pub(crate) async fn check(&self, layout: &Layout, bucket: &Bucket, position: Option<&str>) {
        let Some(position) = position else { return };
        let era = layout.state.features.site_history().era;
        let seen = split_era(position).0;
        if seen < era
            || !self.has_lost(layout, bucket, position).await
            || self.parts.runtime.instruments.has(PlantedBug::RollbackIgnored)
        {
            return;
        }
        if !self.is_halted(layout) {
            tracing::error!(%bucket, "this site was restored from older copies of its disks; see `starling site status`");
        }
        let mut noticed = self.noticed.lock();
        *noticed = (*noticed).max(Some(NoticedRollback { era, seen }));
    }

    /// The rollback that this node has noticed in the present era.
    pub(crate) fn noticed(&self, layout: &Layout) -> Option<NoticedRollback> {
        self.noticed
            .lock()
            .filter(|noticed| noticed.era >= layout.state.features.site_history().era)
    }

    /// Forgets a noticed rollback, once no bucket is shared.
    pub(crate) fn forget(&self) {
        *self.noticed.lock() = None;
    }

    /// Whether all sharing is stopped until an operator lets this site rejoin.
    pub(crate) fn is_halted(&self, layout: &Layout) -> bool {
        layout.state.features.site_history().halt.is_some() || self.noticed(layout).is_some()
    }

    /// Whether a disk went back in time, and the other replicas of some partition don't make up for that.
    async fn lacks(&self, layout: &Layout, bucket: &Bucket, witnesses: &Witnesses) -> bool {
        let verdicts = layout.peers.iter().map(async |peer| {
            let seen = *witnesses.get(&peer.incarnation.into())?;
            Some((peer.incarnation, self.disk_lacks(layout, peer, seen).await?))
        });
        let known: BTreeMap<_, bool> = join_all(verdicts).await.into_iter().flatten().collect();
        let is_lost = |partition| {
            let set = layout.set_in(bucket, partition);
            let count = |lacks| {
                set.peers.iter().filter(|peer| known.get(&peer.incarnation) == Some(&lacks)).count()
            };
            count(true) > 0 && count(false) <= usize::from(set.n() - majority(set.n()))
        };
        known.values().any(|lacks| *lacks) && layout.state.partitions.iter().any(is_lost)
    }

    /// Whether a node's disk has lost writes up to its witness. `None` if that is unknown.
    async fn disk_lacks(&self, layout: &Layout, peer: &Arc<Peer>, seen: Witness) -> Option<bool> {
        let peers = &self.parts.peers;
        let starts = &self.parts.peers.starts;
        if Arc::ptr_eq(peer, layout.this()) {
            return starts.lacks_here(seen);
        }
        let lacks = starts.lacks_at(peer, seen)?;
        if !lacks || seen.start < starts.note_of(peer)?.mark.to_witness().start {
            return Some(lacks);
        }
        // The witness may name a start that this node has not heard of yet. Only the peer can tell.
        let deadline = Instant::now() + ASK_TIMEOUT;
        match peers.call(&layout.stamp, peer, Request::Witness(seen), deadline, None).await {
            Ok(Answer::Witness(None)) => Some(true),
            _ => starts.lacks_at(peer, seen).filter(|lacks| !lacks),
        }
    }
}
