//! Asks the other sites of a shared bucket for permission before two steps of a purge, and before an expired value is
//! freed (correctness, section 19).

use std::collections::BTreeMap;

use crate::layout::{Layout, Place};
use crate::repair::Repair;
use crate::runtime::instruments::PlantedBug;
use starling_api::replication::{Base64Key, ExpectedRecord, HexDigest, MOST_KEYS};
use starling_peer::messages::PurgeKey;
use starling_protocol::causality::Record;
use starling_types::{Bucket, VnodeId};

/// The step of a purge that comes next.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NextStep {
    /// Every replica at the other sites has to hold exactly this record, or its husk. Then no site can send the deleted
    /// value again.
    Strip,
    /// Every replica at the other sites has to hold exactly this husk, or nothing. A site that still has the tombstone
    /// can strip it only while this site keeps the husk.
    Fence,
    /// Every replica at the other sites has to hold exactly this record, with values that have expired by its clock, or
    /// the record without these values.
    FreeExpired,
}

impl Repair {
    /// The keys for which all other sites allow the next step. Keys of buckets that are not shared always pass.
    pub(super) async fn allowed_by_sites(
        &self,
        layout: &Layout,
        vnode: VnodeId,
        step: NextStep,
        mut keys: Vec<PurgeKey>,
    ) -> Vec<PurgeKey> {
        let has = |bug| self.runtime.instruments.has(bug);
        if has(PlantedBug::PurgeAlone)
            || (step == NextStep::Fence && has(PlantedBug::DeleteUnasked))
        {
            return keys;
        }
        let mut shared: BTreeMap<Bucket, Vec<PurgeKey>> = BTreeMap::new();
        for key in
            keys.extract_if(.., |(path, _)| layout.state.features.sites().is_shared(&path.bucket))
        {
            shared.entry(key.0.bucket.clone()).or_default().push(key);
        }
        for (bucket, of_bucket) in &shared {
            for asked in of_bucket.chunks(MOST_KEYS) {
                // Skip the bucket if a site has become unreachable. Otherwise the purge of every vnode would wait for
                // that site.
                if !self.links.may_purge(layout, bucket) {
                    break;
                }
                let mut expected = Vec::with_capacity(asked.len());
                for key in asked {
                    expected.push(self.expected_record(vnode, step, key).await);
                }
                let held = self.links.held_elsewhere(layout, bucket, expected).await;
                keys.extend(
                    asked
                        .iter()
                        .zip(held)
                        .filter(|(_, is_held)| *is_held)
                        .map(|(key, _)| key.clone()),
                );
            }
        }
        keys
    }

    async fn expected_record(
        &self,
        vnode: VnodeId,
        step: NextStep,
        (path, digest): &PurgeKey,
    ) -> ExpectedRecord {
        // If the record has changed meanwhile, its next digest can't be computed. Then accept only the original one.
        let after = async |step: fn(&Record) -> Record| {
            let outline = self.replica.outline(&Place::new(vnode, path.clone())).await;
            let record = outline.map(|it| it.record).filter(|record| record.digest() == *digest);
            record.map_or(*digest, |record| step(&record).digest())
        };
        let after = match step {
            NextStep::Fence => Record::absent().digest(),
            NextStep::Strip => after(Record::husk).await,
            NextStep::FreeExpired => after(Record::freed).await,
        };
        ExpectedRecord {
            key64: Base64Key(path.key.clone()),
            digests: [*digest, after].map(HexDigest),
        }
    }
}
