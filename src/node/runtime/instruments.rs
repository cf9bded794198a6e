//! The simulator's hooks in a node: callbacks (*witnesses*) that observe the node, and a planted bug.
//!
//! Instruments have an effect only in tests, and with the feature `sim`.

use std::sync::Arc;
use std::time::Duration;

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
    /// A node keeps its actors after an unclean stop, so it may reuse dots.
    ActorKeptAfterUncleanStop,
    /// A vnode keeps its actor after a failed disk write, so it may reuse dots.
    ActorKeptAfterFailedBatch,
    /// A record is read before the key's lock is taken.
    MergeOutsideTheLock,
    /// A forwarded write whose outcome is unknown is sent to the next replica.
    MintTwiceOnStartingOver,
    /// A merge keeps only the record with the newer timestamp.
    WallClockMerge,
    /// Replicas that may lack acknowledged data count towards a read quorum.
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
    /// A purge deletes husks without first making replicas reject older records that are still in transit.
    PurgeWithoutFence,
    /// During a transition, reads rely on the new replicas alone before those have received all data.
    ReadFromNewTooEarly,
    /// A transition finishes before the data of every old replica has been copied.
    FinishWithoutAllPasses,
    /// When a replica set shrinks, the remaining nodes don't fetch the other replicas' data.
    ShrinkWithoutTakeIn,
    /// A change's epoch is not checked when it is committed.
    EpochCheckedBeforeCommit,
    /// A node whose disk was lost votes as if it still had it.
    WipedNodeVotes,
    /// A vnode that was dropped and received again keeps its old actor.
    ActorKeptOnReacquisition,
    /// When a bucket moves, stale records that another bucket's earlier move left behind are copied too.
    LeftoversTakenIn,
    /// A copy of a running node's disk is allowed to start.
    CopyLetIn,
    /// The context returned by a write omits the versions that its client replaced earlier.
    HistoryLeftOutOfToken,
    /// The feature level rises though a node does not support it.
    LevelRaisedTooEarly,
    /// A replica drops a value that has expired by the time it arrives.
    ExpiredDropped,
    /// A write is done again though its `Idempotency-Key` is known.
    KeyForgotten,
    /// A list reads a key from only one replica although the replicas differ.
    DifferingKeyReadOnce,
    /// The change feed takes each key's changes only from its first replica.
    OneReplicaFollowed,
    /// The change feed returns the record of the replica that reported the change, instead of reading at quorum.
    ListersRecordTold,
    /// The change feed reuses a result that was read before the reader's request arrived.
    EarlierReadReused,
    /// A record that arrives by repair is not added to the change feed.
    RepairMovesNoEntry,
    /// The change feed advances past a change without reading the replica that reported it.
    ListerNotRead,
    /// The change feed advances past batches that are not committed yet.
    OpenBatchesPassed,
    /// After a restart, the change feed's sequence numbers continue from its last stored entry, so they may be reused.
    StampsCountedOn,
    /// The change feed skips a key if just one replica, rather than a majority, stored its record before the reader's
    /// position.
    OneReplicaLeavesOut,
    /// If a reader's position does not mention a node, that node's change feed is read from its end instead of its
    /// beginning.
    NewNodeReadFromNow,
    /// A reader may resume the change feed although entries after its position have been removed.
    LimitsIgnored,
    /// A reader may resume the change feed if just one replica, rather than a majority, still has all entries after its
    /// position.
    OneLimitEnough,
    /// The change feed skips a changed key whose record no longer exists.
    GoneKeyLeftOut,
    /// After its initial copy of a bucket, a reader follows changes from the end of the copy instead of its beginning.
    StampsTakenAfterCopy,
    /// A change feed reader does not persist which keys it has received since a reset.
    ResetKeptInMemory,
    /// After damage to a change feed, a record whose entry was lost is treated as unchanged.
    LostEntryCountsAsOld,
    /// A request that waits for a key to change watches only one replica, instead of all.
    WaitAtFirstReplica,
    /// A replica waits for a key's next change, even if the caller's version is already outdated.
    WaitForNextChange,
    /// A batch reads one replica, and reports that all replicas agree.
    AgreementAssumed,
    /// Lists skip a run of deleted keys though one of them was written since.
    DeletedRunKept,
    /// A process keeps serving after it has learned that a newer process runs as the same node.
    ReplacedStartServes,
    /// Peers ignore disk positions, so they accept an outdated snapshot that was taken during the node's last run.
    PositionIgnored,
    /// A node restored from an old disk keeps all its vnodes, so keys that were purged since come back.
    BehindOnlyMerged,
    /// Requests still go to the old address of a node that has moved.
    AddressNotFollowed,
    /// A peer confirms a node's clean stop from stored data, which may be outdated, instead of from memory.
    StopConfirmedFromDisk,
    /// An exact bucket does not remember that it refused a request, so a duplicate of the request may succeed.
    RefusalForgotten,
    /// The leader of an exact bucket responds to reads without making sure of its majority.
    LeaderReadsAlone,
    /// A node restored from an old disk keeps its Raft member ids, although it has forgotten votes and log entries.
    MemberIdKept,
    /// A coordinator cancels its pending call to one Raft member when it tries the next member.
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
    /// Declaring a node dead may lose an exact bucket's writes without the operator's explicit consent.
    ConsentAssumed,
    /// When a Raft group is recovered, a member with a truncated log is treated as damaged, so an older intact member
    /// is preferred.
    CutLogCountsAsDamage,
    /// A Raft group acknowledges a write even if it has too few voters to store the required number of copies.
    FounderAcknowledgesAlone,
    /// Raft members don't check that their history matches the leader's.
    SummaryIgnored,
    /// A new Raft leader continues the previous leader's era (its section of the bucket's history), instead of
    /// beginning its own.
    EraContinued,
    /// A reader's position is accepted although the disks were rolled back to before it.
    WitnessesIgnored,
    /// A bucket that is closed still serves reads.
    ClosedBucketRead,
    /// A leader removes receipts by its wall clock.
    ReceiptsAgeByWallClock,
    /// A read-only atomic batch is handled like a write: it goes through the Raft log, and is remembered for retries.
    ReadsKeepReceipts,
    /// A clock is outvoted only if it is wrong by more than five seconds.
    SecondsOfSkewTolerated,
    /// A bucket that is being dropped takes other replicas' records.
    MergesNotRefused,
    /// A bucket's drop is abandoned if a node is unreachable.
    DropReopened,
    /// A drop removes records without remembering their highest counters, so their dots may be reused.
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
    /// The context returned by a write also covers later writes of its round, which the client has not seen.
    RoundSharesContext,
    /// A yielding write is minted as an ordinary one.
    UndoNeverYields,
    /// With `lww`, a touch ranks by its own stamp.
    TouchRanksAsNew,
    /// A write joins a round whose read has begun.
    RunningReadJoined,
    /// A replica that mints a write on arrival looks for its `Idempotency-Key` only in its own record.
    OnlyOwnReceiptsChecked,
    /// A minter that lacks a part of the probed heads ignores them, and still counts their replicas as read.
    StaleMinterTrusted,
    /// The writes of a round share the heads that were probed for the first one.
    RoundSharesProbe,
    /// All writes of a gathered bundle go on once one of them has read enough.
    BundleSharesRead,
    /// All writes of a gathered bundle are acknowledged once one of them has reached its level.
    BundleSharesAcknowledgement,
    /// Requests with any deadlines are gathered, and the latest holds for all. A node test covers this bug.
    DeadlinesBundled,
    /// A write of a document replaces versions whose contents its minter has not merged.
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
    /// A vnode with a key in quarantine counts towards an index query's quorum.
    QuarantineCounts,
    /// A unique index that is being built compares a write only with the keys that it has so far.
    UnbuiltIndexTrusted,
    /// A unique index is dropped as soon as its successor is declared.
    FormerIndexDropped,
    /// An index query reads only one replica of each partition, instead of a majority.
    OneReplicaQueried,
    /// While a transition switches replicas, an index query needs only a majority of the old ones, not of the new ones
    /// too.
    OldSetQueried,
    /// A session read returns once a majority has responded, even if the result lacks versions that the session has
    /// seen.
    MajorityEndsSession,
    /// If no replica has a version that a session has seen, a read assumes that it was purged, even if the session
    /// token is too recent for that.
    AllReplicasEndSession,
    /// A session waits for versions that were purged.
    PurgedVersionsAwaited,
    /// A session token names only the newest version.
    NewestDotNamed,
    /// A node does not advance its clock to the time in a session token.
    SessionTimeIgnored,
    /// A write ignores its session token, so its read may miss versions that the session has seen.
    WriteIgnoresSession,
    /// For `max_staleness`, the age of a remembered quorum read is measured from its end instead of its beginning.
    ProofDatedAtItsEnd,
    /// For `max_staleness`, a read of one replica is remembered as if it were a quorum read.
    ProofByOneReplica,
    /// A `max_staleness` read resets the age of the remembered quorum read on which it relies.
    HitRenewsProof,
    /// A replica serves a `max_staleness` read although it lacks versions that the remembered quorum read returned.
    ProofWithoutDots,
    /// A Raft member reports the revision from before its read, although the result may be newer.
    RevisionTakenBeforeRead,
    /// A Raft follower serves a `max_staleness` read without checking how stale its data is.
    FollowerTrusted,
    /// A pull looks up the local purge numbers after fetching records instead of before, so it misses a purge in
    /// between.
    NumberNotedLate,
    /// A pull merges records although the epoch changed while they were fetched.
    EpochNotNoted,
    /// A pull advances its position before it has merged the page's records.
    PositionStoredFirst,
    /// A site that has lost data resumes its pulls where they were, instead of starting over.
    NoteKeptAfterLoss,
    /// The initial copy of a bucket for another site leaves out deleted keys.
    CopyWithoutTombstones,
    /// A site purges without asking the others.
    PurgeAlone,
    /// A site lets another site purge a tombstone that it has never received.
    AbsentConfirms,
    /// A site lets another site purge a record once a majority of its replicas holds it, instead of all.
    MajorityConfirms,
    /// A site deletes a husk without asking the others.
    DeleteUnasked,
    /// A purge asks the other sites about a husk after raising its purge number, instead of before.
    AskedAfterFence,
    /// A purge accepts the confirmation of a site that shares the bucket with a different set of sites.
    ListsNotCompared,
    /// A site confirms a purge before its initial copy of the bucket has finished.
    ConfirmsWhileCopying,
    /// Two sites may begin to share a bucket although both already have data in it.
    JoinsWithData,
    /// A site that has shared a bucket before is treated as if it never had, provided that its bucket is empty.
    JoinsAgain,
    /// A site goes on sharing after all its disks were restored to an earlier time.
    RollbackIgnored,
    /// A site that rejoins keeps the values that the other sites have deleted and purged.
    RejoinKeepsAll,
    /// A site that rejoins also removes the values that were written after its rollback.
    RejoinRemovesNew,
    /// A node that has lost its only copy of pulled records starts no copy.
    LossUnreported,
    /// A start uses the saved hash trees of an earlier stop, although records have changed since.
    OldSavedTreesUsed,
    /// A hash tree is compared before its digests are read.
    UnreadTreeCompared,
    /// A hash tree loses the changes that were made while its digests were read.
    ChangesDuringReadLost,
    /// A vnode keeps its actor although a range of its records was dropped unread.
    ActorKeptAfterRangeDrop,
    /// A restart forgets that a dropped bucket has left its digests behind.
    SweepForgottenAtRestart,
    /// The sweep after a drop also removes the digests of the bucket's new records.
    NewDigestsSwept,
    /// A comparison looks only at the first differing part of a leaf.
    FirstPartOnly,
    /// An old replica lists no leaf in which the new replica has any key.
    FilledLeavesSkipped,
    /// A file of a bulk copy replaces a record that has arrived while the file was written.
    BulkOverwrites,
    /// A file of a bulk copy is added although its records were read under another purge number.
    BulkIgnoresPurge,
    /// After damage, a digest from before a drop vouches for its dropped record.
    OldDigestsVouch,
    /// The comparison of a large leaf ends after its first page.
    FirstPageOnly,
    /// The repair of an incomplete vnode goes on behind records that were lost since.
    OldRefillKept,
    /// A copy of an exact bucket keeps the rows of an earlier attempt that the source no longer has.
    StaleRowsKept,
    /// After a damaged file, hints from before a drop or a purge are delivered again.
    ReturnedHintsKept,
    /// The repair of an incomplete vnode takes an outdated record for the present one.
    OnlyKeysCompared,
    /// A replica does not note that a purge has deleted keys, so a restored disk keeps them.
    DeletionNotNoted,
    /// A running purge deletes keys after a restored node was told that it had deleted none.
    DeletedAfterAnswer,
    /// A restored disk keeps its vnodes although a bucket may have been purged under another `n` meanwhile.
    MissedTransitionsIgnored,
    /// A write is minted although too few of its replicas have room.
    FullReplicasCounted,
    /// A read fails if full replicas refuse its repair, although they could serve it.
    FullReplicasAwaited,
    /// A full disk takes writes again as soon as its free space is above the floor.
    FullWithoutMargin,
    /// A slow node steps aside although the others are as slow.
    SickWithoutComparison,
    /// A sick node goes on minting the writes of its own clients.
    SickNodeMints,
    /// Writes that wait for their key stay at their minter when the node steps aside.
    WaitingWritesStay,
    /// The new minter begins before the old one's writes have their outcomes. The moment is too short for random runs, so
    /// `tests/sick_nodes.rs` aims at it.
    HandoverNotAwaited,
    /// A node goes by its own clock, although most others differ.
    ClockNotOutvoted,
    /// Reads ask a sick replica as early as a healthy one.
    SickReplicaRead,
    /// An expired value gives up its bytes as soon as one replica's clock allows it.
    FreedByOneClock,
    /// An expired value gives up its receipts with its bytes.
    FreedWithoutReceipts,
    /// A site lets another site free a value that has not expired by its own clocks.
    FreedByOneSite,
}

