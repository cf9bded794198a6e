//! Recovers a node whose data directory is *behind*: it was replaced by an older copy, such as a disk snapshot
//! (correctness, section 11, rule 4).
//!
//! ```text
//! found    a peer remembers a later state of this disk; the node restarts with a higher boot number and new actors
//!   ▼      an up-to-date majority reports the newest cluster state, and under which purge numbers keys were deleted
//! sorted   outdated vnodes are emptied, all are marked incomplete; the node serves, but does not vote
//!   ▼      the others decide the next epoch
//! done     the incomplete vnodes are filled as usual
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::cluster::register::abstains;
use crate::cluster::startup::outdated::{Judge, ReportedPurges};
use crate::cluster::{Epochs, Register};
use crate::greeting::Greetings;
use crate::greeting::{TOO_MANY_BEHIND, are_too_many_behind, voting_peers};
use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Learn;
use crate::peers::calls::Outgoing;
use crate::replica::{Disposal, former_of_this};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::Behind;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::start_error::StartError;
use crate::transfer::roles::RolesError;
use starling_peer::messages::{Answer, PurgeNumbers, Refusal, Reply, Request, VnodeDetails};
use starling_protocol::cluster::{ChangeError, Standing};
use starling_storage::schema::{hints_for_vnode, parse_hint_key};
use starling_storage::{Batch, CommitError, KeyRange, ReadError, Space, Store, Syncing};
use starling_types::{NodeId, PurgeNumber, VnodeId};

/// How long a peer has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How soon the peers are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(250);

pub(crate) struct Restoration {
    parts: CoreParts,
    greetings: Arc<Greetings>,
    epochs: Arc<Epochs>,
    register: Arc<Register>,
}

impl Restoration {
    pub(crate) fn new(
        parts: &CoreParts,
        greetings: &Arc<Greetings>,
        epochs: &Arc<Epochs>,
        register: &Arc<Register>,
    ) -> Self {
        let greetings = Arc::clone(greetings);
        let epochs = Arc::clone(epochs);
        Self { parts: parts.clone(), greetings, epochs, register: Arc::clone(register) }
    }

    /// Waits until this node may serve. That requires a majority of voters that are not known to be behind. If this
    /// node is behind, it must first drop the data that could resurrect purged keys.
    ///
    /// # Errors
    /// [`StartError`].
    pub(crate) async fn prepare(self: &Arc<Self>) -> Result<(), StartError> {
        let runtime = &self.parts.runtime;
        let past = &self.greetings.past;
        while !runtime.phase.borrow().is_over() {
            if are_too_many_behind(&self.greetings) {
                runtime.set_start_reason(TOO_MANY_BEHIND);
            } else if !matches!(past.behind(), Some(Behind::Found(_))) || self.try_to_sort().await?
            {
                break;
            }
            sleep(ASK_AGAIN).await;
        }
        Ok(())
    }

    /// Gets this node its vote back, if it is behind. Call this after [`Self::prepare`].
    pub(crate) fn start(self: &Arc<Self>) {
        if self.greetings.past.behind().is_some() {
            self.parts.runtime.run(NextEpoch(Arc::clone(self)));
        }
    }

    /// Reports this node's purge numbers to a peer that is behind.
    pub(crate) async fn answer_purge_numbers(&self) -> Reply {
        self.greetings.refuse_if_ended()?;
        let stamp = self.parts.layout.get().ok_or(Refusal::NotServing)?.stamp;
        let vnodes = &self.parts.replica.vnodes;
        // The peer keeps its records if no key was deleted, so a running purge must not delete one after this answer.
        if !self.parts.runtime.instruments.has(PlantedBug::DeletedAfterAnswer) {
            vnodes.end_begun_purges().await.map_err(|_| Refusal::StoreFailed)?;
        }
        let numbers = |vnode| (vnode, vnodes.purge_number(vnode), vnodes.promised_purge(vnode));
        let is_behind = self.greetings.past.behind().is_some();
        let numbers = vnodes.known().into_iter().map(numbers).collect();
        let purges = Box::new(PurgeNumbers { stamp, is_behind, vnodes: numbers });
        let incomplete = BTreeSet::from_iter(vnodes.incomplete());
        let details = VnodeDetails { deletions: vnodes.deletions(), incomplete };
        Ok(Answer::PurgeNumbers(purges, Box::new(details)))
    }

