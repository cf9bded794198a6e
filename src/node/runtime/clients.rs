//! How much clients suffer from background work: the *strain*, from 0 to 1. It is the greatest of three measures.
//!
//! | measure | shows |
//! |---|---|
//! | the p99 of this node's clients, compared with the p99 before the background work | slowdown of any cause: disk, network, peers |
//! | how long new foreground work waits before it begins | whether the processors are saturated |
//! | the same two measures, at the peers with which this node exchanges data | harm to other nodes' clients |

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Clients suffer if their p99 exceeds the usual p99 by this factor, and by at least [`UNNOTICED`].
const TOLERATED: f64 = 1.6;
const UNNOTICED: Duration = Duration::from_millis(1);

/// The usual p99 is computed from this many runs (slices) of consecutive requests. It is the median of their p99s, so a
/// single disk stall does not distort it.
const SLICES: u64 = 7;
const SLICE_REQUESTS: u64 = 512;

/// Latencies are evaluated in windows of this length. A window with too few requests lasts up to ten times as long.
const WINDOW: Duration = Duration::from_millis(100);
const WINDOW_REQUESTS: u64 = 128;

/// The strain rises or falls by this much after each window. It settles where clients suffer in half of the windows.
const STEP: f64 = 0.125;

/// Only background work reads the strain. So if it was not read for this long, no such work has run, and the current
/// p99 becomes the usual one.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(2);

/// At a strain of `RESTING` or more, background work mostly pauses. If clients still suffer for `CHANGED_AFTER`, the
/// work is not the cause, and the p99 of that period becomes the usual one.
const RESTING: f64 = 0.75;
const CHANGED_AFTER: Duration = Duration::from_secs(2);

/// How long a peer's report of its clients and strain stays valid.
const HEARD_FOR: Duration = Duration::from_millis(200);

/// New foreground work begins after 10 to 20 µs on an idle processor. The strain is 0 up to a wait of `FREE`, and 1
/// from `CROWDED` on.
const FREE: Duration = Duration::from_micros(250);
const CROWDED: Duration = Duration::from_millis(1);

/// Roughly how many waits the moving mean covers.
const WAITS: u32 = 8;

/// Tracks the client requests on which this node works, as coordinator or for a peer.
#[derive(Debug)]
pub(crate) struct Clients {
    in_flight: AtomicUsize,
    begun: AtomicU64,
    latencies: Latencies,
    strain: Mutex<Strain>,
}

/// A ring buffer with the latencies of the latest requests.
#[derive(Debug)]
struct Latencies {
    count: AtomicU64,
    micros: Box<[AtomicU32]>,
}

#[derive(Debug, Default)]
struct Strain {
    /// When the present window began, and how many requests were timed by then. `None` before any background work.
    window: Option<(Instant, u64)>,
    /// The p99 without background work. `None` before the first request.
    usual: Option<Duration>,
    of_latency: f64,
    /// The time and request count at which the strain reached `RESTING`.
    resting_since: Option<(Instant, u64)>,
    /// The highest recent strain of a peer, and when it was reported.
    heard: Option<(f64, Instant)>,
    /// When a peer last said that it serves clients.
    peer_served: Option<Instant>,
    /// The request count at the last report to a peer, and when that count was last seen to grow.
    last_report: (u64, Option<Instant>),
    /// The moving mean of the time that new foreground work waits. `None`, before the first measurement, counts as
    /// `CROWDED`.
    wait: Option<Duration>,
}

/// A guard that counts a client's request as in flight.
pub(crate) struct Serving<'a> {
    clients: &'a Clients,
    /// Set if the request is timed.
    begun: Option<Instant>,
}

