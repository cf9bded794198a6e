//! Views for operators: a key's replicas and their contents, the ring, repair and readiness.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use crate::Node;
use crate::layout::Place;
use crate::layout::{Layout, Peer};
use crate::runtime::Phase;
use crate::view::{
    ExplainReplica, ExplainVersion, ExplainView, PartitionView, Readiness, RepairView, RingView,
};
use starling_peer::messages::Refusal;
use starling_peer::messages::{Answer, Held, HeldVersion, Request};
use starling_protocol::causality::Version;
use starling_protocol::cluster::StateStamp;
use starling_protocol::cluster::groups::token_of;
use starling_protocol::operation::OperationError;
use starling_protocol::ring::Table;
use starling_types::dates;
use starling_types::{KeyPath, NodeId, ReplicationFactor, VnodeId};

/// The timeout for the other nodes to discard their damaged records and hints.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Reports a key's replicas and their contents. Triggers no read repair.
    pub(crate) async fn explain(
        self: &Arc<Self>,
        path: KeyPath,
        deadline: Instant,
    ) -> Result<ExplainView, OperationError> {
        if self.exact.has(&path.bucket) {
            return self.exact.explain(&path, deadline).await;
        }
        let layout = self.layout.serving()?;
        let set = layout.replica_set(&path);
        let asks = set.indices().map(|replica| {
            let at = (&set.at, set.vnode_at(replica));
            self.explain_replica(set.peer(replica), at, path.clone(), deadline)
        });
        Ok(ExplainView {
            token: token_of(&layout.state, &path).to_string(),
            partition: set.vnode.partition.get(),
            n: set.n(),
            replicas: join_all(asks).await,
        })
    }

    async fn explain_replica(
        self: &Arc<Self>,
        peer: &Arc<Peer>,
        (at, vnode): (&StateStamp, VnodeId),
        path: KeyPath,
        deadline: Instant,
    ) -> ExplainReplica {
        let hints = self.replica.hints.hints_of_key(&peer.id, vnode, &path).await;
        let held = match self.peers.call(at, peer, Request::Inspect { path }, deadline, None).await
        {
            Ok(Answer::Held(held)) => Some(held),
            _ => None,
        };
        ExplainReplica {
            node: peer.id.clone(),
            reachable: held.is_some(),
            incomplete: held.as_ref().is_some_and(|held| held.is_incomplete),
            leaf_hash: held.as_ref().map(|held| format!("{:016x}", held.leaf_hash)),
            versions: held.map(|Held { versions, .. }| versions.iter().map(version).collect()),
            hints,
        }
    }

    /// This node's copy of a key, for operators.
    pub(crate) async fn held(&self, path: KeyPath) -> Result<Held, Refusal> {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let set = layout.replica_set(&path);
        let here = set.indices().find(|replica| set.is_here(*replica));
        let here = here.ok_or(Refusal::NoReplica)?;
        let place = Place::new(set.vnode_at(here), path);
        let is_new = here.0 >= set.n();
        let is_incomplete = self.replica.vnodes.is_incomplete(place.vnode)
            || self.replica.quarantine.has(&place)
            || is_new && !self.transfer.has_received(&layout, place.vnode);
        let now_ms = self.runtime.shared_ms();
        let Some(record) = self.replica.inspect(&place).await else {
            return Ok(Held { is_incomplete: true, versions: Vec::new(), leaf_hash: 0 });
        };
        let held = |version: &Version| HeldVersion {
            dot: version.dot(),
            is_deleted: version.head().is_deletion() || version.head().has_expired(now_ms),
            value_bytes: version.value().map_or(0, |value| value.body.len() as u64),
            stamp: version.stamp(),
        };
        let shape = self.layout.shape();
        let leaf = place.leaf(shape);
        Ok(Held {
            is_incomplete,
            versions: record.versions().iter().map(held).collect(),
            leaf_hash: self.replica.trees.with(place.vnode, shape, |tree| tree.leaf(leaf)),
        })
    }

    /// How far this node's replicas agree with others', and which hints it keeps.
    pub(crate) fn repair_view(&self) -> Result<RepairView, OperationError> {
        let layout = self.layout.serving()?;
        Ok(RepairView {
            debt_seconds: self.repair.proofs.debt(&layout).as_secs_f64(),
            hints: self.replica.hints.hints_view(),
            pairs: self.repair.proofs.pairs(&layout),
            nodes: Vec::new(),
        })
    }

    /// Starts a comparison of all vnodes that this node shares with others. With `accept_loss`, every live node also
    /// discards its damaged records and hints; returns their number.
    pub(crate) async fn begin_repair(
        self: &Arc<Self>,
        accept_loss: bool,
    ) -> Result<u64, OperationError> {
        let layout = self.layout.serving()?;
        self.runtime.due.compare(None);
        if !accept_loss {
            return Ok(0);
        }
        let awaited = self.overview.awaited_by_damaged_keys(&layout).await;
        if !awaited.is_empty() {
            let names: Vec<&str> = awaited.iter().map(NodeId::as_str).collect();
            return Err(OperationError::NotReady(format!(
                "nothing was given up, because a node that is down may have good copies of the damaged keys: start {}. \
                 If a node is gone for good, replace it first, as `starling cluster status` says",
                names.join(" and ")
            )));
        }
        let failed =
            |error: String| OperationError::Internal { message: error, maybe_applied: true };
        let unfinished = |node: &NodeId, why: String| {
            failed(format!(
                "{node} has not given up all damaged keys ({why}); try again once all nodes are up"
            ))
        };
        let own = self.accept_loss().await;
        let mut released = own.map_err(|why| unfinished(&layout.this().id, why.to_string()))?;
        let deadline = Instant::now() + ACCEPT_TIMEOUT;
        let asked = layout.others().filter(|peer| peer.is_up());
        let ask = async |peer: &Arc<Peer>| {
            let called = self.peers.call(&layout.stamp, peer, Request::AcceptLoss, deadline, None);
            called.await.map_err(|failure| unfinished(&peer.id, failure.to_string()))
        };
        for answer in join_all(asked.map(ask)).await {
            if let Answer::Released(more) = answer? {
                released += more;
            }
        }
        // Pull all keys from other sites again, since those sites may still have the lost records. Then refound the
        // exact buckets that have lost their majority. Both steps come last, because they change the cluster state.
        self.cluster.topology.copy_again(None).await.map_err(|error| failed(error.to_string()))?;
        Ok(released + self.buckets.founder.accept_loss().await)
    }

    /// Gives up the damaged records and hints of this node, and returns how many there were.
    pub(crate) async fn accept_loss(&self) -> Result<u64, Refusal> {
        Ok(self.transfer.refill.accept_loss().await? + self.hint_store.drop_damaged().await?)
    }

    /// The ring for replication factor `n`; with `next`, the ring after the running transition. `None` if there is no
    /// such table.
    pub(crate) fn ring_view(
        &self,
        n: Option<u8>,
        next: bool,
    ) -> Result<Option<RingView>, OperationError> {
        let layout = self.layout.serving()?;
        let state = &layout.state;
        let factor = n.map_or(Ok(state.replication_factor), ReplicationFactor::new).ok();
        let table = match &state.transition {
            _ if !next => factor.and_then(|factor| state.table(factor)),
            Some(transition) => factor.and_then(|factor| transition.table(factor)),
            None => None,
        };
        let view = |table: &Table| RingView {
            layout_version: state.layout_version.get() + u64::from(next),
            partitions: state
                .partitions
                .iter()
                .map(|partition| {
                    let (start, end) = state.partitions.range_of(partition);
                    PartitionView {
                        id: partition.get(),
                        start: start.to_string(),
                        end: end.to_string(),
                        replicas: table.replicas(partition).cloned().collect(),
                    }
                })
                .collect(),
        };
        Ok(table.map(view))
    }

    /// Why this node's view of its peers is not reliable yet. Peers count as up until there has been time to hear from
    /// them.
    pub(crate) fn why_unsure(&self) -> Option<String> {
        let layout = self.layout.get()?;
        if self.access.is_founding() {
            return Some("The cluster has just formed, and is being set up.".into());
        }
        let unheard = self.unheard(&layout);
        (!unheard.is_empty()).then(|| format!("It has yet to hear from {}.", unheard.join(", ")))
    }

    /// The nodes that count as up only because this node has no news of them yet. Excludes joining nodes, which hold no
    /// data.
    fn unheard<'a>(&self, layout: &'a Layout) -> Vec<&'a str> {
        let members = layout.others().filter(|peer| layout.state.node(&peer.id).is_some());
        let unheard = members
            .filter(|peer| {
                peer.is_up() && self.peers.membership.announcement_of(&peer.id).is_none()
            })
            .map(|peer| peer.id.as_str());
        unheard.collect()
    }

    /// Whether clients should be sent here.
    pub(crate) fn readiness_view(&self) -> Readiness {
        let phase = self.runtime.phase.borrow();
        if *phase == Phase::Serving
            && let Some(why) = self.disk.failure()
        {
            return Readiness::NotReady(why);
        }
        let why = match &*phase {
            Phase::Serving if self.first_state.is_merging.load(Ordering::Relaxed) => {
                "the folders of the new cluster are being merged; `starling cluster status` shows how far".into()
            }
            Phase::Serving if self.access.is_founding() => {
                "the cluster has just formed and is being set up; retry in a moment".into()
            }
            Phase::Serving => {
                let layout = self.layout.get().expect("a serving node has a layout");
                if self.peers.is_alone_for_its_release(&layout) {
                    return Readiness::NotReady(
                        "most nodes run releases that can't work with this one; see docs/upgrades.md"
                            .into(),
                    );
                }
                match &self.unheard(&layout)[..] {
                    [] if self.overview.reaches_no_quorum(&layout) => {
                        "this node reaches no quorum: it is cut off, or most other nodes are down"
                            .into()
                    }
                    [] => return Readiness::Ready,
                    unheard => format!("waiting to hear from {}", unheard.join(", ")),
                }
            }
            Phase::Starting(why) | Phase::Refusing(why) => why.clone(),
            Phase::Stopping => "the node is stopping".into(),
        };
        Readiness::NotReady(why)
    }
}

fn version(held: &HeldVersion) -> ExplainVersion {
    ExplainVersion {
        version: held.dot.to_string(),
        deleted: held.is_deleted,
        bytes: held.value_bytes,
        modified: dates::short_rfc3339(held.stamp.wall_ms()),
    }
}
