//! The simulator's hooks in a node: callbacks (*witnesses*) that observe the node, and a planted bug.
//!
//! Instruments have an effect only in tests, and with the feature `sim`.

use std::sync::Arc;

use starling_protocol::causality::{Context, Dot, TokenRoom};
use starling_protocol::cluster::StateStamp;
use starling_protocol::exact::LogLimit;
use starling_protocol::listing::ListSteps;
use starling_storage::ScanLimit;
use starling_types::{KeyPath, NodeId, RequestId};

/// A constant, so that planted bugs are compiled out of production builds.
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
    /// A merge keeps only the record with the newer timestamp.
    WallClockMerge,
    /// Reads count replicas that may lack acknowledged data.
    IncompleteCounts,
    /// A read responds before its result is on a write quorum.
    RepairNotWaitedFor,
    /// A duplicate of a forwarded write is applied again.
    RepeatedForwardTaken,
    /// A record changes and its digest does not.
    TreeNotUpdated,
    /// No hint is kept for a replica that missed a write.
    SkippedHint,
    /// A hint that counted towards a consistency level is dropped for age.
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
    /// Leftovers from an earlier transition of one bucket are received along with the next bucket.
    LeftoversTakenIn,
    /// A copy of a running node's disk is allowed to start.
    CopyLetIn,
    /// A write's token omits the versions that its client replaced earlier, unless there is room.
    HistoryLeftOutOfToken,
    /// The feature level rises though a node does not support it.
    LevelRaisedTooEarly,
    /// A replica drops a value that has expired by the time it arrives.
    ExpiredDropped,
    /// A write is done again though its `Idempotency-Key` is known.
    KeyForgotten,
    /// A list reads a key from only one replica although the replicas differ.
    DifferingKeyReadOnce,
    /// A reader follows only the first replica of each key.
    OneReplicaFollowed,
    /// A reader gets the record of the replica that has listed the key.
    ListersRecordTold,
    /// A reader gets the result of a round from before its request.
    EarlierReadReused,
    /// A record that arrives by repair is not listed.
    RepairMovesNoEntry,
    /// A reader's position advances past an entry although the replica that listed it was not read.
    ListerNotRead,
    /// A list is read beyond batches that are still open.
    OpenBatchesPassed,
    /// After a restart, stamps go on from the last entry.
    StampsCountedOn,
    /// A key is left out if one replica had its record before the position.
    OneReplicaLeavesOut,
    /// A node that is missing from a reader's position is read from its latest stamp.
    NewNodeReadFromNow,
    /// A reader may resume from any position, regardless of limits.
    LimitsIgnored,
    /// A position is accepted if it has reached the limit of just one replica.
    OneLimitEnough,
    /// A listed key without a record is left out.
    GoneKeyLeftOut,
    /// A reader's full copy takes its stamps when it ends, instead of when it begins.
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
    /// A process keeps serving after it has learned of a later start of its node.
    ReplacedStartServes,
    /// A disk snapshot is accepted as the original if it has recorded all of the node's starts.
    PositionIgnored,
    /// A directory that is behind merges all its vnodes, whatever was purged since.
    BehindOnlyMerged,
    /// Requests still go to the old address of a node that has moved.
    AddressNotFollowed,
    /// A peer confirms a clean stop from a stored note, which may be outdated.
    StopConfirmedFromDisk,
    /// An exact bucket keeps no receipt of a request that it has refused.
    RefusalForgotten,
    /// The leader of an exact bucket responds to reads without making sure of its majority.
    LeaderReadsAlone,
    /// A restored copy of a directory keeps its member ids.
    MemberIdKept,
    /// A coordinator that asks the next member of a group gives up its call to the first.
    FirstCallGivenUp,
    /// A former member deletes its copy as soon as one member knows of the membership change.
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
    /// A copy with a truncated log counts as damaged, and loses against any intact copy.
    CutLogCountsAsDamage,
    /// A group acknowledges a write once its voters have it, however few they are.
    FounderAcknowledgesAlone,
    /// Members don't compare their eras with the leader's.
    SummaryIgnored,
    /// A new leader goes on with the era of the last one.
    EraContinued,
    /// A reader's position is accepted although the disks were rolled back to before it.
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
    /// A drop removes hints while the delivery task may still be sending them.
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
    /// A node keeps using its slot of a document after its actor was retired.
    SlotKeptByNewActor,
    /// A change of a record does not rewrite the unchanged index rows.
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
    /// A freshness proof is dated at the end of its read, instead of the start.
    ProofDatedAtItsEnd,
    /// A read of one replica counts as a freshness proof.
    ProofByOneReplica,
    /// A read that is served under a freshness proof renews that proof.
    HitRenewsProof,
    /// A replica serves under a freshness proof even if it lacks the proof's dots.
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
    /// The bugs that affect only readers of the change feed.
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

    /// The bugs that affect only runs with an exact bucket.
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

    /// The bugs that only the scripted scenarios (plots) with an exact bucket trigger.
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

    /// The bugs that affect only runs with a document bucket.
    pub const OF_DOCUMENTS: [Self; 2] = [Self::UnjoinedVersionsReplaced, Self::SlotKeptByNewActor];

    /// The bugs that runs with an index trigger. Node tests cover the other index bugs.
    pub const OF_INDEXES: [Self; 2] = [Self::UnbuiltCounts, Self::OneReplicaQueried];

    /// The bugs that runs with sessions trigger. Node tests cover the other session bugs.
    pub const OF_SESSIONS: [Self; 5] = [
        Self::MajorityEndsSession,
        Self::WriteIgnoresSession,
        Self::ProofByOneReplica,
        Self::HitRenewsProof,
        Self::ProofWithoutDots,
    ];

    /// The bugs that sessions in an exact bucket trigger.
    pub const OF_EXACT_SESSIONS: [Self; 2] = [Self::RevisionTakenBeforeRead, Self::FollowerTrusted];

    /// The bugs that affect only runs with several sites.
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

