//! Tracks each peer's current boot (its *start*), disk position and address. A *mark* identifies a node's boot and its
//! disk position (correctness, section 11).
//!
//! A peer's boot is registered when the two nodes exchange greetings. Any other message is accepted only if its mark
//! names the registered boot.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::layout::{Layout, Peer};
use crate::runtime::Runtime;
use crate::runtime::instruments::PlantedBug;
use crate::runtime::opened::{Lineage, PeerNote};
use starling_peer::PeerAddress;
use starling_peer::messages::{Hello, Mark, Opinion, PastBoot, StartReport, lacks_unnoticed};
use starling_protocol::changes::Witness;
use starling_protocol::cluster::ClusterNode;
use starling_storage::Store;
use starling_types::DataIncarnation;

/// Messages may arrive out of order for this long. A message is rejected if its sender had already reported a higher
/// disk position this long ago.
const OVERTAKEN_FOR: Duration = Duration::from_secs(10);

/// A peer counts as running for this long after its last greeting. A node in trouble, such as one on an outdated
/// directory, greets once a second.
const GREETED_LATELY: Duration = Duration::from_secs(4);

/// The result of registering the boot that a peer announces in a greeting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Registration {
    /// The start was registered before.
    Known,
    /// The start is registered now.
    New,
    /// The boot is registered now, but the peer's data directory has lost writes. The peer's messages are refused.
    Lacking,
    /// A later start is registered.
    Replaced,
}

/// This node's knowledge of one peer's data directory.
#[derive(Debug)]
struct KnownStart {
    note: PeerNote,
    /// This process has heard from the registered start.
    is_heard: bool,
    /// This process has heard from the peer's previous boot.
    is_heard_before: bool,
    /// The peer's recent disk positions, each with the time at which it was sampled. Oldest first.
    lately: VecDeque<(Instant, u64)>,
    /// The position that was known [`OVERTAKEN_FOR`] ago.
    settled: u64,
    /// The last greeting in either direction, and what the peer reported in it.
    greeted: Option<(Instant, StartReport)>,
    /// One of the two nodes has refused a message of the other.
    is_doubted: bool,
}

impl KnownStart {
    fn new(note: PeerNote) -> Self {
        let settled = note.mark.position;
        let lately = VecDeque::new();
        let is_heard = false;
        let is_heard_before = false;
        let is_doubted = false;
        Self { note, is_heard, is_heard_before, lately, settled, greeted: None, is_doubted }
    }

    fn recent_report(&self) -> Option<&StartReport> {
        let recent = self.greeted.as_ref().filter(|(at, _)| at.elapsed() < GREETED_LATELY);
        recent.map(|(_, report)| report)
    }
}

pub(crate) struct Starts {
    runtime: Arc<Runtime>,
    store: Arc<dyn Store>,
    known: Mutex<BTreeMap<DataIncarnation, KnownStart>>,
    /// Sequence numbers of writes that only stored data about peers. The disk position that this node reports ignores
    /// them. Otherwise two idle nodes would store each other's positions forever.
    untold: Mutex<RangeInclusive<u64>>,
    /// Notified when a peer has to be greeted.
    pub greeting_due: Notify,
}

impl Starts {
    pub(crate) fn new(runtime: &Arc<Runtime>, store: Arc<dyn Store>) -> Self {
        let notes = runtime.opened.peers.iter().cloned();
        Self {
            runtime: Arc::clone(runtime),
            store,
            known: Mutex::new(
                notes.map(|note| (note.incarnation, KnownStart::new(note))).collect(),
            ),
            untold: Mutex::new(0..=0),
            greeting_due: Notify::new(),
        }
    }

    /// Applies a new layout: updates the addresses of peers that have moved.
    pub(crate) fn follow(&self, layout: &Layout) {
        let known = self.known.lock();
        for peer in layout.others() {
            if let Some(address) =
                known.get(&peer.incarnation).and_then(|it| it.note.address.clone())
            {
                peer.move_to(address);
            }
        }
    }

