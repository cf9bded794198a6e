//! Client requests and the node's responses: the interface between the HTTP API and the coordinator. Everything here is
//! already parsed, and has no status codes yet.

mod access;
mod before;
mod changes;
mod exact;
mod find;
mod list;
mod sites;
mod touch;

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;

use tokio::time::Instant;

pub use self::access::{
    Caller, CallerError, Grant, GrantError, MadeToken, NewToken, Proof, TokenEntry, TokenError,
};
pub use self::before::{replica_count, require_unmodified};
pub use self::changes::{
    ChangesPage, Follow, FollowError, Follower, KeyChange, KeyWatch, Patience, Since,
};
pub use self::exact::{
    Atomic, AtomicAnswer, AtomicOperation, AtomicResult, ExactChanges, ExactRead,
};
pub(crate) use self::find::FoundPage;
pub(crate) use self::find::why_unchanged;
pub use self::find::{FindError, IndexQuery, QueryParts};
pub use self::list::{CursorError, List, ListAnswer, ListError, ListedKey, Selection};
pub use self::sites::{
    ReplicationAsk, ReplicationRequest, ReplicationResponse, SiteAddress, SiteChange, SiteError,
    SiteFailure, SiteIdentity, SiteOrder, SiteTransport, longest_silence,
};
pub use self::touch::{TouchError, touch};
use crate::memory::{Memory, Share};
use crate::peers::calls::CallOptions;
use crate::view::{
    BucketView, ClusterView, ExplainView, GroupView, PlanView, Readiness, RepairView, RingView,
    SitesView, TasksView,
};
use starling_api::buckets::BucketContents;
pub use starling_api::buckets::{BucketChange, BucketPatch};
pub use starling_api::cluster::ClusterPatch;
pub use starling_api::limits::LimitsPatch;
pub use starling_api::topology::{ChangeRequest, JoinRequest, RecoverRequest};
pub use starling_protocol::causality::Session;
use starling_protocol::causality::{
    Content, Context, Intent, KeySession, Modified, Shown, VersionHead,
};
use starling_protocol::cluster::StateStamp;
pub use starling_protocol::cluster::{InvitationError, Invited};
pub use starling_protocol::document::{Sender, WriteKind};
pub use starling_protocol::operation::{
    Acks, Condition, EtagSet, ExactFailure, Mutation, OperationError, Reached, ReplicaOutcome,
    ReplicaReport, Seen, WriteAnswer,
};
pub use starling_storage::BoxFuture;
pub use starling_telemetry::usage::{KeyUse, UseKind};
pub use starling_telemetry::{AuditEntry, AuditLog, Scope, Span, StepTime, Timeline, Tracer};
use starling_types::{
    AuthMode, Bucket, Epoch, InvitationId, Key, KeyPath, Level, Lifespan, Limits, NodeId,
    RequestId, Serial, SiteName, TokenId, Ttl,
};

/// The options of an operation on a key.
#[derive(Clone, Debug)]
pub struct RequestOptions {
    /// R or W. `None` uses the bucket's setting.
    pub level: Option<Level>,
    /// Whether fallbacks may stand in for replicas. `None` uses the bucket's setting.
    pub sloppy: Option<bool>,
    /// When the client stops waiting.
    pub deadline: Instant,
    /// Appears in the logs of the coordinator and the replicas.
    pub request_id: RequestId,
    /// Guarantees in addition to the level.
    pub freshness: Freshness,
}

/// The optional consistency guarantees: a session, and bounded staleness. The default has neither.
#[derive(Clone, Debug, Default)]
pub struct Freshness {
    /// Set if the client has a session, and so gets a token.
    pub session: Option<Arc<Session>>,
    /// `max_staleness` of a read. It overrides the level.
    pub max_staleness_ms: Option<NonZeroU32>,
    /// A list does not wait for read repair, which full disks refuse.
    pub is_unrepaired: bool,
    /// A list also has the values that have expired, and still take space.
    pub has_expired: bool,
}

impl Freshness {
    /// Whether the request has neither guarantee.
    pub const fn is_plain(&self) -> bool {
        self.session.is_none() && self.max_staleness_ms.is_none()
    }

    /// Whether these options are allowed when listing an ordinary bucket, which supports neither sessions nor
    /// `max_staleness`. A session token of an exact bucket is ignored instead of rejected, because it may come from a
    /// dropped bucket of the same name.
    pub(crate) fn fits_ordinary_list(&self) -> bool {
        self.max_staleness_ms.is_none()
            && matches!(self.session.as_deref(), None | Some(Session::OfBucket(..)))
    }

