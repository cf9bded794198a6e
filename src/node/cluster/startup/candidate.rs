//! A *candidate* is a node that is not in a layout yet. It announces itself to the nodes that it knows. Then it either
//! waits for an operator to add it, or asks to be added (correctness, section 7, rule 8 and "Transitions").
//!
//! A node with an empty data directory is also a candidate if the cluster lists it with a different directory. It then
//! asks to replace itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::startup::FirstState;
use crate::disk::directory::Directory;
use crate::layout::FIRST_VOTERS;
use crate::peers::calls::Outgoing;
use crate::start_error::StartError;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Candidate, Refusal, Reply, Request};
use starling_protocol::cluster::renewal::RenewalError;
use starling_protocol::cluster::{Change, ClusterState, Joiner, StampedState, Standing};
use starling_storage::{KeyRange, ReadError, ScanLimit, Space};
use starling_types::ClusterId;

/// Why a candidate does not serve.
const TO_BE_APPLIED: &str = "waiting to be applied: see `starling cluster plan` and `apply`";

/// How often a candidate announces itself.
const SHOW_EVERY: Duration = Duration::from_secs(1);

/// The timeout of an announcement.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node may take to begin the transition that a candidate requests.
const APPLY_TIMEOUT: Duration = Duration::from_secs(20);

/// The outcome of one round of announcements.
#[derive(Default)]
struct Shown {
    /// The addresses that have responded, and their states.
    shown: Vec<(PeerAddress, StampedState)>,
    /// Why a node that runs can't work with this one, if credentials are the cause.
    mistrust: Option<String>,
    /// The address of a node whose release is too old.
    too_old: Option<PeerAddress>,
}

impl FirstState {
    /// Waits until a state lists this node, and persists that state.
    pub(crate) async fn wait_to_be_applied(
        self: &Arc<Self>,
        applies: bool,
    ) -> Result<ClusterState, StartError> {
        self.wait_until_listed(None, applies).await
    }

    /// Like [`Self::wait_to_be_applied`]. With a `cluster`, it ignores the states of all others.
    pub(super) async fn wait_until_listed(
        self: &Arc<Self>,
        cluster: Option<ClusterId>,
        applies: bool,
    ) -> Result<ClusterState, StartError> {
        self.is_candidate.store(true, Ordering::Relaxed);
        let mut known: Option<StampedState> = None;
        let mut responders = Vec::new();
        let mut why = TO_BE_APPLIED.to_string();
        let mut is_parked = false;
        loop {
            if self.runtime.phase.borrow().is_over() {
                // The process is shutting down. Never return: the caller would assume that the node has joined.
                std::future::pending::<()>().await;
            }
            self.runtime.set_start_reason(&why);
            let addresses = self.addresses(known.as_ref()).await;
            let Shown { shown, mistrust, too_old } =
                self.show_to(&addresses, &responders, known.as_ref()).await;
            let states: Vec<StampedState>;
            (responders, states) = shown.into_iter().unzip();
            let offered = self.epochs.take_offered().map(StampedState::new);
            let newest = states.into_iter().chain(offered);
            let newest = newest.filter(|it| cluster.is_none_or(|id| id == it.state.cluster));
            if let Some(newest) = newest.max_by_key(|it| (it.stamp.recovery, it.stamp.epoch)) {
                let identity = &self.runtime.opened.identity;
                let state = &newest.state;
                if state.lists(&identity.node, identity.incarnation) {
                    if is_parked {
                        return Err(StartError::AppliedWhileParked);
                    }
                    self.disk.directory().adopt(state).await?;
                    tracing::info!(epoch = %state.epoch, "applied: this node is in the cluster");
                    return Ok(ClusterState::clone(state));
                }
                if self.runtime.opened.copied_folder().is_some() {
                    return Err(RenewalError::LeftOut.into());
                }
                let settings = &self.runtime.settings;
                let checked = settings.check_as_candidate(state);
                let may_inherit =
                    settings.auth.is_none() && (checked.is_err() || settings.has_credentials());
                if may_inherit && state.is_first() {
                    why = "waiting for the new cluster to pass on its `auth`".into();
                    tokio::time::sleep(SHOW_EVERY).await;
                    continue;
                }
                checked?;
                // This node may wait for its disk, so an operator may copy its files in.
                if !applies && !is_parked && state.node(&identity.node).is_some() {
                    is_parked = self.is_empty().await && self.disk.store.park().await;
                }
                let is_first_contact = known.replace(newest.clone()).is_none();
                why = match (applies, &state.transition) {
                    (false, _) => self.why_not_applied(state, &self.addresses(Some(&newest)).await),
                    (true, Some(_)) => "waiting for the running transition to end".into(),
                    // All applicants have to go to the same member, which only the state names.
                    (true, None) if is_first_contact => continue,
                    (true, None) => match self.apply_for_itself(state, &responders).await {
                        Ok(()) => {
                            "applied; waiting for further new nodes, and for the cluster state"
                                .into()
                        }
                        Err(error) => format!("it could not be applied yet: {error}"),
                    },
                };
            } else if let Some(address) = too_old {
                return Err(StartError::OldCluster(address));
            } else if let Some(mistrust) = mistrust {
                why = mistrust;
            } else {
                let names: Vec<String> = addresses.iter().map(ToString::to_string).collect();
                why = format!("none of {} answers", names.join(", "));
                if self.runtime.settings.tls.certificate.is_none() {
                    why += ". If the cluster uses TLS, this node needs `starling cluster invite`";
                }
            }
            // Wake up as soon as a cluster state arrives. Once a state lists this node, clients' writes wait for this
            // node.
            drop(tokio::time::timeout(SHOW_EVERY, self.epochs.is_offered.notified()).await);
        }
    }

