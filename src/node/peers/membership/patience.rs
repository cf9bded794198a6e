//! Keeps a busy machine from declaring live nodes down.
//!
//! SWIM's timers assume that both nodes get the processor at once. As in Lifeguard (Dadgar, Phillips, Currey, DSN
//! 2018), a node whose own timers are late probes more slowly and suspects for longer, as does a node of a larger
//! cluster. Besides, a node calls the member that it suspects, so that the refutation does not depend on gossip.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::layout::Peer;
use crate::peers::Peers;
use starling_peer::messages::Request;

/// The greatest factor by which probes are slowed down.
const MOST_STRETCH: f64 = 8.0;

/// The greatest factor by which a suspicion is prolonged.
const MOST_SUSPICION_STRETCH: f64 = 4.0;

/// The share of the noted lateness that is kept with each further timer.
const KEPT_LATENESS: f64 = 0.95;

/// How long a stall is remembered in full. The more nodes share a busy machine, the longer each can run smoothly while
/// others stall.
const STALL_MEMORY_PER_NODE: Duration = Duration::from_millis(300);
const MOST_STALL_MEMORY: Duration = Duration::from_secs(30);

/// A member that responds to calls, but does not refute its suspicion, is declared down after this many periods.
const MOST_PERIODS: u32 = 4;

/// Prolongs a time with the size of the cluster: not up to 10 nodes, and to twice as much at 100.
fn for_size(time: Duration, nodes: usize) -> Duration {
    time.mul_f64((nodes as f64).log10().max(1.0))
}

/// How late this node's timers have recently been.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    late: Duration,
    /// When a timer was last late by a whole probe timeout.
    stalled_at: Option<Instant>,
}

impl Lateness {
    pub(super) fn note(&mut self, late: Duration, probe_timeout: Duration, nodes: usize) {
        if late >= probe_timeout {
            self.stalled_at = Some(Instant::now());
        }
        let memory = (STALL_MEMORY_PER_NODE * nodes as u32).min(MOST_STALL_MEMORY);
        self.late = match self.stalled_at.is_some_and(|at| at.elapsed() < memory) {
            true => probe_timeout,
            false => late.max(self.late.mul_f64(KEPT_LATENESS)),
        };
    }

    /// The factor by which timers are prolonged. A round trip takes several turns on both processors.
    pub(super) fn stretch(&self, probe_timeout: Duration) -> f64 {
        (MOST_STRETCH * self.late.div_duration_f64(probe_timeout)).max(1.0)
    }
}

/// This node's own suspicion of a peer.
pub(super) struct Suspicion {
    peer: Arc<Peer>,
    /// The length of a period, and the begin of the current one.
    period: Duration,
    begun: Instant,
    periods: u32,
    /// The greatest [`Lateness::stretch`] since the suspicion began.
    stretch: f64,
    has_responded: Arc<AtomicBool>,
}

impl Suspicion {
    pub(super) fn begin(peers: &Arc<Peers>, peer: &Arc<Peer>, nodes: usize, stretch: f64) -> Self {
        let period = for_size(peers.runtime.settings.membership.suspicion, nodes);
        let peer = Arc::clone(peer);
        let begun = Instant::now();
        let has_responded = Arc::default();
        let suspicion = Self { peer, period, begun, periods: 1, stretch, has_responded };
        suspicion.call(peers);
        suspicion
    }

    fn end_of_period(&self) -> Instant {
        self.begun + self.period.mul_f64(self.stretch.min(MOST_SUSPICION_STRETCH))
    }

    fn call(&self, peers: &Arc<Peers>) {
        let Some(layout) = peers.layout.get() else { return };
        let caller = Arc::clone(peers);
        let peer = Arc::clone(&self.peer);
        let deadline = self.end_of_period();
        let has_responded = Arc::clone(&self.has_responded);
        drop(peers.runtime.tasks.spawn(async move {
            let answer = caller.call_in_ring(&layout, &peer, &Request::Progress, deadline).await;
            let is_alive = answer.is_ok() || caller.layout.with_ring_of(&layout).is_err();
            has_responded.store(is_alive, Ordering::SeqCst);
        }));
    }

    /// Decides on the peer when the timer has fired, `late` after its time. Returns how much longer the peer stays
    /// suspected, or `None` to declare it down.
    pub(super) fn respite(
        &mut self,
        peers: &Arc<Peers>,
        late: Duration,
        stretch: f64,
    ) -> Option<Duration> {
        self.stretch = self.stretch.max(stretch);
        let settings = &peers.runtime.settings.membership;
        if self.periods >= MOST_PERIODS {
            return None;
        }
        // After a pause of this node, the response may be waiting to be read.
        if self.has_responded.swap(false, Ordering::SeqCst) || late > settings.probe_period {
            self.begun = Instant::now();
            self.periods += 1;
            self.call(peers);
            return Some(settings.suspicion);
        }
        // A refused connection does not come from a busy machine.
        let left = self.end_of_period().saturating_duration_since(Instant::now());
        (!left.is_zero() && !peers.transport.is_refused(&self.peer.address()))
            .then(|| left.min(settings.suspicion))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_cluster_remembers_a_stall_for_longer() {
        let timeout = Duration::from_millis(200);
        for (nodes, seconds, stretch) in [(3, 10, 1.0), (100, 20, MOST_STRETCH), (1_000, 40, 1.0)] {
            let mut lateness = Lateness::default();
            lateness.note(Duration::from_secs(2), timeout, nodes);
            for _ in 0..10 * seconds {
                tokio::time::advance(Duration::from_millis(100)).await;
                lateness.note(Duration::ZERO, timeout, nodes);
            }
            assert!((lateness.stretch(timeout) - stretch).abs() < 0.01, "{nodes} nodes");
        }
    }
}