    /// The session, if it has seen versions of its key.
    pub(crate) fn of_key(&self) -> Option<&KeySession> {
        match self.session.as_deref()? {
            Session::OfKey(session) if !session.dots.is_empty() => Some(session),
            _ => None,
        }
    }
}

/// The session token and staleness that a read returns, if its [`Freshness`] requested them.
#[derive(Clone, Debug, Default)]
pub struct ReadFreshness {
    /// The session's next token.
    pub session: Option<Box<str>>,
    /// An upper bound on how stale the result is; 0 after a quorum read.
    pub staleness_ms: Option<u32>,
}

impl RequestOptions {
    /// The options for this request's calls to replicas, in the cluster state `at`.
    pub(super) fn of_calls(&self, at: StateStamp) -> CallOptions {
        CallOptions { at, deadline: self.deadline, request_id: Some(self.request_id.clone()) }
    }
}

/// Why a context token can't be opened.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TokenFailure {
    /// This node can't check the token now.
    #[error(transparent)]
    NotServing(#[from] OperationError),
    /// The token is not valid for this key. Holds the error message.
    #[error("{0}")]
    Invalid(String),
}

/// A read of one key.
#[derive(Clone, Debug)]
pub struct Get {
    pub path: KeyPath,
    /// Only this version (`?version=`), by its public name.
    pub version: Option<String>,
    /// Whether to return the values' bodies. False for HEAD.
    pub with_bodies: bool,
    pub terms: RequestOptions,
}

/// A write of one key.
#[derive(Clone, Debug)]
pub struct Write {
    pub mutation: Mutation,
    /// Says whether the mutation's value is a whole value or an edit.
    pub kind: WriteKind,
    /// Identifies the request, if it had an `Idempotency-Key`.
    pub intent: Option<Intent>,
    /// The `Starling-Sender` header. Only document buckets use it.
    pub sender: Option<Sender>,
    /// How long the value lives.
    pub lifespan: Lifespan,
    pub terms: RequestOptions,
}

impl Write {
    /// A PUT or a DELETE without an `Idempotency-Key`, with the bucket's `ttl`.
    pub fn new(mutation: Mutation, terms: RequestOptions) -> Self {
        let kind = WriteKind::Whole;
        let lifespan = Lifespan::OfBucket;
        Self { mutation, kind, intent: None, sender: None, lifespan, terms }
    }

    /// Whether the key's versions can make the write fail. A touch and an increment need a value.
    pub(super) fn is_conditional(&self) -> bool {
        !self.mutation.conditions.is_empty()
            || matches!(self.kind, WriteKind::Touch | WriteKind::Increment)
    }

