//! Planted bugs that corrupt a round. Production builds contain none of this.

use std::collections::BTreeMap;

use super::lists::Asking;
use crate::runtime::instruments::PlantedBug;
use starling_protocol::changes::{ChangeStamp, DiskId, FeedRound, ListedChanges, RoundKey};
use starling_types::Key;

impl Asking<'_> {
    pub(super) fn has(&self, bug: PlantedBug) -> bool {
        self.changes.runtime.instruments.has(bug)
    }

    /// Builds a round from these lists, applying any planted bug.
    pub(super) fn round_of(&self, mut lists: BTreeMap<DiskId, ListedChanges>) -> FeedRound {
        let mut partitions = self.partitions.clone();
        if self.has(PlantedBug::OneReplicaFollowed) {
            for (disk, list) in &mut lists {
                list.entries
                    .retain(|entry| self.round_key(&entry.key).holders.places[0].0 == *disk);
            }
        } else if self.has(PlantedBug::LimitsIgnored) {
            lists.values_mut().for_each(|list| list.limits.clear());
        } else if self.has(PlantedBug::OneLimitEnough) {
            let mut changed = partitions.to_vec();
            changed.iter_mut().for_each(|holders| holders.majority = 1);
            partitions = changed.into();
        }
        FeedRound::new(partitions, lists)
    }

    /// Applies any planted bug to the replicas' reports about the keys.
    pub(super) fn spoil(&self, keys: &mut BTreeMap<Key, RoundKey>) {
        if self.has(PlantedBug::OneReplicaLeavesOut) {
            keys.values_mut().for_each(|key| key.holders.majority = 1);
        } else if self.has(PlantedBug::GoneKeyLeftOut) {
            let replicas = keys.values_mut().flat_map(|key| &mut key.replicas);
            let gone = replicas
                .filter_map(|replica| replica.held.as_mut())
                .filter(|held| held.heads.is_none());
            gone.for_each(|held| held.since = Some(ChangeStamp::default()));
        }
    }
}
