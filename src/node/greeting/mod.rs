//! A greeting is the handshake in which two nodes register each other's current *start*, that is, boot of the process
//! (correctness, section 11).
//!
//! A node reports the number and nonce of this start and of earlier starts, and the disk positions at which the earlier
//! ones ended. The peer compares the report with what it has stored about the node, and stores the new start. It
//! responds with its own report and its *opinion*, which tells the node whether its directory is outdated. A peer's
//! address is updated when the peer responds at a new address and proves its identity.
//!
//! A node trusts its directory's clean stop only if a majority of the other nodes confirms that the node has not run
//! since. One peer is not enough: it may have been down during a later start, and would then vouch for an older copy of
//! the directory. In a majority, at least one node would know of any later start with the same actors.

mod duplicate;
pub(crate) mod own_past;
mod rounds;
mod too_many_behind;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use self::duplicate::Claim;
pub(crate) use self::duplicate::question;
use self::own_past::{OwnPast, address_proof};
use crate::disk::Disk;
pub(crate) use crate::greeting::rounds::Greeted;
pub(crate) use crate::greeting::too_many_behind::{
    TOO_MANY_BEHIND, are_too_many_behind, voting_peers,
};
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::Outgoing;
use crate::peers::starts::Registration;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::PeerNote;
use crate::runtime::{Phase, Runtime};
use crate::start_error::StartError;
use starling_peer::PeerAddress;
use starling_peer::messages::{
    Answer, DiskRoom, Envelope, Greeting, GreetingAnswer, HealthNotice, Hello, HelloAnswer,
    Opinion, PastBoot, Refusal, Reply, Request, StartReport,
};
use starling_protocol::cluster::Standing;
use starling_storage::CommitError;
use starling_types::{ClusterId, DataIncarnation, NodeId};

/// How long a peer has to answer a greeting.
pub(crate) const GREET_TIMEOUT: Duration = Duration::from_secs(2);

/// Announces this start to peers, and collects their knowledge of earlier starts.
pub(crate) struct Greetings {
    pub(super) runtime: Arc<Runtime>,
    pub(super) layout: Arc<CurrentLayout>,
    pub(super) disk: Arc<Disk>,
    pub(super) peers: Arc<Peers>,
    /// Tracks whether this process is the only one that runs on this data directory or a copy of it.
    pub claim: Claim,
    pub past: Arc<OwnPast>,
    /// The first round of greetings is over.
    pub(super) has_begun: AtomicBool,
    /// The peers that have stored this start. The value is the peer's boot to which this node sent the key for
    /// verifying its address proofs.
    greeted: Mutex<BTreeMap<NodeId, Option<PastBoot>>>,
    /// This node's knowledge of its peers, as stored on disk. Locked during a write, so that writes reach the disk in
    /// order.
    kept: tokio::sync::Mutex<Vec<PeerNote>>,
}

/// The result of one greeting.
pub(super) enum GreetingEnd {
    /// A node of this cluster has stored this start.
    Answered { node: NodeId, confirms: bool, is_ahead: bool },
    /// A node of another cluster answered.
    Foreign { node: NodeId, cluster: ClusterId },
    /// No node answered, or its answer says nothing about this node.
    Silent,
}

