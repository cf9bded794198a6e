//! The cluster overview for operators: each node's status, the number of live copies, and the resulting verdict.
//!
//! Nodes poll each other only when the overview is requested, and at most once a second. So it is free when unused, and
//! cheap in a large cluster.

mod alarms;
mod clocks;
mod copies;
mod facts;
mod files;
mod groups;
mod histories;
mod leaders;
mod needed;
mod own;
mod settings;
mod stops;
mod verdict;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::Instant;

use self::alarms::Alarms;
use self::copies::{Counted, Lacking};
use self::stops::RequestedStop;
use crate::buckets::Buckets;
use crate::cluster::Topology;
use crate::disk::Disk;
use crate::exact::Exact;
use crate::layout::{CurrentLayout, Layout, Peer};
use crate::links::Links;
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::repair::Repair;
use crate::replica::Replica;
use crate::runtime::Runtime;
use crate::transfer::Transfer;
use starling_peer::messages::{Answer, PastBoot, Request, StartStage, Status};
use starling_types::{DataIncarnation, NodeId};

/// How long a status is cached.
const MEMORY: Duration = Duration::from_secs(1);

/// The timeout of a status request. The client waits this long at most.
const ASK_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a node still counts as starting after its last report. It misses some polls while it is busy, or binds its
/// ports again. After this time it may have died.
const STARTING_MEMORY: Duration = Duration::from_secs(5);

pub(crate) struct Overview {
    pub histories: histories::HistoryReports,
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    disk: Arc<Disk>,
    replica: Arc<Replica>,
    peers: Arc<Peers>,
    repair: Arc<Repair>,
    transfer: Arc<Transfer>,
    topology: Arc<Topology>,
    exact: Arc<Exact>,
    buckets: Arc<Buckets>,
    links: Arc<Links>,
    /// In ms since 1970.
    started_ms: u64,
    begun: Instant,
    alarms: Alarms,
    copies: Counted,
    /// The copies on nodes that are up, complete or not.
    reached: Counted,
    own: Mutex<Option<(Instant, Status)>>,
    /// The latest status of each other node.
    reported: Mutex<BTreeMap<NodeId, ReportedStatus>>,
    /// When the nodes were last polled. Locked during a poll, so that concurrent callers share its results.
    asked: tokio::sync::Mutex<Option<Instant>>,
    stop: Mutex<Option<RequestedStop>>,
}

/// A node's own status report.
#[derive(Clone)]
struct ReportedStatus {
    incarnation: DataIncarnation,
    /// The start of the process that has reported. `None` if it was not registered yet.
    start: Option<PastBoot>,
    at: Instant,
    status: Arc<Status>,
    /// A lower bound on how far its clock was ahead of this node's, in ms; negative if behind. `None` if not reported.
    clock_ahead_ms: Option<i64>,
}

impl ReportedStatus {
    fn is_recent_start(&self) -> bool {
        self.status.starting.is_some() && self.at.elapsed() < STARTING_MEMORY
    }
}

impl Overview {
    pub(crate) fn new(
        parts: &CoreParts,
        repair: &Arc<Repair>,
        transfer: &Arc<Transfer>,
        topology: &Arc<Topology>,
        exact: &Arc<Exact>,
        buckets: &Arc<Buckets>,
        links: &Arc<Links>,
    ) -> Self {
        let CoreParts { runtime, layout, disk, replica, peers } = parts.clone();
        Self {
            started_ms: runtime.agreed_ms(),
            histories: histories::HistoryReports::default(),
            begun: Instant::now(),
            alarms: Alarms::new(&runtime.metrics),
            copies: Counted::default(),
            reached: Counted::default(),
            own: Mutex::default(),
            reported: Mutex::default(),
            asked: tokio::sync::Mutex::default(),
            stop: Mutex::default(),
            repair: Arc::clone(repair),
            transfer: Arc::clone(transfer),
            topology: Arc::clone(topology),
            exact: Arc::clone(exact),
            buckets: Arc::clone(buckets),
            links: Arc::clone(links),
            runtime,
            layout,
            disk,
            replica,
            peers,
        }
    }

