//! Counts the requests that were rejected because a token or bucket exceeded one of its limits.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::Sample;
use super::usage::OTHER_BUCKETS;
use starling_types::Limit;

/// The maximum number of series. Without it, short-lived tokens and buckets would add series forever. Further names are
/// counted together as "(other)".
const MAX_SERIES: usize = 1_000;

/// Refusals, by limit, token and bucket.
#[derive(Debug, Default)]
pub struct LimitedCounts(Mutex<BTreeMap<(Limit, [String; 2]), u64>>);

impl LimitedCounts {
    /// Counts one rejected request. A limit belongs to either a token or a bucket, so the other name is empty.
    pub fn count(&self, limit: Limit, token: &str, bucket: &str) {
        let mut counts = self.0.lock();
        let mut series = (limit, [token, bucket].map(String::from));
        if counts.len() >= MAX_SERIES && !counts.contains_key(&series) {
            series.1 =
                series.1.map(|name| if name.is_empty() { name } else { OTHER_BUCKETS.into() });
        }
        *counts.entry(series).or_default() += 1;
    }

    /// The series of `starling_limited_total`.
    pub fn samples(&self) -> Vec<Sample> {
        let counts = self.0.lock();
        let samples = counts.iter().map(|((limit, [token, bucket]), count)| {
            Sample::counter(
                "limited",
                "Requests and operations of batches that a limit has refused",
                *count as f64,
            )
            .with_label("limit", limit.name())
            .with_label("token", token.as_str())
            .with_label("bucket", bucket.as_str())
        });
        samples.collect()
    }
}
