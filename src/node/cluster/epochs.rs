//! Adopts the next state of the cluster (correctness, section 7, rules 2, 3, 6, 7 and 15).
//!
//! ```text
//! a message of a later epoch ─▶ its sender tells the state ─┐
//! a peer refuses as stale    ─▶ its state is asked for     ─┼─▶ adopt
//! gossip of a later epoch    ─▶ its state is asked for     ─┤
//! a proposal is decided here ───────────────────────────────┘
//!
//! keep     persist; the node still works with the previous state
//! adopt    keep, unless that is done already
//!          ─▶ close the gate: finish admitted changes, admit no others
//!          ─▶ work out the roles (`roles.rs`): drop vnodes without a role, empty those to be received
//!          ─▶ switch to the new layout ─▶ open the gate
//! ```
//!
//! Nodes adopt a state one after the other. Meanwhile, a request waits if it involves nodes in different epochs. While
//! the gate is closed, all writes through this node wait too. Two things keep these waits short: all nodes store a
//! decided state before any node adopts it (`register.rs`), and each node tracks in memory which vnodes it has to drop.
//!
//! Normally only the vnodes that the previous layout assigned to this node have records, and a former holder stays
//! listed until it has dropped its data. Other vnodes may have records after a disk was rolled back or holders were
//! declared dead. The hash trees and the counts of deleted keys reveal those. At startup, the node scans the disk.
//!
//! An update of a record checks its epoch while it holds the key's lock. The gate can't close while such a lock is
//! held, so no epoch can begin between the check and the commit.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::cluster::recovery::Recoveries;
use crate::disk::Disk;
use crate::disk::states::KeptState;
use crate::greeting::own_past::OwnPast;
use crate::layout::CurrentLayout;
use crate::layout::{Layout, LayoutError};
use crate::parts::CoreParts;
use crate::peers::calls::Outgoing;
use crate::peers::{Learn, Peers};
use crate::replica::Replica;
use crate::runtime::Phase;
use crate::runtime::Runtime;
use crate::transfer::Transfer;
use crate::transfer::roles::RolesError;
use starling_peer::PeerAddress;
use starling_peer::messages::{Answer, Refusal, Reply, Request};
use starling_protocol::cluster::{ClusterState, StampedState, Standing, StateDelta, StateStamp};
use starling_storage::BoxFuture;
use starling_storage::CommitError;

/// How many states [`Epochs::recent`] holds.
const RECENT_STATES: usize = 2;

/// How often a slow adoption checks whether the disk hangs.
const CHECK_DISK_EVERY: Duration = Duration::from_millis(250);

pub(crate) struct Epochs {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    transfer: Arc<Transfer>,
    past: Arc<OwnPast>,
    /// The last cluster state written to disk. The lock serializes those writes.
    pub kept: tokio::sync::Mutex<KeptState>,
    /// The last states that were proposed here or built from deltas. One state arrives up to three times.
    recent: Mutex<VecDeque<StampedState>>,
    /// Held while a state is fetched because of gossip.
    fetching: Arc<tokio::sync::Mutex<()>>,
    /// The newest state that this node has received while it has no layout.
    offered: Mutex<Option<ClusterState>>,
    /// Notified when such a state arrives.
    pub is_offered: Notify,
    pub recoveries: tokio::sync::Mutex<Recoveries>,
}