impl Clients {
    /// Counts work for a client until the result is dropped.
    pub(crate) fn serve(&self) -> Serving<'_> {
        self.in_flight.fetch_add(1, Relaxed);
        self.begun.fetch_add(1, Relaxed);
        Serving { clients: self, begun: None }
    }

    /// Like [`Self::serve`], but also records the latency. Use it for a whole client read or write.
    pub(crate) fn serve_timed(&self) -> Serving<'_> {
        let mut serving = self.serve();
        serving.begun = Some(Instant::now());
        serving
    }

    /// Whether more than one request is being served.
    pub(crate) fn are_several(&self) -> bool {
        self.in_flight.load(Relaxed) > 1
    }

    /// How many requests have begun so far.
    pub(crate) fn begun(&self) -> u64 {
        self.begun.load(Relaxed)
    }

    /// Whether clients are being served: by this node, or by a peer with which it exchanges data.
    pub(super) fn are_served(&self) -> bool {
        self.in_flight.load(Relaxed) > 0 || self.strain.lock().peer_served.is_some_and(is_recent)
    }

    /// Records how long new foreground work has waited. A single long wait counts little.
    pub(super) fn note_wait(&self, wait: Duration) {
        let mut strain = self.strain.lock();
        let wait = wait.min(2 * CROWDED);
        strain.wait = Some((strain.wait.unwrap_or(wait) * (WAITS - 1) + wait) / WAITS);
    }

    /// The strain to report to a peer that does background work. `None` if no client was served lately.
    pub(crate) fn report(&self) -> Option<f64> {
        let own = self.own_strain();
        let begun = self.begun();
        let last_report = &mut self.strain.lock().last_report;
        if last_report.0 != begun {
            *last_report = (begun, Some(Instant::now()));
        }
        last_report.1.is_some_and(is_recent).then_some(own)
    }

    /// Records the strain that a peer has reported.
    pub(crate) fn record_peer(&self, theirs: f64) {
        let mut strain = self.strain.lock();
        strain.peer_served = Some(Instant::now());
        if theirs >= strain.heard() {
            strain.heard = Some((theirs.min(1.0), Instant::now()));
        }
    }

    /// The local strain, ignoring peers. Call this only for background work, because each call is taken as a sign that
    /// such work is running: see [`FORGOTTEN_AFTER`].
    fn own_strain(&self) -> f64 {
        let mut strain = self.strain.lock();
        strain.update_strain(&self.latencies);
        let beyond = strain.wait.unwrap_or(CROWDED).saturating_sub(FREE);
        strain.of_latency.max(beyond.div_duration_f64(CROWDED - FREE).min(1.0))
    }

    /// The higher of the local strain and the strain that peers report.
    pub(super) fn strain(&self) -> f64 {
        let own = self.own_strain();
        own.max(self.strain.lock().heard())
    }
}

impl Default for Clients {
    fn default() -> Self {
        let micros = (0..SLICES * SLICE_REQUESTS).map(|_| AtomicU32::default()).collect();
        Self {
            in_flight: AtomicUsize::default(),
            begun: AtomicU64::default(),
            latencies: Latencies { count: AtomicU64::default(), micros },
            strain: Mutex::default(),
        }
    }
}

impl Drop for Serving<'_> {
    fn drop(&mut self) {
        self.clients.in_flight.fetch_sub(1, Relaxed);
        if let Some(begun) = self.begun {
            self.clients.latencies.add(begun.elapsed());
        }
    }
}

impl Strain {
    /// Updates the strain from the latencies, once the current measurement window has ended.
    fn update_strain(&mut self, latencies: &Latencies) {
        let now = Instant::now();
        let count = latencies.count.load(Relaxed);
        let Some((begun, before)) = self.window.filter(|(at, _)| now - *at < FORGOTTEN_AFTER)
        else {
            self.window = Some((now, count));
            self.usual = latencies.typical_p99(count);
            self.of_latency = 0.0;
            self.resting_since = None;
            return;
        };
        if now - begun < if count - before < WINDOW_REQUESTS { 10 * WINDOW } else { WINDOW } {
            return;
        }
        self.window = Some((now, count));
        let suffers = |(p99, usual): (Duration, Duration)| {
            p99 > usual.mul_f64(TOLERATED).max(usual + UNNOTICED)
        };
        let is_suffering = latencies.p99(before, count).zip(self.usual).is_some_and(suffers);
        let step = if is_suffering { STEP } else { -STEP };
        self.of_latency = (self.of_latency + step).clamp(0.0, 1.0);
        let is_resting = self.of_latency >= RESTING;
        self.resting_since = self.resting_since.or(Some((now, count))).filter(|_| is_resting);
        if let Some((_, before)) = self.resting_since.take_if(|(at, _)| now - *at >= CHANGED_AFTER)
        {
            self.usual = latencies.p99(before, count);
            return;
        }
        let typical = latencies.typical_p99(count);
        let has_fallen = |usual| typical.is_some_and(|typical| 2 * typical < usual);
        // Lower the baseline only without strain. Just after latencies rise, `typical` still reflects the earlier,
        // faster requests.
        if self.usual.is_none_or(has_fallen) && self.of_latency == 0.0 {
            self.usual = typical;
        }
    }

    fn heard(&self) -> f64 {
        self.heard.filter(|(_, at)| is_recent(*at)).map_or(0.0, |(strain, _)| strain)
    }
}

fn is_recent(at: Instant) -> bool {
    at.elapsed() < HEARD_FOR
}

