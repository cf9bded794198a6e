//! One round: lists the changes after a position, fetches the replicas' state of those keys, and reads the keys that
//! are new to a reader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::lists::Asking;
use crate::coordinator::ChangedRecord;
use crate::operation::{KeyChange, OperationError};
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::ChangesAsk;
use starling_protocol::causality::{Summary, decode_summary};
use starling_protocol::changes::{
    Expiries, FeedOrigin, FeedRound, HeldKey, KeyRead, KeyState, RoundKey, Stamps,
};
use starling_protocol::quorum::{Places, ReplicaIndex};
use starling_types::Key;

/// A round stops reading keys once their records total this many bytes.
const VALUE_BYTES: usize = 2 << 20;

/// The timeout of a second read, which includes a replica that the first read missed.
const SECOND_READ: Duration = Duration::from_millis(400);

/// The combined requests of a round's readers.
pub(super) struct RoundPlan {
    /// Where to start in each node's change list: the position of the reader that is furthest behind.
    pub after: Stamps,
    /// The prefixes that the readers follow.
    pub prefixes: BTreeSet<Bytes>,
    /// How many keys are read at most.
    pub most_keys: usize,
    /// Whether any reader needs the values' bodies.
    pub with_values: bool,
}

impl RoundPlan {
    pub(super) fn common_prefix(&self) -> Bytes {
        let (Some(first), Some(last)) = (self.prefixes.first(), self.prefixes.last()) else {
            return Bytes::new();
        };
        first.slice(..first.iter().zip(last.iter()).take_while(|(one, other)| one == other).count())
    }

    fn is_followed(&self, key: &Key) -> bool {
        self.prefixes.iter().any(|prefix| key.as_bytes().starts_with(prefix))
    }
}

pub(super) struct FinishedRound {
    pub origin: FeedOrigin,
    pub round: FeedRound,
    /// The result for each key that was read.
    pub reads: BTreeMap<Key, Result<Arc<KeyChange>, OperationError>>,
    /// The value of the hub's `news` counter when the round began. If the counter has risen since, another round may
    /// find more changes.
    pub news: u64,
    /// Whether every live node has sent its change list.
    pub has_all_lists: bool,
    /// Keeps the memory for the values reserved.
    _records: Vec<ChangedRecord>,
}

impl Asking<'_> {
    pub(super) async fn round(
        &self,
        plan: &RoundPlan,
        origin: FeedOrigin,
        news: u64,
    ) -> FinishedRound {
        // Fetch many change list entries even for a small page, because most may be filtered out.
        let most =
            plan.most_keys.max(self.changes.runtime.instruments.list_steps().least_records) as u32;
        let bucket = self.bucket;
        let prefix = plan.common_prefix();
        let list = |disk| {
            if self.has(PlantedBug::NewNodeReadFromNow) && !plan.after.0.contains_key(&disk) {
                return ChangesAsk::Begin(bucket.clone());
            }
            let after = plan.after.of(disk);
            ChangesAsk::List { bucket: bucket.clone(), after, prefix: prefix.clone(), most }
        };
        let mut round = self.round_of(self.lists(list).await);
        let lists = round.coverage().lists;
        let has_all_lists = self.nodes().all(|(disk, _)| lists.contains_key(&disk));
        let mut keys = BTreeMap::new();
        for entry in lists.values().flat_map(|list| &list.entries) {
            if !keys.contains_key(&entry.key) && plan.is_followed(&entry.key) {
                keys.insert(entry.key.clone(), self.round_key(&entry.key));
            }
        }
        self.look(&mut keys, |disk| lists.contains_key(&disk)).await;
        self.spoil(&mut keys);
        round.keys = keys;
        let mut reads = BTreeMap::new();
        let mut records = Vec::new();
        let chosen = to_read(&round, plan);
        self.changes.runtime.metrics.changed_keys_read(chosen.len() as u64);
        for (key, read) in self.read(&mut round.keys, chosen).await {
            let change = match read {
                Ok(read) => {
                    let coordinator = &self.changes.coordinator;
                    let change = coordinator.change_of(self.layout, self.path(&key), &read).await;
                    records.push(read);
                    Ok(Arc::new(change))
                }
                Err(error) => Err(error),
            };
            reads.insert(key, change);
        }
        FinishedRound { origin, round, reads, news, has_all_lists, _records: records }
    }

    /// Reads changed keys at quorum. `listers` maps each key to the replicas that reported its change. If the result
    /// lacks data from any of those replicas, a second read includes the replicas that were missed.
    async fn read(
        &self,
        keys: &mut BTreeMap<Key, RoundKey>,
        listers: BTreeMap<Key, Places>,
    ) -> BTreeMap<Key, Result<ChangedRecord, OperationError>> {
        let coordinator = &self.changes.coordinator;
        let only = |bug, listers: &Places| if self.has(bug) { *listers } else { Places::default() };
        let first = listers
            .iter()
            .map(|(key, it)| (self.path(key), only(PlantedBug::ListersRecordTold, it)));
        let first: Vec<_> = first.collect();
        let found = coordinator.read_changed(self.layout, &self.terms, &first).await;
        let mut reads = BTreeMap::new();
        let mut second = Vec::new();
        for ((key, listers), read) in listers.into_iter().zip(found) {
            let round_key = keys.get_mut(&key).expect("it was listed");
            let lacked = note_read(round_key, &read, only(PlantedBug::ListerNotRead, &listers))
                .among(listers);
            second.extend((lacked.count() > 0).then(|| (self.path(&key), lacked)));
            reads.insert(key, read);
        }
        let deadline = self.terms.deadline.min(Instant::now() + SECOND_READ);
        let terms = CallOptions { deadline, ..self.terms.clone() };
        let found = coordinator.read_changed(self.layout, &terms, &second).await;
        for ((path, included), read) in second.into_iter().zip(found) {
            let round_key = keys.get_mut(&path.key).expect("it was listed");
            if let Err(error) = &read {
                round_key.is_obstructed = is_obstruction(error);
                continue;
            }
            note_read(round_key, &read, included);
            reads.insert(path.key, read);
        }
        reads
    }
}

