//! The public paths of releases 0.1.0 to 0.3.0. This file compiles only while all of them exist.
//!
//! A renamed item keeps its old name as an alias. CHANGELOG.md lists the three items that were removed. With each
//! release, add its new public paths here.

/// Imports each list of items in a scope of its own, because some names are in several modules.
macro_rules! import {
    ($($($module:ident ::)+ {$($item:ident),+};)+) => {
        $(#[expect(unused_imports, reason = "the import is the check")]
        const _: () = {
            use starling::$($module ::)+ {$($item),+};
        };)+
    };
}

import! {
    api::{self};
    api::batch::{Batch, BatchMethod, BatchOperation, BatchResults, DoneOperation, FailedOperation, FoundSiblings,
        FoundValue, KeyName, MOST_META_BYTES, MOST_OPERATIONS, OperationResult, Str, TOO_MANY, at_index, read_object};
    api::buckets::{BucketChange, BucketContents, BucketPatch, BucketView, BucketsView, GroupMemberView, GroupView,
        LevelView, ListedBucket, MemberRole, Resolve};
    api::changes::{Accepted, BalanceView, ChangeRequest, JoinRequest, MoveView, PlanView, RecoverRequest, Upgraded};
    api::checkpoints::{CheckpointView, HoldView, Manifest, PIECE_BYTES, SavedFile, SavedGroup, SavedMember, SavedTable};
    api::cluster::{ClusterView, LimitsView, NodeRole, NodeState, NodeView, PartitionView, PhaseView, RingView,
        TransitionView, UpgradeView};
    api::codes::{ABOUT, About, Code};
    api::explain::{ExplainReplica, ExplainVersion, ExplainView};
    api::feed::{ChangeView, ChangesView, DeletedKeyView, WrittenKeyView};
    api::health::{Status};
    api::index::{Index};
    api::invitations::{Certified, InvitationView, NewInvitation, Redemption, RevokedCertificate, RevokedView};
    api::keys::{EndOfKeys, KeyView, KeysView};
    api::log::{LogChange, LogView};
    api::problem::{ErrorPage, Problem, ReplicaView};
    api::repair::{HintsView, NodeRepairView, PairView, RepairBegun, RepairView};
    api::siblings::{Sibling, Siblings};
    api::status::{Acknowledged, CopiesView, LatencyView, RequestsView, StatusView};
    api::tasks::{TaskState, TaskView, TasksView};
    api::tokens::{MadeToken, TokenRequest, TokenView, TokensView};
    api::top::{ManySiblingsView, RatesView, TopView};
    api::verdict::{AdviceView, Severity, VerdictView};
    cli::{Cli, Outcome, run};
    cli::signals::{StopSignals};
    config::{AuditSettings, BucketSettings, CollectorUrl, CollectorUrlError, HintSettings, INVITED_FILE, InitialNode,
        Loaded, LogFormat, LogSettings, MembershipSettings, MemoryLimit, MemoryPlan, Origin, Overrides, Problem,
        ReadRepair, RepairSettings, Secret, SetBy, SettingError, Settings, SettingsErrors, StorageSettings,
        StreamingSettings, TlsSettings, TraceSettings};
    http::{CheckpointError, Checkpoints, HttpLimits, Load, Observer, Opening, Origins, Port, listen, serve};
    http::access::{Need};
    http::error::{ABOUT, About, Code, ErrorContext, Failure, Told, error_page};
    http::openapi::{describe, document};
    http::router::{ROUTES, Route};
    load::{Length, Pace, Plan, Report, run};
    load::access::{Access};
    load::answer::{Answer, Response};
    load::connection::{Connection};
    load::keys::{Distribution, InvalidDistribution, Keys};
    load::pace::{self};
    load::plan::{Length, Pace, Plan};
    load::recorder::{Interval, Tally, histogram};
    load::report::{FORMAT, Generator, Latency, Point, Report, Summary};
    load::request::{Requests, SEPARATOR, Target};
    load::run::{Measured, Part, RunError, Second, run};
    load::values::{InvalidSizes, ValueSizes, Values, WrongValue};
    load::workload::{BATCH_KEYS, NAMES, Operation, PAGE_KEYS, UnknownWorkload, Workload};
    node::{AdminFile, Clock, DirectoryError, Duplicate, ExactMembership, ExactStoreError, Hint, Instruments,
        MintedWrite, Node, Phase, PlantedBug, Process, Randomness, Running, Seams, StartError, StoredBucket,
        SystemClock, Watched};
    node::memory::{Memory, PATIENCE, Room, SMALL_BYTES, Share};
    node::operation::{Acks, Atomic, AtomicAnswer, AtomicOperation, AtomicResult, AuditEntry, AuditLog, BoxFuture,
        BucketChange, BucketPatch, Caller, CallerError, ChangeRequest, ChangesPage, Condition, CursorError, EtagSet,
        ExactChanges, ExactFailure, ExactRead, Follow, FollowError, Follower, Get, GetAnswer, Grant, GrantError,
        InvitationError, Invited, JoinRequest, KeyChange, KeyUse, KeyWatch, List, ListAnswer, ListError, ListedKey,
        MadeToken, Mutation, NewToken, OperationError, Patience, Proof, Reached, RecoverRequest, ReplicaOutcome,
        ReplicaReport, Scope, Seen, Selection, Service, Since, Span, StepTime, Terms, Timeline, TokenEntry, TokenError,
        TokenFailure, TopologyError, Tracer, UseKind, Write, WriteAnswer};
    node::view::{AdviceView, BalanceView, BucketView, ClusterView, CopiesView, ExplainReplica, ExplainVersion,
        ExplainView, GroupMemberView, GroupView, HintsView, LatencyView, LevelView, LimitsView, MemberRole, MoveView,
        NodeRepairView, NodeRole, NodeState, NodeView, PairView, PartitionView, PhaseView, PlanView, Readiness,
        RepairView, RequestsView, RingView, Severity, StatusView, TaskState, TaskView, TasksView, TransitionView,
        UpgradeView, VerdictView};
    peer::{BreakReason, CallError, Caller, Condition, Handler, LONGEST_LOOK_UP, Lane, NotSentReason, PeerAddress,
        PeerAddressError, PeerStatistics, Transport, Written};
    peer::address::{PeerAddress, PeerAddressError};
    peer::http::{HttpOptions, HttpTransport, ListenerStatistics, PeerListener, PeerServer, takes_connections};
    peer::loopback::{Happening, Link, LoopbackNetwork, Witness};
    peer::messages::{Abilities, Answer, Aside, Asker, BucketCount, Candidate, Carried, ChangesAnswer, ChangesAsk,
        Comparison, CopyCursor, DigestPage, Envelope, EnvelopeRef, ExactAnswer, ExactAsk, ExactPage, ExactQuery,
        ExactRequest, ExactTrouble, ForwardedWrite, Gossip, Greeting, GreetingAnswer, Held, HeldVersion, Hello,
        HelloAnswer, Holdings, KeptHints, KeysAnswer, KeysOfVnode, ListAsk, MESSAGE_VERSION, Mark, Mint, Minted,
        Newcomer, Opinion, Packed, Page, Part, PastBoot, Progress, PurgeAnswer, PurgeKey, PurgeNumbers, PurgeOrder,
        QueriedKeys, Recovery, Refusal, Reply, Request, Requests, SameRoot, StartReport, StartStage, Status, Task,
        Unsayable, UpgradeAsk, Versioned, VnodeSet, WriteFailure, decode, decode_with, encode, encode_with, only_joins};
    peer::transport::{BreakReason, CallError, Caller, Condition, Handler, LONGEST_LOOK_UP, Lane, NotSentReason,
        PeerStatistics, Transport, Written};
    protocol::{self};
    protocol::bearer::{AdminToken, BearerToken, SECRET_BYTES, TokenHash};
    protocol::causality::{BodyLengths, Content, Context, ContextToken, DecodeError, Dot, DotError, Drift, Entry, FORMAT,
        Hlc, Intent, Liveness, MAX_COUNTER, MAX_DRIFT_MS, MAX_NEW_TOKEN_CHARS, MAX_TOKEN_CHARS, Malformed, Merge,
        Modified, New, Origin, REMEMBERED_MS, Receipt, Receipts, Record, Resolve, Shown, Summary, Survivors, Text,
        TokenError, TokenKey, TokenRoom, Value, Version, VersionHead, decode_summary, decode_with_digest,
        encode_summary, encode_with_digest, token_cover_after_write, token_cover_for_get, token_cover_for_version};
    protocol::changes::{ChangeStamp, Coverage, DiskId, Expiries, FeedEntry, FeedId, FeedOrigin, FeedPhase, FeedPosition,
        FeedRound, HeldKey, Holders, KeyRead, KeyReplica, KeyState, ListedChanges, PositionError, RoundKey, RoundPage,
        Stamps};
    protocol::cluster::{BucketProperties, Change, ChangeError, ClusterNode, ClusterState, Features, Former, Grant,
        GrantError, Holder, INVITED_FOR_MS, InvitationError, Invited, Joiner, Moves, Role, Standing, StateStamp,
        TokenEntry, TokenError, Tokens, Transition, TransitionId, TransitionPhase, edited, raised, refuse_loss,
        with_admins, with_changes, with_ttl};
    protocol::cluster::change::{Change, ChangeError, Joiner};
    protocol::cluster::formation::{Formation, FormationError, Founder, FoundingTerms, Next, Offer};
    protocol::cluster::groups::{Arrangement, closed, opened, partition_of_exact, partition_of_group, regrouped,
        token_of, with_group};
    protocol::cluster::register::{Acceptor, Ask, Ballot, Proposal, Proposed, Vote};
    protocol::cluster::renewal::{CopiedFolder, Folders, NewCluster, Renewal, RenewalError};
    protocol::exact::{Dated, DatedRow, DiskTag, ExactGroup, GroupFounding, GroupHealth, GroupMember, GroupMembers,
        GroupSurvey, HeldState, Holding, KeyAction, KeyHead, KeyOperation, KeyState, LogCommand, LogEntry, LogHead,
        LogLimit, LogPayload, LogPosition, LogWrite, MOST_READ_BYTES, MemberEffect, MemberId, MemberLog, Packet,
        PacketBody, RequestNumber, RowName, SeatReport, StateHead, StateMachine, StateRow, TICK_MS, Transaction,
        TransactionEnd, TransactionOutcome, WantedMembers, WantedVoter, Work};
    protocol::listing::{Checkpoint, Cursor, CursorError, FoundRecord, ListSteps, ListedPage, ListedRecord, MergedPage,
        Selection, last_common_checkpoint, merge};
    protocol::merkle::{Comparison, LeafIndex, Shape, Tree, change_hash, compare, differing, entry_hash};
    protocol::operation::{Acks, Condition, EtagSet, ExactFailure, Mutation, OperationError, Reached, ReplicaOutcome,
        ReplicaReport, Seen, WriteAnswer};
    protocol::quorum::{Answer, Finished, Get, GetCommand, GetPlan, Group, Mergeable, Places, Put, PutProgress,
        RepairMode, ReplicaAnswer, ReplicaIndex, Want, majority};
    protocol::ring::{Member, Table, TableError, token_of, token_of_bytes, token_of_key};
    protocol::tagged::{Tagged};
    server::{Controls, NewCluster, Start, return_freed_memory, run, threads};
    server::backup::{self};
    server::backup::hashes::{of_content, of_file};
    server::backup::merged::{MergedCheckpoints, Version};
    server::invited::{accept, settings_of};
    storage::{Batch, BatchEntry, BoxFuture, Broken, Cached, Change, CheckpointReader, CommitError, CommitFault,
        Doubtful, Durability, EngineError, Entries, Health, KeyRange, MemoryStore, NotAppliedCause, OpenError, Page,
        ReadError, Recovery, Refusal, RocksOptions, RocksStore, ScanLimit, Snapshot, Space, Store, StoreStatistics,
        Syncing, least_free_bytes};
    storage::frame::{FrameError, decode, encode};
    storage::schema::{CopyKeys, FORMAT, FeedRows, ForeignKey, MetaKey, Noted, bucket_range, dated, dated_key, dated_of,
        dated_prefix, dated_until, hint_key, hints_for, hints_for_vnode, keys_range, leaf_range, parse_hint_key,
        parse_noted_key, parse_record_key, parse_tree_key, parse_vnode_key, path_of_record_key, record_key, tree_key,
        tree_key_of, undated, vnode_key, vnode_range};
    telemetry::{AuditEntry, AuditLog, Branch, Metrics, Outbox, OutboxError, RunningStep, Sample, SampleKind, Scope,
        Span, StepTime, Timeline, Tracer, parent_in};
    telemetry::metrics::{CONTENT_TYPE, Metrics};
    telemetry::tracing::{FilterTexts, LogError, LogFilter, init, last_json_line};
    telemetry::usage::{KeyUse, MOST_BUCKETS, OTHER_BUCKETS, Top, Traffic, Usage, UseKind};
    tls::{Credentials, Files, Flaw, Heard, Instead, Kind, Newcomer, Newcomers, Node, Opening, PUBLIC, PairFiles,
        Revoked, SECRET, Source, Standing, Stream, Subject, TlsError, Visitor, Which, certificate_in, opening, proven,
        provider, speaks_no_tls, write_file};
    tls::invitation::{Claim, Fingerprint, Invitation, InvitationError, fingerprint};
    tls::issue::{Authority, Issued, PrivateKey, Wanted, authority};
    tls::trust::{anybody, client, nobody};
    types::{ACCESS_SINCE, ActorId, AuthMode, BackupId, BootNumber, Bucket, BucketPattern, BucketPatternError,
        CENSUS_SINCE, CHANGES_SINCE, CallerName, ClientCertificate, ClusterId, DataIncarnation, EXACT_SINCE,
        EXPIRY_SINCE, Epoch, FIRST_MESSAGE_VERSION, FeatureLevel, GroupId, HlcStamp, InvitationId, Key, KeyError,
        KeyPath, KeyRange, LayoutVersion, Level, LevelError, Lifespan, MAX_KEY_BYTES, MessageVersions,
        MessageVersionsError, NameError, NodeId, OperationId, Order, PartitionCount, PartitionCountError, PartitionId,
        PurgeNumber, RENEWAL_SINCE, ReadLevel, RecoveryNumber, Release, ReplicationFactor, ReplicationFactorError,
        RequestId, RequestIdError, Right, RightError, Rights, RightsError, STARTS_SINCE, Separator, SeparatorError,
        Serial, SerialError, Token, TokenId, TraceParent, Ttl, TtlError, VnodeId, WebOrigin, WebOriginError, Weight,
        WeightError, WriteLevel, Zone};
    types::text::{BASE64, Hex, decode_hex, fill_digits};
}

#[cfg(feature = "sim")]
import! {
    fuzz::{Failure, Fuzzing, Measure, ParsedShape, Reading, Round, Shape, Target, parse_hex, play, read, targets};
    node::{record_of_hint};
    sim::{Detail, DiskFaults, Ending, Options, Outcome, RunOutcome, Selection, SimDisk, Traced, Violation, run};
    sim::command::{Arguments, execute};
    sim::exact::{run};
    sim::levels::{HEAD, ROWS, Row, Seen, measure, play};
    sim::linearizability::{Call, Model, Register, RegisterCall, is_linearizable};
    sim::scenario::{Action, Call, ClientPlan, FREE_KEYS, Fault, Following, KeyKind, KeyPlan, LEVELS_PLAYED_FOR, Levels,
        PLOTS_FROM, PLOT_COUNT, PlannedAction, PlannedFault, READERS_FROM, SAFETY_PHASE, Scenario, Situation, Step,
        Weather, With};
    sim::shrink::{OnProgress, Shrunk, shrink};
}
