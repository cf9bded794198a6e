//! A replica's side of each step of a purge. Also corrects implausible dates of deletions, which each node does
//! locally.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;

use crate::layout::{Layout, Place};
use crate::repair::Repair;
use crate::repair::purge::CHANGES_AT_ONCE;
use crate::replica::edit::Look;
use crate::replica::edit::{ChangeOptions, Changed, Edit, Health, Next, Stored};
use crate::replica::reading::warm_with_rows;
use crate::replica::tree_entry::{Deleted, TreeEntry};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{Answer, PurgeAnswer, PurgeKey, PurgeOrder, Refusal, Reply};
use starling_protocol::causality::Record;
use starling_protocol::cluster::StateStamp;
use starling_storage::Space;
use starling_types::{KeyPath, VnodeId};

/// An edit reads the whole record, and keeps its key locked until the batch ends.
const BYTES_AT_ONCE: u64 = 8 << 20;

/// The result of an edit, without the record.
pub(super) struct Edited {
    before: TreeEntry,
    pub after: TreeEntry,
    health: Health,
}

impl From<Changed> for Edited {
    fn from(Changed { before, after, health, .. }: Changed) -> Self {
        Self { before, after, health }
    }
}

/// Reduces a record to its context, if it holds exactly these tombstones and expired values.
struct StripTombstones {
    digest: u64,
}

impl Edit for StripTombstones {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        let are_they = may_go(now.tree_entry, self.digest).is_some();
        Ok(if are_they && now.health == Health::Sound { Next::Strip } else { Next::Keep })
    }
}

/// The time from which a record may be purged, in ms since 1970; 0 means any time. `None` if the digest differs, or the
/// record is a husk or never expires.
fn may_go(tree_entry: TreeEntry, digest: u64) -> Option<u64> {
    match tree_entry {
        TreeEntry::Tombstones(held) if held == digest => Some(0),
        TreeEntry::Dated(held, dates) if held == digest => Some(dates.from_ms),
        _ => None,
    }
}

/// Removes a record, if it is exactly this husk.
struct DeleteHusk {
    digest: u64,
}

impl Edit for DeleteHusk {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        let is_it = now.tree_entry == TreeEntry::Husk(self.digest);
        Ok(if is_it && now.health == Health::Sound { Next::Remove } else { Next::Keep })
    }
}

