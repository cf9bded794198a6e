//! Hinted handoff: a write that a replica missed is kept for it, and delivered when the replica is back (Dynamo,
//! section 4.6; correctness, section 4).
//!
//! ```text
//! kept by                     contents                remarks
//! a replica                   (target, key)           the replica delivers its own current record
//! a fallback                  (target, key), record   counts towards the level; never dropped for age or space
//! the coordinator, if the     (any, key), record      like a fallback's hint; kept until one replica has the record
//! level is `any` and no
//! replica is up
//! ```
//!
//! A hint is written and removed under the lock of its key, so that delivering an older write does
//! not remove the hint for a newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::{OwnedRwLockReadGuard, RwLock};

use crate::disk::Disk;
use crate::layout::{CurrentLayout, Place, ReplicaSet};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::view::HintsView;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{Dot, Record};
use starling_storage::schema::{hint_key, hints_for_vnode, parse_hint_key};
use starling_storage::{Batch, EngineError, KeyRange, ReadError, ScanLimit, Space, frame};
use starling_types::{KeyPath, NodeId, PurgeNumber, ReplicationFactor, VnodeId};

/// The format of a [`Hint`] alone.
const HINT_FORMAT: u8 = 1;

/// The format of a [`Hint`] with its [`HintOrigin`].
const ORIGIN_FORMAT: u8 = 2;

/// How many hints are read at once.
pub(crate) const PAGE: ScanLimit = ScanLimit { entries: 512, bytes: 4 << 20 };

/// The target of a hint: one replica, or `None` for any replica of the key.
pub(crate) type Target = Option<NodeId>;

/// A hint as it is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hint {
    /// `None`: this node holds the record itself, as a replica.
    pub record: Option<Bytes>,
    /// The hint counted towards the consistency level of a client's write.
    pub is_counted: bool,
    /// The hint's date, in this node's `LocalTime`.
    pub since_ms: u64,
}

/// The place of a hint's record among drops and purges. After a damaged file, it shows that a hint is back which was
/// removed before one of those (correctness, section 4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HintOrigin {
    /// The number of the last drop that had finished when the hint was stored.
    pub drop: u64,
    /// The store's sequence number just before the hint was stored.
    pub sequence: u64,
}

/// Statistics of one target's hints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct HintFigures {
    count: u64,
    bytes: u64,
    oldest_ms: u64,
}

pub(crate) struct Hints {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    kept: Mutex<BTreeMap<Target, HintFigures>>,
    /// A batch with a hint has failed, so the hints have to be counted again.
    is_in_doubt: AtomicBool,
    /// For each vnode, the highest purge number under which this process has sent hinted records to peers.
    sent_under: Mutex<BTreeMap<VnodeId, PurgeNumber>>,
    /// Read-locked while a hint is written. Write-locked to wait until none is being written.
    pub writing: Arc<RwLock<()>>,
}

/// The hints in a write's batch. Keep this value until the batch's outcome is known: it blocks recounts, which would
/// miss uncommitted hints.
#[derive(Debug, Default)]
pub(crate) struct HintsOfBatch {
    pub batch: Batch,
    writing: Option<OwnedRwLockReadGuard<()>>,
}

impl Hints {
    /// Counts the stored hints.
    pub(crate) async fn load(
        runtime: &Arc<Runtime>,
        layout: &Arc<CurrentLayout>,
        disk: &Arc<Disk>,
    ) -> Result<Self, ReadError> {
        let hints = Self {
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
            kept: Mutex::default(),
            is_in_doubt: AtomicBool::default(),
            sent_under: Mutex::default(),
            writing: Arc::default(),
        };
        hints.count_all().await?;
        Ok(hints)
    }

    /// Recounts the stored hints if a recount was requested. After a failure, the request stays pending.
    pub(crate) async fn count_if_in_doubt(&self) -> Result<(), ReadError> {
        match self.is_in_doubt.swap(false, Ordering::Relaxed) {
            true => self.count_all().await.inspect_err(|_| self.doubt()),
            false => Ok(()),
        }
    }

