//! Calls to peers. Wraps each request in an envelope, and classifies failed calls for the caller.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use crate::layout::{Layout, Peer};
use crate::peers::Peers;
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{
    Answer, Aside, Envelope, EnvelopeRef, Refusal, Request, Unsayable, decode_reply, encode_request,
};
use starling_peer::{CallError, LONGEST_LOOK_UP, Lane, NotSentReason, PeerAddress, Written};
use starling_protocol::cluster::{ClusterState, StampedState, StateStamp};
use starling_protocol::operation::ReplicaOutcome;
use starling_telemetry::{Scope, Span};
use starling_types::{DataIncarnation, RequestId, TraceParent};

/// The part of a forwarded write's time that is reserved for the response.
const FORWARD_MARGIN: Duration = Duration::from_millis(50);

/// The timeout for sending a cluster state to a peer, or fetching the peer's. Other requests with the same epoch
/// mismatch wait meanwhile.
const STATE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a call is tried again while the peer's name is being looked up.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The parameters shared by all calls of one operation.
#[derive(Clone, Debug)]
pub(crate) struct CallOptions {
    /// The cluster state that the operation belongs to.
    pub at: StateStamp,
    pub deadline: Instant,
    /// The client's request, if there is one.
    pub request_id: Option<RequestId>,
}

/// The action that a node takes with a decided state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateOrder {
    /// Store it.
    Keep,
    /// Store and adopt it.
    Learn,
}

/// A request on its way to an address.
pub(crate) struct Outgoing {
    /// The intended receiver's data directory, if known.
    pub to: Option<DataIncarnation>,
    /// Overrides the sender's data directory in the envelope.
    pub speaks_for: Option<DataIncarnation>,
    pub lane: Lane,
    pub request: Request,
    pub deadline: Instant,
    pub request_id: Option<RequestId>,
    /// The span of this call, if the client's request is traced.
    pub trace: Option<TraceParent>,
}

impl Outgoing {
    /// A message about the cluster itself, to whichever node answers.
    pub(crate) fn control(request: Request, deadline: Instant) -> Self {
        let lane = Lane::Control;
        let to = None;
        let speaks_for = None;
        let request_id = None;
        let trace = None;
        Self { to, speaks_for, lane, request, deadline, request_id, trace }
    }
}

/// Why a call to a peer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerFailure {
    /// The transport delivered no response.
    #[error(transparent)]
    Transport(#[from] CallError),
    /// The peer rejected the request. It has done nothing, except perhaps after [`Refusal::StoreFailed`] or
    /// [`Refusal::Repeated`].
    #[error("{0}")]
    Refused(Refusal),
    /// The response does not match the request.
    #[error("its response does not match the request")]
    WrongAnswer,
}

impl PeerFailure {
    /// The outcome to report for the replica.
    pub(crate) fn outcome(&self) -> ReplicaOutcome {
        match self {
            Self::Transport(CallError::NotSent(_)) => ReplicaOutcome::NotSent,
            Self::Transport(CallError::TimedOut) => ReplicaOutcome::Timeout,
            Self::Refused(Refusal::TooLate | Refusal::LateByClock(_)) => ReplicaOutcome::Timeout,
            Self::Refused(
                Refusal::StaleEpoch | Refusal::Unlearnt | Refusal::Forked | Refusal::StalePurge(_),
            ) => ReplicaOutcome::Stale,
            Self::Refused(Refusal::Incomplete | Refusal::Quarantined) => ReplicaOutcome::Incomplete,
            Self::Refused(Refusal::DiskFull) => ReplicaOutcome::DiskFull,
            Self::Transport(CallError::Broken(_)) | Self::Refused(_) | Self::WrongAnswer => {
                ReplicaOutcome::Error
            }
        }
    }

    /// Whether the request was provably not begun, so that another replica may be asked.
    pub(crate) fn is_unbegun(&self) -> bool {
        match self {
            Self::Transport(error) => error.is_not_sent(),
            Self::Refused(refusal) => !matches!(refusal, Refusal::StoreFailed | Refusal::Repeated),
            Self::WrongAnswer => false,
        }
    }

    /// Whether there was no connection to send anything on.
    pub(crate) fn is_out_of_reach(&self) -> bool {
        use NotSentReason::{BreakerOpen, NoCommonVersion, Unproven, Unreachable, Unresolved};
        matches!(
            self,
            Self::Transport(CallError::NotSent(
                Unreachable | Unresolved | BreakerOpen | NoCommonVersion | Unproven
            ))
        )
    }

    /// The version of the peer protocol that the peer asks for. It has not begun the request.
    fn asked_version(&self) -> Option<u8> {
        match self {
            Self::Transport(CallError::NotSent(NotSentReason::OtherVersion(version)))
            | Self::Refused(Refusal::Version(version)) => Some(*version),
            _ => None,
        }
    }

