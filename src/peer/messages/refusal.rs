//! The reasons for which a node rejects a peer's request.

use serde::{Deserialize, Serialize};
use starling_types::{NodeId, PurgeNumber};

/// Why a request was refused. The request had no effect, unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// Written in a version that the receiver does not know.
    #[error("it speaks version {0} of the peer protocol")]
    Version(u8),
    /// The bytes are not a valid message.
    #[error("it could not read the message")]
    Malformed,
    /// The sender belongs to another cluster.
    #[error("it belongs to another cluster")]
    OtherCluster,
    /// The receiver is at a later epoch, or the request names none.
    #[error("it is at a later epoch of the cluster state")]
    StaleEpoch,
    /// The receiver is at an earlier epoch, and has to be told the later one first.
    #[error("it has not heard of this epoch of the cluster state")]
    Unlearnt,
    /// The receiver has another state for the same epoch.
    #[error("it has another state for the same epoch")]
    Forked,
    /// The sender's data directory is not the one in the cluster state.
    #[error("it knows this node with another data directory")]
    OtherIncarnation,
    /// The receiver holds no replica of the key.
    #[error("it holds no replica of the key")]
    NoReplica,
    /// The vnode may lack acknowledged data, and does not count towards a read quorum.
    #[error("it may lack acknowledged data and is being repaired")]
    Incomplete,
    /// Every copy of the key that the receiver had is damaged.
    #[error("its copy of the key is damaged, and no other was found yet")]
    Quarantined,
    /// The record may predate a purge. Holds the receiver's purge number.
    #[error("the record was read before the last purge; read it again")]
    StalePurge(PurgeNumber),
    /// The receiver is already synchronizing the two replicas, by hints or by its own comparison, or its trees are not
    /// ready. Of a forwarded write: it would hold up the others in its bundle, and has to be sent alone. A turn is refused
    /// in this way if too many writes of its key go alone. Of a read or a turn in a gathered bundle:
    /// the disk is still reading the record, so ask again. Of a question for the state: the node waits because of an older release.
    #[error("it is busy with these replicas, or with their hash trees")]
    Later,
    /// The receiver has no room for more hints.
    #[error("it has no room for more hints")]
    HintsFull,
    /// The receiver's free disk space is below the minimum.
    #[error("its disk is nearly full")]
    DiskFull,
    /// The deadline passed before the request could run.
    #[error("the deadline had passed")]
    TooLate,
    /// The receiver was asked for this very write before, and may have done it.
    #[error("it was asked for this write before")]
    Repeated,
    /// Not yet, or no longer, serving.
    #[error("it is not serving")]
    NotServing,
    /// The store failed; for a write it may or may not have been applied.
    #[error("its store failed")]
    StoreFailed,
    /// The deadline had passed by the receiver's clock. Holds that clock's time, in ms since 1970.
    #[error("the deadline had passed by its clock")]
    LateByClock(u64),
    /// The bucket rejects writes, because it is being dropped or its key groups are being changed.
    #[error("the bucket is being changed or dropped")]
    Closed,
    /// The certificate does not match the request's sender, or that node may not make this request.
    #[error("the certificate of this node does not allow that")]
    Stranger,
    /// The sender's boot differs from the one that the receiver knows, or its disk position has gone back. Exchanging
    /// greetings shows which of the two happened.
    #[error("it knows another start of this node")]
    OtherStart,
    /// The receiver has stepped aside, so it grants no turn and mints no write.
    #[error("it is much slower than the other nodes, and has stepped aside")]
    Sick(super::HealthNotice),
    /// The cluster enforces tokens, and the connection has proved no credentials. Since version 17.
    #[error(
        "its cluster enforces tokens, so a node needs credentials: the cluster's secret (STARLING_CLUSTER_SECRET), or \
         a certificate (`starling cluster invite`)"
    )]
    Unproven,
    /// The receiver can't take feature level 6 until it has exchanged proofs with these members. Since version 17.
    #[error("some members have not proved their credentials")]
    MembersUnproven(Vec<NodeId>),
}
