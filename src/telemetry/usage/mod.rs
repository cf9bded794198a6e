//! Which buckets and keys clients use through this node: totals for the metrics, and the busiest of the last minute.
//!
//! Clients choose the names, so every table here is bounded.

mod busiest;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::BuildHasher;
use std::time::Duration;

use foldhash::fast::RandomState;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::busiest::Busiest;
pub use self::busiest::Traffic;
use super::Sample;
use starling_types::{Bucket, Key, KeyPath};

/// How many buckets have series of their own.
pub const MOST_BUCKETS: usize = 100;

/// The label of all further buckets. No bucket can have this name.
pub const OTHER_BUCKETS: &str = "(other)";

/// When all series are taken, a bucket that has been idle this long loses its series, to make room for another bucket.
const IDLE: Duration = Duration::from_hours(1);

/// The last minute is counted in periods of this length.
const PERIOD: Duration = Duration::from_secs(10);
const MINUTE: Duration = Duration::from_secs(60);

/// A key with at least this many siblings is reported in `Top::siblings`.
const MANY_SIBLINGS: usize = 10;

/// How long a key with many siblings is still reported after its last request. The alert `StarlingManySiblings` waits
/// longer than this, so a single request can't trigger it.
const SIBLINGS_LISTED_FOR: Duration = Duration::from_secs(300);

/// The size of each ranking in `Top`: it lists this many names by requests, plus this many by bytes.
const MAX_LISTED: usize = 100;

/// The kind of a client's operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UseKind {
    Read,
    /// A write of a value, or of its expiry.
    Write,
    Delete,
    /// A read of one page of a list.
    List,
}

/// The labels of [`UseKind`], in its order.
const OPERATIONS: [&str; 4] = ["read", "write", "delete", "list"];

/// One request, or one operation of a batch.
#[derive(Clone, Copy, Debug)]
pub struct KeyUse<'a> {
    pub kind: UseKind,
    pub bucket: &'a Bucket,
    /// `None` for a request that lists keys.
    pub key: Option<&'a Key>,
    /// The size of the values that were read or written.
    pub bytes: u64,
    /// How many siblings the key has, if the request found that out.
    pub siblings: Option<usize>,
    /// The name of the caller's token, if it has one.
    pub token: Option<&'a str>,
}

/// The busiest buckets and keys of the last minute.
#[derive(Clone, Debug)]
pub struct Top {
    /// The time that the counts cover.
    pub covers: Duration,
    /// The busiest first.
    pub buckets: Vec<(Bucket, Traffic)>,
    /// The busiest first.
    pub keys: Vec<(KeyPath, Traffic)>,
    /// The names of tokens, the busiest first.
    pub tokens: Vec<(String, Traffic)>,
    /// Keys with many siblings and their counts, the highest first.
    pub siblings: Vec<(KeyPath, usize)>,
}

#[derive(Debug)]
pub struct Usage {
    hasher: RandomState,
    begun: Instant,
    tables: Mutex<UsageTables>,
}

#[derive(Debug, Default)]
struct UsageTables {
    totals: HashMap<Bucket, BucketTotals, RandomState>,
    others: BucketTotals,
    /// The oldest first. Periods without requests are missing.
    periods: VecDeque<UsagePeriod>,
    /// Keyed by the hash of the key.
    siblings: HashMap<u64, ManySiblings, RandomState>,
}

#[derive(Debug, Default)]
struct BucketTotals {
    /// Indexed by [`UseKind`].
    requests: [u64; 4],
    traffic: Traffic,
    /// The time of the last use, relative to the node's start.
    used: Duration,
}

#[derive(Debug, Default)]
struct UsagePeriod {
    /// Relative to the node's start.
    begins: Duration,
    buckets: Busiest<Bucket>,
    keys: Busiest<KeyPath>,
    tokens: Busiest<String>,
}

#[derive(Debug)]
struct ManySiblings {
    path: KeyPath,
    count: usize,
    /// Relative to the node's start.
    seen: Duration,
}

impl Default for Usage {
    fn default() -> Self {
        Self { hasher: RandomState::default(), begun: Instant::now(), tables: Mutex::default() }
    }
}

impl KeyUse<'_> {
    fn traffic(&self) -> Traffic {
        match self.kind {
            UseKind::Read | UseKind::List => {
                Traffic { reads: 1, read_bytes: self.bytes, ..Traffic::default() }
            }
            UseKind::Write | UseKind::Delete => {
                Traffic { writes: 1, written_bytes: self.bytes, ..Traffic::default() }
            }
        }
    }
}

impl Usage {
    /// Counts one use.
    pub fn count(&self, used: &KeyUse<'_>) {
        let bucket = used.bucket;
        let traffic = used.traffic();
        let of_bucket = self.hasher.hash_one(bucket);
        let keyed = used.key.map(|key| (key, self.hasher.hash_one((of_bucket, key))));
        let (mut tables, now) = self.tables();
        tables.add_to_totals(used, now);
        let period = tables.present_period(now);
        period.buckets.add(of_bucket, || bucket.clone(), traffic);
        if let Some(token) = used.token {
            period.tokens.add(self.hasher.hash_one(token), || token.to_owned(), traffic);
        }
        let Some((key, hash)) = keyed else { return };
        // A key may be a slice of a large request, which a clone would keep in memory.
        let copied = || KeyPath {
            bucket: bucket.clone(),
            key: Key::new(key.as_bytes().to_vec()).expect("it is a key already"),
        };
        period.keys.add(hash, copied, traffic);
        match used.siblings {
            Some(count @ MANY_SIBLINGS..) => {
                tables.list_siblings(hash, ManySiblings { path: copied(), count, seen: now })
            }
            Some(_) if !tables.siblings.is_empty() => drop(tables.siblings.remove(&hash)),
            _ => {}
        }
    }

