//! Responses to peer requests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_protocol::causality::{BodyLengths, Dot};
use starling_protocol::cluster::formation::{HeardOffer, Offer};
use starling_protocol::cluster::register::Vote;
use starling_protocol::cluster::{ClusterState, StateDelta};
use starling_protocol::listing::ListedPage;
use starling_protocol::merkle::LeafIndex;
use starling_protocol::operation::OperationError;
use starling_protocol::pull::{AllNotes, PullId, PullNote};
use starling_types::{HlcStamp, KeyPath, PurgeNumber, VnodeId};

use super::{
    Abilities, Candidate, Carried, ExactAnswer, GreetingAnswer, HelloAnswer, Holdings, Newcomer,
    Page, Progress, PurgeNumbers, Refusal, Retired, Status,
};

/// A successful response. Each variant names the request that it responds to.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Answer {
    /// To [`Request::ReadHints`](super::Request::ReadHints) with [`Part::Record`](super::Part::Record): the record, `None` if there is none, and the purge number
    /// under which it was read.
    Record(Option<Bytes>, PurgeNumber),
    /// To [`Part::Outline`](super::Part::Outline): the record with empty bodies, and their lengths; `None`
    /// if nothing is stored.
    Outline(Option<(Bytes, BodyLengths)>),
    /// To [`Part::Heads`](super::Part::Heads): an encoded summary; `None` where nothing is stored.
    Heads(Option<Bytes>),
    /// To [`Part::Digest`](super::Part::Digest).
    Digest(u64),
    /// To [`Request::Merge`](super::Request::Merge): the record is merged and stored, as the `durability` setting
    /// requires. The field is always `None`.
    Merged(Option<Carried>),
    /// To [`Request::Hint`](super::Request::Hint): the hint is stored, as the `durability` setting requires.
    Kept,
    /// To [`Request::Take`](super::Request::Take).
    Taken(Option<Carried>),
    /// To [`Request::Roots`](super::Request::Roots), [`Request::Branches`](super::Request::Branches) and
    /// [`Request::Leaves`](super::Request::Leaves): for each list of hashes sent, the indexes that differ.
    Differing(Vec<Vec<u32>>),
    /// To [`Request::Keys`](super::Request::Keys): for each vnode in turn.
    Keys(Vec<Result<KeysAnswer, Refusal>>),
    /// To [`Request::Deliver`](super::Request::Deliver): one result per vnode, as in [`Answer::Pushed`].
    Delivered(Vec<Result<Vec<Option<Carried>>, Refusal>>),
    /// To [`Request::Push`](super::Request::Push): one entry per record sent. An entry has the merged record, or `None`
    /// if that equals the record sent.
    Pushed(Vec<Option<Carried>>),
    /// To [`Request::Purge`](super::Request::Purge).
    Purge(PurgeAnswer),
    /// To [`Request::AcceptLoss`](super::Request::AcceptLoss): the number of damaged keys that were released from
    /// quarantine.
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
    /// To [`Request::Apply`](super::Request::Apply): the transition has started, or an error message.
    Applied(Result<(), String>),
    /// To [`Request::Recover`](super::Request::Recover): the state is stored, or an error message.
    Recovering(Result<(), String>),
    /// To [`Request::Digests`](super::Request::Digests).
    Digests(DigestPage),
    /// To [`Request::Fetch`](super::Request::Fetch): the records of the first keys that were asked for; the
    /// others did not fit.
    Fetched {
        /// One entry per key. `None` if the key has no record.
        records: Vec<Option<Carried>>,
    },
    /// To [`Request::SameRoots`](super::Request::SameRoots), for each vnode in turn; `None` if its root
    /// differs, or may be wrong.
    SameRoots(Vec<Option<SameRoot>>),
    /// To [`Request::Lacks`](super::Request::Lacks).
    Lacks(Vec<KeyPath>),
    Retired24(Retired),
    /// To [`Request::Inspect`](super::Request::Inspect).
    Held(Held),
    /// To [`Request::Page`](super::Request::Page).
    Page(Page),
    /// To [`Request::Found`](super::Request::Found).
    Offer(Box<Offer>),
    /// To [`Request::Hello`](super::Request::Hello).
    Hello(Box<HelloAnswer>),
    /// To [`Request::Upgrade`](super::Request::Upgrade).
    Upgrade(Box<Abilities>),
    Retired30(Retired),
    Retired31(Retired),
    /// To [`Request::List`](super::Request::List): one page per vnode, in order. Trailing vnodes that were not read are
    /// omitted.
    Listed(Vec<Result<ListedPage, Refusal>>),
    /// To [`Request::Holdings`](super::Request::Holdings): `None` if the node has no data of the bucket.
    Holdings(Option<Holdings>),
    Retired34(Retired),
    /// To [`Request::Status`](super::Request::Status).
    Status(Box<Status>),
    /// To [`Request::Greet`](super::Request::Greet).
    Greeted(Box<GreetingAnswer>),
    Retired37(Retired),
    /// To [`Request::Survey`](super::Request::Survey).
    Newcomer(Box<Newcomer>),
    /// To [`Request::Changes`](super::Request::Changes).
    Changes(Box<super::ChangesAnswer>),
    Retired40(Retired),
    /// To [`Request::Exact`](super::Request::Exact).
    Exact(Box<ExactAnswer>),
    /// To [`Request::Witness`](super::Request::Witness): the node's current boot and disk position, or `None` if the
    /// disk was rolled back.
    Witness(Option<starling_protocol::changes::Witness>),
    /// To [`Request::Dropped`](super::Request::Dropped): the greatest revision that the bucket may have issued, or
    /// `None` if the node has not confirmed the drop yet.
    Dropped(Option<u64>),
    Retired44(Retired),
    /// To [`Request::Index`](super::Request::Index).
    Index(Box<super::IndexAnswer>),
    /// To [`Request::Sizes`](super::Request::Sizes): the bytes of each bucket, or `None` if some vnode is not measured.
    Sizes(Vec<Option<u64>>),
    /// To [`Request::PullNotes`](super::Request::PullNotes).
    PullNotes(Vec<(PullId, PullNote)>),
    /// To [`Request::AllNotes`](super::Request::AllNotes).
    AllNotes(Box<AllNotes>),
    /// To [`Request::Bundle`](super::Request::Bundle), for each request in turn.
    Bundle(Vec<super::KeyReply>),
    /// To [`Request::StateAfter`](super::Request::StateAfter) and [`Request::Announce`](super::Request::Announce), in
    /// place of [`Answer::State`]. `None` if the receiver has the sender's state.
    Delta(Option<Box<StateDelta>>),
    /// To [`Request::Candidates`](super::Request::Candidates).
    Candidates(Vec<Candidate>),
    /// To [`Request::FoundWithAll`](super::Request::FoundWithAll).
    Offers(Box<Offer>, Vec<HeardOffer>),
    /// To [`Request::UsedNames`](super::Request::UsedNames), with the key to go on from.
    UsedNames(Vec<starling_types::Bucket>, Option<Bytes>),
    /// To [`Request::PurgeNumbers`](super::Request::PurgeNumbers).
    PurgeNumbers(Box<PurgeNumbers>, Box<super::VnodeDetails>),
    /// To [`Request::Health`](super::Request::Health).
    Health(super::HealthAnswer),
    /// To [`Request::Census`](super::Request::Census).
    Census(Vec<(starling_types::Bucket, super::BucketCensus)>),
}

