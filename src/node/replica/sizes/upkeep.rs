//! Measures the buckets with quotas: after a start, a new quota or a new vnode, and once a day.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};

use super::{ScanSubject, SizeScan, SizeTable, StoredBytes};
use crate::layout::Layout;
use crate::replica::Replica;
use crate::replica::holdings::resumed;
use crate::replica::vnode_walk::VnodeWalk;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_protocol::causality::Record;
use starling_storage::schema::{bucket_range, parse_record_key};
use starling_storage::{Page, ReadError, ScanLimit, Space};
use starling_types::{Bucket, Order};

const PAGE: ScanLimit = ScanLimit { entries: 256, bytes: 1 << 20 };

/// The highest and lowest rate of a scan. Client load slows the scan down.
const BYTES_PER_SECOND: u64 = 64 << 20;
const LEAST_BYTES_PER_SECOND: u64 = 4 << 20;

const MEASURE_EVERY: Duration = Duration::from_hours(24);
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// The interval at which the entries of expired values and of former vnodes are freed.
const TIDY_EVERY: Duration = Duration::from_secs(60);

/// How many buckets are tidied at once.
const TIDIED_AT_ONCE: usize = 64;

pub(crate) struct SizeUpkeep {
    replica: Arc<Replica>,
    seen: Option<Arc<Layout>>,
    tidy_at: Instant,
    retry_at: Option<Instant>,
}

impl Recurring for SizeUpkeep {
    const NAME: &'static str = "bucket-sizes";
    // The scan takes key locks, which clients may wait for.
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let Replica { layout, sizes, .. } = &*self.replica;
        let seen = self.seen.as_ref().map(|seen| seen.stamp);
        let timer = self.retry_at.unwrap_or(self.tidy_at);
        tokio::select! {
            biased;
            () = layout.present.wait_for(|present| *present != seen) => {}
            () = sizes.forgotten.notified() => {}
            () = sleep_until(timer), if sizes.is_used.load(Ordering::SeqCst) => {}
        }
    }

    async fn round(&mut self, report: &Report) -> RoundOutcome {
        let mut outcome = RoundOutcome::Done;
        let mut failed = Vec::new();
        self.retry_at = None;
        let mut pace =
            Pace::new(&self.replica.runtime, BYTES_PER_SECOND).at_least(LEAST_BYTES_PER_SECOND);
        while !self.is_stopping()
            && let Some(subject) = self.next_subject(&failed)
        {
            report.at(match &subject {
                ScanSubject::Vnode(vnode) => format!("vnode {vnode}"),
                ScanSubject::Bucket(bucket) => format!("bucket {bucket}"),
            });
            if let Err(error) = self.measure(&subject, &mut pace).await {
                outcome = RoundOutcome::Failed(error.to_string());
                self.retry_at = Some(Instant::now() + RETRY_AFTER);
                failed.push(subject);
            }
            self.replica.sizes.table.lock().scan = None;
        }
        if Instant::now() >= self.tidy_at {
            self.tidy().await;
            self.tidy_at = Instant::now() + TIDY_EVERY;
        }
        outcome
    }
}

impl SizeUpkeep {
    pub(crate) fn new(replica: &Arc<Replica>) -> Self {
        Self { replica: Arc::clone(replica), seen: None, tidy_at: Instant::now(), retry_at: None }
    }

    fn is_stopping(&self) -> bool {
        self.replica.runtime.phase.borrow().is_over()
    }

    /// Takes over the quotas and the vnodes of the current layout, which it returns.
    fn follow(&mut self) -> Option<Arc<Layout>> {
        let layout = self.replica.layout.get()?;
        let sizes = &self.replica.sizes;
        let before = self.seen.replace(Arc::clone(&layout));
        if before.as_ref().is_some_and(|before| before.stamp == layout.stamp) {
            return Some(layout);
        }
        let changed = layout.changed_buckets(before.as_deref().map(Layout::stamped).as_ref());
        let features = &layout.state.features;
        let mut table = sizes.table.lock();
        for bucket in changed.iter() {
            if features.quota(bucket).is_none() || features.exact(bucket).is_some() {
                table.buckets.remove(bucket);
                table.unmeasured.remove(bucket);
            } else if !table.buckets.contains_key(bucket) {
                table.buckets.insert(bucket.clone(), BTreeMap::new());
                table.unmeasured.insert(bucket.clone());
            }
        }
        sizes.is_used.store(!table.buckets.is_empty(), Ordering::SeqCst);
        if table.buckets.is_empty() {
            table.measured.clear();
        } else if before.is_some_and(|before| !before.has_ring_of(&layout)) {
            let own = BTreeSet::from_iter(layout.own_vnodes());
            table.measured.retain(|vnode, _| own.contains(vnode));
        }
        Some(layout)
    }

