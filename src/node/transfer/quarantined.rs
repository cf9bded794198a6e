//! Replaces the records of keys in quarantine by those of the other replicas (correctness, section 8).

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use tokio::time::Instant;

use crate::layout::{Layout, Peer, Place};
use crate::peers::calls::PeerFailure;
use crate::replica::Disposal;
use crate::runtime::runner::Report;
use crate::transfer::{Refill, Unrepaired};
use starling_peer::messages::{Answer, Carried, Refusal, Request};

/// How long it may take to merge a fetched record.
const MERGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The most keys that are repaired at once, so that they share fsyncs.
const KEYS_TOGETHER: usize = 16;

impl Refill {
    /// Tries to repair every key in quarantine; returns how many are left.
    pub(super) async fn repair_quarantined(self: &Arc<Self>, report: &Report) -> usize {
        let mut left = Vec::new();
        let before = self.unrepaired();
        // Log each key only once: a whole data file's keys may be damaged.
        let logged_reason: HashMap<&Bytes, bool> =
            before.iter().map(|unrepaired| (unrepaired.place.key(), unrepaired.is_lost)).collect();
        let places = self.quarantined_places().await;
        let all = places.len();
        let repair = |place: Place| {
            let refill = Arc::clone(self);
            async move { (refill.repair_key(&place).await, place) }
        };
        let together = self.runtime.merges_together(KEYS_TOGETHER);
        let mut repairs = stream::iter(places).map(repair).buffered(together).enumerate();
        while let Some((done, (repaired, place))) = repairs.next().await {
            report.progress("replacing damaged records", done, all);
            let is_lost = match repaired {
                Ok(true) => {
                    tracing::info!(key = ?place.path, "a damaged record was replaced by another replica's");
                    continue;
                }
                Ok(false) if logged_reason.get(place.key()) == Some(&true) => true,
                Err(_) if logged_reason.get(place.key()) == Some(&false) => false,
                Ok(false) => {
                    tracing::error!(key = ?place.path, "no replica has an undamaged record of this key; see `starling cluster repair --accept-loss`");
                    true
                }
                Err(why) => {
                    tracing::warn!(key = ?place.path, %why, "a damaged record can't be replaced yet");
                    false
                }
            };
            left.push(Unrepaired { place, is_lost });
        }
        *self.unrepaired.lock() = left;
        self.runtime.metrics.quarantined_keys(self.replica.quarantine.count());
        self.replica.quarantine.count()
    }

    /// Gives up the keys in quarantine of which no replica has a record, and returns their number.
    ///
    /// # Errors
    /// [`Refusal::Quarantined`] if a replica did not respond. It may have the last good copy.
    pub(crate) async fn accept_loss(self: &Arc<Self>) -> Result<u64, Refusal> {
        let lost = self.unrepaired().into_iter().filter(|unrepaired| unrepaired.is_lost);
        let lost: HashSet<Bytes> = lost.map(|unrepaired| unrepaired.place.key().clone()).collect();
        let mut released = 0;
        for place in self.quarantined_places().await {
            let is_lost = lost.contains(place.key())
                || !self.repair_key(&place).await.map_err(|_| Refusal::Quarantined)?;
            if is_lost {
                self.replica.accept_loss(&place).await?;
                released += 1;
            }
        }
        Ok(released)
    }

    /// The keys in quarantine. First drops those that a rolled-back disk has left over from an earlier layout, because
    /// no replica responds for them.
    async fn quarantined_places(&self) -> Vec<Place> {
        Disposal::new(&self.replica).without_leftovers(self.replica.quarantine.places()).await
    }

    /// The damaged records that could not be replaced at the last try.
    pub(crate) fn unrepaired(&self) -> Vec<Unrepaired> {
        let mut left = self.unrepaired.lock().clone();
        // Skip keys that have left quarantine since, by a new write or an accepted loss.
        left.retain(|unrepaired| self.replica.quarantine.has(&unrepaired.place));
        left
    }

    /// Merges every other replica's record of a key; returns whether there was any.
    async fn repair_key(self: &Arc<Self>, place: &Place) -> anyhow::Result<bool> {
        let layout = self.layout.get().expect("only a serving node repairs");
        let set = layout.replicas_of(place.vnode);
        let mut found = false;
        let others = set.indices().filter(|replica| !set.is_here(*replica));
        for replica in others.filter(|replica| !set.peer(*replica).is_gone()) {
            let peer = set.peer(replica);
            if let Some(carried) = self.take(&layout, peer, place).await? {
                let deadline = Instant::now() + MERGE_TIMEOUT;
                let refill = Arc::clone(self);
                let place = place.clone();
                let at = set.at;
                let from = peer.id.clone();
                let merging = async move {
                    refill.replica.merge(&at, &place, carried, &from, deadline).await
                };
                self.runtime.tasks.in_foreground(merging).await?;
                found = true;
            }
        }
        if found {
            self.replica.release(place).await?;
        }
        Ok(found)
    }

    pub(crate) async fn take(
        self: &Arc<Self>,
        layout: &Arc<Layout>,
        peer: &Arc<Peer>,
        place: &Place,
    ) -> anyhow::Result<Option<Carried>> {
        loop {
            let request = Request::Take { path: place.path.clone(), table: place.vnode.table };
            let Answer::Taken(taken) = self.reach.ask_holder(layout, peer, request).await? else {
                return Err(PeerFailure::WrongAnswer.into());
            };
            let Some(carried) = taken else { return Ok(None) };
            if !self.reach.must_fetch_again(layout, peer, place.vnode, carried.purge).await? {
                return Ok(Some(carried));
            }
        }
    }
}