    /// The busiest buckets and keys of the last minute.
    pub fn top(&self) -> Top {
        let (mut tables, now) = self.tables();
        tables.forget(now);
        let siblings = tables.siblings.values().map(|it| (it.path.clone(), it.count));
        let mut siblings: Vec<(KeyPath, usize)> = siblings.collect();
        siblings.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
        Top {
            covers: (now - first_period(now)).max(Duration::from_secs(1)),
            buckets: Busiest::top(tables.periods.iter().map(|period| &period.buckets), MAX_LISTED),
            keys: Busiest::top(tables.periods.iter().map(|period| &period.keys), MAX_LISTED),
            tokens: Busiest::top(tables.periods.iter().map(|period| &period.tokens), MAX_LISTED),
            siblings,
        }
    }

    /// The metrics of the buckets.
    pub fn samples(&self) -> Vec<Sample> {
        let (mut tables, now) = self.tables();
        tables.forget(now);
        let named = tables.totals.iter().map(|(bucket, totals)| (bucket.as_str(), totals));
        let all = named.chain([(OTHER_BUCKETS, &tables.others)]);
        let mut samples: Vec<Sample> =
            all.flat_map(|(bucket, totals)| totals.samples(bucket)).collect();
        let mut most: BTreeMap<&Bucket, usize> = BTreeMap::new();
        for ManySiblings { path, count, .. } in tables.siblings.values() {
            let most = most.entry(&path.bucket).or_default();
            *most = (*most).max(*count);
        }
        let help = "The most siblings of a key that was used lately, if it has many";
        let of = |(bucket, count): (&Bucket, usize)| {
            Sample::gauge("bucket_most_siblings", help, count as f64)
                .with_label("bucket", bucket.as_str())
        };
        samples.extend(most.into_iter().map(of));
        samples
    }

    /// Locks the tables, and returns the time since the start. The time is read under the lock, so that periods stay in
    /// order.
    fn tables(&self) -> (MutexGuard<'_, UsageTables>, Duration) {
        let tables = self.tables.lock();
        (tables, self.begun.elapsed())
    }
}

/// The start of the period that contains `moment`.
fn period_of(moment: Duration) -> Duration {
    Duration::from_secs(moment.as_secs() - moment.as_secs() % PERIOD.as_secs())
}

/// The start of the oldest period within the last minute.
fn first_period(now: Duration) -> Duration {
    (period_of(now) + PERIOD).saturating_sub(MINUTE)
}

impl UsageTables {
    fn add_to_totals(&mut self, used: &KeyUse<'_>, now: Duration) {
        let has_room = self.totals.len() < MOST_BUCKETS;
        let totals = match self.totals.get_mut(used.bucket) {
            Some(totals) => totals,
            None if has_room => self.totals.entry(used.bucket.clone()).or_default(),
            None => &mut self.others,
        };
        totals.requests[used.kind as usize] += 1;
        totals.traffic += used.traffic();
        totals.used = now;
    }

    fn present_period(&mut self, now: Duration) -> &mut UsagePeriod {
        let begins = period_of(now);
        if self.periods.back().is_none_or(|period| period.begins != begins) {
            self.forget(now);
            self.periods.push_back(UsagePeriod { begins, ..UsagePeriod::default() });
        }
        self.periods.back_mut().expect("there is one now")
    }

    fn list_siblings(&mut self, hash: u64, key: ManySiblings) {
        self.siblings.insert(hash, key);
        if self.siblings.len() > MAX_LISTED {
            let fewest = self.siblings.iter().min_by_key(|(_, it)| it.count).map(|(hash, _)| *hash);
            self.siblings.retain(|hash, _| Some(*hash) != fewest);
        }
    }

    /// Drops expired entries.
    fn forget(&mut self, now: Duration) {
        self.periods.retain(|period| period.begins >= first_period(now));
        self.siblings.retain(|_, key| now - key.seen < SIBLINGS_LISTED_FOR);
        if self.totals.len() >= MOST_BUCKETS {
            self.totals.retain(|_, totals| now - totals.used < IDLE);
        }
    }
}

impl BucketTotals {
    fn samples(&self, bucket: &str) -> Vec<Sample> {
        let used = OPERATIONS.into_iter().zip(self.requests).filter(|(_, count)| *count > 0);
        let help = "Requests for keys of a bucket; each operation of a batch counts";
        let requests = used.map(|(operation, count)| {
            Sample::counter("bucket_requests", help, count as f64)
                .with_label("operation", operation)
        });
        let Traffic { read_bytes, written_bytes, .. } = self.traffic;
        let bytes = [
            Sample::counter(
                "bucket_read_bytes",
                "Bytes of values that clients have read",
                read_bytes as f64,
            ),
            Sample::counter(
                "bucket_written_bytes",
                "Bytes of values that clients have written",
                written_bytes as f64,
            ),
        ];
        let bytes = bytes.into_iter().filter(|_| self.traffic != Traffic::default());
        requests.chain(bytes).map(|sample| sample.with_label("bucket", bucket)).collect()
    }
}
