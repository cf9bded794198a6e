//! The nodes that want to join, as members see them. `startup/candidate.rs` has the other side.
//!
//! A candidate announces itself to the first voters, and other members ask those. Candidates that apply for themselves
//! at about the same time are gathered, and join in one transition.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Transitions;
use super::epochs::state_answer;
use super::transitions::ASK_TIMEOUT;
use crate::layout::{FIRST_VOTERS, Layout, Peer};
use crate::peers::calls::Outgoing;
use starling_peer::messages::{Answer, Candidate, Refusal, Reply, Request};
use starling_protocol::cluster::{Change, Joiner, Role, StateStamp};
use starling_types::{NodeId, Weight};

/// How long a candidate is remembered after it was last heard of.
const CANDIDATE_AGE: Duration = Duration::from_secs(5);

/// Applicants are added once no further one has come for the first time, or after the second time at the latest.
const QUIET: Duration = Duration::from_secs(3);
const LONGEST_GATHERING: Duration = Duration::from_secs(60);

pub(crate) struct Candidates {
    transitions: Arc<Transitions>,
    /// The candidates that have announced themselves here, and when they last did.
    announced: Mutex<BTreeMap<NodeId, (Candidate, Instant)>>,
    /// The candidates of the first voters, and when those were asked.
    heard: Mutex<Option<(Instant, Vec<Candidate>)>>,
    applicants: Mutex<BTreeMap<NodeId, Applicant>>,
    /// Held while the applicants are added.
    adding: tokio::sync::Mutex<()>,
}

/// A candidate that asks to be added. It repeats that once a second.
struct Applicant {
    joiner: Joiner,
    first: Instant,
    last: Instant,
}

impl Candidates {
    pub(crate) fn new(transitions: &Arc<Transitions>) -> Self {
        Self {
            transitions: Arc::clone(transitions),
            announced: Mutex::default(),
            heard: Mutex::default(),
            applicants: Mutex::default(),
            adding: tokio::sync::Mutex::default(),
        }
    }

    /// The candidates that have announced themselves to this node.
    pub(crate) fn announced(&self) -> Vec<Candidate> {
        let mut announced = self.announced.lock();
        announced.retain(|_, (_, at)| at.elapsed() < CANDIDATE_AGE);
        announced.values().map(|(candidate, _)| candidate.clone()).collect()
    }

    /// All candidates, as of the last [`Self::refresh`].
    pub(super) fn all(&self) -> BTreeMap<NodeId, Candidate> {
        let heard = self.heard.lock().clone().filter(|(at, _)| at.elapsed() < CANDIDATE_AGE);
        let all = heard.into_iter().flat_map(|(_, heard)| heard).chain(self.announced());
        all.map(|candidate| (candidate.joiner.id.clone(), candidate)).collect()
    }

    /// Asks the first voters for their candidates. In a small cluster, each node hears from all candidates itself.
    pub(super) async fn refresh(&self, layout: &Arc<Layout>, within: Duration) {
        if layout.peers.len() <= FIRST_VOTERS {
            return;
        }
        let peers = &self.transitions.peers;
        let deadline = Instant::now() + within;
        let ask = async |peer: &Arc<Peer>| match peers
            .call_in_ring(layout, peer, &Request::Candidates, deadline)
            .await
        {
            Ok(Answer::Candidates(candidates)) => candidates,
            _ => Vec::new(),
        };
        let heard = join_all(layout.first_voters().map(ask)).await.concat();
        *self.heard.lock() = Some((Instant::now(), heard));
    }

    /// Notes a node that wants to join, and tells it the state. `known` is its state, if it takes a delta.
    pub(crate) fn answer_join(&self, candidate: &Candidate, known: Option<&StateStamp>) -> Reply {
        let layout = self.transitions.layout.get().ok_or(Refusal::NotServing)?;
        let joiner = &candidate.joiner;
        if !layout.state.lists(&joiner.id, joiner.incarnation) {
            self.announced.lock().insert(joiner.id.clone(), (candidate.clone(), Instant::now()));
            self.pass_on(&layout, candidate);
        }
        Ok(state_answer(&layout, known))
    }

