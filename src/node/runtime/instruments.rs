//! What a simulation puts into a node: witnesses of what the node does, and a bug to be found.
//!
//! Instruments have an effect only in tests, and with the feature `sim`.

use std::sync::Arc;

use starling_protocol::causality::{Context, Dot, TokenRoom};
use starling_protocol::cluster::StateStamp;
use starling_protocol::exact::LogLimit;
use starling_protocol::listing::ListSteps;
use starling_storage::ScanLimit;
use starling_types::{KeyPath, NodeId, RequestId};

/// A constant, so that a build for users has no code of planted bugs.
const IS_ON: bool = cfg!(any(test, feature = "sim"));

/// A mistake that the simulator must find; each breaks a rule of the design in one place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PlantedBug {
    /// The client is answered one acknowledgement too early.
    EarlyAcknowledgement,
    /// An unclean stop keeps the actors.
    ActorKeptAfterUncleanStop,
    /// A failed batch keeps the actor.
    ActorKeptAfterFailedBatch,
    /// A record is read before the key's lock is taken.
    MergeOutsideTheLock,
    /// A forwarded write whose outcome is unknown is sent to the next replica.
    MintTwiceOnStartingOver,
    /// Of two records the one with the newer stamp is kept, whole.
    WallClockMerge,
    /// Reads count replicas that may lack acknowledged data.
    IncompleteCounts,
    /// Reads answer before what they show is on a write quorum.
    RepairNotWaitedFor,
    /// A forwarded write that comes a second time is done a second time.
    RepeatedForwardTaken,
    /// A record changes and its digest does not.
    TreeNotUpdated,
    /// No hint is kept for a replica that did not take a write.
    SkippedHint,
    /// A hint that was counted in an answer is dropped for age.
    CountedHintDropped,
    /// A tombstone is purged whatever the other replicas hold.
    PurgeWithoutProof,
    /// Husks are deleted though older records may be under way.
    PurgeWithoutFence,
    /// Reads use only the new sets before all reconciliation is done.
    ReadFromNewTooEarly,
    /// A transition finishes before every old replica was reconciled.
    FinishWithoutAllPasses,
    /// A node that stays in a shrinking set reconciles with no other.
    ShrinkWithoutTakeIn,
    /// A change's epoch is not checked when it is committed.
    EpochCheckedBeforeCommit,
    /// A node whose disk was lost votes as if it still had it.
    WipedNodeVotes,
    /// A vnode that was dropped and received again keeps its old actor.
    ActorKeptOnReacquisition,
    /// Records that an earlier change of a bucket left in a vnode are taken in with the next
    /// bucket.
    LeftoversTakenIn,
    /// A copy of a running node's disk is allowed to start.
    CopyLetIn,
    /// The token of a write does not name what its client replaced before, unless there is room.
    HistoryLeftOutOfToken,
    /// The feature level rises though a node does not support it.
    LevelRaisedTooEarly,
    /// A replica drops a value that has expired by the time it arrives.
    ExpiredDropped,
    /// A write is done again though its `Idempotency-Key` is known.
    KeyForgotten,
    /// A list reads a key on which replicas differ from one of them.
    DifferingKeyReadOnce,
    /// A reader follows only the first replica of each key.
    OneReplicaFollowed,
    /// A reader gets the record of the replica that has listed the key.
    ListersRecordTold,
    /// A reader gets a round that was made before it asked.
    EarlierReadReused,
    /// A record that arrives by repair is not listed.
    RepairMovesNoEntry,
    /// A position passes an entry though the read has lacked that replica.
    ListerNotRead,
    /// A list is read beyond batches that are still open.
    OpenBatchesPassed,
    /// After a restart, stamps go on from the last entry.
    StampsCountedOn,
    /// A key is left out if one replica had its record before the position.
    OneReplicaLeavesOut,
    /// A node that a position does not name is read from its present stamp.
    NewNodeReadFromNow,
    /// A reader goes on from every position.
    LimitsIgnored,
    /// A position is good if it has reached the limit of one replica.
    OneLimitEnough,
    /// A listed key without a record is left out.
    GoneKeyLeftOut,
    /// A copy takes its stamps at its end.
    StampsTakenAfterCopy,
    /// A reader keeps only in memory which keys have come since a reset.
    ResetKeptInMemory,
    /// After damage to a list, a record without an entry counts as an old one.
    LostEntryCountsAsOld,
    /// A wait for a key calls only its first live replica.
    WaitAtFirstReplica,
    /// A replica waits for the next change of a key, whatever the caller knows.
    WaitForNextChange,
    /// A batch reads one replica, and reports that all replicas agree.
    AgreementAssumed,
    /// Lists skip a run of deleted keys though one of them was written since.
    DeletedRunKept,
    /// A process goes on serving after it has heard of a greater start of its node.
    ReplacedStartServes,
    /// A snapshot passes as the original if it knows all starts.
    PositionIgnored,
    /// A directory that is behind merges all its vnodes, whatever was purged since.
    BehindOnlyMerged,
    /// Requests still go to the old address of a node that has moved.
    AddressNotFollowed,
    /// A peer confirms a clean stop by what it has read from its disk.
    StopConfirmedFromDisk,
    /// An exact bucket keeps no receipt of a request that it has refused.
    RefusalForgotten,
    /// The leader of an exact bucket responds to reads without making sure of its majority.
    LeaderReadsAlone,
    /// A restored copy of a directory keeps its member ids.
    MemberIdKept,
    /// A coordinator that asks the next member of a group gives up its call to the first.
    FirstCallGivenUp,
    /// A former member deletes its copy as soon as one member knows of the change.
    LeftOnTheLeadersWord,
    /// A group removes its old voter before the new one has caught up.
    OldMemberRemovedFirst,
    /// A group purges its log although a new member still needs it.
    LogPurgedByLength,
    /// Each member of a group judges expiry by its own clock.
    ExpiryByOwnClock,
    /// The leader of a group does not hand over when its disk hangs.
    StuckLeaderStays,
    /// A node that is declared dead counts as the operator's consent to lose its writes.
    ConsentAssumed,
    /// A copy whose log was cut short counts as damaged, and loses against any whole one.
    CutLogCountsAsDamage,
    /// A group acknowledges a write once its voters have it, however few they are.
    FounderAcknowledgesAlone,
    /// Members don't compare their eras with the leader's.
    SummaryIgnored,
    /// A new leader goes on with the era of the last one.
    EraContinued,
    /// A reader's position is taken although the disks have gone back behind it.
    WitnessesIgnored,
    /// A bucket that is closed still serves reads.
    ClosedBucketRead,
    /// A leader removes receipts by its wall clock.
    ReceiptsAgeByWallClock,
    /// An atomic batch of reads goes through the log, and gets a receipt.
    ReadsKeepReceipts,
    /// A bucket that is being dropped takes other replicas' records.
    MergesNotRefused,
    /// A drop is given up while a node is away.
    DropReopened,
    /// A drop removes records, and forgets their dots.
    FloorNotRaised,
    /// A drop removes hints beside the task that delivers them.
    HintsDeletedAside,
    /// A hint of an earlier epoch is stored.
    HintEpochUnchecked,
    /// A node confirms a drop while it keeps hints of the bucket.
    HintsNotAwaited,
    /// A node confirms a drop while it sends a write of the bucket.
    SendsNotAwaited,
    /// A drop finishes once a majority has confirmed it.
    MajorityDrops,
    /// A restored directory keeps a bucket that was dropped since.
    OldCopyKeepsBucket,
    /// The token of a write covers the later writes of its round.
    RoundSharesContext,
    /// A write joins a round whose read has begun.
    RunningReadJoined,
    /// A write of a document replaces versions of which its minter has seen only the heads.
    UnjoinedVersionsReplaced,
    /// A node goes on in its slot of a document after its actor was retired.
    SlotKeptByNewActor,
    /// A change of a record does not put the rows that the old record has too.
    UnchangedRowsSkipped,
    /// The build of an index reads a record before it locks the key.
    BuildOutsideTheLock,
    /// The sweep of an index reads a record only before it locks the key.
    SweepOutsideTheLock,
    /// An index counts as built after its damaged rows were removed.
    DamagedIndexKept,
    /// A node sends rows of an index that it is still building.
    UnbuiltCounts,
    /// A vnode with a key in quarantine counts for a query.
    QuarantineCounts,
    /// A query takes the rows of one replica of each partition.
    OneReplicaQueried,
    /// A query needs no majority of the next replicas during the switch.
    OldSetQueried,
    /// A session is served once a majority has responded, whatever that majority has.
    MajorityEndsSession,
    /// A session is served once all replicas have responded, however young its token is.
    AllReplicasEndSession,
    /// A session waits for versions that were purged.
    PurgedVersionsAwaited,
    /// A session token names only the newest version.
    NewestDotNamed,
    /// A node does not adopt the time of a session.
    SessionTimeIgnored,
    /// A write does not read what its session has seen.
    WriteIgnoresSession,
    /// A proof is dated when its read ends.
    ProofDatedAtItsEnd,
    /// A read of one replica makes a proof.
    ProofByOneReplica,
    /// A read that a proof allows renews that proof.
    HitRenewsProof,
    /// Any replica serves while there is a proof.
    ProofWithoutDots,
    /// A member names the revision that it had before its read.
    RevisionTakenBeforeRead,
    /// A follower serves a read with `max_staleness` without a proof.
    FollowerTrusted,
    /// A puller takes the purge numbers when the records arrive.
    NumberNotedLate,
    /// A puller merges in the epoch in which the records arrive.
    EpochNotNoted,
    /// A puller moves its position before it merges the page.
    PositionStoredFirst,
    /// A site keeps its positions after it has lost data.
    NoteKeptAfterLoss,
    /// A copy for another site leaves out deleted keys.
    CopyWithoutTombstones,
    /// A site purges without asking the others.
    PurgeAlone,
    /// A site without any record of a key confirms its tombstone.
    AbsentConfirms,
    /// A site confirms a record that a majority of its replicas holds.
    MajorityConfirms,
    /// A site deletes a husk without asking the others.
    DeleteUnasked,
    /// A site asks the others about a husk only after its fence.
    AskedAfterFence,
    /// A confirmation counts although its list of sites differs.
    ListsNotCompared,
    /// A site confirms a purge during its first copy.
    ConfirmsWhileCopying,
    /// Every cluster counts as new to a bucket.
    JoinsWithData,
    /// An empty cluster counts as new to a bucket that it has shared.
    JoinsAgain,
}

