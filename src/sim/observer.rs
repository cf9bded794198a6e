//! Observes the disk writes of all machines.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::Mutex;

use super::history::ValueId;
use super::history::value_id;
use starling_node::record_of_hint;
use starling_protocol::causality::{Context, Dot, Origin, Record, VersionHead};
use starling_protocol::cluster::{ClusterState, StampedState, StateDelta, StateStamp};
use starling_storage::schema::{MetaKey, parse_hint_key, parse_record_key};
use starling_storage::{Batch, BatchEntry, MemoryStore, Space, frame};
use starling_types::{KeyPath, NodeId};

/// A version that reached some disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeenVersion {
    /// `None` for a tombstone.
    pub value: Option<ValueId>,
    /// The expiry, in ms since 1970, or 0 for none.
    pub expires_ms: u64,
    /// The version has an `Idempotency-Key` receipt, and its minter knew every version in the write's context.
    pub is_done_once: bool,
    head: VersionHead,
}

impl SeenVersion {
    /// Whether a read may have shown this version as deleted.
    pub(crate) fn may_be_deleted(&self) -> bool {
        self.value.is_none() || self.expires_ms > 0
    }
}

/// Versions by key and dot.
pub(crate) type SeenVersions = BTreeMap<KeyPath, BTreeMap<Dot, SeenVersion>>;

#[derive(Debug, Default)]
pub(crate) struct Observer {
    state: Mutex<ObserverState>,
}

#[derive(Debug, Default)]
struct ObserverState {
    versions: SeenVersions,
    states: BTreeMap<Bytes, usize>,
    /// The same states, for applying deltas.
    bases: BTreeMap<StateStamp, StampedState>,
    /// The newest persisted cluster state.
    latest: Option<ClusterState>,
    /// The machines that have persisted a cluster state.
    formed: BTreeSet<usize>,
    batches: u64,
    /// Batches that only fsync, or only delete rows of indexes.
    sweep_batches: u64,
    /// Batches by node.
    by_node: BTreeMap<usize, u64>,
    contradictions: Vec<String>,
    /// The purged dots of each key, taken from the contexts of husks. Other records are not used, because their
    /// versions were only seen being queued, and may never have reached the disk.
    purged: BTreeMap<KeyPath, Context>,
    /// The last husk of a key on a node.
    husks: BTreeMap<(usize, KeyPath), Context>,
    /// The contexts of husks that the last stage of a purge has deleted, by key.
    deleted: BTreeMap<KeyPath, Context>,
    risen: Vec<String>,
    /// The number of the batch that first brought each version to each node.
    arrivals: BTreeMap<(usize, Dot), u64>,
    /// The number of the batch that last wrote each hint, by node, target and key.
    hints: BTreeMap<(usize, NodeId, KeyPath), u64>,
    skipped_hints: Vec<String>,
    miscounted_processes: Vec<String>,
}

impl Observer {
    /// Records a batch that was queued on a machine's disk.
    pub(crate) fn saw(&self, node: usize, batch: &Batch) {
        let mut state = self.state.lock();
        state.batches += u64::from(!batch.is_empty());
        let deletes_row =
            |it: &BatchEntry| matches!(it, BatchEntry::Delete { space: Space::Index, .. });
        state.sweep_batches += u64::from(batch.changes().iter().all(deletes_row));
        // Don't count writes to change lists: they record expiries, which continue even in a quiet cluster.
        let is_of_lists = |change: &BatchEntry| {
            matches!(
                change,
                BatchEntry::Put { space: Space::Changes, .. }
                    | BatchEntry::Delete { space: Space::Changes, .. }
            )
        };
        *state.by_node.entry(node).or_default() +=
            u64::from(!batch.changes().iter().all(is_of_lists));
        let is_quarantine = batch
            .changes()
            .iter()
            .any(|change| matches!(change, BatchEntry::Put { space: Space::Quarantine, .. }));
        for change in batch.changes() {
            match change {
                BatchEntry::Put { space: Space::Records, key, value } => {
                    state.record(node, key, value)
                }
                BatchEntry::Delete { space: Space::Records, key } if !is_quarantine => {
                    state.delete(node, key);
                }
                BatchEntry::Put { space: Space::Hints, key, value } => state.hint(node, key, value),
                BatchEntry::Put { space: Space::Meta, key, value }
                    if *key == MetaKey::ClusterState.to_bytes() =>
                {
                    state.formed.insert(node);
                    state.persisted(node, value);
                }
                BatchEntry::Put { space: Space::Meta, key, value }
                    if *key == MetaKey::StateDelta.to_bytes() =>
                {
                    state.persisted_delta(node, value);
                }
                _ => {}
            }
        }
    }

