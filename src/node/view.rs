//! What a node shows of itself and of the cluster: the types of the API, filled in by its parts.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub use crate::api::buckets::{BucketView, LevelView};
pub use crate::api::changes::{BalanceView, MoveView, PlanView};
pub use crate::api::cluster::{
    ClusterView, LimitsView, NodeRole, NodeState, NodeView, PartitionView, PhaseView, RingView,
    TransitionView, UpgradeView,
};
pub use crate::api::explain::{ExplainReplica, ExplainVersion, ExplainView};
pub use crate::api::repair::{HintsView, NodeRepairView, PairView, RepairView};
pub use crate::api::status::{CopiesView, LatencyView, RequestsView, StatusView};
pub use crate::api::tasks::{TaskState, TaskView, TasksView};
pub use crate::api::verdict::{AdviceView, Severity, VerdictView};
use crate::config::BucketSettings;
use crate::types::{Separator, Ttl};

/// Whether a node can serve, for `GET /readyz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// It can.
    Ready,
    /// It can't, and this is why.
    NotReady(String),
}

/// A bucket with an N, its default `ttl` and its groups, and all settings that are its own or the cluster's.
pub(super) fn view_of(
    n: u8,
    settings: BucketSettings,
    (ttl, separator): (Option<Ttl>, Option<&Separator>),
) -> BucketView {
    let BucketSettings { r, w, resolve, sloppy } = settings;
    let group_by = separator.cloned().map(String::from);
    BucketView { n, r: r.into(), w: w.into(), resolve, sloppy, changes: false, ttl, group_by }
}

/// A moment in RFC 3339, to the millisecond.
pub(super) fn rfc3339(wall_ms: u64) -> String {
    let nanos = i128::from(wall_ms) * 1_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos)
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| "9999-12-31T23:59:59Z".into())
}