impl PlantedBug {
    /// The bugs that only readers of changes meet.
    pub const OF_CHANGES: [Self; 17] = [
        Self::OneReplicaFollowed,
        Self::ListersRecordTold,
        Self::EarlierReadReused,
        Self::RepairMovesNoEntry,
        Self::ListerNotRead,
        Self::OpenBatchesPassed,
        Self::StampsCountedOn,
        Self::OneReplicaLeavesOut,
        Self::NewNodeReadFromNow,
        Self::LimitsIgnored,
        Self::OneLimitEnough,
        Self::GoneKeyLeftOut,
        Self::StampsTakenAfterCopy,
        Self::ResetKeptInMemory,
        Self::LostEntryCountsAsOld,
        Self::WaitAtFirstReplica,
        Self::WaitForNextChange,
    ];

    /// The bugs that only runs of an exact bucket meet.
    pub const OF_EXACT_BUCKETS: [Self; 9] = [
        Self::RefusalForgotten,
        Self::LeaderReadsAlone,
        Self::MemberIdKept,
        Self::FirstCallGivenUp,
        Self::LeftOnTheLeadersWord,
        Self::OldMemberRemovedFirst,
        Self::LogPurgedByLength,
        Self::ExpiryByOwnClock,
        Self::StuckLeaderStays,
    ];