/// A node's keys in some leaves of a vnode.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KeysOfVnode {
    pub vnode: VnodeId,
    pub leaves: Vec<LeafIndex>,
    /// The keys in these leaves, with their digests.
    pub entries: Vec<(KeyPath, u64)>,
}

/// The records that two replicas have to exchange.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeysAnswer {
    /// Keys that the requester should send: the responder lacks them or has different records.
    pub wanted: Vec<KeyPath>,
    /// Records that the requester should merge: it lacks them or has different ones.
    pub records: Vec<(KeyPath, Carried)>,
    /// The response was truncated, so the requester should ask again.
    pub has_more: bool,
}

/// The result of a [`PurgeOrder`](super::PurgeOrder).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeAnswer {
    /// One result per key, in order. For `Confirm`, `Check` and `Holds`: whether the key passed the check. For
    /// `Strip` and `Delete`: whether the step was applied to the key.
    Keys(Vec<bool>),
    /// `Ok` if the node has promised to adopt the requested purge number. Otherwise the highest purge number that it
    /// has promised.
    Promised(Result<(), PurgeNumber>),
    /// To `Enter` and `Request::Adopt`: always true. To `NoHints`: whether the node confirms that none of its hints
    /// for the partition can still be accepted.
    Done(bool),
}

/// Some of the digests of a vnode's records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DigestPage {
    /// Ordered by leaf, then by key.
    pub entries: Vec<(KeyPath, u64)>,
    /// The key to resume after. `None` at the end of the vnode.
    pub next: Option<KeyPath>,
    /// The vnode's purge number when the digests were read.
    pub purge: PurgeNumber,
    /// The highest purge number that the vnode has promised to adopt.
    pub promised: PurgeNumber,
}

/// The state of a vnode whose root matches the requester's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SameRoot {
    pub purge: PurgeNumber,
    /// The highest purge number that the vnode has promised to adopt.
    pub promised: PurgeNumber,
    /// Whether the vnode may hold husks, which the hash tree does not cover.
    pub may_have_husks: bool,
}

/// The failure of a forwarded write.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WriteFailure {
    /// The error for the client.
    pub error: Box<OperationError>,
    /// Nothing was minted, so the write may be retried at another replica.
    pub is_unbegun: bool,
}

/// A description of one replica's copy of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Held {
    /// Whether the replica may lack acknowledged data.
    pub is_incomplete: bool,
    pub versions: Vec<HeldVersion>,
    /// The hash of the key's leaf in the vnode's hash tree.
    pub leaf_hash: u64,
}

/// One version of [`Held`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HeldVersion {
    pub dot: Dot,
    pub is_deleted: bool,
    pub value_bytes: u64,
    /// The time of the write.
    pub stamp: HlcStamp,
}
