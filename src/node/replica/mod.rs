//! This node's own records, with their indexes and hints: `reading` reads them, `change` changes them.

pub(crate) mod bulk;
mod census;
mod change;
mod damaged;
mod disposal;
mod dropped;
pub(crate) mod edit;
pub(crate) mod feed;
mod hint_store;
pub(crate) mod hints;
mod holdings;
pub(crate) mod holds;
pub(crate) mod index;
mod listing;
pub(crate) mod locks;
pub(crate) mod merge;
mod overtaken;
mod pass;
mod past_roots;
pub(crate) mod quarantine;
pub(crate) mod reading;
pub(crate) mod refilled;
pub(crate) mod sending;
mod set_aside;
pub(crate) mod sizes;
mod staged;
pub(crate) mod tree_entry;
pub(crate) mod trees;
pub(crate) mod turns;
pub(crate) mod uncompared;
mod vnode_walk;
pub(crate) mod vnodes;

pub(crate) use disposal::{Disposal, former_of_this};
#[cfg(any(test, feature = "sim"))]
pub(crate) use disposal::{is_left_over, is_to_be_dropped};
pub(crate) use hint_store::{HintStore, KeptHint, Unchanged};
pub(crate) use quarantine::LostRecord;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::layout::{CurrentLayout, Layout, Place};
use crate::replica::feed::Feeds;
use crate::replica::feed::waiters::KeyWaiters;
use crate::replica::hints::Hints;
use crate::replica::index::Indexes;
use crate::replica::locks::{KeyGuard, KeyLocks};
use crate::replica::past_roots::PastRoots;
use crate::replica::quarantine::Quarantine;
use crate::replica::sending::Sending;
use crate::replica::sizes::Sizes;
use crate::replica::trees::Trees;
use crate::replica::turns::Turns;
use crate::replica::uncompared::Uncompared;
use crate::replica::vnodes::{Retirement, Vnodes};
use crate::runtime::Runtime;
use crate::runtime::due::RefillDue;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Refusal;
use starling_protocol::causality::{Context, Record};
use starling_protocol::cluster::{StampedState, StateStamp};
use starling_storage::{Batch, CommitError, KeyRange, ReadError, ScanLimit, Space, Syncing};
use starling_types::VnodeId;

/// This node's own records, with their indexes and hints.
pub(crate) struct Replica {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    pub vnodes: Vnodes,
    pub trees: Trees,
    /// Keys whose record was damaged.
    pub quarantine: Quarantine,
    /// Hints for other nodes.
    pub hints: Hints,
    /// The lists of changes.
    pub feeds: Feeds,
    /// The indexes that buckets declare.
    pub indexes: Indexes,
    /// The sizes of buckets with quotas.
    pub sizes: Sizes,
    key_waiters: KeyWaiters,
    pub holds: holds::Holds,
    pub sending: Sending,
    /// Orders the writes that have no context.
    pub turns: Turns,
    pub locks: KeyLocks,
    waiting_merges: merge::WaitingMerges,
    most_expired: census::MostExpired,
    pub past_roots: PastRoots,
    pub uncompared: Arc<Uncompared>,
    /// An actor was retired in memory only, so this run must not be recorded as a clean shutdown.
    pub is_tainted: AtomicBool,
    last_drop: AtomicU64,
    /// The state of the last [`Self::register_buckets`].
    registered: Mutex<Option<StampedState>>,
}

impl Replica {
    /// Loads the vnodes, the quarantine and the counts of hints. The trees are loaded later.
    pub(crate) async fn open(
        runtime: &Arc<Runtime>,
        layout: &Arc<CurrentLayout>,
        disk: &Arc<Disk>,
    ) -> Result<Self, DirectoryError> {
        let directory = disk.directory();
        let trees = Trees::new(runtime, layout, disk);
        trees.load_unswept().await?;
        Ok(Self {
            vnodes: Vnodes::load(runtime, disk).await?,
            trees,
            quarantine: Quarantine::load(directory).await?,
            hints: Hints::load(runtime, layout, disk).await?,
            feeds: Feeds::load(runtime, disk).await?,
            indexes: Indexes::load(disk).await?,
            sizes: Sizes::default(),
            key_waiters: KeyWaiters::default(),
            holds: holds::Holds::default(),
            sending: Sending::default(),
            turns: Turns::default(),
            waiting_merges: Mutex::default(),
            most_expired: Mutex::default(),
            locks: KeyLocks::default(),
            past_roots: PastRoots::default(),
            uncompared: Arc::default(),
            is_tainted: AtomicBool::new(false),
            last_drop: AtomicU64::new(directory.last_drop().await?),
            registered: Mutex::default(),
            runtime: Arc::clone(runtime),
            layout: Arc::clone(layout),
            disk: Arc::clone(disk),
        })
    }

