//! Keeps a busy machine from declaring live nodes down.
//!
//! SWIM's timers assume that both nodes get the processor at once. As in Lifeguard (Dadgar, Phillips, Currey, DSN
//! 2018), a node whose own timers are late probes more slowly, and a suspicion lasts longer in a larger cluster. Besides,
//! a node calls the member that it suspects, so that it does not depend on gossip for the refutation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::layout::Peer;
use crate::peers::Peers;
use starling_peer::Condition;
use starling_peer::messages::Request;

/// The greatest factor by which probes are slowed down.
const MOST_STRETCH: f64 = 8.0;

/// The share of the noted lateness that is kept with each further timer.
const KEPT_LATENESS: f64 = 0.95;

/// A member that responds to calls, but does not refute its suspicion, is declared down after this many periods.
const MOST_PERIODS: u32 = 4;

/// Prolongs a time with the size of the cluster: not up to 10 nodes, and to twice as much at 100.
fn for_size(time: Duration, nodes: usize) -> Duration {
    time.mul_f64((nodes as f64).log10().max(1.0))
}

/// How late this node's timers have recently been.
#[derive(Debug, Default)]
pub(super) struct Lateness(Duration);

impl Lateness {
    pub fn note(&mut self, late: Duration, probe_timeout: Duration) {
        self.0 = late.min(probe_timeout).max(self.0.mul_f64(KEPT_LATENESS));
    }

    /// Prolongs the timer of a probe. A round trip takes several turns on both processors.
    pub fn stretched(&self, timer: Duration, probe_timeout: Duration) -> Duration {
        timer.mul_f64((MOST_STRETCH * self.0.div_duration_f64(probe_timeout)).max(1.0))
    }
}

/// This node's own suspicion of a peer.
pub(super) struct Suspicion {
    peer: Arc<Peer>,
    /// The length of a period, and the begin of the current one.
    period: Duration,
    begun: Instant,
    periods: u32,
    has_responded: Arc<AtomicBool>,
}

impl Suspicion {
    pub fn begin(peers: &Arc<Peers>, peer: &Arc<Peer>, nodes: usize) -> Self {
        let period = for_size(peers.runtime.settings.membership.suspicion, nodes);
        let (peer, has_responded) = (Arc::clone(peer), Arc::default());
        let suspicion = Self { peer, period, begun: Instant::now(), periods: 1, has_responded };
        suspicion.call(peers);
        suspicion
    }

    fn call(&self, peers: &Arc<Peers>) {
        let Some(layout) = peers.layout.get() else { return };
        let (caller, peer, deadline) =
            (Arc::clone(peers), Arc::clone(&self.peer), self.begun + self.period);
        let has_responded = Arc::clone(&self.has_responded);
        drop(peers.runtime.tasks.spawn(async move {
            let answer = caller.call_in_ring(&layout, &peer, &Request::Progress, deadline).await;
            let is_alive = answer.is_ok() || caller.layout.with_ring_of(&layout).is_err();
            has_responded.store(is_alive, Ordering::SeqCst);
        }));
    }

    /// Decides on the peer when the timer has fired, `late` after its time. Returns how much longer the peer stays
    /// suspected, or `None` to declare it down.
    pub fn respite(&mut self, peers: &Arc<Peers>, late: Duration) -> Option<Duration> {
        let settings = &peers.runtime.settings.membership;
        if self.periods >= MOST_PERIODS {
            return None;
        }
        // After a pause of this node, the response may be waiting to be read.
        if self.has_responded.swap(false, Ordering::SeqCst) || late > settings.probe_period {
            (self.begun, self.periods) = (Instant::now(), self.periods + 1);
            self.call(peers);
            return Some(settings.suspicion);
        }
        // A refused connection does not come from a busy machine.
        let is_refused = peers.transport.condition(&self.peer.address()) == Condition::Failing;
        Some(self.period.saturating_sub(self.begun.elapsed()))
            .filter(|left| !left.is_zero() && !is_refused)
    }
}