impl Latencies {
    fn add(&self, took: Duration) {
        let micros = u32::try_from(took.as_micros()).unwrap_or(u32::MAX);
        self.slot(self.count.fetch_add(1, Relaxed)).store(micros, Relaxed);
    }

    fn slot(&self, request: u64) -> &AtomicU32 {
        &self.micros[(request % (SLICES * SLICE_REQUESTS)) as usize]
    }

    /// The p99 of the requests in `from..to` that are still in the ring buffer.
    fn p99(&self, from: u64, to: u64) -> Option<Duration> {
        let from = from.max(to.saturating_sub(SLICES * SLICE_REQUESTS));
        let mut micros: Vec<u32> = (from..to).map(|it| self.slot(it).load(Relaxed)).collect();
        let rank = micros.len().checked_sub(1 + micros.len() / 100)?;
        Some(Duration::from_micros((*micros.select_nth_unstable(rank).1).into()))
    }

    /// The median p99 of the slices before this request.
    fn typical_p99(&self, count: u64) -> Option<Duration> {
        let end = |slice: u64| count.saturating_sub(slice * SLICE_REQUESTS);
        let mut p99s: Vec<_> =
            (0..SLICES).filter_map(|it| self.p99(end(it + 1), end(it))).collect();
        p99s.sort_unstable();
        p99s.get(p99s.len() / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Clients of a node whose processors are free.
    fn clients() -> Clients {
        let clients = Clients::default();
        clients.note_wait(Duration::ZERO);
        clients
    }

    /// Serves 1,000 requests a second, which take up to `ms`. Returns the strain that background work sees at the end.
    async fn serve(clients: &Clients, seconds: u64, ms: u64, beside_work: bool) -> f64 {
        let mut strain = 0.0;
        for request in 0..1_000 * seconds {
            clients.latencies.add(Duration::from_micros(ms * (1 + request * 337 % 1_000)));
            tokio::time::advance(Duration::from_millis(1)).await;
            if beside_work {
                strain = clients.strain();
            }
        }
        strain
    }

    #[tokio::test(start_paused = true)]
    async fn strain_begins_only_when_the_p99_is_well_above_the_usual_one() {
        for usual in [4, 400] {
            let clients = clients();
            serve(&clients, 5, usual, false).await;
            assert_eq!(serve(&clients, 5, usual, true).await, 0.0);
            assert_eq!(serve(&clients, 5, usual * 5 / 4, true).await, 0.0);
            assert_eq!(serve(&clients, 2, usual * 2, true).await, 1.0);
            assert_eq!(serve(&clients, 2, usual, true).await, 0.0);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_usual_p99_follows_a_lasting_change_of_the_load() {
        let clients = clients();
        serve(&clients, 5, 4, false).await;
        assert_eq!(serve(&clients, 2, 40, true).await, 1.0);
        assert_eq!(serve(&clients, 4, 40, true).await, 0.0);
        serve(&clients, 4, 4, true).await;
        assert_eq!(serve(&clients, 2, 40, true).await, 1.0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stall_before_the_work_does_not_hide_later_harm() {
        let clients = clients();
        serve(&clients, 5, 4, false).await;
        serve(&clients, 1, 400, false).await;
        assert_eq!(serve(&clients, 2, 8, true).await, 1.0);
    }

    #[tokio::test(start_paused = true)]
    async fn the_greatest_strain_of_the_peers_counts_for_a_moment() {
        let clients = clients();
        [0.5, 0.75, 0.0].into_iter().for_each(|theirs| clients.record_peer(theirs));
        assert_eq!((clients.strain(), clients.are_served()), (0.75, true));
        tokio::time::advance(HEARD_FOR).await;
        assert_eq!((clients.strain(), clients.are_served()), (0.0, false));
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_reports_only_its_own_strain_and_only_while_it_serves_clients() {
        let clients = clients();
        clients.record_peer(1.0);
        assert_eq!(clients.report(), None);
        drop(clients.serve());
        assert_eq!(clients.report(), Some(0.0));
        tokio::time::advance(HEARD_FOR).await;
        assert_eq!(clients.report(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn the_longer_new_work_waits_the_greater_the_strain() {
        let clients = Clients::default();
        let after = |count, wait| {
            (0..count).for_each(|_| clients.note_wait(wait));
            (clients.strain() * 100.0).round() as u32
        };
        assert_eq!(after(0, FREE), 100, "nothing is known yet");
        assert_eq!(after(100, Duration::ZERO), 0);
        assert_eq!(after(1, Duration::from_secs(1)), 0, "one long wait");
        assert_eq!(after(100, (FREE + CROWDED) / 2), 50);
        assert_eq!(after(100, 2 * CROWDED), 100);
    }
}
