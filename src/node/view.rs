//! The API types that describe a node and the cluster.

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

/// A time, in the one unit that fits best.
pub(crate) fn span(seconds: u64) -> String {
    match seconds {
        0..=119 => format!("{seconds} s"),
        120..=7_199 => format!("{} min", seconds / 60),
        7_200..=172_799 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}