    /// Counts the stored hints again.
    pub(crate) async fn count_all(&self) -> Result<(), ReadError> {
        let _alone = self.writing.write().await;
        let mut counted = BTreeMap::new();
        let mut cursor = self.disk.store.cursor(Space::Hints, KeyRange::all());
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for (key, value) in &entries {
                if let (Ok((target, ..)), Ok(hint)) = (parse_hint_key(key), Hint::decode(value)) {
                    let bytes = (key.len() + value.len()) as u64;
                    add(&mut counted, &target, bytes, hint.since_ms);
                }
            }
        }
        *self.kept.lock() = counted;
        Ok(())
    }

    /// Requests a recount, because a batch that may have contained a hint has failed.
    pub(crate) fn doubt(&self) {
        self.is_in_doubt.store(true, Ordering::Relaxed);
    }

    /// Notes that a hinted record is about to be sent to others under a purge number.
    pub(crate) fn note_sent(&self, vnode: VnodeId, number: PurgeNumber) {
        let mut sent_under = self.sent_under.lock();
        let last = sent_under.entry(vnode).or_default();
        *last = number.max(*last);
    }

    /// The highest purge number that [`Self::note_sent`] has noted for a vnode.
    pub(crate) fn sent_under(&self, vnode: VnodeId) -> PurgeNumber {
        let sent_under = self.sent_under.lock();
        sent_under.get(&vnode).copied().unwrap_or_default()
    }

    /// Whether there are hints for a node, according to the in-memory counts.
    pub(crate) fn has_for(&self, node: &NodeId) -> bool {
        self.kept.lock().get(&Some(node.clone())).is_some_and(|kept| kept.count > 0)
    }

    /// Bytes of all hints.
    pub(crate) fn bytes(&self) -> u64 {
        self.kept.lock().values().map(|kept| kept.bytes).sum()
    }

    /// The targets that have hints, according to the in-memory counts.
    pub(crate) fn targets(&self) -> Vec<Target> {
        self.kept.lock().iter().filter(|(_, kept)| kept.count > 0).map(|(t, _)| t.clone()).collect()
    }

    pub(crate) fn add(&self, target: &Target, bytes: u64, since_ms: u64) {
        add(&mut self.kept.lock(), target, bytes, since_ms);
    }

    pub(crate) fn remove(&self, target: &Target, bytes: u64) {
        let mut all = self.kept.lock();
        let Some(kept) = all.get_mut(target) else { return };
        kept.count = kept.count.saturating_sub(1);
        kept.bytes = kept.bytes.saturating_sub(bytes);
        if kept.count == 0 {
            all.remove(target);
        }
    }
}

fn add(kept: &mut BTreeMap<Target, HintFigures>, target: &Target, bytes: u64, since_ms: u64) {
    let kept = kept.entry(target.clone()).or_default();
    kept.oldest_ms = if kept.count == 0 { since_ms } else { kept.oldest_ms.min(since_ms) };
    kept.count += 1;
    kept.bytes += bytes;
}

/// The record in a stored hint, if it has one; for simulations.
#[cfg(any(test, feature = "sim"))]
pub fn record_of_hint(value: &[u8]) -> Option<Bytes> {
    Hint::decode(value).ok()?.record
}

impl Hint {
    pub fn decode(value: &[u8]) -> Result<Self, frame::FrameError> {
        Ok(Self::decode_with_origin(value)?.0)
    }

    pub fn encode(&self) -> Bytes {
        frame::encode(HINT_FORMAT, self)
    }

    pub(crate) fn decode_with_origin(
        value: &[u8],
    ) -> Result<(Self, Option<HintOrigin>), frame::FrameError> {
        if value.first() == Some(&HINT_FORMAT) {
            return Ok((frame::decode(value, HINT_FORMAT)?, None));
        }
        let (hint, origin) = frame::decode(value, ORIGIN_FORMAT)?;
        Ok((hint, Some(origin)))
    }