    /// Whether the peer is running, but its release is incompatible.
    pub(crate) fn is_for_version(&self) -> bool {
        matches!(self, Self::Transport(CallError::NotSent(NotSentReason::NoCommonVersion)))
            || self.asked_version().is_some()
    }

    /// Whether the peer is running, but one side lacks the credentials that the other requires.
    pub(crate) const fn is_for_credentials(&self) -> bool {
        matches!(
            self,
            Self::Transport(CallError::NotSent(NotSentReason::Unproven))
                | Self::Refused(Refusal::Unproven)
        )
    }

    /// The metric's label.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Transport(CallError::NotSent(_)) => "not-sent",
            Self::Transport(CallError::TimedOut) => "timeout",
            Self::Transport(CallError::Broken(_)) => "broken",
            Self::Refused(_) => "refused",
            Self::WrongAnswer => "wrong-answer",
        }
    }
}

impl Peers {
    /// Makes the transport close and reject connections whose certificates the state has revoked.
    pub(crate) fn refuse_revoked(&self, state: &ClusterState) {
        self.transport.refuse(state.features.revoked().into_keys().collect());
    }

    /// Like [`Self::call`], but cancelled when this node stops, because the stop waits for background work.
    pub(crate) async fn call_until_stop(
        self: &Arc<Self>,
        at: &StateStamp,
        peer: &Peer,
        request: Request,
        deadline: Instant,
    ) -> Result<Answer, PeerFailure> {
        let phase = self.runtime.phase();
        tokio::select! {
            biased;
            _ = phase.wait_for(|phase| phase.is_over()) => {
                Err(PeerFailure::Refused(Refusal::NotServing))
            }
            answer = self.call(at, peer, request, deadline, None) => answer,
        }
    }

    /// Calls a node of the layout, which may be this one. Counts and times calls to others.
    ///
    /// The request is valid in the epoch `at`. If the peer does not know that epoch, this node sends it the cluster
    /// state and repeats the request, unless it may have a forwarded write. If the peer has a later epoch, this
    /// node tries to adopt the peer's state, and then returns [`Refusal::StaleEpoch`].
    pub(crate) async fn call(
        self: &Arc<Self>,
        at: &StateStamp,
        peer: &Peer,
        request: Request,
        deadline: Instant,
        request_id: Option<RequestId>,
    ) -> Result<Answer, PeerFailure> {
        if let Some(this) = self.this_if(peer) {
            let reply = this.answer(request, CallOptions { at: *at, deadline, request_id }).await;
            return reply.map_err(PeerFailure::Refused);
        }
        let (name, lane) = request.kind();
        let begun = Instant::now();
        peer.latency.note_call(begun);
        let to = Some(peer.incarnation);
        let may_repeat = !request.may_forward();
        // A wait for a turn says nothing about the peer's speed.
        let is_sample = name == "read"
            || matches!(&request, Request::Bundle(bundle) if bundle.is_read() && !bundle.may_wait);
        let _step = Scope::begin_step(name, Some(&peer.id));
        let span = Scope::begin_span(|branch| branch.call(name, &peer.id));
        let speaks_for = None;
        let trace = span.as_ref().and_then(Span::parent);
        let outgoing = Outgoing { to, speaks_for, lane, request, deadline, request_id, trace };
        let mut reply = self.send(&peer.address(), Some(*at), &outgoing).await;
        if matches!(reply, Err(PeerFailure::Refused(Refusal::Unlearnt))) {
            // Boxed, since few calls need it: it would make the futures of all operations larger.
            let has_adopted = Box::pin(self.send_state(peer, deadline)).await;
            if has_adopted && may_repeat {
                reply = self.send(&peer.address(), Some(*at), &outgoing).await;
            }
        }
        // A peer that lagged behind may be ahead when the repeated request arrives.
        if matches!(reply, Err(PeerFailure::Refused(Refusal::StaleEpoch))) {
            Box::pin(self.catch_up(at, peer, deadline)).await;
        }
        let took = begun.elapsed();
        let outcome = match &reply {
            Ok(_) => {
                peer.latency.note_response(begun + took);
                if is_sample {
                    peer.latency.record(took);
                }
                "ok"
            }
            Err(failure) => {
                narrowed(Scope::present(), &outgoing.request).enter(
                    || tracing::debug!(peer = %peer.id, request = name, %failure, "a call failed"),
                );
                failure.name()
            }
        };
        self.runtime.metrics.replica_call(&peer.id, name, outcome, took.as_secs_f64());
        if let Some(mut span) = span.filter(|_| reply.is_err()) {
            span.fail(outcome);
        }
        reply
    }

