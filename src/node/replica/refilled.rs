//! How far incomplete vnodes have read their other replicas (correctness, section 3, incomplete vnodes). From feature
//! level 4 on it is stored, so that a restart repeats at most a page.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::disk::directory::DirectoryError;
use crate::layout::{Layout, Peer};
use starling_protocol::cluster::StateStamp;
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Space, Store, frame};
use starling_types::{DataIncarnation, KeyPath, LARGE_NODES_SINCE, NodeId, VnodeId};

/// The format of a [`Refilled`].
const FORMAT: u8 = 1;

/// How much of one replica was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadSoFar {
    #[default]
    Nothing,
    UpTo(KeyPath),
    All,
}

/// The progress of one vnode.
#[derive(Clone, Serialize, Deserialize)]
pub struct Refilled {
    /// The cluster state in which the last page was read.
    at: StateStamp,
    /// The layout of that state, unless the node has restarted since.
    #[serde(skip)]
    layout: Option<Arc<Layout>>,
    replicas: BTreeMap<(NodeId, DataIncarnation), ReadSoFar>,
}

impl Refilled {
    pub(super) async fn load(store: &dyn Store) -> Result<BTreeMap<VnodeId, Self>, DirectoryError> {
        let mut all = BTreeMap::new();
        let stored = store.scan_each(Space::Meta, vec![MetaKey::refills()], usize::MAX).await?;
        for (key, value) in stored.iter().flatten() {
            if let Some(MetaKey::Refill(vnode)) = MetaKey::from_bytes(key) {
                all.insert(vnode, frame::decode(value, FORMAT)?);
            }
        }
        Ok(all)
    }

    /// Continues `earlier` in a layout. In another ring, all replicas are read again: they may have received more data.
    pub fn go_on(earlier: Option<Self>, layout: &Arc<Layout>) -> Self {
        let holds = |it: &Self| {
            it.at == layout.stamp || it.layout.as_ref().is_some_and(|it| it.has_ring_of(layout))
        };
        let replicas = earlier.filter(holds).map(|it| it.replicas).unwrap_or_default();
        Self { at: layout.stamp, layout: Some(Arc::clone(layout)), replicas }
    }

    pub fn of(&self, peer: &Peer) -> ReadSoFar {
        self.replicas.get(&(peer.id.clone(), peer.incarnation)).cloned().unwrap_or_default()
    }

    /// Notes a page. `layout` is the present one, and has the ring in which the page was read.
    pub fn advance(&mut self, layout: Arc<Layout>, peer: &Peer, read: ReadSoFar) {
        (self.at, self.layout) = (layout.stamp, Some(layout));
        self.replicas.insert((peer.id.clone(), peer.incarnation), read);
    }

    /// The batch that stores this progress; `None` below feature level 4.
    pub(super) fn batch(&self, vnode: VnodeId) -> Option<Batch> {
        self.layout.as_ref().filter(|it| it.state.features.level() >= LARGE_NODES_SINCE)?;
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Refill(vnode), frame::encode(FORMAT, self));
        Some(batch)
    }
}
