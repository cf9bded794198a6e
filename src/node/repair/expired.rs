//! Frees the bytes of expired values long before their keys may be purged (correctness, section 6).
//!
//! ```text
//! confirm  no replica has a write that this record lacks, and by each one's clock the values expired long enough ago
//! ask      every replica at the other sites holds this record, and by its clock the values have expired
//! free     each replica replaces the values by the tombstones that readers see in their place
//! ```
//!
//! Such a tombstone keeps the dot, the stamp and the expiry of its value, and wins every merge with it. So nothing
//! changes for readers, retries and concurrent writes, and no fence is needed. The proof only guards against wrong clocks.
//!
//! Any replica may lead, and the primary tries first. Only the partition's replicas have to be up.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::layout::{Layout, Place};
use crate::repair::Repair;
use crate::repair::purge::{self, KEYS_AT_ONCE, Round, Stop};
use crate::repair::purge_sites::NextStep;
use crate::replica::edit::{Edit, Health, Next, Stored};
use crate::replica::reading::warm;
use crate::replica::tree_entry::{Deleted, DeletedKind, TreeEntry};
use crate::runtime::Phase;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{ExpiredKey, PurgeKey, PurgeOrder, Refusal};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{dated, dated_until, parse_noted_key};
use starling_storage::{ReadError, ScanLimit, Space};
use starling_types::{Bucket, VnodeId};

/// The grace period while a disk runs full: the lowest `gc_grace` outside of tests.
const SHORT_GRACE: Duration = Duration::from_secs(120);

/// The time between two searches while the disk runs full. Each further replica also waits this much longer before it leads.
const URGENT_EVERY: Duration = Duration::from_secs(10);

/// Whether a disk that runs full shortens a bucket's grace period. A single replica has no second clock to check its own,
/// so an operator needs the whole period to notice a wrong one. Readers of changes may lag behind.
pub(crate) fn may_hurry(layout: &Layout, bucket: &Bucket) -> bool {
    layout.state.features.feed(bucket).is_none() && layout.state.factor_of(bucket).get() >= 2
}

/// Frees the expired values of a record, if it is exactly this one.
struct FreeExpired {
    digest: u64,
}

impl Edit for FreeExpired {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        let is_it = now.tree_entry.in_tree() == Some(self.digest);
        let has_expiry = now.tree_entry.expiry_ms().is_some();
        Ok(if is_it && has_expiry && now.health == Health::Sound {
            Next::FreeExpired
        } else {
            Next::Keep
        })
    }
}

/// Regularly searches for expired values to free.
pub(super) struct Freeing(pub(super) Arc<Repair>);

impl Recurring for Freeing {
    const NAME: &'static str = "expired-values";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let grace = self.0.runtime.settings.gc_grace;
        let pause = (grace / 4).clamp(Duration::from_millis(250), purge::LOOK_EVERY);
        let until = Instant::now() + pause;
        loop {
            sleep(URGENT_EVERY.min(until - Instant::now())).await;
            if Instant::now() >= until || self.0.disk.runs_full() {
                return;
            }
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        // Only a reading notices a jump.
        self.0.runtime.time().since_jump();
        let outcome = self.0.free_all(report).await;
        self.0.replica.count_expired_if_full().await;
        outcome.unwrap_or_else(|error| {
            tracing::error!(%error, "the expired keys can't be read");
            RoundOutcome::Failed(error.to_string())
        })
    }
}

/// The leader's side.
impl Repair {
    async fn free_all(self: &Arc<Self>, report: &Report) -> Result<RoundOutcome, ReadError> {
        let layout = self.layout.get().expect("only a serving node frees values");
        let first = self.disk.store.scan(Space::Deletes, dated(), ScanLimit::ONE).await?;
        if first.entries.is_empty() {
            return Ok(RoundOutcome::Done);
        }
        let mut pace = Pace::new(&self.runtime, 0);
        let mut outcome = RoundOutcome::Done;
        for vnode in layout.own_vnodes() {
            let layout = self.layout.get().expect("only a serving node frees values");
            if layout.state.transition.is_some() || layout.state.has_former(vnode.partition) {
                continue;
            }
            match layout.replicas_of(vnode).peers.iter().find(|peer| !layout.is_up(peer)) {
                Some(down) => outcome = RoundOutcome::Waiting(down.id.to_string()),
                None => self.free_vnode(&layout, vnode, report, &mut pace).await?,
            }
        }
        Ok(outcome)
    }