    /// This node's current boot and its disk position.
    pub(crate) fn own_mark(&self) -> Mark {
        let untold = self.untold.lock();
        let synced = self.store.synced_sequence();
        let position = if untold.contains(&synced) { *untold.start() } else { synced };
        Mark { start: self.runtime.opened.boot.this, position }
    }

    /// See [`lacks_unnoticed`].
    pub(crate) fn lacks_here(&self, seen: Witness) -> Option<bool> {
        let Lineage { ends, restored, .. } = &self.runtime.opened.lineage;
        lacks_unnoticed(ends, *restored, self.own_mark().to_witness(), seen)
    }

    /// Like [`Self::lacks_here`], for a peer as of its last greeting. Also `None` until the two have greeted, and while
    /// the peer is known to be behind.
    pub(crate) fn lacks_at(&self, peer: &Peer, seen: Witness) -> Option<bool> {
        self.with(peer.incarnation, |KnownStart { note, greeted, .. }| {
            let (_, report) = greeted.as_ref().filter(|_| !note.is_lacking)?;
            lacks_unnoticed(&report.ends, report.restored, note.mark.to_witness(), seen)
        })?
    }

    /// Keeps the next write to the store from advancing this node's reported disk position.
    pub(crate) fn hide_next_change(&self) {
        let mut untold = self.untold.lock();
        let synced = self.store.synced_sequence();
        let first = if untold.contains(&synced) { *untold.start() } else { synced };
        *untold = first..=synced + 1;
    }

    /// Whether to accept a message, given its sender's boot and disk position. If so, records the position. Otherwise
    /// schedules a greeting, which tells the peer why it was refused.
    pub(crate) fn admit(&self, from: DataIncarnation, mark: Option<Mark>) -> bool {
        let Some(mark) = mark else { return true };
        let mut all = self.known.lock();
        let Some(known) = all.get_mut(&from) else { return true };
        let note = &mut known.note;
        if mark.start == note.mark.start && !note.is_lacking && mark.position >= known.settled {
            note.mark.position = note.mark.position.max(mark.position);
            known.is_heard = true;
            return true;
        }
        // The planted bug shows only if a delayed message arrives. This check would refuse that message, so skip it.
        if self.runtime.instruments.has(PlantedBug::PurgeWithoutFence) && !note.is_lacking {
            return true;
        }
        drop(all);
        self.doubt(from);
        false
    }

    /// Schedules a greeting of a peer.
    pub(crate) fn doubt(&self, peer: DataIncarnation) {
        let was_doubted = self.with(peer, |known| std::mem::replace(&mut known.is_doubted, true));
        if was_doubted == Some(false) {
            self.greeting_due.notify_one();
        }
    }

    /// Whether a greeting of a peer was scheduled since the last call.
    pub(crate) fn take_doubt(&self, peer: &Peer) -> bool {
        self.with(peer.incarnation, |known| std::mem::take(&mut known.is_doubted)) == Some(true)
    }

    /// Registers the start that a peer announces, and checks whether the peer's data directory has lost writes. Both
    /// happen under one lock, so that no message of an earlier start can be admitted after the check.
    pub(crate) fn register(
        &self,
        peer: &Peer,
        hello: &Hello,
        report: &StartReport,
    ) -> Registration {
        let start = hello.start();
        let mut all = self.known.lock();
        let is_first = !all.contains_key(&peer.incarnation);
        let first = || KnownStart::new(PeerNote::new(peer.id.clone(), peer.incarnation, start));
        let known = all.entry(peer.incarnation).or_insert_with(first);
        let mut seen = known.note.mark;
        let mut registration = if is_first { Registration::New } else { Registration::Known };
        if seen.start != start {
            if self.runtime.instruments.has(PlantedBug::PositionIgnored) {
                seen.position = 0;
            }
            let is_made_up = !known.note.is_lacking || report.restored > seen.start.number;
            let is_lacking = !is_made_up || !report.covers(hello, seen);
            if start < seen.start {
                return Registration::Replaced;
            }
            registration = if is_lacking { Registration::Lacking } else { Registration::New };
            let mark = Mark { start, position: 0 };
            let before = Some(seen.start);
            let note = PeerNote { mark, before, is_lacking, ..known.note.clone() };
            *known = KnownStart { is_heard_before: known.is_heard, ..KnownStart::new(note) };
        }
        known.is_heard = true;
        known.greeted = Some((Instant::now(), report.clone()));
        registration
    }

