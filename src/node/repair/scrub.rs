//! The scrub: slowly, one vnode after another, it compares every record with its checksum and with
//! its digest in the hash tree, and repairs what is wrong (correctness, section 5).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::layout::Place;
use crate::repair::Repair;
use crate::repair::indexed::{read_records, with_digests};
use crate::replica::edit::{ChangeOptions, Health, Look};
use crate::replica::tree_entry::{TreeEntry, decode_digest};
use crate::replica::trees::PAGE;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::causality::Summary;
use starling_storage::schema::{parse_record_key, parse_tree_key, vnode_range};
use starling_storage::{ReadError, Space};
use starling_types::VnodeId;

/// How often a node without vnodes checks whether it has some.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The scrub's read rate limit, unless its interval needs more.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// The findings of one vnode's scrub.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Scrubbed {
    records: u64,
    bytes: u64,
    /// Records that did not match their checksum.
    corrupt: u64,
    /// Digests that did not match their record.
    mismatched: u64,
}

/// Scrubs one vnode after another, all within `repair.scrub_interval`.
pub(super) struct Scrubbing {
    repair: Arc<Repair>,
    last: Option<VnodeId>,
    /// When the last vnode was due. The next one counts from here, so that the work does not lengthen the interval.
    last_due: Instant,
    /// The size of the largest vnode so far, by which the rate is chosen.
    largest_bytes: u64,
    /// The keys whose records the store has found damaged. They go before the next vnode.
    reported: Vec<Bytes>,
}

impl Scrubbing {
    pub(super) fn new(repair: &Arc<Repair>) -> Self {
        Self {
            repair: Arc::clone(repair),
            last: None,
            last_due: Instant::now(),
            largest_bytes: 0,
            reported: Vec::new(),
        }
    }

    /// A pace at which each of this many vnodes takes at most half of its share of the interval.
    fn pace(&self, vnodes: usize) -> Pace {
        let runtime = &self.repair.runtime;
        let pass_bytes = self.largest_bytes as f64 * vnodes as f64;
        let needed =
            (2.0 * pass_bytes / runtime.settings.repair.scrub_interval.as_secs_f64()) as u64;
        Pace::new(runtime, BYTES_PER_SECOND.max(needed)).at_least(needed)
    }
}

impl Recurring for Scrubbing {
    const NAME: &'static str = "scrubbing";
    const LOW_PRIORITY: bool = true;