    /// Drops this node's unsafe data (see `sort`) if an up-to-date majority responds. Returns false if the caller must
    /// try again.
    async fn try_to_sort(&self) -> Result<bool, StartError> {
        let layout = self.parts.layout.get().expect("the layout is set before greetings begin");
        let purges = self.ask_all(&layout).await;
        let is_sound = |peer: &&Arc<Peer>| {
            purges.by_node.get(&peer.id).is_some_and(|(purges, _)| !purges.is_behind)
        };
        let has_majority =
            voting_peers(&layout).filter(is_sound).count() > layout.state.voters().count() / 2;
        // Hold this lock so that the node can't adopt another cluster state meanwhile.
        let _kept = self.epochs.kept.lock().await;
        if self.parts.layout.is_past(&layout.stamp) || self.parts.runtime.phase.borrow().is_over() {
            return Ok(false);
        }
        if has_majority && self.sort(&purges).await? {
            let sorted = Some(Behind::Sorted(layout.stamp));
            self.greetings.past.change(|lineage| lineage.behind = sorted).await?;
            return Ok(true);
        }
        let silent = layout.others().filter(|peer| !is_sound(peer)).map(|peer| peer.id.as_str());
        self.parts.runtime.set_start_reason(&why_it_waits(&layout, &Vec::from_iter(silent)));
        Ok(false)
    }

    /// Fetches purge numbers from the peers that have recorded this node's current boot. If a peer has a newer cluster
    /// state, adopts that state.
    async fn ask_all<'a>(&self, layout: &'a Layout) -> ReportedPurges<'a> {
        let deadline = Instant::now() + ASK_TIMEOUT;
        let mut asked = Vec::new();
        for peer in layout.others().filter(|peer| self.greetings.has_greeted(&peer.id)) {
            let outgoing = Outgoing {
                to: Some(peer.incarnation),
                ..Outgoing::control(Request::PurgeNumbers, deadline)
            };
            asked.push(async move {
                (peer, self.parts.peers.call_address(&peer.address(), outgoing).await)
            });
        }
        let mut by_node = BTreeMap::new();
        for (peer, answer) in join_all(asked).await {
            let Ok(Answer::PurgeNumbers(purges, details)) = answer else { continue };
            match layout.stamp.standing_of(&purges.stamp) {
                Standing::Same => drop(by_node.insert(peer.id.clone(), (*purges, *details))),
                Standing::Ahead => {
                    Arc::clone(&self.epochs)
                        .learn_from(peer.address(), Instant::now() + ASK_TIMEOUT)
                        .await;
                }
                Standing::Behind | Standing::Foreign | Standing::Forked => {}
            }
        }
        ReportedPurges { layout, by_node }
    }

    /// Drops data that could resurrect purged keys, and marks all vnodes as incomplete. Returns false and changes
    /// nothing if the decision depends on a replica that has not responded.
    async fn sort(&self, purges: &ReportedPurges<'_>) -> Result<bool, StartError> {
        let CoreParts { runtime, disk, replica, .. } = &self.parts;
        let layout = purges.layout;
        let vnodes = &replica.vnodes;
        let held: BTreeSet<VnodeId> =
            layout.own_vnodes().into_iter().chain(layout.next_vnodes()).collect();
        let hints = hinted_vnodes(&*disk.store).await.map_err(RolesError::from)?;
        let hinted = hints.iter().map(|(_, vnode)| *vnode).collect();
        let mut judge = Judge::new(purges, vnodes, disk.directory()).await?;
        if runtime.instruments.has(PlantedBug::MissedTransitionsIgnored) {
            judge.ignore_transitions();
        }
        let Some(mut outdated) = judge.outdated(&held, &hinted).await? else { return Ok(false) };
        if runtime.instruments.has(PlantedBug::BehindOnlyMerged) {
            outdated = <_>::default();
        }
        disk.directory().note_restored().await?;
        if !outdated.hints.is_empty() {
            self.report_lost_hints().await?;
        }
        if layout.own_vnodes().into_iter().any(|vnode| layout.replicas_of(vnode).places() == 1) {
            self.report_sole_copy().await?;
        }
        let disposal = Disposal::new(replica);
        for vnode in judge.kept_in_doubt(&outdated) {
            if disposal.holds_records(vnode).await.map_err(RolesError::from)? {
                self.report_lost_deletions().await?;
                break;
            }
        }
        let mut batch = Batch::default();
        for (target, vnode) in hints.iter().filter(|(_, vnode)| outdated.hints.contains(vnode)) {
            batch.delete_prefix(Space::Hints, hints_for_vnode(target.as_ref(), *vnode).start);
        }
        // The new replicas have already received the current data, so they don't need this node's former vnodes.
        let former = former_of_this(layout).into_iter().map(|(vnode, _)| vnode);
        let mut dropped: BTreeSet<VnodeId> = former.filter(|vnode| !held.contains(vnode)).collect();
        dropped.extend(&outdated.vnodes);
        replica.feeds.renew(&mut batch, &Vec::from_iter(outdated.vnodes));
        dropped.iter().for_each(|vnode| disposal.add_drop(&mut batch, *vnode));
        disposal.commit_drops(batch, &dropped, Syncing::Always).await?;
        replica.hints.count_all().await.map_err(RolesError::from)?;
        vnodes
            .mark_incomplete(
                held.iter().copied().filter(|vnode| layout.replicas_of(*vnode).places() > 1),
            )
            .await?;
        for vnode in &held {
            // The older directory has forgotten which purges this node agreed to. Those purges would then look as if
            // they ran without its consent, and raise a false alarm. So adopt the peers' highest promised purge number.
            vnodes
                .take_purge(layout, *vnode, PurgeNumber::default(), purges.promised(*vnode))
                .await?;
        }
        runtime.due.refill_now();
        tracing::warn!(
            emptied = dropped.len(),
            "the data directory is an older copy: this node receives the present data from the others. Emptied vnodes keep no write that only this node had"
        );
        Ok(true)
    }

    /// Raises the alarm for vnodes that no other replica can bring up to date.
    async fn report_sole_copy(&self) -> Result<(), CommitError> {
        tracing::error!(
            "this older copy is the only replica of some keys. In buckets with `n` = 1, keys may be missing or outdated, and deleted keys may be back. Restore those buckets from a backup, and run `starling cluster acknowledge`"
        );
        self.parts.disk.lasting_alarm("sole-copy-restored").await
    }

    /// Raises the alarm for vnodes that keep their records, although those may have been purged under another `n`.
    async fn report_lost_deletions(&self) -> Result<(), CommitError> {
        tracing::error!(
            "this older copy keeps some of its keys, because their other replicas are incomplete or restored too. Keys that were deleted after the copy was made may be back. Look for such keys, delete them again, and run `starling cluster acknowledge`"
        );
        self.parts.disk.lasting_alarm("lost-deletions").await
    }

    /// Raises the alarm for dropped hints. A purge does not prove their delivery: another copy of this node may have
    /// answered it.
    async fn report_lost_hints(&self) -> Result<(), CommitError> {
        tracing::error!(
            "this older copy has writes that some replicas lacked. They are dropped, because they could bring deleted keys back. They are lost unless another node has them"
        );
        self.parts.disk.lasting_alarm("lost-hints").await
    }
}

