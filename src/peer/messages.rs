//! The messages between nodes. Each is a version byte and a body encoded with postcard. Tagged fields follow
//! the body. A receiver skips the tags that it does not know.
//!
//! Every request names its sender, the sender's data directory and its cluster state (rule 1 of correctness, section
//! 7). A receiver rejects an unknown version and reports its own newest version. The request then had no effect, so the
//! sender can encode it again and retry.
//!
//! Version 16 is the format of release 0.6.0, byte for byte. So the types here never change, except that variants are
//! appended to enums. [`Versioned`] tells which messages need version 17.

mod answer;
mod asker;
mod bundle;
mod census;
mod changes;
mod encoding;
mod exact;
mod fixed;
mod forwarded;
mod health;
mod holdings;
mod index;
mod kinds;
mod list;
mod refusal;
mod starts;
mod status;
mod upgrade;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::PeerAddress;
use starling_protocol::causality::Context;
use starling_protocol::changes::Witness;
use starling_protocol::cluster::formation::Offer;
use starling_protocol::cluster::register::{Ask, Ballot};
use starling_protocol::cluster::{Change, ClusterState, Joiner, StateDelta, StateStamp};
use starling_protocol::merkle::{LeafIndex, LeafPart};
use starling_types::{
    BootNumber, Bucket, DataIncarnation, KeyPath, KeyRange, NodeId, PurgeNumber, ReplicationFactor,
    RequestId, VnodeId,
};

pub use answer::{
    Answer, DigestPage, Held, HeldVersion, KeysAnswer, KeysOfVnode, PurgeAnswer, SameRoot,
    WriteFailure,
};
pub use asker::{Asker, only_joins};
pub use bundle::{Bundle, KeyAnswer, KeyAsk, KeyReply, KeyRequest};
pub use census::{BucketCensus, BucketCount};
pub use changes::{ChangesAnswer, ChangesAsk};
pub use encoding::{
    Aside, Unsayable, Versioned, decode, decode_reply, decode_request, decode_with, encode,
    encode_reply, encode_request, encode_with,
};
pub use exact::{
    CopyCursor, ExactAnswer, ExactAsk, ExactPage, ExactQuery, ExactRequest, ExactTrouble, HeldRows,
    MemberReport, QueriedKeys, Relayed,
};
pub use forwarded::{ForwardedOutcome, ForwardedWrite, ProbedHeads};
pub use health::{DiskRoom, HealthAnswer, HealthAsk, HealthNotice, Resource, Symptom};
pub use holdings::Holdings;
pub use index::{BuildReport, IndexAnswer, IndexAsk, IndexPageEnd, IndexRange};
pub use list::ListAsk;
pub use refusal::Refusal;
pub use starts::{
    Greeting, GreetingAnswer, LastDeletion, Mark, Newcomer, Opinion, PurgeNumbers, StartReport,
    VnodeDetails, lacks_unnoticed,
};
pub use status::{Comparison, KeptHints, Requests, StartStage, Status, StopStage, Task, VnodeSet};
pub use upgrade::{Abilities, UpgradeAsk};

/// A request with the fields common to all requests.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Envelope {
    pub from: NodeId,
    /// The sender's data directory.
    #[serde(with = "fixed")]
    pub incarnation: DataIncarnation,
    /// The data directory that the request is for, in case a different node now listens on the address. `None` if the
    /// sender does not know the directory yet.
    #[serde(with = "fixed")]
    pub to: Option<DataIncarnation>,
    /// The sender's cluster state; `None` before there is one.
    #[serde(with = "fixed")]
    pub stamp: Option<StateStamp>,
    /// How long the sender still waits, in milliseconds.
    pub timeout_ms: u32,
    /// The client's request, for logs.
    pub request_id: Option<RequestId>,
    pub request: Request,
}

