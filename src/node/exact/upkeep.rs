//! Maintains a node's Raft groups once a second: starts members, asks to join the groups that the ring assigns to the
//! node, and leaves the groups that have removed it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};

use super::indexing::IndexRounds;
use super::running::{MemberEvent, RunningMember};
use super::{Exact, disk_of, peer_with, wanted_members};
use crate::layout::{Layout, Peer};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{ExactAsk, ExactTrouble, MemberReport, Progress};
use starling_protocol::cluster::TransitionId;
use starling_protocol::exact::{GroupHealth, GroupSurvey, MemberId};
use starling_types::{Bucket, GroupId, LayoutVersion, RecoveryNumber};

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The timeout for a node to report its seat in a group.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// Starts members as soon as a cluster state names their groups.
struct SeatRounds {
    exact: Arc<Exact>,
    seen: Option<Arc<Layout>>,
    /// When all groups are looked at again. In between, a new epoch concerns only the buckets that it has changed.
    all_at: Instant,
    /// Identifies the ring of the last round.
    ring: Option<(RecoveryNumber, LayoutVersion, Option<TransitionId>)>,
}

impl Recurring for SeatRounds {
    const NAME: &'static str = "exact-members";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let seen = self.seen.as_ref().map(|layout| layout.stamp);
        let changed = self.exact.layout.present.wait_for(|present| *present != seen);
        drop(timeout_at(self.all_at, changed).await);
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let exact = &self.exact;
        let layout = exact.layout.get().expect("a serving node has a layout");
        let state = &layout.state;
        let mut outcome = RoundOutcome::Done;
        let before = self.seen.replace(Arc::clone(&layout));
        let before = before.filter(|it| it.has_ring_of(&layout) && Instant::now() < self.all_at);
        let buckets = due_buckets(&layout, before.as_deref());
        for bucket in &buckets {
            if let Err(error) = exact.take_seat(&layout, bucket).await {
                outcome = RoundOutcome::Failed(format!("bucket {bucket}: {error}"));
            }
            consume_budget().await;
        }
        if before.as_ref().is_some_and(|it| it.state.features.has_groups_of(&state.features))
            && buckets.is_empty()
        {
            return outcome;
        }
        let groups: BTreeSet<GroupId> =
            state.features.exact_buckets().map(|(_, it)| it.id).collect();
        exact.routes.lock().retain(|group, _| groups.contains(group));
        let ended = &*exact.seated.lock() - &groups;
        for group in ended {
            if let Err(error) = exact.leave(&layout, group).await {
                outcome = RoundOutcome::Failed(error.to_string());
            }
        }
        let ring = (state.recovery, state.layout_version, state.transition_id());
        let is_new_ring = self.ring.replace(ring) != Some(ring);
        if before.is_none() {
            self.all_at = Instant::now() + LOOK_EVERY;
        }
        for member in buckets.iter().filter_map(|bucket| exact.member(&layout, bucket)) {
            member.sources.lock().forget_idle();
            member.notify(if is_new_ring { MemberEvent::Wake } else { MemberEvent::Look });
        }
        outcome
    }
}

/// The exact buckets that have changed since an earlier layout; without one, all of them.
pub(super) fn due_buckets(layout: &Layout, before: Option<&Layout>) -> Vec<Bucket> {
    let features = &layout.state.features;
    match before.map(|before| layout.changed_buckets(Some(&before.stamped()))) {
        Some(changed) => {
            changed.iter().filter(|it| features.exact(it).is_some()).cloned().collect()
        }
        None => features.exact_buckets().map(|(bucket, _)| bucket.clone()).collect(),
    }
}

/// The periodic upkeep that needs other nodes: joining and leaving groups, and removing expired rows.
struct ExactRounds(Arc<Exact>);

impl Recurring for ExactRounds {
    const NAME: &'static str = "exact-groups";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let exact = &self.0;
        let layout = self.0.layout.get().expect("a serving node has a layout");
        let members =
            layout.state.features.exact_buckets().filter_map(|(it, _)| exact.member(&layout, it));
        let members: Vec<Arc<RunningMember>> = members.collect();
        join_all(members.iter().map(async |member| {
            exact.settle(&layout, member).await;
            drop(timeout(LOOK_EVERY, exact.tidy(member)).await);
        }))
        .await;
        let troubles = exact.troubles(&layout);
        exact.count_groups(&troubles);
        match troubles.first() {
            Some((bucket, trouble)) => RoundOutcome::Waiting(format!("bucket {bucket}: {trouble}")),
            None => RoundOutcome::Done,
        }
    }
}

