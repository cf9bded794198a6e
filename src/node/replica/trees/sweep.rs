//! Removes digests and dates that have no records. The drop of a large bucket leaves them behind, and so does an
//! interrupted bulk copy (correctness, section 5).
//!
//! Digests are sorted by leaf and dates by time, so no range covers those of one bucket. The bucket may have new
//! records by now.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use anyhow::ensure;
use bytes::Bytes;

use super::{LONG_PAGE, PAGE, Trees, Unswept};
use crate::disk::directory::DirectoryError;
use crate::layout::Place;
use crate::replica::Replica;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use starling_protocol::merkle::LeafIndex;
use starling_storage::schema::{
    MetaKey, bucket_range, dated_of, parse_noted_key, parse_record_key, split_tree_key, vnode_key,
    vnode_range,
};
use starling_storage::{Batch, CommitError, ScanLimit, Space, Syncing, frame};
use starling_types::{Bucket, VnodeId};

/// The format of a [`MetaKey::Unswept`].
const FORMAT: u8 = 1;

/// How many entries one batch removes. Their keys are locked meanwhile, and a new epoch waits for that.
const SWEPT_TOGETHER: usize = 2_048;

/// An index entry, and the key of its record.
type Entry = (Bytes, Bytes);

impl Trees {
    /// Loads the marks of unswept vnodes.
    pub(crate) async fn load_unswept(&self) -> Result<(), DirectoryError> {
        let mut cursor = self.disk.store.cursor(Space::Meta, MetaKey::unswept());
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for (key, value) in &entries {
                if let Some(MetaKey::Unswept(vnode)) = MetaKey::from_bytes(key) {
                    let buckets = frame::decode(value, FORMAT)?;
                    self.state.lock().unswept.insert(vnode, Unswept { buckets, drops: 0 });
                }
            }
        }
        Ok(())
    }

    /// Commits a batch that removes a bucket's records from vnodes, and leaves their digests to the sweep.
    pub(crate) async fn commit_without_digests(
        &self,
        mut batch: Batch,
        bucket: &Bucket,
        vnodes: &[VnodeId],
    ) -> Result<(), CommitError> {
        let _marking = self.marking.lock().await;
        let number = self.disk.store.last_sequence();
        for vnode in vnodes {
            self.mark_unswept(&mut batch, *vnode, [(bucket.clone(), number)]);
        }
        self.disk.commit(batch, Syncing::Later).await
    }

    /// Runs `adding`, which stores new digests and then their records. Until it has succeeded, the vnode is unswept. The
    /// gate must be closed. Returns whether the records are stored.
    pub(crate) async fn add_ahead_of_records(
        &self,
        vnode: VnodeId,
        buckets: BTreeSet<Bucket>,
        (mut dates, leaves): (Batch, BTreeMap<LeafIndex, u64>),
        adding: impl Future<Output = Result<(), CommitError>>,
    ) -> bool {
        let _marking = self.marking.lock().await;
        if self.is_unswept(vnode) {
            return false;
        }
        self.mark_unswept(&mut dates, vnode, buckets.into_iter().map(|bucket| (bucket, 0)));
        if self.disk.commit(dates, Syncing::Always).await.is_err() || adding.await.is_err() {
            return false;
        }
        self.with(vnode, self.layout.shape(), |tree| {
            leaves.into_iter().for_each(|(leaf, change)| tree.change(leaf, change));
        });
        if self.remove_mark(vnode).await.is_ok() {
            self.state.lock().unswept.remove(&vnode);
        }
        true
    }

    /// Marks a vnode in memory at once, because a batch that fails may have been applied.
    fn mark_unswept(
        &self,
        batch: &mut Batch,
        vnode: VnodeId,
        buckets: impl IntoIterator<Item = (Bucket, u64)>,
    ) {
        let mut state = self.state.lock();
        let unswept = state.unswept.entry(vnode).or_default();
        unswept.buckets.extend(buckets);
        unswept.drops += 1;
        if !self.runtime.instruments.has(PlantedBug::SweepForgottenAtRestart) {
            batch.put(
                Space::Meta,
                MetaKey::Unswept(vnode),
                frame::encode(FORMAT, &unswept.buckets),
            );
        }
        self.due.notify_one();
    }

    /// If a crash undoes this, the vnode is only swept once more.
    async fn remove_mark(&self, vnode: VnodeId) -> Result<(), CommitError> {
        let mut batch = Batch::default();
        batch.delete(Space::Meta, MetaKey::Unswept(vnode));
        self.disk.commit(batch, Syncing::Later).await
    }
}

/// The sweep of one vnode.
struct Sweep<'a> {
    replica: &'a Arc<Replica>,
    vnode: VnodeId,
    /// The number of failed batches at the last fsync.
    settled_failures: u64,
}