/// Chooses the keys to read: those whose state some reader has not seen. Maps each to the replicas that reported its
/// change. The first such key in each node's change list is exempt from the size limits, so that readers advance in
/// every list.
fn to_read(round: &FeedRound, plan: &RoundPlan) -> BTreeMap<Key, Places> {
    let mut chosen = BTreeMap::<Key, Places>::new();
    let mut served = BTreeSet::new();
    let mut bytes = 0;
    for (disk, entry) in round.entries(&plan.after) {
        let Some(key) = round.keys.get(&entry.key) else { continue };
        let Some(place) = key.place_of(disk, entry) else { continue };
        let held = key.replicas[place].held.as_ref();
        let Some(held) = held.filter(|held| !key.is_known(held.state, &plan.after)) else {
            continue;
        };
        let has_room =
            served.insert(disk) || (chosen.len() < plan.most_keys && bytes < VALUE_BYTES);
        if !chosen.contains_key(&entry.key) {
            if !has_room {
                continue;
            }
            bytes += held.bytes as usize;
        }
        chosen.entry(entry.key.clone()).or_default().insert(ReplicaIndex(place as u8));
    }
    chosen
}

/// Stores the result of a read in `key`. `included` has the replicas that the read is known to have queried. Returns
/// the replicas that have data which the result lacks.
fn note_read(
    key: &mut RoundKey,
    read: &Result<ChangedRecord, OperationError>,
    included: Places,
) -> Places {
    let mut lacked = Places::default();
    let Ok(ChangedRecord { record, time_ms, .. }) = read else {
        key.read = KeyRead::Failed;
        key.is_obstructed = read.as_ref().is_err_and(is_obstruction);
        return lacked;
    };
    let summary = Summary::from(record);
    let expiries = Expiries::of(record, *time_ms);
    let state = KeyState { digest: summary.digest(), expired_ms: expiries.expired_ms };
    key.read = KeyRead::Shows(state);
    for (place, replica) in key.replicas.iter_mut().enumerate() {
        let (place, Some(held)) = (ReplicaIndex(place as u8), &replica.held) else { continue };
        let has_record =
            included.has(place) || held.state.digest == state.digest || covers(&summary, held);
        if !has_record {
            lacked.insert(place);
        }
        let shows_expired =
            expiries.next_ms.is_some_and(|date_ms| date_ms <= held.state.expired_ms);
        replica.is_in_read = has_record;
        replica.has_later_mark = shows_expired;
    }
    lacked
}

fn is_obstruction(error: &OperationError) -> bool {
    matches!(error, OperationError::Damaged(_)) || error.has_met_full_disk()
}

/// Whether a record covers everything that a replica holds.
fn covers(record: &Summary, held: &HeldKey) -> bool {
    let Some(heads) = &held.heads else { return true };
    decode_summary(heads).is_ok_and(|theirs| !record.clone().merge(&theirs).changed)
}
