//! What nodes answer.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_protocol::causality::{BodyLengths, Dot};
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::formation::Offer;
use starling_protocol::cluster::register::Vote;
use starling_protocol::listing::ListedPage;
use starling_protocol::merkle::LeafIndex;
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_protocol::pull::{PullId, PullNote};
use starling_types::{HlcStamp, KeyPath, PurgeNumber, VnodeId};

use super::{
    Abilities, Candidate, Carried, ExactAnswer, GreetingAnswer, HelloAnswer, Holdings, Minted,
    Newcomer, Packed, Page, Progress, PurgeNumbers, Refusal, Reply, Status,
};

/// What a node answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// To [`Part::Record`](super::Part::Record): the record, `None` if there is none, and the purge number
    /// under which it was read.
    Record(Option<Bytes>, PurgeNumber),
    /// To [`Part::Outline`](super::Part::Outline): the record with empty bodies, and their lengths; `None`
    /// if nothing is stored.
    Outline(Option<(Bytes, BodyLengths)>),
    /// To [`Part::Heads`](super::Part::Heads): an encoded summary; `None` where nothing is stored.
    Heads(Option<Bytes>),
    /// To [`Part::Digest`](super::Part::Digest).
    Digest(u64),
    /// To [`Request::Merge`](super::Request::Merge): merged, as durably as `durability` says. It never holds a
    /// record.
    Merged(Option<Carried>),
    /// To [`Request::Hint`](super::Request::Hint): the hint is stored, as durably as `durability` says.
    Kept,
    /// To [`Request::Take`](super::Request::Take).
    Taken(Option<Carried>),
    /// To [`Request::Roots`](super::Request::Roots), [`Request::Branches`](super::Request::Branches) and
    /// [`Request::Leaves`](super::Request::Leaves): the places that differ, for each list that was sent.
    Differing(Vec<Vec<u32>>),
    /// To [`Request::Keys`](super::Request::Keys): for each vnode in turn.
    Keys(Vec<Result<KeysAnswer, Refusal>>),
    /// To [`Request::Deliver`](super::Request::Deliver): for each vnode in turn, what [`Answer::Pushed`]
    /// holds for one.
    Delivered(Vec<Result<Vec<Option<Carried>>, Refusal>>),
    /// To [`Request::Push`](super::Request::Push): for each record, the merged one, if it differs from the
    /// one sent.
    Pushed(Vec<Option<Carried>>),
    /// To [`Request::Purge`](super::Request::Purge).
    Purge(PurgeAnswer),
    /// To [`Request::AcceptLoss`](super::Request::AcceptLoss): how many keys were released.
    Released(u64),
    /// To [`Request::State`](super::Request::State) and [`Request::Join`](super::Request::Join).
    State(Box<ClusterState>),
    /// To [`Request::Learn`](super::Request::Learn): that state, or a later one, is adopted.
    Learnt,
    /// To [`Request::Vote`](super::Request::Vote).
    Vote(Box<Vote>),
    /// To [`Request::Progress`](super::Request::Progress).
    Progress(Box<Progress>),
    /// To [`Request::Describe`](super::Request::Describe).
    Candidate(Box<Candidate>),
    /// To [`Request::Apply`](super::Request::Apply): begun, or a sentence that says why not.
    Applied(Result<(), String>),
    /// To [`Request::Recover`](super::Request::Recover): kept, or a sentence that says why not.
    Recovering(Result<(), String>),
    /// To [`Request::Digests`](super::Request::Digests).
    Digests(DigestPage),
    /// To [`Request::Fetch`](super::Request::Fetch): the records of the first keys that were asked for; the
    /// others did not fit.
    Fetched {
        /// For each, its record, if there is one.
        records: Vec<Option<Carried>>,
    },
    /// To [`Request::SameRoots`](super::Request::SameRoots), for each vnode in turn; `None` if its root
    /// differs, or may be wrong.
    SameRoots(Vec<Option<SameRoot>>),
    /// To [`Request::Lacks`](super::Request::Lacks).
    Lacks(Vec<KeyPath>),
    /// To [`Request::Write`](super::Request::Write).
    Written(Box<Result<WriteAnswer, WriteFailure>>),
    /// To [`Request::Inspect`](super::Request::Inspect).
    Held(Held),
    /// To [`Request::Page`](super::Request::Page).
    Page(Page),
    /// To [`Request::Found`](super::Request::Found).
    Offer(Box<Offer>),
    /// To [`Request::Hello`](super::Request::Hello).
    Hello(Box<HelloAnswer>),
    /// To [`Request::Upgrade`](super::Request::Upgrade). Since version 12.
    Upgrade(Box<Abilities>),
    /// To [`Request::Mint`](super::Request::Mint). Since version 12.
    Minted(Box<Minted>),
    /// To [`Request::Batch`](super::Request::Batch), for each request in turn. Since version 12.
    Batch(Vec<Packed<Reply>>),
    /// To [`Request::List`](super::Request::List), for the first of the vnodes; the others were not looked at.
    /// Since version 12.
    Listed(Vec<Result<ListedPage, Refusal>>),
    /// To [`Request::Holdings`](super::Request::Holdings); `None`: nothing. Since version 12.
    Holdings(Option<Holdings>),
    /// To [`Request::Turn`](super::Request::Turn): it has come, and this is what [`Answer::Heads`] would hold, or why
    /// that can't be told. `None`: another write has its turn. Since version 12.
    Turn(Option<Result<Option<Bytes>, Refusal>>),
    /// To [`Request::Status`](super::Request::Status). Since version 12.
    Status(Box<Status>),
    /// To [`Request::Greet`](super::Request::Greet). Since version 13.
    Greeted(Box<GreetingAnswer>),
    /// To [`Request::PurgeNumbers`](super::Request::PurgeNumbers). Since version 13.
    PurgeNumbers(Box<PurgeNumbers>),
    /// To [`Request::Survey`](super::Request::Survey). Since version 13.
    Newcomer(Box<Newcomer>),
    /// To [`Request::Changes`](super::Request::Changes). Since version 13.
    Changes(Box<super::ChangesAnswer>),
    /// To [`Request::Census`](super::Request::Census). Since version 13.
    Census(Vec<(starling_types::Bucket, super::BucketCount)>),
    /// To [`Request::Exact`](super::Request::Exact). Since version 13.
    Exact(Box<ExactAnswer>),
    /// To [`Request::Witness`](super::Request::Witness): the witness of the present moment, or `None` if the disk has
    /// gone back. Since version 14.
    Witness(Option<starling_protocol::changes::Witness>),
    /// To [`Request::Dropped`](super::Request::Dropped): the greatest revision that the bucket may have given out, or
    /// `None` if the node has not confirmed. Since version 14.
    Dropped(Option<u64>),
    /// Takes the place of [`Answer::Minted`] if there are incremented numbers, or a session token. Since version 14.
    MintedExtended(Box<Minted>, starling_protocol::document::Counters, Option<String>),
    /// To [`Request::Index`](super::Request::Index). Since version 14.
    Index(Box<super::IndexAnswer>),
    /// To [`Request::Sizes`](super::Request::Sizes): the bytes of each bucket, or `None` if some vnode is not measured. Since version 14.
    Sizes(Vec<Option<u64>>),
    /// To [`Request::PullNotes`](super::Request::PullNotes). Since version 14.
    PullNotes(Vec<(PullId, PullNote)>),
}

