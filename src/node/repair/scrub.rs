//! The scrub: slowly, one vnode after another, it compares every record with its checksum and with
//! its digest in the hash tree, and repairs what is wrong (correctness, section 5).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::layout::Place;
use crate::repair::Repair;
use crate::repair::indexed::{Indexed, read_page};
use crate::replica::edit::{ChangeOptions, Health, Look};
use crate::replica::trees::PAGE;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_storage::schema::{parse_record_key, parse_tree_key, vnode_range};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::VnodeId;

/// How often a node without vnodes checks whether it has some.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The scrub's read rate limit.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// How many digests the search for missing records checks between two pauses.
const LOOKED_UP_TOGETHER: usize = 64;

/// The findings of one vnode's scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Scrubbed {
    records: u64,
    /// Records that did not match their checksum.
    corrupt: u64,
    /// Digests that did not match their record.
    mismatched: u64,
}

/// Scrubs one vnode after another, all within `repair.scrub_interval`.
pub(super) struct Scrubbing {
    repair: Arc<Repair>,
    last: Option<VnodeId>,
    /// When the next vnode is due, once that is decided.
    due_at: Option<Instant>,
    /// The keys whose records the store has found damaged. They go before the next vnode.
    reported: Vec<Bytes>,
}

impl Scrubbing {
    pub(super) fn new(repair: &Arc<Repair>) -> Self {
        Self { repair: Arc::clone(repair), last: None, due_at: None, reported: Vec::new() }
    }
}

impl Recurring for Scrubbing {
    const NAME: &'static str = "scrubbing";
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        let every = match self.repair.own_vnodes().len() as u32 {
            0 => LOOK_EVERY,
            count => self.repair.runtime.settings.repair.scrub_interval / count,
        };
        let due_at = *self.due_at.get_or_insert_with(|| Instant::now() + every);
        match timeout_at(due_at, self.repair.disk.store.damaged_records()).await {
            Ok(reported) => self.reported = reported,
            Err(_) => self.due_at = None,
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        if !self.reported.is_empty() {
            report.at(format!("{} damaged records", self.reported.len()));
            self.repair.recheck_all(std::mem::take(&mut self.reported)).await;
            return RoundOutcome::Done;
        }
        let vnodes = self.repair.own_vnodes();
        let following = match self.last {
            Some(last) => vnodes.iter().position(|vnode| *vnode > last),
            // Start at a random vnode, so that a node that often restarts still covers all of them.
            None => (self.repair.runtime.random.u64() as usize).checked_rem(vnodes.len()),
        };
        let place = following.unwrap_or_default();
        let Some(vnode) = vnodes.get(place).copied() else { return RoundOutcome::Done };
        if following.is_none() {
            self.repair.replica.indexes.sweep_soon();
        }
        self.last = Some(vnode);
        report.at(format!("vnode {} of {}", place + 1, vnodes.len()));
        match self.repair.scrub(vnode).await {
            Ok(()) => RoundOutcome::Done,
            Err(error) => RoundOutcome::Failed(format!("vnode {vnode}: {error}")),
        }
    }
}

impl Scrubbed {
    fn count(&mut self, health: Health) {
        match health {
            Health::Damaged => self.corrupt += 1,
            Health::WrongTreeEntry(_) => self.mismatched += 1,
            Health::Sound | Health::Quarantined => {}
        }
    }
}

impl Repair {
    fn own_vnodes(&self) -> Vec<VnodeId> {
        self.layout.get().expect("only a serving node scrubs").own_vnodes()
    }

    async fn scrub(self: &Arc<Self>, vnode: VnodeId) -> Result<(), ReadError> {
        let mut pace = Pace::new(&self.runtime, BYTES_PER_SECOND);
        match self.scrub_vnode(vnode, &mut pace).await {
            Ok(found) => {
                self.runtime.metrics.scrubbed(found.records);
                if found.corrupt + found.mismatched > 0 {
                    tracing::error!(%vnode, ?found, "the scrub has found damage");
                    self.runtime.due.compare_soon();
                }
                Ok(())
            }
            Err(error) => {
                tracing::error!(%vnode, %error, "scrubbing failed");
                self.replica.note_unreadable(vnode, &error).await;
                Err(error)
            }
        }
    }

