//! The API types that describe a node and the cluster.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub use starling_api::buckets::{
    BucketView, DroppingView, GroupMemberView, GroupView, LevelView, MemberRole,
};
pub use starling_api::cluster::{
    ClusterView, HistoryView, LastBackupView, LimitsView, NodeRole, NodeState, NodeView,
    PartitionView, PhaseView, RingView, TransitionView, UpgradeView,
};
pub use starling_api::explain::{ExplainReplica, ExplainVersion, ExplainView};
pub use starling_api::repair::{HintsView, NodeRepairView, PairView, RepairView};
pub use starling_api::sites::{PullState, PullView, SiteView, SitesView};
pub use starling_api::status::{CopiesView, LatencyView, RequestsView, StatusView};
pub use starling_api::tasks::{TaskState, TaskView, TasksView};
pub use starling_api::topology::{BalanceView, MoveView, PlanView};
pub use starling_api::verdict::{AdviceView, Severity, VerdictView};

/// Whether a node can serve, for `GET /readyz`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    Ready,
    /// Holds the reason.
    NotReady(String),
}

/// Formats a timestamp in RFC 3339, to the millisecond.
pub(super) fn rfc3339(wall_ms: u64) -> String {
    let nanos = i128::from(wall_ms) * 1_000_000;
    OffsetDateTime::from_unix_timestamp_nanos(nanos)
        .ok()
        .and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_else(|| "9999-12-31T23:59:59Z".into())
}

/// A time, in the one unit that fits best.
pub(crate) fn span(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        7_200..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
