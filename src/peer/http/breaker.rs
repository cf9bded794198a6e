//! The circuit breaker of one peer. After a failed connection attempt, calls fail at once, and connecting is retried
//! with exponential backoff. The backoff is jittered, so that the nodes do not all reconnect to a restarted peer at the
//! same moment.

use std::time::Duration;

use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::http::options::HttpOptions;

/// One breaker is shared by all connections (lanes) to a peer.
#[derive(Debug)]
pub(super) struct Breaker {
    state: Mutex<BreakerState>,
    changed: Notify,
    first: Duration,
    max: Duration,
}

#[derive(Debug)]
struct BreakerState {
    /// Failures since the last long-lived connection.
    failures: u32,
    /// `None` while the breaker is closed.
    open_until: Option<Instant>,
    /// One lane is trying to connect; the others wait for the outcome.
    probing: bool,
    jitter: StdRng,
}

/// When the next attempt may be made.
enum NextAttempt {
    Now,
    At(Instant),
    /// After the attempt in progress.
    AfterProbe,
}

impl Breaker {
    /// A closed breaker.
    pub(super) fn new(options: &HttpOptions, jitter: StdRng) -> Self {
        let state = BreakerState { failures: 0, open_until: None, probing: false, jitter };
        Self {
            state: Mutex::new(state),
            changed: Notify::new(),
            first: options.backoff_first,
            max: options.backoff_max,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.state.lock().open_until.is_some()
    }

    /// Waits until an attempt to connect may be made. Each attempt is to be followed by
    /// [`succeeded`](Self::succeeded) or [`failed`](Self::failed).
    pub(super) async fn admitted(&self) {
        loop {
            let changed = self.changed.notified();
            match self.turn() {
                NextAttempt::Now => return,
                NextAttempt::AfterProbe => changed.await,
                NextAttempt::At(time) => {
                    tokio::select! {
                        () = sleep_until(time) => {}
                        () = changed => {}
                    }
                }
            }
        }
    }

    fn turn(&self) -> NextAttempt {
        let mut state = self.state.lock();
        match state.open_until {
            None => NextAttempt::Now,
            Some(_) if state.probing => NextAttempt::AfterProbe,
            Some(time) if Instant::now() < time => NextAttempt::At(time),
            Some(_) => {
                state.probing = true;
                NextAttempt::Now
            }
        }
    }

    /// Closes the breaker: a connection was made.
    pub(super) fn succeeded(&self) {
        let mut state = self.state.lock();
        state.open_until = None;
        state.probing = false;
        drop(state);
        self.changed.notify_waiters();
    }

    /// Ends the backoff early. Called when the peer is known to be up again.
    pub(super) fn retry_now(&self) {
        let mut state = self.state.lock();
        if let Some(until) = &mut state.open_until {
            *until = (*until).min(Instant::now());
            state.failures = 0;
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Resets the backoff after a long-lived connection. A new connection alone does not reset the backoff. Otherwise a
    /// peer that accepts and hangs up would be redialled without a pause.
    pub(super) fn held(&self) {
        self.state.lock().failures = 0;
    }

    /// Opens the breaker: an attempt failed, or its connection ended early.
    pub(super) fn failed(&self) {
        let mut state = self.state.lock();
        let doubled = self.first.saturating_mul(1 << state.failures.min(20));
        state.failures += 1;
        let pause = doubled.min(self.max).mul_f64(state.jitter.random_range(0.5..1.0));
        state.open_until = Some(Instant::now() + pause);
        state.probing = false;
        drop(state);
        self.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;
    use rand::SeedableRng;
    use rand::rngs::StdRng;
    use tokio::time::Instant;

    use super::Breaker;
    use crate::http::options::HttpOptions;

    fn breaker() -> Breaker {
        Breaker::new(&HttpOptions::default(), StdRng::seed_from_u64(1))
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_double_to_their_bound() {
        let breaker = breaker();
        for expected_ms in [50, 100, 200, 400, 800, 1600, 2000, 2000] {
            breaker.failed();
            assert!(breaker.is_open());
            let began = Instant::now();
            breaker.admitted().await;
            let pause = began.elapsed();
            let full = Duration::from_millis(expected_ms);
            let rounding = Duration::from_millis(1);
            assert!(full / 2 <= pause && pause <= full + rounding, "{pause:?} of {full:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_that_was_heard_of_is_tried_at_once() {
        let breaker = breaker();
        (0..10).for_each(|_| breaker.failed());
        let waiting = breaker.admitted();
        breaker.retry_now();
        assert_eq!(waiting.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn one_probe_is_admitted_per_pause() {
        let breaker = breaker();
        breaker.failed();
        breaker.admitted().await;
        assert_eq!(breaker.admitted().now_or_never(), None);
        breaker.succeeded();
        assert!(!breaker.is_open());
        assert_eq!(breaker.admitted().now_or_never(), Some(()));
        assert_eq!(breaker.admitted().now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_success_lets_the_waiting_lane_in() {
        let breaker = breaker();
        breaker.failed();
        breaker.admitted().await;
        tokio::join!(breaker.admitted(), async { breaker.succeeded() });
    }
}
