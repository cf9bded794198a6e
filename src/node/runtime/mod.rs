//! The base of all parts of a node: settings, clocks, randomness, the node's phase, and its tasks.

pub(crate) mod clients;
pub(crate) mod copied_in;
pub(crate) mod due;
pub(crate) mod generations;
pub(crate) mod instruments;
pub(crate) mod local_time;
pub(crate) mod opened;
pub(crate) mod pace;
mod peer_clocks;
pub(crate) mod process;
mod pulse;
pub(crate) mod recent_reads;
pub(crate) mod runner;
pub(crate) mod seams;
pub(crate) mod tally;
mod tasks;
pub(crate) mod watched;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::memory::Memory;
use crate::runtime::opened::Opened;
use starling_config::Settings;
use starling_peer::messages::Symptom;
use starling_protocol::causality::{Drift, Hlc, Record};
use starling_telemetry::{Metrics, Tracer};
use starling_types::{HlcStamp, NodeId, Release};

use self::clients::Clients;
use self::due::Due;
use self::generations::Generations;
use self::instruments::Instruments;
use self::peer_clocks::PeerClocks;
use self::process::Process;
use self::pulse::Pulse;
use self::runner::Reports;
use self::seams::{AdminFile, Clock, Randomness};
use self::tally::Tally;
use self::tasks::Tasks;
use self::watched::Watched;

/// The minimum interval between warnings that a peer's clock is ahead.
const DRIFT_WARNING_EVERY: Duration = Duration::from_secs(60);

/// The lowest supported network bandwidth between nodes, in bytes per second.
const SLOWEST_LINE: u64 = 2 << 20;

/// Why a starting node does not serve, while it knows no particular reason.
pub(crate) const STARTING: &str = "the node is starting; retry in a moment";

/// The lifecycle phase of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not serving yet, for this reason.
    Starting(String),
    Serving,
    /// Not serving for this reason, until an operator intervenes.
    Refusing(String),
    /// No longer serving.
    Stopping,
}

impl Phase {
    /// Whether the node has stopped serving for good.
    pub(crate) fn is_over(&self) -> bool {
        matches!(self, Self::Refusing(_) | Self::Stopping)
    }
}

pub(crate) struct Runtime {
    /// The message versions and feature levels that this node supports.
    pub release: Release,
    pub settings: Arc<Settings>,
    /// The state of the data directory when it was opened.
    pub opened: Opened,
    pub clock: Arc<dyn Clock>,
    pub peer_clocks: PeerClocks,
    pub random: Randomness,
    /// The file with this node's admin token.
    pub admin: Option<Arc<dyn AdminFile>>,
    pub metrics: Arc<Metrics>,
    /// `None`: nothing is traced.
    pub tracer: Option<Tracer>,
    pub instruments: Instruments,
    pub phase: Watched<Phase>,
    /// The node's spawned tasks.
    pub tasks: Tasks,
    /// Recurring work reports its progress here.
    pub reports: Reports,
    pub clients: Clients,
    /// Statistics of client requests, for status views.
    pub tally: Tally,
    /// Bounds the memory that requests hold.
    pub memory: Memory,
    pub due: Due,
    pub generations: Generations,
    /// The reason why this node has stepped aside, for status views.
    pub symptom: Mutex<Option<Symptom>>,
    hlc: Mutex<Hlc>,
    /// The time of the last warning that a peer's clock is ahead.
    drift_warned: Mutex<Option<Instant>>,
    pulse: Pulse,
}

/// The parts of a runtime that its process supplies.
pub(crate) struct RuntimeSeams {
    pub clock: Arc<dyn Clock>,
    pub random: Randomness,
    pub admin: Option<Arc<dyn AdminFile>>,
    pub metrics: Arc<Metrics>,
    pub tracer: Option<Tracer>,
    pub release: Release,
    pub process: Process,
    pub instruments: Instruments,
}

impl Runtime {
    pub(crate) fn new(settings: Arc<Settings>, opened: Opened, seams: RuntimeSeams) -> Self {
        let RuntimeSeams { clock, random, admin, metrics, tracer, release, process, instruments } =
            seams;
        let starting = Phase::Starting(STARTING.into());
        Self {
            release,
            memory: Memory::new(settings.max_in_flight_bytes),
            settings,
            opened,
            clock,
            peer_clocks: PeerClocks::new(&instruments),
            random,
            admin,
            metrics,
            tracer,
            instruments,
            phase: Watched::new(starting),
            tasks: Tasks::new(process),
            reports: Reports::default(),
            clients: Clients::default(),
            tally: Tally::default(),
            due: Due::default(),
            symptom: Mutex::default(),
            generations: Generations::default(),
            hlc: Mutex::new(Hlc::default()),
            drift_warned: Mutex::default(),
            pulse: Pulse::new(),
        }
    }
}

impl Runtime {
    /// Stops serving temporarily, until [`Runtime::resume`].
    pub(crate) fn suspend(&self, why: &str) {
        self.phase.change(|phase| {
            let is_serving = *phase == Phase::Serving;
            if is_serving {
                *phase = Phase::Starting(why.into());
            }
            is_serving
        });
    }

    /// Serves again.
    pub(crate) fn resume(&self) {
        self.phase.change(|phase| {
            let is_suspended = matches!(phase, Phase::Starting(_));
            if is_suspended {
                *phase = Phase::Serving;
            }
            is_suspended
        });
    }

    /// Stops serving permanently, because of a problem that only an operator can fix.
    pub(crate) fn refuse(&self, why: &str) {
        tracing::error!(why, "not serving");
        self.advance(Phase::Refusing(why.into()));
    }

