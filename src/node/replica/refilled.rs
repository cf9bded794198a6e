//! How far incomplete vnodes have read their other replicas (correctness, section 3, incomplete vnodes). It is
//! stored, so that a restart repeats at most a page.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::disk::directory::DirectoryError;
use crate::layout::{Layout, Peer};
use starling_protocol::cluster::RingVersion;
use starling_storage::schema::MetaKey;
use starling_storage::{Batch, Space, Store, frame};
use starling_types::{DataIncarnation, KeyPath, NodeId, VnodeId};

/// The format of a [`Refilled`].
const FORMAT: u8 = 1;

/// How much of one replica was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadSoFar {
    #[default]
    Nothing,
    UpTo(KeyPath),
    All,
}

/// The progress of one vnode.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Refilled {
    ring: RingVersion,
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
    /// An aborted transition leaves the replicas and their data as they were.
    pub(crate) fn go_on(earlier: Option<Self>, layout: &Layout) -> Self {
        let ring = layout.state.ring_version();
        let replicas = earlier.filter(|it| it.ring == ring).map(|it| it.replicas);
        Self { ring, replicas: replicas.unwrap_or_default() }
    }

    pub(crate) fn of(&self, peer: &Peer) -> ReadSoFar {
        self.replicas.get(&(peer.id.clone(), peer.incarnation)).cloned().unwrap_or_default()
    }

    pub(crate) fn advance(&mut self, peer: &Peer, read: ReadSoFar) {
        self.replicas.insert((peer.id.clone(), peer.incarnation), read);
    }

    /// The batch that stores this progress.
    pub(super) fn batch(&self, vnode: VnodeId) -> Batch {
        let mut batch = Batch::default();
        batch.put(Space::Meta, MetaKey::Refill(vnode), frame::encode(FORMAT, self));
        batch
    }
}
