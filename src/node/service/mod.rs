//! The node as the HTTP API sees it.

mod backup;
mod explain;
mod keys;

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

pub use self::backup::ExactMembership;
use self::keys::only_in_exact_lists;
use crate::Node;
use crate::buckets::EditTerms;
use crate::memory::Memory;
use crate::operation::{
    Atomic, AtomicAnswer, BoxFuture, BucketChange, BucketPatch, Caller, CallerError, ChangeRequest,
    ClusterPatch, Get, GetAnswer, Invited, LimitsPatch, List, ListAnswer, ListError, MadeToken,
    NewToken, Proof, RecoverRequest, Service, Session, TokenEntry, TokenFailure, TopologyError,
    Tracer, Write,
};
use crate::operation::{FindError, Follow, FollowError, Follower, IndexQuery, KeyWatch};
use crate::operation::{
    ReplicationRequest, ReplicationResponse, SiteAddress, SiteChange, SiteOrder,
};
use crate::view::{
    BucketView, ClusterView, ExplainView, GroupView, PlanView, Readiness, RepairView, RingView,
    SitesView, TasksView,
};
use starling_api::buckets::BucketContents;
use starling_protocol::causality::{Context, ContextToken, SessionSeal};
use starling_protocol::operation::{OperationError, WriteAnswer};
use starling_types::{
    AuthMode, Bucket, Epoch, InvitationId, Key, KeyPath, Limits, NodeId, RequestId, Serial,
    SiteName, TokenId,
};

impl Node {
    /// Opens a session token that another site of a shared bucket has sealed.
    fn session_of_site(&self, token: &str, bucket: &Bucket, key: Option<&Key>) -> Option<Session> {
        let mut of_sites = self.layout.token_keys_of_sites(bucket).into_iter();
        of_sites.find_map(|(cluster, theirs)| {
            SessionSeal::new(&theirs, cluster).open(token, bucket, key)
        })
    }
}

impl Service for Arc<Node> {
    fn get(&self, get: Get) -> BoxFuture<'_, Result<GetAnswer, OperationError>> {
        Box::pin(self.serve_one(vec![get]))
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<WriteAnswer, OperationError>> {
        Box::pin(self.serve_one(vec![write]))
    }

