//! A link maintains the connection to one peer for one lane (class of traffic). It connects on first use, and
//! reconnects when the connection ends.
//!
//! An active link has one task (`run`). The task dials when the breaker allows, monitors the connection, and exits
//! after the idle timeout.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use crate::http::connection::{Connection, ConnectionEnd};
use crate::http::dial::{DialError, Dialled, Doubt, dial};
use crate::http::names::FoundAddresses;
use crate::http::peer::Peer;
use crate::http::wire::Wire;
use crate::transport::{BreakReason, Condition, Lane, NotSentReason, Written};
use starling_tls::Standing;

/// The most one-way messages that are buffered while a connection is being made.
const EARLY_MESSAGES: usize = 64;

#[derive(Debug)]
pub(super) struct Link {
    lane: Lane,
    state: watch::Sender<LinkState>,
    early: Mutex<Vec<Written>>,
    last_used: Mutex<Instant>,
    has_fallen_silent: AtomicBool,
}

#[derive(Clone, Debug)]
enum LinkState {
    /// No task runs the link.
    Idle,
    /// A connection is being made, and callers wait for it.
    Connecting,
    /// The breaker is open: calls fail at once.
    Waiting,
    Up(Arc<Connection>),
    /// The transport was shut down.
    Closed,
}

impl Link {
    pub(super) fn new(lane: Lane) -> Self {
        Self {
            lane,
            state: watch::Sender::new(LinkState::Idle),
            early: Mutex::default(),
            last_used: Mutex::new(Instant::now()),
            has_fallen_silent: AtomicBool::new(false),
        }
    }

    /// The open connection, if there is one.
    pub(super) fn standing(&self) -> Option<Arc<Connection>> {
        match &*self.state.borrow() {
            LinkState::Up(connection) if !connection.has_ended() => Some(Arc::clone(connection)),
            _ => None,
        }
    }

    /// Marks the link as used and returns its connection. Waits if one is being established.
    ///
    /// # Errors
    /// No connection was established before the deadline or the connect timeout.
    pub(super) async fn connection(
        &self,
        peer: &Arc<Peer>,
        now: Instant,
        deadline: Instant,
    ) -> Result<Arc<Connection>, NotSentReason> {
        self.touch(now);
        if let Some(connection) = self.standing() {
            return Ok(connection);
        }
        let limit = now + peer.options().connect_timeout;
        match timeout_at(limit.min(deadline), self.next_connection(peer)).await {
            Ok(result) => result,
            Err(_) if peer.place().is_sought() => Err(NotSentReason::Unresolved),
            Err(_) if deadline <= limit => Err(NotSentReason::DeadlinePassed),
            Err(_) => Err(NotSentReason::Unreachable),
        }
    }

    async fn next_connection(&self, peer: &Arc<Peer>) -> Result<Arc<Connection>, NotSentReason> {
        let mut states = self.state.subscribe();
        let mut refused = NotSentReason::BreakerOpen;
        loop {
            self.start(peer);
            let state = states.borrow_and_update().clone();
            match state {
                LinkState::Up(connection) if !connection.has_ended() => return Ok(connection),
                LinkState::Waiting if peer.place().is_sought() => {
                    return Err(NotSentReason::Unresolved);
                }
                LinkState::Waiting => return Err(refused),
                LinkState::Closed => return Err(NotSentReason::ShutDown),
                LinkState::Up(_) | LinkState::Connecting | LinkState::Idle => {}
            }
            refused = NotSentReason::Unreachable;
            // Never fails: the sender lives in `self`.
            let _ = states.changed().await;
        }
    }

    /// Queues a one-way message, or buffers it while connecting. Returns false if the message was dropped.
    pub(super) fn send(&self, peer: &Arc<Peer>, message: Written) -> bool {
        self.touch(Instant::now());
        if let Some(connection) = self.standing() {
            return connection.send(message);
        }
        self.start(peer);
        // No buffered message is left behind: `raise` holds this lock while it sends the buffer and sets the state to
        // `Up`.
        let mut early = self.early.lock();
        match &*self.state.borrow() {
            LinkState::Up(connection) => connection.send(message),
            LinkState::Connecting if early.len() < EARLY_MESSAGES => {
                early.push(message);
                true
            }
            LinkState::Connecting | LinkState::Waiting | LinkState::Idle | LinkState::Closed => {
                false
            }
        }
    }

