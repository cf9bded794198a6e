//! The timer for scheduled requests on systems without `timerfd`. It can be late by a millisecond, which counts as latency.

use std::io;

use tokio::time::{Instant, sleep_until};

#[derive(Debug)]
pub(super) struct Timer;

impl Timer {
    pub fn new() -> io::Result<Self> {
        Ok(Self)
    }

    /// Waits until `due`; returns at once if that has passed.
    pub async fn wait_until(&self, due: Instant) -> io::Result<()> {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        Ok(())
    }
}
