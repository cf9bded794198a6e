//! Limits how many log lines clients can cause, so that they can't fill the disk.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// This many lines are written in a period.
const MAX_LINES: u32 = 20;
const PERIOD: Duration = Duration::from_secs(10);

/// The limit for one kind of line.
#[derive(Debug, Default)]
pub(crate) struct LineLimit(Mutex<LineCount>);

#[derive(Debug, Default)]
struct LineCount {
    begun: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl LineLimit {
    /// Returns how many lines were suppressed before this one, or `None` to suppress this one too.
    pub(crate) fn admit(&self) -> Option<u64> {
        let mut count = self.0.lock();
        if count.begun.is_none_or(|begun| begun.elapsed() >= PERIOD) {
            count.begun = Some(Instant::now());
            count.written = 0;
        }
        if count.written == MAX_LINES {
            count.left_out += 1;
            return None;
        }
        count.written += 1;
        Some(std::mem::take(&mut count.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_can_not_fill_the_log() {
        let limit = LineLimit::default();
        assert_eq!((0..100).filter_map(|_| limit.admit()).count(), MAX_LINES as usize);
        tokio::time::advance(PERIOD).await;
        assert_eq!(limit.admit(), Some(100 - u64::from(MAX_LINES)));
        assert_eq!(limit.admit(), Some(0));
    }
}