    fn touch(&self, now: Instant) {
        *self.last_used.lock() = now;
    }

    /// For how long the link was not used.
    pub(super) fn unused_for(&self, now: Instant) -> Duration {
        let last = *self.last_used.lock();
        now.saturating_duration_since(last)
    }

    /// Whether no task runs the link.
    pub(super) fn is_idle(&self) -> bool {
        matches!(*self.state.borrow(), LinkState::Idle)
    }

    /// The peer's health on this link. It stays `Stalled` while a silent connection is being replaced, so that requests
    /// don't choose this peer and wait for the reconnect.
    pub(super) fn condition(&self, now: Instant, stalled_after: Duration) -> Condition {
        match &*self.state.borrow() {
            LinkState::Up(connection) if !connection.has_ended() => {
                let is_silent = connection.quiet_for(now) >= stalled_after;
                if is_silent { Condition::Stalled } else { Condition::Good }
            }
            _ if self.has_fallen_silent.load(Ordering::SeqCst) => Condition::Stalled,
            LinkState::Waiting => Condition::Failing,
            _ => Condition::Good,
        }
    }

    /// Starts the task that runs the link, unless there is one.
    fn start(&self, peer: &Arc<Peer>) {
        if !self.is_idle() {
            return;
        }
        let waits = peer.breaker().is_open();
        let first = if waits { LinkState::Waiting } else { LinkState::Connecting };
        let started = self.state.send_if_modified(|state| {
            let idle = matches!(state, LinkState::Idle);
            if idle {
                *state = first;
            }
            idle
        });
        if started {
            peer.spawn_keeper(self.lane);
        }
    }

    /// Makes all calls fail from now on, and ends the connection.
    pub(super) fn close(&self) {
        if let LinkState::Up(connection) = self.state.send_replace(LinkState::Closed) {
            connection.end(BreakReason::ShutDown);
        }
    }

    /// Changes the state. Returns false, and does nothing, if the link is closed.
    fn set(&self, next: LinkState) -> bool {
        self.state.send_if_modified(|state| {
            let open = !state.is_closed();
            if open {
                *state = next;
            }
            open
        })
    }

    /// Runs the link until the idle timeout passes or the link is closed. At most one task may run it.
    pub(super) async fn run(&self, peer: &Peer) {
        while !self.state.borrow().is_closed() {
            if peer.breaker().is_open() {
                self.fall(peer);
            }
            peer.breaker().admitted().await;
            if self.state.borrow().is_closed() {
                break;
            }
            if !peer.breaker().is_open() {
                self.set(LinkState::Connecting);
            }
            match self.dial(peer).await {
                Ok((connection, wire, worries)) => {
                    if self.attend(peer, connection, wire, worries).await == Attended::Unused {
                        break;
                    }
                }
                Err(error) => {
                    tracing::debug!(to = %peer.address(), lane = self.lane.name(), %error, "dial");
                    peer.note_failure(&error);
                    peer.counters().add_connect_failure();
                    peer.breaker().failed();
                    self.fall(peer);
                    if self.unused_for(Instant::now()) > peer.options().idle_timeout {
                        break;
                    }
                }
            }
        }
        self.set(LinkState::Idle);
    }

    /// Makes calls fail at once until the breaker closes.
    fn fall(&self, peer: &Peer) {
        let mut early = self.early.lock();
        self.set(LinkState::Waiting);
        self.has_fallen_silent.store(false, Ordering::SeqCst);
        early.drain(..).for_each(|_| peer.counters().add_dropped());
    }

    async fn dial(&self, peer: &Peer) -> Result<(Arc<Connection>, Wire, Worries), DialError> {
        let options = peer.options();
        let found = self.find(peer).await?;
        let dialled = dial(found, peer.address(), self.lane, options).await?;
        let Dialled { stream, standing, is_proven, read_ahead, version, doubt } = dialled;
        peer.check_proof(is_proven)?;
        peer.spoke(version);
        let connection = Connection::new(options, Arc::clone(&peer.counters().volume), version);
        let line = Arc::clone(connection.line());
        let wire = Wire::new(stream, &read_ahead, options.max_frame_bytes, line);
        Ok((connection, wire, Worries { doubt, standing }))
    }

