//! The persistent metadata of each vnode (correctness, section 2 "When the actor is retired", section 3):
//! - the actor that mints its dots;
//! - the floor: that actor's highest counter in any purged record;
//! - its purge number, which fences off records that were read before a purge, and the highest number that it has
//!   promised;
//! - the purge number under which it has last deleted keys;
//! - whether it may lack acknowledged data.
//!
//! An actor is persisted and fsynced before its first dot. It is valid only in the *era* in which it was created: an
//! unclean stop begins a new era, which retires all actors at once.

mod purges;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use foldhash::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::replica::refilled::Refilled;
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::seams::Randomness;
use starling_peer::messages::LastDeletion;
use starling_storage::schema::{MetaKey, parse_vnode_key, vnode_key};
use starling_storage::{Batch, CommitError, Space, Syncing, frame};
use starling_types::{ActorId, BootNumber, PurgeNumber, VnodeId};

/// The format of [`Meta`]. Format 1 had no purge numbers.
const VNODE_FORMAT: u8 = 2;

/// The format of a [`Meta`] that tracks deletions. These follow the other fields.
const FORMAT_WITH_DELETIONS: u8 = 3;

/// The persistent metadata of a vnode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Meta {
    /// The actor that mints here, and the boot in which it was created.
    actor: Option<(ActorId, BootNumber)>,
    /// The actor's highest counter in any purged record. New dots get higher counters, so that none is reused.
    floor: u64,
    /// Acknowledged data may be missing.
    is_incomplete: bool,
    /// A fence that is raised before purged keys are deleted. A record sent between nodes carries the sender's number
    /// from when it was read. A record with a lower number may be older than the purge, so it is refused.
    purge: PurgeNumber,
    /// The highest purge number to which this node has promised to advance.
    promised: PurgeNumber,
    /// Tracked from feature level 4 on. `None` means that keys may have been deleted under `purge`.
    #[serde(skip)]
    deleted: Option<LastDeletion>,
}

impl Meta {
    fn decode(value: &[u8]) -> Result<Self, frame::FrameError> {
        match value.first() {
            Some(1) => {
                let (actor, floor, is_incomplete) = frame::decode(value, 1)?;
                Ok(Self { actor, floor, is_incomplete, ..Self::default() })
            }
            Some(&FORMAT_WITH_DELETIONS) => {
                let (meta, deleted) = frame::decode(value, FORMAT_WITH_DELETIONS)?;
                Ok(Self { deleted: Some(deleted), ..meta })
            }
            _ => frame::decode(value, VNODE_FORMAT),
        }
    }

    fn encode(&self) -> Bytes {
        match self.deleted {
            Some(deleted) => frame::encode(FORMAT_WITH_DELETIONS, &(self, deleted)),
            None => frame::encode(VNODE_FORMAT, self),
        }
    }
}

/// How the purge number under which a record was read compares with the vnode's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PurgeStanding {
    /// Equal: the record may be merged.
    Current,
    /// Lower: the record may be older than a purge.
    Stale,
    /// Higher, but promised: the vnode has to advance to that number.
    Ahead,
    /// Higher than any number that the vnode remembers promising, so the vnode has lost state.
    Unpromised,
}

/// The actor that mints at a vnode, and its floor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Minter {
    pub actor: ActorId,
    pub floor: u64,
}

/// Why an actor is retired; the name is the metric's label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retirement {
    UncleanStop,
    FailedBatch,
    CorruptRecord,
    LostHistory,
}

impl Retirement {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::UncleanStop => "unclean-stop",
            Self::FailedBatch => "failed-batch",
            Self::CorruptRecord => "corrupt-record",
            Self::LostHistory => "lost-history",
        }
    }
}

/// The metadata of this node's vnodes.
pub(crate) struct Vnodes {
    disk: Arc<Disk>,
    boot: BootNumber,
    /// Copied on a change if a view of it exists.
    metas: Mutex<Arc<HashMap<VnodeId, Meta>>>,
    /// The purge numbers of the vnodes when this run began.
    purges_before: BTreeMap<VnodeId, PurgeNumber>,
    /// Counts detected data losses. A repair that began before the latest loss can't mark its vnode as complete.
    findings: AtomicU64,
    /// The progress of incomplete vnodes. A loss in a vnode ends it, under the lock of `metas`.
    refilled: Mutex<BTreeMap<VnodeId, Refilled>>,
    /// A planted bug.
    keeps_old_refills: bool,
    /// Held while a vnode's persisted part changes, so that changes reach the store in order.
    changing: tokio::sync::Mutex<()>,
}