    /// Every version that ever reached a disk.
    pub(crate) fn versions(&self) -> SeenVersions {
        self.state.lock().versions.clone()
    }

    /// Every persisted cluster state, each with one node that persisted it.
    pub(crate) fn states(&self) -> Vec<(Bytes, usize)> {
        self.state.lock().states.iter().map(|(state, node)| (state.clone(), *node)).collect()
    }

    /// The latest state that was persisted anywhere.
    pub(crate) fn latest_state(&self) -> Option<ClusterState> {
        self.state.lock().latest.clone()
    }

    /// Forgets the cluster states that a rollback of all disks to these snapshots undoes.
    pub(crate) fn roll_back(&self, snapshots: &[MemoryStore]) {
        let state = &mut *self.state.lock();
        (state.states, state.latest) = <_>::default();
        for (node, disk) in snapshots.iter().enumerate() {
            for (key, value) in disk.entries(Space::Meta) {
                match MetaKey::from_bytes(&key) {
                    Some(MetaKey::ClusterState) => state.persisted(node, &value),
                    Some(MetaKey::StateDelta) => state.persisted_delta(node, &value),
                    _ => {}
                }
            }
        }
    }

    /// How many machines have persisted a cluster state.
    pub(crate) fn formed(&self) -> usize {
        self.state.lock().formed.len()
    }

    /// Counts the batches of all machines that a sweep of indexes may have written.
    pub(crate) fn sweep_batches(&self) -> u64 {
        self.state.lock().sweep_batches
    }

    /// Counts the batches queued on a machine's disk, except empty ones and updates of change lists.
    pub(crate) fn batches_of(&self, node: usize) -> u64 {
        self.state.lock().by_node.get(&node).copied().unwrap_or_default()
    }

    /// The purged dots, by key.
    pub(crate) fn purged(&self) -> BTreeMap<KeyPath, Context> {
        self.state.lock().purged.clone()
    }

    /// Values that reached a disk after they had been purged.
    pub(crate) fn risen(&self) -> Vec<String> {
        self.state.lock().risen.clone()
    }

    /// Checks a node's claim that it has stored a hint for a replica that missed a write.
    pub(crate) fn untaken(&self, node: usize, target: &NodeId, path: &KeyPath, dot: Dot) {
        let mut state = self.state.lock();
        let arrival = state.arrivals.get(&(node, dot)).copied();
        let hint = state.hints.get(&(node, target.clone(), path.clone())).copied();
        if arrival > hint {
            let text = format!("node-{} keeps no hint of {path:?} {dot} for {target}", node + 1);
            state.skipped_hints.push(text);
        }
    }

    /// Hints that a node claimed to have stored, but had not.
    pub(crate) fn skipped_hints(&self) -> Vec<String> {
        self.state.lock().skipped_hints.clone()
    }

    /// Records that two processes were allowed to run on the same data directory, or that a lone process was stopped as
    /// a duplicate.
    pub(crate) fn miscounted(&self, text: String) {
        self.state.lock().miscounted_processes.push(text);
    }

    /// The reports from [`Self::miscounted`].
    pub(crate) fn miscounted_processes(&self) -> Vec<String> {
        self.state.lock().miscounted_processes.clone()
    }

