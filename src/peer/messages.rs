//! The messages between nodes. Each is a version byte, then postcard; from version 12 on, tagged fields
//! follow, and those that a receiver does not know are skipped.
//!
//! Every request names its sender, the sender's data directory and its cluster state (rule 1 of
//! correctness, section 7). A receiver refuses a version that it does not know, and names the newest one
//! that it does: nothing was begun then, and the sender can write the message again.
//!
//! Version 11 is that of release 0.1.0, byte for byte. So no type here ever changes, but that enums get
//! more variants at their ends. [`Versioned`] says which version first had them.

mod answer;
mod asker;
mod census;
mod changes;
mod encoding;
mod exact;
mod fixed;
mod holdings;
mod index;
mod kinds;
mod list;
mod mint;
mod packed;
mod refusal;
mod starts;
mod status;
mod upgrade;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::PeerAddress;
use starling_protocol::changes::Witness;
use starling_protocol::cluster::formation::Offer;
use starling_protocol::cluster::register::Ask;
use starling_protocol::cluster::{Change, ClusterState, Joiner, StateStamp};
use starling_protocol::operation::Mutation;
use starling_types::{
    BootNumber, Bucket, DataIncarnation, KeyPath, Level, NodeId, OperationId, PurgeNumber,
    ReplicationFactor, RequestId, VnodeId,
};

pub use answer::{
    Answer, DigestPage, Held, HeldVersion, KeysAnswer, KeysOfVnode, PurgeAnswer, SameRoot,
    WriteFailure,
};
pub use asker::{Asker, only_joins};
pub use census::BucketCount;
pub use changes::{ChangesAnswer, ChangesAsk};
pub use encoding::{Aside, Unsayable, Versioned, decode, decode_with, encode, encode_with};
pub use exact::{
    CopyCursor, ExactAnswer, ExactAsk, ExactPage, ExactQuery, ExactRequest, ExactTrouble,
    MemberReport, QueriedKeys, Relayed,
};
pub use holdings::Holdings;
pub use index::{BuildReport, IndexAnswer, IndexAsk, IndexPageEnd, IndexRange};
pub use list::ListAsk;
pub use mint::{ExtendedMint, Mint, Minted};
pub use packed::Packed;
pub use refusal::Refusal;
pub use starts::{Greeting, GreetingAnswer, Mark, Newcomer, Opinion, PurgeNumbers, StartReport};
pub use status::{Comparison, KeptHints, Requests, StartStage, Status, Task, VnodeSet};
pub use upgrade::{Abilities, UpgradeAsk};

/// The version that release 0.1.0 speaks, under the name that it had there.
#[doc(hidden)]
pub use starling_types::FIRST_MESSAGE_VERSION as MESSAGE_VERSION;

/// A request with the fields that go along with each.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub from: NodeId,
    /// The sender's data directory.
    #[serde(with = "fixed")]
    pub incarnation: DataIncarnation,
    /// The data directory that the request is for; `None` if the sender does not know it yet. Another node
    /// may have come to listen on the address.
    #[serde(with = "fixed")]
    pub to: Option<DataIncarnation>,
    /// The sender's cluster state; `None` before there is one.
    #[serde(with = "fixed")]
    pub stamp: Option<StateStamp>,
    /// How long the sender still waits, in milliseconds.
    pub timeout_ms: u32,
    /// The client's request, for logs.
    pub request_id: Option<RequestId>,
    /// What the sender wants.
    pub request: Request,
}

/// An [`Envelope`] as it is written.
#[derive(Debug, Serialize)]
pub struct EnvelopeRef<'a> {
    /// The sender.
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
    /// What the sender wants.
    pub request: &'a Request,
}

