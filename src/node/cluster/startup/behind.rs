//! Recovers a node whose data directory is *behind*: it was replaced by an older copy, such as a disk snapshot
//! (correctness, section 11, rule 4).
//!
//! ```text
//! found    a peer remembers a later state of this disk; the node restarts with a higher boot number and new actors
//!   ▼      an up-to-date majority reports the newest cluster state, and how far each vnode was purged
//! sorted   vnodes that missed a purge are emptied, all are marked incomplete; the node serves, but does not vote
//!   ▼      the others decide the next epoch
//! done     the incomplete vnodes are filled as usual
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::cluster::register::abstains;
use crate::cluster::{Epochs, Register};
use crate::greeting::Greetings;
use crate::greeting::{TOO_MANY_BEHIND, are_too_many_behind, voting_peers};
use crate::layout::{Layout, Peer};
use crate::parts::CoreParts;
use crate::peers::Learn;
use crate::peers::calls::Outgoing;
use crate::replica::hints::Hint;
use crate::replica::{Disposal, former_of_this};
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::Behind;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::start_error::StartError;
use crate::transfer::roles::RolesError;
use starling_peer::messages::{Answer, PurgeNumbers, Refusal, Reply, Request};
use starling_protocol::cluster::{ChangeError, Standing};
use starling_storage::schema::{hints_for_vnode, parse_hint_key};
use starling_storage::{Batch, KeyRange, ReadError, Space, Store, Syncing};
use starling_types::{LARGE_NODES_SINCE, NodeId, PurgeNumber, VnodeId};

/// How long a peer has to answer.
const ASK_TIMEOUT: Duration = Duration::from_secs(2);

/// How soon the peers are asked again.
const ASK_AGAIN: Duration = Duration::from_millis(250);

/// The purge numbers reported by the peers that have the same cluster state as this node.
struct ReportedPurges<'a> {
    layout: &'a Layout,
    by_node: BTreeMap<NodeId, PurgeNumbers>,
}

impl ReportedPurges<'_> {
    /// The current and promised purge numbers of each of the vnode's other replicas; `None` for a replica that has not
    /// responded.
    fn of(&self, vnode: VnodeId) -> Vec<Option<(PurgeNumber, PurgeNumber)>> {
        let numbers = |peer: &Arc<Peer>| {
            let vnodes = &self.by_node.get(&peer.id)?.vnodes;
            let found = vnodes.binary_search_by_key(&vnode, |(vnode, ..)| *vnode);
            Some(found.map_or_else(|_| <_>::default(), |at| (vnodes[at].1, vnodes[at].2)))
        };
        let holders = self.layout.present_holders(vnode);
        holders.iter().filter(|peer| !Arc::ptr_eq(peer, self.layout.this())).map(numbers).collect()
    }

    /// Whether this node has missed a purge of `vnode`: all other replicas have a higher purge number than `own`.
    /// `None` if the result depends on a replica that has not responded.
    fn is_overtaken(&self, vnode: VnodeId, own: PurgeNumber) -> Option<bool> {
        let others = self.of(vnode);
        if others.is_empty() || others.iter().flatten().any(|(purge, _)| *purge <= own) {
            return Some(false);
        }
        others.iter().all(Option::is_some).then_some(true)
    }
}

pub struct Restoration {
    parts: CoreParts,
    greetings: Arc<Greetings>,
    epochs: Arc<Epochs>,
    register: Arc<Register>,
}

impl Restoration {
    pub fn new(
        parts: &CoreParts,
        greetings: &Arc<Greetings>,
        epochs: &Arc<Epochs>,
        register: &Arc<Register>,
    ) -> Self {
        let (greetings, epochs) = (Arc::clone(greetings), Arc::clone(epochs));
        Self { parts: parts.clone(), greetings, epochs, register: Arc::clone(register) }
    }

    /// Waits until this node may serve. That requires a majority of voters that are not known to be behind. If this
    /// node is behind, it must first drop the data that could resurrect purged keys.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn prepare(self: &Arc<Self>) -> Result<(), StartError> {
        let (runtime, past) = (&self.parts.runtime, &self.greetings.past);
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
    pub fn start(self: &Arc<Self>) {
        if self.greetings.past.behind().is_some() {
            self.parts.runtime.run(NextEpoch(Arc::clone(self)));
        }
    }

    /// Reports this node's purge numbers to a peer that is behind.
    pub fn answer_purge_numbers(&self) -> Reply {
        self.greetings.refuse_if_ended()?;
        let stamp = self.parts.layout.get().ok_or(Refusal::NotServing)?.stamp;
        let vnodes = &self.parts.replica.vnodes;
        let numbers = |vnode| (vnode, vnodes.purge_number(vnode), vnodes.promised_purge(vnode));
        let vnodes = vnodes.known().into_iter().map(numbers).collect();
        let is_behind = self.greetings.past.behind().is_some();
        Ok(Answer::PurgeNumbers(Box::new(PurgeNumbers { stamp, is_behind, vnodes })))
    }