    pub(crate) fn encode_with_origin(&self, origin: Option<HintOrigin>) -> Bytes {
        origin.map_or_else(|| self.encode(), |it| frame::encode(ORIGIN_FORMAT, &(self, it)))
    }
}

/// Whether a stored hint is damaged. A newer release's format is not damage.
pub(super) fn is_damaged(key: &[u8], value: &[u8]) -> bool {
    use frame::FrameError::{Checksum, Malformed};
    parse_hint_key(key).is_err() || matches!(Hint::decode(value), Err(Checksum | Malformed))
}

impl Hints {
    /// Prefetches the hints that [`Self::add_for_absent`] reads for these keys and replicas.
    pub(super) async fn warm(&self, absent: &[(Place, Vec<NodeId>)]) {
        let mut keys = Vec::with_capacity(absent.len());
        for (place, targets) in absent {
            keys.extend(targets.iter().map(|it| hint_key(Some(it), place.vnode, &place.path)));
        }
        self.disk.store.warm(Space::Hints, keys).await;
    }

    /// Adds hints for replicas that are known to be unavailable for a write. Needs the key's lock.
    pub(super) async fn add_for_absent(
        &self,
        hints: &mut HintsOfBatch,
        place: &Place,
        absent: &[NodeId],
    ) {
        if absent.is_empty() || self.runtime.instruments.has(PlantedBug::SkippedHint) {
            return;
        }
        // Lock only once. A second read lock could deadlock behind a recount that waits for the first.
        if hints.writing.is_none() {
            hints.writing = Some(Arc::clone(&self.writing).read_owned().await);
        }
        let batch = &mut hints.batch;
        for (i, target) in absent.iter().enumerate() {
            // A node that replaces itself is listed twice, with its old and its new incarnation.
            if absent[..i].contains(target) {
                continue;
            }
            let key = hint_key(Some(target), place.vnode, &place.path);
            let since_ms = self.runtime.time().now_ms();
            let hint = Hint { record: None, is_counted: false, since_ms };
            let value = hint.encode();
            let bytes = (key.len() + value.len()) as u64;
            let there = self.disk.store.get(Space::Hints, key.clone()).await;
            match there.map(|there| there.map(|there| (Hint::decode(&there), there))) {
                // Keep the existing hint: its record counted towards a consistency level. Delivering that hint also
                // sends this node's own record, which has the new write.
                Ok(Some((Ok(Hint { record: Some(_), .. }), there))) => {
                    batch.put(Space::Hints, key, there);
                    continue;
                }
                Ok(Some((Ok(_), _))) => {}
                // Don't overwrite an unreadable hint: it may have counted towards a consistency level.
                Ok(Some((Err(_), _))) | Err(_) => {
                    self.drop_hint(target);
                    continue;
                }
                Ok(None) if self.bytes() + bytes > self.runtime.settings.hints.max_bytes => {
                    self.drop_hint(target);
                    continue;
                }
                Ok(None) => self.add(&Some(target.clone()), bytes, since_ms),
            }
            batch.put(Space::Hints, key, value);
        }
    }

    /// Tells the simulator that replicas missed a write and get hints for it.
    pub(crate) fn note_untaken(&self, targets: &[NodeId], path: &KeyPath, dot: Dot) {
        for target in targets {
            self.runtime.instruments.untaken(target, path, dot);
        }
    }

    /// Counts a dropped hint, and schedules anti-entropy with its target.
    pub(crate) fn drop_hint(&self, target: &NodeId) {
        self.runtime.metrics.hint_dropped();
        self.runtime.due.compare(Some(target));
    }

