//! Failure detection: SWIM (Das, Gupta, Motivala, DSN 2002) over the control lane.
//!
//! `foca` implements the protocol without I/O. One task here feeds it messages and timers, and carries out its effects.
//! Every second, the task also announces this node to some peers that SWIM does not consider active. So nodes find one
//! another without a seed list after a start, a long silence or a healed partition. Failure detection only estimates
//! which nodes are up; it never changes the layout.

mod patience;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use foca::{
    Codec, Config, Foca, Header, Identity, Incarnation, Member, NoCustomBroadcast, Notification,
    PostcardCodec, State, Timer,
};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};

use self::patience::{Lateness, Suspicion};
use crate::layout::{Layout, Peer};
use crate::peers::Peers;
use crate::runtime::runner::{Recurring, Report, RoundOutcome};
use crate::view::NodeState;
use starling_peer::messages::{Aside, Gossip, encode_with};
use starling_peer::{Condition, Lane, PeerAddress, Transport, Written};
use starling_telemetry::Metrics;
use starling_types::{BootNumber, DataIncarnation, NodeId};

/// How often this node announces itself to inactive peers.
const ANNOUNCE_EVERY: Duration = Duration::from_secs(1);

/// How many inactive peers get an announcement at once. Each responds with the members that it knows.
const ANNOUNCED_AT_ONCE: usize = 8;

/// How long a peer of the layout counts as up before any news of it has arrived.
const UNHEARD_GRACE: Duration = Duration::from_secs(4);

/// How many messages may wait for the task. More are dropped, as SWIM expects of a network.
const INBOX: usize = 1_024;

/// The size limit of a SWIM message. It can exceed the MTU, because messages travel over streams, not in datagrams.
const MAX_PACKET_BYTES: usize = 16 * 1024;

/// A node's identity in SWIM. Of two identities of one node, the later boot wins. Within a boot, the higher `returns`
/// wins: it counts how often the node came back after being declared down.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Swimmer {
    node: NodeId,
    disk: DataIncarnation,
    address: PeerAddress,
    http: String,
    software: String,
    boot: BootNumber,
    returns: u32,
}

impl Identity for Swimmer {
    /// A node with a new disk is a different member, because its start count begins again.
    type Addr = (NodeId, DataIncarnation);

    fn renew(&self) -> Option<Self> {
        Some(Self { returns: self.returns + 1, ..self.clone() })
    }

    fn addr(&self) -> Self::Addr {
        (self.node.clone(), self.disk)
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.boot, self.returns) > (adversary.boot, adversary.returns)
    }
}

/// The data that a node announces about itself through SWIM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub address: PeerAddress,
    pub http: String,
    pub software: String,
}

/// When the failure detector's view of a node last changed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Changed {
    pub at: Instant,
    /// In ms since 1970.
    pub wall_ms: u64,
}

/// The node's side of the membership task.
#[derive(Debug)]
pub(crate) struct Membership {
    inbox: mpsc::Sender<Gossip>,
    outlet: Mutex<Option<mpsc::Receiver<Gossip>>>,
    announcements: Mutex<BTreeMap<NodeId, Announcement>>,
    changed: Mutex<BTreeMap<(NodeId, DataIncarnation), Changed>>,
}

impl Membership {
    pub(crate) fn new() -> Self {
        let (inbox, outlet) = mpsc::channel(INBOX);
        let announcements = Mutex::default();
        let changed = Mutex::default();
        Self { inbox, outlet: Mutex::new(Some(outlet)), announcements, changed }
    }

    /// Takes a SWIM message from a peer.
    pub(crate) fn receive(&self, message: Gossip) {
        // The message is dropped if the inbox is full.
        drop(self.inbox.try_send(message));
    }

    /// A node's announcement, if one has arrived.
    pub(crate) fn announcement_of(&self, node: &NodeId) -> Option<Announcement> {
        self.announcements.lock().get(node).cloned()
    }

    /// When a peer's state last changed; `None` if not since this node started.
    pub(crate) fn since(&self, peer: &Peer) -> Option<Changed> {
        self.changed.lock().get(&(peer.id.clone(), peer.incarnation)).copied()
    }
}

/// The effects of one foca step.
#[derive(Default)]
struct FocaEffects {
    sends: Vec<(PeerAddress, Bytes)>,
    timers: Vec<(Timer<Swimmer>, Duration)>,
}