    /// Sends this node's cluster state to a peer. Returns whether the peer adopted it.
    async fn send_state(&self, peer: &Peer, deadline: Instant) -> bool {
        let times = peer.state_sends.load(Ordering::Relaxed);
        let Ok(mut sent_state) = timeout_at(deadline, peer.sent_state.lock()).await else {
            return false;
        };
        let Some(layout) = self.layout.get() else { return false };
        if peer.state_sends.load(Ordering::Relaxed) != times && *sent_state == Some(layout.stamp) {
            return true;
        }
        let deadline = deadline.min(Instant::now() + STATE_TIMEOUT);
        let has_adopted =
            self.tell(&peer.address(), &layout.stamped(), StateOrder::Learn, deadline).await;
        if has_adopted {
            *sent_state = Some(layout.stamp);
            peer.state_sends.fetch_add(1, Ordering::Relaxed);
        }
        has_adopted
    }

    /// Sends a decided state to an address: its delta, and the whole state only if the receiver needs it. Returns
    /// whether the receiver has carried out the order.
    pub(crate) async fn tell(
        &self,
        address: &PeerAddress,
        decided: &StampedState,
        order: StateOrder,
        deadline: Instant,
    ) -> bool {
        let send = |request| self.call_address(address, Outgoing::control(request, deadline));
        if let Some(delta) = decided.delta.as_deref().cloned().map(Box::new) {
            let request = match order {
                StateOrder::Keep => Request::KeepDelta(delta),
                StateOrder::Learn => Request::LearnDelta(delta),
            };
            match send(request).await {
                // A node that lags behind gains nothing from storing a state early.
                Err(PeerFailure::Refused(Refusal::Unlearnt)) if order == StateOrder::Learn => {}
                answer => return matches!(answer, Ok(Answer::Learnt)),
            }
        }
        let whole = Box::new(ClusterState::clone(&decided.state));
        let request = match order {
            StateOrder::Keep => Request::Keep(whole),
            StateOrder::Learn => Request::Learn(whole),
        };
        matches!(send(request).await, Ok(Answer::Learnt))
    }

    /// Like [`Self::call`], for work that goes on across epochs. See [`CurrentLayout::in_ring_of`].
    ///
    /// [`CurrentLayout::in_ring_of`]: crate::layout::CurrentLayout::in_ring_of
    pub(crate) async fn call_in_ring(
        self: &Arc<Self>,
        begun: &Arc<Layout>,
        peer: &Peer,
        request: &Request,
        deadline: Instant,
    ) -> Result<Answer, PeerFailure> {
        let call = |layout: Arc<Layout>| async move {
            self.call_until_stop(&layout.stamp, peer, request.clone(), deadline).await
        };
        self.layout.in_ring_of(begun, call).await
    }

    /// Adopts the state of a peer that is ahead. Waits for that until the deadline.
    pub(crate) async fn catch_up(
        self: &Arc<Self>,
        at: &StateStamp,
        peer: &Peer,
        deadline: Instant,
    ) {
        let epochs = self.layout.present.clone();
        let _one = tokio::select! {
        biased;
        // This node has learnt a later state in another way.
        _ = epochs.wait_for(|present| *present != Some(*at)) => return,
        one = timeout_at(deadline, peer.sent_state.lock()) => one};
        if self.layout.is_stuck.load(Ordering::Relaxed) {
            // More adoptions would only pile up behind the one that hangs.
            drop(timeout_at(deadline, epochs.wait_for(|present| *present != Some(*at))).await);
        } else if !self.layout.is_past(at)
            && let Some(learner) = self.learner()
        {
            let fetched_by = deadline.min(Instant::now() + STATE_TIMEOUT);
            // An adoption waits for the disk, which may hang.
            drop(timeout_at(deadline, learner.learn_from(peer.address(), fetched_by)).await);
        }
    }

    /// Calls whichever node answers at an address.
    pub(crate) async fn call_address(
        &self,
        address: &PeerAddress,
        outgoing: Outgoing,
    ) -> Result<Answer, PeerFailure> {
        let stamp = self.layout.get().map(|layout| layout.stamp);
        self.send(address, stamp, &outgoing).await
    }