/// The metadata of all vnodes at one moment.
pub(crate) struct VnodesView(Arc<HashMap<VnodeId, Meta>>);

impl VnodesView {
    pub(crate) fn current(&self, vnode: VnodeId) -> Option<Minter> {
        let meta = self.0.get(&vnode)?;
        meta.actor.map(|(actor, _)| Minter { actor, floor: meta.floor })
    }

    pub(crate) fn purge_number(&self, vnode: VnodeId) -> PurgeNumber {
        self.0.get(&vnode).map(|meta| meta.purge).unwrap_or_default()
    }

    pub(crate) fn is_incomplete(&self, vnode: VnodeId) -> bool {
        self.0.get(&vnode).is_some_and(|meta| meta.is_incomplete)
    }
}

impl Vnodes {
    /// Loads the metadata. Actors from before the present era count as retired.
    pub(crate) async fn load(runtime: &Runtime, disk: &Arc<Disk>) -> Result<Self, DirectoryError> {
        let boot = runtime.opened.boot.this.number;
        let era = runtime.opened.actor_era;
        let mut metas = HashMap::default();
        for (key, value) in disk.directory().all(Space::Vnodes).await? {
            let vnode = parse_vnode_key(&key).ok_or(frame::FrameError::Malformed)?;
            let mut meta = Meta::decode(&value)?;
            if meta.actor.is_some_and(|(_, since)| since < era) {
                meta.actor = None;
                meta.floor = 0;
            }
            metas.insert(vnode, meta);
        }
        let purges_before = metas.iter().map(|(vnode, meta)| (*vnode, meta.purge)).collect();
        Ok(Self {
            disk: Arc::clone(disk),
            boot,
            metas: Mutex::new(Arc::new(metas)),
            purges_before,
            findings: AtomicU64::new(0),
            refilled: Mutex::new(Refilled::load(&*disk.store).await?),
            keeps_old_refills: runtime.instruments.has(PlantedBug::OldRefillKept),
            changing: tokio::sync::Mutex::default(),
        })
    }

    /// Creates and persists an actor for each of these vnodes that has none. After a start, all vnodes may lack one.
    /// They share one batch, so that the first writes wait for one fsync instead of one per vnode.
    pub(crate) async fn draw_actors(
        &self,
        vnodes: impl IntoIterator<Item = VnodeId>,
        random: &Randomness,
    ) -> Result<(), CommitError> {
        let _changing = self.changing.lock().await;
        let lacking = vnodes.into_iter().filter(|vnode| self.current(*vnode).is_none());
        let drawn: Vec<(VnodeId, Meta)> = lacking
            .map(|vnode| {
                let actor = Some((ActorId::new(random.u64()), self.boot));
                (vnode, Meta { actor, floor: 0, ..self.meta(vnode) })
            })
            .collect();
        if drawn.is_empty() {
            return Ok(());
        }
        self.persist(&drawn).await?;
        // Set only these fields: the others may have changed in memory meanwhile.
        self.with(|metas| {
            for (vnode, Meta { actor, .. }) in drawn {
                let meta = metas.entry(vnode).or_default();
                meta.actor = actor;
                meta.floor = 0;
            }
        });
        Ok(())
    }

    /// The actor that mints at this vnode, if there is one.
    pub(crate) fn current(&self, vnode: VnodeId) -> Option<Minter> {
        self.view().current(vnode)
    }

    /// The metadata of all vnodes as it is now, for work on many keys.
    pub(crate) fn view(&self) -> VnodesView {
        VnodesView(Arc::clone(&self.metas.lock()))
    }

    /// Retires the actor in memory, so that the next mint creates a new one. Returns whether there was one. The actor
    /// is still on disk, so a restart could reuse it. The caller must persist the retirement, or make the next stop
    /// count as unclean.
    pub(super) fn retire(&self, vnode: VnodeId) -> bool {
        self.with(|metas| {
            let meta = metas.entry(vnode).or_default();
            meta.floor = 0;
            meta.actor.take().is_some()
        })
    }

