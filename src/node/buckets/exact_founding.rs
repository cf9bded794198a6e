//! Chooses the founding members of an exact bucket's Raft group, when the group is new or has permanently lost its
//! majority (`protocol/exact/survey.rs`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::cluster::Register;
use crate::exact::{Exact, peer_with};
use crate::layout::{CurrentLayout, Layout};
use crate::operation::TopologyError;
use crate::parts::CoreParts;
use crate::runtime::Runtime;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::ExactTrouble;
use starling_protocol::cluster::ChangeError;
use starling_protocol::cluster::groups::with_group;
use starling_protocol::exact::{DiskTag, ExactGroup, GroupHealth, GroupSurvey};
use starling_types::{Bucket, NodeId};

const LOOK_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct GroupFounder {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    register: Arc<Register>,
    exact: Arc<Exact>,
}

struct FoundingRounds(Arc<GroupFounder>);

impl Recurring for FoundingRounds {
    const NAME: &'static str = "exact-founding";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let founder = &self.0;
        let layout = founder.layout.get().expect("a serving node has a layout");
        let mut troubles = founder.exact.troubles(&layout);
        troubles.retain(|(_, it)| matches!(it, ExactTrouble::NoLeader | ExactTrouble::Lost));
        join_all(troubles.iter().map(|(bucket, _)| founder.found(bucket, false))).await;
        RoundOutcome::Done
    }
}

impl GroupFounder {
    pub(crate) fn new(parts: &CoreParts, register: &Arc<Register>, exact: &Arc<Exact>) -> Self {
        let CoreParts { runtime, layout, .. } = parts.clone();
        Self { runtime, layout, register: Arc::clone(register), exact: Arc::clone(exact) }
    }

    /// Starts a task that founds new groups and refounds lost ones. The task runs until the node stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(FoundingRounds(Arc::clone(self)));
    }

    /// Refounds all groups that are waiting for an operator to accept data loss. Returns their number.
    pub(crate) async fn accept_loss(&self) -> u64 {
        let Some(layout) = self.layout.get() else { return 0 };
        let mut count = 0;
        for (bucket, _) in layout.state.features.exact_buckets() {
            count += u64::from(self.found(bucket, true).await);
        }
        count
    }

    /// Refounds a group from the copy on the node that an operator has chosen.
    ///
    /// # Errors
    /// [`TopologyError`]. The group is unchanged, unless the error says that the choice may have been applied.
    pub(crate) async fn choose(&self, bucket: &Bucket, node: &NodeId) -> Result<(), TopologyError> {
        let layout = self.layout.serving()?;
        let survey = self.exact.survey(&layout, bucket).await;
        let survey =
            survey.ok_or_else(|| TopologyError::Wrong(format!("bucket {bucket} is not exact")))?;
        let disk = chosen_disk(&layout, &survey, bucket, node)?;
        let ended = survey.group.ended();
        let decided = self.register.propose(|state| {
            if state.stamp() != layout.stamp {
                return Err(ChangeError::EpochChanged);
            }
            let mut next = with_group(state, bucket, ended.clone());
            next.features.order(bucket, |orders| orders.chosen = Some((ended.generation, disk)))?;
            Ok(next)
        });
        decided.await?;
        tracing::warn!(%bucket, %node, "an exact bucket goes on from the copy that an operator has chosen");
        self.found(bucket, false).await;
        Ok(())
    }

    /// Founds a bucket's Raft group if it has no founders yet, or refounds it if it has lost its majority. Returns true
    /// if this call retired the old group.
    pub(super) async fn found(&self, bucket: &Bucket, accepts_loss: bool) -> bool {
        let mut has_ended = false;
        while let Ok(layout) = self.layout.serving()
            && let Some(survey) = self.exact.survey(&layout, bucket).await
        {
            let is_down = |disk| peer_with(&layout, disk).is_some_and(|it| !layout.is_up(it));
            let founding = survey.founding().or_else(|| survey.founding_without(is_down));
            let next = match (founding, survey.health()) {
                (Some(founding), _) => ExactGroup { founding: Some(founding), ..survey.group },
                (None, GroupHealth::Lost) => survey.group.ended(),
                (None, GroupHealth::LostWithWrites) if accepts_loss => survey.group.ended(),
                (None, _) => break,
            };
            // The survey is valid only for this state.
            let proposed = self.register.propose(|state| match state.stamp() == layout.stamp {
                true => Ok(with_group(state, bucket, next.clone())),
                false => Err(ChangeError::EpochChanged),
            });
            let is_decided = proposed.await.is_ok();
            if is_decided && next.founding.is_none() {
                tracing::warn!(%bucket, "an exact bucket has lost its majority, and goes on from the latest copy");
                has_ended = true;
            } else if is_decided || !self.layout.is_past(&layout.stamp) {
                break;
            }
        }
        has_ended
    }
}

/// Checks that an operator may refound the group from `node`'s copy of the bucket, and returns that node's disk.
fn chosen_disk(
    layout: &Layout,
    survey: &GroupSurvey,
    bucket: &Bucket,
    node: &NodeId,
) -> Result<DiskTag, TopologyError> {
    if let Some(silent) = survey.silent().into_iter().find_map(|disk| peer_with(layout, disk)) {
        return Err(TopologyError::Silent(format!(
            "{} does not respond, and may have a copy of bucket {bucket}; start it, or declare it dead",
            silent.id
        )));
    }
    if !matches!(survey.health(), GroupHealth::LostWithWrites | GroupHealth::Disputed) {
        return Err(TopologyError::Wrong(format!(
            "bucket {bucket} does not wait for a choice, so nothing was changed; see `starling cluster status`"
        )));
    }
    let disk = layout.peer(node).map(|peer| DiskTag::from(peer.incarnation));
    let has_copy = |disk: &DiskTag| survey.report_of(*disk).is_some_and(|it| it.held.is_some());
    disk.filter(has_copy).ok_or_else(|| {
        TopologyError::Wrong(format!(
            "{node} has no copy of bucket {bucket}; `starling cluster status` names the copies"
        ))
    })
}