/// What a node may ask of another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// The record of a key, or less of it.
    Read {
        /// Which key.
        path: KeyPath,
        /// In which table's vnode.
        table: ReplicationFactor,
        /// How much of it.
        part: Part,
        /// Whether to read the hints that the node keeps for this key, not its own replica.
        hinted: bool,
    },
    /// Merge this record into what you have.
    Merge {
        /// Which key.
        path: KeyPath,
        /// In which table's vnode.
        table: ReplicationFactor,
        /// The record.
        record: Carried,
        /// Always false. It keeps its place, because the fields of a message never change.
        answers: bool,
    },
    /// Keep this record for a replica that can't be reached.
    Hint {
        /// The replica that it is for.
        target: NodeId,
        /// Which key.
        path: KeyPath,
        /// The record.
        record: Carried,
    },
    /// Coordinate this write: the sender is no replica of the key.
    Write(Box<ForwardedWrite>),
    /// What do you hold of this key? For people.
    Inspect {
        /// Which key.
        path: KeyPath,
    },
    /// A page of a vnode's records, for a replica that may lack some.
    Page {
        /// Which vnode.
        vnode: VnodeId,
        /// Go on behind this key.
        after: Option<KeyPath>,
        /// At most this many bytes, but at least one record.
        max_bytes: u32,
        /// Only the keys that this table will have; husks among them.
        to: Option<ReplicationFactor>,
    },
    /// A page of the digests of a vnode's records, in the order of its leaves, for a replica that
    /// takes it in.
    Digests {
        /// Which vnode.
        vnode: VnodeId,
        /// Only the keys that this table will have.
        to: ReplicationFactor,
        /// Go on behind this key.
        after: Option<KeyPath>,
        /// The root of the receiving vnode's hash tree, if it is known. A vnode with the same root lists
        /// nothing.
        root: Option<u64>,
    },
    /// A page of the husks of a vnode, for a replica that takes it in.
    Husks {
        /// Which vnode.
        vnode: VnodeId,
        /// Only the keys that this table will have.
        to: ReplicationFactor,
        /// Go on behind this key.
        after: Option<KeyPath>,
    },
    /// These records of a vnode, as many as fit into an answer.
    Fetch {
        /// Which vnode.
        vnode: VnodeId,
        /// Which keys.
        paths: Vec<KeyPath>,
    },
    /// Which of these records does a vnode lack, or hold in another state?
    Lacks {
        /// Which vnode.
        vnode: VnodeId,
        /// Keys with the digests of the sender's records.
        entries: Vec<(KeyPath, u64)>,
    },
    /// Which of these vnodes have this root? Asked by a node that takes them in or releases them: vnodes
    /// with the same root lack nothing.
    SameRoots(Vec<(VnodeId, u64)>),
    /// What do you hold of this key, even if your vnode is incomplete? Asked by a replica whose own copy is
    /// damaged.
    Take {
        /// Which key.
        path: KeyPath,
        /// In which table's vnode.
        table: ReplicationFactor,
    },
    /// Adopt the sender's purge number for this vnode, and read its records again. The sender refuses those
    /// that you sent: they were read under a lower number.
    Adopt {
        /// Which vnode.
        vnode: VnodeId,
        /// The sender's number.
        purge: PurgeNumber,
    },
    /// Which of the vnodes that both of us hold differ? Their roots, 8 bytes each, in the order of
    /// tables and partitions.
    Roots(Bytes),
    /// Which branches of these vnodes differ?
    Branches(Vec<(VnodeId, Bytes)>),
    /// Which leaves of these branches differ?
    Leaves(Vec<(VnodeId, u32, Bytes)>),
    /// What has to be exchanged of the keys in these vnodes' leaves?
    Keys(Vec<KeysOfVnode>),
    /// Merge these vnodes' records into what you have.
    Deliver(Vec<(VnodeId, Vec<(KeyPath, Carried)>)>),
    /// Merge these records of one vnode into what you have.
    Push {
        /// In which vnode.
        vnode: VnodeId,
        /// Keys and records.
        records: Vec<(KeyPath, Carried)>,
    },
    /// One step of purging.
    Purge {
        /// Which vnode.
        vnode: VnodeId,
        /// What is to be done or confirmed.
        order: PurgeOrder,
    },
    /// Release the keys whose only copies are damaged.
    AcceptLoss,
    /// What is your cluster state?
    State,
    /// Adopt this state, if it is newer than yours.
    Learn(Box<ClusterState>),
    /// Vote on the state of the next epoch.
    Vote(Box<Ask>),
    /// How far are you with what the current cluster state asks of you?
    Progress,
    /// The sender wants to join the cluster.
    Join(Box<Candidate>),
    /// Describe yourself, if you want to join a cluster.
    Describe,
    /// Begin this change.
    Apply(Box<Change>),
    /// Go on with this state after a forced recovery, once all survivors have kept it.
    Recover(Box<Recovery>),
    /// A founding node's offer; answered with one's own.
    Found(Box<Offer>),
    /// The sender has started, or greets for the first time.
    Hello(Hello),
    /// This state was decided: write it to disk now, so that adopting it takes no time.
    Keep(Box<ClusterState>),
    /// About raising the cluster's feature level. Since version 12.
    Upgrade(UpgradeAsk),
    /// Mint this write, or have an earlier replica do it. Since version 12.
    Mint(Box<Mint>),
    /// What operations of one batch ask of this node: reads of heads and digests, merges, and forwarded writes. Since
    /// version 12.
    Batch(Vec<Packed<Self>>),
    /// Which records do you have of a bucket? Since version 12.
    List(Box<ListAsk>),
    /// What do you hold of this bucket? Since version 12.
    Holdings {
        /// Which bucket.
        bucket: Bucket,
    },
    /// About the turn of a write that replaces whatever is there. The client's request names the write. Since
    /// version 12.
    Turn {
        /// Which key.
        path: KeyPath,
        /// In which table's vnode.
        table: ReplicationFactor,
        /// The turn is over, though nothing was written. Else the write asks for it, and for what you hold.
        is_over: bool,
    },
    /// How are you? For people. Since version 12.
    Status,
    /// Takes the place of [`Request::Hello`]. Since version 13.
    Greet(Box<Greeting>),
    /// What are the purge numbers of your vnodes? Since version 13.
    PurgeNumbers,
    /// The sender, at this address, looks for nodes to form a cluster with. Since version 13.
    Survey(PeerAddress),
    /// About the changes of a bucket or of a key. Since version 13.
    Changes(Box<ChangesAsk>),
    /// How many keys has each bucket in these vnodes? Since version 13.
    Census(Vec<VnodeId>),
    /// About an exact bucket. Since version 13.
    Exact(Box<ExactRequest>),
    /// Does your disk still have what it had at this moment? Since version 14.
    Witness(Witness),
    /// Have you removed the bucket that is being dropped? Since version 14.
    Dropped,
    /// Takes the place of [`Request::Mint`] in a document bucket, or with a session. Since version 14.
    MintExtended(Box<ExtendedMint>),
    /// About indexes. Since version 14.
    Index(Box<IndexAsk>),
    /// How large are these buckets in these vnodes? Since version 14.
    Sizes(Vec<Bucket>, Vec<VnodeId>),
    /// How far are the pulls from other sites? Since version 14.
    PullNotes,
}

