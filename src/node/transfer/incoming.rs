//! The progress of receiving vnodes in a transition (correctness, section 7, rules 12 and 17). It is stored on disk, so
//! that a crash does not restart the transfer. The statistics for operators are only in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::disk::directory::DirectoryError;
use crate::layout::Peer;
use starling_protocol::cluster::TransitionId;
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, ScanLimit, Space, Store, frame};
use starling_types::{DataIncarnation, KeyPath, NodeId, ReplicationFactor, VnodeId};

/// The format of a [`TakenIn`].
const FORMAT: u8 = 2;
/// The format of a [`TakenIn`] that is followed by its `copied_to`. From feature level 4 on.
const FORMAT_WITH_CURSOR: u8 = 3;
/// The old format, without a recovery number. Such entries are ignored, so their vnodes are received again.
const FORMAT_WITHOUT_RECOVERY: u8 = 1;

/// The transfer rate is averaged over the last one to two periods of this length. The window is short because the rate
/// varies with client load.
const RATE_OF: Duration = Duration::from_secs(15);

/// The persisted progress of a vnode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TakenIn {
    /// The transition in which the vnode is received.
    pub by: TransitionId,
    /// The bulk copy has been received.
    pub has_bulk: bool,
    /// The old replicas with which the vnode has been reconciled.
    pub passed: BTreeSet<Passed>,
    /// The source table and the last key of an unfinished bulk copy. Lower tables are done.
    #[serde(skip)]
    pub copied_to: Option<(ReplicationFactor, KeyPath)>,
}

/// Identifies an old replica by its table, node and data directory.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Passed {
    pub table: ReplicationFactor,
    pub node: NodeId,
    pub incarnation: DataIncarnation,
}

impl Passed {
    /// A node's replica in a table.
    pub(crate) fn over(table: ReplicationFactor, peer: &Peer) -> Self {
        Self { table, node: peer.id.clone(), incarnation: peer.incarnation }
    }
}

impl TakenIn {
    /// Nothing has been received yet.
    pub(crate) const fn new(by: TransitionId) -> Self {
        Self { by, has_bulk: false, passed: BTreeSet::new(), copied_to: None }
    }

    fn decode(value: &[u8]) -> Result<Self, frame::FrameError> {
        if value.first() == Some(&FORMAT) {
            return frame::decode(value, FORMAT);
        }
        let (taken, copied_to): (Self, _) = frame::decode(value, FORMAT_WITH_CURSOR)?;
        Ok(Self { copied_to: Some(copied_to), ..taken })
    }
}

/// Adds a vnode's progress to a batch.
pub(crate) fn put(batch: &mut Batch, vnode: VnodeId, taken: &TakenIn) {
    let value = match &taken.copied_to {
        Some(cursor) => frame::encode(FORMAT_WITH_CURSOR, &(taken, cursor)),
        None => frame::encode(FORMAT, taken),
    };
    batch.put(Space::Meta, MetaKey::TakeIn(vnode), value);
}

#[derive(Debug, Default)]
pub(crate) struct Incoming {
    vnodes: Mutex<BTreeMap<VnodeId, TakenIn>>,
    /// Vnodes of which nothing was fetched yet. Not on disk: after a restart it is unknown what an earlier
    /// process has fetched.
    untouched: Mutex<BTreeSet<VnodeId>>,
    /// Why vnodes could not be received at the last try.
    failures: Mutex<BTreeMap<VnodeId, String>>,
    /// Whether clients were served while the last vnodes were received.
    pub beside_clients: AtomicBool,
    /// How many nodes receive vnodes, this one included.
    pub receivers: AtomicU32,
    bytes: AtomicU64,
    /// How many vnodes had their bulk when this process started. `bytes` does not count them.
    copied_earlier: AtomicU64,
    /// Two samples of the time and the total bytes received. The rate is measured from the older sample.
    marks: Mutex<Option<[(Instant, u64); 2]>>,
}

impl Incoming {
    pub(crate) async fn load(store: &dyn Store) -> Result<Self, DirectoryError> {
        let incoming = Self::default();
        let limit = ScanLimit { entries: 1_024, bytes: 1 << 20 };
        let mut cursor = store.cursor(Space::Meta, MetaKey::incoming());
        while let Some(entries) = cursor.next_page(limit).await? {
            for (key, value) in &entries {
                if value.first() == Some(&FORMAT_WITHOUT_RECOVERY) {
                    continue;
                }
                if let Some(MetaKey::TakeIn(vnode)) = MetaKey::from_bytes(key) {
                    incoming.set(vnode, TakenIn::decode(value)?);
                }
            }
        }
        incoming.copied_earlier.store(incoming.copied(), Ordering::Relaxed);
        Ok(incoming)
    }

    fn copied(&self) -> u64 {
        self.vnodes.lock().values().filter(|taken| taken.has_bulk).count() as u64
    }

    /// The transition in which this node began to receive a vnode.
    pub(crate) fn begun_by(&self, vnode: VnodeId) -> Option<TransitionId> {
        self.vnodes.lock().get(&vnode).map(|taken| taken.by)
    }

    /// The progress of all vnodes.
    pub(crate) fn all(&self) -> impl Iterator<Item = (VnodeId, TakenIn)> + use<> {
        self.vnodes.lock().clone().into_iter()
    }

    /// Forgets the progress made in other transitions.
    pub(crate) fn keep(&self, by: Option<TransitionId>) {
        let mut vnodes = self.vnodes.lock();
        let before = vnodes.len();
        vnodes.retain(|_, taken| Some(taken.by) == by);
        self.untouched.lock().retain(|vnode| vnodes.contains_key(vnode));
        if vnodes.len() < before || by.is_none() {
            self.failures.lock().clear();
            self.bytes.store(0, Ordering::Relaxed);
            self.copied_earlier.store(0, Ordering::Relaxed);
            *self.marks.lock() = None;
        }
    }

