//! Knows how old the histories of buckets are.
//!
//! The cluster state only names the buckets, because each change of it ends the holds of a backup. The ages stay in the
//! memory of the node that got them, and reach the others in its status.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::facts::Look;
use crate::view::HistoryView;
use starling_types::Bucket;

/// An older history has stopped. A second follower takes over sooner.
const STOPPED_AFTER_MS: u64 = 90_000;

/// The last report on each bucket: when it came, and its age in ms.
#[derive(Default)]
pub(crate) struct HistoryReports(Mutex<BTreeMap<Bucket, (Instant, u64)>>);

impl HistoryReports {
    pub(crate) fn note(
        &self,
        ages_ms: BTreeMap<Bucket, u64>,
        is_watched: impl Fn(&Bucket) -> bool,
    ) {
        let mut reports = self.0.lock();
        reports.extend(ages_ms.into_iter().map(|(bucket, ms)| (bucket, (Instant::now(), ms))));
        reports.retain(|bucket, _| is_watched(bucket));
    }

    pub(super) fn ages_ms(&self) -> Vec<(Bucket, u64)> {
        let reports = self.0.lock();
        reports.iter().map(|(bucket, (at, ms))| (bucket.clone(), aged(*ms, *at))).collect()
    }
}

fn aged(age_ms: u64, since: Instant) -> u64 {
    age_ms.saturating_add(since.elapsed().as_millis() as u64)
}

impl Look<'_> {
    pub(super) fn history(&self, now_ms: u64) -> Option<HistoryView> {
        let mut ages_ms: BTreeMap<&Bucket, u64> = BTreeMap::new();
        for reported in self.reported.values() {
            for (bucket, ms) in &reported.status.history_ages_ms {
                let least_ms = ages_ms.entry(bucket).or_insert(u64::MAX);
                *least_ms = aged(*ms, reported.at).min(*least_ms);
            }
        }
        // A report may have been lost in the latest restart.
        let starts_ms = self.reported.values().map(|reported| reported.status.started_ms);
        let unreported_ms = now_ms.saturating_sub(starts_ms.max().unwrap_or(now_ms));
        let age_ms = |bucket: &Bucket| ages_ms.get(bucket).copied().unwrap_or(unreported_ms);
        let buckets = self.layout.state.features.histories();
        Some(HistoryView {
            buckets: buckets.len() as u64,
            age_seconds: buckets.iter().map(age_ms).max()? / 1_000,
            stopped: buckets.iter().filter(|it| age_ms(it) > STOPPED_AFTER_MS).cloned().collect(),
        })
    }
}
