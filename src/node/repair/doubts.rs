//! Checks the key ranges in which a damaged data file was replaced ([`Doubtful`]), before they are served.
//!
//! A record and its index entries change in one batch, but lie in different files, so each can be checked
//! against the other. A record that differs from its index entries is missing or outdated: its key goes into
//! quarantine until another replica's record has been merged. Damaged indexes are rebuilt from the records.
//! If both were damaged, or the vnodes' own metadata was, the vnodes are marked as incomplete.

mod hints;
mod returned;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::disk::Disk;
use crate::disk::directory::DirectoryError;
use crate::layout::{CurrentLayout, Layout, Place};
use crate::parts::CoreParts;
use crate::repair::indexed::{Indexed, read_page};
use crate::replica::Replica;
use crate::replica::edit::{ChangeOptions, Edit, Health, Next, Stored};
use crate::replica::tree_entry::{TreeEntry, decode_digest_with_drop};
use crate::replica::trees::PAGE;
use crate::runtime::Runtime;
use crate::runtime::runner::Estimate;
use starling_peer::messages::Refusal;
use starling_protocol::causality::Summary;
use starling_storage::schema::{
    dated_prefix, parse_record_key, parse_tree_key, vnode_key, vnode_range,
};
use starling_storage::{Batch, CommitError, Doubtful, ReadError, Space, Syncing};
use starling_types::{KeyPath, VnodeId};

/// Whether a range may hold keys of a vnode. In the spaces of vnodes and records, the vnode's key is a prefix of each
/// key.
fn concerns(doubt: &Doubtful, vnode: VnodeId) -> bool {
    has_prefix(doubt, &vnode_key(vnode))
}

/// Whether a range may hold keys with this prefix.
fn has_prefix(doubt: &Doubtful, prefix: &Bytes) -> bool {
    let begin_of = |key: &Bytes| key.slice(..key.len().min(prefix.len()));
    (begin_of(&doubt.first)..=begin_of(&doubt.last)).contains(prefix)
}

/// The vnodes that this node has, or receives in the running transition.
fn held_vnodes(layout: &Layout) -> BTreeSet<VnodeId> {
    layout.own_vnodes().into_iter().chain(layout.next_vnodes()).collect()
}

pub(crate) struct Doubts {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    ranges: Vec<Doubtful>,
    /// Some ranges could not be checked.
    are_open: AtomicBool,
}

impl Doubts {
    pub(crate) fn new(parts: &CoreParts, ranges: Vec<Doubtful>) -> Self {
        let CoreParts { runtime, layout, disk, replica, .. } = parts.clone();
        Self { runtime, layout, disk, replica, ranges, are_open: AtomicBool::new(false) }
    }

    pub(crate) fn ranges(&self) -> &[Doubtful] {
        &self.ranges
    }

