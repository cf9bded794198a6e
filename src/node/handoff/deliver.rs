//! Delivers hints to a target that is back. The hints of one vnode share a message where possible.
//!
//! A hint is removed under the lock of its key, and only if it covers no newer write by then.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::time::Instant;

use crate::handoff::Handoff;
use crate::layout::{Layout, ReplicaSet};
use crate::reach::RecordSource;
use crate::replica::hints::Hint;
use crate::replica::reading::warm;
use crate::replica::{KeptHint, Unchanged};
use starling_peer::messages::{Answer, Carried, Refusal, Request};
use starling_protocol::quorum::ReplicaIndex;
use starling_storage::schema::parse_hint_key;
use starling_types::{NodeId, PurgeNumber};

/// The maximum number of messages in flight.
const CONCURRENT: usize = 64;

/// How many hints one message has at most.
const TOGETHER: usize = 64;

/// Once a message has this many bytes, no further record is added.
const RECORD_BYTES: usize = 256 << 10;

/// The timeout for delivering one message.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The outcome of delivering a hint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Delivery {
    /// The target has the record. The hint is removed, unless it covers a newer write by now.
    Delivered,
    /// This node has no record left to deliver.
    Pointless,
    /// The target did not accept the record.
    Failed,
}

impl Handoff {
    /// Delivers some hints, sorted by target and vnode; false if a delivery failed.
    pub(crate) async fn deliver_piece(self: &Arc<Self>, entries: &[(Bytes, Bytes)]) -> bool {
        let mut chunks: Vec<Vec<(KeptHint, Hint)>> = Vec::new();
        for (key, value) in entries {
            let Some(next) = self.parse_kept(key, value) else { continue };
            match chunks.last_mut() {
                Some(chunk) if goes_along(chunk, &next) => chunk.push(next),
                _ => chunks.push(vec![next]),
            }
        }
        let has_failed = Arc::new(AtomicBool::new(false));
        let deliveries = chunks.into_iter().map(|chunk| {
            let handoff = Arc::clone(self);
            let has_failed = Arc::clone(&has_failed);
            async move {
                if !has_failed.load(Ordering::Relaxed) && !handoff.deliver_chunk(&chunk).await {
                    has_failed.store(true, Ordering::Relaxed);
                }
            }
        });
        // Deliveries under way are completed even if one fails: a hint that is removed on disk has to be
        // removed from the counts too.
        futures_util::stream::iter(deliveries).buffer_unordered(CONCURRENT).collect::<()>().await;
        !has_failed.load(Ordering::Relaxed)
    }

    fn parse_kept(&self, key: &Bytes, value: &Bytes) -> Option<(KeptHint, Hint)> {
        let parsed = KeptHint::parse(key.clone(), value.clone());
        if parsed.is_none() {
            let path = parse_hint_key(key).ok().map(|(_, _, path)| path);
            tracing::error!(key = ?path, "a hint is damaged, and stays until its loss is accepted with `starling cluster repair --accept-loss`");
            self.runtime.metrics.alarm("corrupt-hint");
        }
        parsed
    }

    /// Delivers the hints of one vnode, together if there are several; false if a delivery failed.
    async fn deliver_chunk(self: &Arc<Self>, chunk: &[(KeptHint, Hint)]) -> bool {
        if chunk.len() > 1 {
            warm(&self.replica, chunk.iter().map(|(kept, _)| &kept.place)).await;
        }
        let mut left = chunk;
        let mut most = chunk.len();
        while let Some((kept, hint)) = left.first() {
            most = most.min(left.len());
            if most > 1 {
                match self.deliver_together(&left[..most]).await {
                    Some(delivered) => {
                        self.runtime.metrics.hints_replayed(delivered as u64);
                        left = &left[delivered..];
                    }
                    // Halve the chunk, to isolate the hint that can't be delivered in a batch.
                    None => most /= 2,
                }
                continue;
            }
            match self.deliver_hint(kept, hint).await {
                Delivery::Delivered => self.runtime.metrics.hints_replayed(1),
                Delivery::Pointless => {}
                Delivery::Failed => return false,
            }
            left = &left[1..];
            most = chunk.len();
        }
        true
    }