/// A borrowed [`Envelope`], for encoding.
#[derive(Debug, Serialize)]
pub struct EnvelopeRef<'a> {
    pub from: &'a NodeId,
    /// The sender's data directory.
    #[serde(with = "fixed")]
    pub incarnation: DataIncarnation,
    /// The data directory that the request is for.
    #[serde(with = "fixed")]
    pub to: Option<DataIncarnation>,
    /// The sender's cluster state.
    #[serde(with = "fixed")]
    pub stamp: Option<StateStamp>,
    /// How long the sender still waits, in milliseconds.
    pub timeout_ms: u32,
    /// The client's request, for logs.
    pub request_id: &'a Option<RequestId>,
    pub request: &'a Request,
}

/// The content of a variant that no node sends. Postcard numbers variants by position, so the variant keeps its place
/// while version 16 is spoken. It has no value, so decoding it fails.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Retired {}

/// A request from one node to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Reads the hints that the receiver keeps for a key, as a record or a part of it.
    ReadHints {
        path: KeyPath,
        table: ReplicationFactor,
        part: Part,
        /// Always true. Kept because the fields of a message never change.
        hinted: bool,
    },
    /// Merges a record into the receiver's replica.
    Merge {
        path: KeyPath,
        table: ReplicationFactor,
        record: Carried,
        /// Always false. Kept because the fields of a message never change.
        answers: bool,
    },
    /// Stores a hint for an unreachable replica.
    Hint {
        /// The replica that the hint is for.
        target: NodeId,
        path: KeyPath,
        record: Carried,
    },
    Retired3(Retired),
    /// Describes the receiver's copy of a key, for diagnostics.
    Inspect {
        path: KeyPath,
    },
    /// Reads a page of a vnode's records, for a replica that may lack some.
    Page {
        vnode: VnodeId,
        /// Resume after this key.
        after: Option<KeyPath>,
        /// At most this many bytes, but at least one record.
        max_bytes: u32,
        /// If set, returns only the keys (including husks) that will have this replication factor after the transition.
        to: Option<ReplicationFactor>,
    },
    /// Reads a page of a vnode's record digests in leaf order, for a replica that is receiving the vnode.
    Digests {
        vnode: VnodeId,
        /// Returns only the keys that will have this replication factor after the transition.
        to: ReplicationFactor,
        /// Resume after this key.
        after: Option<KeyPath>,
        /// The hash tree root of the requester's vnode, if known. If the responder has the same root, it returns an
        /// empty page.
        root: Option<u64>,
    },
    /// Reads a page of a vnode's husks, for a replica that is receiving the vnode.
    Husks {
        vnode: VnodeId,
        /// Returns only the keys that will have this replication factor after the transition.
        to: ReplicationFactor,
        /// Resume after this key.
        after: Option<KeyPath>,
    },
    /// Reads the given records of a vnode, as many as fit into a response.
    Fetch {
        vnode: VnodeId,
        paths: Vec<KeyPath>,
    },
    /// Asks which of the given records are missing or different in the receiver's vnode.
    Lacks {
        vnode: VnodeId,
        /// Keys with the digests of the sender's records.
        entries: Vec<(KeyPath, u64)>,
    },
    /// Compares hash tree roots, for a node that receives or hands over these vnodes. Vnodes with equal roots need no
    /// exchange.
    SameRoots(Vec<(VnodeId, u64)>),
    /// Reads a key's record, even if the receiver's vnode is incomplete. Sent by a replica whose own copy is damaged.
    Take {
        path: KeyPath,
        table: ReplicationFactor,
    },
    /// Tells the receiver to adopt the sender's purge number for a vnode. The sender rejects records that the receiver
    /// has read under a lower number, and can fetch them again afterwards.
    Adopt {
        vnode: VnodeId,
        purge: PurgeNumber,
    },
    /// Asks which shared vnodes differ. Carries their roots, 8 bytes each, ordered by table and partition.
    Roots(Bytes),
    /// Asks which hash tree branches of these vnodes differ from the sender's.
    Branches(Vec<(VnodeId, Bytes)>),
    /// Asks which leaves of these branches differ.
    Leaves(Vec<(VnodeId, u32, Bytes)>),
    /// Asks which keys in these leaves have to be exchanged.
    Keys(Vec<KeysOfVnode>),
    /// Merges records into several of the receiver's vnodes.
    Deliver(Vec<(VnodeId, Vec<(KeyPath, Carried)>)>),
    /// Merges records into one of the receiver's vnodes.
    Push {
        vnode: VnodeId,
        records: Vec<(KeyPath, Carried)>,
    },
    /// One step of purging.
    Purge {
        vnode: VnodeId,
        order: PurgeOrder,
    },
    /// Accepts the loss of keys that have no intact copy, and ends their quarantine.
    AcceptLoss,
    /// Asks for the receiver's cluster state.
    State,
    /// Tells the receiver to adopt this state, if it is newer than its own.
    Learn(Box<ClusterState>),
    /// Asks for a vote on the state of the next epoch.
    Vote(Box<Ask>),
    /// Asks for the receiver's progress on the work that the current cluster state requires.
    Progress,
    /// The sender wants to join the cluster.
    Join(Box<Candidate>),
    /// Asks a node that is waiting to join a cluster to describe itself.
    Describe,
    /// Starts a transition.
    Apply(Box<Change>),
    /// Tells the receiver to use this state after a forced recovery, once all survivors have stored it.
    Recover(Box<Recovery>),
    /// The sender's offer to form a new cluster. The receiver responds with its own offer.
    Found(Box<Offer>),
    /// Asks which process responds at an address.
    Hello(Hello),
    /// Tells the receiver to persist a decided state now, so that adopting it later is instant.
    Keep(Box<ClusterState>),
    /// Prepares to raise the cluster's feature level.
    Upgrade(UpgradeAsk),
    Retired33(Retired),
    Retired34(Retired),
    /// Lists a bucket's records.
    List(Box<ListAsk>),
    /// Asks whether the receiver still stores data of a bucket.
    Holdings {
        bucket: Bucket,
    },
    Retired37(Retired),
    /// Asks for the receiver's status, for display.
    Status,
    /// Announces the sender's current boot. Sent after startup, and on first contact with a peer.
    Greet(Box<Greeting>),
    /// Asks for the purge numbers of the receiver's vnodes.
    PurgeNumbers,
    /// The sender, at this address, looks for nodes to form a cluster with.
    Survey(PeerAddress),
    /// Reads or waits for the changes of a bucket or a key.
    Changes(Box<ChangesAsk>),
    Retired43(Retired),
    /// A request about an exact bucket.
    Exact(Box<ExactRequest>),
    /// Asks whether the receiver's disk still has all writes up to the given boot and disk position.
    Witness(Witness),
    /// Asks whether the receiver has removed the bucket that is being dropped.
    Dropped,
    Retired47(Retired),
    /// A request about indexes.
    Index(Box<IndexAsk>),
    /// Asks for the sizes of these buckets in these vnodes.
    Sizes(Vec<Bucket>, Vec<VnodeId>),
    /// Asks for the progress of the pulls from other sites.
    PullNotes,
    /// Like [`Request::PullNotes`], and also asks for the notes of the links.
    AllNotes,
    /// Reads, merges and forwarded writes of keys.
    Bundle(Bundle),
    /// Takes the place of [`Request::Vote`] with [`Ask::Accept`].
    AcceptDelta(Box<(Ballot, StateDelta)>),
    /// Takes the place of [`Request::Keep`]. Refused as [`Refusal::Unlearnt`] if the receiver lacks the delta's base.
    KeepDelta(Box<StateDelta>),
    /// Takes the place of [`Request::Learn`] in the same way.
    LearnDelta(Box<StateDelta>),
    /// Takes the place of [`Request::State`] for a sender that has this state.
    StateAfter(Box<StateStamp>),
    /// Takes the place of [`Request::Join`] for a sender that has this state.
    Announce(Box<(Candidate, StateStamp)>),
    /// Asks for the nodes that have told the receiver that they want to join.
    Candidates,
    /// Like [`Request::Found`], and also asks for the other founders' offers.
    FoundWithAll(Box<Offer>),
    /// Asks which buckets without properties have records, from this key of the receiver's store on.
    UsedNames(Bytes),
    /// Asks which parts of these parts of leaves differ from the sender's, within a range of encoded paths.
    Parts(Vec<(VnodeId, LeafPart, Bytes)>, KeyRange),
    /// Like [`Request::Keys`], within a range of encoded paths. If parts of a leaf are named, the leaf's other keys are left
    /// out.
    KeysOfParts(Vec<(KeysOfVnode, Vec<LeafPart>)>, KeyRange),
    /// Like [`Request::Digests`] within one table, but leaves out the leaves that the sender has too.
    DigestsOfOtherLeaves {
        vnode: VnodeId,
        /// Resume after this key.
        after: Option<KeyPath>,
        /// The sender's leaves that have keys.
        leaves: Vec<(LeafIndex, u64)>,
    },
    /// Like [`Request::Page`] for the repair of a vnode, but leaves out the records that the sender has too.
    PageOfOtherRecords {
        vnode: VnodeId,
        /// Resume after this key.
        after: Option<KeyPath>,
        /// The last key to look at; `None` for no bound.
        up_to: Option<KeyPath>,
        max_bytes: u32,
        /// The hashes of the sender's records in that range, 8 bytes each.
        known: Bytes,
    },
    /// A request about the health of the sender or the receiver.
    Health(HealthAsk),
    /// Counts each bucket's keys and expired bytes in these vnodes.
    Census(Vec<VnodeId>),
}