    /// Retires actors on disk too, fsynced: some history of their vnodes is about to be dropped.
    pub(crate) async fn retire_for_good(&self, vnodes: &[VnodeId]) -> Result<(), CommitError> {
        let _changing = self.changing.lock().await;
        let minting = vnodes.iter().filter(|vnode| self.current(**vnode).is_some());
        let retired: Vec<(VnodeId, Meta)> =
            minting.map(|it| (*it, Meta { actor: None, floor: 0, ..self.meta(*it) })).collect();
        if !retired.is_empty() {
            self.persist(&retired).await?;
        }
        retired.iter().for_each(|(vnode, _)| _ = self.retire(*vnode));
        Ok(())
    }

    /// Retires the actors of all vnodes, and returns how many there were. The caller has persisted
    /// the new era.
    pub(crate) fn retire_all(&self) -> usize {
        self.with(|metas| {
            let had_one = metas.values_mut().filter_map(|meta| {
                meta.floor = 0;
                meta.actor.take()
            });
            had_one.count()
        })
    }

    /// Whether acknowledged data may be missing.
    pub(crate) fn is_incomplete(&self, vnode: VnodeId) -> bool {
        self.meta(vnode).is_incomplete
    }

    /// The vnodes that may lack acknowledged data, sorted.
    pub(crate) fn incomplete(&self) -> Vec<VnodeId> {
        self.with(|metas| {
            let incomplete = metas.iter().filter(|(_, meta)| meta.is_incomplete);
            let mut incomplete: Vec<VnodeId> = incomplete.map(|(vnode, _)| *vnode).collect();
            incomplete.sort_unstable();
            incomplete
        })
    }

    /// Marks vnodes as incomplete: at once in memory, fsynced when it returns.
    pub(crate) async fn mark_incomplete(
        &self,
        vnodes: impl IntoIterator<Item = VnodeId>,
    ) -> Result<(), CommitError> {
        let marked: Vec<VnodeId> = self.with(|known| {
            self.findings.fetch_add(1, Ordering::SeqCst);
            let mark = |vnode| {
                known.entry(vnode).or_default().is_incomplete = true;
                if !self.keeps_old_refills {
                    self.refilled.lock().remove(&vnode);
                }
                vnode
            };
            vnodes.into_iter().map(mark).collect()
        });
        let _changing = self.changing.lock().await;
        let metas: Vec<(VnodeId, Meta)> =
            marked.into_iter().map(|vnode| (vnode, self.meta(vnode))).collect();
        self.persist_without_refills(&metas).await
    }

    /// The progress of an incomplete vnode. Call this after [`Vnodes::findings`].
    pub(crate) fn refilled(&self, vnode: VnodeId) -> Option<Refilled> {
        self.with(|_| self.refilled.lock().get(&vnode).cloned())
    }

    /// Keeps the progress of an incomplete vnode, unless more data loss was detected since `findings`. Returns whether it
    /// has. This needs no fsync: the records before it are earlier in the log.
    pub(crate) async fn keep_refilled(
        &self,
        vnode: VnodeId,
        refilled: &Refilled,
        findings: u64,
    ) -> Result<bool, CommitError> {
        let _changing = self.changing.lock().await;
        let holds = self.with(|_| {
            let holds = self.findings() == findings;
            if holds {
                self.refilled.lock().insert(vnode, refilled.clone());
            }
            holds
        });
        if holds {
            self.disk.commit(refilled.batch(vnode), Syncing::Later).await?;
        }
        Ok(holds)
    }

    /// How often data was found missing. A repair notes this when it begins, for
    /// [`Vnodes::mark_complete`].
    pub(crate) fn findings(&self) -> u64 {
        self.findings.load(Ordering::SeqCst)
    }