impl PlantedBug {
    /// The bugs that runs with a sick node trigger.
    pub const OF_SICK_NODES: [Self; 4] = [
        Self::SickWithoutComparison,
        Self::SickNodeMints,
        Self::WaitingWritesStay,
        Self::SickReplicaRead,
    ];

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
    pub const OF_EXACT_PLOTS: [Self; 13] = [
        Self::FullReplicasCounted,
        Self::FullReplicasAwaited,
        Self::FullWithoutMargin,
        Self::ConsentAssumed,
        Self::CutLogCountsAsDamage,
        Self::FounderAcknowledgesAlone,
        Self::SummaryIgnored,
        Self::EraContinued,
        Self::WitnessesIgnored,
        Self::ClosedBucketRead,
        Self::ReceiptsAgeByWallClock,
        Self::ReadsKeepReceipts,
        Self::SecondsOfSkewTolerated,
    ];

    /// The bugs that affect only runs with a document bucket.
    pub const OF_DOCUMENTS: [Self; 2] = [Self::UnjoinedVersionsReplaced, Self::SlotKeptByNewActor];

    /// The bugs that runs with an index trigger. Node tests cover the other index bugs.
    pub const OF_INDEXES: [Self; 2] = [Self::UnbuiltCounts, Self::OneReplicaQueried];