    /// Registers the feeds and indexes of a layout, before any of them gets a row. The caller must block all record
    /// changes.
    pub(crate) fn register_buckets(&self, layout: &Layout) {
        let before = self.registered.lock().replace(layout.stamped());
        let now = &layout.state.features;
        let old = before.as_ref().map(|it| &it.state.features);
        for bucket in layout.changed_buckets(before.as_ref()).iter() {
            self.feeds.register(bucket, now, old);
            self.indexes.register(bucket, now, old);
        }
    }

    /// Declares all indexes built and all feeds searched, if this node has no records: later ones get their rows when they
    /// are stored. Otherwise a new node would look for each bucket in each partition. Call this before the node serves.
    pub(crate) async fn skip_scans_if_empty(&self) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        let indexes = self.indexes.end_builds(&mut batch);
        let feeds = self.feeds.end_searches(&mut batch);
        let is_empty = async || {
            let first = self.disk.store.scan(Space::Records, KeyRange::all(), ScanLimit::ONE).await;
            first.is_ok_and(|page| page.entries.is_empty())
        };
        if !batch.is_empty() && is_empty().await {
            self.disk.commit(batch, Syncing::Later).await?;
            self.indexes.note_built(&indexes);
            feeds.iter().for_each(|feed| feed.note_searched());
        }
        Ok(())
    }

    /// Retires a vnode's actor in memory. Also rules out a clean shutdown, so that the next start retires the actor
    /// too.
    pub(super) fn retire(&self, vnode: VnodeId, why: Retirement) {
        self.is_tainted.store(true, Ordering::SeqCst);
        if self.vnodes.retire(vnode) {
            tracing::warn!(%vnode, reason = why.name(), "an actor was retired");
            self.runtime.metrics.actor_retired(why.name());
        }
    }

    /// Checks whether a peer or client has seen dots of this vnode's actor that the vnode lacks. If so, the vnode has
    /// lost history or the context is forged, and the actor is retired (correctness, section 2, retirement 5).
    pub(super) fn check_for_lost_history(
        &self,
        place: &Place,
        here: &Record,
        there: &Context,
    ) -> bool {
        let current = self.vnodes.current(place.vnode);
        let is_lost =
            current.is_some_and(|m| here.context().lacks_history_of(m.actor, m.floor, there));
        if is_lost {
            tracing::error!(key = ?place.path, vnode = %place.vnode, "this vnode has lost history");
            self.runtime.metrics.alarm("lost-history");
            self.retire(place.vnode, Retirement::LostHistory);
        }
        is_lost
    }

    /// Reports a damaged record, and retires the vnode's actor (correctness, section 2, retirement 4).
    pub(super) fn note_corrupt(&self, vnode: VnodeId) {
        self.runtime.metrics.alarm("corrupt-record");
        self.retire(vnode, Retirement::CorruptRecord);
    }

    /// Marks a vnode as incomplete, because it may lack acknowledged data. A sole replica is not marked, since no other
    /// copy exists. It refuses only the unreadable key.
    pub(crate) async fn mark_incomplete(&self, vnode: VnodeId) -> Result<(), Refusal> {
        if self.layout.get().is_some_and(|layout| layout.replicas_of(vnode).places() == 1) {
            return Ok(());
        }
        // The guard triggers the repair even if the caller is cancelled here. The in-memory mark is set by then.
        let refill = RefillDue(&self.runtime.due);
        let marked = self.vnodes.mark_incomplete([vnode]).await;
        drop(refill);
        marked.map_err(|error| {
            tracing::error!(%vnode, %error, "could not mark the vnode as incomplete on disk");
            Refusal::StoreFailed
        })
    }

    /// Handles a failed scan of a vnode. If stored data is damaged, the vnode is marked as incomplete, since
    /// nobody knows which keys are affected.
    pub(crate) async fn note_unreadable(self: &Arc<Self>, vnode: VnodeId, error: &ReadError) {
        if matches!(error, ReadError::Corrupt { .. }) {
            self.note_corrupt(vnode);
            if let Err(refusal) = self.mark_incomplete(vnode).await {
                tracing::error!(%vnode, %refusal, "could not mark the vnode as incomplete on disk");
            }
        }
    }

    /// Refuses a change whose epoch differs from this node's. Needs the key's lock.
    pub(super) fn admit(&self, at: &StateStamp, _held: &KeyGuard) -> Result<(), Refusal> {
        if self.runtime.instruments.has(PlantedBug::EpochCheckedBeforeCommit) {
            return Ok(());
        }
        self.layout.refuse_stale(at)
    }
}
