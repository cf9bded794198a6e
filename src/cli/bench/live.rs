//! The progress bar of a run, shown in a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use starling_load::plan::{Length, Plan};
use starling_load::report::Point;
use starling_load::run::{Part, Second};

#[derive(Debug)]
pub(super) struct Live {
    bar: ProgressBar,
    /// The progress per request; `None` if progress is measured in time.
    step: Option<u64>,
}

impl Live {
    /// `keys` is the number of keys per request. It matters only for plans with a fixed count.
    pub(super) fn new(name: &'static str, plan: &Plan, keys: u64) -> Self {
        let (length, step) = match plan.length {
            Length::Count(count) => (count * keys, Some(keys)),
            Length::For(duration) => (milliseconds(plan.warm_up + duration), None),
        };
        let style = ProgressStyle::with_template("{prefix} {bar:24} {percent:>3} %  {msg}");
        let bar = ProgressBar::new(length).with_prefix(name);
        bar.set_style(style.expect("a valid template").progress_chars("━━ "));
        Self { bar, step }
    }

    /// Updates the bar with the last second's results.
    pub(super) fn show(&mut self, second: &Second) {
        let is_warm_up = second.part == Part::WarmUp;
        match self.step {
            Some(_) if is_warm_up => {}
            Some(keys) => self.bar.inc(second.interval.done() * keys),
            None => self.bar.inc(milliseconds(second.length)),
        }
        if let Some(mut point) = Point::of(second) {
            point.per_second *= self.step.unwrap_or(1) as f64;
            self.bar.set_message(describe(&point, is_warm_up));
        }
    }

    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}

fn describe(point: &Point, is_warm_up: bool) -> String {
    let Point { per_second, failed_per_second, latency, .. } = point;
    let p50 = latency.p50_us / 1_000.0;
    let p99 = latency.p99_us / 1_000.0;
    let mut text = format!("{per_second:.0}/s  p50 {p50:.2} ms  p99 {p99:.2} ms");
    if *failed_per_second > 0.0 {
        text += &format!("  {failed_per_second:.0}/s failed");
    }
    if is_warm_up {
        text += "  (warm-up)";
    }
    text
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