/// Why a state was not adopted.
#[derive(Debug, thiserror::Error)]
pub(super) enum AdoptError {
    #[error("another state is known for the same epoch")]
    Forked,
    #[error("it belongs to another cluster")]
    Foreign,
    #[error("a forced recovery is stored here, and not confirmed yet")]
    Overruled,
    #[error("{0}")]
    Layout(#[from] LayoutError),
    #[error("{0}")]
    Write(#[from] CommitError),
    #[error("{0}")]
    Roles(#[from] RolesError),
    #[error("its adoption was interrupted; see the log")]
    CutOff,
}

impl Epochs {
    pub(crate) fn new(parts: &CoreParts, transfer: &Arc<Transfer>, past: &Arc<OwnPast>) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        let recoveries = tokio::sync::Mutex::new(Recoveries::new(&runtime.opened));
        Self {
            runtime,
            layout,
            disk,
            replica,
            peers,
            transfer: Arc::clone(transfer),
            past: Arc::clone(past),
            recoveries,
            kept: tokio::sync::Mutex::default(),
            recent: Mutex::default(),
            fetching: Arc::default(),
            offered: Mutex::default(),
            is_offered: Notify::new(),
        }
    }

    /// Takes the newest state that this node has received while it has no layout.
    pub(crate) fn take_offered(&self) -> Option<ClusterState> {
        self.offered.lock().take()
    }

    /// Whether a forced recovery makes the current state unusable: not all survivors have stored it yet, or a later
    /// recovery has removed this node.
    pub(crate) fn is_between_recoveries(&self, present: &StateStamp) -> bool {
        // A held lock means that an update is running. The peer will ask again in that case.
        let is_pending = self.recoveries.try_lock().is_ok_and(|known| known.is_pending(present));
        let kept = self.kept.try_lock().ok().and_then(|kept| kept.stamp);
        is_pending || kept.is_some_and(|kept| kept.recovery > present.recovery)
    }

    /// Keeps a state at hand, so that its delta need not be applied.
    pub(super) fn remember(&self, state: &StampedState) {
        let mut recent = self.recent.lock();
        recent.push_front(state.clone());
        recent.truncate(RECENT_STATES);
    }

    /// The result of a delta; `None` if this node lacks its base. The result need not be decided.
    pub(crate) fn resolve(&self, delta: &StateDelta) -> Option<StampedState> {
        let layout = self.layout.get()?;
        let known = |stamp: StateStamp| match layout.stamp == stamp {
            true => Some(layout.stamped()),
            false => self.recent.lock().iter().find(|it| it.stamp == stamp).cloned(),
        };
        known(delta.result)
            .or_else(|| delta.apply(&known(delta.base)?).inspect(|it| self.remember(it)))
    }

    /// Sends the cluster state to a node that asks. `known` is that node's state, if it takes a delta.
    pub(crate) fn answer_state(&self, known: Option<&StateStamp>) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        if self.is_between_recoveries(&layout.stamp) {
            return Err(Refusal::NotServing);
        }
        Ok(state_answer(&layout, known))
    }

    fn offer(&self, state: ClusterState) {
        let mut offered = self.offered.lock();
        let version = |state: &ClusterState| (state.recovery, state.epoch);
        if offered.as_ref().is_none_or(|known| version(known) < version(&state)) {
            *offered = Some(state);
            self.is_offered.notify_one();
        }
    }
}

impl Epochs {
    /// Adopts a state if it is later than the current one. It must be the decided state of its epoch. Runs to
    /// completion even if the caller is cancelled, so that memory never refers to data dropped on disk.
    pub(super) async fn adopt(self: &Arc<Self>, state: StampedState) -> Result<(), AdoptError> {
        let epochs = Arc::clone(self);
        let adopted = self.runtime.tasks.spawn(async move {
            let mut adopting = Box::pin(epochs.go_on_to(state));
            loop {
                if let Ok(adopted) = timeout(CHECK_DISK_EVERY, &mut adopting).await {
                    epochs.layout.is_stuck.store(false, Ordering::Relaxed);
                    return adopted;
                }
                epochs.layout.is_stuck.store(epochs.disk.failure().is_some(), Ordering::Relaxed);
            }
        });
        adopted.await.unwrap_or(Err(AdoptError::CutOff))
    }

