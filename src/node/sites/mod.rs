//! Shares buckets with other clusters (correctness, section 19).
//!
//! ```text
//! joining     checks a site before it is added to the cluster or to a bucket
//! advice      explains a refused join
//! upkeep      starts this node's pullers, and passes notes on
//! puller      asks for changes, fetches the records that differ, and merges them
//! contact     notes what each response says about the other site
//! records     reads this site's records, and merges those of other sites
//! rejoining   removes the keys that a rollback of this site has brought back
//! losses      makes the pulls start over after this node has lost records
//! healing     replaces damaged records with those of other sites
//! responses   serves the pullers and the purges of other sites
//! yielding    asks whether all sites can read the ranks of yielding writes and touches
//! status      shows the pulls to operators
//! ```

mod advice;
mod contact;
mod healing;
mod joining;
mod losses;
mod puller;
mod records;
mod rejoining;
mod responses;
mod status;
mod upkeep;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use self::status::FetchCounts;
use self::upkeep::SiteUpkeep;
use crate::changes::Changes;
use crate::cluster::{Cluster, Topology};
use crate::coordinator::Coordinator;
use crate::layout::{Layout, Peer};
use crate::links::Links;
use crate::parts::CoreParts;
use crate::peers::calls::CallOptions;
use crate::runtime::instruments::PlantedBug;
use crate::transfer::{Refill, Transfer};
use starling_peer::messages::{Answer, Request, Status};
use starling_types::NodeId;

/// The timeout of a call to this site's own replicas.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);

const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Sharing {
    parts: CoreParts,
    pub links: Arc<Links>,
    coordinator: Arc<Coordinator>,
    changes: Arc<Changes>,
    topology: Arc<Topology>,
    refill: Arc<Refill>,
    fetched: FetchCounts,
    /// This node may have lost pulled records, and the pulls have not started over yet.
    has_unreported_loss: AtomicBool,
}

impl Sharing {
    pub(crate) fn new(
        parts: &CoreParts,
        links: &Arc<Links>,
        coordinator: &Arc<Coordinator>,
        changes: &Arc<Changes>,
        cluster: &Cluster,
        transfer: &Transfer,
    ) -> Self {
        Self {
            parts: parts.clone(),
            links: Arc::clone(links),
            coordinator: Arc::clone(coordinator),
            changes: Arc::clone(changes),
            topology: Arc::clone(&cluster.topology),
            refill: Arc::clone(&transfer.refill),
            fetched: FetchCounts::default(),
            has_unreported_loss: AtomicBool::new(false),
        }
    }

    pub(crate) fn start(self: &Arc<Self>) {
        let runtime = &self.parts.runtime;
        let sharing = Arc::downgrade(self);
        runtime
            .metrics
            .register_samples(move || sharing.upgrade().map(|it| it.samples()).unwrap_or_default());
        runtime.run(SiteUpkeep::new(self));
    }

    /// The epoch and deadline for calls that move records between this site's nodes.
    fn record_terms(&self, layout: &Layout) -> CallOptions {
        let deadline = Instant::now() + self.parts.runtime.time_for_records(LOCAL_TIMEOUT);
        CallOptions { at: layout.stamp, deadline, request_id: None }
    }

    /// The statuses of those of these nodes that serve.
    async fn statuses<'a>(
        &self,
        layout: &Layout,
        peers: impl Iterator<Item = &'a Arc<Peer>>,
    ) -> BTreeMap<&'a NodeId, Box<Status>> {
        let deadline = Instant::now() + STATUS_TIMEOUT;
        let asked: Vec<_> = peers
            .map(|peer| async move {
                match self
                    .parts
                    .peers
                    .call_until_stop(&layout.stamp, peer, Request::Status, deadline)
                    .await
                {
                    Ok(Answer::Status(status)) if status.starting.is_none() => {
                        Some((&peer.id, status))
                    }
                    _ => None,
                }
            })
            .collect();
        join_all(asked).await.into_iter().flatten().collect()
    }

    fn has(&self, bug: PlantedBug) -> bool {
        self.parts.runtime.instruments.has(bug)
    }
}