    /// The next scan: of a new bucket, or of a vnode that is not measured, or of one whose figures are outdated.
    fn next_subject(&mut self, failed: &[ScanSubject]) -> Option<ScanSubject> {
        let layout = self.follow()?;
        let mut table = self.replica.sizes.table.lock();
        if table.measured.is_empty() {
            table.unmeasured.clear();
        }
        let own = if table.buckets.is_empty() { Vec::new() } else { layout.own_vnodes() };
        // At a start, all vnodes up to the last measured one are done.
        let last = table.measured.keys().next_back();
        let (earlier, later) = own.split_at(own.partition_point(|vnode| Some(vnode) <= last));
        let missing =
            later.iter().chain(earlier).filter(|vnode| !table.measured.contains_key(vnode));
        let now = Instant::now();
        let old = table.measured.iter().filter(|(_, at)| now - **at >= MEASURE_EVERY);
        let vnodes = missing.chain(old.map(|(vnode, _)| vnode)).copied().map(ScanSubject::Vnode);
        let buckets = table.unmeasured.iter().cloned().map(ScanSubject::Bucket);
        buckets.chain(vnodes).find(|subject| !failed.contains(subject))
    }

    async fn measure(&self, subject: &ScanSubject, pace: &mut Pace) -> Result<(), ReadError> {
        let store = &self.replica.disk.store;
        let table = &self.replica.sizes.table;
        let (next, bytes, changed) = Default::default();
        table.lock().scan = Some(SizeScan { of: subject.clone(), next, bytes, changed });
        match subject {
            ScanSubject::Vnode(vnode) => {
                let first_from =
                    |from: &Bucket| Some(table.lock().buckets.range(from..).next()?.0.clone());
                let mut walk = VnodeWalk::new(*vnode);
                while self
                    .count(&walk.next_page(&**store, PAGE, first_from).await?, pace)
                    .await
                    .is_some()
                {}
            }
            ScanSubject::Bucket(bucket) => {
                let mut left: Vec<_> =
                    table.lock().measured.keys().map(|it| bucket_range(*it, bucket)).collect();
                loop {
                    let page =
                        store.walk(Space::Records, left.clone(), Order::Ascending, PAGE).await?;
                    let Some(next) = self.count(&page, pace).await else { break };
                    left = resumed(left, next);
                }
            }
        }
        Ok(())
    }

    /// Adds a page to the scan. Returns where the next page begins, unless the scan has ended or was given up.
    async fn count(&self, page: &Page, pace: &mut Pace) -> Option<Bytes> {
        // Wait for each key's lock. The page may include a write that has yet to report its size change. Without the
        // wait, that write would be counted twice: in the page, and by its report.
        for (key, _) in &page.entries {
            drop(self.replica.locks.lock(key).await);
        }
        let size_of = |(key, stored): &(Bytes, Bytes)| {
            let (_, path) = parse_record_key(key).ok()?;
            let record = Record::from_stored_bytes(stored.clone()).ok()?;
            Some((key.clone(), StoredBytes::of(&path.key, &record)))
        };
        let records = page.entries.iter().filter_map(size_of).collect();
        let now_ms = self.replica.runtime.shared_ms();
        let goes_on = self.replica.sizes.table.lock().add_page(records, page.next.as_ref(), now_ms);
        pace.rest(page.entries.iter().map(|(_, stored)| stored.len() as u64).sum()).await;
        page.next.clone().filter(|_| goes_on && !self.is_stopping())
    }

    /// Frees the memory that accounts for expired values, and for vnodes that are not measured.
    async fn tidy(&self) {
        let table = &self.replica.sizes.table;
        let all: Vec<Bucket> = table.lock().buckets.keys().cloned().collect();
        for some in all.chunks(TIDIED_AT_ONCE) {
            table.lock().tidy(some, self.replica.runtime.shared_ms());
            yield_now().await;
        }
    }
}

impl SizeTable {
    /// Adds the sizes of a page's records to the running scan, and ends the scan after its last page. Returns whether
    /// the scan goes on.
    fn add_page(
        &mut self,
        mut records: BTreeMap<Bytes, StoredBytes>,
        next: Option<&Bytes>,
        now_ms: u64,
    ) -> bool {
        let Some(mut scan) = self.scan.take() else { return false };
        let changed = std::mem::take(&mut scan.changed).into_iter();
        records.extend(changed.filter(|(key, _)| next.is_none_or(|next| key < next)));
        for (key, size) in records {
            let Ok((vnode, path)) = parse_record_key(&key) else { continue };
            let sum = scan.bytes.entry((path.bucket, vnode)).or_default();
            sum.add(&size);
            sum.drop_expired(now_ms);
        }
        match next.cloned() {
            Some(next) => self.scan = Some(SizeScan { next, ..scan }),
            None => self.take_result(scan),
        }
        next.is_some()
    }

    fn take_result(&mut self, scan: SizeScan) {
        match scan.of {
            ScanSubject::Vnode(vnode) => {
                self.buckets.values_mut().for_each(|sizes| drop(sizes.remove(&vnode)));
                self.measured.insert(vnode, Instant::now());
            }
            ScanSubject::Bucket(bucket) => {
                self.unmeasured.remove(&bucket);
                self.buckets.insert(bucket, BTreeMap::new());
            }
        }
        for ((bucket, vnode), size) in scan.bytes {
            self.buckets.entry(bucket).or_default().insert(vnode, size);
        }
    }

    fn tidy(&mut self, buckets: &[Bucket], now_ms: u64) {
        for bucket in buckets {
            let Some(sizes) = self.buckets.get_mut(bucket) else { continue };
            sizes.retain(|vnode, size| {
                size.drop_expired(now_ms);
                !size.is_empty() && self.measured.contains_key(vnode)
            });
        }
    }
}
