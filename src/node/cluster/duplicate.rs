//! Finds another process on a copy of this data directory. Each would take writes that the other
//! lacks, so the one that starts later must end.
//!
//! A starting node asks for another start of its directory before it writes anything and before any
//! node hears of it. It asks the addresses where it is or was listed, and all peers. Those look at
//! the addresses where they reach this node:
//!
//! ```text
//! starting node ──▶ its own places                 who answers there, with which start?
//!               ──▶ a peer ──▶ this node's places  the same, as the peer reaches them
//! ```
//!
//! The question is a greeting with a reserved directory id (`NO_DIRECTORY`), so that no peer stores it. It also carries the
//! id of the directory in question. A process with that directory answers for itself, and says whether it is still asking
//! too. If two processes are asking, the later one ends as soon as it sees the earlier one, and the earlier one waits for
//! that. A peer passes on the answer that it gets. An older release does not know this question and answers for itself. That
//! answer is ignored.
//!
//! A process that can't answer, because it is suspended or cut off from all nodes, is not found.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::cluster::Greetings;
use crate::cluster::StartError;
use crate::disk::directory::Directory;
use crate::peers::calls::{Outgoing, deadline_of};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::Behind;
use crate::runtime::watched::Watched;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Envelope, Hello, HelloAnswer, Refusal, Reply, Request};
use starling_types::{DataIncarnation, NodeId};

/// How long a node has to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// How long to wait before asking a later start again.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The data directory that such a question speaks for: none has this name.
const NO_DIRECTORY: DataIncarnation = DataIncarnation::new(0);

/// Whether this start of the directory is the only one.
#[derive(Debug)]
pub(crate) struct Claim(Watched<Standing>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// Others are being asked.
    Open,
    /// No other start was found. This one is about to be stored.
    Alone,
    /// This start is stored: others may hear of it.
    Kept,
    /// Another process runs, or this start could not be stored.
    Lost,
}

/// Another process on a copy of this node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    /// The node's name.
    pub node: NodeId,
    /// Where peers reach it, where that is known.
    pub peer: Option<PeerAddress>,
    /// Where clients reach it.
    pub http: String,
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} runs already", self.node)?;
        if let Some(peer) = &self.peer {
            write!(f, ", at {peer}")?;
        }
        write!(f, " (for clients: {})", self.http)
    }
}

/// Who answered.
enum Found {
    Other(Duplicate),
    /// This very process.
    This,
    /// A later start, which still asks.
    Later,
    /// Nobody with this directory.
    Nobody,
}

impl Claim {
    pub(crate) fn new() -> Self {
        Self(Watched::new(Standing::Open))
    }

    /// Whether others may hear of this start.
    pub(crate) fn is_kept(&self) -> bool {
        *self.0.borrow() == Standing::Kept
    }

    fn set(&self, next: Standing) {
        self.0.change(|standing| {
            *standing = next;
            true
        });
    }

    /// Whether this start is still asking. Refused if it ends.
    fn is_open(&self) -> Result<bool, Refusal> {
        match *self.0.borrow() {
            Standing::Open => Ok(true),
            Standing::Alone | Standing::Kept => Ok(false),
            Standing::Lost => Err(Refusal::NotServing),
        }
    }
}

impl Greetings {
    /// Makes sure that no other process runs on a copy of this directory, and counts this start.
    ///
    /// # Errors
    /// [`StartError::Duplicate`] if one does. Nothing was changed then, here or anywhere.
    /// [`StartError::Write`].
    pub async fn claim_directory(&self) -> Result<(), StartError> {
        let has_to_ask =
            !self.runtime.opened.is_new && !self.runtime.instruments.has(PlantedBug::CopyLetIn);
        let found = if has_to_ask { self.find_duplicate().await } else { None };
        if let Some(other) = found {
            self.claim.set(Standing::Lost);
            return Err(StartError::Duplicate(other));
        }
        self.claim.set(Standing::Alone);
        let counted = Directory::new(&*self.disk.store).count_start(&self.runtime.opened).await;
        self.claim.set(if counted.is_ok() { Standing::Kept } else { Standing::Lost });
        Ok(counted?)
    }

    /// Waits until this start is stored or rejected. If peers heard of it before that, they would treat this process as the
    /// node.
    pub async fn wait_for_claim(&self, deadline: Instant) -> Result<(), Refusal> {
        let decided = self.claim.0.wait_for(|is| matches!(is, Standing::Kept | Standing::Lost));
        let is_decided = timeout_at(deadline, decided).await.is_ok();
        if is_decided && self.claim.is_kept() { Ok(()) } else { Err(Refusal::NotServing) }
    }

    /// Asks everywhere at once. Once a peer has reached this process, does not wait for an answer
    /// from this node's own address: some networks never bring one.
    async fn find_duplicate(&self) -> Option<Duplicate> {
        let own = &self.runtime.settings.advertise_peer;
        let places = self.places_to_ask().await;
        let mut waits_for = places.iter().filter(|place| *place != own).count();
        let asked =
            places.iter().map(|place| async move { (place, self.ask_for_duplicate(place).await) });
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut is_seen = false;
        while let Some((place, found)) = asked.next().await {
            waits_for -= usize::from(place != own);
            match found {
                Found::Other(duplicate) => return Some(duplicate),
                Found::This => is_seen = true,
                Found::Later | Found::Nobody => {}
            }
            if waits_for == 0 && is_seen {
                break;
            }
        }
        None
    }

