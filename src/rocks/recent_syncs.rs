//! How long the disk took for its last syncs.

use std::time::Duration;

use parking_lot::Mutex;

/// The durations of the last five fsyncs, the newest first. Their median ignores one or two outliers.
#[derive(Debug, Default)]
pub(super) struct RecentSyncs(Mutex<[Duration; 5]>);

impl RecentSyncs {
    pub(super) fn add(&self, took: Duration) {
        let mut times = self.0.lock();
        times.rotate_right(1);
        times[0] = took;
    }

    pub(super) fn median(&self) -> Duration {
        let mut times = *self.0.lock();
        times.sort_unstable();
        times[times.len() / 2]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_covers_the_last_five_syncs() {
        let syncs = RecentSyncs::default();
        let medians = [500, 500, 500, 1, 1, 1].map(|ms| {
            syncs.add(Duration::from_millis(ms));
            syncs.median().as_millis()
        });
        assert_eq!(medians, [0, 0, 500, 500, 500, 1]);
    }
}
