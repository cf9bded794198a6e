//! Chooses the order in which nodes are tried. A node that fails is *paused*: for a while, it is tried last.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::network::address::Address;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The timeout for probing a node after its pause.
pub(crate) const PROBE_TIME: Duration = Duration::from_millis(250);

/// Whether a node may get a request now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Send the request.
    Open,
    /// The pause is over: probe the node first.
    Due,
    /// Try the other nodes first.
    Paused,
}

/// A node's address and health.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) address: Address,
    health: Mutex<Health>,
}

#[derive(Debug, Default)]
struct Health {
    /// When the latest pause ends. `None` if the node is healthy.
    resumes_at: Option<Instant>,
    pause: Duration,
    probed_until: Option<Instant>,
    /// Whether the last attempt got no response.
    is_silent: bool,
}

impl Health {
    fn is_paused(&self, at: Instant) -> bool {
        self.resumes_at.is_some_and(|end| end > at)
    }
}

impl Node {
    fn new(address: Address) -> Self {
        Self { address, health: Mutex::default() }
    }

    fn health(&self) -> MutexGuard<'_, Health> {
        self.health.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns whether the node may get a request now. Only one caller at a time gets `Due` and probes the node.
    pub(crate) fn standing(&self, now: Instant) -> Standing {
        let mut health = self.health();
        if health.is_paused(now) {
            Standing::Paused
        } else if !health.is_silent {
            Standing::Open
        } else if health.probed_until.is_some_and(|end| end > now) {
            Standing::Paused
        } else {
            // Reserve the probe for this caller. The reservation expires, so that another caller can probe if this call
            // is dropped.
            health.probed_until = Some(now + PROBE_TIME);
            Standing::Due
        }
    }

    /// Records a response. A busy node stays paused until its pause ends.
    pub(crate) fn answered(&self, now: Instant) {
        let mut health = self.health();
        if health.resumes_at.is_none() || (!health.is_silent && health.is_paused(now)) {
            return;
        }
        *health = Health::default();
        drop(health);
        tracing::info!("{} is back", self.address);
    }

    /// Records that a request sent at `began` got no response. Pauses the node for twice as long as last time.
    ///
    /// Ignores requests sent before the end of a pause, so simultaneous failures count once.
    pub(crate) fn lost(&self, began: Instant, now: Instant, reason: &str) {
        let mut health = self.health();
        if health.is_paused(began) {
            return;
        }
        let pause = (2 * health.pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        *health =
            Health { resumes_at: Some(now + pause), pause, probed_until: None, is_silent: true };
        drop(health);
        tracing::warn!("{} is paused for {pause:?}: {reason}", self.address);
    }

    /// Pauses a busy node for the time that it requested.
    pub(crate) fn is_busy(&self, pause: Duration, now: Instant, reason: &str) {
        let mut health = self.health();
        let was_paused = health.is_paused(now);
        *health = Health { resumes_at: Some(now + pause), ..Health::default() };
        drop(health);
        if !was_paused {
            tracing::warn!("{} is paused for {pause:?}: {reason}", self.address);
        }
    }
}

/// The order in which one request goes to the nodes.
pub(crate) struct Route<'a> {
    pub(crate) first: VecDeque<&'a Node>,
    pub(crate) last: VecDeque<&'a Node>,
}

/// All nodes of a client.
#[derive(Debug)]
pub(crate) struct Nodes {
    all: Vec<Node>,
    /// The round-robin counter. `None` if every request starts at the first node.
    turn: Option<AtomicUsize>,
}

impl Nodes {
    pub(crate) fn new(addresses: Vec<Address>, is_in_order: bool) -> Self {
        let turn = (!is_in_order).then(AtomicUsize::default);
        Self { all: addresses.into_iter().map(Node::new).collect(), turn }
    }

    /// Orders the nodes for one request, with paused nodes last.
    pub(crate) fn route(&self, now: Instant) -> Route<'_> {
        let (paused, mut open): (Vec<_>, VecDeque<_>) = (
            self.all.iter().filter(|node| node.health().is_paused(now)).collect(),
            self.all.iter().filter(|node| !node.health().is_paused(now)).collect(),
        );
        let turn = self.turn.as_ref().map_or(0, |turn| turn.fetch_add(1, Ordering::Relaxed));
        open.rotate_left(turn % open.len().max(1));
        let mut last = paused;
        last.sort_by_key(|node| node.health().resumes_at);
        Route { first: open, last: last.into() }
    }
}