    /// Whether no range was damaged.
    pub(crate) fn are_none(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Rebuilds the indexes of the vnodes in which they may be damaged. Call this before the trees are read. After a
    /// crash, the store reports the same ranges again.
    pub(crate) async fn rebuild_indexes(&self) -> Result<(), DirectoryError> {
        let Some(layout) = self.layout.get().filter(|_| !self.are_none()) else { return Ok(()) };
        self.remove_returned(&layout).await?;
        let mut vnodes = self.replica.trees.known();
        vnodes.retain(|vnode| self.has_doubtful_indexes(*vnode));
        if vnodes.is_empty() {
            return Ok(());
        }
        tracing::warn!(
            vnodes = vnodes.len(),
            "the indexes of the records were damaged; they are being rebuilt"
        );
        let mut batch = Batch::default();
        for vnode in &vnodes {
            // Intact digests must outlast a crash: the next start would take their records for deleted ones.
            if self.has_doubtful_digests(*vnode) {
                batch.delete_prefix(Space::Trees, vnode_key(*vnode));
            }
            batch.delete_prefix(Space::Deletes, vnode_key(*vnode));
            batch.delete_prefix(Space::Deletes, dated_prefix(*vnode));
        }
        self.disk.commit(batch, Syncing::Later).await?;
        let mut estimate = Estimate::default();
        for (done, vnode) in vnodes.iter().enumerate() {
            let work = "rebuilding damaged hash trees";
            self.runtime.set_start_progress(work, &estimate.describe(work, done, vnodes.len()));
            self.replica.trees.make_digests(vnode_range(*vnode)).await?;
        }
        Ok(self.disk.store.sync().await?)
    }

    fn has_doubtful_digests(&self, vnode: VnodeId) -> bool {
        self.ranges.iter().any(|doubt| doubt.space == Space::Trees && concerns(doubt, vnode))
    }

    fn has_doubtful_indexes(&self, vnode: VnodeId) -> bool {
        self.ranges.iter().any(|doubt| match doubt.space {
            Space::Trees => concerns(doubt, vnode),
            Space::Deletes => concerns(doubt, vnode) || has_prefix(doubt, &dated_prefix(vnode)),
            _ => false,
        })
    }

    /// Checks the doubtful ranges, and quarantines keys or marks vnodes as incomplete. Call this once the
    /// indexes are rebuilt, before the node serves.
    pub(crate) async fn settle(&self) -> Result<(), DirectoryError> {
        let layout = self.layout.get().expect("the layout is set before doubts are checked");
        for doubt in &self.ranges {
            let of_it = layout.own_vnodes().into_iter().filter(|vnode| concerns(doubt, *vnode));
            if matches!(doubt.space, Space::Records | Space::Vnodes | Space::Quarantine) {
                // A transition does not fetch again what it has stored as received.
                let coming = layout.next_vnodes().into_iter();
                let coming =
                    coming.filter(|vnode| layout.is_incoming(*vnode) && concerns(doubt, *vnode));
                self.mark_shared(&layout, coming.collect()).await?;
            }
            match doubt.space {
                Space::Records => {
                    let mut of_it = Vec::from_iter(held_vnodes(&layout));
                    of_it.retain(|vnode| concerns(doubt, *vnode));
                    let unindexed = of_it.iter().filter(|it| self.has_doubtful_indexes(**it));
                    self.mark_shared(&layout, unindexed.copied().collect()).await?;
                    of_it.retain(|vnode| !self.has_doubtful_digests(*vnode));
                    self.compare_all(&of_it, doubt).await?;
                }
                Space::Vnodes | Space::Quarantine => {
                    self.mark_shared(&layout, of_it.collect()).await?
                }
                Space::Hints => self.check_hints(&layout, doubt).await?,
                Space::Meta | Space::Trees | Space::Deletes | Space::Values | Space::Outlines => {}
                Space::Changes => self.replica.empty_feeds().await?,
                Space::Index => self.replica.empty_indexes().await?,
                // The Raft members of exact buckets handle this damage themselves.
                Space::Exact | Space::Log => {}
            }
        }
        Ok(())
    }

    /// Marks those of the vnodes as incomplete that have other replicas.
    async fn mark_shared(&self, layout: &Layout, vnodes: Vec<VnodeId>) -> Result<(), CommitError> {
        let shared = vnodes.into_iter().filter(|vnode| layout.replicas_of(*vnode).places() > 1);
        self.replica.vnodes.mark_incomplete(shared).await
    }

    /// Whether the store may forget which ranges are doubtful.
    pub(crate) fn are_settled(&self) -> bool {
        !self.are_open.load(Ordering::SeqCst)
    }

    async fn compare_all(&self, vnodes: &[VnodeId], doubt: &Doubtful) -> Result<(), CommitError> {
        let mut estimate = Estimate::default();
        for (done, &vnode) in vnodes.iter().enumerate() {
            let work = "comparing the records of a damaged data file with their digests";
            self.runtime.set_start_progress(work, &estimate.describe(work, done, vnodes.len()));
            if let Err(error) = self.compare_with_indexes(vnode, doubt).await {
                tracing::error!(%vnode, %error, "comparing failed; the next start tries again");
                self.are_open.store(true, Ordering::SeqCst);
                // If this fails, the next start finds the damage again.
                let _ = self.replica.mark_incomplete(vnode).await;
            }
        }
        // The store may forget the range only once its keys are in quarantine for good.
        self.disk.commit(Batch::default(), Syncing::Always).await
    }

    /// Compares the records of a vnode that lie in a doubtful range with the indexes, both ways.
    async fn compare_with_indexes(&self, vnode: VnodeId, doubt: &Doubtful) -> anyhow::Result<()> {
        let mut wrong = self.records_unlike_their_digests(vnode, doubt).await?;
        for space in [Space::Trees, Space::Deletes] {
            wrong.extend(self.indexed_without_record(vnode, doubt, space).await?);
        }
        for place in wrong {
            self.settle_doubt(&place).await?;
        }
        Ok(())
    }

    async fn records_unlike_their_digests(
        &self,
        vnode: VnodeId,
        doubt: &Doubtful,
    ) -> anyhow::Result<Vec<Place>> {
        let mut wrong = Vec::new();
        let mut range = vnode_range(vnode);
        loop {
            let from = (&*self.disk, &self.replica.trees);
            let (records, next) = read_page(from, vnode, &range, |key| is_in(doubt, key)).await?;
            // A husk has no digest in the tree to compare with, so pass every husk on to `settle_doubt`.
            let unlike = records.into_iter().filter(|it| !it.is_in_tree() || !it.is_right());
            let mut unreadable = Vec::new();
            for Indexed { place, stored, .. } in unlike {
                if Summary::from_stored_bytes(&stored).is_err() {
                    unreadable.push((place.clone(), None));
                }
                wrong.push(place);
            }
            // A deleted large record can't be read once its value file is gone. Its key must not go into quarantine.
            self.remove_unless_indexed(&unreadable).await?;
            match next {
                Some(next) => range = next,
                None => return Ok(wrong),
            }
        }
    }

    async fn indexed_without_record(
        &self,
        vnode: VnodeId,
        doubt: &Doubtful,
        index: Space,
    ) -> Result<Vec<Place>, ReadError> {
        let path_of = |key: &Bytes| -> Option<KeyPath> {
            match index {
                Space::Trees => parse_tree_key(key).ok().map(|(_, _, path)| path),
                _ => parse_record_key(key).ok().map(|(_, path)| path),
            }
        };
        let mut missing = Vec::new();
        let mut cursor = self.disk.store.cursor(index, vnode_range(vnode));
        while let Some(entries) = cursor.next_page(PAGE).await? {
            for (key, value) in &entries {
                let Some(place) = path_of(key).map(|path| Place::new(vnode, path)) else {
                    continue;
                };
                let drop =
                    self.replica.trees.unswept_drop(&place).filter(|_| index == Space::Trees);
                let is_missing = is_in(doubt, place.key())
                    && drop.is_none_or(|drop| {
                        decode_digest_with_drop(key, value).is_some_and(|it| it.1 >= drop)
                    })
                    && self.disk.store.get(Space::Records, place.key().clone()).await?.is_none();
                if is_missing {
                    missing.push(place);
                }
            }
        }
        Ok(missing)
    }

    /// Checks one record that may be missing or outdated, and corrects it or quarantines its key.
    async fn settle_doubt(&self, place: &Place) -> anyhow::Result<()> {
        let terms = ChangeOptions { syncing: Syncing::Later, ..ChangeOptions::verifying() };
        let (_, done) = self.replica.change(place, Doubted, &terms).await?;
        Ok(done.await?)
    }
}

/// Resolves a mismatch in favour of the indexes. Removes a record that has no index entries. Quarantines a record that
/// differs from its entries, so that it is fetched from other replicas.
struct Doubted;

impl Edit for Doubted {
    type Refused = Refusal;

    fn next(self, now: &Stored) -> Result<Next, Refusal> {
        Ok(match now.health {
            Health::WrongTreeEntry(TreeEntry::Absent) => Next::Remove,
            Health::WrongTreeEntry(_) => Next::Quarantine,
            _ => Next::Keep,
        })
    }
}

fn is_in(doubt: &Doubtful, key: &Bytes) -> bool {
    (&doubt.first..=&doubt.last).contains(&key)
}