    async fn go_on_to(self: &Arc<Self>, state: StampedState) -> Result<(), AdoptError> {
        let mut kept = self.kept.lock().await;
        let present = self.layout.get().expect("the layout is set before a later state is adopted");
        let stamp = state.stamp;
        match present.stamp.standing_of(&stamp) {
            Standing::Ahead => {}
            Standing::Same | Standing::Behind => return Ok(()),
            Standing::Foreign => return Err(AdoptError::Foreign),
            Standing::Forked => {
                self.runtime.metrics.alarm("forked-state");
                return Err(AdoptError::Forked);
            }
        }
        if self.runtime.phase.borrow().is_over() {
            return Ok(());
        }
        if self.recoveries.lock().await.overrule(&stamp) {
            return Err(AdoptError::Overruled);
        }
        // Persist first, so that a node that the new state removes does not serve again after a restart.
        self.persist(&mut kept, &state).await?;
        let identity = &self.runtime.opened.identity;
        let layout = Layout::new(state, &identity.node, identity.incarnation, Some(&present));
        let layout = match layout {
            Ok(layout) => Arc::new(layout),
            Err(error) => {
                self.runtime.refuse(&error.to_string());
                return Err(error.into());
            }
        };
        if *self.runtime.phase.borrow() == Phase::Serving
            && self.replica.lacks_a_drop(&layout.state)
            && !self.replica.skips_drop(&present, &layout.state).await?
        {
            self.past.end_for_drop();
            return Ok(());
        }
        let gate = self.replica.locks.close_gate().await;
        self.transfer.work_out_roles(&layout, BTreeSet::new(), Some(&present)).await?;
        let replica = &self.replica;
        let is_new_ring = !layout.has_ring_of(&present);
        replica.past_roots.keep(&layout, is_new_ring, &replica.vnodes, &replica.trees);
        self.peers.starts.follow(&layout);
        self.layout.set(Arc::clone(&layout));
        self.peers.follow_guard();
        if !layout.state.features.has_revoked_like(&present.state.features) {
            self.peers.refuse_revoked(&layout.state);
        }
        drop(gate);
        tracing::info!(
            epoch = %stamp.epoch,
            transition = layout.state.transition.as_ref().map(|t| t.phase.name()),
            "adopted the next cluster state"
        );
        self.runtime.due.hand_off();
        self.runtime.due.refill_now();
        self.runtime.due.compare_soon();
        Ok(())
    }

    async fn persist(&self, kept: &mut KeptState, state: &StampedState) -> Result<(), CommitError> {
        self.disk.directory().keep_state(kept, state).await.inspect_err(|_| self.disk.check())
    }

    /// Stores a decided state without adopting it. After a crash, this node starts with the stored state.
    pub(crate) async fn answer_keep(self: &Arc<Self>, state: &StampedState) -> Reply {
        let mut kept = self.kept.lock().await;
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        let stamp = state.stamp;
        if *self.runtime.phase.borrow() != Phase::Serving
            || layout.stamp.standing_of(&stamp) != Standing::Ahead
            || self.recoveries.lock().await.overrule(&stamp)
        {
            return Err(Refusal::NotServing);
        }
        let persisted = self.persist(&mut kept, state).await;
        persisted.map(|()| Answer::Learnt).map_err(|_| Refusal::StoreFailed)
    }

    /// Adopts a state that a peer sends.
    pub(crate) async fn answer_learn(self: &Arc<Self>, state: StampedState) -> Reply {
        if self.layout.get().is_none() {
            self.offer(Arc::unwrap_or_clone(state.state));
            return Err(Refusal::NotServing);
        }
        match self.adopt(state).await {
            Ok(()) => Ok(Answer::Learnt),
            Err(AdoptError::Forked) => Err(Refusal::Forked),
            Err(AdoptError::Foreign) => Err(Refusal::OtherCluster),
            Err(AdoptError::Layout(_) | AdoptError::Overruled) => Err(Refusal::NotServing),
            Err(error) => {
                tracing::error!(%error, "a cluster state could not be adopted");
                Err(Refusal::StoreFailed)
            }
        }
    }

