//! This node's *seat* in a group: its member id, and which copy of the state belongs to that id.
//!
//! A node that may have forgotten a vote or an entry *retires*: it draws a new id, and joins again as an empty member.
//! Its old data stays as a *remnant* until a newer state has arrived, because the group may have to be founded from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::running::{MemberEnd, RunningMember};
use super::stored::{ExactStoreError, StateCopy, decode, encode, state_batch};
use super::{Exact, wanted_members};
use crate::layout::Layout;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::exact::{
    EraTrail, ExactGroup, GroupFounding, HeldState, Holding, LogHead, MemberId, MemberLog, RowName,
    SeatReport, StateHead, StateMachine,
};
use starling_storage::schema::{CopyKeys, MetaKey};
use starling_storage::{Batch, Doubtful, ReadError, Space, Store, Syncing};
use starling_types::{Bucket, GroupId};

/// This node's membership in a group. It is stored in `Space::Meta`, where damage is always detected.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Seat {
    pub generation: u32,
    pub id: MemberId,
    pub copy: u32,
    pub remnant: Option<Remnant>,
}

/// The data of an id that is no longer used.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Remnant {
    generation: u32,
    copy: u32,
    is_damaged: bool,
}

impl Seat {
    /// Adds this seat to a batch, and deletes all of the group's data that the seat does not refer to.
    pub(super) fn replace_all(&self, group: GroupId, batch: &mut Batch) {
        CopyKeys::delete_all(group, Some(self.remnant.map_or(self.copy, |it| it.copy)), batch);
        batch.put(Space::Meta, MetaKey::Seat(group), encode(self));
    }
}

/// The groups in which a directory has a seat.
pub(super) async fn groups_on(store: &dyn Store) -> Result<BTreeSet<GroupId>, ReadError> {
    let seats = store.scan_each(Space::Meta, vec![MetaKey::seats()], usize::MAX).await?;
    let group = |(key, _): &(Bytes, Bytes)| match MetaKey::from_bytes(key)? {
        MetaKey::Seat(group) => Some(group),
        _ => None,
    };
    Ok(seats.iter().flatten().filter_map(group).collect())
}

impl Exact {
    /// Retires from each group whose data may lack entries that this node has confirmed. Call this before the node
    /// serves.
    ///
    /// `has_lost_data` means that the store's log was cut short. Such a store has lost only its last batches, so its
    /// data counts as an older copy, not as a damaged one.
    pub(crate) async fn retire_after_loss(
        &self,
        is_behind: bool,
        has_lost_data: bool,
        doubts: &[Doubtful],
    ) -> Result<(), ExactStoreError> {
        let is_behind = is_behind && !self.runtime.instruments.has(PlantedBug::MemberIdKept);
        let seated = self.seated.lock().clone();
        for group in seated {
            let first = CopyKeys::of_group(group).start;
            let last = CopyKeys { group, copy: u32::MAX }.head();
            let concerns = |doubt: &Doubtful| {
                matches!(doubt.space, Space::Exact | Space::Log)
                    && doubt.first <= last
                    && first <= doubt.last
            };
            let is_planted = self.runtime.instruments.has(PlantedBug::CutLogCountsAsDamage);
            let is_damaged = doubts.iter().any(concerns) || (is_planted && has_lost_data);
            let may_lack = is_behind || has_lost_data || is_damaged;
            if let Some(seat) = self.read_seat(group).await?.filter(|_| may_lack) {
                self.retire(group, Some(seat), seat.generation, is_damaged).await?;
            }
        }
        Ok(())
    }

    /// Brings this node's seat in a bucket's group in line with a layout, and starts its member if the group is founded.
    pub(super) async fn take_seat(
        self: &Arc<Self>,
        layout: &Layout,
        bucket: &Bucket,
    ) -> Result<(), ExactStoreError> {
        let Some(group) = layout.state.features.exact(bucket) else { return Ok(()) };
        let has_part = || {
            self.seated.lock().contains(&group.id)
                || wanted_members(layout, bucket).contains(self.own_disk())
        };
        if self.member(layout, bucket).is_some() || !has_part() {
            return Ok(());
        }
        let _seating = self.seating.lock().await;
        if self.layout.is_past(&layout.stamp) || self.member(layout, bucket).is_some() {
            return Ok(());
        }
        let end = self.stop_member(group.id).await?;
        let is_usable = |seat: &Seat| {
            seat.generation == group.generation
                && seat.id.disk() == self.own_disk()
                && end == MemberEnd::Stopped
        };
        let mut seat = match self.read_seat(group.id).await? {
            Some(seat) if is_usable(&seat) => seat,
            seat => {
                self.retire(group.id, seat, group.generation, end == MemberEnd::Damaged).await?
            }
        };
        self.members.lock().remove(&group.id);
        if group.founding.is_none() {
            return Ok(());
        }
        let log = loop {
            match self.found_and_load(group, &mut seat).await {
                Err(ExactStoreError::Damaged) => {
                    seat = self.retire(group.id, Some(seat), group.generation, true).await?;
                }
                log => break log?,
            }
        };
        let has_copy = self.keeps_copy(group.id, seat, &log).await;
        let member = RunningMember::start(self, bucket, group.id, seat, log, has_copy);
        self.members.lock().insert(group.id, member);
        Ok(())
    }

