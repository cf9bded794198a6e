//! Rate-limits log lines that an outsider can trigger at will.

use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const PAUSE: Duration = Duration::from_secs(1);

/// Logs at most one warning per second. Each line reports how many were suppressed before it.
#[derive(Debug, Default)]
pub(super) struct Notice {
    last: Mutex<(Option<Instant>, u64)>,
}

impl Notice {
    pub(super) fn warn(&self, what: &str, detail: &dyn fmt::Display) {
        tracing::debug!(%detail, "{what}");
        let now = Instant::now();
        let mut last = self.last.lock();
        if last.0.is_some_and(|at| now - at < PAUSE) {
            last.1 += 1;
            return;
        }
        let (_, left_out) = std::mem::replace(&mut *last, (Some(now), 0));
        drop(last);
        tracing::warn!(%detail, left_out, "{what}");
    }
}
