//! Why a node can't start.

use std::fmt;

use crate::disk::directory::DirectoryError;
use crate::exact::ExactStoreError;
use crate::transfer::roles::RolesError;
use starling_config::SettingsErrors;
use starling_peer::PeerAddress;
use starling_protocol::cluster::formation::FormationError;
use starling_protocol::cluster::renewal::RenewalError;
use starling_storage::CommitError;
use starling_types::{ClusterId, NodeId};

/// Why a node can't start. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory can't be used.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The settings don't suit the cluster, or the lack of one.
    #[error(transparent)]
    Settings(#[from] SettingsErrors),
    /// A write to the data directory failed.
    #[error("the data directory can't be written: {0}")]
    Write(#[from] CommitError),
    /// This node's Raft memberships for exact buckets could not be read or updated.
    #[error(transparent)]
    Exact(#[from] ExactStoreError),
    /// The data directory belongs to another cluster.
    #[error(
        "the data directory belongs to cluster {mine}, and {node} to cluster {theirs}; keep this directory. If {node} \
         has started on a wrong or empty one, stop {node}, and start this node again. Otherwise set data_dir to this \
         node's directory in that cluster, or to a new one"
    )]
    OtherCluster {
        /// The cluster of this directory.
        mine: ClusterId,
        /// The node that answered.
        node: NodeId,
        /// The responding node's cluster.
        theirs: ClusterId,
    },
    /// The cluster that this node should join runs releases that are too old.
    #[error(
        "can't join through {0}: its cluster is below feature level 5. Finish its upgrade to 0.6.0 first, or start this \
         node with the cluster's release. See docs/upgrades.md"
    )]
    OldCluster(PeerAddress),
    /// The data directory is older than peers have seen. It is marked as behind, and the next start recovers it.
    #[error(
        "{node} has seen more of this node than its data directory holds: it is an older copy. The node starts again, \
         and receives the present data from the others"
    )]
    Behind {
        /// The peer that has seen more.
        node: NodeId,
    },
    /// The data directory still has a bucket that was dropped. The next start removes it.
    #[error(
        "a bucket was dropped after this copy of the data directory was made. The node starts again, and removes the bucket"
    )]
    LacksDrop,
    /// The cluster no longer knows all buckets that were dropped since the directory was copied.
    #[error(
        "more than 1,000 buckets were dropped after this copy of the data directory was made, and it could bring them \
         back. If the other replicas are complete, start the node once with --rebuild. Otherwise keep a copy first"
    )]
    ForgottenDrops,
    /// A dropped bucket could not be removed.
    #[error("a dropped bucket can't be removed from the data directory: {0}")]
    Drop(String),
    /// A copied folder has no part in the new cluster.
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    /// Another process runs on a copy of the data directory. Each would lack the writes that the
    /// other takes.
    #[error(
        "{0}, on the same data directory or a copy of it. Stop one of the two for good. If this is \
         to be another node, give it an id of its own, a new data_dir and --join; it takes the \
         place of {node} with `starling cluster apply --replace {node}=ID`", node = .0.node
    )]
    Duplicate(Duplicate),
    /// The store's log was damaged, and the node's identity was lost with it.
    #[error(
        "the log of the store was damaged or missing, and the data directory's identity was lost with it; keep a \
         copy of the directory, then start with --rebuild, which copies all data from the peers"
    )]
    LostIdentity,
    /// The settings name no node from which the data could be rebuilt.
    #[error(
        "the data directory can't be rebuilt: no other node is named; name the cluster's nodes in \
         initial_nodes or join"
    )]
    NobodyToRebuildFrom,
    /// The stored data could not be made to fit the cluster state.
    #[error("the roles of this node could not be worked out: {0}")]
    Roles(#[from] RolesError),
    /// The node was given its place while it waited for its disk, with its store closed.
    #[error("this node has its place in the cluster again, and opens its store")]
    AppliedWhileParked,
    /// The founding nodes can't agree.
    #[error("the cluster can't form: {0}")]
    Formation(#[from] FormationError),
}

impl StartError {
    /// Whether the node is to be opened and started again at once.
    pub const fn starts_again(&self) -> bool {
        matches!(self, Self::Behind { .. } | Self::LacksDrop | Self::AppliedWhileParked)
    }
}

/// Another process on a copy of this node's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Duplicate {
    pub node: NodeId,
    /// The process's peer address, if known.
    pub peer: Option<PeerAddress>,
    /// The process's client address.
    pub http: String,
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} runs already", self.node)?;
        if let Some(peer) = &self.peer {
            write!(f, ", at {peer}")?;
        }
        write!(f, " (for clients: {})", self.http)
    }
}
