//! Detects another process that runs on a copy of this data directory. Each process would accept writes that the other
//! lacks, so the one that starts later must exit.
//!
//! A starting node searches for such a process before it writes anything, and before any peer registers its start. It
//! probes its own current and former addresses, and asks all peers. The peers probe the addresses at which they reach
//! this node:
//!
//! ```text
//! starting node ──▶ its own addresses                 which process responds, and which start is it?
//!               ──▶ a peer ──▶ this node's addresses  the same, as the peer reaches them
//! ```
//!
//! The probe is a greeting whose sender has a reserved directory id (`NO_DIRECTORY`), so that no peer stores it. It
//! also carries the id of the directory being searched for. A process with that directory describes itself, and reports
//! whether it is still probing too. If both processes are probing, the later one exits as soon as it sees the earlier
//! one. The earlier one waits for that exit. A peer that probes for the starting node forwards the response that it
//! gets.
//!
//! A process that can't answer, because it is suspended or cut off from all nodes, is not found.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use crate::disk::directory::Directory;
use crate::greeting::Greetings;
use crate::peers::calls::{Outgoing, deadline_of};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::Behind;
use crate::runtime::watched::Watched;
use crate::start_error::{Duplicate, StartError};
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Envelope, Hello, HelloAnswer, Refusal, Reply, Request};
use starling_types::{DataIncarnation, NodeId};

/// How long a node has to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// The delay before probing a duplicate process again, if it started later and is expected to exit.
const ASK_AGAIN: Duration = Duration::from_millis(100);

/// The sender's directory id in a probe. No real directory has this id.
const NO_DIRECTORY: DataIncarnation = DataIncarnation::new(0);

/// Tracks whether this process is the only one that runs on this data directory or a copy of it.
#[derive(Debug)]
pub(crate) struct Claim(Watched<Standing>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The search for a duplicate is running.
    Open,
    /// No duplicate was found. This boot is about to be recorded on disk.
    Alone,
    /// This boot is recorded on disk, and may be announced to peers.
    Kept,
    /// Another process runs, or this start could not be stored.
    Lost,
}

/// The process that responded to a probe.
enum Found {
    Other(Duplicate),
    /// This very process.
    This,
    /// A process that started later and is still probing.
    Later,
    /// No process with this directory.
    Nobody,
}

/// A request for the process with the directory `about`, from a node that has not recorded its start yet.
pub(crate) fn question(about: DataIncarnation, request: Request, deadline: Instant) -> Outgoing {
    let speaks_for = Some(NO_DIRECTORY);
    Outgoing { to: Some(about), speaks_for, ..Outgoing::control(request, deadline) }
}

impl Claim {
    pub(crate) fn new() -> Self {
        Self(Watched::new(Standing::Open))
    }

    /// Whether this start may be announced to peers.
    pub(crate) fn is_kept(&self) -> bool {
        *self.0.borrow() == Standing::Kept
    }

    fn set(&self, next: Standing) {
        self.0.change(|standing| {
            *standing = next;
            true
        });
    }

    /// Whether the search for a duplicate is still running. Fails if this process may not use the directory.
    fn is_open(&self) -> Result<bool, Refusal> {
        match *self.0.borrow() {
            Standing::Open => Ok(true),
            Standing::Alone | Standing::Kept => Ok(false),
            Standing::Lost => Err(Refusal::NotServing),
        }
    }
}

