//! The API types that describe a node and the cluster, and helpers that build them.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::layout::of_documents;
pub use starling_api::buckets::{
    BucketView, DroppingView, GroupMemberView, GroupView, LevelView, MemberRole,
};
pub use starling_api::cluster::{
    ClusterView, LastBackupView, LimitsView, NodeRole, NodeState, NodeView, PartitionView,
    PhaseView, RingView, TransitionView, UpgradeView,
};
pub use starling_api::explain::{ExplainReplica, ExplainVersion, ExplainView};
pub use starling_api::repair::{HintsView, NodeRepairView, PairView, RepairView};
pub use starling_api::sites::{PullState, PullView, SiteView, SitesView};
pub use starling_api::status::{CopiesView, LatencyView, RequestsView, StatusView};
pub use starling_api::tasks::{TaskState, TaskView, TasksView};
pub use starling_api::topology::{BalanceView, MoveView, PlanView};
pub use starling_api::verdict::{AdviceView, Severity, VerdictView};
use starling_config::BucketSettings;
use starling_protocol::causality::Resolve;
use starling_protocol::cluster::Features;
use starling_types::{Bucket, Level};

/// Whether a node can serve, for `GET /readyz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Holds the reason.
    NotReady(String),
}

/// Builds a bucket's view from its N, its effective settings and its features.
pub(super) fn view_of(
    n: u8,
    settings: BucketSettings,
    features: &Features,
    bucket: &Bucket,
) -> BucketView {
    let exact = features.exact(bucket).is_some();
    let of_exact = BucketSettings {
        r: Level::Quorum,
        w: Level::Quorum,
        resolve: Resolve::Siblings,
        sloppy: false,
    };
    let documents = features.has_documents(bucket);
    let settings = if documents { of_documents(settings) } else { settings };
    let BucketSettings { r, w, resolve, sloppy } = if exact { of_exact } else { settings };
    let group_by = features.separator(bucket).cloned().map(String::from);
    let ttl = features.ttls().get(bucket).copied();
    let changes = features.feed(bucket).is_some();
    BucketView {
        n,
        next_n: None,
        r: r.into(),
        w: w.into(),
        resolve,
        sloppy,
        changes,
        ttl,
        group_by,
        exact,
        documents,
        declared: features.is_declared(bucket),
        indexes: features
            .indexes(bucket)
            .iter()
            .map(|it| (it.name.clone(), (&it.definition).into()))
            .collect(),
        index_states: <_>::default(),
        limits: features.limits(bucket).into(),
        used_bytes: None,
        sites: features.sites().list_of(bucket).into_keys().collect(),
        dropping: None,
        last_drop: features.drops().last_of(bucket),
        group: None,
        hint: None,
    }
}

/// Formats a timestamp in RFC 3339, to the millisecond.
pub(super) fn rfc3339(wall_ms: u64) -> String {
    let nanos = i128::from(wall_ms) * 1_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos)
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| "9999-12-31T23:59:59Z".into())
}