    /// Compares every record of a vnode with its checksum and its digest. Repairs or quarantines
    /// what is wrong.
    async fn scrub_vnode(
        self: &Arc<Self>,
        vnode: VnodeId,
        pace: &mut Pace,
    ) -> Result<Scrubbed, ReadError> {
        let mut found = Scrubbed::default();
        let mut range = vnode_range(vnode);
        loop {
            let from = (&*self.disk, &self.replica.trees);
            let (records, next) = read_page(from, vnode, &range, |_| true).await?;
            for record in &records {
                self.scrub_record(record, &mut found).await?;
            }
            found.records += records.len() as u64;
            pace.rest(records.iter().map(|record| record.stored.len() as u64).sum()).await;
            if self.runtime.phase.borrow().is_over() {
                return Ok(found);
            }
            match next {
                Some(next) => range = next,
                None => break,
            }
        }
        if !self.replica.trees.is_unswept(vnode) {
            self.drop_orphans(vnode, &mut found, pace).await?;
        }
        Ok(found)
    }

    async fn scrub_record(
        self: &Arc<Self>,
        record: &Indexed,
        found: &mut Scrubbed,
    ) -> Result<(), ReadError> {
        if !self.disposal.drop_if_left_over(&record.place).await && !record.is_right() {
            found.count(self.recheck(&record.place).await?);
        }
        Ok(())
    }

    /// Rechecks the records with these keys of `Space::Records`.
    async fn recheck_all(self: &Arc<Self>, keys: Vec<Bytes>) {
        // Each quarantine takes an fsync, which simultaneous ones share.
        const TOGETHER: usize = 32;
        let places = keys.iter().filter_map(|key| parse_record_key(key).ok());
        let places: Vec<Place> = places.map(|(vnode, path)| Place::new(vnode, path)).collect();
        for places in places.chunks(TOGETHER) {
            if self.runtime.phase.borrow().is_over() {
                return;
            }
            join_all(places.iter().map(|place| self.recheck(place))).await;
        }
    }

    /// Rechecks a suspect record under its key's lock, and repairs it. The first check took no lock, so it may have
    /// raced with a write.
    async fn recheck(self: &Arc<Self>, place: &Place) -> Result<Health, ReadError> {
        let (replica, place) = (Arc::clone(&self.replica), place.clone());
        let looking =
            async move { replica.change(&place, Look, &ChangeOptions::verifying()).await };
        match self.runtime.tasks.in_foreground(looking).await {
            // If a crash loses the repair, the next scrub finds the damage again.
            Ok((changed, _)) => Ok(changed.health),
            // The record may be sound: the store failed, or a newer release wrote it.
            Err(refusal) => {
                tracing::error!(%refusal, "a record could not be checked");
                Ok(Health::Sound)
            }
        }
    }

    /// Removes digests of a vnode whose records are gone.
    async fn drop_orphans(
        self: &Arc<Self>,
        vnode: VnodeId,
        found: &mut Scrubbed,
        pace: &mut Pace,
    ) -> Result<(), ReadError> {
        let mut cursor = self.disk.store.cursor(Space::Trees, vnode_range(vnode));
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for entries in entries.chunks(LOOKED_UP_TOGETHER) {
                let mut bytes = 0;
                for (key, _) in entries {
                    let Ok((_, _, path)) = parse_tree_key(key) else { continue };
                    let place = Place::new(vnode, path);
                    // Use a scan, which does not evict clients' data from the caches.
                    let only = KeyRange::only(place.key().clone());
                    let there =
                        self.disk.store.scan(Space::Records, only, ScanLimit::ONE).await?.entries;
                    match there.first() {
                        Some((_, stored)) => bytes += stored.len() as u64,
                        None => found.count(self.recheck(&place).await?),
                    }
                }
                pace.rest(bytes).await;
                if self.runtime.phase.borrow().is_over() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }
}