impl Request {
    /// Whether the request may have a forwarded write, which must not be sent twice.
    pub fn may_forward(&self) -> bool {
        matches!(self, Self::Bundle(bundle) if bundle.forwarded().next().is_some())
    }
}

/// A node that wants to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The node's entry for the cluster state.
    pub joiner: Joiner,
    /// The node's address for clients.
    pub http: String,
    /// The release that the node runs.
    pub software: String,
    /// Whether the node has no records.
    pub is_empty: bool,
}

/// The state with which a cluster resumes after losing a majority of its voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    pub state: ClusterState,
    /// The nodes that must all persist the state before any of them serves.
    pub survivors: Vec<NodeId>,
}

/// A node's progress on the work that the current cluster state requires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The bulk copy of all incoming vnodes is complete.
    pub has_bulk: bool,
    /// Each incoming vnode was compared with every old replica that is not dead.
    pub has_passed: bool,
    /// The node has dropped every vnode in which it no longer has a role.
    pub has_dropped: bool,
    /// The node still stores hints.
    pub has_hints: bool,
    /// The number of vnodes to receive.
    pub vnodes_total: u32,
    /// The number of vnodes received.
    pub vnodes_done: u32,
    /// Bytes received.
    pub bytes: u64,
    /// The current transfer rate.
    pub bytes_per_second: u64,
    /// The peers that the node is waiting for, and any failures.
    pub waiting_for: Vec<String>,
}