    /// Resolves the peer's address. Callers wait up to the connect timeout; after that, calls fail at once until the
    /// look-up finishes.
    async fn find(&self, peer: &Peer) -> Result<FoundAddresses, DialError> {
        let mut finding = std::pin::pin!(peer.place().find());
        if let Ok(found) = timeout(peer.options().connect_timeout, &mut finding).await {
            return found.map_err(DialError::Name);
        }
        self.fall(peer);
        let found = finding.await.map_err(DialError::Name)?;
        if !peer.breaker().is_open() {
            self.set(LinkState::Connecting);
        }
        Ok(found)
    }

    /// Queues the buffered messages on a new connection, then makes it available to callers.
    fn raise(&self, peer: &Peer, connection: &Arc<Connection>) {
        let mut early = self.early.lock();
        for message in early.drain(..) {
            if !connection.send(message) {
                peer.counters().add_dropped();
            }
        }
        if !self.set(LinkState::Up(Arc::clone(connection))) {
            connection.end(BreakReason::ShutDown);
        }
    }

    /// Watches a connection until it ends, and records the result in the breaker.
    async fn attend(
        &self,
        peer: &Peer,
        connection: Arc<Connection>,
        wire: Wire,
        worries: Worries,
    ) -> Attended {
        peer.counters().add_connect();
        peer.breaker().succeeded();
        self.raise(peer, &connection);
        self.has_fallen_silent.store(false, Ordering::SeqCst);
        let running = Arc::clone(&connection);
        let mut task = tokio::spawn(async move { running.run(wire).await });
        let watched = tokio::select! {
            biased;
            end = &mut task => self.note_end(peer, end.ok()),
            () = is_elsewhere(worries.doubt) => {
                tracing::info!(to = %peer.address(), "a peer's name resolves to a new address; reconnecting");
                Attended::Moved
            }
            () = Standing::lost_if_any(worries.standing) => {
                tracing::info!(to = %peer.address(), "a peer's certificate was revoked");
                Attended::Moved
            }
            attended = self.watch(peer, &connection) => attended,
        };
        let reason = match watched {
            Attended::Silent => BreakReason::Silent,
            Attended::Broken | Attended::Moved | Attended::Unused => BreakReason::Closed,
        };
        self.has_fallen_silent.store(watched == Attended::Silent, Ordering::SeqCst);
        connection.end(reason);
        task.abort();
        if connection.age(Instant::now()) > peer.options().backoff_max {
            peer.breaker().held();
        } else if watched == Attended::Broken {
            peer.breaker().failed();
        }
        watched
    }

    fn note_end(&self, peer: &Peer, end: Option<ConnectionEnd>) -> Attended {
        let to = peer.address();
        let lane = self.lane.name();
        match end {
            Some(ConnectionEnd::Wrong(error)) => {
                tracing::warn!(%to, lane, %error, "ended a connection");
            }
            Some(ConnectionEnd::Broken(reason)) => {
                tracing::debug!(%to, lane, %reason, "a connection ended");
            }
            None => {}
        }
        Attended::Broken
    }

    /// Pings a silent peer. Returns when the peer stays silent or the link is unused.
    async fn watch(&self, peer: &Peer, connection: &Connection) -> Attended {
        let options = peer.options();
        let mut ticks = interval(options.ping_after);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let now = ticks.tick().await;
            let quiet = connection.quiet_for(now);
            if quiet >= options.silent_after {
                return Attended::Silent;
            }
            if quiet >= options.ping_after {
                connection.ping();
            }
            if self.unused_for(now) > options.idle_timeout && !connection.has_calls() {
                return Attended::Unused;
            }
        }
    }
}

impl LinkState {
    const fn is_closed(&self) -> bool {
        matches!(self, Self::Closed)
    }
}

/// The reason why `attend` stopped watching a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attended {
    Broken,
    Silent,
    /// The peer has another address now, or its certificate was revoked.
    Moved,
    Unused,
}

/// Reasons to close a working connection.
struct Worries {
    /// The peer may have moved.
    doubt: Option<Doubt>,
    /// The peer's certificate may get revoked.
    standing: Option<Standing>,
}

/// Resolves when the peer has moved to another address. Never resolves if `doubt` is `None`.
async fn is_elsewhere(doubt: Option<Doubt>) {
    match doubt {
        Some(mut doubt) => doubt.is_confirmed().await,
        None => std::future::pending().await,
    }
}