impl foca::Runtime<Swimmer> for &mut FocaEffects {
    fn notify(&mut self, notification: Notification<'_, Swimmer>) {
        tracing::debug!(?notification, "membership");
    }

    fn send_to(&mut self, to: Swimmer, data: &[u8]) {
        self.sends.push((to.address, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Swimmer>, after: Duration) {
        self.timers.push((event, after));
    }
}

/// The reason why the membership task woke up.
enum Event {
    Timer,
    Message(Gossip),
    /// It is time to announce this node to inactive peers.
    Announcement,
}

/// Changes with a member's identity and with its state.
type MemberMark = (DataIncarnation, BootNumber, u32, State);

/// The membership task.
struct Swim {
    peers: Arc<Peers>,
    transport: Arc<dyn Transport>,
    metrics: Arc<Metrics>,
    foca: Foca<Swimmer, PostcardCodec, StdRng, NoCustomBroadcast>,
    /// The timers, by when they are due. The number keeps timers of the same moment in order.
    timers: BTreeMap<(Instant, u64), (Timer<Swimmer>, Option<Suspicion>)>,
    next_timer: u64,
    lateness: Lateness,
    /// The peer that got the last announcement.
    last_announced: NodeId,
    /// The members at the last [`Self::publish`]. `None` if the result may change without a change of theirs.
    published: Option<Vec<MemberMark>>,
    inbox: mpsc::Receiver<Gossip>,
    announce: Interval,
    event: Option<Event>,
    /// For each node that SWIM has not heard of, when it appeared in the layout. A node with a new disk appears again.
    unheard: Mutex<BTreeMap<(NodeId, DataIncarnation), Instant>>,
    /// The suspected members: the incarnation that is suspected, and since when.
    suspicions: BTreeMap<(NodeId, DataIncarnation), (Incarnation, Instant)>,
    /// How many nodes the protocol is set up for.
    nodes: usize,
}

impl Peers {
    /// Begins to watch the peers.
    pub(crate) fn begin_membership(self: &Arc<Self>) {
        let outlet = self.membership.outlet.lock().take();
        let layout = self.layout.get().expect("membership begins in a layout");
        let me = Swimmer {
            node: self.runtime.settings.id.clone(),
            disk: self.runtime.opened.identity.incarnation,
            address: self.runtime.settings.advertise_peer.clone(),
            http: self.runtime.settings.advertise_http.to_string(),
            software: self.runtime.release.version.into(),
            boot: self.runtime.opened.boot.this.number,
            returns: 0,
        };
        let config = self.swim_config(layout.peers.len());
        let mut announce = interval(ANNOUNCE_EVERY);
        announce.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.runtime.run_to_its_end(Swim {
            peers: Arc::clone(self),
            transport: Arc::clone(&self.transport),
            metrics: Arc::clone(&self.runtime.metrics),
            foca: Foca::new(me, config, self.runtime.random.fork(), PostcardCodec),
            lateness: Lateness::default(),
            last_announced: self.runtime.settings.id.clone(),
            published: None,
            timers: BTreeMap::new(),
            next_timer: 0,
            inbox: outlet.expect("membership begins once"),
            announce,
            event: None,
            unheard: Mutex::default(),
            suspicions: BTreeMap::new(),
            nodes: layout.peers.len(),
        });
    }

    fn swim_config(&self, nodes: usize) -> Config {
        let membership = &self.runtime.settings.membership;
        let spread = (nodes.ilog2() as u8 + 1) * 4;
        let mut config = Config::simple();
        config.probe_period = membership.probe_period;
        config.probe_rtt = membership.probe_timeout;
        config.suspect_to_down_after = membership.suspicion;
        config.num_indirect_probes = NonZeroUsize::new(3).expect("3 is not 0");
        config.max_transmissions = NonZeroU8::new(spread).unwrap_or(NonZeroU8::MAX);
        config.max_packet_size = NonZeroUsize::new(MAX_PACKET_BYTES).expect("not 0");
        config.notify_down_members = true;
        config.periodic_gossip = Some(foca::PeriodicParams {
            frequency: Duration::from_millis(200),
            num_members: NonZeroUsize::new(3).expect("3 is not 0"),
        });
        config
    }
}

impl Recurring for Swim {
    const NAME: &'static str = "membership";
    const LOW_PRIORITY: bool = false;

    async fn due(&mut self) {
        let timer = self.timers.keys().next().map(|(at, _)| *at);
        let fired = async {
            match timer {
                Some(at) => sleep_until(at).await,
                None => pending().await,
            }
        };
        self.event = tokio::select! {
            biased;
            () = fired => Some(Event::Timer),
            Some(gossip) = self.inbox.recv() => Some(Event::Message(gossip)),
            _ = self.announce.tick() => Some(Event::Announcement),
        };
    }

    async fn round(&mut self, _report: &Report) -> RoundOutcome {
        match self.event.take() {
            Some(Event::Timer) => self.fire(),
            Some(Event::Message(gossip)) => self.take(&gossip),
            Some(Event::Announcement) => {
                self.fit_to_size();
                self.announce();
                self.renew_suspicions();
                self.published = None;
            }
            None => {}
        }
        if self.published.as_ref().is_none_or(|marks| !self.marks().eq(marks.iter().copied())) {
            self.published = self.publish().then(|| self.marks().collect());
        }
        RoundOutcome::Done
    }

    /// Tells the others that this node leaves.
    fn end(&mut self) {
        self.step(|foca, asked| foca.leave_cluster(asked));
    }
}

impl Swim {
    fn current(&self) -> Arc<Layout> {
        self.peers.layout.get().expect("membership begins in a layout")
    }

    /// Adapts to the cluster's size: in a larger one, news has to spread further.
    fn fit_to_size(&mut self) {
        let nodes = self.current().peers.len();
        if nodes != self.nodes {
            self.nodes = nodes;
            let config = self.peers.swim_config(nodes);
            if let Err(error) = self.foca.set_config(config) {
                tracing::debug!(%error, "membership");
            }
        }
    }

    fn take(&mut self, gossip: &Gossip) {
        if gossip.stamp.cluster != self.current().state.cluster {
            tracing::debug!("a membership message of another cluster was dropped");
        } else if !self.correct_boots(&gossip.data) {
            self.step(|foca, asked| foca.handle_data(&gossip.data, asked));
        }
    }

    /// Handles a node whose peers remember a later boot than its own, as after a restore of all disks. foca would
    /// consider it down for ever, and the two sides would tell each other so without a pause. Instead, a peer addresses
    /// the identity that it remembers, and the node takes one that wins against it. True if the message is used up.
    fn correct_boots(&mut self, message: &[u8]) -> bool {
        let Ok(Header::<Swimmer> { src, dst, .. }) = PostcardCodec.decode_header(message) else {
            return false;
        };
        let is_later =
            |one: &Swimmer, other: &Swimmer| one.boot > other.boot && one.addr() == other.addr();
        let me = self.foca.identity();
        if is_later(&dst, me) {
            let next =
                Swimmer { boot: dst.boot, returns: dst.returns.saturating_add(1), ..me.clone() };
            self.step(|foca, asked| foca.change_identity(next, asked));
        }
        let known = self.foca.iter_membership_state().map(Member::id).find(|it| is_later(it, &src));
        let Some(known) = known.cloned() else { return false };
        self.step(|foca, asked| foca.announce(Swimmer { address: src.address, ..known }, asked));
        true
    }

    /// Hands foca every timer that is due.
    fn fire(&mut self) {
        let now = Instant::now();
        while let Some(first) = self.timers.first_entry().filter(|first| first.key().0 <= now) {
            let ((at, _), (timer, mut suspicion)) = first.remove_entry();
            self.lateness.note(now - at, self.probe_timeout(), self.nodes);
            let running = suspicion.as_mut().filter(|_| self.is_suspected(&timer));
            match running.and_then(|it| it.respite(&self.peers, now - at, self.stretch())) {
                Some(respite) => self.set_timer(respite, timer, suspicion),
                None => self.step(|foca, asked| foca.handle_timer(timer, asked)),
            }
        }
    }

    /// Whether the timer would declare a member down.
    fn is_suspected(&self, timer: &Timer<Swimmer>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        self.foca.iter_members().any(|it| it.id() == member_id && it.incarnation() == *incarnation)
    }

    /// Announces this node to some inactive or suspected peers. They take turns. A suspected one may have renewed its
    /// identity unnoticed, and then ignores every other message.
    fn announce(&mut self) {
        let alive = self.foca.iter_members().filter(|member| member.state() == State::Alive);
        let active: BTreeSet<(&NodeId, DataIncarnation)> =
            alive.map(|member| (&member.id().node, member.id().disk)).collect();
        let unknown = |peer: &&Arc<Peer>| !active.contains(&(&peer.id, peer.incarnation));
        let mut targets: Vec<Arc<Peer>> =
            self.current().others().filter(unknown).cloned().collect();
        let turn = targets.partition_point(|peer| peer.id <= self.last_announced);
        targets.rotate_left(turn);
        targets.truncate(ANNOUNCED_AT_ONCE);
        for peer in targets {
            self.last_announced = peer.id.clone();
            let stranger = Swimmer {
                node: peer.id.clone(),
                disk: peer.incarnation,
                address: peer.address(),
                http: String::new(),
                software: String::new(),
                boot: BootNumber::default(),
                returns: 0,
            };
            self.step(|foca, asked| foca.announce(stranger, asked));
        }
    }

    /// Gossips overdue suspicions again, so that the suspected nodes can refute them.
    ///
    /// After a network partition, this node may hear that it was declared down. foca then drops its timers, so this
    /// node's suspicions of other nodes never time out. The suspected nodes don't hear of them either, because foca
    /// used up its retransmissions during the partition. Raising a suspicion's SWIM incarnation makes foca gossip it
    /// again.
    fn renew_suspicions(&mut self) {
        let now = Instant::now();
        let patience = 2 * self.peers.runtime.settings.membership.suspicion;
        let mut suspicions = BTreeMap::new();
        let mut renewed = Vec::new();
        for member in self.foca.iter_members().filter(|member| member.state() == State::Suspect) {
            let name = member.id().addr();
            let incarnation = member.incarnation();
            let known = self.suspicions.get(&name).filter(|(known, _)| *known == incarnation);
            let since = known.map_or(now, |(_, since)| *since);
            if now - since > patience {
                let next = incarnation.saturating_add(1);
                renewed.push(Member::new(member.id().clone(), next, State::Suspect));
            }
            suspicions.insert(name, (incarnation, since));
        }
        self.suspicions = suspicions;
        if !renewed.is_empty() {
            self.step(|foca, asked| foca.apply_many(renewed.into_iter(), true, asked));
        }
    }

    fn step(
        &mut self,
        work: impl FnOnce(
            &mut Foca<Swimmer, PostcardCodec, StdRng, NoCustomBroadcast>,
            &mut FocaEffects,
        ) -> Result<(), foca::Error>,
    ) {
        let mut asked = FocaEffects::default();
        if let Err(error) = work(&mut self.foca, &mut asked) {
            tracing::debug!(%error, "membership");
        }
        asked.timers.into_iter().for_each(|(timer, after)| self.submit(timer, after));
        if asked.sends.is_empty() {
            return;
        }
        let stamp = self.current().stamp;
        let mine = self.peers.runtime.settings.advertise_peer.to_string();
        let sender = Some(self.peers.runtime.opened.identity.incarnation);
        let aside = Aside { mark: Some(self.peers.starts.own_mark()), sender, ..Aside::default() };
        for (address, data) in asked.sends {
            let gossip = Gossip { stamp, address: mine.clone(), data };
            let version = self.peers.gossip_version(&address);
            let bytes = encode_with(&gossip, version, aside).expect("every version has gossip");
            self.transport.send(&address, Lane::Control, Written { version, bytes });
        }
    }

    fn submit(&mut self, timer: Timer<Swimmer>, after: Duration) {
        match &timer {
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.set_timer(after.mul_f64(self.stretch()), timer, None);
            }
            Timer::ChangeSuspectToDown { member_id, .. } => {
                let layout = self.current();
                let peer =
                    layout.peer(&member_id.node).filter(|it| it.incarnation == member_id.disk);
                let suspicion = peer
                    .map(|peer| Suspicion::begin(&self.peers, peer, self.nodes, self.stretch()));
                self.set_timer(after, timer, suspicion);
            }
            _ => self.set_timer(after, timer, None),
        }
    }

    fn set_timer(&mut self, after: Duration, timer: Timer<Swimmer>, suspicion: Option<Suspicion>) {
        self.timers.insert((Instant::now() + after, self.next_timer), (timer, suspicion));
        self.next_timer += 1;
    }

    fn probe_timeout(&self) -> Duration {
        self.peers.runtime.settings.membership.probe_timeout
    }

    fn stretch(&self) -> f64 {
        self.lateness.stretch(self.probe_timeout())
    }

    fn marks(&self) -> impl Iterator<Item = MemberMark> {
        let members = self.foca.iter_membership_state();
        members.map(|it| (it.id().disk, it.id().boot, it.id().returns, it.state()))
    }

    /// Whether a peer that was down is still in this node's reconnect backoff. If so, ends the backoff. SWIM may hear
    /// from the peer earlier, but the peer is reported as up only once requests can be sent to it.
    fn is_out_of_reach(&self, peer: &Peer) -> bool {
        let was_down = peer.state() == NodeState::Down;
        let is_paused = was_down && self.transport.condition(&peer.address()) == Condition::Failing;
        if is_paused {
            self.transport.heard_from(&peer.address());
        }
        is_paused
    }

    /// Whether a peer that SWIM has not heard of still counts as up. In a large cluster, announcements take turns, so a
    /// peer gets more time unless it refuses connections.
    fn is_awaited(&self, peer: &Peer) -> bool {
        let member = (peer.id.clone(), peer.incarnation);
        let since = *self.unheard.lock().entry(member).or_insert_with(Instant::now);
        let is_refused = self.transport.is_refused(&peer.address());
        let turns = if is_refused { 0 } else { (self.nodes / ANNOUNCED_AT_ONCE) as u32 };
        since.elapsed() < UNHEARD_GRACE + ANNOUNCE_EVERY * 2 * turns
    }

    /// Publishes the failure detector's present view of the peers. Returns false if a peer's state is provisional.
    fn publish(&self) -> bool {
        let layout = self.current();
        let mut is_settled = true;
        let members: BTreeMap<(&NodeId, DataIncarnation), (State, &Swimmer)> = self
            .foca
            .iter_membership_state()
            .map(|it| ((&it.id().node, it.id().disk), (it.state(), it.id())))
            .collect();
        let mut announcements = self.peers.membership.announcements.lock();
        for peer in layout.others() {
            let member = members.get(&(&peer.id, peer.incarnation));
            let state = match member {
                Some((State::Alive, _)) => NodeState::Up,
                Some((State::Suspect, _)) => NodeState::Suspect,
                Some((State::Down, _)) => NodeState::Down,
                None if self.is_awaited(peer) => NodeState::Up,
                None => NodeState::Down,
            };
            is_settled &= member.is_some() || state == NodeState::Down;
            if let Some((_, swimmer)) = member {
                let tells = Announcement {
                    address: swimmer.address.clone(),
                    http: swimmer.http.clone(),
                    software: swimmer.software.clone(),
                };
                if announcements.get(&peer.id) != Some(&tells) {
                    announcements.insert(peer.id.clone(), tells);
                }
            }
            if state == NodeState::Up && self.is_out_of_reach(peer) {
                is_settled = false;
                continue;
            }
            if peer.set_state(state) {
                tracing::info!(peer = %peer.id, state = state.name(), "a peer changed");
                self.note_change(peer);
                if state == NodeState::Up {
                    self.peers.runtime.due.hand_off();
                    self.peers.runtime.due.compare(Some(&peer.id));
                }
            }
            self.metrics.member_state(&peer.id, state.name());
        }
        self.metrics.forget_nodes(|id| layout.peer(id).is_some() && *id != layout.this().id);
        is_settled
    }

    fn note_change(&self, peer: &Peer) {
        let peers = &self.peers;
        let changed = Changed { at: Instant::now(), wall_ms: peers.runtime.clock.wall_ms() };
        let layout = self.current();
        let is_listed = |(id, incarnation): &(NodeId, DataIncarnation)| {
            layout.peer(id).is_some_and(|peer| peer.incarnation == *incarnation)
        };
        let mut changes = peers.membership.changed.lock();
        changes.retain(|peer, _| is_listed(peer));
        changes.insert((peer.id.clone(), peer.incarnation), changed);
    }
}