impl Replica {
    /// Sweeps a vnode. Its tree is unread afterwards, unless another drop has marked it meanwhile.
    pub(super) async fn sweep(self: &Arc<Self>, vnode: VnodeId) -> anyhow::Result<()> {
        let begun = {
            // Wait for a running drop, or the sweep would still see its records.
            let _marking = self.trees.marking.lock().await;
            self.trees.state.lock().unswept.get(&vnode).cloned()
        };
        let Some(begun) = begun else { return Ok(()) };
        let settled_failures = self.disk.settle_failures().await?;
        let sweep = Sweep { replica: self, vnode, settled_failures };
        for space in [Space::Trees, Space::Deletes] {
            sweep.sweep(space, &begun.buckets).await?;
        }
        let _marking = self.trees.marking.lock().await;
        sweep.refuse_after_failure()?;
        if self.trees.state.lock().unswept.get(&vnode) == Some(&begun) {
            self.trees.remove_mark(vnode).await?;
            let mut state = self.trees.state.lock();
            state.unswept.remove(&vnode);
            state.unread.insert(vnode);
            // A read that is under way has its snapshot from before the sweep.
            state.being_read.remove(&vnode);
        }
        Ok(())
    }
}

impl Sweep<'_> {
    async fn sweep(&self, space: Space, buckets: &BTreeMap<Bucket, u64>) -> anyhow::Result<()> {
        let Replica { runtime, disk, .. } = &**self.replica;
        let range =
            if space == Space::Trees { vnode_range(self.vnode) } else { dated_of(self.vnode) };
        let mut cursor = disk.store.cursor(space, range.clone());
        let mut pace = Pace::new(runtime, 0);
        let prefix = vnode_key(self.vnode);
        let record_key = |entry: &Bytes, bucket: &Bucket| {
            let path = match space {
                Space::Trees => split_tree_key(entry)?.1,
                _ => &parse_noted_key(entry).ok()?.path.to_bytes(),
            };
            let is_of_bucket = path.strip_prefix(bucket.as_str().as_bytes())?.first() == Some(&0);
            is_of_bucket.then(|| Bytes::from([&prefix, path].concat()))
        };
        while let Some(page) = cursor.next_page(LONG_PAGE).await? {
            for bucket in buckets.keys() {
                let mut left = page
                    .iter()
                    .filter_map(|(it, _)| record_key(it, bucket).map(|key| (it.clone(), key)))
                    .collect::<VecDeque<Entry>>();
                while !left.is_empty() {
                    let some = left.drain(..left.len().min(SWEPT_TOGETHER)).collect();
                    self.remove(space, bucket, some).await?;
                    pace.rest(0).await;
                }
            }
            ensure!(!runtime.phase.borrow().is_over(), "the node is stopping");
        }
        disk.store.note_dropped(space, vec![range]);
        Ok(())
    }

    /// Removes those entries of a bucket that belong to no record.
    async fn remove(
        &self,
        space: Space,
        bucket: &Bucket,
        entries: Vec<Entry>,
    ) -> anyhow::Result<()> {
        let Replica { disk, layout, .. } = &**self.replica;
        // A transition waits for the sweep, and may be the only way to move data away from a disk without room.
        match layout.get().is_some_and(|layout| layout.state.transition.is_some()) {
            true => disk.refuse_while_failing()?,
            false => disk.refuse_upkeep()?,
        }
        let replica = Arc::clone(self.replica);
        let bucket = bucket.clone();
        let vnode = self.vnode;
        let settled_failures = self.settled_failures;
        // In the foreground, since clients may wait for the keys' locks.
        let removing = async move {
            let sweep = Sweep { replica: &replica, vnode, settled_failures };
            let _guard = replica.locks.lock_all(entries.iter().map(|(_, key)| &key[..])).await;
            sweep.refuse_after_failure()?;
            let records = bucket_range(vnode, &bucket);
            let first = replica.disk.store.scan(Space::Outlines, records, ScanLimit::ONE).await?;
            let has_records = !first.entries.is_empty()
                && !replica.runtime.instruments.has(PlantedBug::NewDigestsSwept);
            if has_records {
                let keys = entries.iter().map(|(_, key)| key.clone()).collect();
                replica.disk.store.warm(Space::Records, keys).await;
            }
            let mut batch = Batch::with_capacity(entries.len());
            for (entry, record) in entries {
                if !has_records || !sweep.is_in_use(space, &entry, &record).await? {
                    batch.delete(space, entry);
                }
            }
            Ok(replica.disk.commit(batch, Syncing::Later).await?)
        };
        self.replica.runtime.tasks.in_foreground(removing).await
    }

    /// Whether an entry belongs to the present record of its key. Needs the key's lock.
    async fn is_in_use(&self, space: Space, entry: &Bytes, record: &Bytes) -> anyhow::Result<bool> {
        let place = Place::new(self.vnode, parse_record_key(record)?.1);
        Ok(match (space, self.replica.tree_entry(&place).await) {
            // The scrub corrects the entries of a record that can't be read.
            (_, None) => true,
            (Space::Trees, Some(present)) => present.in_tree().is_some(),
            (_, Some(present)) => present.has_entry(&place, entry),
        })
    }

    /// Fails after a batch has failed: that batch may still change a record that the sweep has read.
    fn refuse_after_failure(&self) -> anyhow::Result<()> {
        let failures = self.replica.disk.failed_batches();
        ensure!(failures == self.settled_failures, "a write to the disk has failed");
        Ok(())
    }
}
