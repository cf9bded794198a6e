//! Computes metrics from this node's records: the keys and bytes of each bucket, and the number of deleted or expired
//! keys that have a purge date ([`Metrics::dated_tombstones`]).
//!
//! Counting at each write would slow writes down. Instead a scrape starts a slow pass over all records, and later
//! scrapes show its result. A node that nobody scrapes counts nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use starling_node::Clock;
use starling_protocol::causality::{Liveness, Outline};
use starling_storage::schema::parse_record_key;
use starling_storage::{KeyRange, ReadError, ScanLimit, Space, Store};
use starling_telemetry::usage::{MOST_BUCKETS, OTHER_BUCKETS};
use starling_telemetry::{Metrics, Sample};

const PAGE: ScanLimit = ScanLimit { entries: 1_024, bytes: 1 << 20 };

/// After each page, the pass rests this many times as long as the page took.
const RESTS_TIMES: u32 = 49;

/// The shortest time between two passes.
const BETWEEN_PASSES: Duration = Duration::from_secs(30);

/// The maximum number of buckets that a pass counts separately.
const MAX_COUNTED: usize = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct BucketSize {
    keys: u64,
    bytes: u64,
    expired_bytes: u64,
}

#[derive(Debug, Default)]
struct Census {
    buckets: BTreeMap<String, BucketSize>,
    /// See [`Metrics::dated_tombstones`]. The node counts all other tombstones as it writes them.
    dated_tombstones: i64,
}

/// Adds the sizes of the buckets to the metrics. Counting stops when the background runtime shuts down.
pub(super) fn register_census(
    metrics: &Metrics,
    store: Arc<dyn Store>,
    clock: Arc<dyn Clock>,
    background: &Handle,
) {
    let samples = Arc::new(Mutex::new(Vec::new()));
    let scraped = Arc::new(Notify::new());
    let published = Arc::clone(&samples);
    let wanted = Arc::clone(&scraped);
    let gauges = metrics.clone();
    background.spawn(async move {
        loop {
            wanted.notified().await;
            match Census::of(&*store, &*clock).await {
                Ok(census) => {
                    gauges.dated_tombstones(census.dated_tombstones);
                    *published.lock() = census.samples()
                }
                Err(error) => tracing::debug!(%error, "the keys of the buckets were not counted"),
            }
            sleep(BETWEEN_PASSES).await;
        }
    });
    metrics.register_samples(move || {
        scraped.notify_one();
        samples.lock().clone()
    });
}

impl Census {
    async fn of(store: &dyn Store, clock: &dyn Clock) -> Result<Self, ReadError> {
        let mut census = Self::default();
        let mut cursor = store.cursor(Space::Outlines, KeyRange::all());
        let mut begun = Instant::now();
        while let Some(entries) = cursor.next_page(PAGE).await? {
            let now_ms = clock.wall_ms();
            entries.into_iter().for_each(|(key, record)| census.add(&key, &record, now_ms));
            if !cursor.is_done() {
                sleep(begun.elapsed() * RESTS_TIMES).await;
                begun = Instant::now();
            }
        }
        Ok(census)
    }

    /// Counts a record, unless it is damaged.
    fn add(&mut self, key: &[u8], stored: &Bytes, now_ms: u64) {
        let (Ok((_, path)), Ok((outline, _))) = (parse_record_key(key), Outline::decode(stored))
        else {
            return;
        };
        let record = &outline.record;
        let shown = record.at(now_ms);
        let size = BucketSize {
            keys: u64::from(shown.has_live_value()),
            bytes: outline.body_bytes(shown.versions()),
            expired_bytes: outline.expired_bytes(now_ms),
        };
        if size != BucketSize::default() {
            let bucket = path.bucket.as_str();
            let is_counted = self.buckets.len() < MAX_COUNTED || self.buckets.contains_key(bucket);
            self.grow(if is_counted { bucket } else { OTHER_BUCKETS }, size);
        }
        if size.keys == 0
            && !record.is_husk()
            && record.may_go_from().is_some_and(|from_ms| from_ms > 0)
        {
            self.dated_tombstones += 1;
        }
    }

    fn grow(&mut self, bucket: &str, by: BucketSize) {
        let size = self.buckets.entry(bucket.to_owned()).or_default();
        size.keys += by.keys;
        size.bytes += by.bytes;
        size.expired_bytes += by.expired_bytes;
    }

    /// The buckets with the most keys, and all others together.
    fn samples(self) -> Vec<Sample> {
        let mut all: Vec<(String, BucketSize)> = self.buckets.into_iter().collect();
        all.sort_by_key(|(_, size)| std::cmp::Reverse(size.keys));
        let mut shown = Self::default();
        for (rank, (bucket, size)) in all.into_iter().enumerate() {
            shown.grow(if rank < MOST_BUCKETS { &bucket } else { OTHER_BUCKETS }, size);
        }
        let samples = shown.buckets.iter().flat_map(|(bucket, size)| {
            let keys = Sample::gauge(
                "bucket_keys",
                "Keys with a value that this node stores",
                size.keys as f64,
            );
            let bytes = Sample::gauge(
                "bucket_stored_bytes",
                "Size of the values that this node stores",
                size.bytes as f64,
            );
            let expired = Sample::gauge(
                "bucket_expired_bytes",
                "Size of the expired values that this node still stores",
                size.expired_bytes as f64,
            );
            [keys, bytes, expired].map(|sample| sample.with_label("bucket", bucket))
        });
        samples.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_smallest_buckets_share_a_series() {
        let mut census = Census::default();
        for keys in 1..=MOST_BUCKETS as u64 + 3 {
            census.grow(&format!("b{keys}"), BucketSize { keys, ..BucketSize::default() });
        }
        let samples = census.samples();
        let keys: Vec<&Sample> = samples.iter().filter(|it| it.name == "bucket_keys").collect();
        assert_eq!(keys.len(), MOST_BUCKETS + 1);
        assert_eq!((&*keys[0].labels[0].1, keys[0].value), (OTHER_BUCKETS, 6.0));
    }
}