    /// Delivers several hints in one message, if this node holds their records as a replica. Returns how many of the
    /// first hints were delivered. `None` means that the caller must retry with fewer hints: the target is not the only
    /// receiver, a record can't be read, or the delivery failed.
    pub(crate) async fn deliver_together(
        self: &Arc<Self>,
        chunk: &[(KeptHint, Hint)],
    ) -> Option<usize> {
        let layout = self.layout.get().expect("the layout is set before handoff begins");
        let (first, _) = chunk.first()?;
        let vnode = first.place.vnode;
        let mut records = Vec::with_capacity(chunk.len());
        let mut bytes = 0;
        for (kept, _) in chunk {
            if !is_replica(&layout, kept) {
                return None;
            }
            let carried = self.replica.carried_when_settled(&kept.place).await.ok()??;
            bytes += carried.record.len();
            records.push((kept.place.path.clone(), carried));
            if bytes >= RECORD_BYTES {
                break;
            }
        }
        let sent: Vec<Bytes> = records.iter().map(|(_, c)| c.record.clone()).collect();
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        let peer = layout.peer(first.target.as_ref()?)?;
        let request = Request::Push { vnode, records };
        let deadline = Instant::now() + self.runtime.time_for_records(DELIVERY_TIMEOUT);
        let pushed = self.peers.call_until_stop(&layout.stamp, peer, request, deadline).await;
        // Versions that only the target has are left to anti-entropy.
        let Ok(Answer::Pushed(_)) = pushed else { return None };
        let delivered =
            chunk.iter().zip(sent).map(|((kept, _), sent)| (kept, Unchanged::Own(Some(sent))));
        let delivered: Vec<_> = delivered.collect();
        self.hint_store.remove_all(&delivered).await.then_some(delivered.len())
    }

    async fn deliver_hint(self: &Arc<Self>, kept: &KeptHint, hint: &Hint) -> Delivery {
        let layout = self.layout.get().expect("the layout is set before handoff begins");
        let set = layout.replica_set(&kept.place.path);
        let may_take =
            |replica: &ReplicaIndex| !set.is_here(*replica) && !set.peer(*replica).is_gone();
        let others: Vec<ReplicaIndex> = set.indices().filter(may_take).collect();
        let Some(id) = &kept.target else {
            return self.deliver_to_any(&set, &others, kept, hint).await;
        };
        let mut receivers = receivers_of(&set, &others, id);
        if receivers.is_empty() {
            // The target no longer holds this key. Send the hint to the current replicas. Replicas that a running
            // transition adds are not enough, because an abort would drop their data.
            receivers = others.into_iter().chain(set.local).collect();
            if receivers.iter().all(|replica| replica.0 >= set.n()) {
                return Delivery::Failed;
            }
        }
        self.deliver_to_all(&set, &receivers, kept, hint).await
    }

    /// Delivers a hint without a target to the first current replica that accepts it. The local replica is tried last.
    ///
    /// Replicas that a running transition adds are skipped, because an abort would drop their data. They get the record
    /// from the current replicas later.
    async fn deliver_to_any(
        self: &Arc<Self>,
        set: &ReplicaSet,
        others: &[ReplicaIndex],
        kept: &KeptHint,
        hint: &Hint,
    ) -> Delivery {
        let is_asked = |replica: &ReplicaIndex| replica.0 < set.n() && set.peer(*replica).is_up();
        let mut asked: Vec<_> = others.iter().copied().filter(is_asked).chain(set.local).collect();
        asked.sort_by_cached_key(|replica| set.is_sick(*replica));
        for replica in asked {
            let delivered = self.deliver_to_all(set, &[replica], kept, hint).await;
            if delivered != Delivery::Failed {
                return delivered;
            }
        }
        Delivery::Failed
    }

    /// Delivers a hint to some replicas, and removes it once all of them have it.
    async fn deliver_to_all(
        self: &Arc<Self>,
        set: &ReplicaSet,
        receivers: &[ReplicaIndex],
        kept: &KeptHint,
        hint: &Hint,
    ) -> Delivery {
        let mut unchanged = Unchanged::Hint;
        for replica in receivers {
            let to = (set, *replica);
            let delivered = match &hint.record {
                Some(record) => match self.deliver_kept(to, kept, record).await {
                    Ok(_) if kept.target.is_some() => self.deliver_beside(to, kept).await,
                    delivered => delivered,
                },
                None => self.deliver_own(to, kept).await,
            };
            match delivered {
                Ok(delivered) => unchanged = delivered,
                Err(replayed) => return replayed,
            }
        }
        match self.hint_store.remove(kept, unchanged).await {
            true => Delivery::Delivered,
            false => Delivery::Failed,
        }
    }