/// A minted write, as reported to the simulator.
#[derive(Clone, Debug)]
pub struct MintedWrite {
    /// The client's request.
    pub request_id: RequestId,
    pub path: KeyPath,
    /// The new version.
    pub dot: Dot,
    /// The versions that it replaces on every replica.
    pub seen: Context,
}

/// Called for every mint, once its batch is queued.
pub type MintWitness = Arc<dyn Fn(&MintedWrite) + Send + Sync>;

/// Called for every version that was minted, but refused before it was stored anywhere.
pub type DiscardWitness = Arc<dyn Fn(Dot) + Send + Sync>;

/// Called for every replica that missed the write with this key and dot, once its hint is stored.
pub type UntakenWitness = Arc<dyn Fn(&NodeId, &KeyPath, Dot) + Send + Sync>;

/// Called for every cluster state that the node adopts.
pub type AdoptedWitness = Arc<dyn Fn(&StateStamp) + Send + Sync>;

/// Called for every successful read, with the full context of the returned record. The client's token may cover less.
pub type ShowWitness = Arc<dyn Fn(&RequestId, &KeyPath, &Context) + Send + Sync>;

#[derive(Clone, Default)]
pub struct Instruments {
    pub bug: Option<PlantedBug>,
    pub on_mint: Option<MintWitness>,
    pub on_discard: Option<DiscardWitness>,
    pub on_untaken: Option<UntakenWitness>,
    pub on_adopted: Option<AdoptedWitness>,
    pub on_show: Option<ShowWitness>,
    /// Context tokens are minimal: they omit all optional superseded versions.
    pub has_least_tokens: bool,
    /// Lists read few records at once, and skip short runs of deleted keys. Exact buckets keep short logs, and are copied
    /// in small pages.
    pub has_short_lists: bool,
    /// Buckets that list their changes keep deletions only for `gc_grace`.
    pub purges_early: bool,
}

impl Instruments {
    /// Whether this bug is planted. Always false in production builds.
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

    /// Reports a hint for a replica that missed a write.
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

    /// The size budget of context tokens.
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