    /// Durably marks a vnode as complete, unless more data loss was detected during its repair. `findings` is the count
    /// of losses from when the repair began. Returns whether the vnode is complete now.
    pub(crate) async fn mark_complete(
        &self,
        vnode: VnodeId,
        findings: u64,
    ) -> Result<bool, CommitError> {
        let _changing = self.changing.lock().await;
        if self.findings() != findings {
            return Ok(false);
        }
        let complete = Meta { is_incomplete: false, ..self.meta(vnode) };
        self.persist_without_refills(&[(vnode, complete)]).await?;
        let is_still_so = self.with(|known| {
            let is_still_so = self.findings() == findings;
            if is_still_so {
                known.entry(vnode).or_default().is_incomplete = false;
                self.refilled.lock().remove(&vnode);
            }
            is_still_so
        });
        if !is_still_so {
            // More data loss was detected during the write, so store the vnode as incomplete again.
            self.persist(&[(vnode, self.meta(vnode))]).await?;
        }
        Ok(is_still_so)
    }

    /// Records a detected data loss, so that running reads are refused. Does not mark any vnode as incomplete.
    pub(super) fn note_finding(&self) {
        self.findings.fetch_add(1, Ordering::SeqCst);
    }

    /// The vnodes that have metadata.
    pub(crate) fn known(&self) -> BTreeSet<VnodeId> {
        self.with(|metas| metas.keys().copied().collect())
    }

    /// Forgets a vnode that was dropped on disk: its actor never mints again.
    pub(crate) fn forget(&self, vnode: VnodeId) {
        self.with(|metas| metas.remove(&vnode));
        self.refilled.lock().remove(&vnode);
    }

    /// Raises the floors of actors to these counters, fsynced. Memory is updated first, because a floor in memory may
    /// be too high but never too low. Skips actors that have been replaced.
    pub(crate) async fn raise_floors(
        &self,
        floors: &BTreeMap<(VnodeId, ActorId), u64>,
    ) -> Result<(), CommitError> {
        let is_current = |vnode, actor| self.current(vnode).is_some_and(|it| it.actor == actor);
        self.with(|metas| {
            for (&(vnode, actor), counter) in floors {
                let meta = metas.get_mut(&vnode);
                if let Some(meta) = meta.filter(|it| it.actor.is_some_and(|(it, _)| it == actor)) {
                    meta.floor = meta.floor.max(*counter);
                }
            }
        });
        let _changing = self.changing.lock().await;
        let raised = floors.keys().filter(|(vnode, actor)| is_current(*vnode, *actor));
        let raised: Vec<_> = raised.map(|(vnode, _)| (*vnode, self.meta(*vnode))).collect();
        if raised.is_empty() { Ok(()) } else { self.persist(&raised).await }
    }

    /// Updates a vnode's metadata: on disk first, then in memory.
    async fn change(
        &self,
        _changing: &tokio::sync::MutexGuard<'_, ()>,
        vnode: VnodeId,
        change: impl Fn(&mut Meta),
    ) -> Result<(), CommitError> {
        let mut meta = self.meta(vnode);
        change(&mut meta);
        self.persist(&[(vnode, meta)]).await?;
        // Apply the change to the current in-memory value, to preserve memory-only updates made meanwhile.
        self.with(|metas| change(metas.entry(vnode).or_default()));
        Ok(())
    }

    async fn persist(&self, metas: &[(VnodeId, Meta)]) -> Result<(), CommitError> {
        self.persist_with(Batch::default(), metas).await
    }

    async fn persist_without_refills(&self, metas: &[(VnodeId, Meta)]) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        metas.iter().for_each(|(vnode, _)| batch.delete(Space::Meta, MetaKey::Refill(*vnode)));
        self.persist_with(batch, metas).await
    }

    async fn persist_with(
        &self,
        mut batch: Batch,
        metas: &[(VnodeId, Meta)],
    ) -> Result<(), CommitError> {
        for (vnode, meta) in metas {
            batch.put(Space::Vnodes, vnode_key(*vnode), meta.encode());
        }
        self.disk.commit(batch, Syncing::Always).await
    }

    fn meta(&self, vnode: VnodeId) -> Meta {
        self.metas.lock().get(&vnode).copied().unwrap_or_default()
    }

    fn with<T>(&self, work: impl FnOnce(&mut HashMap<VnodeId, Meta>) -> T) -> T {
        work(Arc::make_mut(&mut self.metas.lock()))
    }
}