    /// Whether this node sees no majority of the nodes, and no quorum of most partitions. Both conditions are needed:
    /// if only some partitions lack a quorum, clients would gain nothing by switching to another node.
    pub(crate) fn reaches_no_quorum(&self, layout: &Layout) -> bool {
        let down = layout.others().filter(|peer| !peer.is_up()).count();
        if 2 * down < layout.peers.len() {
            return false;
        }
        let left = &self.reached.of(layout, Lacking::default()).left;
        2 * left.without_quorum > left.partitions
    }

    fn start_of(&self, peer: &Peer) -> Option<PastBoot> {
        self.peers.starts.note_of(peer).map(|note| note.mark.start)
    }

    /// Whether a node is up, and has started again since it reported. The status of a down node is kept, because it
    /// may explain the outage.
    fn is_outdated(&self, layout: &Layout, id: &NodeId, reported: &ReportedStatus) -> bool {
        let peer = layout.peer(id).filter(|peer| peer.is_up() && reported.start.is_some());
        peer.is_some_and(|peer| self.start_of(peer) != reported.start)
    }

    /// Whether a node has neither started again nor been replaced since it reported.
    fn still_counts(&self, layout: &Layout, id: &NodeId, reported: &ReportedStatus) -> bool {
        layout.peer(id).is_some_and(|peer| peer.incarnation == reported.incarnation)
            && !self.is_outdated(layout, id, reported)
    }

    /// Polls the status of all nodes, unless it is cached. Includes down nodes, because they may be starting.
    async fn ask_all(&self, layout: &Arc<Layout>) {
        let mut asked = self.asked.lock().await;
        let is_outdated =
            || self.reported.lock().iter().any(|(id, it)| self.is_outdated(layout, id, it));
        if asked.is_some_and(|at| at.elapsed() < MEMORY) && !is_outdated() {
            return;
        }
        let deadline = Instant::now() + ASK_TIMEOUT;
        let answers = join_all(layout.others().map(|peer| self.ask(layout, peer, deadline))).await;
        let mut reported = self.reported.lock();
        reported.retain(|_, it| it.status.starting.is_none() || it.is_recent_start());
        reported.retain(|id, reported| self.still_counts(layout, id, reported));
        reported.extend(answers.into_iter().flatten());
        drop(reported);
        *asked = Some(Instant::now());
    }

    async fn ask(
        &self,
        layout: &Arc<Layout>,
        peer: &Peer,
        deadline: Instant,
    ) -> Option<(NodeId, ReportedStatus)> {
        let asked_ms = self.runtime.clock.wall_ms();
        let start = self.start_of(peer);
        let answer = self.peers.call_in_ring(layout, peer, &Request::Status, deadline).await;
        let Ok(Answer::Status(status)) = answer else { return None };
        let incarnation = peer.incarnation;
        let at = Instant::now();
        let call_ms = asked_ms..=self.runtime.clock.wall_ms();
        let clock_ahead_ms = status.now_ms.map(|theirs_ms| clocks::ahead_ms(theirs_ms, &call_ms));
        let status = Arc::new(*status);
        Some((peer.id.clone(), ReportedStatus { incarnation, start, at, status, clock_ahead_ms }))
    }

    /// The nodes that run and do not serve yet.
    fn starting(&self) -> Vec<(NodeId, StartStage)> {
        let reported = self.reported.lock();
        reported
            .iter()
            .filter_map(|(id, reported)| Some((id.clone(), reported.status.starting.clone()?)))
            .collect()
    }

    /// The latest status that each node reported while serving, including this node's.
    fn all_reported(&self, layout: &Layout) -> BTreeMap<NodeId, ReportedStatus> {
        let mut all = self.reported.lock().clone();
        all.retain(|id, it| it.status.starting.is_none() && self.still_counts(layout, id, it));
        let me = layout.this();
        if let Ok(status) = self.own_status() {
            let incarnation = me.incarnation;
            let at = Instant::now();
            let reported = ReportedStatus {
                incarnation,
                start: None,
                at,
                status: Arc::new(status),
                clock_ahead_ms: Some(0),
            };
            all.insert(me.id.clone(), reported);
        }
        all
    }
}
