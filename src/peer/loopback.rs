//! An in-process transport with fault injection, for tests and simulations.
//!
//! Works on any tokio runtime. On a single-threaded runtime with paused time, the same seed and calls give the same
//! run: delays and losses are drawn from one generator in sending order, and nothing depends on the iteration order of
//! a hash map.
//!
//! Faults apply per direction, so a response can be lost although its request arrived. They are applied when a message
//! is sent (loss, delay) and again when it arrives (cut, isolation, detachment). Full queues are not simulated, and
//! random delays may reorder messages.
//!
//! A real connection delivers each request at most once. Here a request may arrive twice, as if its sender had retried.

mod state;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, pending, ready};
use parking_lot::Mutex;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until};

use crate::address::PeerAddress;
use crate::loopback::state::{Breaks, Direction, NetworkState, Passage, Route};
pub use crate::loopback::state::{Happening, Link, Witness};
use crate::transport::{
    BreakReason, CallError, Caller, Condition, Handler, Lane, NotSentReason, PeerStatistics,
    Transport, Written,
};
use starling_types::{MessageVersions, Release};

/// Delays of at least this length can be cut short by [`LoopbackNetwork::hurry`].
const LONG_DELAY: Duration = Duration::from_secs(1);

/// Matches the real transport's default.
const PING_AFTER: Duration = Duration::from_millis(200);

/// The network that connects the nodes attached to it. Clones are the same network.
#[derive(Clone)]
pub struct LoopbackNetwork {
    state: Arc<Mutex<NetworkState>>,
}

impl LoopbackNetwork {
    /// An empty network without faults. All its random numbers come from the seed.
    pub fn new(seed: u64) -> Self {
        Self { state: Arc::new(Mutex::new(NetworkState::new(seed))) }
    }

    /// Attaches a node, replacing any node at that address, and returns its transport.
    pub fn attach(&self, address: PeerAddress, handler: Arc<dyn Handler>) -> Arc<dyn Transport> {
        self.attach_speaking(Release::THIS.messages, address, handler)
    }

    /// Like [`LoopbackNetwork::attach`], for a node that speaks these versions of the peer protocol.
    pub fn attach_speaking(
        &self,
        versions: MessageVersions,
        address: PeerAddress,
        handler: Arc<dyn Handler>,
    ) -> Arc<dyn Transport> {
        self.state.lock().attach(address.clone(), handler, versions);
        let requires_proof = AtomicBool::new(false);
        Arc::new(LoopbackTransport { network: self.clone(), address, versions, requires_proof })
    }

    /// Removes a node as if it had crashed. Calls in flight to it break, and later calls are not sent. Its running
    /// handlers continue, but their responses are lost.
    pub fn detach(&self, address: &PeerAddress) {
        self.state.lock().detach(address);
    }

    /// Sets whether the node at an address has the cluster's secret. At first, none has.
    pub fn set_secret(&self, address: &PeerAddress, has_secret: bool) {
        let with_secret = &mut self.state.lock().with_secret;
        if has_secret {
            with_secret.insert(address.clone());
        } else {
            with_secret.remove(address);
        }
    }

    fn caller_of(&self, Direction { from, to }: &Direction) -> Caller {
        let with_secret = &self.state.lock().with_secret;
        let is_proven = with_secret.contains(from) && with_secret.contains(to);
        if is_proven { Caller::KnowsSecret } else { Caller::Unproven }
    }

    /// Drops all messages in one direction, those under way included: calls time out.
    pub fn cut(&self, from: &PeerAddress, to: &PeerAddress) {
        self.state.lock().faults(from, to).cut = true;
    }

    /// Refuses connections one way: calls fail at once as not sent. Calls in flight break.
    pub fn refuse(&self, from: &PeerAddress, to: &PeerAddress) {
        let mut state = self.state.lock();
        state.faults(from, to).refused = true;
        state.break_calls(from, to);
    }

    /// Delays each message in one direction by a random duration from `range`.
    pub fn delay(&self, from: &PeerAddress, to: &PeerAddress, range: RangeInclusive<Duration>) {
        self.state.lock().faults(from, to).delay = range;
    }

    /// Loses each message sent one way with this probability, from 0 to 1.
    pub fn lose(&self, from: &PeerAddress, to: &PeerAddress, probability: f64) {
        self.state.lock().faults(from, to).loss = probability.clamp(0.0, 1.0);
    }

    /// Sets the default faults. They apply between any two nodes for which no specific faults are set.
    pub fn set_climate(&self, climate: Link) {
        self.state.lock().set_climate(climate);
    }

    /// Immediately delivers all messages in flight whose delay is a second or more.
    pub fn hurry(&self) {
        self.state.lock().hurry();
    }

    /// Sets the observer of all network events. The observer must not use the network.
    pub fn set_witness(&self, witness: Witness) {
        self.state.lock().set_witness(witness);
    }