    /// Like [`Peers::call_address`], but the timeout starts once the host name is resolved.
    pub(crate) async fn call_once_found(
        &self,
        address: &PeerAddress,
        within: Duration,
        outgoing: impl Fn(Instant) -> Outgoing,
    ) -> Result<Answer, PeerFailure> {
        let give_up = Instant::now() + LONGEST_LOOK_UP;
        loop {
            let answer = self.call_address(address, outgoing(Instant::now() + within)).await;
            let is_sought = matches!(
                answer,
                Err(PeerFailure::Transport(CallError::NotSent(NotSentReason::Unresolved)))
            );
            if !is_sought || Instant::now() >= give_up {
                return answer;
            }
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    /// Encodes a request in the connection's protocol version, and sends it. If the peer asks for another version, it
    /// has not begun the request, so the request is encoded and sent once more.
    async fn send(
        &self,
        address: &PeerAddress,
        stamp: Option<StateStamp>,
        outgoing: &Outgoing,
    ) -> Result<Answer, PeerFailure> {
        let versions = self.versions_for(&outgoing.request);
        let mut version = self.transport.version(address).max(versions.oldest());
        let mut may_repeat = true;
        loop {
            let reply = self.send_in(version, address, stamp, outgoing).await;
            let Err(failure) = &reply else { return reply };
            match failure.asked_version().filter(|asked| versions.include(*asked)) {
                Some(asked) if may_repeat && asked != version => version = asked,
                None if failure.is_for_version() => {
                    self.report_other_release(address);
                    return reply;
                }
                _ => return reply,
            }
            may_repeat = false;
        }
    }

    fn enveloped(
        &self,
        version: u8,
        stamp: Option<StateStamp>,
        outgoing: &Outgoing,
    ) -> Result<Bytes, Unsayable> {
        let Outgoing { to, speaks_for, request, deadline, request_id, trace, .. } = outgoing;
        let mut timeout = deadline.saturating_duration_since(Instant::now());
        if request.may_forward() {
            // Give the replica a shorter timeout. If the write does not finish, the replica's report of that then
            // arrives before this node's deadline.
            timeout -= FORWARD_MARGIN.min(timeout / 10);
        }
        let envelope = EnvelopeRef {
            from: &self.runtime.settings.id,
            incarnation: speaks_for.unwrap_or(self.runtime.opened.identity.incarnation),
            to: *to,
            stamp,
            timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
            request_id,
            request,
        };
        let tells_time = match request {
            Request::Bundle(bundle) => bundle.is_read(),
            other => matches!(other, Request::ReadHints { .. } | Request::List(_)),
        };
        let time_ms = tells_time.then(|| self.runtime.shared_ms());
        let mark = Some(self.starts.own_mark());
        encode_request(
            &envelope,
            version,
            Aside { time_ms, trace: *trace, mark, ..Aside::default() },
        )
    }

    async fn send_in(
        &self,
        version: u8,
        address: &PeerAddress,
        stamp: Option<StateStamp>,
        outgoing: &Outgoing,
    ) -> Result<Answer, PeerFailure> {
        // If the peer's version can't encode the request, its release can't serve it either.
        let message = self.enveloped(version, stamp, outgoing);
        let bytes = message.map_err(|_| PeerFailure::Refused(Refusal::NotServing))?;
        let lane = outgoing.lane;
        let deadline = outgoing.deadline;
        let sent_at = self.runtime.clock.steady();
        let bytes =
            self.transport.call(address, lane, Written { version, bytes }, deadline).await?;
        match decode_reply(&bytes, self.runtime.release.messages) {
            Ok((reply, aside)) if !self.admit_reply(outgoing, &reply, aside.mark) => {
                Err(PeerFailure::WrongAnswer)
            }
            Ok((Ok(answer), aside)) => {
                if let Some(time_ms) = aside.time_ms {
                    self.runtime.adopt_time(time_ms, address.as_str());
                }
                if let Some((peer, clock_ms)) = outgoing.to.zip(aside.own_clock_ms)
                    && !self.runtime.instruments.has(PlantedBug::ClockNotOutvoted)
                {
                    let call = sent_at..=self.runtime.clock.steady();
                    self.runtime.peer_clocks.note(peer, clock_ms, call);
                }
                if let Some(percent) = aside.strain {
                    self.runtime.clients.record_peer(f64::from(percent) / 100.0);
                }
                Ok(answer)
            }
            // After an unreadable response, it is unknown whether the request took effect.
            Err(Refusal::Malformed) => Err(PeerFailure::WrongAnswer),
            Ok((Err(refusal), _)) | Err(refusal) => {
                if refusal == Refusal::Forked {
                    self.runtime.metrics.alarm("forked-state");
                }
                Err(PeerFailure::Refused(refusal))
            }
        }
    }
}

/// Makes a scope name exactly the clients' requests that a bundle is for.
pub(crate) fn narrowed(scope: Scope, request: &Request) -> Scope {
    match request {
        Request::Bundle(bundle) if bundle.requests.iter().any(|it| it.request_id.is_some()) => {
            scope.of_requests(bundle.request_ids())
        }
        _ => scope,
    }
}

/// The local deadline of an incoming request.
pub(crate) fn deadline_of(envelope: &Envelope) -> Instant {
    Instant::now() + Duration::from_millis(u64::from(envelope.timeout_ms))
}
