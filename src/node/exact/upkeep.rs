//! What a node does for its groups once a second: it starts members, applies to groups that the ring gives it, leaves
//! those that have gone on without it, and removes what has expired.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::driver::{MemberEvent, RunningMember};
use super::{Exact, disk_of, lock, wanted_members};
use crate::layout::{Layout, Peer};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::runner::{Recurring, Report, Stand};
use starling_peer::messages::{ExactAnswer, ExactAsk, ExactTrouble, Progress};
use starling_protocol::causality::REMEMBERED_MS;
use starling_protocol::cluster::{StateStamp, TransitionId};
use starling_protocol::exact::{Dated, DatedRow, GroupHealth, GroupSurvey, MemberId, Work};
use starling_types::{Bucket, GroupId, LayoutVersion, RecoveryNumber};

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a node has to tell its part in a group.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The most receipts of `Idempotency-Key`s that a bucket keeps.
const MOST_NAMED: u64 = 1_000_000;

/// The most rows of each kind that one command removes.
const TIDIED_AT_ONCE: usize = 500;

/// A follower wakes its group if something is overdue by this many ms: the leader may have died in its sleep.
const OVERDUE_MS: u64 = 2_000;

/// Starts members as soon as a cluster state names their groups.
struct SeatRounds {
    exact: Arc<Exact>,
    seen: Option<StateStamp>,
    /// What tells one ring from another.
    ring: Option<(RecoveryNumber, LayoutVersion, Option<TransitionId>)>,
}

impl Recurring for SeatRounds {
    const NAME: &'static str = "exact-members";
    const GIVES_WAY: bool = false;

    async fn due(&mut self) {
        let changed = self.exact.layout.present.wait_for(|present| *present != self.seen);
        drop(timeout(LOOK_EVERY, changed).await);
    }

    async fn round(&mut self, _report: &Report) -> Stand {
        let exact = &self.exact;
        let layout = exact.layout.get().expect("only a serving node goes on");
        let (state, mut stand) = (&layout.state, Stand::Done);
        self.seen = Some(layout.stamp);
        for (bucket, _) in state.features.exact_buckets() {
            if let Err(error) = exact.take_seat(&layout, bucket).await {
                stand = Stand::Failed(format!("bucket {bucket}: {error}"));
            }
        }
        let groups: BTreeSet<GroupId> =
            state.features.exact_buckets().map(|(_, it)| it.id).collect();
        lock(&exact.routes).retain(|group, _| groups.contains(group));
        let ended = &*lock(&exact.seated) - &groups;
        for group in ended {
            if let Err(error) = exact.leave(&layout, group).await {
                stand = Stand::Failed(error.to_string());
            }
        }
        let ring = (state.recovery, state.layout_version, state.transition_id());
        let is_new_ring = self.ring.replace(ring) != Some(ring);
        for member in lock(&exact.members).values() {
            lock(&member.sources).forget_idle();
            member.tell(if is_new_ring { MemberEvent::Wake } else { MemberEvent::Look });
        }
        stand
    }
}

/// Does the work for which other nodes are needed.
struct ExactRounds(Arc<Exact>);

impl Recurring for ExactRounds {
    const NAME: &'static str = "exact-groups";
    const GIVES_WAY: bool = false;

    async fn due(&mut self) {
        tokio::time::sleep(LOOK_EVERY).await;
    }

    async fn round(&mut self, _report: &Report) -> Stand {
        let (exact, layout) = (&self.0, self.0.layout.get().expect("only a serving node goes on"));
        let members =
            layout.state.features.exact_buckets().filter_map(|(it, _)| exact.member(&layout, it));
        let members: Vec<Arc<RunningMember>> = members.collect();
        join_all(members.iter().map(async |member| {
            exact.settle(&layout, member).await;
            drop(timeout(LOOK_EVERY, exact.tidy(member)).await);
        }))
        .await;
        match exact.troubles(&layout).first() {
            Some((bucket, trouble)) => Stand::Waiting(format!("bucket {bucket}: {trouble}")),
            None => Stand::Done,
        }
    }
}

impl Exact {
    /// Runs this node's members until it stops.
    pub fn start(self: &Arc<Self>) {
        self.runtime.run(SeatRounds { exact: Arc::clone(self), seen: None, ring: None });
        self.runtime.run(ExactRounds(Arc::clone(self)));
    }

    /// Asks all nodes for their parts in a bucket's group; `None` if the bucket is not exact.
    pub async fn survey(&self, layout: &Layout, bucket: &Bucket) -> Option<GroupSurvey> {
        let group = layout.state.features.exact(bucket)?.clone();
        let wanted = wanted_members(layout, bucket);
        let member = self.member(layout, bucket).filter(|_| wanted.contains(self.own_disk()));
        let applicant: Option<MemberId> =
            member.filter(|_| self.trouble(layout, bucket).is_some()).map(|member| member.id);
        let deadline = Instant::now() + SURVEY_TIMEOUT;
        let ask = async |peer: &Arc<Peer>| match self
            .call(layout, peer, bucket, ExactAsk::Survey(applicant), deadline)
            .await
        {
            Ok(ExactAnswer::Seat(report)) => Some((disk_of(peer), report)),
            _ => None,
        };
        let asked = layout.peers.iter().filter(|peer| layout.is_up(peer)).map(ask);
        let reports = join_all(asked).await.into_iter().flatten().collect();
        let survey = GroupSurvey {
            group,
            wanted,
            listed: layout.peers.iter().map(disk_of).collect(),
            reports,
        };
        match survey.health() {
            GroupHealth::LostWithWrites => lock(&self.lost).insert(survey.group.id),
            _ => lock(&self.lost).remove(&survey.group.id),
        };
        Some(survey)
    }