impl Greetings {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        let CoreParts { runtime, layout, disk, peers, .. } = parts.clone();
        Self {
            claim: Claim::new(),
            past: Arc::new(OwnPast::new(&runtime, &disk)),
            has_begun: AtomicBool::new(false),
            greeted: Mutex::default(),
            kept: tokio::sync::Mutex::new(runtime.opened.peers.clone()),
            runtime,
            layout,
            disk,
            peers,
        }
    }

    /// Identifies this node.
    pub(crate) fn answer_hello(&self, envelope: &Envelope) -> Reply {
        self.refuse_if_ended()?;
        Ok(Answer::Hello(Box::new(self.hello_answer(&envelope.from))))
    }

    /// Handles a greeting: stores the sender's start with an fsync, and responds with what this node knows of the
    /// sender's data directory.
    pub(crate) async fn answer_greeting(&self, envelope: &Envelope, greeting: &Greeting) -> Reply {
        self.refuse_if_ended()?;
        let key = self.past.key_for(envelope.incarnation);
        let mut answer = GreetingAnswer {
            answer: self.hello_answer(&envelope.from),
            report: self.past.report(),
            opinion: None,
            is_kept: false,
            proof: address_proof(key, greeting.challenge, &self.runtime.settings.advertise_peer),
        };
        if let Some(peer) = self.listed(&envelope.from, envelope.incarnation) {
            let starts = &self.peers.starts;
            self.register(&peer, &greeting.hello, &greeting.report);
            answer.answer.known = starts.confirmed_start(&peer);
            answer.opinion = starts.opinion_of(&peer);
            let is_for_this = envelope.to == Some(self.runtime.opened.identity.incarnation);
            if is_for_this {
                // Never replace the key that verifies the peer's address proofs. Otherwise an impostor could send its
                // own key, and then forge a proof.
                starts.change_note(&peer, |note| note.key = note.key.or(greeting.key));
            }
            answer.is_kept = self.keep_notes().await.is_ok();
            self.hear(&peer, greeting.opinion.filter(|_| is_for_this)).await;
        }
        Ok(Answer::Greeted(Box::new(answer)))
    }

    pub(super) fn refuse_if_ended(&self) -> Result<(), Refusal> {
        let has_ended = *self.runtime.phase.borrow() == Phase::Stopping || self.past.has_ended();
        if has_ended { Err(Refusal::NotServing) } else { Ok(()) }
    }

    /// This node's answer to a greeting, before the sender's start is looked up.
    pub(super) fn hello_answer(&self, sender: &NodeId) -> HelloAnswer {
        let layout = self.layout.get();
        let listed = layout.as_ref().and_then(|layout| layout.peer(sender));
        HelloAnswer {
            known: None,
            is_rolled_back: false,
            hello: self.peers.hello(),
            node: self.runtime.opened.identity.node.clone(),
            incarnation: self.runtime.opened.identity.incarnation,
            stamp: layout.as_ref().map(|layout| layout.stamp),
            listed: listed.map(|peer| peer.incarnation),
        }
    }

    /// The other node of the layout that has this name and this data directory.
    fn listed(&self, node: &NodeId, incarnation: DataIncarnation) -> Option<Arc<Peer>> {
        let layout = self.layout.get()?;
        layout.others().find(|peer| peer.id == *node && peer.incarnation == incarnation).cloned()
    }

    /// Registers a peer's start in memory.
    fn register(&self, peer: &Peer, hello: &Hello, report: &StartReport) {
        let node = &peer.id;
        let starts = &self.peers.starts;
        let claimed = starts.claimed_address(peer);
        match starts.register(peer, hello, report) {
            Registration::Known => {}
            Registration::New => {
                self.peers.heard_from(node);
                // A node starts healthy.
                let healthy = HealthNotice { start: hello.nonce, number: 0, slow: None };
                self.peers.adopt_notice(peer, healthy);
                peer.health.note_room(DiskRoom::ForValues);
                // The node was away: send it what it missed now.
                self.runtime.due.hand_off();
                self.runtime.due.compare(Some(node));
            }
            Registration::Lacking => {
                tracing::warn!(%node, "a peer has started from an older copy of its data directory");
                starts.doubt(peer.incarnation);
            }
            Registration::Replaced => {
                tracing::debug!(%node, start = %hello.boot, "a replaced process of a peer has greeted");
            }
        }
        if let Some(address) =
            starts.claimed_address(peer).filter(|now| Some(now) != claimed.as_ref())
        {
            self.peers.transport.heard_from(&address);
            starts.greeting_due.notify_one();
        }
    }

    async fn hear(&self, from: &Peer, opinion: Option<Opinion>) {
        let Some(opinion) = opinion else { return };
        let is_established =
            self.has_begun.load(Ordering::Relaxed) && !self.greeted.lock().is_empty();
        self.past.hear(&from.id, opinion, is_established).await;
    }

    /// Stores what is known of the peers, fsynced, unless that is on disk already.
    pub(super) async fn keep_notes(&self) -> Result<(), CommitError> {
        let mut kept = self.kept.lock().await;
        let layout = self.layout.get().expect("the layout is set before peers are noted");
        let notes = self.peers.starts.notes(&layout);
        if notes == *kept {
            return Ok(());
        }
        // The marker of a clean stop must stay the last write.
        if self.refuse_if_ended().is_err() {
            return Err(CommitError::CLOSED);
        }
        self.peers.starts.hide_next_change();
        self.disk.directory().keep_peer_notes(&notes, self.runtime.clock.wall_ms()).await?;
        *kept = notes;
        Ok(())
    }

    /// Greets whichever node is at an address. `expected` is the peer that is believed to be there.
    pub(super) async fn greet(
        &self,
        place: &PeerAddress,
        expected: Option<&Peer>,
    ) -> Result<GreetingEnd, StartError> {
        let challenge = self.runtime.random.u128();
        let Some(greeted) = self.exchange(place, expected, challenge).await else {
            return Ok(GreetingEnd::Silent);
        };
        let layout = self.layout.get().expect("the layout is set before greetings begin");
        let answer = &greeted.answer;
        let Some(theirs) = answer.stamp else { return Ok(GreetingEnd::Silent) };
        if theirs.cluster != layout.state.cluster {
            return Ok(GreetingEnd::Foreign { node: answer.node.clone(), cluster: theirs.cluster });
        }
        let is_ahead = layout.stamp.standing_of(&theirs) == Standing::Ahead;
        let node = answer.node.clone();
        let Some(peer) = self.listed(&answer.node, answer.incarnation) else {
            // The peer may have joined, or got a new disk, in a state that this node does not have yet.
            return Ok(if is_ahead {
                GreetingEnd::Answered { node, confirms: false, is_ahead }
            } else {
                GreetingEnd::Silent
            });
        };
        self.register(&peer, &answer.hello, &greeted.report);
        self.follow_address(&peer, place, &greeted, challenge);
        // If the write fails, `PositionRounds` repeats it.
        drop(self.keep_notes().await);
        self.hear(&peer, greeted.opinion).await;
        self.past.check()?;
        let this = self.runtime.opened.boot.this;
        let is_accepted = greeted.opinion.is_none_or(|it| it.mark.start == this && !it.is_lacking);
        if greeted.is_kept && is_accepted {
            let has_key = expected.is_some_and(|expected| expected.incarnation == peer.incarnation);
            let mut all = self.greeted.lock();
            let keyed = all.entry(node.clone()).or_default();
            *keyed = has_key.then(|| answer.hello.start()).or(*keyed);
        }
        let previous = self.runtime.opened.previous.as_ref().map(|boot| boot.this);
        let confirms =
            greeted.is_kept && is_accepted && answer.known.is_some() && answer.known == previous;
        Ok(GreetingEnd::Answered { node, confirms, is_ahead })
    }

    /// Sends a greeting.
    async fn exchange(
        &self,
        place: &PeerAddress,
        expected: Option<&Peer>,
        challenge: u128,
    ) -> Option<GreetingAnswer> {
        let deadline = Instant::now() + GREET_TIMEOUT;
        let greeting = Greeting {
            hello: self.peers.hello(),
            report: self.past.report(),
            opinion: expected.and_then(|peer| self.peers.starts.opinion_of(peer)),
            key: expected.map(|peer| self.past.key_for(peer.incarnation)),
            challenge,
        };
        let to = expected.map(|peer| peer.incarnation);
        let greet = Request::Greet(Box::new(greeting));
        let outgoing = Outgoing { to, ..Outgoing::control(greet, deadline) };
        match self.peers.call_address(place, outgoing).await {
            Ok(Answer::Greeted(greeted)) => Some(*greeted),
            _ => None,
        }
    }

    /// Updates a peer's address to `place`. Requires that the peer's newest process responded there, advertises that
    /// address, and has proven its identity.
    fn follow_address(
        &self,
        peer: &Peer,
        place: &PeerAddress,
        greeted: &GreetingAnswer,
        challenge: u128,
    ) {
        let starts = &self.peers.starts;
        let Some(note) = starts.note_of(peer) else { return };
        let is_its_place = greeted.report.address.as_ref() == Some(place);
        if !is_its_place || note.mark.start != greeted.answer.hello.start() {
            return;
        }
        let is_proven =
            note.key.is_none_or(|key| greeted.proof == address_proof(key, challenge, place));
        let node = &peer.id;
        let from = peer.address();
        if *place == from {
            // If the proof fails at the known address, forget the peer's key so that a new one is accepted. The peer
            // may run on a copy that predates its directory's secret, and so has generated another secret.
            starts.change_note(peer, |note| note.key = note.key.filter(|_| is_proven));
        } else if !is_proven {
            tracing::debug!(%node, %place, "a process could not prove that it has the data directory of a peer");
        } else if !self.runtime.instruments.has(PlantedBug::AddressNotFollowed) {
            tracing::info!(%node, %from, to = %place, "a peer has moved");
            starts.change_note(peer, |note| note.address = Some(place.clone()));
            peer.move_to(place.clone());
            self.runtime.due.hand_off();
            self.runtime.due.compare(Some(node));
        }
    }

    /// Whether the peer's current process has stored this node's start, and has received the key for verifying its
    /// address proofs.
    pub(super) fn is_acquainted(&self, peer: &Peer) -> bool {
        let start = self.peers.starts.note_of(peer).map(|note| note.mark.start);
        start.is_some() && self.greeted.lock().get(&peer.id) == Some(&start)
    }

    /// Whether a node has stored this start.
    pub(super) fn has_greeted(&self, node: &NodeId) -> bool {
        self.greeted.lock().contains_key(node)
    }

    /// Whether a majority of the voters has registered this start. Until then, this directory may be an undetected old
    /// copy that has forgotten its earlier votes.
    ///
    /// This node counts toward the majority. Otherwise, with one node of three down, a restarted node could not vote to
    /// replace the down node.
    pub(super) fn is_known_to_a_majority(&self, layout: &Layout) -> bool {
        let mine = &self.runtime.opened.identity.node;
        let knowing =
            layout.state.voters().filter(|voter| voter.id == *mine || self.has_greeted(&voter.id));
        knowing.count() > layout.state.voters().count() / 2
    }
}
