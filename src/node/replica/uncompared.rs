//! After a restart that may have followed a crash, tracks the vnodes that have not yet been compared with their other
//! replicas (correctness, section 11, rule 5).
//!
//! The directory may be a snapshot that lacks the writes of the last second before the crash, and no peer can detect
//! that. So before such a vnode serves a read, it fetches the key from the uncompared replicas. It relies on its own
//! record only if they don't respond.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};

use crate::layout::{Layout, Peer, Place};
use crate::replica::Replica;
use crate::runtime::watched::Watched;
use starling_storage::BoxFuture;
use starling_types::{NodeId, VnodeId};

/// How long a read waits for other replicas.
const FETCH_TIMEOUT: Duration = Duration::from_millis(500);

/// List requests can't fetch single keys as reads do, so they wait for the comparisons instead. They do so only for
/// this long after startup.
const LISTS_WAIT_FOR: Duration = Duration::from_secs(5);

/// Fetches a key from other replicas, and merges their records.
pub(crate) trait FetchKey: Send + Sync {
    fn fetch_key(
        self: Arc<Self>,
        place: Place,
        from: Vec<Arc<Peer>>,
        deadline: Instant,
    ) -> BoxFuture<'static, ()>;
}

pub(crate) struct Uncompared {
    /// Lets reads skip the lock once all vnodes are compared.
    is_any: AtomicBool,
    /// The replicas that each vnode has yet to be compared with.
    left: Watched<BTreeMap<VnodeId, Vec<NodeId>>>,
    since: OnceLock<Instant>,
    /// Weak, because the fetcher refers back to the replica.
    fetcher: OnceLock<Weak<dyn FetchKey>>,
}

impl Default for Uncompared {
    fn default() -> Self {
        let since = OnceLock::new();
        let fetcher = OnceLock::new();
        Self { is_any: AtomicBool::new(false), left: Watched::new(BTreeMap::new()), since, fetcher }
    }
}

impl Uncompared {
    /// Counts all shared vnodes as uncompared. To be called once, before the node serves.
    pub(crate) fn begin(&self, layout: &Layout, fetcher: Weak<dyn FetchKey>) {
        drop(self.fetcher.set(fetcher));
        self.since.get_or_init(Instant::now);
        self.left.change(|left| {
            for peer in layout.others() {
                for vnode in layout.shared_vnodes(&peer.id) {
                    left.entry(vnode).or_default().push(peer.id.clone());
                }
            }
            self.is_any.store(!left.is_empty(), Ordering::Relaxed);
            false
        });
    }

    /// Whether any vnode is uncompared.
    pub(crate) fn is_any(&self) -> bool {
        self.is_any.load(Ordering::Relaxed)
    }

    /// Records that a comparison of these vnodes with `node` has finished since startup.
    pub(crate) fn compared(&self, node: &NodeId, vnodes: &[VnodeId]) {
        if !self.is_any() {
            return;
        }
        self.left.change(|left| {
            for vnode in vnodes {
                let Some(nodes) = left.get_mut(vnode) else { continue };
                nodes.retain(|other| other != node);
                if nodes.is_empty() {
                    left.remove(vnode);
                }
            }
            self.is_any.store(!left.is_empty(), Ordering::Relaxed);
            true
        });
    }
}

/// The replicas that are up, and that a vnode has yet to be compared with.
fn open_peers(
    left: &BTreeMap<VnodeId, Vec<NodeId>>,
    layout: &Layout,
    vnode: VnodeId,
) -> Vec<Arc<Peer>> {
    let Some(nodes) = left.get(&vnode) else { return Vec::new() };
    let mut holders = layout.present_holders(vnode);
    holders.retain(|peer| peer.is_up() && nodes.contains(&peer.id));
    holders
}

impl Replica {
    fn uncompared_peers(&self, vnode: VnodeId) -> Vec<Arc<Peer>> {
        if !self.uncompared.is_any() {
            return Vec::new();
        }
        let layout = self.layout.get().expect("vnodes are uncompared only in a layout");
        open_peers(&self.uncompared.left.borrow(), &layout, vnode)
    }

    /// Whether a read of this vnode has to ask other replicas first.
    pub(super) fn is_uncompared(&self, vnode: VnodeId) -> bool {
        !self.uncompared_peers(vnode).is_empty()
    }

    /// Fetches and merges a key from the uncompared replicas that respond in time.
    pub(super) async fn fetch_if_uncompared(&self, place: &Place) {
        let from = self.uncompared_peers(place.vnode);
        if from.is_empty() {
            return;
        }
        let Some(fetcher) = self.uncompared.fetcher.get().and_then(Weak::upgrade) else { return };
        let deadline = Instant::now() + FETCH_TIMEOUT;
        // Spawn a task, so that cancelling the read does not interrupt a merge.
        let fetching = self.runtime.tasks.spawn(fetcher.fetch_key(place.clone(), from, deadline));
        drop(Box::pin(timeout_at(deadline, fetching)).await);
    }

    /// Makes a list or query wait briefly for the first comparisons of its vnodes.
    pub(super) async fn wait_if_uncompared(&self, layout: &Layout, vnodes: &[VnodeId]) {
        let uncompared = &self.uncompared;
        if uncompared.since.get().is_some_and(|since| since.elapsed() < LISTS_WAIT_FOR) {
            let are_compared =
                |left: &_| vnodes.iter().all(|vnode| open_peers(left, layout, *vnode).is_empty());
            drop(timeout(FETCH_TIMEOUT, uncompared.left.wait_for(are_compared)).await);
        }
    }
}
