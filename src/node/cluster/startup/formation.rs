//! Forms epoch 1 with the other founding nodes. This file makes the calls and the disk writes. The decisions are in
//! [`protocol::cluster::formation`](starling_protocol::cluster::formation).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::cluster::startup::FirstState;
use crate::disk::directory::Directory;
use crate::layout::FIRST_VOTERS;
use crate::peers::calls::Outgoing;
use crate::runtime::Phase;
use crate::start_error::StartError;
use starling_config::InitialNode;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::formation::{
    Formation, FormationError, Founder, FoundingTerms, Next, Offer,
};
use starling_protocol::cluster::renewal::Folders;
use starling_types::NodeId;

/// How often the other founding nodes are asked, for each [`NODES_PER_PAUSE`] of them.
const ASK_EVERY: Duration = Duration::from_millis(200);
const NODES_PER_PAUSE: usize = 20;

/// How long one of them has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// For how long after its start a node waits for the first founder, before it asks all founders itself.
const FIRST_FOUNDER_WITHIN: Duration = Duration::from_secs(20);

impl FirstState {
    /// Agrees on epoch 1 with the other founding nodes, and persists it. Waits indefinitely for silent founders: no
    /// node serves before all have confirmed.
    pub(crate) async fn form(self: &Arc<Self>) -> Result<ClusterState, StartError> {
        let settings = &self.runtime.settings;
        let terms =
            FoundingTerms::new(self.founders(), settings.partitions, settings.replication_factor);
        self.begin_formation(terms, Folders::new());
        loop {
            if let Some(state) = self.go_on_forming().await? {
                return Ok(state);
            }
            tokio::time::sleep(pause_among(settings.initial_nodes.len())).await;
        }
    }

    /// Starts offering these founders and cluster settings (`terms`) to peers. If this node has already promised to
    /// found a particular cluster, that promise still applies.
    pub(super) fn begin_formation(&self, terms: FoundingTerms, folders: Folders) {
        let opened = &self.runtime.opened;
        let promised = self.offer().and_then(|offer| offer.promised).or(opened.promised);
        let formation = Formation::new(
            opened.identity.node.clone(),
            opened.identity.incarnation,
            terms,
            self.runtime.release.level,
            promised,
        );
        *self.formation.lock() = Some(formation.with_folders(folders));
    }

    /// This node's offer, once it has begun a formation.
    pub(super) fn offer(&self) -> Option<Offer> {
        self.formation.lock().as_ref().map(Formation::offer)
    }

    /// Asks the other founders repeatedly, until the cluster has formed or asking makes no progress. `None` if some
    /// founders have not confirmed yet.
    pub(super) async fn go_on_forming(
        self: &Arc<Self>,
    ) -> Result<Option<ClusterState>, StartError> {
        let identity = &self.runtime.opened.identity;
        let directory = Directory::new(&*self.disk.store);
        let mut asked = Vec::new();
        loop {
            // An existing cluster may have added this node already, whoever its founders were.
            if let Some(state) = self.epochs.take_offered()
                && state.lists(&identity.node, identity.incarnation)
                && self
                    .with_formation(|formation| formation.offer().promised)
                    .is_none_or(|promised| promised == state.cluster)
            {
                directory.adopt(&state).await?;
                tracing::info!(cluster = %state.cluster, epoch = %state.epoch, "received the cluster state");
                return Ok(Some(state));
            }
            match self.with_formation(|formation| formation.next()) {
                Next::Promise(cluster) => {
                    directory.promise(cluster).await?;
                    self.with_formation(|formation| formation.promised(cluster));
                }
                Next::Formed(state) => {
                    directory.adopt(&state).await?;
                    tracing::info!(cluster = %state.cluster, nodes = state.nodes.len(), "formed");
                    return Ok(Some(*state));
                }
                Next::Ask(nodes) => {
                    if nodes == asked {
                        // Stop waiting if another founder has already formed the cluster. The remaining nodes may never
                        // confirm, because a node that lost its disk has forgotten the formation.
                        if let Some(node) = self.with_formation(|formed| formed.formed().cloned()) {
                            return Err(FormationError::FormedSince(node).into());
                        }
                        self.wait_for(&nodes);
                        return Ok(None);
                    }
                    if !self.ask_first_founder().await {
                        self.ask_founders(&nodes).await?;
                    }
                    asked = nodes;
                }
            }
        }
    }

    /// Responds to another founding node with this node's offer. Once the cluster has formed, the offer always names
    /// that cluster.
    pub(crate) fn answer_offer(&self, offer: &Offer) -> Result<Offer, Refusal> {
        let Some(layout) = self.layout.get() else {
            let mut formation = self.formation.lock();
            let formation = formation.as_mut().ok_or(Refusal::NotServing)?;
            if let Err(error) = formation.take(offer) {
                // Without `initial_nodes`, mismatched offers are normal until the nodes have discovered each other.
                if !self.runtime.settings.initial_nodes.is_empty() {
                    tracing::error!(from = %offer.from, %error, "rejected the offer of a founding node");
                }
            }
            return Ok(formation.offer());
        };
        let founder = |node: &starling_protocol::cluster::ClusterNode| Founder {
            id: node.id.clone(),
            peer: node.peer.clone(),
            zone: node.zone.clone(),
            weight: node.weight,
        };
        let state = &layout.state;
        let founders = state.nodes.iter().map(founder).collect();
        let terms = FoundingTerms::new(founders, state.partitions, state.replication_factor);
        Ok(Offer {
            from: self.runtime.opened.identity.node.clone(),
            incarnation: self.runtime.opened.identity.incarnation,
            terms,
            promised: Some(state.cluster),
            is_formed: true,
        })
    }