impl Greetings {
    /// Makes sure that no other process runs on a copy of this directory, and then records this boot on disk.
    ///
    /// # Errors
    /// [`StartError::Duplicate`] if such a process runs; no node has changed anything in that case.
    /// [`StartError::Write`] if the start can't be stored.
    pub(crate) async fn claim_directory(&self) -> Result<(), StartError> {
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

    /// Waits until this boot is recorded on disk or rejected. Peers must not learn of it earlier, or they could accept
    /// a duplicate process as the real node.
    pub(crate) async fn wait_for_claim(&self, deadline: Instant) -> Result<(), Refusal> {
        let decided = self.claim.0.wait_for(|is| matches!(is, Standing::Kept | Standing::Lost));
        let is_decided = timeout_at(deadline, decided).await.is_ok();
        if is_decided && self.claim.is_kept() { Ok(()) } else { Err(Refusal::NotServing) }
    }

    /// Probes all addresses concurrently. Once a peer has reached this process, stops waiting for this node's own
    /// address: in some networks a node can't reach itself.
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

    /// The addresses to probe: those of all peers, and this node's own, because another process may respond there.
    /// Leaves out the address that this process listens on.
    async fn places_to_ask(&self) -> BTreeSet<PeerAddress> {
        let named = self.peers.named_places().await;
        let stored = self.runtime.opened.state.iter().flat_map(|state| state.all_nodes());
        let stored = stored.filter_map(|node| self.peers.starts.address_of(node));
        let settings = &self.runtime.settings;
        let named = named.into_iter().chain([settings.advertise_peer.clone()]);
        let is_here = |place: &PeerAddress| place.as_str() == settings.peer.to_string();
        stored.chain(named).filter(|place| !is_here(place)).collect()
    }

    /// Probes one address. Repeats while the responder is a process that started later and is itself still probing.
    async fn ask_for_duplicate(&self, place: &PeerAddress) -> Found {
        let hello = self.peers.hello();
        let own = self.runtime.opened.identity.incarnation;
        let probe = |deadline| question(own, Request::Hello(hello.clone()), deadline);
        loop {
            let found = match self.peers.call_once_found(place, ANSWER_WITHIN, probe).await {
                Ok(Answer::Hello(answer)) => self.judge(place, *answer),
                _ => Found::Nobody,
            };
            if !matches!(found, Found::Later) {
                return found;
            }
            tokio::time::sleep(ASK_AGAIN).await;
        }
    }

    fn judge(&self, asked: &PeerAddress, answer: HelloAnswer) -> Found {
        let identity = &self.runtime.opened.identity;
        if (&answer.node, answer.incarnation) != (&identity.node, identity.incarnation) {
            return Found::Nobody;
        }
        let this = self.runtime.opened.boot.this;
        let other = answer.hello.start();
        if other == this {
            return Found::This;
        }
        // If this node is only restarting to recover a directory that is behind, ignore a process older than its
        // previous boot. That boot has already replaced the process.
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
        // If a peer forwarded the response, the duplicate is at this node's listed address.
        let listed = || nodes().find(|node| node.id == answer.node)?.peer.parse().ok();
        let peer = if is_of_peer { listed() } else { Some(asked.clone()) };
        Found::Other(Duplicate { peer, http: answer.hello.http, node: answer.node })
    }

    /// Whether a request is a [`question`].
    pub(crate) fn is_question(envelope: &Envelope) -> bool {
        envelope.incarnation == NO_DIRECTORY
            && match envelope.request {
                Request::Hello(_) => true,
                Request::State => envelope.to.is_some(),
                _ => false,
            }
    }

    /// Handles a probe: describes this process, or forwards the response from the directory's known address. Changes
    /// nothing.
    pub(crate) async fn answer_question(&self, envelope: &Envelope, hello: &Hello) -> Reply {
        self.refuse_if_ended()?;
        let mut own = self.hello_answer(&envelope.from);
        match envelope.to {
            Some(meant) if meant == self.runtime.opened.identity.incarnation => {
                own.known = self.claim.is_open()?.then_some(self.runtime.opened.boot.this);
            }
            Some(meant) => {
                let deadline = deadline_of(envelope);
                if let Some(answer) =
                    self.probe_addresses(meant, &envelope.from, hello, deadline).await
                {
                    return Ok(Answer::Hello(answer));
                }
            }
            None => {}
        }
        Ok(Answer::Hello(Box::new(own)))
    }

    /// Probes the known addresses of a directory. Prefers a process other than the asker.
    async fn probe_addresses(
        &self,
        directory: DataIncarnation,
        asker: &NodeId,
        hello: &Hello,
        deadline: Instant,
    ) -> Option<Box<HelloAnswer>> {
        // Time out before the asker does, so that it still gets a response if the probes get none.
        let left = deadline.saturating_duration_since(Instant::now());
        let deadline = deadline - left / 4;
        let places = self.places_of(asker, directory);
        let probe = || question(directory, Request::Hello(hello.clone()), deadline);
        let asked = places.iter().map(|place| self.peers.call_address(place, probe()));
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
            layout.as_ref().map(|layout| &*layout.state).or(self.runtime.opened.state.as_ref());
        let listed = state.into_iter().flat_map(|state| state.all_nodes());
        let listed = listed.filter(|listed| listed.id == *node && listed.incarnation == directory);
        let listed: Vec<PeerAddress> =
            listed.filter_map(|listed| self.peers.starts.address_of(listed)).collect();
        let announcement =
            self.peers.membership.announcement_of(node).filter(|_| !listed.is_empty());
        listed.into_iter().chain(announcement.map(|announcement| announcement.address)).collect()
    }
}
