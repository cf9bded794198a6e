//! Discovers the founding nodes of a new cluster when `initial_nodes` is not set. The founders are either empty nodes,
//! as many as `expected_nodes` says, or nodes started with `--new-cluster` on copied data directories.
//!
//! A node that would form a cluster of one first waits briefly, in case an existing cluster contacts it as a member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::formation::pause_among;
use crate::cluster::startup::FirstState;
use crate::layout::FIRST_VOTERS;
use crate::peers::calls::Outgoing;
use crate::start_error::StartError;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Newcomer, Reply, Request};
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::formation::{FormationError, Founder, FoundingTerms};
use starling_protocol::cluster::renewal::{Folders, Renewal};
use starling_types::NodeId;

/// How long a node listens before it forms a cluster of one.
const LISTEN_FOR: Duration = Duration::from_secs(2);

/// How often the other nodes are asked.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// How long one of them has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum number of caller addresses to remember.
const MAX_CALLERS: usize = 256;

/// The nodes that a survey has found, including this node.
type Newcomers = BTreeMap<NodeId, Newcomer>;

impl FirstState {
    /// Notes the address of a node that has called while this one has no cluster state.
    pub(crate) fn note_caller(&self, address: &str) {
        if self.layout.get().is_none() && self.callers.lock().len() < MAX_CALLERS {
            self.callers.lock().extend(PeerAddress::new(address));
        }
    }

    /// Listens for a cluster that lists this node's name. The members of a cluster call each down node once a second.
    pub(crate) async fn is_called_by_a_cluster(&self) -> bool {
        self.runtime.set_start_reason(
            "the data directory is empty; listening for a cluster that knows this node",
        );
        sleep(LISTEN_FOR).await;
        let deadline = Instant::now() + ASK_TIMEOUT;
        let callers = self.callers.lock().clone();
        let ask =
            |caller| self.peers.call_address(caller, Outgoing::control(Request::State, deadline));
        let asked: Vec<_> = callers.iter().map(ask).collect();
        let id = &self.runtime.settings.id;
        join_all(asked).await.iter().any(|answer| {
            matches!(answer, Ok(Answer::State(state)) if state.all_nodes().any(|node| node.id == *id))
        })
    }

    /// Describes this node to a peer that is searching for founders.
    pub(crate) fn answer_survey(&self, caller: &PeerAddress) -> Reply {
        self.note_caller(caller.as_str());
        Ok(Answer::Newcomer(Box::new(self.newcomer())))
    }

    fn newcomer(&self) -> Newcomer {
        let settings = &self.runtime.settings;
        let opened = &self.runtime.opened;
        let stored = opened.state.as_ref().map(|state| state.cluster);
        Newcomer {
            founder: Founder {
                id: settings.id.clone(),
                peer: settings.advertise_peer.to_string(),
                zone: settings.zone.clone(),
                weight: settings.weight,
            },
            cluster: self.layout.get().map(|layout| layout.state.cluster).or(stored),
            offer: self.offer(),
            renewal: opened.renewal.clone(),
            callers: self.callers.lock().iter().cloned().collect(),
        }
    }

    /// Queries the configured addresses, and all nodes that have called this node or one of those addresses.
    pub(super) async fn survey(&self) -> Newcomers {
        if self.runtime.phase.borrow().is_over() {
            // The process is ending. Returning would look as if a cluster had formed.
            std::future::pending::<()>().await;
        }
        let own = &self.runtime.settings.advertise_peer;
        let mut places = self.peers.named_places().await;
        places.extend(self.callers.lock().iter().filter(|caller| *caller != own).cloned());
        let deadline = Instant::now() + ASK_TIMEOUT;
        let ask = |place| {
            self.peers
                .call_address(place, Outgoing::control(Request::Survey(own.clone()), deadline))
        };
        let asked: Vec<_> = places.iter().map(ask).collect();
        let mut found = Newcomers::new();
        for answer in join_all(asked).await {
            let Ok(Answer::Newcomer(newcomer)) = answer else { continue };
            newcomer.callers.iter().for_each(|caller| self.note_caller(caller.as_str()));
            found.insert(newcomer.founder.id.clone(), *newcomer);
        }
        found.insert(self.runtime.settings.id.clone(), self.newcomer());
        found
    }

    /// Forms a cluster of `expected` empty nodes. `None` if a cluster exists already.
    ///
    /// # Errors
    /// [`StartError`] if the data directory can't be written.
    pub(crate) async fn form_of_expected(
        self: &Arc<Self>,
        expected: usize,
    ) -> Result<Option<ClusterState>, StartError> {
        let settings = &self.runtime.settings;
        let mut found = Newcomers::new();
        for round in (0..expected.div_ceil(FIRST_VOTERS)).cycle() {
            // A survey asks all nodes. In a large cluster that has all its founders, it need not be repeated each time.
            if round == 0 || found.len() < expected {
                found = self.survey().await;
            }
            let has_data =
                |node: &Newcomer| node.renewal.as_ref().is_some_and(|renewal| renewal.is_copy);
            if found.values().any(|node| node.cluster.is_some() || has_data(node)) {
                return Ok(None);
            }
            let founders = self.choose(&found, expected);
            if founders.len() < expected {
                let names: Vec<&str> = found.keys().map(NodeId::as_str).collect();
                let names = names.join(", ");
                self.runtime.set_start_reason(&format!(
                    "forming the cluster takes {expected} nodes (expected_nodes); found {names}"
                ));
            } else if founders.iter().any(|founder| founder.id == settings.id) {
                let terms =
                    FoundingTerms::new(founders, settings.partitions, settings.replication_factor);
                if let Some(state) = self.try_terms(terms, Folders::new()).await? {
                    return Ok(Some(state));
                }
            } else {
                self.runtime.set_start_reason(
                    "other nodes form the cluster; this node joins it afterwards",
                );
            }
            sleep(pause_among(expected)).await;
        }
        Ok(None)
    }

