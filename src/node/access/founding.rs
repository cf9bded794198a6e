//! Puts the founders' admin tokens and their `auth` into the state of a cluster that has just formed.
//!
//! Epoch 1 can't have them, because each founder computes it alone. If this step fails, each node adds its own later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Access;
use crate::layout::{Layout, Peer};
use starling_protocol::bearer::AdminToken;
use starling_protocol::cluster::with_admins;
use starling_types::NodeId;

/// How long a new node waits for this step before it reports ready anyway.
const FOUND_WITHIN: Duration = Duration::from_secs(10);

const TRY_EVERY: Duration = Duration::from_millis(50);

impl Access {
    /// Keeps the node from reporting ready until [`Self::complete_founding`] has ended.
    pub(crate) fn begin_founding(&self) {
        self.is_founding.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_founding(&self) -> bool {
        self.is_founding.load(Ordering::Acquire)
    }

    /// Waits until the cluster has left epoch 1. The first voter proposes the next one.
    pub(crate) async fn complete_founding(self: &Arc<Self>) {
        let nodes = self.layout.get().map_or(1, |layout| layout.peers.len()) as u32;
        let attempts = async {
            while let Ok(layout) = self.layout.serving() {
                if layout.state.is_first() && layout.is_first_voter() {
                    self.propose_founding(&layout).await;
                }
                // On a busy machine, a slow start can look like a pause of the process. The node then refuses forwarded
                // writes for a moment. Two conditional writes could then be checked on different replicas, and both
                // succeed. So wait until that moment is over.
                let is_first = self.layout.get().is_some_and(|layout| layout.state.is_first());
                if !is_first && !self.runtime.was_paused() {
                    return;
                }
                sleep(TRY_EVERY).await;
            }
        };
        drop(timeout(FOUND_WITHIN + TRY_EVERY * nodes, attempts).await);
        self.is_founding.store(false, Ordering::Release);
    }

    async fn propose_founding(&self, layout: &Layout) {
        let Some(admins) = self.admins_of_all(layout).await else { return };
        let now_ms = self.runtime.agreed_ms();
        let proposed = self.register.propose(|state| {
            let mut next = state.next();
            next.features.set_guard(self.peers.tightened_guard(layout));
            Ok(with_admins(next, &admins, now_ms))
        });
        if let Err(error) = proposed.await {
            tracing::debug!(%error, "the founders' tokens are not decided yet");
        }
    }

    /// `None` if a node does not respond.
    async fn admins_of_all(&self, layout: &Layout) -> Option<BTreeMap<NodeId, AdminToken>> {
        let ask = async |peer: &Arc<Peer>| {
            let abilities = self.peers.introduce(&peer.address(), peer.incarnation).await?;
            Some((peer.id.clone(), abilities.admin))
        };
        let own = self.runtime.admin.as_ref().map(|file| file.token());
        let mut admins = BTreeMap::from_iter(own.map(|token| (layout.this().id.clone(), token)));
        for response in join_all(layout.others().map(ask)).await {
            let (node, token) = response?;
            admins.extend(token.map(|token| (node, token)));
        }
        Some(admins)
    }
}