    /// The value's expiry, in ms since 1970; 0 means never. `replaced` are the versions that it replaces.
    pub(super) fn expires_ms(
        &self,
        now_ms: u64,
        tie_ms: u64,
        of_bucket: Option<Ttl>,
        replaced: impl Iterator<Item = VersionHead>,
    ) -> u64 {
        match self.mutation.content {
            Content::Tombstone => 0,
            Content::Value(_) => {
                let of_bucket = of_bucket.map(|ttl| ttl.prolonged(tie_ms));
                self.lifespan.prolonged(tie_ms).end_ms(now_ms, of_bucket, replaced)
            }
        }
    }
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct GetAnswer {
    /// The versions to show, under the bucket's policy.
    pub shown: Shown,
    /// The length of the body in bytes, if a single value is shown without it.
    pub left_out_bytes: Option<u64>,
    /// When the shown value expires, in ms since 1970. `None` if it never does, or is deleted.
    pub expires_ms: Option<u64>,
    /// When the key was changed last; `None` if nothing is known of it.
    pub modified: Option<Modified>,
    /// Whether the key has concurrent versions, shown or not. Those may share a date, so the date does not identify
    /// the value.
    pub has_rivals: bool,
    /// How many siblings the key has (1 for a single value; 0 where nothing is shown).
    pub siblings: usize,
    /// Identifies the set of versions.
    pub set: EtagSet,
    /// The sealed context token.
    pub context: String,
    /// Which replicas answered.
    pub reached: Reached,
    /// The epoch in which the read was served.
    pub epoch: Epoch,
    /// The memory reserved for the values while they are held; `None` if they are small.
    pub share: Option<Arc<Share>>,
    /// Set in an exact bucket.
    pub exact: Option<ExactRead>,
    /// The session token and the staleness.
    pub freshness: ReadFreshness,
}

/// Why an update of the cluster state failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TopologyError {
    /// Another transition or drop is running.
    #[error("{0}")]
    Running(String),
    /// The feature level can't rise yet.
    #[error("the upgrade can't be finished yet; it waits for {0}")]
    Unfinished(String),
    /// Another site is below the oldest feature level.
    #[error(
        "{0} is below feature level 5, so it can't share buckets with this release; finish its upgrade to 0.6.0 or later"
    )]
    OldSite(String),
    /// The bucket is not empty.
    #[error("{0}")]
    NotEmpty(String),
    /// A node that has to confirm does not respond. Nothing was changed.
    #[error("{0}")]
    Silent(String),
    /// There is no transition to abort.
    #[error("no transition is running")]
    NoTransition,
    /// The cluster state has changed meanwhile.
    #[error(
        "the cluster state has changed meanwhile; check it, and retry if the request still applies"
    )]
    EpochChanged,
    /// The request declares a node dead, or a majority lost, but those nodes still respond.
    #[error("{0}")]
    Alive(String),
    /// The request is invalid for this cluster.
    #[error("{0}")]
    Wrong(String),
    /// The voters can't decide now.
    #[error("{0}")]
    NoMajority(String),
    /// An edit of the tokens is invalid.
    #[error(transparent)]
    Token(#[from] TokenError),
    /// An invitation can't be created or redeemed.
    #[error(transparent)]
    Invitation(#[from] InvitationError),
    /// A request about sites was refused.
    #[error(transparent)]
    Site(#[from] SiteError),
    /// The update was decided, but these nodes may still use the previous state.
    #[error("it was decided, but {} has not confirmed it; ask again to be sure. If its disk hangs, stop it first", names(.0))]
    Unconfirmed(Vec<NodeId>),
    /// This node can't serve now.
    #[error(transparent)]
    NotServing(#[from] OperationError),
}

fn names(nodes: &[NodeId]) -> String {
    nodes.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")
}

/// The calls that the HTTP API makes on a node. [`crate::Node`] is the only production implementation. The API's tests
/// use a scripted one, so that they can provoke every error.
pub trait Service: Send + Sync + 'static {
    fn get(&self, get: Get) -> BoxFuture<'_, Result<GetAnswer, OperationError>>;

    /// Writes or deletes a key. Once begun it runs to its end, even if the future is dropped.
    fn write(&self, write: Write) -> BoxFuture<'_, Result<WriteAnswer, OperationError>>;

    /// Reads keys for one request, with one request id and one deadline. The results are in the order of `gets`.
    fn get_all(&self, gets: Vec<Get>) -> BoxFuture<'_, Vec<Result<GetAnswer, OperationError>>>;

    /// Like `get_all`, for writes and deletions of distinct keys.
    fn write_all(
        &self,
        writes: Vec<Write>,
    ) -> BoxFuture<'_, Vec<Result<WriteAnswer, OperationError>>>;

    /// Applies operations atomically in an exact bucket.
    fn atomic(&self, atomic: Atomic) -> BoxFuture<'_, Result<AtomicAnswer, OperationError>>;

    /// The members of an exact bucket's group, by their own reports. `None` for another bucket, or if no member
    /// responds.
    fn exact_group<'a>(&'a self, bucket: &'a Bucket) -> BoxFuture<'a, Option<GroupView>>;

    /// Lists the keys of a bucket that have values.
    fn list(&self, list: List) -> BoxFuture<'_, Result<ListAnswer, ListError>>;

    /// Finds keys by an index. `list` supplies the bucket, key prefix, order and pagination. Its consistency level and
    /// key bounds are ignored.
    fn find(&self, list: List, query: IndexQuery) -> BoxFuture<'_, Result<ListAnswer, FindError>>;

    /// Fills in `index_states` of buckets. Asks all nodes, if any of the buckets has an index.
    fn add_index_states<'a>(
        &'a self,
        buckets: Vec<(&'a Bucket, &'a mut BucketView)>,
    ) -> BoxFuture<'a, ()>;

    /// Begins to follow the changes of a bucket.
    ///
    /// # Errors
    /// [`FollowError`].
    fn follow(&self, follow: Follow) -> Result<Box<dyn Follower>, FollowError>;

    /// Begins to wait for a key.
    ///
    /// # Errors
    /// [`FollowError`].
    fn watch_key(&self, path: KeyPath) -> Result<Box<dyn KeyWatch>, FollowError>;

    /// Opens a context token that a client sent for this key.
    ///
    /// # Errors
    /// [`TokenFailure`].
    fn open_context(&self, token: &str, path: &KeyPath) -> Result<Context, TokenFailure>;

    /// Verifies and decodes a session token; the word `new` starts a session. The key is `None` for a list request.
    ///
    /// # Errors
    /// [`TokenFailure`].
    fn open_session(
        &self,
        token: &str,
        bucket: &Bucket,
        key: Option<&Key>,
    ) -> Result<Session, TokenFailure>;

    /// Whether any bucket has limits. Called for every request.
    fn has_limited_buckets(&self) -> bool;

    fn limits_of(&self, bucket: &Bucket) -> Limits;

    /// The last known size of a bucket with a quota.
    fn used_bytes(&self, bucket: &Bucket) -> Option<u64>;

    /// Reports a key's replicas and their contents. Repairs nothing.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn explain(
        &self,
        path: KeyPath,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ExplainView, OperationError>>;

    /// The cluster, as far as this node knows; an error where there is no state yet.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn cluster(&self) -> Result<ClusterView, OperationError>;

    /// Like `cluster`, but also fetches the status of all nodes, and adds a verdict.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn overview(&self) -> BoxFuture<'_, Result<ClusterView, OperationError>>;

    /// The ring for replication factor `n` (default: the cluster's); with `next`, the ring after the running
    /// transition. `Ok(None)` if there is no such table.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn ring(&self, n: Option<u8>, next: bool) -> Result<Option<RingView>, OperationError>;

    /// How far replicas agree, and which hints are kept.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn repair(&self) -> Result<RepairView, OperationError>;

    /// Like `repair`, but also fetches the figures of all other nodes.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn repair_of_all(&self) -> BoxFuture<'_, Result<RepairView, OperationError>>;

    /// The recurring work of this node, and its progress.
    fn tasks(&self) -> TasksView;

    /// Fetches the tasks of another node; `Ok(None)` if it does not respond.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn tasks_of(
        &self,
        node: NodeId,
    ) -> BoxFuture<'_, Result<Option<TasksView<String>>, OperationError>>;

    /// Stops reporting the alarms that this node has raised so far, and returns their kinds.
    fn acknowledge_alarms(&self) -> Vec<String>;

    /// Compares all shared vnodes now. With `accept_loss`, gives up keys whose only copies are
    /// damaged, and returns how many.
    ///
    /// # Errors
    /// [`OperationError::NotReady`]; [`OperationError::Internal`] where not all nodes have done it.
    fn begin_repair(&self, accept_loss: bool) -> BoxFuture<'_, Result<u64, OperationError>>;

    /// Recovers an exact bucket from the copy on the node that an operator has chosen. Writes that only other copies
    /// have are lost.
    fn choose_copy(&self, bucket: Bucket, node: NodeId)
    -> BoxFuture<'_, Result<(), TopologyError>>;

    /// A bucket's properties.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn bucket(&self, bucket: &Bucket) -> Result<BucketView, OperationError>;

    /// The buckets with properties of their own.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn buckets(&self) -> Result<Vec<(Bucket, BucketView)>, OperationError>;

    /// Whether [`Self::buckets`] may return more than `count` buckets. Takes time in proportion to `count`.
    fn has_more_buckets_than(&self, count: usize) -> bool;

    /// The buckets that hold keys, and how many. Asks all nodes.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn census(&self) -> BoxFuture<'_, Result<BTreeMap<Bucket, BucketContents>, OperationError>>;

    /// Reports the data that a transition would move. Changes nothing.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn plan(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>>;

    /// Begins a transition.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn apply(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>>;

    /// Aborts the running transition.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn abort(&self) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Forces a recovery after a majority was permanently lost.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn recover(&self, request: RecoverRequest) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Raises the feature level to the highest that all nodes support, which rules out a downgrade. Returns the level.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn finish_upgrade(&self) -> BoxFuture<'_, Result<u8, TopologyError>>;

    /// Sets a bucket's properties, or resets them to the defaults. Returns the new properties, and whether work
    /// continues: data has to move, or an index is being built.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn change_bucket(
        &self,
        bucket: Bucket,
        change: Option<BucketChange>,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>>;

    /// Changes some of a bucket's properties. Returns the same as [`Service::change_bucket`].
    ///
    /// # Errors
    /// [`TopologyError`].
    fn patch_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>>;

    /// Like [`Service::patch_bucket`], or like [`Service::change_bucket`] if `is_whole`. Nodes that are down need not
    /// confirm that the bucket is empty. They move their keys of it into a file when they are back.
    fn set_up_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
        is_whole: bool,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>>;

    /// Drops a bucket, and returns its properties. If the drop takes more than a few seconds, returns early with
    /// `dropping` set.
    fn drop_bucket(&self, bucket: Bucket) -> BoxFuture<'_, Result<BucketView, TopologyError>>;

    /// The other sites, and this site's pulls from them.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn sites(&self) -> Result<SitesView, OperationError>;

    /// Adds, changes or removes a site, or has all its keys pulled again.
    fn change_site(
        &self,
        name: SiteName,
        order: SiteOrder,
    ) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Resumes sharing after this site was restored from older copies of its disks.
    fn rejoin_sites(&self) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Handles another site's request about a bucket.
    fn answer_site(
        &self,
        bucket: Bucket,
        request: ReplicationRequest,
    ) -> BoxFuture<'_, Result<ReplicationResponse, TopologyError>>;

    /// Changes the properties of the cluster.
    fn patch_cluster(&self, patch: ClusterPatch) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Notes that a complete backup has just ended.
    fn note_backup(&self) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Notes the ages of histories, in ms. With `None`, the cluster no longer expects any history.
    fn note_histories(
        &self,
        ages_ms: Option<BTreeMap<Bucket, u64>>,
    ) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Invites a node whose invitation has this public key. Returns the invitation's expiry, in ms since 1970.
    fn invite(
        &self,
        id: InvitationId,
        node: NodeId,
        key: [u8; 32],
    ) -> BoxFuture<'_, Result<u64, TopologyError>>;

    /// Looks up an invitation in this node's cluster state.
    ///
    /// # Errors
    /// [`OperationError::NotReady`].
    fn invited(&self, id: InvitationId) -> Result<Option<Invited>, OperationError>;

    /// Marks an invitation as used, and binds it to the joining node's key, whose hash is `key`.
    fn redeem(&self, id: InvitationId, key: [u8; 32]) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// The revoked certificates, each with the time when it is forgotten, in ms since 1970.
    fn revoked(&self) -> Result<BTreeMap<Serial, u64>, OperationError>;

    /// Revokes a certificate. `until_ms` is the expiry of its certificate authority, if known: the revocation can be
    /// forgotten then. Returns once every live node rejects the certificate.
    fn revoke(
        &self,
        serial: Serial,
        until_ms: Option<u64>,
    ) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// Whether callers have to authenticate.
    fn auth(&self) -> AuthMode;

    /// Authenticates a caller.
    ///
    /// # Errors
    /// [`CallerError`].
    fn identify(&self, proof: Proof<'_>) -> Result<Caller, CallerError>;

    /// The stored entries of all tokens, sorted by id.
    fn tokens(&self) -> Vec<(TokenId, Arc<TokenEntry>)>;

    /// Makes a token, which works on all nodes from then on.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn create_token(&self, new: NewToken) -> BoxFuture<'_, Result<MadeToken, TopologyError>>;

    /// Changes the limits of a token. If a second token has the same name, as during a renewal, its limits change too.
    fn limit_token(
        &self,
        id: TokenId,
        limits: LimitsPatch,
    ) -> BoxFuture<'_, Result<Arc<TokenEntry>, TopologyError>>;

    /// Revokes a token. Every node that is up refuses it from then on.
    ///
    /// # Errors
    /// [`TopologyError`].
    fn revoke_token(&self, id: TokenId) -> BoxFuture<'_, Result<(), TopologyError>>;

    /// The memory budgets for requests.
    fn memory(&self) -> &Memory;

    /// Whether the node can serve.
    fn readiness(&self) -> Readiness;

    /// The epoch of the cluster state here.
    fn epoch(&self) -> Epoch;

    /// `None` if tracing is off.
    fn tracer(&self) -> Option<&Tracer>;

    /// Generates an id for a request that has none.
    fn new_request_id(&self) -> RequestId;

    /// Wall time in milliseconds since 1970, for `Date`-like headers.
    fn wall_ms(&self) -> u64;
}
