//! Measures the buckets with quotas: after a start, a new quota or a new vnode, and once a day.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{MeasuredSize, SizeScan, StoredBytes};
use crate::layout::Layout;
use crate::replica::Replica;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::causality::Record;
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::{bucket_range, parse_record_key};
use starling_storage::{Page, ReadError, ScanLimit, Space};
use starling_types::{Bucket, VnodeId};

const PAGE: ScanLimit = ScanLimit { entries: 256, bytes: 1 << 20 };

/// The highest and lowest rate of a scan. Client load slows the scan down.
const BYTES_PER_SECOND: u64 = 64 << 20;
const LEAST_BYTES_PER_SECOND: u64 = 4 << 20;

const MEASURE_EVERY: Duration = Duration::from_secs(24 * 3_600);
const LOOK_EVERY: Duration = Duration::from_secs(3_600);
const RETRY_AFTER: Duration = Duration::from_secs(5);

pub struct SizeUpkeep {
    replica: Arc<Replica>,
    seen: Option<StateStamp>,
    again_after: Duration,
}

impl Recurring for SizeUpkeep {
    const NAME: &'static str = "bucket-sizes";
    // The scan takes key locks, which clients may wait for.
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let Replica { layout, sizes, .. } = &*self.replica;
        tokio::select! {
            biased;
            () = layout.present.wait_for(|present| *present != self.seen) => {}
            () = sizes.forgotten.notified() => {}
            () = sleep(self.again_after) => {}
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let Some(layout) = self.replica.layout.get() else { return RoundOutcome::Done };
        (self.seen, self.again_after) = (Some(layout.stamp), LOOK_EVERY);
        let mut outcome = RoundOutcome::Done;
        for (bucket, vnode) in self.unmeasured(&layout) {
            if self.is_stopping() || self.replica.layout.is_past(&layout.stamp) {
                break;
            }
            report.at(format!("bucket {bucket}"));
            if let Err(error) = self.measure(bucket, vnode).await {
                (outcome, self.again_after) =
                    (RoundOutcome::Failed(error.to_string()), RETRY_AFTER);
            }
            self.replica.sizes.table.lock().scan = None;
        }
        outcome
    }
}

impl SizeUpkeep {
    pub fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), seen: None, again_after: LOOK_EVERY }
    }

    fn is_stopping(&self) -> bool {
        self.replica.runtime.phase.borrow().is_over()
    }

    /// Discards sizes that are no longer needed. Returns the sizes to measure: first the missing, then the outdated
    /// ones.
    fn unmeasured(&self, layout: &Layout) -> Vec<(Bucket, VnodeId)> {
        let (state, own) = (&layout.state, layout.own_vnodes());
        let mut wanted = BTreeSet::new();
        for (bucket, _) in
            state.features.quotas().filter(|(it, _)| state.features.exact(it).is_none())
        {
            let table = state.factor_of(bucket);
            wanted.extend(
                own.iter().filter(|it| it.table == table).map(|vnode| (bucket.clone(), *vnode)),
            );
        }
        let mut table = self.replica.sizes.table.lock();
        table.measured.retain(|of, _| wanted.contains(of));
        self.replica.sizes.is_used.store(!wanted.is_empty(), Ordering::SeqCst);
        let old = table.measured.iter().filter(|(_, size)| size.scanned.elapsed() >= MEASURE_EVERY);
        let missing = wanted.into_iter().filter(|of| !table.measured.contains_key(of));
        missing.chain(old.map(|(of, _)| of.clone())).collect()
    }

    async fn measure(&self, bucket: Bucket, vnode: VnodeId) -> Result<(), ReadError> {
        let Replica { runtime, disk, locks, sizes, .. } = &*self.replica;
        let mut range = bucket_range(vnode, &bucket);
        sizes.table.lock().scan = Some(SizeScan {
            of: (bucket, vnode),
            next: Bytes::new(),
            bytes: StoredBytes::default(),
            changed: BTreeMap::new(),
        });
        let mut pace = Pace::new(runtime, BYTES_PER_SECOND).at_least(LEAST_BYTES_PER_SECOND);
        while !self.is_stopping() {
            let page = disk.store.scan(Space::Records, range.clone(), PAGE).await?;
            // Wait for each key's lock. The page may include a write that has yet to report its size change. Without
            // the wait, that write would be counted twice: in the page, and by its report.
            for (key, _) in &page.entries {
                drop(locks.lock(key).await);
            }
            let next = self.count(&page);
            pace.rest(page.entries.iter().map(|(_, stored)| stored.len() as u64).sum()).await;
            let Some(next) = next else { break };
            range = range.resume_at(next);
        }
        Ok(())
    }

    /// Adds a page to the scan. Returns where the next page begins, unless the scan has ended or was given up.
    fn count(&self, page: &Page) -> Option<Bytes> {
        let size_of = |(key, stored): &(Bytes, Bytes)| {
            let ((_, path), record) =
                (parse_record_key(key).ok()?, Record::from_stored_bytes(stored.clone()).ok()?);
            Some((key.clone(), StoredBytes::of(&path.key, &record)))
        };
        let mut records: BTreeMap<Bytes, StoredBytes> =
            page.entries.iter().filter_map(size_of).collect();
        let now_ms = self.replica.runtime.shared_ms();
        let mut table = self.replica.sizes.table.lock();
        let mut scan = table.scan.take()?;
        let changed = std::mem::take(&mut scan.changed).into_iter();
        records.extend(changed.filter(|(key, _)| page.next.as_ref().is_none_or(|next| key < next)));
        records.values().for_each(|size| scan.bytes.add(size));
        scan.bytes.drop_expired(now_ms);
        match page.next.clone() {
            Some(next) => table.scan = Some(SizeScan { next, ..scan }),
            None => drop(
                table
                    .measured
                    .insert(scan.of, MeasuredSize { bytes: scan.bytes, scanned: Instant::now() }),
            ),
        }
        page.next.clone()
    }
}