/// A record in transit, in its stored encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    pub record: Bytes,
    /// The vnode's purge number when the record was read. A receiver uses it to reject records that predate a purge. A
    /// merged record has the lowest number of its inputs.
    pub purge: PurgeNumber,
}

/// A key whose record is to be purged, and the digest of exactly that record.
pub type PurgeKey = (KeyPath, u64);

/// One step of purging (correctness, section 6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeOrder {
    /// Confirm that exactly these tombstone-only records have been stored for long enough, and that none is being sent.
    Confirm(Vec<PurgeKey>),
    /// Replace these records by husks, if they are unchanged.
    Strip(Vec<PurgeKey>),
    /// Confirm that each key has exactly this husk, or no record.
    Check(Vec<PurgeKey>),
    /// Promise to adopt this purge number.
    Promise(PurgeNumber),
    /// Adopt this purge number.
    Enter(PurgeNumber),
    /// Adopt this purge number, and confirm that you keep no hint for this partition.
    NoHints(PurgeNumber),
    /// Delete these husks, if they are unchanged. Sent once all replicas have adopted this purge number and confirmed
    /// the husks.
    Delete(PurgeNumber, Vec<PurgeKey>),
    /// Confirm that each key's record has one of the two digests given for it. Used for another site's purge.
    Holds(Vec<(KeyPath, [u64; 2])>),
    /// Confirm that the values of each record expired long enough ago, and that the replica has no other write of the
    /// key.
    ConfirmExpired {
        keys: Vec<ExpiredKey>,
        /// The sender's disk runs full, so the short grace period applies where it may.
        is_urgent: bool,
    },
    /// Free the expired values of these records, if they are unchanged.
    FreeExpired(Vec<PurgeKey>),
}

