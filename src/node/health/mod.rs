//! Finds out whether this node is sick, and tells its peers (correctness, section 21).
//!
//! `watch.rs` measures, `diagnosis.rs` decides, and this file talks to the peers. All other parts of a node see only
//! the result, in [`Peer::health`].

mod diagnosis;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use self::diagnosis::Diagnosis;
use self::watch::HealthWatch;
use crate::disk::Disk;
use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::peers::calls::Outgoing;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::{Phase, Runtime};
use starling_peer::messages::{
    Answer, Envelope, HealthAnswer, HealthAsk, HealthNotice, Mark, Refusal, Reply, Request,
    Resource,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest wait for the writes of the old minter.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(300);

/// A node compares itself with at most this many peers.
const MAX_COMPARED: usize = 7;

/// Of at least this many peers, the slowest is ignored, so that two sick nodes don't hide each other. No more are,
/// because the three replicas of a busy key may be slower than all other nodes.
const ENOUGH_TO_IGNORE_ONE: usize = 4;

pub(crate) struct NodeHealth {
    runtime: Arc<Runtime>,
    disk: Arc<Disk>,
    peers: Arc<Peers>,
    diagnosis: Mutex<Diagnosis>,
}

impl NodeHealth {
    pub(crate) fn new(parts: &CoreParts) -> Self {
        let CoreParts { runtime, disk, peers, .. } = parts.clone();
        Self { runtime, disk, peers, diagnosis: Mutex::default() }
    }

    /// Watches this node until it stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(HealthWatch::new(self));
    }

    /// Responds to a peer in any epoch, because a node with a hanging disk can't adopt a new one.
    pub(crate) async fn answer(
        &self,
        envelope: &Envelope,
        mark: Option<Mark>,
        ask: HealthAsk,
    ) -> Reply {
        let is_serving = *self.runtime.phase.borrow() == Phase::Serving;
        let layout = self.peers.layout.get().filter(|_| is_serving).ok_or(Refusal::NotServing)?;
        let is_meant = envelope.to == Some(layout.this().incarnation);
        let sender =
            layout.peer(&envelope.from).filter(|it| it.incarnation == envelope.incarnation);
        let sender = sender.filter(|_| is_meant).ok_or(Refusal::OtherIncarnation)?;
        let delay = match ask {
            HealthAsk::Ping => None,
            HealthAsk::Delay(Resource::Network) => {
                let mut others = compared_peers(&layout);
                others.retain(|peer| peer.id != sender.id);
                self.round_trip(&others).await
            }
            HealthAsk::Delay(resource) => Some(self.diagnosis.lock().reported_delay(resource)),
            HealthAsk::Tell(notice) => {
                if !self.peers.starts.admit(sender.incarnation, mark) {
                    return Err(Refusal::OtherStart);
                }
                self.peers.adopt_notice(sender, notice);
                self.finish_minted_writes().await;
                None
            }
            HealthAsk::Room(room) => {
                sender.health.note_room(room);
                None
            }
        };
        Ok(Answer::Health(HealthAnswer { notice: layout.this().health.notice(), delay }))
    }

    /// Calls a peer, and adopts the notice in its response.
    async fn call(&self, peer: &Peer, ask: HealthAsk) -> Option<HealthAnswer> {
        let begun = Instant::now();
        let is_ping = matches!(ask, HealthAsk::Ping);
        let outgoing = Outgoing {
            to: Some(peer.incarnation),
            ..Outgoing::control(Request::Health(ask), begun + CALL_TIMEOUT)
        };
        let address = peer.address();
        let answer = tokio::select! {
            biased;
            answer = self.peers.call_address(&address, outgoing) => answer,
            () = self.runtime.phase.wait_for(Phase::is_over) => return None,
        };
        let Ok(Answer::Health(answer)) = answer else { return None };
        if is_ping {
            peer.latency.note_ping(begun.elapsed());
        }
        self.peers.adopt_notice(peer, answer.notice);
        Some(answer)
    }

    /// Calls peers in the background.
    fn send<'a>(self: &Arc<Self>, peers: impl Iterator<Item = &'a Arc<Peer>>, ask: HealthAsk) {
        for peer in peers.filter(|peer| peer.is_up()) {
            let peer = Arc::clone(peer);
            let health = Arc::clone(self);
            self.runtime.tasks.spawn_untracked(async move {
                health.call(&peer, ask).await;
            });
        }
    }

    /// The time until half of these peers have responded to a ping. One slow link does not change it.
    async fn round_trip(&self, peers: &[Arc<Peer>]) -> Option<Duration> {
        let begun = Instant::now();
        let mut pings: FuturesUnordered<_> =
            peers.iter().map(|peer| self.call(peer, HealthAsk::Ping)).collect();
        let mut lacking = peers.len().div_ceil(2);
        loop {
            lacking -= usize::from(pings.next().await?.is_some());
            if lacking == 0 {
                return Some(begun.elapsed());
            }
        }
    }

    /// Asks the other nodes for their present delay in a resource.
    async fn delay_of_others(&self, resource: Resource) -> Option<Duration> {
        if self.runtime.instruments.has(PlantedBug::SickWithoutComparison) {
            return Some(Duration::ZERO);
        }
        let layout = self.peers.layout.get()?;
        let mut peers = compared_peers(&layout);
        if peers.iter().any(|peer| !peer.health.is_sick()) {
            peers.retain(|peer| !peer.health.is_sick());
        }
        // Behind very slow links, no peer counts as live.
        if peers.iter().any(|peer| self.peers.is_live(peer)) {
            peers.retain(|peer| self.peers.is_live(peer));
        }
        let answers =
            join_all(peers.iter().map(|it| self.call(it, HealthAsk::Delay(resource)))).await;
        let mut delays: Vec<Duration> = answers.into_iter().filter_map(|it| it?.delay).collect();
        delays.sort_unstable();
        if layout.this().health.slow() == Some(resource) {
            // A second slow node is no reason to return.
            delays.truncate(delays.len().div_ceil(2));
        } else if delays.len() >= ENOUGH_TO_IGNORE_ONE {
            delays.pop();
        }
        delays.pop()
    }

    async fn finish_minted_writes(&self) {
        if !self.runtime.instruments.has(PlantedBug::HandoverNotAwaited) {
            drop(timeout(HANDOVER_TIMEOUT, self.runtime.generations.drain()).await);
        }
    }

    async fn step_aside(self: &Arc<Self>, layout: &Layout, notice: HealthNotice) {
        let _pause = self.runtime.generations.pause();
        self.finish_minted_writes().await;
        layout.this().health.adopt(notice);
        self.send(layout.others(), HealthAsk::Tell(notice));
    }

    async fn return_to_work(self: &Arc<Self>, layout: &Layout, notice: HealthNotice) {
        let _pause = self.runtime.generations.pause();
        layout.this().health.adopt(notice);
        let (live, silent): (Vec<_>, Vec<_>) =
            layout.others().partition(|it| self.peers.is_live(it));
        self.send(silent.into_iter(), HealthAsk::Tell(notice));
        let told = join_all(live.into_iter().map(|peer| self.call(peer, HealthAsk::Tell(notice))));
        drop(timeout(HANDOVER_TIMEOUT, told).await);
    }
}

/// The peers with which this node compares itself. In a large cluster, each zone has its share of them.
fn compared_peers(layout: &Layout) -> Vec<Arc<Peer>> {
    let mut nodes: Vec<&Arc<Peer>> = layout.peers.iter().filter(|it| layout.is_up(it)).collect();
    nodes.sort_by_cached_key(|peer| layout.state.node(&peer.id).map(|node| &node.zone));
    let own = nodes.iter().position(|peer| Arc::ptr_eq(peer, layout.this()));
    nodes.rotate_left(own.expect("this node counts as up"));
    let shares = nodes.len().min(MAX_COMPARED + 1);
    (1..shares).map(|share| Arc::clone(nodes[share * nodes.len() / shares])).collect()
}