/// A node's keys in some leaves of a vnode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeysOfVnode {
    /// Which vnode.
    pub vnode: VnodeId,
    /// Which leaves.
    pub leaves: Vec<LeafIndex>,
    /// Its keys in them, with their digests.
    pub entries: Vec<(KeyPath, u64)>,
}

/// What has to be exchanged of some keys.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeysAnswer {
    /// Send these: they are missing here, or differ.
    pub wanted: Vec<KeyPath>,
    /// Take these: they are missing there, or differ.
    pub records: Vec<(KeyPath, Carried)>,
    /// Not all fitted into the answer: ask again.
    pub has_more: bool,
}

/// What a node has done about a [`PurgeOrder`](super::PurgeOrder).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeAnswer {
    /// For each key in turn, whether it was confirmed or done.
    Keys(Vec<bool>),
    /// Whether it has promised that number; if not, the highest one that it has promised.
    Promised(Result<(), PurgeNumber>),
    /// Whether it was done, or is confirmed.
    Done(bool),
}

/// Some of the digests of a vnode's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DigestPage {
    /// In the order of the vnode's leaves, and of the keys in them.
    pub entries: Vec<(KeyPath, u64)>,
    /// Go on behind this key; `None`: the vnode ends here.
    pub next: Option<KeyPath>,
    /// The purge number under which they were read.
    pub purge: PurgeNumber,
    /// The highest purge number that was promised.
    pub promised: PurgeNumber,
}

/// A replica's answer about a vnode that has the root it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SameRoot {
    /// Its purge number.
    pub purge: PurgeNumber,
    /// The highest purge number that was promised.
    pub promised: PurgeNumber,
    /// Whether it may hold husks, which are in no tree.
    pub may_have_husks: bool,
}

/// Why a forwarded write was not done, and whether it was begun.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteFailure {
    /// What to tell the client.
    pub error: Box<OperationError>,
    /// Nothing was minted: another replica may be asked.
    pub is_unbegun: bool,
}

/// What a replica holds of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Held {
    /// Whether it may lack acknowledged data.
    pub is_incomplete: bool,
    /// Its versions.
    pub versions: Vec<HeldVersion>,
    /// The leaf of the vnode's hash tree in which the key lies.
    pub leaf_hash: u64,
}

/// One version of [`Held`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldVersion {
    /// Which.
    pub dot: Dot,
    /// Whether it is a tombstone.
    pub is_deleted: bool,
    /// The size of its value.
    pub value_bytes: u64,
    /// When it was written.
    pub stamp: HlcStamp,
}