    /// Drops this node's unsafe data (see `sort`) if an up-to-date majority responds. Returns false if the caller must
    /// try again.
    async fn try_to_sort(&self) -> Result<bool, StartError> {
        let layout = self.parts.layout.get().expect("the layout is set before greetings begin");
        let purges = self.ask_all(&layout).await;
        let is_sound = |peer: &&Arc<Peer>| {
            purges.by_node.get(&peer.id).is_some_and(|purges| !purges.is_behind)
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
        self.parts.runtime.set_start_reason(&format!(
            "the data directory is an older copy, and has to receive the present data; waiting for {}. If all nodes run \
             on copies, start each with `--new-cluster NAME`",
            silent.collect::<Vec<_>>().join(", ")
        ));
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
            let Ok(Answer::PurgeNumbers(purges)) = answer else { continue };
            match layout.stamp.standing_of(&purges.stamp) {
                Standing::Same => drop(by_node.insert(peer.id.clone(), *purges)),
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
    async fn sort(&self, purges: &ReportedPurges<'_>) -> Result<bool, RolesError> {
        let CoreParts { runtime, disk, replica, .. } = &self.parts;
        let (layout, vnodes) = (purges.layout, &replica.vnodes);
        let held: BTreeSet<VnodeId> =
            layout.own_vnodes().into_iter().chain(layout.next_vnodes()).collect();
        let hints = hinted_vnodes(&*disk.store).await?;
        let mut overtaken = BTreeSet::new();
        for vnode in held.iter().chain(hints.iter().map(|(_, vnode)| vnode)) {
            let Some(is_overtaken) = purges.is_overtaken(*vnode, vnodes.purge_number(*vnode))
            else {
                return Ok(false);
            };
            if is_overtaken && !runtime.instruments.has(PlantedBug::BehindOnlyMerged) {
                overtaken.insert(*vnode);
            }
        }
        if self.parts.layout.level() >= LARGE_NODES_SINCE {
            disk.directory().note_restored().await?;
        }
        let outdated = hints.iter().filter(|(_, vnode)| overtaken.contains(vnode));
        let outdated = outdated.map(|(target, vnode)| hints_for_vnode(target.as_ref(), *vnode));
        let mut batch = self.dropping_hints(outdated.collect()).await?;
        // The new replicas have already received the current data, so they don't need this node's former vnodes.
        let former = former_of_this(layout).into_iter().map(|(vnode, _)| vnode);
        let mut dropped: BTreeSet<VnodeId> = former.filter(|vnode| !held.contains(vnode)).collect();
        dropped.extend(overtaken.intersection(&held));
        replica.feeds.renew(&mut batch, layout, &Vec::from_iter(&overtaken & &held));
        let disposal = Disposal::new(replica);
        dropped.iter().for_each(|vnode| disposal.add_drop(&mut batch, *vnode));
        disposal.commit_drops(batch, &dropped, Syncing::Always).await?;
        replica.hints.count_all().await?;
        vnodes
            .mark_incomplete(
                held.iter().copied().filter(|vnode| layout.replicas_of(*vnode).places() > 1),
            )
            .await?;
        for vnode in &held {
            // The older directory has forgotten which purges this node agreed to. Those purges would then look as if
            // they ran without its consent, and raise a false alarm. So adopt the peers' highest promised purge number.
            let promised =
                purges.of(*vnode).into_iter().flatten().map(|(_, promised)| promised).max();
            vnodes.take_purge(*vnode, PurgeNumber::default(), promised.unwrap_or_default()).await?;
        }
        runtime.due.refill_now();
        tracing::warn!(
            emptied = dropped.len(),
            "the data directory is an older copy: this node receives the present data from the others"
        );
        Ok(true)
    }

    /// Returns the batch that drops the hints in these ranges. Raises an alarm if any of them has counted towards a
    /// consistency level: a purge that was only begun does not prove their delivery.
    async fn dropping_hints(&self, ranges: Vec<KeyRange>) -> Result<Batch, RolesError> {
        let CoreParts { layout, disk, .. } = &self.parts;
        let (mut batch, mut counted) = (Batch::default(), 0);
        for range in ranges {
            batch.delete_prefix(Space::Hints, range.start.clone());
            let mut cursor = disk.store.cursor(Space::Hints, range);
            while let Some((_, hint)) = cursor.next_entry().await? {
                counted += usize::from(Hint::decode(&hint).is_ok_and(|hint| hint.is_counted));
            }
        }
        if counted > 0 {
            tracing::error!(
                hints = counted,
                "hints of this older copy are dropped, because they could bring deleted keys back. Their writes are lost unless they were delivered after the copy was made"
            );
            self.parts.runtime.metrics.alarm("lost-hints");
            disk.keep_alarms(layout.level()).await?;
        }
        Ok(batch)
    }
}

/// The targets and vnodes for which hints are kept.
async fn hinted_vnodes(store: &dyn Store) -> Result<Vec<(Option<NodeId>, VnodeId)>, ReadError> {
    let (mut found, mut cursor) = (Vec::new(), store.cursor(Space::Hints, KeyRange::all()));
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
