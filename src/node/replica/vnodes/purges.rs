//! The purge numbers of vnodes (correctness, section 6), and under which of them keys were deleted (section 11, rule 4).

use std::collections::BTreeMap;

use super::{Meta, PurgeStanding, Vnodes};
use crate::layout::Layout;
use starling_peer::messages::LastDeletion;
use starling_protocol::cluster::StateStamp;
use starling_storage::CommitError;
use starling_types::{PurgeNumber, VnodeId};

/// The bound for a vnode that doesn't know how its earlier purges ended.
const fn until_now(layout: &Layout, number: PurgeNumber) -> LastDeletion {
    LastDeletion { number, state: layout.stamp }
}

impl Vnodes {
    /// The purge number under which this vnode's records are read.
    pub(crate) fn purge_number(&self, vnode: VnodeId) -> PurgeNumber {
        self.meta(vnode).purge
    }

    /// The vnode's purge number when this process started. Hints sent before the restart carried at most this number.
    pub(crate) fn purge_before(&self, vnode: VnodeId) -> PurgeNumber {
        self.purges_before.get(&vnode).copied().unwrap_or_default()
    }

    /// The highest purge number that was promised for this vnode.
    pub(crate) fn promised_purge(&self, vnode: VnodeId) -> PurgeNumber {
        let meta = self.meta(vnode);
        meta.promised.max(meta.purge)
    }

    /// Copies an old replica's current and promised purge numbers to a vnode that is being received. Fsyncs if they
    /// change.
    pub(crate) async fn take_purge(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        number: PurgeNumber,
        promised: PurgeNumber,
    ) -> Result<(), CommitError> {
        if number <= self.purge_number(vnode) && promised <= self.promised_purge(vnode) {
            return Ok(());
        }
        let changing = self.changing.lock().await;
        let take = |meta: &mut Meta| {
            meta.purge = meta.purge.max(number);
            meta.promised = meta.promised.max(promised).max(number);
            meta.deleted = Some(until_now(layout, meta.promised));
        };
        self.change(&changing, vnode, take).await
    }

    /// How a record that was read under this purge number compares with the vnode.
    pub(crate) fn purge_standing(&self, vnode: VnodeId, number: PurgeNumber) -> PurgeStanding {
        let Meta { purge, promised, .. } = self.meta(vnode);
        if number == purge {
            PurgeStanding::Current
        } else if number < purge {
            PurgeStanding::Stale
        } else if number <= promised {
            PurgeStanding::Ahead
        } else {
            PurgeStanding::Unpromised
        }
    }

    /// Promises to advance to a purge number, fsynced. Returns false if that or a higher one was promised before.
    pub(crate) async fn promise_purge(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        number: PurgeNumber,
    ) -> Result<bool, CommitError> {
        let changing = self.changing.lock().await;
        let before = self.promised_purge(vnode);
        if number <= before {
            return Ok(false);
        }
        let promise = |meta: &mut Meta| {
            meta.promised = number;
            meta.deleted.get_or_insert(until_now(layout, before));
        };
        self.change(&changing, vnode, promise).await?;
        Ok(true)
    }

    /// Advances to a purge number, fsynced. Does nothing if the vnode has reached it already.
    pub(crate) async fn enter_purge(
        &self,
        vnode: VnodeId,
        number: PurgeNumber,
    ) -> Result<(), CommitError> {
        if number <= self.purge_number(vnode) {
            return Ok(());
        }
        let changing = self.changing.lock().await;
        let enter = |meta: &mut Meta| {
            meta.purge = meta.purge.max(number);
            meta.promised = meta.promised.max(number);
        };
        self.change(&changing, vnode, enter).await
    }

    /// Notes that keys are about to be deleted under the current purge number, fsynced. Returns false if that purge has
    /// to end, because a greater number was promised before its first deletion.
    pub(crate) async fn note_deletion(
        &self,
        state: StateStamp,
        vnode: VnodeId,
        number: PurgeNumber,
    ) -> Result<bool, CommitError> {
        let changing = self.changing.lock().await;
        let Meta { deleted, promised, .. } = self.meta(vnode);
        if deleted.is_none_or(|it| it.number >= number) {
            return Ok(true);
        }
        if promised > number {
            return Ok(false);
        }
        let deleted = LastDeletion { number, state };
        self.change(&changing, vnode, |meta| meta.deleted = Some(deleted)).await?;
        Ok(true)
    }

    /// Ends the purges that have set their fence and have not deleted a key yet, by promising the next number; fsynced.
    pub(crate) async fn end_begun_purges(&self) -> Result<(), CommitError> {
        let _changing = self.changing.lock().await;
        let is_begun = |(_, meta): &(VnodeId, Meta)| {
            meta.promised == meta.purge && meta.deleted.is_some_and(|it| it.number < meta.purge)
        };
        let metas = self.known().into_iter().map(|vnode| (vnode, self.meta(vnode)));
        let end = |(vnode, meta): (_, Meta)| (vnode, Meta { promised: meta.purge.next(), ..meta });
        let ended: Vec<(VnodeId, Meta)> = metas.filter(is_begun).map(end).collect();
        if !ended.is_empty() {
            self.persist(&ended).await?;
        }
        self.with(|metas| {
            for (vnode, ended) in ended {
                metas.entry(vnode).and_modify(|meta| meta.promised = ended.promised);
            }
        });
        Ok(())
    }

    /// The deletions of those vnodes that track them, in ascending order.
    pub(crate) fn deletions(&self) -> BTreeMap<VnodeId, LastDeletion> {
        self.known().into_iter().filter_map(|it| Some((it, self.meta(it).deleted?))).collect()
    }
}