    async fn free_vnode(
        self: &Arc<Self>,
        layout: &Layout,
        vnode: VnodeId,
        report: &Report,
        pace: &mut Pace,
    ) -> Result<(), ReadError> {
        let set = layout.replicas_of(vnode);
        let is_urgent = self.disk.runs_full();
        let Some(rank) = set.local else { return Ok(()) };
        let mut grace = self.runtime.settings.gc_grace;
        let mut turn = grace;
        if is_urgent {
            grace = grace.min(SHORT_GRACE);
            turn = grace.min(URGENT_EVERY);
        }
        let patience_ms = turn.as_millis() as u64 * u64::from(rank.0);
        let due_ms =
            self.runtime.cautious_ms().saturating_sub(grace.as_millis() as u64 + patience_ms);
        let mut cursor = self.disk.store.cursor(Space::Deletes, dated_until(vnode, due_ms));
        while *self.runtime.phase.borrow() == Phase::Serving
            && let Some(entries) =
                cursor.next_page(ScanLimit { entries: KEYS_AT_ONCE, ..purge::PAGE }).await?
        {
            let is_due = |entry| self.due_for_freeing(layout, entry, is_urgent, patience_ms);
            let due: Vec<(Place, Bytes)> = entries.iter().filter_map(is_due).collect();
            if due.is_empty() {
                continue;
            }
            report.at(format!("vnode {vnode}"));
            let keys = self.expired_keys(due).await;
            let round = Round { repair: self, layout, set: &set, vnode, pace };
            if let Err(why) = round.free(keys, is_urgent).await {
                tracing::debug!(%vnode, %why, "expired values are not freed yet");
                break;
            }
        }
        Ok(())
    }

    /// The place and the key of an entry of `Space::Deletes`, if this replica may lead the freeing of its values.
    fn due_for_freeing(
        &self,
        layout: &Layout,
        (key, value): &(Bytes, Bytes),
        is_urgent: bool,
        patience_ms: u64,
    ) -> Option<(Place, Bytes)> {
        let noted = parse_noted_key(key).ok()?;
        let deleted = Deleted::decode(value).ok()?;
        let bucket = &noted.path.bucket;
        let grace_ms = self.freeing_grace_ms(layout, bucket, is_urgent);
        let is_before_purge = match deleted.kind {
            DeletedKind::Expiring => true,
            // A purge needs all nodes.
            DeletedKind::DatedByExpiry => {
                grace_ms < self.layout.grace_ms(bucket) || layout.others().any(|it| !it.is_up())
            }
            DeletedKind::Tombstones | DeletedKind::Husk | DeletedKind::Dated => false,
        };
        let is_due = is_before_purge && self.time_since_ms(noted.from_ms) >= grace_ms + patience_ms;
        (is_due && self.links.may_purge(layout, bucket))
            .then(|| (Place::new(noted.vnode, noted.path), key.clone()))
    }

    /// Looks up the records of entries, and removes the entries that are stale.
    async fn expired_keys(&self, due: Vec<(Place, Bytes)>) -> Vec<ExpiredKey> {
        warm(&self.replica, due.iter().map(|(place, _)| place)).await;
        let mut keys = Vec::with_capacity(due.len());
        for (place, entry) in due {
            let Some(outline) = self.replica.outline(&place).await else { continue };
            let held = TreeEntry::of(&outline.record);
            match held.in_tree() {
                Some(digest) if held.has_entry(&place, &entry) => {
                    let context = outline.record.context().clone();
                    let key =
                        |expiry_ms| ExpiredKey { path: place.path, digest, context, expiry_ms };
                    keys.extend(held.expiry_ms().map(key));
                }
                _ => self.replica.remove_stale_expiry(&place, entry).await,
            }
        }
        keys
    }

