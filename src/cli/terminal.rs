//! Shows the progress of long work on stderr.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

use crate::output::tell;
use starling_admin::progress::{Meter, Observer, Progress, Work};
use starling_types::printable::escape_line;

/// Has all bars, so that no note is written into one.
#[derive(Debug, Default)]
struct Terminal(MultiProgress);

struct Bar(ProgressBar);

pub(super) fn progress() -> Progress {
    static TERMINAL: LazyLock<Progress> = LazyLock::new(|| Arc::new(Terminal::default()));
    Arc::clone(&TERMINAL)
}

impl Observer for Terminal {
    fn note(&self, text: &str) {
        self.0.suspend(|| tell!("starling: {text}"));
    }

    fn waiting(&self, reason: &str) {
        self.0.suspend(|| tell!("waiting: {reason}"));
    }

    fn meter(&self, work: Work) -> Arc<dyn Meter> {
        let (length, message, template) = match work {
            Work::Bytes(done, bytes) => (
                bytes,
                done,
                "{bar:24} {percent:>3} %  {msg} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} to go",
            ),
            Work::Hashing(nodes) => {
                (nodes, "", "{bar:24} {pos} of {len} nodes have hashed their files")
            }
            Work::Steps(steps) => (steps, "", "{bar:24} {percent:>3} %  {msg}, {eta} to go"),
            Work::Entries(Some(entries)) => (entries, "", "{bar:24} {percent:>3} %  {msg}"),
            Work::Entries(None) => (0, "", "{spinner} {msg}"),
            Work::Unknown(doing) => (0, doing, "{spinner} {msg}, {elapsed}"),
        };
        let style = ProgressStyle::with_template(template).expect("a valid template");
        let bar = ProgressBar::new(length).with_style(style.progress_chars("━━ "));
        let bar = self.0.add(bar.with_message(message));
        if matches!(work, Work::Unknown(_)) {
            bar.enable_steady_tick(Duration::from_millis(200));
        }
        Arc::new(Bar(bar))
    }
}

impl Meter for Bar {
    fn advance(&self, amount: u64) {
        self.0.inc(amount);
    }

    fn describe(&self, state: String) {
        self.0.set_message(escape_line(&state));
    }
}