    /// The bugs that only the plots with an exact bucket meet.
    pub const OF_EXACT_PLOTS: [Self; 9] = [
        Self::ConsentAssumed,
        Self::CutLogCountsAsDamage,
        Self::FounderAcknowledgesAlone,
        Self::SummaryIgnored,
        Self::EraContinued,
        Self::WitnessesIgnored,
        Self::ClosedBucketRead,
        Self::ReceiptsAgeByWallClock,
        Self::ReadsKeepReceipts,
    ];

    /// The bugs that only runs of a document bucket meet.
    pub const OF_DOCUMENTS: [Self; 2] = [Self::UnjoinedVersionsReplaced, Self::SlotKeptByNewActor];

    /// The bugs that runs with an index meet. Tests of whole nodes aim at the other bugs of indexes.
    pub const OF_INDEXES: [Self; 2] = [Self::UnbuiltCounts, Self::OneReplicaQueried];

    /// The bugs that runs with sessions meet. Tests of whole nodes aim at the other bugs of sessions.
    pub const OF_SESSIONS: [Self; 5] = [
        Self::MajorityEndsSession,
        Self::WriteIgnoresSession,
        Self::ProofByOneReplica,
        Self::HitRenewsProof,
        Self::ProofWithoutDots,
    ];

    /// The bugs that sessions in an exact bucket meet.
    pub const OF_EXACT_SESSIONS: [Self; 2] = [Self::RevisionTakenBeforeRead, Self::FollowerTrusted];

