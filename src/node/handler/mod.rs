//! Handles the requests of peers.
//!
//! The sender's cluster state and data directory are first checked against this node's state (correctness, section 7,
//! rules 1, 2 and 8). Only requests about the cluster state itself, or about joining the cluster, may come from a node
//! with another state or none. If the connection authenticates the sender, the sender must be the node that the request
//! names, and must be allowed to send that request ([`Asker`]).

mod callers;
mod keys;

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use self::callers::{check_caller, is_admitted, is_stranger};
use crate::Node;
use crate::greeting::Greetings;
use crate::peers::ThisNode;
use crate::peers::calls::{CallOptions, deadline_of, narrowed};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::{Phase, Runtime};
use starling_peer::messages::{
    Answer, Aside, Asker, Bundle, Envelope, ExactAnswer, Gossip, KeyAnswer, KeyAsk, KeyReply,
    KeyRequest, Refusal, Reply, Request, decode_request, decode_with, encode_reply,
};
use starling_peer::{Caller, Handler, Lane};
use starling_protocol::cluster::{StampedState, Standing, StateStamp};
use starling_storage::BoxFuture;
use starling_telemetry::{Scope, Span};
use starling_types::{NodeId, TraceParent};

impl Handler for Node {
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        let tracked = self.runtime.tasks.token();
        Box::pin(async move {
            let reply = self.reply(&caller, &request).await;
            drop(tracked);
            self.runtime.memory.peers.count(written(&self, &reply, request.first().copied()))
        })
    }

    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes) {
        if is_stranger(&self.layout, caller) {
            return tracing::debug!(
                ?caller,
                "a membership message from a node outside the cluster was dropped"
            );
        }
        match decode_with::<Gossip>(&message, self.peers.accepted_versions()) {
            Ok((_, aside)) if !is_admitted(&self.layout, caller, aside.sender) => {
                tracing::debug!("a membership message without credentials was dropped");
            }
            Ok((gossip, aside)) => {
                self.first_state.note_caller(&gossip.address);
                self.cluster.epochs.fetch_if_later(&gossip.stamp, &gossip.address);
                if aside.sender.is_none_or(|sender| self.peers.starts.admit(sender, aside.mark)) {
                    self.peers.membership.receive(gossip);
                }
            }
            Err(error) => tracing::debug!(%error, "a membership message was dropped"),
        }
    }
}

impl ThisNode for Node {
    fn answer(self: Arc<Self>, request: Request, terms: CallOptions) -> BoxFuture<'static, Reply> {
        let request = match request {
            Request::Bundle(reads) if reads.name() == "read" => {
                return Box::pin(async move {
                    bundled(self.answer_bundle(reads, &self.runtime.settings.id, &terms).await)
                });
            }
            other => other,
        };
        // Like a peer's request, a local one runs to completion even if the caller stops waiting.
        let node = Arc::clone(&self);
        let answering = self.runtime.tasks.spawn(async move {
            node.answer_member(request, &node.runtime.settings.id, terms).await
        });
        Box::pin(async { answering.await.unwrap_or(Err(Refusal::StoreFailed)) })
    }
}

/// Encodes a response in the message version of its request.
fn written(node: &Node, reply: &Reply, version: Option<u8>) -> Bytes {
    let runtime = &node.runtime;
    let spoken = runtime.release.messages;
    let version = version.filter(|version| spoken.include(*version));
    let version = version.unwrap_or(spoken.newest());
    let not_serving: Reply = Err(Refusal::NotServing);
    // Responses to reads carry this node's time, because the coordinator judges expiry by the latest of the nodes'
    // clocks.
    let is_read = match reply {
        Ok(Answer::Bundle(replies)) => replies
            .iter()
            .flatten()
            .any(|it| !matches!(it, KeyAnswer::Merged | KeyAnswer::Minted(..))),
        other => matches!(
            other,
            Ok(Answer::Record(..)
                | Answer::Outline(_)
                | Answer::Heads(_)
                | Answer::Digest(_)
                | Answer::Listed(_))
        ),
    };
    let time_ms = is_read.then(|| runtime.shared_ms());
    // Report how much client requests are slowed down here, so that the peer can throttle its bulk transfer. A peer
    // without clients can't measure that slowdown itself.
    let moves_data = matches!(
        reply,
        Ok(Answer::Page(_)
            | Answer::Digests(_)
            | Answer::Fetched { .. }
            | Answer::Lacks(_)
            | Answer::Pushed(_)
            | Answer::Keys(_)
            | Answer::Delivered(_))
    );
    let strain = moves_data.then(|| runtime.clients.report()).flatten();
    let strain = strain.map(|strain| (100.0 * strain).round() as u8);
    // A node hears these before it serves, regularly, and before it leads an exact bucket.
    let is_regular = match reply {
        Ok(Answer::Exact(answer)) => matches!(**answer, ExactAnswer::Taken),
        other => matches!(other, Ok(Answer::Greeted(_) | Answer::Health(_))),
    };
    let own_clock_ms = is_regular.then(|| runtime.clock.wall_ms());
    // A peer discards a reply whose mark names a start that it has not registered, and a node greets late in its start.
    let is_starting = matches!(reply, Ok(Answer::Status(status)) if status.starting.is_some());
    let mark = (!is_starting).then(|| node.peers.starts.own_mark());
    encode_reply(reply, version, Aside { time_ms, mark, strain, own_clock_ms, ..Aside::default() })
        .or_else(|_| encode_reply(&not_serving, version, Aside::default()))
        .expect("every version has refusals")
}