    /// The bugs that the changes of unique indexes trigger.
    pub const OF_UNIQUE_INDEXES: [Self; 2] = [Self::UnbuiltIndexTrusted, Self::FormerIndexDropped];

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

    /// The bugs that the plots with several sites trigger.
    pub const OF_SITES: [Self; 21] = [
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
        Self::RollbackIgnored,
        Self::RejoinKeepsAll,
        Self::RejoinRemovesNew,
        Self::LossUnreported,
        Self::FreedByOneClock,
        Self::FreedWithoutReceipts,
        Self::FreedByOneSite,
    ];

    /// All others.
    pub const ALL: [Self; 39] = [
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
        Self::BundleSharesRead,
        Self::BundleSharesAcknowledgement,
        Self::OnlyOwnReceiptsChecked,
        Self::StaleMinterTrusted,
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
pub(crate) type MintWitness = Arc<dyn Fn(&MintedWrite) + Send + Sync>;

/// Called for every version that was minted, but refused before it was stored anywhere.
pub(crate) type DiscardWitness = Arc<dyn Fn(Dot) + Send + Sync>;

/// Called for every replica that missed the write with this key and dot, once its hint is stored.
pub(crate) type UntakenWitness = Arc<dyn Fn(&NodeId, &KeyPath, Dot) + Send + Sync>;

/// Called for every cluster state that the node adopts.
pub(crate) type AdoptedWitness = Arc<dyn Fn(&StateStamp) + Send + Sync>;

/// Called for every successful read, with the full context of the returned record. The client's token may cover less.
pub(crate) type ShowWitness = Arc<dyn Fn(&RequestId, &KeyPath, &Context) + Send + Sync>;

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
    /// in small pages. Vnodes are handled as large ones are: slowly, in many pages, and by ranges.
    pub has_short_lists: bool,
    /// Buckets with a change feed keep deletions only for `gc_grace`.
    pub purges_early: bool,
    /// How long requests are gathered. In virtual time, requests would otherwise never be simultaneous.
    pub gathers_for: Duration,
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

    /// Whether buckets with a change feed keep deletions only for `gc_grace`.
    pub(crate) const fn purges_early(&self) -> bool {
        IS_ON && self.purges_early
    }

    pub(crate) const fn gathers_long(&self) -> bool {
        IS_ON && !self.gathers_for.is_zero()
    }

    /// Lets the other tasks run, so that their requests can join a bundle.
    pub(crate) fn let_others_run(&self) -> impl Future<Output = ()> + use<> {
        let pause = self.gathers_for;
        let is_long = self.gathers_long();
        async move {
            match is_long {
                true => Box::pin(tokio::time::sleep(pause)).await,
                false => tokio::task::yield_now().await,
            }
        }
    }

    /// How many records a list request reads or skips at a time.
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

    /// Whether a node serves before it has read any hash tree.
    pub(crate) const fn reads_trees_late(&self) -> bool {
        self.is_short()
    }

    /// Imitates the time that the digests of a large vnode take.
    pub(crate) async fn delay_tree(&self) {
        if self.is_short() {
            Box::pin(tokio::time::sleep(Duration::from_millis(10))).await;
        }
    }

    /// The most keys of a leaf that a comparison lists without splitting the leaf.
    pub(crate) const fn listed_keys(&self, usual: usize) -> usize {
        if self.is_short() { 0 } else { usual }
    }

    /// How many keys a comparison lists at once.
    pub(crate) const fn listed_page(&self) -> ScanLimit {
        ScanLimit { entries: if self.is_short() { 16 } else { 4_096 }, bytes: 1 << 20 }
    }

    /// The size of a page of records that are dropped or copied.
    pub(crate) const fn page_bytes(&self, usual: usize) -> usize {
        if self.is_short() { 256 } else { usual }
    }

    /// The size from which received records are stored as a file.
    pub(crate) const fn least_file_bytes(&self, usual: usize) -> usize {
        if self.is_short() { 1 } else { usual }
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