    /// The bugs that only several sites meet.
    pub const OF_SITES: [Self; 14] = [
        Self::NumberNotedLate,
        Self::EpochNotNoted,
        Self::PositionStoredFirst,
        Self::NoteKeptAfterLoss,
        Self::CopyWithoutTombstones,
        Self::PurgeAlone,
        Self::AbsentConfirms,
        Self::MajorityConfirms,
        Self::DeleteUnasked,
        Self::AskedAfterFence,
        Self::ListsNotCompared,
        Self::ConfirmsWhileCopying,
        Self::JoinsWithData,
        Self::JoinsAgain,
    ];

    /// All others.
    pub const ALL: [Self; 35] = [
        Self::EarlyAcknowledgement,
        Self::ActorKeptAfterUncleanStop,
        Self::ActorKeptAfterFailedBatch,
        Self::MergeOutsideTheLock,
        Self::MintTwiceOnStartingOver,
        Self::WallClockMerge,
        Self::IncompleteCounts,
        Self::RepairNotWaitedFor,
        Self::RepeatedForwardTaken,
        Self::TreeNotUpdated,
        Self::SkippedHint,
        Self::CountedHintDropped,
        Self::PurgeWithoutProof,
        Self::PurgeWithoutFence,
        Self::ReadFromNewTooEarly,
        Self::FinishWithoutAllPasses,
        Self::ShrinkWithoutTakeIn,
        Self::EpochCheckedBeforeCommit,
        Self::WipedNodeVotes,
        Self::ActorKeptOnReacquisition,
        Self::LeftoversTakenIn,
        Self::CopyLetIn,
        Self::HistoryLeftOutOfToken,
        Self::LevelRaisedTooEarly,
        Self::ExpiredDropped,
        Self::KeyForgotten,
        Self::DifferingKeyReadOnce,
        Self::AgreementAssumed,
        Self::DeletedRunKept,
        Self::ReplacedStartServes,
        Self::PositionIgnored,
        Self::BehindOnlyMerged,
        Self::AddressNotFollowed,
        Self::StopConfirmedFromDisk,
        Self::RoundSharesContext,
    ];
}

/// What a mint did.
#[derive(Clone, Debug)]
pub struct MintedWrite {
    /// The client's request.
    pub request_id: RequestId,
    /// Which key.
    pub path: KeyPath,
    /// The new version.
    pub dot: Dot,
    /// The versions that it replaces on every replica.
    pub seen: Context,
}

/// Told of every mint, once its batch is queued.
pub type MintWitness = Arc<dyn Fn(&MintedWrite) + Send + Sync>;

/// Told of every version that was minted, but refused before it was stored anywhere.
pub type DiscardWitness = Arc<dyn Fn(Dot) + Send + Sync>;

/// Told of every replica that did not take a write of this key and dot, once the write is kept for
/// it.
pub type UntakenWitness = Arc<dyn Fn(&NodeId, &KeyPath, Dot) + Send + Sync>;

/// Told of every cluster state that the node adopts.
pub type AdoptedWitness = Arc<dyn Fn(&StateStamp) + Send + Sync>;