    /// Chooses the nodes whose names sort first. If one of them has already promised a formation, chooses that
    /// formation's founders instead: no other formation with that node can succeed.
    fn choose(&self, found: &Newcomers, expected: usize) -> Vec<Founder> {
        let least = || found.values().take(expected);
        let offers = [&found[&self.runtime.settings.id]].into_iter().chain(least());
        match offers.filter_map(|node| node.offer.as_ref()).find(|offer| offer.promised.is_some()) {
            Some(offer) => offer.terms.founders().to_vec(),
            None => least().map(|node| node.founder.clone()).collect(),
        }
    }

    /// Forms a new cluster with the other copied folders, or gets its state if they have formed it already.
    ///
    /// # Errors
    /// [`StartError`] if the data directory can't be written, or if that cluster has left this folder out.
    pub(crate) async fn form_of_folders(
        self: &Arc<Self>,
        own: &Renewal,
    ) -> Result<ClusterState, StartError> {
        let settings = &self.runtime.settings;
        let old_cluster = own.folder.as_ref().map(|folder| folder.state.cluster);
        loop {
            let mut found = BTreeMap::new();
            let mut strangers = String::new();
            for (id, node) in self.survey().await {
                let Some(renewal) =
                    node.renewal.filter(|it| it.is_copy && it.asked.name == own.asked.name)
                else {
                    continue;
                };
                if node.cluster.is_some() {
                    // Nodes of the old cluster may still run at the same addresses, and have later epochs.
                    return self.wait_until_listed(node.cluster, false).await;
                }
                let Some(folder) = renewal.folder else { continue };
                if Some(folder.state.cluster) == old_cluster {
                    found.insert(id, (node.founder, folder));
                } else {
                    strangers +=
                        &format!(". The folder of {id} is from another cluster than this one");
                }
            }
            match own.asked.plan(&settings.id, &found, settings.gc_grace) {
                Ok((terms, folders)) => {
                    if let Some(state) = self.try_terms(terms, folders).await? {
                        return Ok(state);
                    }
                }
                // Keep running, so that the other nodes can discover this folder and report the same error.
                Err(refused) => self.runtime.set_start_reason(&format!("{refused}{strangers}")),
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// One attempt to form a cluster. A peer that proposes other founders or settings is not an error yet, because
    /// nodes discover each other at different times.
    async fn try_terms(
        self: &Arc<Self>,
        terms: FoundingTerms,
        folders: Folders,
    ) -> Result<Option<ClusterState>, StartError> {
        if self.offer().is_none_or(|offer| offer.terms != terms) {
            self.begin_formation(terms, folders);
        }
        match self.go_on_forming().await {
            Err(StartError::Formation(FormationError::OtherTerms(node))) => {
                self.runtime.set_start_reason(&format!(
                    "{node} has chosen other founders or has other settings. If that lasts, give all nodes the same \
                     settings and flags"
                ));
                Ok(None)
            }
            Err(StartError::Formation(error @ FormationError::OtherPromise(_))) => {
                self.runtime.set_start_reason(&error.to_string());
                Ok(None)
            }
            // A cluster has formed meanwhile, or a different node now has a founder's address. The caller's next
            // `survey` detects both cases.
            Err(StartError::Formation(_)) => Ok(None),
            formed => formed,
        }
    }

    /// Waits until the nodes of a new cluster have merged all data from the copied folders.
    ///
    /// # Errors
    /// [`StartError::Write`].
    pub(crate) async fn wait_until_merged(
        self: &Arc<Self>,
        renewal: &Renewal,
    ) -> Result<(), StartError> {
        while !self.is_merged().await {
            if self.runtime.phase.borrow().is_over() {
                return Ok(());
            }
            sleep(ASK_EVERY).await;
        }
        self.disk.directory().note_merged(renewal).await?;
        self.is_merging.store(false, Ordering::Relaxed);
        tracing::info!(name = renewal.asked.name, "the folders of the new cluster are merged");
        Ok(())
    }

    async fn is_merged(&self) -> bool {
        let layout = self.layout.get().expect("folders are merged in a layout");
        if !self.replica.vnodes.incomplete().is_empty() {
            return false;
        }
        for peer in layout.others().filter(|peer| peer.is_up()) {
            let status = self.peers.call(
                &layout.stamp,
                peer,
                Request::Status,
                Instant::now() + ASK_TIMEOUT,
                None,
            );
            if !matches!(status.await, Ok(Answer::Status(status)) if status.incomplete.count() == 0)
            {
                return false;
            }
        }
        true
    }
}