    /// Moves to a later phase. Does nothing if the phase is not later than the present one: a node
    /// that refuses or stops does not serve again.
    pub(crate) fn advance(&self, next: Phase) {
        let rank = |phase: &Phase| match phase {
            Phase::Starting(_) => 0,
            Phase::Serving => 1,
            Phase::Refusing(_) => 2,
            Phase::Stopping => 3,
        };
        self.phase.change(|phase| {
            let is_later = rank(&next) > rank(phase);
            if is_later {
                *phase = next;
            }
            is_later
        });
    }

    /// The timeout of a message that carries records. It is at least `usual`, and long enough to send the largest value
    /// over the slowest supported network.
    pub(crate) fn time_for_records(&self, usual: Duration) -> Duration {
        let largest = self.settings.max_value_bytes as u64;
        usual.max(Duration::from_secs(largest / SLOWEST_LINE))
    }

    /// Creates the stamp for a new version. `after_s` is the date of the key's last change ([`Hlc::tick_after`]).
    pub(crate) fn next_stamp(&self, after_s: Option<u64>) -> HlcStamp {
        let mut hlc = self.hlc.lock();
        hlc.tick_after(self.agreed_ms(), after_s)
    }

    /// The latest stamp given out or adopted.
    pub(crate) fn last_stamp(&self) -> HlcStamp {
        self.hlc.lock().last()
    }

    /// Records that a copy of the clock, made at the stamp `copied`, has given out stamps up to `last`.
    pub(crate) fn note_stamps(&self, copied: HlcStamp, last: HlcStamp) {
        let mut hlc = self.hlc.lock();
        // The copy may have gone back, if the wall clock was set right.
        *hlc = Hlc::new(if hlc.last() == copied { last } else { hlc.last().max(last) });
    }

    /// The time that nodes exchange and by which values expire, in ms since 1970: the later of the agreed wall time
    /// and the latest stamp seen. If the clocks are tied, it is the time of the earlier side.
    pub(crate) fn shared_ms(&self) -> u64 {
        let now_ms = self.hlc.lock().now_ms(self.agreed_ms());
        self.peer_clocks.reached_ms(now_ms, self.clock.steady())
    }

    /// Adopts the time that a peer has sent with a read. Returns the drift instead if that time is too far ahead.
    pub(crate) fn adopt_time(&self, theirs_ms: u64, from: &str) -> Option<Drift> {
        let drift = self.adopt(HlcStamp::new(theirs_ms, 0))?;
        // Every read carries the time, so warnings would flood the log.
        tracing::debug!(from, %drift, "a peer's clock is ahead of this node's");
        Some(drift)
    }

    /// Moves the hybrid logical clock past the stamps of records. Returns the records whose stamps are too far ahead
    /// instead, each by its tag.
    pub(crate) fn observe<'a, T>(
        &self,
        records: impl Iterator<Item = (T, &'a Record)>,
    ) -> Vec<(T, Drift)> {
        let mut hlc = self.hlc.lock();
        let wall_ms = self.agreed_ms();
        let observe = |(tag, record): (T, &Record)| {
            let newest = record.versions().iter().map(|version| version.stamp()).max()?;
            Some((tag, hlc.observe(newest, wall_ms).err()?))
        };
        records.filter_map(observe).collect()
    }

    fn adopt(&self, stamp: HlcStamp) -> Option<Drift> {
        let mut hlc = self.hlc.lock();
        hlc.observe(stamp, self.agreed_ms()).err()
    }

    /// Reports that a peer has sent a version whose stamp is too far ahead.
    pub(crate) fn report_drift(&self, from: &NodeId, drift: Drift) {
        // This can happen on every write, so the warning is rate-limited.
        if self.is_drift_warning_due() {
            tracing::warn!(%from, %drift, "a version is stamped ahead of this node's clock");
        }
        self.metrics.clock_drift(from, drift.ahead_ms);
    }

    /// Whether a clock drift warning is due. If so, restarts the interval.
    fn is_drift_warning_due(&self) -> bool {
        let mut warned = self.drift_warned.lock();
        let is_due = warned.is_none_or(|warned| warned.elapsed() >= DRIFT_WARNING_EVERY);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }

    /// A watchable handle on the node's phase.
    pub(crate) fn phase(&self) -> Watched<Phase> {
        self.phase.clone()
    }

    /// Sets the reason why this node is not serving yet.
    pub(crate) fn set_start_reason(&self, why: &str) {
        self.change_start_reason(why, |_| true);
    }

    /// How many records a repair can afford to merge at once, up to `most`. Each may be the largest record, and needs
    /// as much again for its merge with the local one.
    pub(crate) fn merges_together(&self, most: usize) -> usize {
        (self.settings.max_in_flight_bytes / (2 * self.settings.max_siblings_bytes()))
            .clamp(1, most)
    }

    /// Sets the reason to a text that begins with `work` and tells its progress. Only the first one is logged.
    pub(crate) fn set_start_progress(&self, work: &str, why: &str) {
        self.change_start_reason(why, |before| !before.starts_with(work));
    }

    fn change_start_reason(&self, why: &str, is_logged_after: impl FnOnce(&str) -> bool) {
        self.phase.change(|phase| match phase {
            Phase::Starting(before) if **before != *why => {
                if is_logged_after(before) {
                    tracing::info!(why, "not serving yet");
                }
                *before = why.into();
                true
            }
            _ => false,
        });
    }
}