    /// Delivers the record that is stored in a hint.
    async fn deliver_kept(
        self: &Arc<Self>,
        to: (&ReplicaSet, ReplicaIndex),
        kept: &KeptHint,
        record: &Bytes,
    ) -> Result<Unchanged, Delivery> {
        let record = Carried { record: record.clone(), purge: PurgeNumber::default() };
        self.deliver(to, kept, RecordSource::Hint, record).await.map(|_| Unchanged::Hint)
    }

    /// Also delivers this node's own record. A hint can stand for two records: the one stored in it, and one that this
    /// node wrote after it became a replica.
    async fn deliver_beside(
        self: &Arc<Self>,
        to: (&ReplicaSet, ReplicaIndex),
        kept: &KeptHint,
    ) -> Result<Unchanged, Delivery> {
        match self.replica.carried_when_settled(&kept.place).await {
            Ok(None) => Ok(Unchanged::Both(None)),
            Ok(Some(_)) => match self.deliver_own(to, kept).await? {
                Unchanged::Own(sent) => Ok(Unchanged::Both(sent)),
                other => Ok(other),
            },
            Err(_) => Err(Delivery::Failed),
        }
    }

    /// Delivers the record that this node holds as a replica.
    async fn deliver_own(
        self: &Arc<Self>,
        to: (&ReplicaSet, ReplicaIndex),
        kept: &KeptHint,
    ) -> Result<Unchanged, Delivery> {
        let source = RecordSource::Replica(kept.place.vnode);
        let taken = match self.replica.carried_when_settled(&kept.place).await {
            Ok(Some(record)) => self.deliver(to, kept, source, record).await?,
            Ok(None) | Err(Refusal::Quarantined) => None,
            Err(_) => return Err(Delivery::Failed),
        };
        if taken.is_none() {
            // Purged, dropped or damaged here: the target gets the record from another replica, if there is one.
            self.hint_store.remove(kept, Unchanged::Own(None)).await;
            return Err(Delivery::Pointless);
        }
        Ok(Unchanged::Own(taken))
    }

    /// Returns the record that the replica took; `None` if it was purged meanwhile.
    async fn deliver(
        &self,
        (set, replica): (&ReplicaSet, ReplicaIndex),
        kept: &KeptHint,
        source: RecordSource,
        record: Carried,
    ) -> Result<Option<Bytes>, Delivery> {
        self.sent_bytes.fetch_add(record.record.len() as u64, Ordering::Relaxed);
        let deadline = Instant::now() + self.runtime.time_for_records(DELIVERY_TIMEOUT);
        let to = (&**set.peer(replica), set.vnode_at(replica));
        let records = vec![(kept.place.path.clone(), record)];
        let taken = self.reach.give(&set.at, to, source, records, deadline).await;
        Ok(taken.map_err(|_| Delivery::Failed)?.pop().map(|(_, taken)| taken.record))
    }
}

/// Whether a hint can share a message with a chunk: all have the same target and vnode, and this node holds all the
/// records as a replica.
fn goes_along(chunk: &[(KeptHint, Hint)], (next, hint): &(KeptHint, Hint)) -> bool {
    let (first, first_hint) = &chunk[0];
    let is_own = first_hint.record.is_none() && hint.record.is_none();
    let is_of_them = first.target == next.target && first.place.vnode == next.place.vnode;
    is_own && is_of_them && chunk.len() < TOGETHER
}

/// The indexes of a hint's target in the key's replica set. Empty if a transition is replacing the target's lost disk.
/// Delivering only to the new disk could lose the write, because an abort drops that disk's data.
fn receivers_of(set: &ReplicaSet, others: &[ReplicaIndex], target: &NodeId) -> Vec<ReplicaIndex> {
    let is_target = |replica: &ReplicaIndex| set.peer(*replica).id == *target;
    let is_lost = |replica: ReplicaIndex| {
        replica.0 < set.n() && is_target(&replica) && set.peer(replica).is_gone()
    };
    if set.indices().any(is_lost) {
        return Vec::new();
    }
    others.iter().copied().filter(is_target).collect()
}

/// Whether a hint's target is a remote replica of the key. False if a transition also makes the target hold the key in
/// a vnode other than the hint's.
fn is_replica(layout: &Layout, kept: &KeptHint) -> bool {
    let set = layout.replica_set(&kept.place.path);
    let is_target = |replica: &ReplicaIndex| Some(&set.peer(*replica).id) == kept.target.as_ref();
    let mut places = set.indices().filter(is_target).peekable();
    places.peek().is_some()
        && places.all(|replica| {
            let is_elsewhere = !set.is_here(replica) && !set.peer(replica).is_gone();
            is_elsewhere && set.vnode_at(replica) == kept.place.vnode
        })
}