    /// Adopts the result of a delta that a peer sends.
    pub(crate) async fn answer_learn_delta(self: &Arc<Self>, delta: &StateDelta) -> Reply {
        let standing = self.layout.get().map(|layout| layout.stamp.standing_of(&delta.result));
        if matches!(standing, Some(Standing::Same | Standing::Behind)) {
            return Ok(Answer::Learnt);
        }
        self.answer_learn(self.resolve(delta).ok_or(Refusal::Unlearnt)?).await
    }

    /// Handles a later state from an unknown node, which may be a new member. The sender is not trusted, so this
    /// fetches the state from the known nodes instead.
    pub(crate) async fn ask_members(
        self: &Arc<Self>,
        announced: &StateStamp,
        deadline: Instant,
    ) -> Reply {
        let layout = self.layout.get().ok_or(Refusal::NotServing)?;
        for peer in layout.others().filter(|peer| peer.is_up()) {
            Arc::clone(self).learn_from(peer.address(), deadline).await;
            if self.layout.is_past(&layout.stamp) {
                break;
            }
        }
        let present = self.layout.get().ok_or(Refusal::NotServing)?.stamp;
        match present.standing_of(announced) {
            Standing::Same | Standing::Behind => Ok(Answer::Learnt),
            _ => Err(Refusal::Stranger),
        }
    }

    /// Fetches the state from a peer whose gossip announces a later one.
    pub(crate) fn fetch_if_later(self: &Arc<Self>, stamp: &StateStamp, address: &str) {
        let Some(layout) = self.layout.get() else { return };
        match layout.stamp.standing_of(stamp) {
            Standing::Ahead => {}
            Standing::Forked => return self.runtime.metrics.alarm("forked-state"),
            _ => return,
        }
        let Ok(address) = PeerAddress::new(address) else { return };
        // Many peers announce a new state at about the same time.
        let Ok(fetching) = Arc::clone(&self.fetching).try_lock_owned() else { return };
        let epochs = Arc::clone(self);
        let at = layout.stamp;
        self.runtime.tasks.spawn_untracked(async move {
            let _fetching = fetching;
            let deadline = Instant::now() + crate::greeting::GREET_TIMEOUT;
            if !epochs.layout.is_past(&at) && *epochs.runtime.phase.borrow() == Phase::Serving {
                epochs.learn_from(address, deadline).await;
            }
        });
    }
}

impl Epochs {
    /// Fetches a peer's state; `None` if the peer has this node's, or does not respond.
    async fn fetch(&self, address: &PeerAddress, deadline: Instant) -> Option<StampedState> {
        let ask = |request| self.peers.call_address(address, Outgoing::control(request, deadline));
        let known = self.layout.get();
        let request = known.map_or(Request::State, |it| Request::StateAfter(Box::new(it.stamp)));
        let answer = match ask(request).await.ok()? {
            Answer::Delta(delta) => match self.resolve(&*delta?) {
                Some(state) => return Some(state),
                None => ask(Request::State).await.ok()?,
            },
            answer => answer,
        };
        let Answer::State(state) = answer else { return None };
        Some(StampedState::new(*state))
    }
}

/// The shortest response that gives a layout's state to a node that has the state `known`.
pub(super) fn state_answer(layout: &Layout, known: Option<&StateStamp>) -> Answer {
    match layout.stamped().delta.filter(|delta| Some(&delta.base) == known) {
        _ if Some(&layout.stamp) == known => Answer::Delta(None),
        Some(delta) => Answer::Delta(Some(Box::new(StateDelta::clone(&delta)))),
        None => Answer::State(Box::new(ClusterState::clone(&layout.state))),
    }
}

impl Learn for Epochs {
    fn learn_from(
        self: Arc<Self>,
        address: PeerAddress,
        deadline: Instant,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if let Some(state) = self.fetch(&address, deadline).await
                && let Err(error) = self.adopt(state).await
            {
                tracing::error!(%address, %error, "a peer's cluster state could not be adopted");
            }
        })
    }
}