    /// All addresses that this node knows: its own, where another process may answer, and its
    /// peers'.
    async fn places_to_ask(&self) -> BTreeSet<PeerAddress> {
        let named = self.peers.named_places().await;
        let stored = self.runtime.opened.state.iter().flat_map(|state| state.all_nodes());
        let stored = stored.filter_map(|node| self.peers.starts.address_of(node));
        let settings = &self.runtime.settings;
        let named = named.into_iter().chain([settings.advertise_peer.clone()]);
        let is_here = |place: &PeerAddress| place.as_str() == settings.peer.to_string();
        stored.chain(named).filter(|place| !is_here(place)).collect()
    }

    /// Asks the process at an address. Asks again as long as a later start answers that it is still asking.
    async fn ask_for_duplicate(&self, place: &PeerAddress) -> Found {
        let hello = self.peers.hello();
        let question =
            |deadline| self.question(self.runtime.opened.identity.incarnation, &hello, deadline);
        loop {
            let found = match self.peers.call_once_found(place, ANSWER_WITHIN, question).await {
                Ok(Answer::Hello(answer)) => self.judge(place, *answer),
                _ => Found::Nobody,
            };
            if !matches!(found, Found::Later) {
                return found;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    fn question(&self, about: DataIncarnation, hello: &Hello, deadline: Instant) -> Outgoing {
        let hello = Request::Hello(hello.clone());
        let speaks_for = Some(NO_DIRECTORY);
        Outgoing { to: Some(about), speaks_for, ..Outgoing::control(hello, deadline) }
    }

    fn judge(&self, asked: &PeerAddress, answer: HelloAnswer) -> Found {
        let identity = &self.runtime.opened.identity;
        if (&answer.node, answer.incarnation) != (&identity.node, identity.incarnation) {
            return Found::Nobody;
        }
        let (this, other) = (self.runtime.opened.boot.this, answer.hello.start());
        if other == this {
            return Found::This;
        }
        // This directory has replaced that process, and only starts again because it is behind.
        let is_starting_again = matches!(self.past.behind(), Some(Behind::Found(_)));
        if is_starting_again
            && self.runtime.opened.previous.as_ref().is_some_and(|previous| other < previous.this)
        {
            return Found::Nobody;
        }
        let asks = answer.known.is_some();
        if asks && this < other {
            return Found::Later;
        }
        let nodes = || self.runtime.opened.state.iter().flat_map(|state| state.all_nodes());
        let is_there = |node| self.peers.starts.address_of(node).as_ref() == Some(asked);
        let is_of_peer = nodes().any(|node| node.id != answer.node && is_there(node));
        // The peer passed the answer on, from where it reaches this node.
        let listed = || nodes().find(|node| node.id == answer.node)?.peer.parse().ok();
        let peer = if is_of_peer { listed() } else { Some(asked.clone()) };
        Found::Other(Duplicate { peer, http: answer.hello.http, node: answer.node })
    }

    /// Whether a greeting asks for another start of a directory.
    pub fn is_question(envelope: &Envelope) -> bool {
        envelope.incarnation == NO_DIRECTORY && matches!(envelope.request, Request::Hello(_))
    }

    /// Answers for itself, or passes on the answer from where this node reaches the directory in
    /// question. Changes nothing.
    pub async fn answer_question(&self, envelope: &Envelope, hello: &Hello) -> Reply {
        self.refuse_if_ended()?;
        let mut own = self.hello_answer(&envelope.from);
        match envelope.to {
            Some(meant) if meant == self.runtime.opened.identity.incarnation => {
                own.known = self.claim.is_open()?.then_some(self.runtime.opened.boot.this);
            }
            Some(meant) => {
                let deadline = deadline_of(envelope);
                if let Some(answer) = self.look_for(meant, &envelope.from, hello, deadline).await {
                    return Ok(Answer::Hello(answer));
                }
            }
            None => {}
        }
        Ok(Answer::Hello(Box::new(own)))
    }

    /// Asks which process runs where this node reaches a directory. Prefers a process other than
    /// the asker.
    async fn look_for(
        &self,
        directory: DataIncarnation,
        asker: &NodeId,
        hello: &Hello,
        deadline: Instant,
    ) -> Option<Box<HelloAnswer>> {
        // Leaves the asker time to hear that no process answers.
        let left = deadline.saturating_duration_since(Instant::now());
        let deadline = deadline - left / 4;
        let places = self.places_of(asker, directory);
        let asked = places
            .iter()
            .map(|place| self.peers.call_address(place, self.question(directory, hello, deadline)));
        let answers = futures_util::future::join_all(asked).await.into_iter();
        let answers = answers.filter_map(|answer| match answer {
            Ok(Answer::Hello(answer)) if answer.incarnation == directory => Some(answer),
            _ => None,
        });
        answers.max_by_key(|answer| answer.hello.start() != hello.start())
    }

    /// The addresses of a node with this directory: the one in use and the announced one.
    fn places_of(&self, node: &NodeId, directory: DataIncarnation) -> BTreeSet<PeerAddress> {
        let layout = self.layout.get();
        let state =
            layout.as_ref().map(|layout| &layout.state).or(self.runtime.opened.state.as_ref());
        let listed = state.into_iter().flat_map(|state| state.all_nodes());
        let listed = listed.filter(|listed| listed.id == *node && listed.incarnation == directory);
        let listed: Vec<PeerAddress> =
            listed.filter_map(|listed| self.peers.starts.address_of(listed)).collect();
        let told = self.peers.membership.told(node).filter(|_| !listed.is_empty());
        listed.into_iter().chain(told.map(|told| told.address)).collect()
    }
}