    fn get_all(&self, gets: Vec<Get>) -> BoxFuture<'_, Vec<Result<GetAnswer, OperationError>>> {
        Box::pin(self.serve(gets))
    }

    fn write_all(
        &self,
        writes: Vec<Write>,
    ) -> BoxFuture<'_, Vec<Result<WriteAnswer, OperationError>>> {
        Box::pin(self.serve(writes))
    }

    fn atomic(&self, atomic: Atomic) -> BoxFuture<'_, Result<AtomicAnswer, OperationError>> {
        Box::pin(self.exact.atomic(atomic))
    }

    fn exact_group<'a>(&'a self, bucket: &'a Bucket) -> BoxFuture<'a, Option<GroupView>> {
        Box::pin(self.overview.group(bucket))
    }

    fn list(&self, list: List) -> BoxFuture<'_, Result<ListAnswer, ListError>> {
        Box::pin(self.serve_one(vec![list]))
    }

    fn find(&self, list: List, query: IndexQuery) -> BoxFuture<'_, Result<ListAnswer, FindError>> {
        Box::pin(self.buckets.find(list, query))
    }

    fn add_index_states<'a>(
        &'a self,
        buckets: Vec<(&'a Bucket, &'a mut BucketView)>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(self.buckets.add_index_states(buckets))
    }

    fn follow(&self, follow: Follow) -> Result<Box<dyn Follower>, FollowError> {
        self.changes.follow(follow)
    }

    fn watch_key(&self, path: KeyPath) -> Result<Box<dyn KeyWatch>, FollowError> {
        self.changes.watch_key(path)
    }

    fn open_context(&self, token: &str, path: &KeyPath) -> Result<Context, TokenFailure> {
        let key = self.layout.token_key()?;
        ContextToken::open(token, path, key).or_else(|why| {
            let mut of_sites = self.layout.token_keys_of_sites(&path.bucket).into_iter();
            let opened = of_sites.find_map(|(_, key)| ContextToken::open(token, path, &key).ok());
            opened.ok_or_else(|| TokenFailure::Invalid(why.to_string()))
        })
    }

    fn open_session(
        &self,
        token: &str,
        bucket: &Bucket,
        key: Option<&Key>,
    ) -> Result<Session, TokenFailure> {
        let layout = self.layout.serving()?;
        let opened = self.layout.session_seal(&layout).open(token, bucket, key);
        if opened.is_none() && key.is_none() && !self.exact.has(bucket) {
            return Err(only_in_exact_lists(bucket).into());
        }
        let drops = layout.state.features.drops();
        let invalid = "the session token is damaged, or belongs to another key or cluster; send the token from the last \
                       response for this key, or begin with `new`";
        match opened {
            Some(Session::OfKey(seen)) if drops.has_dropped_since(bucket, seen.finished_drops) => {
                Ok(Session::New)
            }
            opened => opened
                .or_else(|| self.session_of_site(token, bucket, key))
                .ok_or_else(|| TokenFailure::Invalid(invalid.into())),
        }
    }

    fn has_limited_buckets(&self) -> bool {
        self.layout.has_limits()
    }

    fn limits_of(&self, bucket: &Bucket) -> Limits {
        self.layout.get().map(|layout| layout.state.features.limits(bucket)).unwrap_or_default()
    }

    fn used_bytes(&self, bucket: &Bucket) -> Option<u64> {
        self.buckets.quotas.used_bytes(bucket)
    }

    fn explain(
        &self,
        path: KeyPath,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<ExplainView, OperationError>> {
        Box::pin(Node::explain(self, path, deadline))
    }

    fn cluster(&self) -> Result<ClusterView, OperationError> {
        self.cluster.topology.cluster_view()
    }

    fn overview(&self) -> BoxFuture<'_, Result<ClusterView, OperationError>> {
        Box::pin(self.overview.cluster_view(self.why_unsure()))
    }

    fn ring(&self, n: Option<u8>, next: bool) -> Result<Option<RingView>, OperationError> {
        self.ring_view(n, next)
    }

    fn repair(&self) -> Result<RepairView, OperationError> {
        self.repair_view()
    }

    fn repair_of_all(&self) -> BoxFuture<'_, Result<RepairView, OperationError>> {
        Box::pin(async move { self.overview.repair_view(self.repair_view()?).await })
    }

    fn tasks(&self) -> TasksView {
        let node = self.runtime.settings.id.clone();
        let tasks = self.runtime.reports.view();
        TasksView { node, tasks }
    }

    fn tasks_of(
        &self,
        node: NodeId,
    ) -> BoxFuture<'_, Result<Option<TasksView<String>>, OperationError>> {
        Box::pin(async move { self.overview.tasks_of(&node).await })
    }

    fn acknowledge_alarms(&self) -> Vec<String> {
        self.overview.acknowledge_alarms()
    }

    fn begin_repair(&self, accept_loss: bool) -> BoxFuture<'_, Result<u64, OperationError>> {
        Box::pin(Node::begin_repair(self, accept_loss))
    }

    fn choose_copy(
        &self,
        bucket: Bucket,
        node: NodeId,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(async move { self.buckets.founder.choose(&bucket, &node).await })
    }

    fn bucket(&self, bucket: &Bucket) -> Result<BucketView, OperationError> {
        self.buckets.view(bucket)
    }

    fn buckets(&self) -> Result<Vec<(Bucket, BucketView)>, OperationError> {
        self.buckets.named()
    }

    fn has_more_buckets_than(&self, count: usize) -> bool {
        self.buckets.names_more_than(count)
    }

    fn census(&self) -> BoxFuture<'_, Result<BTreeMap<Bucket, BucketContents>, OperationError>> {
        Box::pin(self.buckets.census())
    }

    fn plan(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>> {
        Box::pin(self.cluster.topology.plan(request))
    }

    fn apply(&self, request: ChangeRequest) -> BoxFuture<'_, Result<PlanView, TopologyError>> {
        Box::pin(self.cluster.topology.apply(request))
    }

    fn abort(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.topology.abort())
    }

    fn recover(&self, request: RecoverRequest) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.topology.recover(request))
    }

    fn finish_upgrade(&self) -> BoxFuture<'_, Result<u8, TopologyError>> {
        Box::pin(self.cluster.topology.finish_upgrade())
    }

    fn change_bucket(
        &self,
        bucket: Bucket,
        change: Option<BucketChange>,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        Box::pin(self.buckets.edit(
            bucket,
            change.map(BucketPatch::from),
            EditTerms { is_whole: true, accepts_loss: false },
        ))
    }

    fn patch_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        Box::pin(self.buckets.edit(bucket, Some(patch), EditTerms::default()))
    }

    fn set_up_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
        is_whole: bool,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        Box::pin(self.buckets.edit(bucket, Some(patch), EditTerms { is_whole, accepts_loss: true }))
    }

    fn drop_bucket(&self, bucket: Bucket) -> BoxFuture<'_, Result<BucketView, TopologyError>> {
        Box::pin(async move {
            self.buckets.drops.drop_bucket(&bucket).await?;
            Ok(self.buckets.view(&bucket)?)
        })
    }

    fn sites(&self) -> Result<SitesView, OperationError> {
        self.sharing.view()
    }

    fn change_site(
        &self,
        name: SiteName,
        order: SiteOrder,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(async move {
            let topology = &self.cluster.topology;
            match order {
                SiteOrder::Put(SiteChange { urls, ca, token }) => {
                    let address = SiteAddress { urls, ca, token };
                    let cluster = self.sharing.identify(&name, &address).await?;
                    topology.put_site(&name, cluster, &address).await
                }
                SiteOrder::Copy => {
                    self.sharing.refuse_copy()?;
                    topology.copy_again(Some(&name)).await
                }
                SiteOrder::Remove => topology.remove_site(&name).await,
            }
        })
    }

    fn rejoin_sites(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.sharing.rejoin())
    }

    fn answer_site(
        &self,
        bucket: Bucket,
        request: ReplicationRequest,
    ) -> BoxFuture<'_, Result<ReplicationResponse, TopologyError>> {
        Box::pin(self.sharing.answer(bucket, request))
    }

    fn patch_cluster(&self, patch: ClusterPatch) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.topology.patch_cluster(patch))
    }

    fn note_backup(&self) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.topology.note_backup())
    }

    fn note_histories(
        &self,
        ages_ms: Option<BTreeMap<Bucket, u64>>,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(async move {
            let layout = self.layout.serving()?;
            let buckets = ages_ms.as_ref().map(|ages| ages.keys().cloned().collect());
            let is_watched = |bucket: &Bucket| layout.state.features.feed(bucket).is_some();
            self.overview.histories.note(ages_ms.unwrap_or_default(), is_watched);
            self.cluster.topology.expect_histories(buckets).await
        })
    }

    fn invite(
        &self,
        id: InvitationId,
        node: NodeId,
        key: [u8; 32],
    ) -> BoxFuture<'_, Result<u64, TopologyError>> {
        let now_ms = self.runtime.agreed_ms();
        Box::pin(self.access.invite(id, node, key, now_ms))
    }

    fn invited(&self, id: InvitationId) -> Result<Option<Invited>, OperationError> {
        Ok(self.layout.serving()?.state.features.invitations().remove(&id))
    }

    fn redeem(&self, id: InvitationId, key: [u8; 32]) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.access.redeem(id, key, self.runtime.agreed_ms()))
    }

    fn revoked(&self) -> Result<BTreeMap<Serial, u64>, OperationError> {
        Ok(self.layout.serving()?.state.features.revoked())
    }

    fn revoke(
        &self,
        serial: Serial,
        until_ms: Option<u64>,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        let now_ms = self.runtime.agreed_ms();
        Box::pin(async move { self.access.revoke_certificate(&serial, until_ms, now_ms).await })
    }

    fn auth(&self) -> AuthMode {
        self.layout.auth()
    }

    fn identify(&self, proof: Proof<'_>) -> Result<Caller, CallerError> {
        self.access.identify(proof)
    }

    fn tokens(&self) -> Vec<(TokenId, Arc<TokenEntry>)> {
        self.access.all_tokens()
    }

    fn create_token(&self, new: NewToken) -> BoxFuture<'_, Result<MadeToken, TopologyError>> {
        Box::pin(self.access.create_token(new))
    }

    fn limit_token(
        &self,
        id: TokenId,
        limits: LimitsPatch,
    ) -> BoxFuture<'_, Result<Arc<TokenEntry>, TopologyError>> {
        Box::pin(self.access.limit_token(id, limits))
    }

    fn revoke_token(&self, id: TokenId) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.access.revoke_token(id))
    }

    fn memory(&self) -> &Memory {
        &self.runtime.memory
    }

    fn readiness(&self) -> Readiness {
        self.readiness_view()
    }

    fn epoch(&self) -> Epoch {
        self.layout.get().map_or(Epoch::default(), |layout| layout.state.epoch)
    }

    fn tracer(&self) -> Option<&Tracer> {
        self.runtime.tracer.as_ref()
    }

    fn new_request_id(&self) -> RequestId {
        RequestId::from_random(self.runtime.random.u128())
    }

    fn wall_ms(&self) -> u64 {
        self.runtime.agreed_ms()
    }
}