impl Request {
    /// The write that a client has sent to another node.
    pub fn forwarded(&self) -> Option<&ForwardedWrite> {
        match self {
            Self::Write(write) => Some(write),
            Self::Mint(mint) => Some(&mint.write),
            Self::MintExtended(extended) => Some(&extended.mint.write),
            _ => None,
        }
    }
}

/// A node that wants to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// As it is to be listed.
    pub joiner: Joiner,
    /// Where clients reach it.
    pub http: String,
    /// The version it runs.
    pub software: String,
    /// It holds no records.
    pub is_empty: bool,
}

/// A state that a cluster goes on with after a majority of its voters was lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The state.
    pub state: ClusterState,
    /// The nodes that must all have it on disk before any of them serves.
    pub survivors: Vec<NodeId>,
}

/// How far a node is with what the current cluster state asks of it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// It has the bulk of all vnodes that it takes in.
    pub has_bulk: bool,
    /// Each vnode that it takes in was compared with every old replica that is not dead.
    pub has_passed: bool,
    /// It has dropped every vnode in which it no longer has a role.
    pub has_dropped: bool,
    /// It keeps hints.
    pub has_hints: bool,
    /// Vnodes that it takes in.
    pub vnodes_total: u32,
    /// Those that it has taken in.
    pub vnodes_done: u32,
    /// Bytes that it has taken in.
    pub bytes: u64,
    /// The present rate of that, in bytes a second.
    pub bytes_per_second: u64,
    /// The nodes that it waits for, and what has failed.
    pub waiting_for: Vec<String>,
}