    /// The addresses at which members may respond. The voters of the known state come first, in their order.
    async fn addresses(&self, known: Option<&StampedState>) -> Vec<PeerAddress> {
        let mut named = self.peers.named_places().await;
        named.extend(self.callers.lock().iter().cloned());
        let listed = known.into_iter().flat_map(|it| it.state.voters().chain(it.state.all_nodes()));
        let listed = listed.filter_map(|node| PeerAddress::new(&node.peer).ok());
        let mut seen = BTreeSet::from([self.runtime.settings.advertise_peer.clone()]);
        listed.chain(named).filter(|address| seen.insert(address.clone())).collect()
    }

    /// Instructions for the operator, for a node that waits to be added instead of asking for it.
    fn why_not_applied(&self, state: &ClusterState, addresses: &[PeerAddress]) -> String {
        let settings = &self.runtime.settings;
        if state.node(&settings.id).is_none() {
            return TO_BE_APPLIED.into();
        }
        let others: Vec<&str> =
            addresses.iter().take(FIRST_VOTERS).map(PeerAddress::as_str).collect();
        let join = match settings.named_peers().is_empty() {
            true => format!(" --join {}", others.join(",")),
            false => String::new(),
        };
        format!(
            "waiting to be applied: a running cluster has a node {}, and {} holds none of its data. If the disk is not \
             mounted, stop this node, mount the disk, and start again. If it is lost, start once with `--rebuild{join}`",
            settings.id,
            settings.data_dir.display()
        )
    }

    /// Announces this node at the first addresses, and to the members that responded last time: the first voters may have
    /// moved. Goes on to further addresses if none responds.
    async fn show_to(
        &self,
        addresses: &[PeerAddress],
        responders: &[PeerAddress],
        known: Option<&StampedState>,
    ) -> Shown {
        let candidate = self.candidate().await;
        let show = async |address: &PeerAddress| {
            let request = match known {
                Some(known) => Request::Announce(Box::new((candidate.clone(), known.stamp))),
                None => Request::Join(Box::new(candidate.clone())),
            };
            let outgoing = Outgoing::control(request, Instant::now() + ASK_TIMEOUT);
            (address.clone(), self.peers.call_address(address, outgoing).await)
        };
        let state_in = |answer| match answer {
            Answer::State(state) => Some(StampedState::new(*state)),
            Answer::Delta(Some(delta)) => delta.apply(known?),
            Answer::Delta(None) => known.cloned(),
            _ => None,
        };
        let responders = &responders[..FIRST_VOTERS.min(responders.len())];
        let is_likely = |(place, address): &(usize, &PeerAddress)| {
            known.is_none() || *place < FIRST_VOTERS || responders.contains(address)
        };
        let (likely, rest): (Vec<_>, Vec<_>) = addresses.iter().enumerate().partition(is_likely);
        let mut round = Shown::default();
        for some in [likely, rest] {
            if !round.shown.is_empty() {
                break;
            }
            for (address, reply) in join_all(some.iter().map(|it| show(it.1))).await {
                match reply {
                    Ok(answer) => round.shown.extend(state_in(answer).map(|it| (address, it))),
                    Err(failure) if failure.is_for_credentials() => {
                        round.mistrust = Some(format!("can't join through {address}: {failure}"));
                    }
                    Err(failure) if self.peers.has_failed_for_age(&address, &failure) => {
                        round.too_old = Some(address);
                    }
                    Err(_) => {}
                }
            }
        }
        round
    }