/// A record whose values have all expired by the sender's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiredKey {
    pub path: KeyPath,
    pub digest: u64,
    pub context: Context,
    /// When its last value expires, in ms since 1970.
    pub expiry_ms: u64,
}

/// The part of a record to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// The whole record.
    Record,
    /// Everything except the bodies of the values.
    Outline,
    /// Everything except the values.
    Heads,
    /// Only the digest.
    Digest,
}

/// Announces a node's current boot to a peer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// How many times a node has booted from this data directory.
    pub boot: BootNumber,
    /// A random number that tells apart two boots with the same number, as after a rollback of the directory.
    pub nonce: u64,
    /// The most recent earlier boots that the data directory has recorded, newest first.
    pub history: Vec<PastBoot>,
    /// The node's address for clients.
    pub http: String,
    /// The release that the node runs.
    pub software: String,
}

impl Hello {
    /// The boot that this message announces.
    pub const fn start(&self) -> PastBoot {
        PastBoot { number: self.boot, nonce: self.nonce }
    }
}

/// Identifies one boot of a node from its data directory. Ordered by number, then by nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PastBoot {
    pub number: BootNumber,
    /// The random number drawn at that boot.
    pub nonce: u64,
}

/// Some of a vnode's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    /// Keys and records in their stored form, in the order of the keys.
    pub records: Vec<(KeyPath, Bytes)>,
    /// The purge number under which the records were read.
    pub purge: PurgeNumber,
    /// The key to resume after. `None` at the end of the vnode.
    pub next: Option<KeyPath>,
}

impl Page {
    /// Returns the records, each with the page's purge number, and the key to resume after.
    pub fn carried(self) -> (Vec<(KeyPath, Carried)>, Option<KeyPath>) {
        let Self { records, purge, next } = self;
        let carry = |(path, record)| (path, Carried { record, purge });
        (records.into_iter().map(carry).collect(), next)
    }
}

/// The response to a [`Hello`]: the receiver's identity, and its prior knowledge of the sender.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HelloAnswer {
    /// The sender's previous boot, as last seen by the receiver.
    pub known: Option<PastBoot>,
    /// Always false. Kept because the fields of a message never change.
    pub is_rolled_back: bool,
    /// The receiver's own greeting.
    pub hello: Hello,
    pub node: NodeId,
    pub incarnation: DataIncarnation,
    pub stamp: Option<StateStamp>,
    /// The sender's data directory according to the receiver's cluster state.
    pub listed: Option<DataIncarnation>,
}

/// A one-way message of the failure detector. It also identifies the sender's cluster state, so that a node with an
/// older state can fetch the newer one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gossip {
    /// The sender's state.
    pub stamp: StateStamp,
    /// Where the sender is reached.
    pub address: String,
    /// The detector's own bytes.
    pub data: Bytes,
}

/// The response to a request, or its refusal.
pub type Reply = Result<Answer, Refusal>;

#[cfg(test)]
mod tests;
