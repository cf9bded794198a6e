//! The location of a key on this node.

use bytes::Bytes;

use starling_protocol::merkle::{LeafIndex, Shape};
use starling_protocol::ring::token_of_bytes;
use starling_storage::schema::{path_of_record_key, record_key, tree_key_of};
use starling_types::{KeyPath, VnodeId};

/// A key on this node.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub vnode: VnodeId,
    pub path: KeyPath,
    key: Bytes,
}

impl Place {
    pub(crate) fn new(vnode: VnodeId, path: KeyPath) -> Self {
        let key = record_key(vnode, &path);
        Self { vnode, path, key }
    }

    /// The key under which its record is stored and locked.
    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// The path's bytes.
    pub(crate) fn path_bytes(&self) -> &[u8] {
        path_of_record_key(&self.key)
    }

    /// The key's leaf in the vnode's hash tree.
    pub(crate) fn leaf(&self, shape: Shape) -> LeafIndex {
        shape.leaf_of(token_of_bytes(self.path_bytes()))
    }

    /// The key under which the digest of its record is stored.
    pub(crate) fn tree_key(&self, shape: Shape) -> Bytes {
        tree_key_of(self.leaf(shape).0, &self.key)
    }
}