    /// Registers a vnode that will be received and is still empty here.
    pub(crate) fn begin_empty(&self, vnode: VnodeId, taken: TakenIn) {
        self.set(vnode, taken);
        self.untouched.lock().insert(vnode);
    }

    /// Notes that a vnode is being fetched. Returns whether nothing of it was fetched before.
    pub(crate) fn touch(&self, vnode: VnodeId) -> bool {
        self.untouched.lock().remove(&vnode)
    }

    /// Sets the progress of a vnode.
    pub(crate) fn set(&self, vnode: VnodeId, taken: TakenIn) {
        self.vnodes.lock().insert(vnode, taken);
    }

    pub(crate) fn get(&self, vnode: VnodeId, by: TransitionId) -> TakenIn {
        let known = self.vnodes.lock().get(&vnode).filter(|taken| taken.by == by).cloned();
        known.unwrap_or_else(|| TakenIn::new(by))
    }

    /// Notes why a vnode could not be received; `None` if it was.
    pub(crate) fn failed(&self, vnode: VnodeId, why: Option<String>) {
        let mut failures = self.failures.lock();
        match why {
            Some(why) => drop(failures.insert(vnode, why)),
            None => drop(failures.remove(&vnode)),
        }
    }

    /// Why vnodes could not be received, each reason once.
    pub(crate) fn failures(&self) -> BTreeSet<String> {
        let failures = self.failures.lock();
        failures.values().cloned().collect()
    }

    pub(crate) fn moved(&self, bytes: u64) {
        let before = self.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut marks = self.marks.lock();
        marks.get_or_insert([(Instant::now(), before); 2]);
    }

    /// The recent transfer rate, in bytes per second. The driver of a transition calls this every second.
    pub(crate) fn rate(&self) -> u64 {
        let mut marks = self.marks.lock();
        let (Some([first, second]), bytes) = (&mut *marks, self.bytes()) else { return 0 };
        if second.0.elapsed() >= RATE_OF {
            *first = std::mem::replace(second, (Instant::now(), bytes));
        }
        let seconds = first.0.elapsed().as_secs_f64();
        if seconds < 0.1 { 0 } else { (bytes.saturating_sub(first.1) as f64 / seconds) as u64 }
    }

    /// The bytes received in the current transition. The remaining time is computed from them, so the vnodes from before a
    /// restart count with the mean size of the later ones.
    pub(crate) fn bytes_with_earlier_runs(&self) -> u64 {
        let bytes = self.bytes();
        let earlier = self.copied_earlier.load(Ordering::Relaxed);
        let mean = bytes.checked_div(self.copied().saturating_sub(earlier));
        bytes + mean.unwrap_or(bytes) * earlier
    }

    fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_storage::{Durability, MemoryStore, Syncing};
    use starling_types::{Epoch, PartitionId, RecoveryNumber};

    fn id(recovery: u64) -> TransitionId {
        TransitionId { recovery: RecoveryNumber::new(recovery), begun: Epoch::new(14) }
    }

    #[tokio::test]
    async fn the_vnodes_from_before_a_restart_count_as_received_bytes() {
        let store = MemoryStore::new(Durability::Sync);
        let mut batch = Batch::default();
        let copied = TakenIn { has_bulk: true, ..TakenIn::new(id(0)) };
        let table = ReplicationFactor::try_from(3).unwrap();
        let vnode = |number| VnodeId { table, partition: PartitionId::new(number) };
        (0..9).for_each(|number| put(&mut batch, vnode(number), &copied));
        store.commit(batch, Syncing::Always).await.unwrap();
        let incoming = Incoming::load(&store).await.unwrap();
        incoming.moved(100);
        incoming.set(vnode(9), copied);
        assert_eq!(incoming.bytes_with_earlier_runs(), 1_000);
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_follows_the_load() {
        let incoming = Incoming::default();
        for bytes in [9_000, 100, 0, 3_000] {
            for _ in 0..2 * RATE_OF.as_secs() + 1 {
                incoming.moved(bytes);
                tokio::time::advance(Duration::from_secs(1)).await;
                incoming.rate();
            }
            assert_eq!(incoming.rate(), bytes);
        }
    }

    /// After a forced recovery from a node that was behind, a second transition can begin in the same epoch. The data
    /// received in the first one lacks the writes between the two.
    #[tokio::test]
    async fn progress_from_another_recovery_is_discarded() {
        let vnode = VnodeId {
            table: ReplicationFactor::new(3).expect("valid"),
            partition: PartitionId::new(1),
        };
        let store = MemoryStore::new(Durability::Sync);
        let mut batch = Batch::default();
        put(&mut batch, vnode, &TakenIn { has_bulk: true, ..TakenIn::new(id(0)) });
        let older = VnodeId { partition: PartitionId::new(2), ..vnode };
        batch.put(Space::Meta, MetaKey::TakeIn(older), frame::encode(1, &(14_u64, true)));
        store.commit(batch, Syncing::Always).await.expect("a store in memory");
        let incoming = Incoming::load(&store).await.expect("it reads");
        assert!(incoming.get(vnode, id(0)).has_bulk);
        assert!(!incoming.get(vnode, id(1)).has_bulk);
        assert_eq!(incoming.begun_by(older), None, "the old format is ignored");
        incoming.keep(Some(id(1)));
        assert_eq!(incoming.begun_by(vnode), None);
    }
}