    /// Tells the first voter of a candidate, unless other members ask this node. The candidate may lack the present
    /// addresses of the first voters.
    fn pass_on(&self, layout: &Layout, candidate: &Candidate) {
        let is_needed = !layout.is_among_first_voters();
        let Some(first) = layout.first_voters().next().filter(|_| is_needed) else { return };
        let peers = Arc::clone(&self.transitions.peers);
        let address = first.address();
        let request = Request::Announce(Box::new((candidate.clone(), layout.stamp)));
        self.transitions.runtime.tasks.spawn_untracked(async move {
            drop(
                peers
                    .call_address(
                        &address,
                        Outgoing::control(request, Instant::now() + ASK_TIMEOUT),
                    )
                    .await,
            );
        });
    }

    /// Takes a candidate's own request. A node that replaces itself is added at once. A new node is added together with
    /// the other applicants.
    pub(crate) async fn answer_apply(&self, change: Change) -> Reply {
        let layout = self.transitions.layout.serving().map_err(|_| Refusal::NotServing)?;
        let applied = match &change.join[..] {
            [joiner] if change.replace.is_empty() => self.gather(&layout, joiner).await,
            _ => self.begin(&layout, &change).await,
        };
        Ok(Answer::Applied(applied))
    }

    async fn gather(&self, layout: &Layout, joiner: &Joiner) -> Result<(), String> {
        refuse_if_held_up(holders(layout).find(|peer| !self.is_up(peer)))?;
        self.transitions.check_joiner(layout, joiner).await.map_err(|it| it.to_string())?;
        let Some(gathered) = self.note_applicant(layout, joiner) else { return Ok(()) };
        let Ok(_adding) = self.adding.try_lock() else { return Ok(()) };
        // An applicant that has stopped meanwhile must not keep the others out.
        let check = async |joiner: Joiner| {
            self.transitions.check_joiner(layout, &joiner).await.ok().map(|()| joiner)
        };
        let join = join_all(gathered.into_iter().map(check)).await.into_iter().flatten().collect();
        self.begin(layout, &Change { join, ..Change::default() }).await
    }

    /// Notes an application. Returns all applicants, once it is time to add them.
    fn note_applicant(&self, layout: &Layout, joiner: &Joiner) -> Option<Vec<Joiner>> {
        let mut all = self.applicants.lock();
        let now = Instant::now();
        all.retain(|id, it| now - it.last < CANDIDATE_AGE && layout.peer(id).is_none());
        let first = all.get(&joiner.id).map_or(now, |known| known.first);
        all.insert(joiner.id.clone(), Applicant { joiner: joiner.clone(), first, last: now });
        let waited = || all.values().map(|applicant| now - applicant.first);
        let is_due = waited().all(|it| it >= QUIET) || waited().any(|it| it >= LONGEST_GATHERING);
        is_due.then(|| all.values().map(|applicant| applicant.joiner.clone()).collect())
    }

    /// Begins a transition that no operator has seen. Refuses if the transition would have to wait for a node.
    async fn begin(&self, layout: &Layout, change: &Change) -> Result<(), String> {
        let transitions = &self.transitions;
        let holders = || holders(layout).filter(|peer| !change.replace.contains_key(&peer.id));
        refuse_if_held_up(holders().find(|peer| !self.is_up(peer)))?;
        // Also ask each peer, because gossip needs seconds to notice a failure, for example if both the candidate and
        // this peer have just lost their disks.
        let responses = join_all(holders().map(|peer| transitions.responds(peer))).await;
        refuse_if_held_up(holders().zip(responses).find(|(_, responds)| !responds).map(|it| it.0))?;
        transitions.check_change(change).await.map_err(|error| error.to_string())?;
        transitions.begin_change(change, None).await.map(drop).map_err(|error| error.to_string())
    }

    /// After this node starts, all peers count as up for a grace period. That is not enough here.
    fn is_up(&self, peer: &Peer) -> bool {
        peer.is_up() && self.transitions.peers.membership.announcement_of(&peer.id).is_some()
    }
}

/// The other members that hold data.
fn holders(layout: &Layout) -> impl Iterator<Item = &Arc<Peer>> {
    layout.others().filter(|peer| {
        let node = layout.state.node(&peer.id);
        node.is_some_and(|it| it.role == Role::Member && it.weight != Weight::ZERO)
    })
}

fn refuse_if_held_up(silent: Option<&Arc<Peer>>) -> Result<(), String> {
    silent.map(|peer| &peer.id).map_or(Ok(()), |id| {
        Err(format!(
            "{id} does not answer, and would hold up the change: `starling cluster status` says what to do"
        ))
    })
}
