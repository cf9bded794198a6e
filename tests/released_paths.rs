//! The public paths of all releases. This file compiles only while all of them exist.
//!
//! A renamed item keeps its old name as an alias. CHANGELOG.md lists the three items that were removed. After each
//! release, run `tests/checks/add-released-paths.py COMMIT`, which extends the first list.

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
        FoundValue, KeyName, MOST_DATE_BYTES, MOST_META_BYTES, MOST_META_NAMES, MOST_OPERATIONS, OperationResult, Str,
        TOO_MANY, TOO_MANY_NAMES, WRITTEN, at_index, read_object};
    api::buckets::{BucketChange, BucketContents, BucketPatch, BucketView, BucketsView, DroppingView, GrantView,
        GroupMemberView, GroupView, LevelView, ListedBucket, MemberRole, Resolve};
    api::changes::{Accepted, BalanceView, ChangeRequest, JoinRequest, MoveView, PlanView, RecoverRequest, Upgraded};
    api::checkpoints::{CheckpointView, HoldView, Manifest, PIECE_BYTES, SavedFile, SavedGroup, SavedMember, SavedTable};
    api::cluster::{ClusterPatch, ClusterView, LastBackupView, LimitsView, NodeRole, NodeState, NodeView, PartitionView,
        PhaseView, RingView, TransitionView, UpgradeView};
    api::codes::{ABOUT, About, Code};
    api::edits::{EditBody, Edited, check_document};
    api::explain::{ExplainReplica, ExplainVersion, ExplainView};
    api::feed::{ChangeView, ChangesView, DeletedKeyView, WrittenKeyView};
    api::health::{Status};
    api::index::{Index};
    api::indexes::{IndexState, IndexView, parse_indexes};
    api::invitations::{Certified, InvitationView, NewInvitation, Redemption, RevokedCertificate, RevokedView};
    api::keys::{EndOfKeys, KeyView, KeysView};
    api::limits::{LimitValues, LimitsPatch};
    api::log::{LogChange, LogView};
    api::problem::{ErrorPage, Problem, ReplicaView};
    api::repair::{ChosenCopy, HintsView, NodeRepairView, PairView, RepairBegun, RepairView};
    api::replication::{Base64Key, Base64Record, DigestsPage, ExpectedRecord, HexClusterId, HexDigest, KeyCount,
        KeyDigest, MOST_KEYS, ReplicationAsk, ReplicationRequest, ReplicationResponse};
    api::siblings::{Sibling, Siblings};
    api::sites::{PullState, PullView, ReversePull, RolledBack, SiteChange, SiteView, SitesView};
    api::status::{Acknowledged, CopiesView, LatencyView, RequestsView, StatusView};
    api::tasks::{TaskState, TaskView, TasksView};
    api::tokens::{MadeToken, TokenPatch, TokenRequest, TokenView, TokensView};
    api::top::{ManySiblingsView, RatesView, TokenRatesView, TopView};
    api::topology::{Accepted, BalanceView, ChangeRequest, JoinRequest, MoveView, PlanView, RecoverRequest, Upgraded};
    api::verdict::{AdviceView, Severity, VerdictView};
    cli::{Cli, Outcome, run};
    cli::signals::{StopSignals};
    config::{AuditSettings, BucketSettings, CollectorUrl, CollectorUrlError, HintSettings, INVITED_FILE, InitialNode,
        Loaded, LogFormat, LogSettings, MembershipSettings, MemoryLimit, MemoryPlan, MetricsSettings, Origin, Overrides,
        Problem, ReadRepair, RepairSettings, Secret, SetBy, SettingError, Settings, SettingsErrors, StorageSettings,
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
    load::request::{GROUP, Requests, SEPARATOR, Target};
    load::run::{Measured, Part, RunError, Second, run};
    load::stored::{KeySet, StoredKeys};
    load::values::{InvalidSizes, LEAST_JSON_BYTES, ValueSizes, Values, WrongValue};
    load::workload::{BATCH_KEYS, NAMES, Operation, PAGE_KEYS, UnknownWorkload, Workload};
    node::{AdminFile, Clock, DirectoryError, Duplicate, ExactMembership, ExactStoreError, Hint, Instruments,
        MintedWrite, Node, Phase, PlantedBug, Process, Randomness, Running, Seams, StartError, StoredBucket,
        SystemClock, Watched};
    node::memory::{Memory, OPERATION_BYTES, PATIENCE, Room, SMALL_BYTES, Share};
    node::operation::{Acks, Atomic, AtomicAnswer, AtomicOperation, AtomicResult, AuditEntry, AuditLog, BoxFuture,
        BucketChange, BucketPatch, Caller, CallerError, ChangeRequest, ChangesPage, ClusterPatch, Condition,
        CursorError, EtagSet, ExactChanges, ExactFailure, ExactRead, FindError, Follow, FollowError, Follower,
        Freshness, Get, GetAnswer, Grant, GrantError, IndexQuery, InvitationError, Invited, JoinRequest, KeyChange,
        KeyUse, KeyWatch, LimitsPatch, List, ListAnswer, ListError, ListedKey, MadeToken, Mutation, NewToken,
        OperationError, Patience, Proof, QueryParts, Reached, ReadFreshness, RecoverRequest, ReplicaOutcome,
        ReplicaReport, ReplicationAsk, ReplicationRequest, ReplicationResponse, RequestOptions, Scope, Seen, Selection,
        Sender, Service, Session, Since, SiteAddress, SiteChange, SiteError, SiteFailure, SiteIdentity, SiteOrder,
        SiteTransport, Span, StepTime, Terms, Timeline, TokenEntry, TokenError, TokenFailure, TopologyError, Tracer,
        UseKind, Write, WriteAnswer, WriteKind, longest_silence};
    node::view::{AdviceView, BalanceView, BucketView, ClusterView, CopiesView, DroppingView, ExplainReplica,
        ExplainVersion, ExplainView, GroupMemberView, GroupView, HintsView, LastBackupView, LatencyView, LevelView,
        LimitsView, MemberRole, MoveView, NodeRepairView, NodeRole, NodeState, NodeView, PairView, PartitionView,
        PhaseView, PlanView, PullState, PullView, Readiness, RepairView, RequestsView, RingView, Severity, SiteView,
        SitesView, StatusView, TaskState, TaskView, TasksView, TransitionView, UpgradeView, VerdictView};
    peer::{BreakReason, CallError, Caller, Condition, Handler, LONGEST_LOOK_UP, Lane, NotSentReason, PeerAddress,
        PeerAddressError, PeerStatistics, Transport, Written};
    peer::address::{PeerAddress, PeerAddressError};
    peer::http::{HttpOptions, HttpTransport, ListenerStatistics, PeerListener, PeerServer, takes_connections};
    peer::loopback::{Happening, Link, LoopbackNetwork, Witness};
    peer::messages::{Abilities, Answer, Aside, Asker, BucketCount, BuildReport, Bundle, BundleForm, Candidate, Carried,
        ChangesAnswer, ChangesAsk, Comparison, CopyCursor, DigestPage, Envelope, EnvelopeRef, ExactAnswer, ExactAsk,
        ExactPage, ExactQuery, ExactRequest, ExactTrouble, ExtendedMint, ForwardedWrite, Gossip, Greeting,
        GreetingAnswer, Held, HeldRows, HeldVersion, Hello, HelloAnswer, Holdings, IndexAnswer, IndexAsk, IndexPageEnd,
        IndexRange, KeptHints, KeyAnswer, KeyAsk, KeyReply, KeyRequest, KeysAnswer, KeysOfVnode, LastDeletion, ListAsk,
        MESSAGE_VERSION, Mark, MemberReport, Mint, Minted, Newcomer, Opinion, Packed, Page, Part, PastBoot, Progress,
        PurgeAnswer, PurgeKey, PurgeNumbers, PurgeOrder, QueriedKeys, Recovery, Refusal, Relayed, Reply, Request,
        Requests, SameRoot, StartReport, StartStage, Status, Task, Unsayable, UpgradeAsk, Versioned, VnodeDetails,
        VnodeSet, WriteFailure, decode, decode_with, encode, encode_with, lacks_unnoticed, only_joins};
    peer::transport::{BreakReason, CallError, Caller, Condition, Handler, LONGEST_LOOK_UP, Lane, NotSentReason,
        PeerStatistics, Transport, Written};
    protocol::{self};
    protocol::bearer::{AdminToken, BearerToken, SECRET_BYTES, TokenHash};
    protocol::causality::{BodyLengths, Content, Context, ContextToken, DecodeError, Dot, DotError, Drift,
        EXPIRED_AT_ONCE_MS, Entry, FORMAT, Hlc, Intent, KeySession, Liveness, MAX_COUNTER, MAX_DRIFT_MS,
        MAX_NEW_TOKEN_CHARS, MAX_TOKEN_CHARS, MOST_RECEIPTS, Malformed, Merge, Modified, New, Origin, REMEMBERED_MS,
        Receipt, Receipts, Record, Resolve, Session, SessionSeal, Shown, Summary, Survivors, Text, TokenError, TokenKey,
        TokenRoom, Value, Version, VersionHead, WRITTEN, decode_summary, decode_with_digest, encode_summary,
        encode_with_digest, token_cover_after_write, token_cover_for_get, token_cover_for_version};
    protocol::changes::{ChangeStamp, Coverage, DiskId, Expiries, FeedEntry, FeedId, FeedOrigin, FeedPhase, FeedPosition,
        FeedRound, HeldKey, Holders, KeyRead, KeyReplica, KeyState, ListedChanges, PositionError, RoundKey, RoundPage,
        Stamps, Wanted, Witness, Witnesses};
    protocol::checksum::{checksum_of};
    protocol::cluster::{BucketProperties, Change, ChangeError, ClusterNode, ClusterState, Features, Former, Grant,
        GrantError, Holder, INVITED_FOR_MS, IndexChange, IndexEdit, InvitationError, Invited, Joiner, MOST_USED_NAMES,
        Moves, RingVersion, Role, StampedState, Standing, StateDelta, StateStamp, Tenancy, TokenEntry, TokenError,
        Tokens, Transition, TransitionId, TransitionPhase, UsedNames, edited, raised, refuse_loss, with_admins,
        with_changes, with_declared, with_indexes, with_limits, with_ttl};
    protocol::cluster::change::{Change, ChangeError, Joiner};
    protocol::cluster::drops::{Drops, UnaskedName, begun, confirmed};
    protocol::cluster::formation::{Formation, FormationError, Founder, FoundingTerms, HeardOffer, Next, Offer};
    protocol::cluster::groups::{Arrangement, Emptiness, closed, opened, partition_of_exact, partition_of_group,
        refuse_moving, regrouped, regrouped_by, token_of, with_group};
    protocol::cluster::register::{Acceptor, Ask, Ballot, Proposal, Proposed, Vote};
    protocol::cluster::renewal::{CopiedFolder, Folders, NewCluster, Renewal, RenewalError};
    protocol::cluster::site_history::{SiteHistory, position_in_era, split_era};
    protocol::cluster::sites::{MOST_SITES, Site, SiteAddress, SiteError, SiteList, SiteListChange, Sites,
        refuse_other_kind, with_sites};
    protocol::document::{Counters, DocumentDraft, DocumentEdit, DocumentError, DocumentLimit, DocumentState,
        DocumentWrite, DocumentWriter, JSON_TYPE, JsonRules, JsonType, MOST_DOCUMENT_BYTES, MOST_LEVELS, MOST_OBJECTS,
        MOST_PATHS, MOST_SOURCE_BYTES, Replay, Sender, WriteKind, check_document, context_holds, edit_value,
        memory_for_record, memory_for_source};
    protocol::exact::{BuildStep, CLOCK_STEP_MS, CopyOffer, Dated, DatedRow, DiskTag, EraHead, EraTrail, ExactGroup,
        GroupBuild, GroupFounding, GroupHealth, GroupIndexes, GroupMember, GroupMembers, GroupOrders, GroupSurvey,
        HeldState, Holding, KeyAction, KeyHead, KeyOperation, KeyState, LogCommand, LogEntry, LogHead, LogLimit,
        LogPayload, LogPosition, LogWrite, MOST_FIRST_REVISION, MOST_READ_BYTES, MOST_READ_MEMORY, MOST_ROW_BYTES,
        MemberEffect, MemberId, MemberLog, NewEra, Packet, PacketBody, ReceiptAccount, ReceiptClock, RequestNumber,
        RowName, SeatReport, StateHead, StateMachine, StateRow, TICK_MS, Transaction, TransactionEnd,
        TransactionOutcome, TransactionTerms, WantedMembers, WantedVoter, Work};
    protocol::index::{BuildState, DeclaredIndex, IndexDefinition, IndexId, IndexQuery, IndexedValue, MOST_INDEXES,
        QueryParts, RecordRows, RecordTerms, RowPage, Term, ValueTerms, guess_row_bytes, key_at, positions_after,
        positions_of, positions_shown, positions_up_to};
    protocol::json_text::{without_byte_order_mark};
    protocol::listing::{Checkpoint, CopyPoint, Cursor, CursorError, FoundRecord, ListSteps, ListedPage, ListedRecord,
        MergedPage, Selection, last_common_checkpoint, merge};
    protocol::merkle::{Comparison, LeafIndex, LeafPart, PARTS, Shape, Tree, change_hash, compare, differing, entry_hash,
        packed, unpacked};
    protocol::operation::{Acks, Condition, EtagSet, ExactFailure, Mutation, OperationError, Reached, ReplicaOutcome,
        ReplicaReport, Seen, WriteAnswer};
    protocol::pull::{AllNotes, CLOCKS_MAY_DIFFER_MS, Contact, LinkId, LinkNote, PullId, PullNote, PullTrouble,
        PulledPage};
    protocol::quorum::{Answer, Finished, Get, GetCommand, GetPlan, Group, Mergeable, Places, Put, PutProgress, Quorum,
        RepairMode, ReplicaAnswer, ReplicaIndex, Want, majority};
    protocol::ring::{Member, Table, TableError, token_of, token_of_bytes, token_of_key};
    protocol::tagged::{Tagged};
    protocol::view::{ReadPolicy, RecordView};
    server::{Controls, NewCluster, Start, return_freed_memory, run, threads};
    server::backup::{ReadPolicy, ScratchMap, is_value_file};
    server::backup::hashes::{of_content, of_file};
    server::backup::merged::{MergedCheckpoints, Version};
    server::invited::{accept, settings_of};
    storage::{Batch, BatchEntry, BoxFuture, Broken, Cached, Change, CheckpointReader, CommitError, CommitFault,
        Doubtful, Durability, EngineError, Entries, FilePart, Health, KeyRange, MemoryStore, NotAppliedCause, OpenError,
        Page, Prepared, PreparedFile, ReadError, Recovery, Refusal, RocksOptions, RocksStore, ScanLimit, SlowBatches,
        Snapshot, Space, Store, StoreCursor, StoreStatistics, Syncing, least_free_bytes};
    storage::frame::{FrameError, decode, encode};
    storage::schema::{CopyKeys, FORMAT, FeedRows, ForeignKey, IndexRows, MetaKey, Noted, bucket_range, dated, dated_key,
        dated_of, dated_prefix, dated_until, hint_key, hints_for, hints_for_vnode, keys_range, leaf_paths_range,
        leaf_range, parse_hint_key, parse_noted_key, parse_record_key, parse_tree_key, parse_vnode_key,
        path_of_record_key, record_key, split_tree_key, tree_key, tree_key_of, undated, vnode_key, vnode_range};
    telemetry::{AuditEntry, AuditLog, Branch, Metrics, Outbox, OutboxError, RunningStep, Sample, SampleKind, Scope,
        Span, StepTime, Timeline, Tracer, parent_in, to_prometheus_text};
    telemetry::limited::{LimitedCounts};
    telemetry::metrics::{CONTENT_TYPE, Metrics};
    telemetry::tracing::{FilterTexts, LogError, LogFilter, init, last_json_line};
    telemetry::usage::{KeyUse, MOST_BUCKETS, OTHER_BUCKETS, Top, Traffic, Usage, UseKind};
    tls::{Credentials, Files, Flaw, Heard, Instead, Kind, Newcomer, Newcomers, Node, Opening, PUBLIC, PairFiles,
        Revoked, SECRET, Source, Standing, Stream, Subject, TlsError, Visitor, Which, certificate_in, opening, proven,
        provider, speaks_no_tls, write_file};
    tls::invitation::{Claim, Fingerprint, Invitation, InvitationError, fingerprint};
    tls::issue::{Authority, Issued, PrivateKey, Wanted, authority};
    tls::trust::{anybody, authorities, client, nobody};
    types::{ACCESS_SINCE, ACCOUNTS_SINCE, ATTEMPTS_SINCE, ActorId, AuthMode, BUNDLES_SINCE, BackupId, BootNumber,
        Bucket, BucketPattern, BucketPatternError, CENSUS_SINCE, CHANGES_SINCE, CallerName, ClientCertificate,
        ClusterId, DELTAS_SINCE, DOCUMENTS_SINCE, DROPS_SINCE, DataIncarnation, ERAS_SINCE, EXACT_SINCE, EXPIRY_SINCE,
        Epoch, Expiring, FIRST_MESSAGE_VERSION, FIRST_VOTERS_SINCE, FeatureLevel, GroupId, HlcStamp, INDEXES_SINCE,
        IndexName, InvitationId, KINDS_IN_TRANSITIONS_SINCE, Key, KeyError, KeyPath, KeyRange, LARGE_NODES_SINCE,
        LATEST_MARK_SINCE, LENIENT_JSON_SINCE, LIMITS_SINCE, LONG_INTEGERS_SINCE, LOST_SOURCES_SINCE, LayoutVersion,
        Level, LevelError, Lifespan, Limit, LimitError, Limits, MANY_BUCKETS_SINCE, MAX_KEY_BYTES, MessageVersions,
        MessageVersionsError, NameError, NodeId, OperationId, Order, PAGE_REVISIONS_SINCE, PartitionCount,
        PartitionCountError, PartitionId, PurgeNumber, RENEWAL_SINCE, ReadLevel, RecoveryNumber, Release,
        ReplicationFactor, ReplicationFactorError, RequestId, RequestIdError, Right, RightError, Rights, RightsError,
        SESSIONS_SINCE, SITES_SINCE, SITE_HISTORY_SINCE, STARTS_SINCE, Separator, SeparatorError, Serial, SerialError,
        SiteName, Token, TokenId, TraceParent, Ttl, TtlError, UNASKED_SINCE, VALUE_FILES_SINCE, VnodeId,
        WITNESSES_SINCE, WRITTEN_SINCE, WebOrigin, WebOriginError, Weight, WeightError, WriteLevel, Zone};
    types::duration::{PATTERN, parse_ms};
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