    async fn due(&mut self) {
        let interval = self.repair.runtime.settings.repair.scrub_interval;
        let every = match self.repair.own_vnodes().len() as u32 {
            0 => LOOK_EVERY,
            count => interval / count,
        };
        let due_at = self.last_due + every;
        match timeout_at(due_at, self.repair.disk.store.damaged_records()).await {
            Ok(reported) => self.reported = reported,
            // After a long pause, make up for at most one pass.
            Err(_) if due_at.elapsed() > interval => self.last_due = Instant::now(),
            Err(_) => self.last_due = due_at,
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
        match self.repair.scrub(vnode, self.pace(vnodes.len())).await {
            Ok(bytes) => {
                self.largest_bytes = self.largest_bytes.max(bytes);
                RoundOutcome::Done
            }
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

    /// Scrubs a vnode, and returns the size of its records.
    async fn scrub(self: &Arc<Self>, vnode: VnodeId, mut pace: Pace) -> Result<u64, ReadError> {
        match self.scrub_vnode(vnode, &mut pace).await {
            Ok(found) => {
                self.runtime.metrics.scrubbed(found.records);
                if found.corrupt + found.mismatched > 0 {
                    tracing::error!(%vnode, ?found, "the scrub has found damage");
                    self.runtime.due.compare_soon();
                }
                Ok(found.bytes)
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
        let mut digests = self.read_digests(vnode, pace).await?;
        let mut next = Some(vnode_range(vnode));
        while let Some(range) = next.filter(|_| !self.is_stopping()) {
            let records;
            (records, next) = read_records(&self.disk, vnode, &range, |_| true).await?;
            found.records += records.len() as u64;
            let bytes: u64 = records.iter().map(|(_, stored)| stored.len() as u64).sum();
            found.bytes += bytes;
            self.scrub_records(records, &mut digests, &mut found).await?;
            pace.rest(bytes).await;
        }
        if digests.has_unmatched() && !self.replica.trees.is_unswept(vnode) {
            self.recheck_unmatched(vnode, &digests, &mut found, pace).await?;
        }
        Ok(found)
    }

    fn is_stopping(&self) -> bool {
        self.runtime.phase.borrow().is_over()
    }

    async fn read_digests(&self, vnode: VnodeId, pace: &mut Pace) -> Result<DigestSet, ReadError> {
        let mut fingerprints = Vec::new();
        let mut cursor = self.disk.store.cursor(Space::Trees, vnode_range(vnode));
        while let Some(entries) = cursor.next_page(PAGE).await?.filter(|_| !self.is_stopping()) {
            fingerprints.extend(entries.iter().map(fingerprint_of_entry));
            pace.rest(bytes_of_keys(&entries)).await;
        }
        Ok(DigestSet::new(fingerprints))
    }

    async fn scrub_records(
        self: &Arc<Self>,
        records: Vec<(Place, Bytes)>,
        digests: &mut DigestSet,
        found: &mut Scrubbed,
    ) -> Result<(), ReadError> {
        let shape = self.layout.shape();
        let mut suspects = Vec::new();
        for (place, stored) in records {
            let is_right = Summary::from_stored_bytes(&stored).is_ok_and(|summary| {
                let digest = TreeEntry::of(&summary).in_tree();
                digest.is_none_or(|it| digests.match_up(fingerprint(&place.tree_key(shape), it)))
            });
            if !self.disposal.drop_if_left_over(&place).await && !is_right {
                suspects.push((place, stored));
            }
        }
        // Most of them were written after the digests were read.
        for record in with_digests(&self.replica.trees, suspects).await? {
            if !record.is_right() {
                found.count(self.recheck(&record.place).await?);
            }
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
            if self.is_stopping() {
                return;
            }
            join_all(places.iter().map(|place| self.recheck(place))).await;
        }
    }

    /// Rechecks a suspect record under its key's lock, and repairs it. The first check took no lock, so it may have
    /// raced with a write.
    async fn recheck(self: &Arc<Self>, place: &Place) -> Result<Health, ReadError> {
        let replica = Arc::clone(&self.replica);
        let place = place.clone();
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

    /// Rechecks the keys whose digests have matched no record, and have not changed since. That removes the digests of
    /// records that are gone.
    async fn recheck_unmatched(
        self: &Arc<Self>,
        vnode: VnodeId,
        digests: &DigestSet,
        found: &mut Scrubbed,
        pace: &mut Pace,
    ) -> Result<(), ReadError> {
        let mut cursor = self.disk.store.cursor(Space::Trees, vnode_range(vnode));
        while let Some(entries) = cursor.next_page(PAGE).await?.filter(|_| !self.is_stopping()) {
            for entry in &entries {
                if digests.is_unmatched(fingerprint_of_entry(entry))
                    && !self.is_stopping()
                    && let Ok((_, _, path)) = parse_tree_key(&entry.0)
                {
                    found.count(self.recheck(&Place::new(vnode, path)).await?);
                }
            }
            pace.rest(bytes_of_keys(&entries)).await;
        }
        Ok(())
    }
}

/// A vnode's digests, in 9 bytes each. With this set, the scrub reads both digests and records in their own order.
struct DigestSet {
    /// Sorted.
    fingerprints: Vec<u64>,
    /// For each fingerprint, whether a record has that key and that digest.
    matched: Vec<bool>,
}

impl DigestSet {
    fn new(mut fingerprints: Vec<u64>) -> Self {
        fingerprints.sort_unstable();
        Self { matched: vec![false; fingerprints.len()], fingerprints }
    }

    /// Notes the fingerprint of a record. False if no digest has it.
    fn match_up(&mut self, fingerprint: u64) -> bool {
        let Ok(at) = self.fingerprints.binary_search(&fingerprint) else { return false };
        self.matched[at] = true;
        true
    }

    fn has_unmatched(&self) -> bool {
        self.matched.contains(&false)
    }

    fn is_unmatched(&self, fingerprint: u64) -> bool {
        self.fingerprints.binary_search(&fingerprint).is_ok_and(|at| !self.matched[at])
    }
}

fn fingerprint(tree_key: &[u8], digest: u64) -> u64 {
    xxh3_64_with_seed(tree_key, digest)
}

/// A damaged digest counts as 0, which matches no record.
fn fingerprint_of_entry((key, value): &(Bytes, Bytes)) -> u64 {
    fingerprint(key, decode_digest(key, value).unwrap_or(0))
}

fn bytes_of_keys(entries: &[(Bytes, Bytes)]) -> u64 {
    entries.iter().map(|(key, _)| key.len() as u64).sum()
}
