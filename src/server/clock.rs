//! The clock of a node: the machine's, or one that a test moves.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use starling_config::Settings;
use starling_node::{Clock, SystemClock};

pub(super) fn clock_of(settings: &Settings) -> Arc<dyn Clock> {
    match &settings.clock_shift_file {
        Some(file) => Arc::new(ShiftedClock(file.clone())),
        None => Arc::new(SystemClock),
    }
}

/// The machine's wall clock plus the milliseconds in a file. The file is read each time, so a jump takes effect at once.
struct ShiftedClock(PathBuf);

impl Clock for ShiftedClock {
    fn wall_ms(&self) -> u64 {
        let shift = std::fs::read_to_string(&self.0).ok().and_then(|text| text.trim().parse().ok());
        SystemClock.wall_ms().saturating_add_signed(shift.unwrap_or(0))
    }

    fn steady(&self) -> Duration {
        SystemClock.steady()
    }

    fn processor_time(&self) -> Duration {
        SystemClock.processor_time()
    }
}