    /// Breaks the connection from one node to another. Calls in flight fail at once, but the handlers of delivered
    /// requests keep running.
    pub fn break_calls(&self, from: &PeerAddress, to: &PeerAddress) {
        self.state.lock().break_calls(from, to);
    }

    /// Cuts a node off from all others, both ways, until [`rejoin`](Self::rejoin). It still reaches
    /// itself.
    pub fn isolate(&self, address: &PeerAddress) {
        self.state.lock().isolated.insert(address.clone());
    }

    /// Ends the isolation of a node. Faults of single directions stay.
    pub fn rejoin(&self, address: &PeerAddress) {
        self.state.lock().isolated.remove(address);
    }

    /// Ends all faults of one direction; isolation stays.
    pub fn heal(&self, from: &PeerAddress, to: &PeerAddress) {
        self.state.lock().heal(from, to);
    }

    /// Ends all faults and isolations. Detached nodes stay detached.
    pub fn heal_all(&self) {
        self.state.lock().heal_all();
    }

    /// Waits until a message arrives, and returns its receiver. `None` if the message was dropped in transit.
    async fn land(&self, direction: &Direction, delay: Duration) -> Option<Arc<dyn Handler>> {
        self.travel(delay).await;
        self.state.lock().arrival(direction)
    }

    /// Waits for a message's delay. [`LoopbackNetwork::hurry`] ends a long one early.
    async fn travel(&self, delay: Duration) {
        if delay.is_zero() {
            return;
        }
        if delay < LONG_DELAY {
            return sleep(delay).await;
        }
        let hurried = self.state.lock().hurried();
        tokio::select! {
            biased;
            () = hurried => {}
            () = sleep(delay) => {}
        }
    }

    /// Delivers a request, runs its handler and delivers the response, unless a fault intervenes.
    async fn exchange(
        self,
        direction: Direction,
        passage: Passage,
        request: Bytes,
        answered: oneshot::Sender<Result<Bytes, BreakReason>>,
    ) {
        let Some(handler) = self.land(&direction, passage.delay).await else {
            return self.state.lock().saw(&direction, Happening::Swallowed, &request);
        };
        if passage.breaks == Some(Breaks::Before) {
            return self.break_one(&direction, &request, answered);
        }
        self.state.lock().saw(&direction, Happening::Arrived, &request);
        let caller = self.caller_of(&direction);
        let answer = tokio::select! {
            biased;
            answer = Arc::clone(&handler).call(caller, request) => answer,
            never = self.ping_while(&direction, &*handler, || !answered.is_closed()) => match never {},
        };
        if passage.breaks == Some(Breaks::After) {
            return self.break_one(&direction, &answer, answered);
        }
        let back = direction.back();
        let route = self.state.lock().route(&back);
        let arrives = match route {
            Route::Arrives(passage) => self.land(&back, passage.delay).await.is_some(),
            Route::Lost | Route::Refused => false,
        };
        let what = if arrives { Happening::Answered } else { Happening::Swallowed };
        self.state.lock().saw(&back, what, &answer);
        if arrives {
            // The caller may be gone.
            drop(answered.send(Ok(answer)));
        }
    }

    /// Pings the node that handles a request, as a real connection does. Otherwise a healthy node would look stalled
    /// while it waits for a disk or for a third node.
    async fn ping_while(
        &self,
        direction: &Direction,
        handler: &dyn Handler,
        is_awaited: impl Fn() -> bool,
    ) -> Infallible {
        while is_awaited() {
            sleep(PING_AFTER).await;
            if self.carries_ping(direction).await {
                handler.pong().await;
                if self.carries_ping(&direction.back()).await {
                    self.state.lock().note_pong(direction, Instant::now());
                }
            }
        }
        pending().await
    }

    /// Sends a ping or a pong one way. False if the link is cut.
    async fn carries_ping(&self, direction: &Direction) -> bool {
        let delay = self.state.lock().ping_delay(direction);
        self.land(direction, delay).await.is_some()
    }

    /// Delivers a request a second time, unless another process has the address by then. Its answer is
    /// dropped.
    async fn exchange_again(self, direction: Direction, passage: Passage, request: Bytes) {
        let before = self.state.lock().attachment(&direction.to);
        self.travel(passage.delay).await;
        let is_same = self.state.lock().attachment(&direction.to) == before;
        if is_same {
            let passage = Passage { delay: Duration::ZERO, ..passage };
            self.exchange(direction, passage, request, oneshot::channel().0).await;
        }
    }

    fn break_one(
        &self,
        direction: &Direction,
        bytes: &[u8],
        answered: oneshot::Sender<Result<Bytes, BreakReason>>,
    ) {
        self.state.lock().saw(direction, Happening::Broken, bytes);
        drop(answered.send(Err(BreakReason::Closed)));
    }

    /// Delivers a one-way message.
    async fn deliver(self, direction: Direction, delay: Duration, message: Bytes) {
        let handler = self.land(&direction, delay).await;
        let what = if handler.is_some() { Happening::Arrived } else { Happening::Swallowed };
        self.state.lock().saw(&direction, what, &message);
        if let Some(handler) = handler {
            handler.receive(&self.caller_of(&direction), message);
        }
    }
}