/// A record on its way, in its stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// The record.
    pub record: Bytes,
    /// The purge number under which it was read from its store; for a merged record, the lowest of its
    /// parts.
    pub purge: PurgeNumber,
}

/// A key whose record is to be purged, and the digest of exactly that record.
pub type PurgeKey = (KeyPath, u64);

/// One step of purging (correctness, section 6).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeOrder {
    /// Have you held exactly these records, all tombstones, for long enough, and are you sending none of
    /// them?
    Confirm(Vec<PurgeKey>),
    /// Replace these records by husks, if they are unchanged.
    Strip(Vec<PurgeKey>),
    /// Do you hold exactly these husks, or nothing?
    Check(Vec<PurgeKey>),
    /// Promise to adopt this purge number.
    Promise(PurgeNumber),
    /// Adopt this purge number.
    Enter(PurgeNumber),
    /// Adopt this purge number, and confirm that you keep no hint for this partition.
    NoHints(PurgeNumber),
    /// Delete these husks, if they are unchanged: all replicas have adopted this purge number and confirmed
    /// them.
    Delete(PurgeNumber, Vec<PurgeKey>),
    /// Does each key have one of these two digests? Asked for the purge of another site. Since version 14.
    Holds(Vec<(KeyPath, [u64; 2])>),
}

/// How much of a record is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Part {
    /// All of it.
    Record,
    /// All but the bodies of its values.
    Outline,
    /// All but the values.
    Heads,
    /// Its digest.
    Digest,
}

/// A write that another node is to coordinate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ForwardedWrite {
    /// Names the write inside the cluster.
    pub operation: OperationId,
    /// What is to change.
    pub mutation: Mutation,
    /// W.
    pub level: Level,
    /// May fallbacks stand in for replicas?
    pub sloppy: bool,
}

/// Announces a start of a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// Which start of its data directory.
    pub boot: BootNumber,
    /// Drawn at that start: tells one start from another with the same number.
    pub nonce: u64,
    /// The last starts before this one, as the directory knows them, the latest first.
    pub history: Vec<PastBoot>,
    /// Where clients reach it.
    pub http: String,
    /// The version it runs.
    pub software: String,
}

impl Hello {
    /// The start that it announces.
    pub const fn start(&self) -> PastBoot {
        PastBoot { number: self.boot, nonce: self.nonce }
    }
}

/// One start of a data directory. Starts are ordered by number, then by nonce.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PastBoot {
    /// Its number.
    pub number: BootNumber,
    /// The nonce drawn at that start.
    pub nonce: u64,
}

/// Some of a vnode's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Page {
    /// Keys and records in their stored form, in the order of the keys.
    pub records: Vec<(KeyPath, Bytes)>,
    /// The purge number under which they were read.
    pub purge: PurgeNumber,
    /// Go on behind this key; `None`: the vnode ends here.
    pub next: Option<KeyPath>,
}

impl Page {
    /// The records, each with the page's purge number, and the key behind which to go on.
    pub fn carried(self) -> (Vec<(KeyPath, Carried)>, Option<KeyPath>) {
        let Self { records, purge, next } = self;
        let carry = |(path, record)| (path, Carried { record, purge });
        (records.into_iter().map(carry).collect(), next)
    }
}

/// What the receiver of a [`Hello`] knew before, and who it is.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HelloAnswer {
    /// The last start that it had seen of the sender before this one.
    pub known: Option<PastBoot>,
    /// It has seen a start that the sender's directory does not know of: that was rolled back or
    /// copied.
    pub is_rolled_back: bool,
    /// Its own greeting.
    pub hello: Hello,
    /// Its name.
    pub node: NodeId,
    /// Its data directory.
    pub incarnation: DataIncarnation,
    /// Its cluster state.
    pub stamp: Option<StateStamp>,
    /// The data directory that its state lists for the sender.
    pub listed: Option<DataIncarnation>,
}

/// A one-way message of the failure detector. It also tells the sender's cluster state: a node with an
/// older one asks for it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gossip {
    /// The sender's state.
    pub stamp: StateStamp,
    /// Where the sender is reached.
    pub address: String,
    /// The detector's own bytes.
    pub data: Bytes,
}

/// The answer to a request, or its refusal.
pub type Reply = Result<Answer, Refusal>;

#[cfg(test)]
mod tests;