    /// Stops this node's member of a group, waits until its writes are on disk, and returns why it ended.
    async fn stop_member(&self, group: GroupId) -> Result<MemberEnd, ExactStoreError> {
        let member = self.members.lock().get(&group).cloned();
        let end = match member {
            Some(member) => member.stop().await,
            None => MemberEnd::Stopped,
        };
        self.disk.commit(Batch::new(), Syncing::Always).await?;
        Ok(end)
    }

    async fn read_seat(&self, group: GroupId) -> Result<Option<Seat>, ExactStoreError> {
        let stored = self.disk.store.get(Space::Meta, MetaKey::Seat(group).into()).await?;
        stored.map(|stored| decode(&stored)).transpose()
    }

    pub(super) fn state_copy(&self, group: GroupId, copy: u32) -> StateCopy<'_> {
        StateCopy { store: &*self.disk.store, keys: CopyKeys { group, copy } }
    }

    /// The era history of a seat's remnant. `None` if there is no remnant, or the group has been refounded since.
    pub(super) async fn trail_of_remnant(
        &self,
        group: GroupId,
        seat: Seat,
    ) -> Result<Option<EraTrail>, ExactStoreError> {
        match seat.remnant.filter(|remnant| remnant.generation == seat.generation) {
            Some(Remnant { copy, .. }) => {
                Ok(Some(self.state_copy(group, copy).outline().await?.0.trail()))
            }
            None => Ok(None),
        }
    }

    /// Replaces this node's member id with a new one that has no state. Any old data is kept as a remnant.
    async fn retire(
        &self,
        group: GroupId,
        old: Option<Seat>,
        generation: u32,
        is_damaged: bool,
    ) -> Result<Seat, ExactStoreError> {
        let remnant = match old {
            Some(Seat { generation, copy, remnant: None, .. }) => {
                let has_rows = self.state_copy(group, copy).has_rows().await?;
                has_rows.then_some(Remnant { generation, copy, is_damaged })
            }
            Some(Seat { remnant: Some(it), .. }) => {
                Some(Remnant { is_damaged: it.is_damaged || is_damaged, ..it })
            }
            None => None,
        };
        let id = MemberId::new(self.own_disk(), self.runtime.random.u64());
        // Skip one copy number: it may hold a partly received state.
        let seat = Seat { generation, id, copy: old.map_or(0, |old| old.copy + 2), remnant };
        let mut batch = Batch::new();
        seat.replace_all(group, &mut batch);
        CopyKeys { group, copy: seat.copy }.delete(&mut batch);
        self.seated.lock().insert(group);
        self.disk.commit(batch, Syncing::Always).await?;
        if remnant.is_some() {
            tracing::warn!(%group, is_damaged, "this node joins the group of an exact bucket again, as a new member");
        }
        Ok(seat)
    }

    /// Loads the log of a seat. A founder that has no state yet creates the state first.
    async fn found_and_load(
        &self,
        group: &ExactGroup,
        seat: &mut Seat,
    ) -> Result<MemberLog, ExactStoreError> {
        let has_state = self.state_copy(group.id, seat.copy).head().await?.is_some();
        if !has_state && group.founders().contains(&seat.id) {
            let (copy, head) = match seat.remnant {
                Some(remnant) if group.founding == Some(GroupFounding::FromRemnant(seat.id)) => {
                    (remnant.copy, self.replay_all(group.id, remnant.copy).await?)
                }
                _ => (seat.copy, StateHead::default()),
            };
            let keys = CopyKeys { group: group.id, copy };
            let head = head.founded(group);
            let founder = Seat { copy, remnant: None, ..*seat };
            let mut batch = state_batch(keys, &head, &[]);
            if seat.remnant.is_some_and(|remnant| remnant.is_damaged) {
                // A damaged copy may lack index rows. Delete the index declarations, so that the leader declares and
                // builds the indexes again.
                batch.delete_prefix(Space::Exact, keys.row(&RowName::Indexes));
            }
            batch.delete_range(Space::Log, keys.entry(0), keys.entry(u64::MAX));
            batch.put(Space::Log, keys.head(), encode(&LogHead::behind(&head)));
            founder.replace_all(group.id, &mut batch);
            self.disk.commit(batch, Syncing::Always).await?;
            if seat.remnant.is_some() {
                self.runtime.metrics.exact_founding();
            }
            *seat = founder;
        }
        self.state_copy(group.id, seat.copy).log().await
    }

    /// Whether a seat has an unfinished copy that its member still needs. Deletes any other spare rows.
    async fn keeps_copy(&self, group: GroupId, seat: Seat, log: &MemberLog) -> bool {
        let spare = self.state_copy(group, seat.copy + 1);
        let progress = self.copy_progress(spare.keys).await;
        let goes_on = progress.is_some_and(|it| it.applied == log.state().applied.index);
        if !goes_on && spare.has_rows().await != Ok(false) {
            self.discard(spare.keys);
        }
        goes_on
    }

    /// Applies the whole log of a remnant, and returns the resulting head. Resumes after a crash.
    async fn replay_all(&self, group: GroupId, copy: u32) -> Result<StateHead, ExactStoreError> {
        let copy = self.state_copy(group, copy);
        let (mut head, _) = copy.outline().await?;
        loop {
            let mut machine = StateMachine::new(group, head);
            let has_moved = copy.replay(&mut machine).await?;
            let rows;
            (head, rows) = machine.into_changes();
            if !has_moved {
                return Ok(head);
            }
            self.disk.commit(state_batch(copy.keys, &head, &rows), Syncing::Later).await?;
        }
    }

    /// Deletes this node's data and member id for a group. Does nothing while a backup blocks removals, or if `layout`
    /// is outdated.
    pub(super) async fn leave(
        &self,
        layout: &Layout,
        group: GroupId,
    ) -> Result<(), ExactStoreError> {
        let _seating = self.seating.lock().await;
        let removal = self.replica.holds.removal();
        if removal.is_none() || self.layout.is_past(&layout.stamp) {
            return Ok(());
        }
        self.stop_member(group).await?;
        let mut batch = Batch::new();
        CopyKeys::delete_all(group, None, &mut batch);
        batch.delete(Space::Meta, MetaKey::Seat(group));
        self.disk.commit(batch, Syncing::Always).await?;
        self.members.lock().remove(&group);
        self.seated.lock().remove(&group);
        tracing::info!(%group, "this node has deleted its copy of an exact bucket");
        Ok(())
    }

    /// The last revision that this node has applied of a bucket: 0 without a copy, and `None` if the bucket is not exact.
    pub(crate) async fn last_revision(
        self: &Arc<Self>,
        layout: &Layout,
        bucket: &Bucket,
    ) -> Result<Option<u64>, ExactStoreError> {
        let revision = match self.seat_report(layout, bucket).await {
            Ok(report) => report.and_then(|it| it.held).map_or(0, |held| held.head.revision),
            Err(ExactStoreError::Damaged) => 0,
            Err(error) => return Err(error),
        };
        Ok(layout.state.features.exact(bucket).map(|_| revision))
    }

    /// Reports this node's seat in a bucket's group. Fails if `layout` is outdated.
    pub(super) async fn seat_report(
        self: &Arc<Self>,
        layout: &Layout,
        bucket: &Bucket,
    ) -> Result<Option<SeatReport>, ExactStoreError> {
        self.take_seat(layout, bucket).await?;
        let Some(group) = layout.state.features.exact(bucket) else { return Ok(None) };
        let running = self.member(layout, bucket).map(|member| member.report());
        if running.as_ref().is_some_and(|report| report.held.is_some()) {
            return Ok(running);
        }
        let _seating = self.seating.lock().await;
        let seat = self.read_seat(group.id).await?;
        if self.layout.is_past(&layout.stamp) {
            return Err(ExactStoreError::Failed("the cluster state has changed".into()));
        }
        let Some(Seat { id, remnant, .. }) = seat else { return Ok(None) };
        let mut report = running.unwrap_or(SeatReport { id, leader: None, held: None });
        if let Some(Remnant { generation, copy, is_damaged }) = remnant {
            let (head, last) = self.state_copy(group.id, copy).outline().await?;
            let holding = if is_damaged { Holding::Damaged } else { Holding::Remnant };
            report.held = Some(HeldState { generation, holding, last, head });
        }
        Ok(Some(report))
    }
}
