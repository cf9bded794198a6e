//! Checks another replica's record before it is merged: is it older than a purge (correctness, section 6,
//! "Fence"), or does it hold another value under the same dot (correctness, section 2, "One dot, one value")?

use crate::layout::Place;
use crate::replica::Replica;
use crate::replica::vnodes::{PurgeStanding, Retirement};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{Merge, Record};
use starling_types::{PurgeNumber, VnodeId};
use std::sync::Arc;

impl Replica {
    /// Checks the purge number of a key's record, as [`Self::meet_purge_number`] does. Skips the check while the key
    /// moves to another vnode, because the two vnodes' numbers are not comparable. This is safe: nothing is purged
    /// during a move, and the epoch check rejects older records.
    pub(super) async fn meet_number_of(
        self: &Arc<Self>,
        place: &Place,
        number: PurgeNumber,
    ) -> Result<(), Refusal> {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        if layout.is_moving(&place.path) {
            return Ok(());
        }
        self.meet_purge_number(place.vnode, number).await
    }

    /// Checks a purge number under which another node read a record: refuses one lower than this vnode's, and
    /// adopts a higher one (correctness, section 6, "Fence").
    pub(crate) async fn meet_purge_number(
        self: &Arc<Self>,
        vnode: VnodeId,
        number: PurgeNumber,
    ) -> Result<(), Refusal> {
        match self.vnodes.purge_standing(vnode, number) {
            PurgeStanding::Current => return Ok(()),
            PurgeStanding::Stale if self.runtime.instruments.has(PlantedBug::PurgeWithoutFence) => {
                return Ok(());
            }
            PurgeStanding::Stale => {
                return Err(Refusal::StalePurge(self.vnodes.purge_number(vnode)));
            }
            PurgeStanding::Ahead => {}
            // A vnode that is being received took no part in earlier purges, so an unknown purge number is expected.
            PurgeStanding::Unpromised
                if self.layout.get().is_some_and(|layout| layout.is_incoming(vnode)) => {}
            PurgeStanding::Unpromised => {
                tracing::error!(%vnode, %number, "a purge number that was never promised here: this vnode has lost state");
                self.runtime.metrics.alarm("lost-history");
                self.retire(vnode, Retirement::LostHistory);
                // An incomplete vnode is already known to have lost something.
                if !self.vnodes.is_incomplete(vnode) {
                    self.mark_incomplete(vnode).await?;
                }
            }
        }
        self.vnodes.enter_purge(vnode, number).await.map_err(|error| {
            tracing::error!(%vnode, %error, "could not persist a purge number");
            Refusal::StoreFailed
        })
    }

    pub(super) fn alarm_about(&self, place: &Place, merge: &Merge) {
        for dot in &merge.alarms {
            tracing::error!(key = ?place.path, %dot, "one dot with two values: the greater checksum is kept");
            self.runtime.metrics.alarm("one-dot-two-values");
        }
    }

    pub(super) fn merge_records(&self, mine: &mut Record, theirs: &Record) -> Merge {
        let newest = |record: &Record| record.heads().map(|head| head.stamp).max();
        if self.runtime.instruments.has(PlantedBug::WallClockMerge) {
            let changed = newest(mine) < newest(theirs);
            if changed {
                mine.clone_from(theirs);
            }
            return Merge { changed, ..Merge::default() };
        }
        mine.merge(theirs)
    }
}