    /// Reports of dots that were seen with two different values.
    pub(crate) fn contradictions(&self) -> Vec<String> {
        self.state.lock().contradictions.clone()
    }
}

impl ObserverState {
    fn persisted(&mut self, node: usize, value: &Bytes) {
        if self.states.insert(value.clone(), node).is_some() {
            return;
        }
        let state: ClusterState =
            frame::decode(value, u8::MAX).expect("nodes persist whole states");
        self.bases.insert(state.stamp(), StampedState::new(state.clone()));
        let version = |state: &ClusterState| (state.recovery, state.epoch);
        if self.latest.as_ref().is_none_or(|latest| version(latest) < version(&state)) {
            self.latest = Some(state);
        }
    }

    fn persisted_delta(&mut self, node: usize, value: &Bytes) {
        let delta: StateDelta = frame::decode(value, u8::MAX).expect("nodes persist whole deltas");
        let base = self.bases.get(&delta.base).expect("a delta follows a state that was persisted");
        let result = delta.apply(base).expect("a delta fits its base");
        self.persisted(node, &frame::encode(0, &*result.state));
    }

    fn hint(&mut self, node: usize, key: &Bytes, value: &Bytes) {
        let (target, _, path) = parse_hint_key(key).expect("nodes write keys of the schema");
        if let Some(record) = record_of_hint(value) {
            // Record the hint's versions too. If this node's next write replaces them, they may never appear in a
            // stored record.
            self.versions_of(&path, &whole(&record));
        }
        if let Some(target) = target {
            self.hints.insert((node, target, path), self.batches);
        }
    }

    /// Records the deletion of a husk.
    fn delete(&mut self, node: usize, key: &Bytes) {
        let (_, path) = parse_record_key(key).expect("nodes write keys of the schema");
        if let Some(context) = self.husks.remove(&(node, path.clone())) {
            self.deleted.entry(path).or_default().join(&context);
        }
    }

    fn record(&mut self, node: usize, key: &Bytes, value: &Bytes) {
        let (_, path) = parse_record_key(key).expect("nodes write keys of the schema");
        let record = whole(value);
        if record.is_husk() {
            self.purged.entry(path.clone()).or_default().join(record.context());
            self.husks.insert((node, path.clone()), record.context().clone());
        }
        let deleted = self.deleted.get(&path);
        for version in record.versions().iter().filter(|version| !version.is_tombstone()) {
            if deleted.is_some_and(|deleted| deleted.contains(version.dot())) {
                let dot = version.dot();
                self.risen.push(format!("{path:?}: {dot} came back to node-{}", node + 1));
            }
        }
        for dot in record.dots() {
            self.arrivals.entry((node, dot)).or_insert(self.batches);
        }
        self.versions_of(&path, &record);
    }

    fn versions_of(&mut self, path: &KeyPath, record: &Record) {
        let known = self.versions.entry(path.clone()).or_default();
        for version in record.versions() {
            let value = value_id(version);
            let head = version.head();
            let is_named = !record.receipts().within(&[head.dot].into_iter().collect()).is_empty();
            let is_done_once = is_named && (head.origin == Origin::Plain || head.knew_replaced);
            let seen = SeenVersion { value, expires_ms: head.expires_ms, is_done_once, head };
            let first = known.entry(version.dot()).or_insert(seen);
            // An expired value may give up its bytes. Another site may send it in that form first.
            if first.head.is_freed_form_of(head) {
                *first = seen;
            }
            let first = *first;
            if head.is_freed_form_of(first.head) {
                continue;
            }
            // Ignore `is_done_once`, which can change: a record forgets its oldest `Idempotency-Key` receipts.
            if first != (SeenVersion { is_done_once: first.is_done_once, ..seen }) {
                let dot = version.dot();
                self.contradictions
                    .push(format!("{path:?}: {dot} identifies both {first:?} and {seen:?}"));
            }
        }
    }
}

fn whole(stored: &Bytes) -> Record {
    Record::from_stored_bytes(stored.clone()).expect("nodes write whole records")
}
