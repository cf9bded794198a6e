//! Removes deleted records that are back, because a damaged file had their deletion (correctness, section 5, rule 5).
//!
//! A record goes only on the word of its digests. Call this before any digest is rebuilt from the records.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::{Doubts, concerns, held_vnodes, is_in};
use crate::disk::directory::DirectoryError;
use crate::layout::{Layout, Place};
use crate::replica::tree_entry::TreeEntry;
use crate::replica::trees::PAGE;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::Estimate;
use starling_protocol::causality::Summary;
use starling_storage::schema::{bucket_range, parse_record_key, vnode_range};
use starling_storage::{Batch, Doubtful, KeyRange, Space, Syncing};
use starling_types::VnodeId;

/// A record in a damaged range, and its tree entry. `None` if the record can't be read.
pub(super) type Suspect = (Place, Option<TreeEntry>);

impl Doubts {
    /// Removes those returned records that the comparison with the indexes would not find later.
    ///
    /// # Errors
    /// A vnode whose digests would be rebuilt was not checked. The new digests would vouch for its returned records.
    pub(super) async fn remove_returned(&self, layout: &Layout) -> Result<(), DirectoryError> {
        // A former holder hands its records over, so its vnodes count too.
        let held = held_vnodes(layout);
        let known = self.replica.trees.known();
        let work = "looking for deleted records that are back";
        let mut unknown = BTreeSet::new();
        let mut unchecked = None;
        for doubt in self.ranges.iter().filter(|doubt| doubt.space == Space::Records) {
            let vnodes =
                Vec::from_iter(held.union(&known).filter(|vnode| concerns(doubt, **vnode)));
            let mut estimate = Estimate::default();
            for (done, &&vnode) in vnodes.iter().enumerate() {
                if self.has_doubtful_digests(vnode) {
                    unknown.insert(vnode);
                }
                for range in self.ranges_to_check(vnode, held.contains(&vnode)) {
                    let progress = estimate.describe(work, done, vnodes.len());
                    self.runtime.set_start_progress(work, &progress);
                    match self.check_range(vnode, range, doubt).await {
                        Ok(()) => {}
                        Err(error) if self.has_doubtful_indexes(vnode) => return Err(error),
                        Err(error) => {
                            self.are_open.store(true, Ordering::SeqCst);
                            unchecked = Some(format!("vnode {vnode} can't be checked: {error}"));
                        }
                    }
                }
            }
        }
        let both = format!("records and their digests were damaged in {} vnodes", unknown.len());
        match unchecked.or((!unknown.is_empty()).then_some(both)) {
            Some(cause) => self.report_lost_deletions(&cause).await,
            None => Ok(()),
        }
    }

    pub(super) async fn report_lost_deletions(&self, cause: &str) -> Result<(), DirectoryError> {
        tracing::error!(
            cause,
            "keys that were deleted or dropped before a file was damaged may be back. Look for such keys, delete them again, and run `starling cluster acknowledge`"
        );
        Ok(self.disk.lasting_alarm("lost-deletions").await?)
    }

    /// The comparison skips former vnodes, and can't tell anything after a rebuild. An unswept vnode still has the
    /// digests of its dropped records.
    fn ranges_to_check(&self, vnode: VnodeId, is_held: bool) -> Vec<KeyRange> {
        let is_compared = is_held && !self.has_doubtful_indexes(vnode);
        if !is_compared && !self.has_doubtful_digests(vnode) {
            return vec![vnode_range(vnode)];
        }
        let dropped = self.replica.trees.unswept_buckets(vnode).into_iter();
        dropped.filter(|(_, drop)| *drop > 0).map(|(it, _)| bucket_range(vnode, &it)).collect()
    }

    async fn check_range(
        &self,
        vnode: VnodeId,
        range: KeyRange,
        doubt: &Doubtful,
    ) -> Result<(), DirectoryError> {
        let mut cursor = self.disk.store.cursor(Space::Records, range);
        while let Some(records) = cursor.next_page(PAGE).await? {
            let mut suspects = Vec::new();
            for (key, stored) in records.iter().filter(|(key, _)| is_in(doubt, key)) {
                let entry = Summary::from_stored_bytes(stored).ok().map(|it| TreeEntry::of(&it));
                suspects.extend(parse_record_key(key).map(|it| (Place::new(vnode, it.1), entry)));
            }
            self.remove_unless_indexed(&suspects).await?;
        }
        Ok(())
    }

    /// Removes those records of a vnode that the indexes show to be deleted or replaced. The comparison then quarantines a
    /// key whose digest is left without a record.
    pub(super) async fn remove_unless_indexed(
        &self,
        suspects: &[Suspect],
    ) -> Result<(), DirectoryError> {
        let places: Vec<Place> = suspects.iter().map(|(place, _)| place.clone()).collect();
        let digests = self.replica.trees.stored_digests_with_drops(&places).await?;
        let mut batch = Batch::default();
        for ((place, entry), stored) in suspects.iter().zip(digests) {
            let drop = self.replica.trees.unswept_drop(place).unwrap_or(0);
            let is_planted = self.runtime.instruments.has(PlantedBug::OldDigestsVouch);
            let is_current = |(_, after_drop): &(u64, u64)| *after_drop >= drop || is_planted;
            let digest = stored.filter(is_current).map(|(digest, _)| digest);
            let in_tree = entry.and_then(TreeEntry::in_tree);
            let is_gone = if self.has_doubtful_digests(place.vnode) {
                // The digest of a new record may be lost, so only its old digest proves that a record was dropped.
                digest.is_none() && in_tree.is_some() && stored.map(|(old, _)| old) == in_tree
            } else if in_tree.is_some() {
                digest != in_tree
            } else {
                // A husk has no digest, and a record that can't be read may be a husk.
                digest.is_none()
                    && (entry.is_none() || !self.has_doubtful_indexes(place.vnode))
                    && self.disk.store.get(Space::Deletes, place.key().clone()).await?.is_none()
            };
            if is_gone {
                batch.delete(Space::Records, place.key().clone());
            }
        }
        if !batch.is_empty() {
            self.disk.commit(batch, Syncing::Later).await?;
        }
        Ok(())
    }
}