    /// Like [`Self::answer_offer`], and adds the offers that this process has heard.
    pub(crate) fn answer_offer_with_all(&self, offer: &Offer) -> Reply {
        let own = self.answer_offer(offer)?;
        // A candidate no longer asks the other founders, so its news would keep the caller waiting.
        let is_current = !self.is_candidate.load(Ordering::Relaxed);
        let heard = self.formation.lock().as_ref().filter(|_| is_current).map(Formation::heard);
        Ok(Answer::Offers(Box::new(own), heard.unwrap_or_default()))
    }

    /// The founding nodes named in the settings; without any, this node alone.
    fn founders(&self) -> Vec<Founder> {
        let settings = &self.runtime.settings;
        let founder = |node: &InitialNode| Founder {
            id: node.id.clone(),
            peer: node.peer.to_string(),
            zone: node.zone.clone(),
            weight: node.weight,
        };
        if settings.initial_nodes.is_empty() {
            return vec![Founder {
                id: settings.id.clone(),
                peer: settings.advertise_peer.to_string(),
                zone: settings.zone.clone(),
                weight: settings.weight,
            }];
        }
        settings.initial_nodes.iter().map(founder).collect()
    }

    /// In a large cluster, asks the first founder for all offers. Returns false if the founders have to be asked one by
    /// one.
    async fn ask_first_founder(&self) -> bool {
        let offer = self.with_formation(|formation| formation.offer());
        let founders = offer.terms.founders();
        let first =
            founders.first().filter(|it| founders.len() > FIRST_VOTERS && it.id != offer.from);
        let Some((first, Ok(address))) =
            first.map(|it| (it.id.clone(), PeerAddress::new(&it.peer)))
        else {
            return false;
        };
        let request = Request::FoundWithAll(Box::new(offer));
        let outgoing = Outgoing::control(request, Instant::now() + ASK_TIMEOUT);
        match self.peers.call_address(&address, outgoing).await {
            Ok(Answer::Offers(offer, heard)) => {
                offer.from == first
                    && !heard.is_empty()
                    && self.with_formation(|formation| formation.take_heard(&offer, &heard))
            }
            // The first founder may start a little later, or be busy.
            _ => self.begun.elapsed() < FIRST_FOUNDER_WITHIN,
        }
    }

    /// Asks nodes for their offers.
    async fn ask_founders(self: &Arc<Self>, nodes: &[NodeId]) -> Result<(), StartError> {
        let deadline = Instant::now() + ASK_TIMEOUT;
        let terms = self.with_formation(|formation| formation.offer().terms);
        let asked: Vec<&Founder> =
            terms.founders().iter().filter(|node| nodes.contains(&node.id)).collect();
        let responses = join_all(asked.iter().map(|node| self.ask_founder(node, deadline))).await;
        let mut offers = Vec::new();
        for (node, response) in asked.into_iter().zip(responses) {
            offers.extend(response?.map(|offer| (node.id.clone(), offer)));
        }
        // Process the offers of formed nodes first: they determine how the other offers are interpreted.
        offers.sort_by_key(|(_, offer)| !offer.is_formed);
        for (asked, offer) in offers {
            if offer.from != asked {
                return Err(FormationError::Stranger(offer.from).into());
            }
            self.with_formation(|formation| formation.take(&offer))?;
        }
        Ok(())
    }

    async fn ask_founder(
        &self,
        founder: &Founder,
        deadline: Instant,
    ) -> Result<Option<Offer>, StartError> {
        let Ok(peer) = PeerAddress::new(&founder.peer) else { return Ok(None) };
        let offer = self.with_formation(|formation| formation.offer());
        let request = Request::Found(Box::new(offer));
        match self.peers.call_address(&peer, Outgoing::control(request, deadline)).await {
            Ok(Answer::Offer(offer)) => Ok(Some(*offer)),
            Ok(_) => Ok(None),
            Err(failure) if failure.is_for_version() => Err(StartError::OldCluster(peer)),
            Err(failure) => {
                tracing::debug!(%peer, %failure, "a founding node did not answer");
                Ok(None)
            }
        }
    }

    pub(crate) fn wait_for(&self, nodes: &[NodeId]) {
        let names: Vec<&str> = nodes.iter().map(NodeId::as_str).collect();
        let text = format!("the cluster is forming; waiting for {}", names.join(", "));
        self.runtime.phase.change(|phase| {
            let next = Phase::Starting(text);
            let is_news = *phase != next;
            if is_news {
                tracing::info!(waiting_for = names.join(", "), "forming the cluster");
                *phase = next;
            }
            is_news
        });
    }

    fn with_formation<T>(&self, work: impl FnOnce(&mut Formation) -> T) -> T {
        let mut formation = self.formation.lock();
        work(formation.as_mut().expect("set before the first offer is made"))
    }
}

/// The pause between two rounds of questions while so many nodes form a cluster.
pub(super) fn pause_among(nodes: usize) -> Duration {
    ASK_EVERY * nodes.div_ceil(NODES_PER_PAUSE).max(1) as u32
}