/// The response with the replies to a bundle. If it had only one request, that request's refusal is the bundle's.
fn bundled(replies: Vec<KeyReply>) -> Reply {
    match &replies[..] {
        [Err(refusal)] => Err(refusal.clone()),
        _ => Ok(Answer::Bundle(replies)),
    }
}

/// Begins the span of a peer's request; `None` if it is not traced.
fn begin_span(runtime: &Runtime, envelope: &Envelope, trace: Option<TraceParent>) -> Option<Span> {
    let tracer = runtime.tracer.as_ref()?;
    let parent = trace?;
    let mut span = tracer.begin_answer(envelope.request.kind().0, parent);
    span.note("starling.from", envelope.from.to_string());
    if let Some(request_id) = &envelope.request_id {
        span.note_request(request_id);
    }
    Some(span)
}

impl Node {
    /// Handles a request, in the scope of the client's request that caused it, if any.
    async fn reply(self: &Arc<Self>, caller: &Caller, request: &[u8]) -> Reply {
        let (envelope, aside) = decode_request(request, self.peers.accepted_versions())?;
        check_caller(&self.layout, caller, &envelope)?;
        let span = begin_span(&self.runtime, &envelope, aside.trace);
        let scope =
            narrowed(Scope::new(envelope.request_id.clone(), span.as_ref()), &envelope.request);
        let reply = scope.run(self.reply_to(envelope, caller, aside)).await;
        if let (Some(mut span), Err(refusal)) = (span, &reply) {
            span.fail("refused");
            span.note("starling.refusal", refusal.to_string());
        }
        reply
    }

    async fn reply_to(
        self: &Arc<Self>,
        envelope: Envelope,
        caller: &Caller,
        aside: Aside,
    ) -> Reply {
        let deadline = deadline_of(&envelope);
        // Record a forwarded write's id before the checks below. If a check rejects the write, the sender may retry on
        // another replica. This node must then reject a late duplicate too, or the write could be applied twice.
        if self.is_repeated(&envelope.request) {
            return Err(Refusal::Repeated);
        }
        if let Request::Health(ask) = envelope.request {
            return Box::pin(self.health.answer(&envelope, aside.mark, ask)).await;
        }
        if envelope.request.asker() != Asker::Member {
            return Box::pin(self.reply_in_any_state(envelope, caller)).await;
        }
        if let Some(status) = self.overview.status_while_starting(&envelope) {
            return Ok(Answer::Status(status));
        }
        let at = self.check_sender(&envelope)?;
        if !self.peers.starts.admit(envelope.incarnation, aside.mark) {
            return Err(Refusal::OtherStart);
        }
        if let Some(time_ms) = aside.time_ms
            && let Some(drift) = self.runtime.adopt_time(time_ms, envelope.from.as_str())
        {
            self.runtime.metrics.clock_drift(&envelope.from, drift.ahead_ms);
        }
        let request_id = envelope.request_id;
        // A request id means that the peer is serving a client, so count this request as client load.
        let _serving = request_id.is_some().then(|| self.runtime.clients.serve());
        if request_id.is_some() {
            let request = envelope.request.kind().0;
            tracing::debug!(from = %envelope.from, request, "handling a peer's request");
        }
        let terms = CallOptions { at, deadline, request_id };
        self.answer_member(envelope.request, &envelope.from, terms).await
    }

    /// Answers a member of the cluster, which may be this node itself.
    async fn answer_member(
        self: &Arc<Self>,
        request: Request,
        from: &NodeId,
        terms: CallOptions,
    ) -> Reply {
        match request {
            Request::Bundle(bundle) => bundled(self.answer_bundle(bundle, from, &terms).await),
            Request::Merge { path, table, record, .. } => {
                let merge =
                    KeyRequest { ask: KeyAsk::Merge { path, table, record }, request_id: None };
                let bundle = Bundle { requests: vec![merge], may_wait: true };
                let mut replies = Box::pin(self.answer_bundle(bundle, from, &terms)).await;
                replies.swap_remove(0).map(|_| Answer::Merged(None))
            }
            Request::Exact(request) => Box::pin(self.exact.answer(*request, &terms))
                .await
                .map(|it| Answer::Exact(Box::new(it))),
            rarer => {
                Box::pin(self.reply_to_rarer(terms.at, rarer, from.clone(), terms.deadline)).await
            }
        }
    }