    /// Asks the nodes in turn to begin the transition that adds this node.
    async fn apply_for_itself(
        self: &Arc<Self>,
        state: &ClusterState,
        addresses: &[PeerAddress],
    ) -> Result<(), String> {
        let me = self.joiner();
        let change = match state.node(&me.id) {
            Some(_) => Change { replace: [(me.id.clone(), me)].into(), ..Change::default() },
            None => Change { join: vec![me], ..Change::default() },
        };
        let mut refused = None;
        let mut unheard = "nobody answers".to_string();
        for address in addresses {
            let apply = Request::Apply(Box::new(change.clone()));
            let outgoing = Outgoing::control(apply, Instant::now() + APPLY_TIMEOUT);
            match self.peers.call_address(address, outgoing).await {
                Ok(Answer::Applied(Ok(()))) => return Ok(()),
                Ok(Answer::Applied(Err(why))) => refused = Some(why),
                Ok(_) => {}
                Err(failure) => unheard = failure.to_string(),
            }
        }
        // A node's reason for rejecting is more useful than the error of an unreachable node.
        Err(refused.unwrap_or(unheard))
    }

    /// Chooses the cluster state to start with. If the stored state no longer lists this node, asks the peers for a
    /// later state. The transition that removed this node may have been aborted since.
    ///
    /// # Errors
    /// [`StartError`] if that state can't be stored.
    pub(crate) async fn present_state(
        &self,
        stored: ClusterState,
    ) -> Result<ClusterState, StartError> {
        let own = &self.runtime.opened.identity;
        if stored.lists(&own.node, own.incarnation) {
            return Ok(stored);
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let asked = stored.nodes.iter().filter(|node| node.id != own.node).map(async |node| {
            let outgoing = Outgoing {
                to: Some(node.incarnation),
                ..Outgoing::control(Request::State, deadline)
            };
            let address = self.peers.starts.address_of(node)?;
            match self.peers.call_address(&address, outgoing).await {
                Ok(Answer::State(state)) => Some(*state),
                _ => None,
            }
        });
        let stamp = stored.stamp();
        let later = join_all(asked).await.into_iter().flatten();
        let later = later.filter(|state| stamp.standing_of(&state.stamp()) == Standing::Ahead);
        match later.max_by_key(|state| (state.recovery, state.epoch)) {
            Some(state) if state.lists(&own.node, own.incarnation) => {
                Directory::new(&*self.disk.store).adopt(&state).await?;
                Ok(state)
            }
            _ => Ok(stored),
        }
    }

    pub(super) fn joiner(&self) -> Joiner {
        let identity = &self.runtime.opened.identity;
        Joiner {
            id: identity.node.clone(),
            incarnation: identity.incarnation,
            peer: self.runtime.settings.advertise_peer.to_string(),
            zone: self.runtime.settings.zone.clone(),
            weight: self.runtime.settings.weight,
        }
    }

    /// A candidate's store is closed only if it is parked, and therefore empty.
    async fn is_empty(&self) -> bool {
        match self.disk.store.scan(Space::Records, KeyRange::all(), ScanLimit::ONE).await {
            Ok(page) => page.entries.is_empty(),
            Err(error) => error == ReadError::Closed,
        }
    }

    async fn candidate(&self) -> Candidate {
        let is_empty = self.is_empty().await;
        let hello = self.peers.hello();
        Candidate { joiner: self.joiner(), http: hello.http, software: hello.software, is_empty }
    }

    /// Describes this node, if it wants to join.
    pub(crate) async fn answer_describe(&self) -> Reply {
        if self.layout.get().is_some() || self.runtime.phase.borrow().is_over() {
            return Err(Refusal::NotServing);
        }
        Ok(Answer::Candidate(Box::new(self.candidate().await)))
    }
}
