//! Lists the digests of all records of a bucket for another site, deleted and expired keys included.

use std::collections::BTreeMap;

use super::MAX_PARTITIONS;
use super::pages::PageJob;
use crate::coordinator::Coordinator;
use crate::layout::Layout;
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::Part;
use starling_protocol::causality::{Liveness, Summary};
use starling_protocol::listing::{CopyPoint, FoundRecord, MergedPage, merge};
use starling_protocol::operation::OperationError;
use starling_types::{Bucket, Key, KeyRange, Level, Order, PartitionId};

/// The maximum bytes of records that a replica reads per request.
const READ_BYTES: u32 = 4 << 20;

/// Keys with the digests of their records; `None` where replicas differ.
pub(crate) type KeyDigests = Vec<(Key, Option<u64>)>;

impl Coordinator {
    /// Lists up to `limit` keys at a level. Also returns the position to resume from; `None` at the end. A damaged key is
    /// listed without a digest.
    pub(crate) async fn list_digests(
        &self,
        layout: &Layout,
        terms: &CallOptions,
        bucket: &Bucket,
        level: Level,
        mut at: CopyPoint,
        limit: usize,
    ) -> Result<(KeyDigests, Option<CopyPoint>), OperationError> {
        let end = layout.state.partitions.get();
        let mut listed = KeyDigests::new();
        // First finish the current partition, then read whole partitions. That takes two requests, because a request
        // has one key range.
        for count in [u32::from(!at.start.is_empty()), MAX_PARTITIONS] {
            let job = PageJob {
                bucket: bucket.clone(),
                range: KeyRange::all().resume_at(at.start.clone()),
                order: Order::Ascending,
                level,
                part: Part::Outline,
                max_records: (limit - listed.len()).max(1) as u32,
                max_bytes: READ_BYTES,
                terms: terms.clone(),
            };
            let partitions = (at.partition..end).take(count as usize);
            let sets = partitions.map(|number| layout.set_in(bucket, PartitionId::new(number)));
            for pages in self.read_pages(&job, sets.collect()).await? {
                let pages = match (pages, Key::new(at.start.clone())) {
                    // A replica's page ends at its first damaged key, so the next page fails at exactly that key.
                    (Err(OperationError::Damaged(_)), Ok(key)) => {
                        let start = Order::Ascending.behind(key.as_bytes());
                        listed.push((key, None));
                        return Ok((listed, Some(CopyPoint { start, ..at })));
                    }
                    (pages, _) => pages?,
                };
                let records = pages.iter().flat_map(|page| &page.records);
                let digests: BTreeMap<Key, u64> =
                    records.map(|record| (record.key.clone(), record.digest)).collect();
                let MergedPage { mut keys, rest } = merge(pages, Order::Ascending);
                if self.runtime.instruments.has(PlantedBug::CopyWithoutTombstones) {
                    keys.retain(|(_, found)| found.as_ref().is_none_or(has_value));
                }
                let mut keys = keys.into_iter();
                let fitting = keys.by_ref().take(limit - listed.len());
                listed.extend(
                    fitting.map(|(key, agreed)| (key.clone(), agreed.map(|_| digests[&key]))),
                );
                if let Some(start) = keys.next().map(|(key, _)| key.into()).or(rest) {
                    return Ok((listed, Some(CopyPoint { start, ..at })));
                }
                at = CopyPoint { partition: at.partition + 1, ..CopyPoint::default() };
            }
        }
        Ok((listed, (at.partition < end).then_some(at)))
    }
}

fn has_value(found: &FoundRecord) -> bool {
    Summary::from_stored_bytes(&found.record).is_ok_and(|record| record.has_live_value())
}