    /// Whether a request has a write that was forwarded to this node before.
    fn is_repeated(&self, request: &Request) -> bool {
        let Request::Bundle(bundle) = request else { return false };
        request.may_forward()
            && !self.forwarded.are_first(bundle.forwarded().map(|write| write.operation))
            && !self.runtime.instruments.has(PlantedBug::RepeatedForwardTaken)
    }

    /// Handles requests from nodes with another cluster state, or none.
    async fn reply_in_any_state(self: &Arc<Self>, envelope: Envelope, caller: &Caller) -> Reply {
        if let Request::Greet(greeting) = &envelope.request
            && let Some(address) = &greeting.report.address
        {
            self.first_state.note_caller(address.as_str());
        }
        // Nodes with old states claim their directories only after they have found each other.
        let is_old = || self.runtime.opened.state.as_ref().is_some_and(|it| it.features.is_old());
        let needs_no_claim = Greetings::is_question(&envelope)
            || (matches!(envelope.request, Request::Survey(_)) && is_old());
        if !self.greetings.claim.is_kept() && !needs_no_claim {
            self.greetings.wait_for_claim(deadline_of(&envelope)).await?;
        }
        let epochs = &self.cluster.epochs;
        let candidates = &self.cluster.candidates;
        match &envelope.request {
            Request::Found(offer) => {
                self.first_state.answer_offer(offer).map(|it| Answer::Offer(Box::new(it)))
            }
            Request::FoundWithAll(offer) => self.first_state.answer_offer_with_all(offer),
            Request::Hello(hello) if Greetings::is_question(&envelope) => {
                self.greetings.answer_question(&envelope, hello).await
            }
            Request::Hello(_) => self.greetings.answer_hello(&envelope),
            Request::Greet(greeting) => self.greetings.answer_greeting(&envelope, greeting).await,
            // A rebuilt node has the address of its lost disk, but must not respond in that disk's name.
            Request::PurgeNumbers | Request::State
                if envelope.to.is_some_and(|to| to != self.runtime.opened.identity.incarnation) =>
            {
                Err(Refusal::OtherIncarnation)
            }
            Request::PurgeNumbers if envelope.to.is_none() => Err(Refusal::OtherIncarnation),
            Request::PurgeNumbers => self.restoration.answer_purge_numbers().await,
            Request::Survey(caller) => self.first_state.answer_survey(caller),
            Request::State if Greetings::is_question(&envelope) => {
                self.first_state.answer_stored_state()
            }
            Request::State => epochs.answer_state(None),
            Request::StateAfter(known) => epochs.answer_state(Some(known)),
            Request::Describe => self.first_state.answer_describe().await,
            Request::Learn(state) if is_stranger(&self.layout, caller) => {
                epochs.ask_members(&state.stamp(), deadline_of(&envelope)).await
            }
            Request::LearnDelta(delta) if is_stranger(&self.layout, caller) => {
                epochs.ask_members(&delta.result, deadline_of(&envelope)).await
            }
            Request::Learn(state) => {
                epochs.answer_learn(StampedState::new((**state).clone())).await
            }
            Request::LearnDelta(delta) => epochs.answer_learn_delta(delta).await,
            Request::Keep(state) => epochs.answer_keep(&StampedState::new((**state).clone())).await,
            Request::KeepDelta(delta) => {
                epochs.answer_keep(&epochs.resolve(delta).ok_or(Refusal::Unlearnt)?).await
            }
            Request::Join(candidate) => candidates.answer_join(candidate, None),
            Request::Announce(announced) => {
                candidates.answer_join(&announced.0, Some(&announced.1))
            }
            Request::Apply(change) => candidates.answer_apply((**change).clone()).await,
            Request::Recover(recovery) => {
                self.cluster.recovery.answer_recover((**recovery).clone()).await
            }
            Request::Upgrade(ask) => self.cluster.upgrades.answer(*ask).await,
            _ => Err(Refusal::Malformed),
        }
    }