impl Repair {
    /// Does or confirms one step of purging.
    pub(crate) async fn answer_purge(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        order: PurgeOrder,
    ) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let is_settled =
            layout.state.transition.is_none() && !layout.state.has_former(vnode.partition);
        if layout.stamp != *at || !is_settled {
            return Err(Refusal::StaleEpoch);
        }
        let answer = match order {
            PurgeOrder::NoHints(number) => {
                self.disk.refuse_while_failing()?;
                self.replica
                    .vnodes
                    .enter_purge(vnode, number)
                    .await
                    .map_err(|_| Refusal::StoreFailed)?;
                // The search for hints fsyncs this before it confirms anything.
                let noted = self.disk.directory().note_fence(vnode, *at, number);
                noted.await.map_err(|_| Refusal::StoreFailed)?;
                let none = self
                    .replica
                    .hints
                    .has_no_hints(vnode)
                    .await
                    .map_err(|_| Refusal::StoreFailed)?;
                // Also refuse if a hint was sent under the new purge number: a delayed copy would be accepted after the
                // purge. Check this after the search for hints. A hint is sent before it is removed, so one of the two
                // checks then sees a hint that is being delivered.
                let sent_under = self
                    .replica
                    .hints
                    .sent_under(vnode)
                    .max(self.replica.vnodes.purge_before(vnode));
                PurgeAnswer::Done(none && sent_under < number)
            }
            order => {
                self.layout.owned(vnode)?;
                if self.replica.vnodes.is_incomplete(vnode) {
                    return Err(Refusal::Incomplete);
                }
                self.disk.refuse_while_failing()?;
                let _removal = self.replica.holds.removal().ok_or(Refusal::Later)?;
                self.purge_here(&layout, vnode, order).await?
            }
        };
        Ok(Answer::Purge(answer))
    }

    async fn purge_here(
        self: &Arc<Self>,
        layout: &Layout,
        vnode: VnodeId,
        order: PurgeOrder,
    ) -> Result<PurgeAnswer, Refusal> {
        let at = &layout.stamp;
        let failed = |_| Refusal::StoreFailed;
        Ok(PurgeAnswer::Keys(match order {
            PurgeOrder::Confirm(keys) => {
                let confirmed = self.confirm(at, vnode, &keys).await;
                // Sync regardless of `durability`: confirmed records must survive a crash.
                self.disk.store.sync().await.map_err(failed)?;
                confirmed
            }
            PurgeOrder::Holds(expected) => self.holds(at, vnode, &expected).await?,
            PurgeOrder::ConfirmExpired { keys, is_urgent } => {
                self.confirm_expired(layout, vnode, &keys, is_urgent).await
            }
            PurgeOrder::FreeExpired(keys) => self.free_expired(at, vnode, &keys).await,
            PurgeOrder::Strip(keys) => self.strip(at, vnode, &keys).await,
            PurgeOrder::Check(keys) => {
                let held = self.idle(at, vnode, &keys).await;
                let is_gone = |held: &Option<TreeEntry>, digest| {
                    *held == Some(TreeEntry::Absent) || *held == Some(TreeEntry::Husk(digest))
                };
                held.iter().zip(&keys).map(|(held, (_, digest))| is_gone(held, *digest)).collect()
            }
            PurgeOrder::Delete(number, keys) => {
                if self.replica.vnodes.purge_number(vnode) != number {
                    return Err(Refusal::StalePurge(self.replica.vnodes.purge_number(vnode)));
                }
                if !self.runtime.instruments.has(PlantedBug::DeletionNotNoted)
                    && !self
                        .replica
                        .vnodes
                        .note_deletion(*at, vnode, number)
                        .await
                        .map_err(failed)?
                {
                    return Err(Refusal::Later);
                }
                self.raise_floor_above(vnode, &keys).await?;
                self.delete_husks(at, vnode, &keys).await
            }
            PurgeOrder::Promise(number) => {
                let promised = self.replica.vnodes.promise_purge(layout, vnode, number);
                let promised = match promised.await.map_err(failed)? {
                    true => Ok(()),
                    false => Err(self.replica.vnodes.promised_purge(vnode)),
                };
                return Ok(PurgeAnswer::Promised(promised));
            }
            PurgeOrder::Enter(number) | PurgeOrder::NoHints(number) => {
                self.replica.vnodes.enter_purge(vnode, number).await.map_err(failed)?;
                return Ok(PurgeAnswer::Done(true));
            }
        }))
    }

    /// Edits each key's record, in batches. Returns the result of each edit that is now durable.
    pub(super) async fn edit_each<'a, E: Edit<Refused = Refusal>>(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &'a [PurgeKey],
        edit: impl Fn(&'a PurgeKey) -> E,
    ) -> Vec<Option<Edited>> {
        let mut all = Vec::with_capacity(keys.len());
        for keys in keys.chunks(CHANGES_AT_ONCE) {
            let edits = keys.iter().map(|key| (Place::new(vnode, key.0.clone()), edit(key)));
            let edits: Vec<(Place, E)> = edits.collect();
            // Read from disk before the locks are taken, so that clients don't wait for it.
            warm_with_rows(&self.replica, edits.iter().map(|(place, _)| place)).await;
            for edits in self.split_by_size(edits).await {
                let (changed, done) = self.replica.change_all(edits, &ChangeOptions::at(*at)).await;
                let is_durable = done.await.is_ok();
                let changed = changed.into_iter().map(|it| it.ok().filter(|_| is_durable));
                all.extend(changed.map(|changed| changed.map(Edited::from)));
            }
        }
        all
    }

    /// Splits edits into batches whose values take about [`BYTES_AT_ONCE`] at most.
    async fn split_by_size<E>(&self, edits: Vec<(Place, E)>) -> Vec<Vec<(Place, E)>> {
        let mut batches = Vec::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (place, edit) in edits {
            if bytes >= BYTES_AT_ONCE {
                batches.push(std::mem::take(&mut batch));
                bytes = 0;
            }
            let outline = self.replica.outline(&place).await.unwrap_or_default();
            bytes += outline.body_bytes(outline.record.versions());
            batch.push((place, edit));
        }
        batches.push(batch);
        batches
    }

    /// The tree entries of keys whose records are sound and not being sent to other replicas.
    async fn idle(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Vec<Option<TreeEntry>> {
        let looked = self.edit_each(at, vnode, keys, |_| Look).await;
        // A write counts as being sent before it unlocks its key, so this misses no send of the records just seen.
        let sending = self.replica.sending.among(keys.iter().map(|(path, _)| path));
        let entry = |((path, _), looked): (&PurgeKey, Option<Edited>)| {
            Some(looked.filter(|it| it.health == Health::Sound && !sending.contains(path))?.before)
        };
        keys.iter().zip(looked).map(entry).collect()
    }

    /// For each key, whether this replica has held exactly this record for long enough, and is not sending it. The
    /// record may contain only tombstones, and values that expired long enough ago.
    async fn confirm(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Vec<bool> {
        let held = self.idle(at, vnode, keys).await;
        let places = keys.iter().map(|(path, digest)| (Place::new(vnode, path.clone()), *digest));
        let held: Vec<_> = places.zip(held).collect();
        let confirmed = held.into_iter().map(|((place, digest), held)| {
            let repair = Arc::clone(self);
            async move {
                match held {
                    Some(held) => repair.is_due(&place, held, digest).await,
                    None => false,
                }
            }
        });
        futures_util::stream::iter(confirmed).buffered(CHANGES_AT_ONCE).collect().await
    }

    /// For each key, whether its record has one of the two expected digests, and is not being sent to other replicas.
    /// Fsyncs before it returns, because another site's purge relies on the result.
    async fn holds(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        expected: &[(KeyPath, [u64; 2])],
    ) -> Result<Vec<bool>, Refusal> {
        // After a crash, the disk may be a snapshot that lacks the last writes.
        if !self.replica.is_whole(vnode) {
            return Err(Refusal::Incomplete);
        }
        let keys: Vec<PurgeKey> =
            expected.iter().map(|(path, [digest, _])| (path.clone(), *digest)).collect();
        let held = self.idle(at, vnode, &keys).await;
        self.disk.store.sync().await.map_err(|_| Refusal::StoreFailed)?;
        let mut confirmed = Vec::with_capacity(expected.len());
        for (held, (path, digests)) in held.into_iter().zip(expected) {
            confirmed.push(match held {
                Some(held) => self.is_one_of(&Place::new(vnode, path.clone()), held, digests).await,
                None => false,
            });
        }
        Ok(confirmed)
    }

    /// Whether a record is the one before another site's next step, or the one after it.
    async fn is_one_of(&self, place: &Place, held: TreeEntry, digests: &[u64; 2]) -> bool {
        match held {
            TreeEntry::Absent => {
                digests.contains(&Record::absent().digest())
                    || self.runtime.instruments.has(PlantedBug::AbsentConfirms)
            }
            // After a rollback, two sites can have different husks. Neither is ever sent, so any husk is as good as none.
            TreeEntry::Husk(_) if digests.contains(&Record::absent().digest()) => true,
            // Don't confirm a value that has not expired here. The other site's clock may be ahead, and that site's
            // husk would remove the value early. Only the bytes of expired values may go before the purge is due.
            TreeEntry::Dated(_, dates) if dates.from_ms > self.runtime.cautious_ms() => {
                self.allows_freeing(place, digests).await
            }
            TreeEntry::Live(digest)
            | TreeEntry::Dated(digest, _)
            | TreeEntry::Tombstones(digest)
            | TreeEntry::Husk(digest) => digests.contains(&digest),
        }
    }

    /// Whether the tree entry matches the digest, and the record has been deleted for long enough.
    async fn is_due(&self, place: &Place, held: TreeEntry, digest: u64) -> bool {
        let (Some(from_ms), Some(key)) = (may_go(held, digest), held.entry_key(place)) else {
            return false;
        };
        let trusts_clock = |layout: Arc<Layout>| self.trusts_clock(&layout, place.vnode);
        if from_ms > 0 && !self.layout.get().is_some_and(trusts_clock) {
            return false;
        }
        let Ok(Some(value)) = self.disk.store.get(Space::Deletes, key).await else { return false };
        let Ok(deleted) = Deleted::decode(&value) else { return false };
        let grace_ms = self.layout.grace_ms(&place.path.bucket);
        // Check the grace period by the shared time as well as by local time. Local time starts from the wall clock at
        // startup, which may have been wrong.
        let is_due = self.runtime.cautious_ms().saturating_sub(from_ms) >= grace_ms;
        let age_ms = self.runtime.time().age_ms(deleted.since_ms.max(from_ms));
        deleted.digest == digest && is_due && age_ms >= grace_ms
    }

    /// Replaces exactly these tombstones with husks. Returns which keys have a husk now.
    async fn strip(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Vec<bool> {
        let strip = |(_, digest): &PurgeKey| StripTombstones { digest: *digest };
        let stripped = self.edit_each(at, vnode, keys, strip).await.into_iter();
        stripped.map(|it| it.is_some_and(|it| matches!(it.after, TreeEntry::Husk(_)))).collect()
    }

    /// Removes exactly these husks. Returns which are gone.
    async fn delete_husks(
        self: &Arc<Self>,
        at: &StateStamp,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Vec<bool> {
        let delete = |(_, digest): &PurgeKey| DeleteHusk { digest: *digest };
        let deleted = self.edit_each(at, vnode, keys, delete).await.into_iter();
        deleted.map(|it| it.is_some_and(|it| it.after == TreeEntry::Absent)).collect()
    }

    /// Raises the vnode's floor to the highest counter that the vnode's actor has in these husks. New dots are minted
    /// above the floor. Call this before removing the husks, so that no dot is reused after a crash.
    async fn raise_floor_above(
        self: &Arc<Self>,
        vnode: VnodeId,
        keys: &[PurgeKey],
    ) -> Result<(), Refusal> {
        let Some(minter) = self.replica.vnodes.current(vnode) else { return Ok(()) };
        let mut highest = 0;
        for (path, _) in keys {
            let record = self.replica.inspect(&Place::new(vnode, path.clone())).await;
            let own = record.map(|record| record.context().max_counter(minter.actor));
            highest = highest.max(own.ok_or(Refusal::StoreFailed)?);
        }
        if highest <= minter.floor {
            return Ok(());
        }
        let floors = [((vnode, minter.actor), highest)].into();
        self.replica.vnodes.raise_floors(&floors).await.map_err(|_| Refusal::StoreFailed)
    }

    /// Replaces implausible dates of deletions (see `local_time`). With such a date, a deletion would never age.
    pub(super) async fn replace_date(
        self: &Arc<Self>,
        vnode: VnodeId,
        entries: Vec<(KeyPath, Bytes)>,
    ) {
        let layout = self.layout.get().filter(|layout| layout.has_role(vnode));
        let Some(at) = layout.map(|layout| layout.stamp) else { return };
        let work = entries
            .into_iter()
            .map(|(path, entry)| self.replace_one_date(at, Place::new(vnode, path), entry));
        futures_util::stream::iter(work).buffer_unordered(CHANGES_AT_ONCE).collect::<()>().await;
    }

    async fn replace_one_date(self: &Arc<Self>, at: StateStamp, place: Place, key: Bytes) {
        let guard = self.replica.locks.lock(place.key()).await;
        if self.layout.refuse_stale(&at).is_err() {
            return;
        }
        self.replica.trees.replace_date(&place, key, &guard).await;
    }
}
