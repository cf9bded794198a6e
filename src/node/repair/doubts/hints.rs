//! Removes delivered hints that are back, because a damaged file had their removal (correctness, section 4).
//!
//! Most such hints are harmless: they are delivered again. But after a drop or a purge, nothing on the replicas is left
//! to refuse their records.

use std::collections::BTreeSet;

use super::Doubts;
use crate::disk::directory::DirectoryError;
use crate::layout::Layout;
use crate::replica::hints::{Hint, HintOrigin, PAGE};
use crate::runtime::instruments::PlantedBug;
use starling_storage::schema::parse_hint_key;
use starling_storage::{Batch, Doubtful, KeyRange, Space, Syncing};
use starling_types::{Bucket, VnodeId};

/// The evidence about a hint with a record.
enum HintStanding {
    /// No drop of its bucket and no purge of its partition has followed it.
    Harmless,
    /// This node has confirmed to a drop or a purge that the hint was gone.
    Returned,
    /// The hint may be back, or may hold the only copy of a write.
    Unknown,
}

impl Doubts {
    /// Checks the hints in a damaged range. If any of them can't be judged, it stays, and the alarm is raised.
    pub(super) async fn check_hints(
        &self,
        layout: &Layout,
        doubt: &Doubtful,
    ) -> Result<(), DirectoryError> {
        tracing::error!(
            "a file of hints was damaged. Writes with `consistency=any` or `sloppy=true` are lost if no replica has them"
        );
        self.disk.lasting_alarm("lost-hints").await?;
        let cause = match self.remove_returned_hints(layout, doubt).await {
            Ok(buckets) if buckets.is_empty() => None,
            Ok(buckets) => {
                let names = Vec::from_iter(buckets.iter().map(Bucket::as_str)).join(", ");
                Some(format!("hints of these buckets may have been delivered before: {names}"))
            }
            Err(DirectoryError::Read(error)) => Some(format!("hints can't be checked: {error}")),
            Err(error) => return Err(error),
        };
        match cause {
            Some(cause) => self.report_lost_deletions(&cause).await,
            None => Ok(()),
        }
    }

    /// Returns the buckets of the hints that can't be judged.
    async fn remove_returned_hints(
        &self,
        layout: &Layout,
        doubt: &Doubtful,
    ) -> Result<BTreeSet<Bucket>, DirectoryError> {
        let range = KeyRange { start: doubt.first.clone(), ..KeyRange::only(doubt.last.clone()) };
        let mut cursor = self.disk.store.cursor(Space::Hints, range);
        let restored_at = self.disk.directory().restored_at().await?;
        let work = "looking for delivered hints that are back";
        let mut checked = 0;
        let mut unknown = BTreeSet::new();
        while let Some(hints) = cursor.next_page(PAGE).await? {
            self.runtime.set_start_progress(work, &format!("{work}: {checked} checked so far"));
            checked += hints.len();
            let mut batch = Batch::default();
            for (key, value) in hints {
                // A hint without a record only sends this node's present record. A damaged hint is never delivered.
                let (Ok((_, vnode, path)), Ok((Hint { record: Some(_), .. }, origin))) =
                    (parse_hint_key(&key), Hint::decode_with_origin(&value))
                else {
                    continue;
                };
                match self.standing_of(layout, vnode, &path.bucket, origin, restored_at).await? {
                    HintStanding::Harmless => {}
                    HintStanding::Returned => batch.delete(Space::Hints, key),
                    HintStanding::Unknown => drop(unknown.insert(path.bucket)),
                }
            }
            if !batch.is_empty() {
                self.replica.hints.doubt();
                // The store may forget the range only once these hints are gone for good.
                self.disk.commit(batch, Syncing::Always).await?;
            }
        }
        self.replica.hints.count_if_in_doubt().await?;
        Ok(unknown)
    }

    async fn standing_of(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        bucket: &Bucket,
        origin: Option<HintOrigin>,
        restored_at: u64,
    ) -> Result<HintStanding, DirectoryError> {
        let Some(origin) = origin else { return Ok(HintStanding::Unknown) };
        if self.runtime.instruments.has(PlantedBug::ReturnedHintsKept) {
            return Ok(HintStanding::Harmless);
        }
        let drops = layout.state.features.drops();
        let last_drop = match layout.state.features.is_dropping(bucket) {
            true => Some(drops.finished() + 1),
            false => drops.last_of(bucket),
        };
        // A drop that this directory has yet to carry out removes the hint itself, or sets it aside.
        let is_dropped =
            last_drop.is_some_and(|it| origin.drop < it && it <= self.replica.last_drop());
        let hintless_at = self.disk.directory().hintless_at(vnode.partition).await?;
        let may_have_missed_purges = origin.sequence < restored_at;
        // The cluster remembers only the buckets of its last drops.
        let may_be_forgotten = last_drop.is_none() && drops.since(origin.drop).is_none();
        Ok(if is_dropped || origin.sequence < hintless_at {
            HintStanding::Returned
        } else if may_have_missed_purges || may_be_forgotten {
            HintStanding::Unknown
        } else {
            HintStanding::Harmless
        })
    }
}
