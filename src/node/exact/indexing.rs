//! Makes a leader append its bucket's index declarations to the log, and build the indexes (correctness, section 16).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use super::running::{MemberEvent, MemberView, RunningMember};
use super::stored::PAGE_BYTES;
use super::upkeep::due_buckets;
use super::{Exact, wanted_members};
use crate::layout::Layout;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::pace::Pace;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use starling_peer::messages::{BuildReport, ExactAnswer};
use starling_protocol::exact::{BuildStep, GroupBuild, GroupIndexes, Work};
use starling_protocol::index::{BuildState, DeclaredIndex};
use starling_storage::{KeyRange, ScanLimit};
use starling_types::{Bucket, Key, Order};

/// How often the groups are checked. Also the time limit of a round.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How often the groups are checked while one has work left.
const LOOK_SOON: Duration = Duration::from_millis(50);

/// The size limit of one build step. Client writes wait while a step is applied.
const STEP: ScanLimit = ScanLimit { entries: 256, bytes: PAGE_BYTES };

pub(super) struct IndexRounds {
    exact: Arc<Exact>,
    /// The layout of the last round.
    seen: Option<Arc<Layout>>,
    /// When all groups are checked again.
    all_at: Instant,
    /// The buckets that had work left in the last round.
    unfinished: BTreeSet<Bucket>,
}

impl IndexRounds {
    pub(super) fn new(exact: &Arc<Exact>) -> Self {
        let exact = Arc::clone(exact);
        Self { exact, seen: None, all_at: Instant::now(), unfinished: BTreeSet::new() }
    }
}

impl Recurring for IndexRounds {
    const NAME: &'static str = "exact-indexes";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let seen = self.seen.as_ref().map(|layout| layout.stamp);
        let changed = self.exact.layout.present.wait_for(|present| *present != seen);
        let soon = Instant::now() + if self.unfinished.is_empty() { LOOK_EVERY } else { LOOK_SOON };
        drop(timeout_at(soon.min(self.all_at), changed).await);
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let exact = &self.exact;
        let layout = self.exact.layout.get().expect("a serving node has a layout");
        let before =
            self.seen.replace(Arc::clone(&layout)).filter(|_| Instant::now() < self.all_at);
        let features = &layout.state.features;
        let mut buckets = std::mem::take(&mut self.unfinished);
        buckets.extend(due_buckets(&layout, before.as_deref()));
        let has_work = async |bucket: Bucket| {
            let is_done = match exact.member(&layout, &bucket) {
                Some(member) => matches!(
                    timeout(LOOK_EVERY, exact.keep_indexes(&layout, &member)).await,
                    Ok(Some(()))
                ),
                // The member of a new bucket starts in a moment.
                None => {
                    features.exact(&bucket).is_none()
                        || features.indexes(&bucket).is_empty()
                        || !wanted_members(&layout, &bucket).contains(exact.own_disk())
                }
            };
            (!is_done).then_some(bucket)
        };
        let has_looked = !buckets.is_empty();
        self.unfinished =
            join_all(buckets.into_iter().map(has_work)).await.into_iter().flatten().collect();
        if before.is_none() {
            self.all_at = Instant::now() + LOOK_EVERY;
        }
        if has_looked || before.is_none() {
            let states = exact.build_reports(&layout).into_iter().flat_map(|report| report.indexes);
            let building = states.filter(|(_, state)| matches!(state, BuildState::Building(_)));
            exact.runtime.metrics.indexes_building(true, building.count());
        }
        RoundOutcome::Done
    }
}

impl Exact {
    /// The indexes that this node's members have applied.
    pub(crate) fn build_reports(&self, layout: &Layout) -> Vec<BuildReport> {
        let members =
            layout.state.features.exact_buckets().filter_map(|(it, _)| self.member(layout, it));
        let report = |member: Arc<RunningMember>| BuildReport {
            bucket: member.bucket.clone(),
            indexes: member.builds.lock().clone(),
        };
        members.map(report).filter(|report| !report.indexes.is_empty()).collect()
    }

    /// The indexes that this node's member has applied, if it leads the bucket's group.
    pub(crate) fn builds_of_leader(&self, layout: &Layout, bucket: &Bucket) -> Option<BuildReport> {
        let member = self.member(layout, bucket)?;
        let leads = member.view.borrow().leader == Some(member.id);
        leads.then(|| BuildReport { bucket: bucket.clone(), indexes: member.builds.lock().clone() })
    }

    /// The declarations that a bucket's log should have.
    pub(super) fn declared_indexes(&self, layout: &Layout, bucket: &Bucket) -> Vec<DeclaredIndex> {
        let features = &layout.state.features;
        if self.runtime.instruments.has(PlantedBug::FormerIndexDropped) {
            return features.indexes(bucket).to_vec();
        }
        features.kept_indexes(bucket).cloned().collect()
    }

    /// On a leader, does the remaining index work. On a follower, wakes the group. `None` if work remains.
    async fn keep_indexes(&self, layout: &Layout, member: &RunningMember) -> Option<()> {
        let declared = self.declared_indexes(layout, &member.bucket);
        let mut pace = None;
        loop {
            let MemberView { copy, leader, head, differs, .. } = member.view.borrow().clone();
            let indexes = match copy.filter(|_| head.has_indexes() && !differs) {
                Some(copy) => {
                    member.checked(copy, self.state_copy(member.group, copy).indexes().await)?
                }
                None => GroupIndexes::default(),
            };
            *member.builds.lock() =
                indexes.all.iter().map(|(it, build)| (it.id, build.state(head.keys))).collect();
            let is_outdated = indexes.are_replaced_by(&layout.stamp, &declared);
            let running = indexes.all.into_iter().find_map(|(index, build)| match build {
                GroupBuild::Running { after, .. } => Some((index, after)),
                _ => None,
            });
            if !is_outdated && running.is_none() {
                return Some(());
            }
            if leader != Some(member.id) {
                // The leader may have died while the group was asleep.
                member.notify(MemberEvent::Wake);
                return None;
            }
            let work = match running.filter(|_| !is_outdated) {
                Some((index, after)) => {
                    Work::BuildIndex(self.next_step(member, copy?, &index, after).await?)
                }
                None => Work::DeclareIndexes(layout.stamp, declared.clone()),
            };
            matches!(member.propose(work).await, ExactAnswer::Taken).then_some(())?;
            let last = member.view.borrow().last;
            member.view.wait_for(|view| view.head.applied >= last || view.end.is_some()).await;
            pace.get_or_insert_with(|| Pace::new(&self.runtime, 0)).rest(0).await;
        }
    }

    /// Reads the next keys to add to an index that is being built. Concurrent writes are safe: the index is already
    /// declared, so they index their own keys.
    async fn next_step(
        &self,
        member: &RunningMember,
        copy: u32,
        index: &DeclaredIndex,
        after: Option<Key>,
    ) -> Option<BuildStep> {
        self.disk.refusal().is_none().then_some(())?;
        let mut rest = KeyRange::prefix(index.definition.prefix().to_owned());
        if let Some(key) = &after {
            rest = rest.resume_behind(key.as_bytes());
        }
        let read = self.state_copy(member.group, copy).values(&rest, Order::Ascending, STEP).await;
        let (values, has_more) = member.checked(copy, read)?;
        let keys = values.into_iter().map(|(key, state)| (key, state.head.revision)).collect();
        Some(BuildStep { id: index.id, after, keys, is_last: !has_more })
    }
}