    /// Handles all requests except reads and writes. This is a separate function to keep the futures of reads and
    /// writes small. Their size matters, because they are copied several times when their tasks are spawned.
    async fn reply_to_rarer(
        self: &Arc<Self>,
        at: StateStamp,
        request: Request,
        from: NodeId,
        deadline: Instant,
    ) -> Reply {
        match request {
            Request::ReadHints { path, part, hinted: true, .. } => {
                self.answer_hinted(&path, part).await
            }
            Request::Hint { target, path, record } => {
                self.hint_store.answer(&at, target, path, record, deadline).await
            }
            Request::Inspect { path } => Ok(Answer::Held(self.held(path).await?)),
            Request::Take { path, table } => self.transfer.source.answer_take(path, table).await,
            Request::Purge { vnode, order } => self.repair.answer_purge(&at, vnode, order).await,
            Request::Witness(seen) => Ok(Answer::Witness(self.changes.answer_witness(seen))),
            Request::AcceptLoss => Ok(Answer::Released(self.accept_loss().await?)),
            Request::Vote(ask) => self.cluster.register.answer_vote(&at, *ask).await,
            Request::AcceptDelta(asked) => {
                self.cluster.register.answer_accept_delta(&at, asked.0, &asked.1).await
            }
            Request::Candidates => Ok(Answer::Candidates(self.cluster.candidates.announced())),
            Request::Sizes(buckets, vnodes) => {
                self.buckets.quotas.answer(&at, &buckets, &vnodes).await
            }
            Request::Upgrade(ask) => self.cluster.upgrades.answer(ask).await,
            Request::List(ask) => Ok(Answer::Listed(self.replica.list(&at, &ask).await?)),
            Request::Changes(ask) => Ok(Answer::Changes(Box::new(
                self.replica.answer_changes(&at, *ask, deadline).await?,
            ))),
            Request::Index(ask) => {
                Ok(Answer::Index(Box::new(self.buckets.answer_index(&at, *ask).await?)))
            }
            Request::Holdings { bucket } => {
                Ok(Answer::Holdings(self.replica.holdings(&at, &bucket).await?))
            }
            Request::PullNotes => Ok(Answer::PullNotes(self.sharing.links.notes.all().pulls)),
            Request::AllNotes => Ok(Answer::AllNotes(Box::new(self.sharing.links.notes.all()))),
            Request::Dropped => self.buckets.drops.answer(&at).await,
            Request::Progress => {
                let mut progress = self.transfer.progress().await;
                self.exact.add_progress(&mut progress);
                Ok(Answer::Progress(Box::new(progress)))
            }
            Request::Status => Ok(Answer::Status(Box::new(self.overview.own_status()?))),
            request if request.kind().1 == Lane::Background => {
                let node = Arc::clone(self);
                let answering = async move {
                    node.runtime.measure_wait().await;
                    node.answer_background(&at, request, &from, deadline).await
                };
                self.runtime.tasks.in_background(answering).await
            }
            _ => Err(Refusal::Malformed),
        }
    }

    /// Handles the requests of repair and streams.
    async fn answer_background(
        self: &Arc<Self>,
        at: &StateStamp,
        request: Request,
        from: &NodeId,
        deadline: Instant,
    ) -> Reply {
        match request {
            receiver @ (Request::Page { .. }
            | Request::PageOfOtherRecords { .. }
            | Request::Digests { .. }
            | Request::DigestsOfOtherLeaves { .. }
            | Request::Husks { .. }
            | Request::Fetch { .. }
            | Request::Lacks { .. }
            | Request::Adopt { .. }
            | Request::SameRoots(_)) => self.transfer.source.answer_receiver(receiver).await,
            Request::UsedNames(from) => self.replica.answer_used_names(at, from).await,
            Request::Census(vnodes) => {
                self.replica.census(at, vnodes, deadline).await.map(Answer::Census)
            }
            exchange => self.repair.answer_exchange(at, exchange, from, deadline).await,
        }
    }

    /// Checks that the sender works with the same state as this node, and that the state lists its
    /// disk. Returns the state's stamp.
    fn check_sender(&self, envelope: &Envelope) -> Result<StateStamp, Refusal> {
        if !matches!(*self.runtime.phase.borrow(), Phase::Serving) {
            return Err(Refusal::NotServing);
        }
        if envelope.to.is_some_and(|to| to != self.runtime.opened.identity.incarnation) {
            return Err(Refusal::OtherIncarnation);
        }
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let stamp = envelope.stamp.ok_or(Refusal::StaleEpoch)?;
        match layout.stamp.standing_of(&stamp) {
            Standing::Same => {}
            Standing::Behind => return Err(Refusal::StaleEpoch),
            Standing::Ahead => return Err(Refusal::Unlearnt),
            Standing::Foreign => return Err(Refusal::OtherCluster),
            Standing::Forked => {
                tracing::error!(from = %envelope.from, "a peer has another state for this epoch");
                self.runtime.metrics.alarm("forked-state");
                return Err(Refusal::Forked);
            }
        }
        match layout.peer(&envelope.from) {
            Some(peer) if peer.incarnation == envelope.incarnation => Ok(stamp),
            _ => Err(Refusal::OtherIncarnation),
        }
    }
}
