//! Chooses the order in which nodes are tried. A node that fails or is slow is *paused*: for a while, it is tried last.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::pace::{self, Pace, Work};
use crate::network::address::Address;
use crate::network::pool::MOST_CONNECTIONS;

const FIRST_PAUSE: Duration = Duration::from_secs(1);
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// The timeout for probing a node after its pause.
pub(crate) const PROBE_TIME: Duration = Duration::from_millis(250);

/// The most open calls of one node, while another node is not paused.
const MOST_AT_ONE_NODE: usize = MOST_CONNECTIONS * 3 / 4;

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
    open_calls: AtomicUsize,
}

/// Counts as an open call of a node until it is dropped.
pub(crate) struct OpenCall<'a>(&'a Node);

impl Drop for OpenCall<'_> {
    fn drop(&mut self) {
        self.0.open_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

#[derive(Debug, Default)]
struct Health {
    /// When the latest pause ends. `None` if the node is healthy.
    resumes_at: Option<Instant>,
    pause: Duration,
    probed_until: Option<Instant>,
    /// Whether the last attempt got no response.
    is_silent: bool,
    /// When the latest pause for slowness ends. No response ends it earlier.
    slow_until: Option<Instant>,
    paces: [Pace; Work::COUNT],
}

impl Health {
    fn paused_until(&self) -> Option<Instant> {
        self.resumes_at.max(self.slow_until)
    }

    fn is_paused(&self, at: Instant) -> bool {
        self.paused_until().is_some_and(|end| end > at)
    }

    /// Whether the node is paused because it was silent or busy.
    fn has_failed(&self, at: Instant) -> bool {
        self.resumes_at.is_some_and(|end| end > at)
    }

    fn forget_failures(&mut self) {
        *self = Self { slow_until: self.slow_until, paces: self.paces, ..Self::default() };
    }
}

impl Node {
    fn new(address: Address) -> Self {
        Self { address, health: Mutex::default(), open_calls: AtomicUsize::new(0) }
    }

    pub(crate) fn begin_call(&self) -> OpenCall<'_> {
        self.open_calls.fetch_add(1, Ordering::Relaxed);
        OpenCall(self)
    }

    fn open_calls(&self) -> usize {
        self.open_calls.load(Ordering::Relaxed)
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
        if health.resumes_at.is_none() || (!health.is_silent && health.has_failed(now)) {
            return;
        }
        health.forget_failures();
        drop(health);
        tracing::info!("{} is back", self.address);
    }

    /// Records that a request sent at `began` got no response. Pauses the node for twice as long as last time.
    ///
    /// Ignores requests sent before the end of a pause, so simultaneous failures count once.
    pub(crate) fn lost(&self, began: Instant, now: Instant, reason: &str) {
        let mut health = self.health();
        if health.has_failed(began) {
            return;
        }
        let pause = (2 * health.pause).clamp(FIRST_PAUSE, LONGEST_PAUSE);
        health.resumes_at = Some(now + pause);
        health.pause = pause;
        health.probed_until = None;
        health.is_silent = true;
        drop(health);
        tracing::warn!("{} is paused for {pause:?}: {reason}", self.address);
    }

    /// Pauses a busy node for the time that it requested.
    pub(crate) fn is_busy(&self, pause: Duration, now: Instant, reason: &str) {
        let mut health = self.health();
        let was_paused = health.is_paused(now);
        health.forget_failures();
        health.resumes_at = Some(now + pause);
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

impl Route<'_> {
    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_empty() && self.last.is_empty()
    }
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
        let paused: Vec<_> = self.all.iter().filter(|node| node.health().is_paused(now)).collect();
        let mut open: VecDeque<_> =
            self.all.iter().filter(|node| !node.health().is_paused(now)).collect();
        let turn = self.turn.as_ref().map_or(0, |turn| turn.fetch_add(1, Ordering::Relaxed));
        open.rotate_left(turn % open.len().max(1));
        let mut last = paused;
        last.sort_by_key(|node| node.health().paused_until());
        Route { first: open, last: last.into() }
    }

    /// Whether the order is fixed, whatever the load and the speed of the nodes.
    const fn is_in_order(&self) -> bool {
        self.turn.is_none()
    }

    /// Removes the first of the nodes with the fewest open calls.
    pub(crate) fn take_least_busy<'a>(&self, nodes: &mut VecDeque<&'a Node>) -> Option<&'a Node> {
        if self.is_in_order() {
            return nodes.pop_front();
        }
        let at = (0..nodes.len()).min_by_key(|at| nodes[*at].open_calls())?;
        nodes.remove(at)
    }

    /// Whether the remaining connections have to stay free for other nodes.
    pub(crate) fn is_crowded(&self, node: &Node, now: Instant) -> bool {
        node.open_calls() >= MOST_AT_ONE_NODE
            && !self.is_in_order()
            && self.others(node).any(|other| !other.health().is_paused(now))
    }

    /// The time after which an attempt at this node is slow. `None` if there is no node to compare it with.
    pub(crate) fn patience(&self, node: &Node, work: Work, now: Instant) -> Option<Duration> {
        let usual = |other: &Node| {
            let health = other.health();
            health.paces[work as usize].usual.filter(|_| !health.is_paused(now))
        };
        self.others(node)
            .filter_map(usual)
            .min()
            .filter(|_| !self.is_in_order())
            .map(pace::patience)
    }

    /// Records the time of an attempt, and pauses a node that stays slow.
    pub(crate) fn record(&self, node: &Node, work: Work, began: Instant, is_slow: bool) {
        let now = Instant::now();
        let Some(pause) = node.health().paces[work as usize].record(began, now, is_slow) else {
            return;
        };
        // If all nodes get slow at once, half of them have to stay in use.
        let paused = self.all.iter().filter(|it| it.health().is_paused(now)).count();
        if 2 * (paused + 1) > self.all.len() || node.health().is_paused(now) {
            return;
        }
        node.health().slow_until = Some(now + pause);
        tracing::warn!(
            "{} is paused for {pause:?}: it is much slower than the others",
            node.address
        );
    }

    fn others<'a>(&'a self, node: &'a Node) -> impl Iterator<Item = &'a Node> {
        self.all.iter().filter(move |other| !std::ptr::eq(*other, node))
    }
}