    /// The time since a date, by the more cautious of two clocks. Local time does not count a forward jump of the wall
    /// clock, and the other one follows a jump back.
    fn time_since_ms(&self, date_ms: u64) -> u64 {
        self.runtime.time().age_ms(date_ms).min(self.runtime.cautious_ms().saturating_sub(date_ms))
    }

    /// Whether this replica may destroy expired values by its clock. Replicas check each other's clocks. A sole one
    /// relies on an operator, who gets `gc_grace` to notice a wrong clock.
    pub(super) fn trusts_clock(&self, layout: &Layout, vnode: VnodeId) -> bool {
        layout.replicas_of(vnode).peers.len() >= 2
            || self.runtime.time().since_jump() >= self.runtime.settings.gc_grace
    }

    /// How long an expired value keeps its bytes.
    fn freeing_grace_ms(&self, layout: &Layout, bucket: &Bucket, is_urgent: bool) -> u64 {
        let grace = self.runtime.settings.gc_grace;
        let hurries = is_urgent && may_hurry(layout, bucket);
        (if hurries { grace.min(SHORT_GRACE) } else { grace }).as_millis() as u64
    }
}

impl Round<'_> {
    async fn free(mut self, keys: Vec<ExpiredKey>, is_urgent: bool) -> Result<(), Stop> {
        let confirm = |keys| PurgeOrder::ConfirmExpired { keys, is_urgent };
        let confirmed = self.agreed(confirm, keys).await?;
        let keys = confirmed.into_iter().map(|key| (key.path, key.digest)).collect();
        let allowed =
            self.repair.allowed_by_sites(self.layout, self.vnode, NextStep::FreeExpired, keys);
        let allowed = allowed.await;
        self.agreed(PurgeOrder::FreeExpired, allowed).await.map(drop)
    }
}

/// A replica's side.
impl Repair {
    /// For each key, whether its values expired long enough ago, and this replica has no other write.
    pub(super) async fn confirm_expired(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        keys: &[ExpiredKey],
        is_urgent: bool,
    ) -> Vec<bool> {
        let places: Vec<Place> =
            keys.iter().map(|key| Place::new(vnode, key.path.clone())).collect();
        warm(&self.replica, places.iter()).await;
        let is_alone = layout.replicas_of(vnode).peers.len() < 2;
        let is_trusted = self.trusts_clock(layout, vnode);
        let mut confirmed = Vec::with_capacity(keys.len());
        for (place, key) in places.iter().zip(keys) {
            let grace_ms = self.freeing_grace_ms(layout, &key.path.bucket, is_urgent && !is_alone);
            let is_due = is_trusted && self.time_since_ms(key.expiry_ms) >= grace_ms;
            // A replica with a full disk lacks the values. It gets their freed form later, which is small.
            let held = self.replica.outline(place).await;
            confirmed
                .push(is_due && held.is_some_and(|it| key.context.covers(it.record.context())));
        }
        confirmed
    }

    /// Whether the digests describe the freeing of this key's values, and these have expired here or are freed already.
    pub(super) async fn allows_freeing(&self, place: &Place, [before, after]: &[u64; 2]) -> bool {
        let Some(outline) = self.replica.outline(place).await else { return false };
        let record = outline.record;
        let has_expired = record.last_expiry_ms().is_none_or(|it| it <= self.runtime.cautious_ms())
            || self.runtime.instruments.has(PlantedBug::FreedByOneSite);
        before != after
            && [before, after].contains(&&record.digest())
            && record.freed().digest() == *after
            && has_expired
    }

    /// Frees the expired values of exactly these records. Returns which keys have no such values now.
    pub(super) async fn free_expired(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Vec<bool> {
        let free = |(_, digest): &PurgeKey| FreeExpired { digest: *digest };
        let freed = self.edit_each(at, vnode, keys, free).await.into_iter();
        freed.map(|it| it.is_some_and(|it| it.after.expiry_ms().is_none())).collect()
    }
}