    pub(super) async fn kept_record(
        &self,
        set: &ReplicaSet,
        path: &KeyPath,
    ) -> Result<Record, Refusal> {
        let targets = set.peers.iter().map(|peer| Some(peer.id.clone())).chain([None]);
        let mut merged = Record::absent();
        for target in targets {
            let key = hint_key(target.as_ref(), set.vnode, path);
            let stored = self.disk.store.get(Space::Hints, key).await;
            let Some(value) = stored.map_err(|_| Refusal::StoreFailed)? else { continue };
            let hint = Hint::decode(&value).map_err(|_| Refusal::StoreFailed)?;
            let record = hint.record.map(Record::from_stored_bytes).transpose();
            let record = record.map_err(|_| Refusal::StoreFailed)?.unwrap_or_default();
            let _ = merged.merge(&record);
        }
        Ok(merged)
    }

    /// How many hints are kept here for a key's replica.
    pub(crate) async fn hints_of_key(
        &self,
        target: &NodeId,
        vnode: VnodeId,
        path: &KeyPath,
    ) -> u64 {
        let key = hint_key(Some(target), vnode, path);
        u64::from(matches!(self.disk.store.get(Space::Hints, key).await, Ok(Some(_))))
    }

    /// Whether any hint is on disk. Returns true if the read fails.
    pub(crate) async fn keeps_hints(&self) -> bool {
        let found = self.disk.store.scan(Space::Hints, KeyRange::all(), ScanLimit::ONE).await;
        found.map_or(true, |page| !page.entries.is_empty())
    }

    /// The origin of a hint that is stored now. Needs the key's lock and `writing`.
    pub(super) fn origin(&self) -> HintOrigin {
        let drop = self.layout.of_state(|state| state.features.drops().finished());
        HintOrigin { drop: drop.unwrap_or_default(), sequence: self.disk.store.last_sequence() }
    }

    /// Whether no hint is kept here for any key of a partition.
    pub(crate) async fn has_no_hints(&self, vnode: VnodeId) -> Result<bool, ReadError> {
        // Wait until the hints that are being written are on disk. Later ones get this sequence number or a higher one.
        let alone = self.writing.write().await;
        let now = self.origin();
        drop(alone);
        if self.keeps_hints().await && self.has_some_hint(vnode).await? {
            return Ok(false);
        }
        // Fsync, so that removed hints can't reappear after a power cut. The fsync must follow the scan, to cover every
        // removal that the scan saw.
        let synced = self.disk.directory().note_hintless(vnode.partition, now.sequence).await;
        synced.inspect_err(|_| self.disk.check()).map_err(|error| ReadError::Io {
            space: Space::Hints,
            cause: EngineError::new(&error),
        })?;
        Ok(true)
    }

    /// Whether the disk has a hint for any key of a partition.
    async fn has_some_hint(&self, vnode: VnodeId) -> Result<bool, ReadError> {
        // Don't rely on the counts alone: they may lack a hint that was just written.
        let layout = self.layout.get().expect("a node with hints has a layout");
        let named = layout.peers.iter().map(|peer| Some(peer.id.clone()));
        let targets: BTreeSet<Target> = named.chain(self.targets()).chain([None]).collect();
        for target in targets {
            // Check every replication factor: the bucket's n may have changed since the hint was stored.
            for table in ReplicationFactor::all() {
                let range = hints_for_vnode(target.as_ref(), VnodeId { table, ..vnode });
                if !self
                    .disk
                    .store
                    .scan(Space::Hints, range, ScanLimit::ONE)
                    .await?
                    .entries
                    .is_empty()
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Statistics for operators.
    pub(crate) fn hints_view(&self) -> Vec<HintsView> {
        let time = self.runtime.time();
        let view = |(target, kept): (&Target, &HintFigures)| HintsView {
            target: target.as_ref().map_or_else(|| "any".into(), |node| node.to_string()),
            count: kept.count,
            bytes: kept.bytes,
            oldest_seconds: time.age_ms(kept.oldest_ms) / 1_000,
        };
        self.kept.lock().iter().map(view).collect()
    }
}
