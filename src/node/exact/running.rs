//! The handle of a running member: the events for its task, and the state that other tasks can see.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::Exact;
use super::copying::CopySources;
use super::driver::MemberDriver;
use super::seats::Seat;
use super::stored::ExactStoreError;
use crate::runtime::watched::Watched;
use starling_peer::messages::ExactAnswer;
use starling_protocol::exact::{
    HeldState, Holding, LogPosition, MemberId, MemberLog, Packet, SeatReport, StateHead,
    Transaction, Work,
};
use starling_protocol::index::{BuildState, IndexId};
use starling_types::{Bucket, GroupId};

/// Gets the response to a command.
pub(super) type Proposer = oneshot::Sender<ExactAnswer>;

/// Receives the index that a read has to wait for, or the member to ask instead.
pub(super) type Reader = oneshot::Sender<Result<u64, Option<MemberId>>>;

/// An input of a member's task.
pub(super) enum MemberEvent {
    Packet(Packet),
    Propose(Work, Proposer),
    Confirm(Reader),
    /// A node has applied to join with this id.
    Applicant(MemberId),
    /// Compare the members with the ring.
    Look,
    Wake,
    /// A survey has found that this node's copy diverges from the latest copy.
    Differs,
    End(MemberEnd),
}

/// Why a member no longer runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberEnd {
    /// The member may be restarted with the same id.
    Stopped,
    /// The member's disk lacks entries that it had confirmed.
    Forgotten,
    Damaged,
}

/// A member's state as other tasks see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberView {
    /// The number of the on-disk copy that holds the member's state. `None` while there is no readable state.
    pub copy: Option<u32>,
    /// The head of the applied state. The store may be ahead of it, but never behind.
    pub head: StateHead,
    /// When this member last saw the replicated clock advance. That clock determines when receipts expire.
    pub clock_seen: Option<Instant>,
    pub last: LogPosition,
    pub leader: Option<MemberId>,
    /// The members that have not caught up. A leader updates this once a second.
    pub lagging: BTreeSet<MemberId>,
    /// Too few members are up and caught up to store a write. A leader updates this once a second.
    pub lacks_copies: bool,
    /// The member is receiving a newer state, and accepts no entries meanwhile.
    pub is_copying: bool,
    /// The member's committed writes diverge from the leader's.
    pub differs: bool,
    pub end: Option<MemberEnd>,
}

/// The handle of a member's task.
pub(super) struct RunningMember {
    pub bucket: Bucket,
    pub group: GroupId,
    pub generation: u32,
    pub id: MemberId,
    pub view: Watched<MemberView>,
    /// No cleanup is due before this time, in ms since 1970.
    pub tidy_at_ms: AtomicU64,
    /// The state may contain receipts, so the leader must keep advancing the clock that expires them.
    pub has_receipts: AtomicBool,
    pub sources: Mutex<CopySources>,
    /// The states of the indexes at the last check.
    pub builds: Mutex<Vec<(IndexId, BuildState)>>,
    /// The running transactions by session and number, each with the duplicates that have arrived since.
    under_way: Mutex<BTreeMap<(u64, u64), Vec<Proposer>>>,
    inbox: mpsc::UnboundedSender<MemberEvent>,
}

/// Responds to a transaction's duplicates when the original ends, even if it is cancelled.
struct FirstCopy<'a> {
    member: &'a RunningMember,
    name: (u64, u64),
    answer: ExactAnswer,
}

impl Drop for FirstCopy<'_> {
    fn drop(&mut self) {
        let copies = self.member.under_way.lock().remove(&self.name);
        copies.into_iter().flatten().for_each(|copy| drop(copy.send(self.answer.clone())));
    }
}

impl RunningMember {
    /// Starts the task. It ends with the node at the latest. `has_copy` says that an unfinished copy is stored.
    pub(super) fn start(
        exact: &Arc<Exact>,
        bucket: &Bucket,
        group: GroupId,
        seat: Seat,
        log: MemberLog,
        has_copy: bool,
    ) -> Arc<Self> {
        let (inbox, events) = mpsc::unbounded_channel();
        let running = Arc::new(Self {
            bucket: bucket.clone(),
            group,
            generation: seat.generation,
            id: seat.id,
            view: Watched::new(MemberView::default()),
            tidy_at_ms: AtomicU64::new(0),
            has_receipts: AtomicBool::new(false),
            sources: Mutex::default(),
            builds: Mutex::default(),
            under_way: Mutex::default(),
            inbox,
        });
        let driver = MemberDriver::new(exact, &running, seat, log, has_copy);
        let tracked = exact.runtime.tasks.token();
        exact.runtime.tasks.spawn_untracked(async move {
            driver.run(events).await;
            drop(tracked);
        });
        running
    }

    /// Sends an event to the task. If the task has ended, the event and its response channel are dropped.
    pub(super) fn notify(&self, event: MemberEvent) {
        drop(self.inbox.send(event));
    }

    /// Validates a read from a copy of the state. `None` if the read failed, or if the copy was replaced meanwhile: a
    /// replaced copy is deleted, and would wrongly read as empty. Ends the task if the copy is damaged.
    pub(super) fn checked<T>(&self, copy: u32, read: Result<T, ExactStoreError>) -> Option<T> {
        (self.view.borrow().copy == Some(copy)).then_some(())?;
        if read.as_ref().is_err_and(|error| *error == ExactStoreError::Damaged) {
            self.notify(MemberEvent::End(MemberEnd::Damaged));
        }
        read.ok()
    }

    /// Ends the task, and tells why it has ended.
    pub(super) async fn stop(&self) -> MemberEnd {
        self.notify(MemberEvent::End(MemberEnd::Stopped));
        self.view.wait_for(|view| view.end.is_some()).await;
        self.view.borrow().end.unwrap_or(MemberEnd::Stopped)
    }

    /// Appends a command to the log, and waits until it is applied.
    pub(super) async fn propose(&self, work: Work) -> ExactAnswer {
        let (proposer, response) = oneshot::channel();
        self.notify(MemberEvent::Propose(work, proposer));
        response.await.unwrap_or(ExactAnswer::Undecided)
    }

    /// Proposes a transaction, unless a duplicate is running: a slow leader must not append every retry.
    pub(super) async fn transact(&self, transaction: Transaction) -> ExactAnswer {
        let name = (transaction.request.session, transaction.request.number);
        let joined = match self.under_way.lock().entry(name) {
            Entry::Occupied(mut copies) => {
                let (copy, response) = oneshot::channel();
                copies.get_mut().push(copy);
                Some(response)
            }
            Entry::Vacant(place) => {
                place.insert(Vec::new());
                None
            }
        };
        if let Some(response) = joined {
            drop(transaction);
            return response.await.unwrap_or(ExactAnswer::Undecided);
        }
        let mut first = FirstCopy { member: self, name, answer: ExactAnswer::Undecided };
        first.answer = self.propose(Work::Transaction(transaction)).await;
        first.answer.clone()
    }

    /// This member's status for a survey of the group. Leaves out data from an earlier membership of this node.
    pub(super) fn report(&self) -> SeatReport {
        let MemberView { copy, head, last, leader, differs, .. } = self.view.borrow().clone();
        let holding = if differs { Holding::Differing } else { Holding::Member };
        let held = copy.map(|_| HeldState { generation: self.generation, holding, last, head });
        SeatReport { id: self.id, leader, held }
    }
}
