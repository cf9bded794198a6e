//! The node as the HTTP API sees it.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::time::Instant;

use crate::api::buckets::BucketContents;
use crate::node::Node;
use crate::node::memory::Memory;
use crate::node::operation::{
    BoxFuture, BucketChange, BucketPatch, Caller, CallerError, ChangeRequest, Get, GetAnswer,
    Invited, List, ListAnswer, ListError, MadeToken, NewToken, Proof, RecoverRequest, Service,
    TokenEntry, TokenFailure, TopologyError, Tracer, Write,
};
use crate::node::operation::{Follow, FollowError, Follower, KeyWatch};
use crate::node::view::{
    BucketView, ClusterView, ExplainView, PlanView, Readiness, RepairView, RingView, TasksView,
};
use crate::protocol::causality::{Context, ContextToken};
use crate::protocol::operation::{OperationError, WriteAnswer};
use crate::types::{
    AuthMode, Bucket, Epoch, InvitationId, KeyPath, NodeId, RequestId, Serial, TokenId,
};

impl Service for Arc<Node> {
    fn get(&self, get: Get) -> BoxFuture<'_, Result<GetAnswer, OperationError>> {
        Box::pin(async move { self.coordinator.get(&get).await })
    }

    fn write(&self, write: Write) -> BoxFuture<'_, Result<WriteAnswer, OperationError>> {
        let writes = vec![write];
        Box::pin(async { self.coordinator.write_all(writes).await.swap_remove(0) })
    }

    fn get_all(&self, gets: Vec<Get>) -> BoxFuture<'_, Vec<Result<GetAnswer, OperationError>>> {
        Box::pin(async move { self.coordinator.get_all(&gets).await })
    }

    fn write_all(
        &self,
        writes: Vec<Write>,
    ) -> BoxFuture<'_, Vec<Result<WriteAnswer, OperationError>>> {
        Box::pin(self.coordinator.write_all(writes))
    }

    fn list(&self, list: List) -> BoxFuture<'_, Result<ListAnswer, ListError>> {
        Box::pin(self.coordinator.list(list))
    }

    fn follow(&self, follow: Follow) -> Result<Box<dyn Follower>, FollowError> {
        self.changes.follow(follow)
    }

    fn watch_key(&self, path: KeyPath) -> Result<Box<dyn KeyWatch>, FollowError> {
        self.changes.watch_key(path)
    }

    fn open_context(&self, token: &str, path: &KeyPath) -> Result<Context, TokenFailure> {
        let key = self.layout.token_key()?;
        ContextToken::open(token, path, key).map_err(|why| TokenFailure::Invalid(why.to_string()))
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
        let (node, tasks) = (self.runtime.settings.id.clone(), self.runtime.reports.view());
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

    fn bucket(&self, bucket: &Bucket) -> Result<BucketView, OperationError> {
        self.bucket_view(bucket)
    }

    fn buckets(&self) -> Result<Vec<(Bucket, BucketView)>, OperationError> {
        self.named_buckets()
    }

    fn census(&self) -> BoxFuture<'_, Result<BTreeMap<Bucket, BucketContents>, OperationError>> {
        Box::pin(Node::census(self))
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
        Box::pin(self.cluster.topology.change_bucket(bucket, change))
    }

    fn patch_bucket(
        &self,
        bucket: Bucket,
        patch: BucketPatch,
    ) -> BoxFuture<'_, Result<(BucketView, bool), TopologyError>> {
        Box::pin(self.cluster.topology.patch_bucket(bucket, patch))
    }

    fn invite(
        &self,
        id: InvitationId,
        node: NodeId,
        key: [u8; 32],
    ) -> BoxFuture<'_, Result<u64, TopologyError>> {
        let now_ms = self.runtime.clock.wall_ms();
        Box::pin(self.cluster.access.invite(id, (node, key), now_ms))
    }

    fn invited(&self, id: InvitationId) -> Result<Option<Invited>, OperationError> {
        Ok(self.layout.serving()?.state.features.invitations().remove(&id))
    }

    fn redeem(&self, id: InvitationId, key: [u8; 32]) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.access.redeem(id, key, self.runtime.clock.wall_ms()))
    }

    fn revoked(&self) -> Result<BTreeMap<Serial, u64>, OperationError> {
        Ok(self.layout.serving()?.state.features.revoked())
    }

    fn revoke(
        &self,
        serial: Serial,
        until_ms: Option<u64>,
    ) -> BoxFuture<'_, Result<(), TopologyError>> {
        let now_ms = self.runtime.clock.wall_ms();
        Box::pin(
            async move { self.cluster.access.revoke_certificate(&serial, until_ms, now_ms).await },
        )
    }

    fn auth(&self) -> AuthMode {
        self.runtime.settings.auth
    }

    fn identify(&self, proof: Proof<'_>) -> Result<Caller, CallerError> {
        self.cluster.access.identify(proof)
    }

    fn tokens(&self) -> Vec<(TokenId, Arc<TokenEntry>)> {
        self.cluster.access.all_tokens()
    }

    fn create_token(&self, new: NewToken) -> BoxFuture<'_, Result<MadeToken, TopologyError>> {
        Box::pin(self.cluster.access.create_token(new))
    }

    fn revoke_token(&self, id: TokenId) -> BoxFuture<'_, Result<(), TopologyError>> {
        Box::pin(self.cluster.access.revoke_token(id))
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
        self.runtime.clock.wall_ms()
    }
}