    /// What is unfinished in this node's part in each group.
    pub fn troubles(&self, layout: &Layout) -> Vec<(Bucket, ExactTrouble)> {
        let buckets = layout.state.features.exact_buckets().map(|(bucket, _)| bucket);
        buckets.filter_map(|it| Some((it.clone(), self.trouble(layout, it)?))).collect()
    }

    fn trouble(&self, layout: &Layout, bucket: &Bucket) -> Option<ExactTrouble> {
        let (wanted, disk) = (wanted_members(layout, bucket), self.own_disk());
        if !wanted.contains(disk) {
            let group = layout.state.features.exact(bucket)?.id;
            return lock(&self.seated).contains(&group).then_some(ExactTrouble::Leaving);
        }
        let Some(member) = self.member(layout, bucket) else { return Some(ExactTrouble::NoLeader) };
        let view = member.view.borrow();
        let members = &view.head.members;
        let is_own = |id: &MemberId| id.disk() == disk;
        let is_in = view.copy.is_some() && members.all().into_iter().filter(is_own).eq([member.id]);
        match view.leader {
            // No voter is left to receive it from. The group is founded again once the transition is finished.
            None if wanted.live_voters().next().is_none() => None,
            None if lock(&self.lost).contains(&member.group) => Some(ExactTrouble::Lost),
            None => Some(ExactTrouble::NoLeader),
            Some(_) if !is_in || view.is_copying => Some(ExactTrouble::Joining),
            Some(_) if !wanted.are_voters(members) => Some(ExactTrouble::Changing),
            Some(_) => None,
        }
    }

    /// Adds the exact buckets to what a transition waits for on this node.
    pub fn add_progress(&self, progress: &mut Progress) {
        let Some(layout) = self.layout.get() else { return };
        for (bucket, trouble) in self.troubles(&layout) {
            let is_incoming = wanted_members(&layout, &bucket).learners.contains(&self.own_disk());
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

    /// Tells the leader this node's id while it is not in its place, or leaves a group that is complete without it.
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

    /// When a dated row is to be removed, in ms since 1970.
    pub(super) fn due_ms(&self, dated: &Dated) -> u64 {
        let grace_ms =
            u64::try_from(self.runtime.settings.gc_grace.as_millis()).unwrap_or(u64::MAX);
        dated.ms.saturating_add(match dated.row {
            DatedRow::Expiry(_) => 0,
            DatedRow::Deletion(_) => grace_ms.max(REMEMBERED_MS),
            DatedRow::Named(_) => REMEMBERED_MS,
            // A session is dated up to an hour before its last request.
            DatedRow::Session(_) => 2 * REMEMBERED_MS,
        })
    }

    /// Has a leader remove what is due.
    async fn tidy(&self, member: &RunningMember) -> Option<()> {
        loop {
            let (copy, leads, mut surplus) = {
                let view = member.view.borrow();
                (
                    view.copy?,
                    view.leader == Some(member.id),
                    view.head.named.saturating_sub(MOST_NAMED),
                )
            };
            let now_ms =
                self.runtime.shared_ms().saturating_sub(if leads { 0 } else { OVERDUE_MS });
            if member.tidy_at_ms.load(Ordering::Relaxed) > now_ms && (surplus == 0 || !leads) {
                return None;
            }
            // Set before the read, so that rows which are applied meanwhile count. The guard covers every way out.
            member.tidy_at_ms.store(u64::MAX, Ordering::Relaxed);
            let mut next = NextTidy(member, 0);
            let mut due = self.state_copy(member.group, copy).dated(TIDIED_AT_ONCE).await.ok()?;
            next.1 = due.iter().map(|dated| self.due_ms(dated)).min().unwrap_or(u64::MAX);
            drop(next);
            due.retain(|dated| {
                let is_surplus = matches!(dated.row, DatedRow::Named(_)) && surplus > 0;
                surplus -= u64::from(is_surplus);
                is_surplus || self.due_ms(dated) <= now_ms
            });
            if due.is_empty() {
                return None;
            }
            // A follower only wakes the group by this.
            matches!(member.propose(Work::Tidy(due)).await, ExactAnswer::Taken).then_some(())?;
            let last = member.view.borrow().last;
            member.view.wait_for(|view| view.head.applied >= last || view.end.is_some()).await;
        }
    }
}

/// Lowers a member's time of the next removal when it is dropped.
struct NextTidy<'a>(&'a RunningMember, u64);

impl Drop for NextTidy<'_> {
    fn drop(&mut self) {
        self.0.tidy_at_ms.fetch_min(self.1, Ordering::Relaxed);
    }
}