/// Told of every read that is answered: all that the record shown has seen. Its token may name less.
pub type ShowWitness = Arc<dyn Fn(&RequestId, &KeyPath, &Context) + Send + Sync>;

/// See the module's head.
#[derive(Clone, Default)]
pub struct Instruments {
    /// The bug that is planted.
    pub bug: Option<PlantedBug>,
    /// Called for every mint.
    pub on_mint: Option<MintWitness>,
    /// Called for every version that was never stored.
    pub on_discard: Option<DiscardWitness>,
    /// Called for every write that a replica did not take.
    pub on_untaken: Option<UntakenWitness>,
    /// Called for every state that is adopted.
    pub on_adopted: Option<AdoptedWitness>,
    /// Called for every read.
    pub on_show: Option<ShowWitness>,
    /// Context tokens name what they must, and no other superseded version.
    pub has_least_tokens: bool,
    /// Lists read few records at once, and skip short runs of deleted keys. Exact buckets keep short logs, and are copied
    /// in small pages.
    pub has_short_lists: bool,
    /// Buckets that list their changes keep deletions only for `gc_grace`.
    pub purges_early: bool,
}

impl Instruments {
    /// Whether this bug is planted. False in every build for users.
    #[inline(always)]
    pub(crate) fn has(&self, bug: PlantedBug) -> bool {
        IS_ON && self.bug == Some(bug)
    }

    /// Reports a write that was minted.
    pub(crate) fn minted(&self, write: impl FnOnce() -> MintedWrite) {
        if IS_ON && let Some(witness) = &self.on_mint {
            witness(&write());
        }
    }

    /// Reports a version that was minted, and refused before it was stored.
    pub(crate) fn discarded(&self, dot: Dot) {
        if IS_ON && let Some(witness) = &self.on_discard {
            witness(dot);
        }
    }

    /// Reports a write that is kept for a replica that did not take it.
    pub(crate) fn untaken(&self, target: &NodeId, path: &KeyPath, dot: Dot) {
        if IS_ON && let Some(witness) = &self.on_untaken {
            witness(target, path, dot);
        }
    }

    /// Reports a cluster state that this node has adopted.
    pub(crate) fn adopted(&self, stamp: &StateStamp) {
        if IS_ON && let Some(witness) = &self.on_adopted {
            witness(stamp);
        }
    }

    /// Reports the response to a read.
    pub(crate) fn showed(&self, request_id: &RequestId, path: &KeyPath, seen: &Context) {
        if IS_ON && let Some(witness) = &self.on_show {
            witness(request_id, path, seen);
        }
    }

    /// How much context tokens may name.
    pub(crate) fn token_room(&self) -> TokenRoom {
        let is_least = self.has_least_tokens || self.has(PlantedBug::HistoryLeftOutOfToken);
        if IS_ON && is_least { TokenRoom::of(0) } else { TokenRoom::default() }
    }

    /// Whether buckets that list their changes keep deletions only for `gc_grace`.
    pub(crate) const fn purges_early(&self) -> bool {
        IS_ON && self.purges_early
    }

    /// The steps in which lists read.
    pub(crate) fn list_steps(&self) -> ListSteps {
        if self.is_short() { ListSteps::SHORT } else { ListSteps::default() }
    }

    const fn is_short(&self) -> bool {
        IS_ON && self.has_short_lists
    }

    /// How much of its applied log a member of a group keeps.
    pub(crate) const fn log_limit(&self) -> LogLimit {
        LogLimit { entries: if self.is_short() { 8 } else { 200_000 }, bytes: 64 << 20 }
    }

    /// How many keys a page for another site has.
    pub(crate) const fn site_page(&self, usual: usize) -> usize {
        if self.is_short() { 4 } else { usual }
    }

    /// How much of an exact bucket is copied at once.
    pub(crate) const fn copy_page(&self) -> ScanLimit {
        ScanLimit { entries: if self.is_short() { 4 } else { 8_192 }, bytes: 1 << 20 }
    }
}

impl std::fmt::Debug for Instruments {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Instruments")
    }
}
