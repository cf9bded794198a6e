//! The ordered events of a run. They are always hashed, and optionally kept as readable text.

use std::fmt::Write as _;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

/// How much of a run is kept as text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detail {
    /// Only the hash.
    #[default]
    Hash,
    /// Operations, faults, processes, and the nodes' logs.
    Timeline,
    /// Every message and batch too.
    Everything,
}

/// The trace of one run. Clones share the same data.
#[derive(Clone)]
pub(crate) struct Trace {
    begun: Instant,
    detail: Detail,
    /// Empty in a run of one cluster.
    site: &'static str,
    state: Arc<Mutex<TraceState>>,
}

struct TraceState {
    hash: Xxh3,
    text: String,
    events: u64,
}

/// The finished trace of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traced {
    /// Covers every event, including the bytes of each message and batch.
    pub hash: u64,
    /// How many events there were.
    pub events: u64,
    /// The text, at the requested level of detail.
    pub text: String,
}

impl Trace {
    /// Starts a trace at the current time.
    pub(crate) fn new(detail: Detail) -> Self {
        let state = TraceState { hash: Xxh3::new(), text: String::new(), events: 0 };
        Self { begun: Instant::now(), detail, site: "", state: Arc::new(Mutex::new(state)) }
    }

    /// The same trace, with a site's name before each event.
    pub(crate) fn at_site(&self, site: &'static str) -> Self {
        Self { site, ..self.clone() }
    }

    /// Prefixes `who` with the site's name, if there is one.
    pub(crate) fn label(&self, who: &str) -> String {
        if self.site.is_empty() { who.to_owned() } else { format!("{}/{who}", self.site) }
    }

    /// Milliseconds of virtual time since the run began.
    pub(crate) fn now_ms(&self) -> u64 {
        self.begun.elapsed().as_millis() as u64
    }

    /// Records an event in the timeline.
    pub(crate) fn note(&self, who: &str, what: &str) {
        self.event(Detail::Timeline, who, what.as_bytes(), || what.to_owned());
    }

    /// An event that only [`Detail::Everything`] shows. `bytes` go into the hash; the text is made
    /// on demand.
    pub(crate) fn fine(&self, who: &str, bytes: &[u8], text: impl FnOnce() -> String) {
        self.event(Detail::Everything, who, bytes, text);
    }

    fn event(&self, least: Detail, who: &str, bytes: &[u8], text: impl FnOnce() -> String) {
        let now = self.begun.elapsed().as_micros() as u64;
        let mut state = self.state.lock();
        state.events += 1;
        state.hash.update(&now.to_le_bytes());
        state.hash.update(who.as_bytes());
        state.hash.update(&(bytes.len() as u64).to_le_bytes());
        state.hash.update(bytes);
        if self.detail >= least {
            let seconds = now / 1_000_000;
            let micros = now % 1_000_000;
            let who = self.label(who);
            let line = text();
            writeln!(state.text, "{seconds:>3}.{:03}  {who:<8} {line}", micros / 1_000)
                .expect("in-memory write");
        }
    }

    /// A line of a log; shown in the timeline, and not part of the hash.
    pub(crate) fn log(&self, who: &str, line: &str) {
        if self.detail >= Detail::Timeline {
            let now = self.now_ms();
            let mut state = self.state.lock();
            writeln!(state.text, "{:>3}.{:03}  {who:<8} | {line}", now / 1_000, now % 1_000)
                .expect("in-memory write");
        }
    }

    /// Returns the trace so far, and clears the text buffer.
    pub(crate) fn finish(&self) -> Traced {
        let mut state = self.state.lock();
        let text = std::mem::take(&mut state.text);
        Traced { hash: state.hash.digest(), events: state.events, text }
    }
}