/// Explains why an older copy can't be sorted yet. `silent` are the peers that have not responded, or are behind too.
fn why_it_waits(layout: &Layout, silent: &[&str]) -> String {
    let others = voting_peers(layout).filter(|peer| !Arc::ptr_eq(peer, layout.this()));
    let voters = layout.state.voters().count();
    if voting_peers(layout).count() < voters && others.count() <= voters / 2 {
        return "the data directory is an older copy, and another node has lost its disk, so the rest are no majority. \
                Waiting does not help. Start all nodes that have data with `--new-cluster NAME --missing NODE`, which merges \
                their folders. If you still have this node's newer directory, put it back first"
            .into();
    }
    format!(
        "the data directory is an older copy, and has to receive the present data; waiting for {}. If all nodes run on \
         copies, start each with `--new-cluster NAME`",
        silent.join(", ")
    )
}

/// The targets and vnodes for which hints are kept.
async fn hinted_vnodes(store: &dyn Store) -> Result<Vec<(Option<NodeId>, VnodeId)>, ReadError> {
    let mut found = Vec::new();
    let mut cursor = store.cursor(Space::Hints, KeyRange::all());
    while let Some((key, _)) = cursor.next_entry().await? {
        let Ok((target, vnode, _)) = parse_hint_key(&key) else { continue };
        let end = hints_for_vnode(target.as_ref(), vnode).end;
        cursor.skip_to(end.expect("a vnode's range has an end"));
        found.push((target, vnode));
    }
    Ok(found)
}

/// Gets the other nodes to decide the next epoch, in which this node may vote again.
struct NextEpoch(Arc<Restoration>);

impl Recurring for NextEpoch {
    const NAME: &'static str = "restoring";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        match self.0.greetings.past.behind() {
            Some(_) => sleep(ASK_AGAIN).await,
            None => std::future::pending().await,
        }
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        let Restoration { parts, greetings, register, .. } = &*self.0;
        let behind = greetings.past.behind();
        let proposed = register.propose(|state| match abstains(behind, &state.stamp()) {
            true => Ok(state.next()),
            false => Err(ChangeError::Nothing),
        });
        drop(proposed.await);
        if abstains(behind, &parts.layout.get().expect("a node proposes in a layout").stamp) {
            return RoundOutcome::Waiting("the other nodes to decide the next epoch".into());
        }
        // Clear `behind` only if it is unchanged, because another rollback may have been detected meanwhile.
        let ended = greetings
            .past
            .change(|lineage| lineage.behind = lineage.behind.filter(|now| Some(*now) != behind));
        ended
            .await
            .map_or_else(|error| RoundOutcome::Failed(error.to_string()), |()| RoundOutcome::Done)
    }
}