impl Exact {
    /// Runs this node's members until it stops.
    pub(crate) fn start(self: &Arc<Self>) {
        self.runtime.run(SeatRounds {
            exact: Arc::clone(self),
            seen: None,
            all_at: Instant::now(),
            ring: None,
        });
        self.runtime.run(ExactRounds(Arc::clone(self)));
        self.runtime.run(IndexRounds::new(self));
    }

    /// Asks all nodes for their seats in a bucket's group; `None` if the bucket is not exact.
    pub(crate) async fn survey(&self, layout: &Layout, bucket: &Bucket) -> Option<GroupSurvey> {
        let group = layout.state.features.exact(bucket)?.clone();
        let wanted = wanted_members(layout, bucket);
        let member = self.member(layout, bucket).filter(|_| wanted.contains(self.own_disk()));
        let applicant: Option<MemberId> =
            member.filter(|_| self.trouble(layout, bucket).is_some()).map(|member| member.id);
        let deadline = Instant::now() + SURVEY_TIMEOUT;
        let ask = async |peer: &Arc<Peer>| {
            let answer =
                self.call(layout, peer, bucket, ExactAsk::Survey(applicant), deadline).await;
            Some((disk_of(peer), answer.ok()?.into_seat()?))
        };
        let asked = layout.peers.iter().filter(|peer| layout.is_up(peer)).map(ask);
        let reports = join_all(asked).await.into_iter().flatten().collect();
        let features = &layout.state.features;
        let is_planted = self.runtime.instruments.has(PlantedBug::ConsentAssumed);
        let survey = GroupSurvey {
            group,
            wanted,
            listed: layout.peers.iter().map(disk_of).collect(),
            reports,
            is_loss_accepted: features.is_loss_accepted() || is_planted,
            orders: features.orders(bucket),
        };
        if let Some(member) =
            self.member(layout, bucket).filter(|_| survey.differs(self.own_disk()))
        {
            member.notify(MemberEvent::Differs);
        }
        let mut lost = self.lost.lock();
        match survey.health() {
            GroupHealth::LostWithWrites | GroupHealth::Disputed => {
                lost.insert(survey.group.id, survey.offers())
            }
            GroupHealth::MayLive | GroupHealth::Lost => lost.remove(&survey.group.id),
        };
        Some(survey)
    }

    /// The groups in which this node's membership is not settled, with the reason.
    pub(crate) fn troubles(&self, layout: &Layout) -> Vec<(Bucket, ExactTrouble)> {
        let buckets = layout.state.features.exact_buckets().map(|(bucket, _)| bucket);
        buckets.filter_map(|it| Some((it.clone(), self.trouble(layout, it)?))).collect()
    }

    /// The reports of this node's running members.
    pub(crate) fn member_reports(&self, layout: &Layout) -> Vec<MemberReport> {
        let report = |member: Arc<RunningMember>| {
            let offers = self.lost.lock().get(&member.group).cloned().unwrap_or_default();
            let view = member.view.borrow();
            MemberReport {
                bucket: member.bucket.clone(),
                generation: member.generation,
                id: member.id,
                applied: view.head.applied,
                members: view.head.members.clone(),
                lagging: view.lagging.clone(),
                lacks_copies: view.lacks_copies,
                differs: view.differs,
                offers,
            }
        };
        let buckets = layout.state.features.exact_buckets();
        buckets.filter_map(|(bucket, _)| self.member(layout, bucket)).map(report).collect()
    }