    /// The peer's previous boot, if this node can vouch for it. This process must have heard from
    /// that boot itself. Stored data is not enough, because this node's disk may have been restored too.
    pub(crate) fn confirmed_start(&self, peer: &Peer) -> Option<PastBoot> {
        let trusts_disk = self.runtime.instruments.has(PlantedBug::StopConfirmedFromDisk);
        self.with(peer.incarnation, |known| {
            known.note.before.filter(|_| trusts_disk || known.is_heard_before)
        })?
    }

    /// The data that this node persists about a peer.
    pub(crate) fn note_of(&self, peer: &Peer) -> Option<PeerNote> {
        self.with(peer.incarnation, |known| known.note.clone())
    }

    /// A peer's last known boot and disk position, and whether it has lost writes.
    pub(crate) fn opinion_of(&self, peer: &Peer) -> Option<Opinion> {
        let note = self.note_of(peer)?;
        Some(Opinion { mark: note.mark, is_lacking: note.is_lacking })
    }

    /// Edits the data that this node persists about a peer.
    pub(crate) fn change_note(&self, peer: &Peer, change: impl FnOnce(&mut PeerNote)) {
        self.with(peer.incarnation, |known| change(&mut known.note));
    }

    /// The data to persist about each peer. Forgets peers that are no longer in the layout.
    pub(crate) fn notes(&self, layout: &Layout) -> Vec<PeerNote> {
        let listed = layout.state.nodes.iter().chain(layout.state.joining());
        let mut listed: Vec<DataIncarnation> = listed.map(|node| node.incarnation).collect();
        listed.sort_unstable();
        let mut known = self.known.lock();
        known.retain(|incarnation, _| listed.binary_search(incarnation).is_ok());
        known.values().map(|known| known.note.clone()).collect()
    }

    /// Samples each peer's disk position, and raises the minimum that its messages must carry. Call this about once a
    /// second.
    pub(crate) fn age_positions(&self) {
        // Allow extra time: on a slow network, a message with a large value arrives after later messages on other
        // lanes.
        let now = Instant::now();
        let age = self.runtime.time_for_records(OVERTAKEN_FOR);
        for known in self.known.lock().values_mut() {
            known.lately.push_back((now, known.note.mark.position));
            while let Some((_, position)) = known.lately.pop_front_if(|(at, _)| now - *at >= age) {
                known.settled = position;
            }
        }
    }

    /// Whether a peer is running on an outdated data directory.
    pub(crate) fn is_behind(&self, peer: &Peer) -> bool {
        let is_behind = |known: &mut KnownStart| {
            known.recent_report().is_some_and(|report| report.is_behind || known.note.is_lacking)
        };
        self.with(peer.incarnation, is_behind) == Some(true)
    }

    /// The address that a peer has recently reported, if it differs from the one in use.
    pub(crate) fn claimed_address(&self, peer: &Peer) -> Option<PeerAddress> {
        let claimed =
            self.with(peer.incarnation, |known| known.recent_report()?.address.clone())?;
        claimed.filter(|claimed| *claimed != peer.address())
    }

    /// Where a node of a cluster state is reached now.
    pub(crate) fn address_of(&self, node: &ClusterNode) -> Option<PeerAddress> {
        let moved = self.with(node.incarnation, |known| known.note.address.clone()).flatten();
        moved.or_else(|| PeerAddress::new(&node.peer).ok())
    }

    fn with<T>(&self, peer: DataIncarnation, work: impl FnOnce(&mut KnownStart) -> T) -> Option<T> {
        self.known.lock().get_mut(&peer).map(work)
    }
}