/// The transport of one attached node.
struct LoopbackTransport {
    network: LoopbackNetwork,
    address: PeerAddress,
    versions: MessageVersions,
    requires_proof: AtomicBool,
}

impl LoopbackTransport {
    fn direction(&self, to: &PeerAddress) -> Direction {
        Direction { from: self.address.clone(), to: to.clone() }
    }

    /// The version that a connection to a peer would speak.
    fn chosen(&self, to: &PeerAddress) -> Result<u8, NotSentReason> {
        if self.requires_proof.load(Ordering::Relaxed) && !self.is_proven(to) {
            return Err(NotSentReason::Unproven);
        }
        match self.network.state.lock().versions(to) {
            Some(theirs) => self.versions.common_with(theirs).ok_or(NotSentReason::NoCommonVersion),
            None => Ok(self.versions.newest()),
        }
    }
}

impl Transport for LoopbackTransport {
    fn is_proven(&self, peer: &PeerAddress) -> bool {
        self.network.caller_of(&self.direction(peer)) == Caller::KnowsSecret
    }

    fn require_proof(&self, is_required: bool) {
        self.requires_proof.store(is_required, Ordering::Relaxed);
    }

    fn version(&self, to: &PeerAddress) -> u8 {
        self.chosen(to).unwrap_or(self.versions.newest())
    }

    fn call(
        &self,
        to: &PeerAddress,
        _lane: Lane,
        request: Written,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let refused = match self.chosen(to) {
            Ok(version) if version == request.version => {
                let direction = self.direction(to);
                return call(self.network.clone(), direction, request.bytes, deadline).boxed();
            }
            Ok(version) => NotSentReason::OtherVersion(version),
            Err(reason) => reason,
        };
        ready(Err(CallError::NotSent(refused))).boxed()
    }

    fn send(&self, to: &PeerAddress, _lane: Lane, message: Written) {
        if self.chosen(to) != Ok(message.version) {
            return;
        }
        let message = message.bytes;
        let network = self.network.clone();
        let direction = self.direction(to);
        let route = network.state.lock().begin_send(&direction, &message);
        let Route::Arrives(passage) = route else { return };
        for delay in passage.again.into_iter().chain([passage.delay]) {
            let network = network.clone();
            let direction = direction.clone();
            tokio::spawn(network.deliver(direction, delay, message.clone()));
        }
    }

    fn condition(&self, to: &PeerAddress) -> Condition {
        if self.chosen(to).is_err() {
            return Condition::Foreign;
        }
        self.network.state.lock().condition(&self.direction(to), Instant::now())
    }

    fn statistics(&self) -> Vec<PeerStatistics> {
        self.network.state.lock().statistics(&self.address, Instant::now())
    }
}

async fn call(
    network: LoopbackNetwork,
    direction: Direction,
    request: Bytes,
    deadline: Instant,
) -> Result<Bytes, CallError> {
    let now = Instant::now();
    if deadline <= now {
        return Err(CallError::NotSent(NotSentReason::DeadlinePassed));
    }
    let (route, broken) = network.state.lock().begin_call(&direction, &request, now);
    let mut open = OpenCall { network, direction, answer_bytes: None };
    let (sender, answer) = oneshot::channel();
    match route {
        Route::Refused => return Err(CallError::NotSent(NotSentReason::Unreachable)),
        Route::Lost => {}
        Route::Arrives(passage) => {
            let exchange = |passage, sender| {
                let network = open.network.clone();
                let direction = open.direction.clone();
                tokio::spawn(network.exchange(direction, passage, request.clone(), sender));
            };
            if let Some(delay) = passage.again {
                let passage = Passage { delay, again: None, breaks: None };
                let network = open.network.clone();
                let direction = open.direction.clone();
                tokio::spawn(network.exchange_again(direction, passage, request.clone()));
            }
            exchange(passage, sender);
        }
    }
    let result = outcome(answer, broken, deadline).await;
    open.answer_bytes = result.as_ref().ok().map(Bytes::len);
    result
}

/// Waits for the response, a broken connection or the deadline. Ties are resolved in that order.
async fn outcome(
    answer: oneshot::Receiver<Result<Bytes, BreakReason>>,
    broken: OwnedNotified,
    deadline: Instant,
) -> Result<Bytes, CallError> {
    let answer = async {
        match answer.await {
            Ok(answer) => answer,
            // Lost on the way: the caller cannot know.
            Err(_) => pending().await,
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer.map_err(CallError::Broken),
        () = broken => Err(CallError::Broken(BreakReason::Closed)),
        () = sleep_until(deadline) => Err(CallError::TimedOut),
    }
}

/// A call in flight; counted as ended when it is dropped.
struct OpenCall {
    network: LoopbackNetwork,
    direction: Direction,
    answer_bytes: Option<usize>,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        let now = Instant::now();
        self.network.state.lock().end_call(&self.direction, self.answer_bytes, now);
    }
}