    fn trouble(&self, layout: &Layout, bucket: &Bucket) -> Option<ExactTrouble> {
        let wanted = wanted_members(layout, bucket);
        let disk = self.own_disk();
        let member = self.member(layout, bucket);
        // A diverged copy may have writes that no other copy has, so the member does not leave.
        if member.as_ref().is_some_and(|member| member.view.borrow().differs) {
            return Some(ExactTrouble::Lost);
        }
        if !wanted.contains(disk) {
            let group = layout.state.features.exact(bucket)?.id;
            return self.seated.lock().contains(&group).then_some(ExactTrouble::Leaving);
        }
        let Some(member) = member else { return Some(ExactTrouble::NoLeader) };
        let view = member.view.borrow();
        let members = &view.head.members;
        let is_own = |id: &MemberId| id.disk() == disk;
        let is_in = view.copy.is_some() && members.all().into_iter().filter(is_own).eq([member.id]);
        // Check liveness here: an idle group sends no heartbeats, so the member does not notice a lost leader or
        // majority.
        let is_up = |id: MemberId| peer_with(layout, id.disk()).is_some_and(|it| layout.is_up(it));
        let leader = view.leader.filter(|leader| peer_with(layout, leader.disk()).is_some());
        match leader.filter(|_| members.has_majority(is_up)) {
            // No voter is left to copy the state from. The group is refounded once the transition is finished.
            None if wanted.live_voters().next().is_none() => None,
            None if self.lost.lock().contains_key(&member.group) => Some(ExactTrouble::Lost),
            None => Some(ExactTrouble::NoLeader),
            Some(_) if !is_in || view.is_copying => Some(ExactTrouble::Joining),
            Some(_) if !wanted.are_voters(members) => Some(ExactTrouble::Changing),
            Some(_) => None,
        }
    }

    /// Adds the exact buckets to this node's progress in a transition.
    pub(crate) fn add_progress(&self, progress: &mut Progress) {
        let Some(layout) = self.layout.get() else { return };
        let features = &layout.state.features;
        let awaited = self.awaited_groups(&layout);
        for (bucket, trouble) in self.troubles(&layout) {
            let is_incoming = wanted_members(&layout, &bucket).learners.contains(&self.own_disk())
                && features.exact(&bucket).is_some_and(|group| awaited.contains(&group.id));
            match trouble {
                ExactTrouble::Leaving => progress.has_dropped = false,
                ExactTrouble::Lost | ExactTrouble::NoLeader | ExactTrouble::Joining
                    if is_incoming =>
                {
                    progress.has_passed = false
                }
                _ => continue,
            }
            progress.waiting_for.push(format!("exact bucket {bucket}: {trouble}"));
        }
    }

    /// The groups that existed when this node first reported on the running transition. Waiting for later ones too would
    /// never end while buckets are being created (correctness, section 12, rule 7).
    fn awaited_groups(&self, layout: &Layout) -> BTreeSet<GroupId> {
        let mut awaited = self.awaited.lock();
        let transition = layout.state.transition_id();
        if awaited.0 != transition {
            let groups = layout.state.features.exact_buckets().map(|(_, group)| group.id);
            *awaited = (transition, groups.collect());
        }
        awaited.1.clone()
    }

    /// If this node does not have its intended role in the group yet, asks the leader for it. If the group has removed
    /// this node, deletes the local copy.
    async fn settle(&self, layout: &Layout, member: &RunningMember) {
        let Some(trouble) = self.trouble(layout, &member.bucket) else { return };
        let Some(survey) = self.survey(layout, &member.bucket).await else { return };
        let mut members = survey.agreed_members();
        if self.runtime.instruments.has(PlantedBug::LeftOnTheLeadersWord) {
            members =
                survey.latest_head().map(|head| &head.members).filter(|it| it.outgoing.is_empty());
        }
        if trouble == ExactTrouble::Leaving
            && members.is_some_and(|members| !members.contains(member.id))
            && let Err(error) = self.leave(layout, member.group).await
        {
            tracing::warn!(bucket = %member.bucket, %error, "the copy of an exact bucket was not deleted yet");
        }
    }

    /// Counts this node's groups for the metrics.
    fn count_groups(&self, troubles: &[(Bucket, ExactTrouble)]) {
        let metrics = &self.runtime.metrics;
        metrics.exact_groups("settled", self.seated.lock().len().saturating_sub(troubles.len()));
        for (state, trouble) in [
            ("lost", ExactTrouble::Lost),
            ("no-leader", ExactTrouble::NoLeader),
            ("joining", ExactTrouble::Joining),
            ("changing", ExactTrouble::Changing),
            ("leaving", ExactTrouble::Leaving),
        ] {
            metrics.exact_groups(state, troubles.iter().filter(|(_, it)| *it == trouble).count());
        }
    }
}
