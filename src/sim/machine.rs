//! One simulated machine: a disk, a clock, and at most one node process.

use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::disk::{BatchWitness, DiskFaults, Ending, SimDisk};
use super::history::History;
use super::trace::Trace;
use starling_config::Settings;
use starling_node::operation::SiteTransport;
use starling_node::{
    Clock, Instruments, Node, Phase, PlantedBug, Process, Randomness, Seams, StartError,
};
use starling_peer::loopback::LoopbackNetwork;
use starling_peer::{Caller, Handler, PeerAddress};
use starling_protocol::causality::Dot;
use starling_storage::schema::MetaKey;
use starling_storage::{
    Batch, BatchEntry, BoxFuture, Doubtful, Durability, MemoryStore, Space, Store,
};
use starling_telemetry::Metrics;
use starling_types::{KeyPath, NodeId, Release};

/// A wall clock with an offset, drift and jumps.
#[derive(Debug)]
pub(crate) struct SimClock {
    begun: Instant,
    offset_ms: AtomicI64,
    drift_ppm: i64,
}

impl SimClock {
    fn new((offset_ms, drift_ppm): (i64, i64)) -> Self {
        Self { begun: Instant::now(), offset_ms: AtomicI64::new(offset_ms), drift_ppm }
    }

    /// Sets the clock to the correct time.
    pub(crate) fn set_right(&self) {
        let elapsed = self.begun.elapsed().as_millis() as i64;
        self.offset_ms.store(-(elapsed * self.drift_ppm / 1_000_000), Ordering::Relaxed);
    }

    /// Moves the clock permanently.
    pub(crate) fn jump(&self, by_ms: i64) {
        self.offset_ms.fetch_add(by_ms, Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn wall_ms(&self) -> u64 {
        const EPOCH_MS: i64 = 1_700_000_000_000;
        let elapsed = self.begun.elapsed().as_millis() as i64;
        let drift = elapsed * self.drift_ppm / 1_000_000;
        (EPOCH_MS + elapsed + drift + self.offset_ms.load(Ordering::Relaxed)) as u64
    }

    fn steady(&self) -> Duration {
        self.begun.elapsed()
    }
}

/// A running node process and its resources.
#[derive(Clone)]
pub(crate) struct Running {
    pub process: Process,
    /// Set once the directory is open.
    node: Arc<OnceLock<Arc<Node>>>,
    /// The open store.
    pub disk: Arc<SimDisk>,
    pub metrics: Arc<Metrics>,
    /// Set when another process has started from a snapshot of the disk, and has taken over this node. This process's
    /// disk writes are then no longer observed.
    is_abandoned: Arc<AtomicBool>,
}

impl Running {
    /// The node, once it has opened its directory.
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        self.node.get().cloned()
    }

    /// The node, if it takes requests.
    pub(crate) fn serving(&self) -> Option<Arc<Node>> {
        self.node().filter(|node| *node.phase().borrow() == Phase::Serving)
    }
}

/// Delivers incoming messages to a node, inside the node's process.
struct Inbox {
    process: Process,
    node: Arc<OnceLock<Arc<Node>>>,
}

impl Handler for Inbox {
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        match self.node.get() {
            Some(node) => Box::pin(self.process.run(Arc::clone(node).call(caller, request))),
            // The operating system accepted the request, but no node reads it yet.
            None => Box::pin(std::future::pending()),
        }
    }

    fn receive(self: Arc<Self>, caller: &Caller, message: Bytes) {
        if let Some(node) = self.node.get() {
            let node = Arc::clone(node);
            let caller = caller.clone();
            // A message to a paused process waits until it resumes, as requests do.
            tokio::spawn(self.process.run(async move { node.receive(&caller, message) }));
        }
    }

    fn pong(&self) -> BoxFuture<'static, ()> {
        Box::pin(self.process.run(std::future::ready(())))
    }
}

pub(crate) struct Machine {
    /// Starts at 0.
    pub number: usize,
    /// `node-1` for number 0.
    pub name: String,
    pub clock: Arc<SimClock>,
    /// The virtual time of the machine's upgrade. Later starts run the current release.
    upgraded_at: Duration,
    /// The first cluster state that the node stored. Used by a planted bug.
    first_state: Arc<OnceLock<Bytes>>,
    state: Mutex<MachineState>,
}

struct MachineState {
    /// The peer address.
    address: PeerAddress,
    running: Option<Running>,
    disk: MemoryStore,
    faults: DiskFaults,
    starts: u64,
    /// If set, the node fetches all data from its peers the next time it starts.
    is_to_rebuild: bool,
    /// If set, the store reports a truncated log the next time the node starts.
    has_lost_data: bool,
    /// The key ranges that the store reports as damaged the next time the node starts.
    doubts: Vec<Doubtful>,
    /// The node's identity from its lost disk. Used by a planted bug.
    lost_identity: Vec<(Bytes, Bytes)>,
    /// The reason, if the machine is permanently out of service.
    retired: Option<String>,
    /// How often earlier processes of this machine found that they had lost history.
    losses: u64,
}

/// The alarm of a node that finds that it has lost history.
const LOST_HISTORY: &str = "lost-history";

/// Called for every batch that is queued on a machine's disk. The first argument is the machine's number.
pub(crate) type MachineWitness = Arc<dyn Fn(usize, &Batch) + Send + Sync>;

/// Called when a node claims to have stored a hint for a replica that missed a write.
pub(crate) type KeptWitness = Arc<dyn Fn(usize, &NodeId, &KeyPath, Dot) + Send + Sync>;

/// The state and settings that all machines share.
pub(crate) struct Common {
    pub network: LoopbackNetwork,
    /// The transport to other sites, if the run has any.
    pub sites: Option<Arc<dyn SiteTransport>>,
    /// Records mints.
    pub history: History,
    /// Records events.
    pub trace: Trace,
    /// Called for every batch.
    pub on_batch: MachineWitness,
    /// Called for writes that a replica missed.
    pub on_untaken: KeptWitness,
    /// The bug that is planted in every node.
    pub bug: Option<PlantedBug>,
    pub durability: Durability,
    /// Whether context tokens are reduced to the minimum.
    pub has_least_tokens: bool,
    /// See [`Instruments::has_short_lists`].
    pub has_short_lists: bool,
    /// See [`Instruments::gathers_for`].
    pub gathers_for: Duration,
    /// Seeds the random generators of nodes and disks.
    pub seed: u64,
}

impl Machine {
    /// Creates a machine that is switched off and has an empty disk.
    pub(crate) fn new(number: usize, address: PeerAddress, clock: (i64, i64)) -> Self {
        let state = MachineState {
            address,
            running: None,
            disk: SimDisk::empty(),
            faults: DiskFaults::default(),
            starts: 0,
            is_to_rebuild: false,
            has_lost_data: false,
            doubts: Vec::new(),
            lost_identity: Vec::new(),
            retired: None,
            losses: 0,
        };
        Self {
            number,
            name: format!("node-{}", number + 1),
            clock: Arc::new(SimClock::new(clock)),
            upgraded_at: Duration::ZERO,
            first_state: Arc::default(),
            state: Mutex::new(state),
        }
    }

    /// Sets the time of the machine's upgrade. A process that starts before `ms` runs the previous release, and a
    /// later one runs the current release.
    pub(crate) fn upgraded_at(self, ms: u64) -> Self {
        Self { upgraded_at: Duration::from_millis(ms), ..self }
    }

    /// The release that the machine would start now.
    fn release(&self) -> Release {
        if self.clock.steady() < self.upgraded_at { Release::PREVIOUS } else { Release::THIS }
    }

    /// Creates another machine with a copy of the synced data on this disk. Returns `None` if this machine is off.
    pub(crate) fn copied(&self, address: PeerAddress) -> Option<Self> {
        let disk = self.running()?.disk.memory().crash();
        let copy = Self::new(self.number, address, (0, 0));
        let mut state = copy.state.lock();
        // The number of startups is part of the random seed. Change it, so that the copy and the original draw
        // different numbers.
        state.disk = disk;
        state.starts = 1 << 16;
        drop(state);
        Some(copy)
    }

    /// The peer address.
    pub(crate) fn address(&self) -> PeerAddress {
        self.state.lock().address.clone()
    }

    /// Changes the address. The machine must be off.
    pub(crate) fn move_to(&self, address: PeerAddress) {
        self.state.lock().address = address;
    }

    /// Copies the data that would survive a power cut.
    pub(crate) fn snapshot(&self) -> MemoryStore {
        let state = self.state.lock();
        state.running.as_ref().map_or(&state.disk, |running| running.disk.memory()).crash()
    }

    /// Detaches the process, which keeps running at the current address. The machine is left off and without a disk.
    pub(crate) fn abandon(&self) -> Option<Running> {
        let running = self.state.lock().running.take()?;
        running.is_abandoned.store(true, Ordering::Relaxed);
        Some(running)
    }

    pub(crate) fn running(&self) -> Option<Running> {
        self.state.lock().running.clone()
    }

    /// The time by which values expire on the node, in ms since 1970. The other nodes may have outvoted its clock.
    pub(crate) fn time_ms(&self) -> u64 {
        let node = self.running().and_then(|running| running.node());
        node.map_or_else(|| self.clock.wall_ms(), |node| node.expiry_time_ms())
    }

    /// The reason, if the machine is permanently out of service.
    pub(crate) fn retired(&self) -> Option<String> {
        self.state.lock().retired.clone()
    }

    /// Counts the lost-history alarms of all processes of this machine.
    pub(crate) fn losses(&self) -> u64 {
        let state = self.state.lock();
        let now = state.running.as_ref().map_or(0, |r| r.metrics.alarms(LOST_HISTORY));
        state.losses + now
    }

    /// Takes the machine out of service permanently.
    pub(crate) fn retire(&self, why: &str) {
        self.state.lock().retired.get_or_insert_with(|| why.to_owned());
    }

    pub(crate) fn set_disk_faults(&self, change: impl FnOnce(&mut DiskFaults)) {
        let mut state = self.state.lock();
        change(&mut state.faults);
        if let Some(running) = &state.running {
            running.disk.set_faults(state.faults.clone());
        }
    }

    /// Empties the disk; the next start fetches all data from the peers.
    pub(crate) fn rebuild_at_next_start(&self) {
        let mut state = self.state.lock();
        let mut identity = state.disk.entries(Space::Meta);
        identity.retain(|(key, _)| {
            let key = MetaKey::from_bytes(key);
            let names = [MetaKey::Format, MetaKey::Identity, MetaKey::Boot, MetaKey::ClusterState];
            key.is_some_and(|key| names.contains(&key))
        });
        let state_key = MetaKey::ClusterState.to_bytes();
        for (_, value) in identity.iter_mut().filter(|(key, _)| *key == state_key) {
            // The planted bug `WipedNodeVotes` restores this identity. Save the node's first cluster state instead of
            // its latest, so that the node forgets all later states.
            if let Some(first) = self.first_state.get() {
                value.clone_from(first);
            }
        }
        state.lost_identity = identity;
        state.disk = SimDisk::empty();
        state.is_to_rebuild = true;
    }

    /// Makes the store report a truncated log at the next start.
    pub(crate) fn cut_log_at_next_start(&self) {
        self.state.lock().has_lost_data = true;
    }

    /// Makes the store report at the next start that it has replaced a damaged file of this space.
    pub(crate) fn doubt_at_next_start(&self, space: Space) {
        let first = Bytes::new();
        let last = Bytes::from_static(&[0xff; 16]);
        self.state.lock().doubts.push(Doubtful { space, first, last });
    }

    /// Calls `work` with the disk. The machine must be off.
    pub(crate) fn with_disk_at_rest<T>(&self, work: impl FnOnce(&mut MemoryStore) -> T) -> T {
        work(&mut self.state.lock().disk)
    }

    /// Creates the process, opens the data directory, and starts the node. Returns once the node serves or has failed.
    ///
    /// # Errors
    /// [`StartError`]; the process has ended then.
    pub(crate) async fn start(
        &self,
        settings: Settings,
        common: &Common,
    ) -> Result<(), StartError> {
        let Some((running, seams)) = self.switch_on(&settings, common) else { return Ok(()) };
        let slot = Arc::clone(&running.node);
        let process = running.process.clone();
        let starting = async move {
            let node = Node::open(Arc::new(settings), seams).await?;
            let is_first = slot.set(Arc::clone(&node)).is_ok();
            assert!(is_first, "a process runs one node");
            node.start().await
        };
        let started = tokio::spawn(process.run(starting));
        let abort = started.abort_handle();
        let outcome = tokio::select! {
            biased;
            started = started => started.expect("a start does not panic"),
            () = process.killed() => Ok(()),
        };
        abort.abort();
        if outcome.is_err() {
            self.end(Ending::ProcessDied, common);
        }
        outcome
    }

    /// Creates the process and the node's `Seams`. Returns `None` if the machine is already running or is retired.
    fn switch_on(&self, settings: &Settings, common: &Common) -> Option<(Running, Seams)> {
        let mut state = self.state.lock();
        if state.running.is_some() || state.retired.is_some() {
            return None;
        }
        state.starts += 1;
        let seed = common.seed ^ ((self.number as u64 + 1) << 32) ^ state.starts;
        if common.bug == Some(PlantedBug::WipedNodeVotes) {
            // The planted bug: the node keeps its identity although its disk was lost.
            for (key, value) in std::mem::take(&mut state.lost_identity) {
                state.disk.damage(Space::Meta, key, value);
            }
        }
        // Keep rebuilding at each startup until the disk holds a cluster state again.
        state.is_to_rebuild &= !is_in_a_cluster(&state.disk);
        let rebuild = state.is_to_rebuild;
        let disk = std::mem::replace(&mut state.disk, SimDisk::empty());
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let disk = SimDisk::new(
            disk,
            common.durability,
            state.faults.clone(),
            seed ^ 0x5eed,
            self.batch_witness(common, Arc::clone(&is_abandoned)),
        );
        let span = tracing::info_span!("node", name = %common.trace.label(settings.id.as_str()));
        let running = Running {
            process: Process::simulated(span),
            node: Arc::default(),
            disk: Arc::new(disk),
            metrics: Arc::new(Metrics::new()),
            is_abandoned,
        };
        state.running = Some(running.clone());
        let process = running.process.clone();
        let node = Arc::clone(&running.node);
        let inbox = Arc::new(Inbox { process, node });
        let release = self.release();
        let seams = Seams {
            store: Arc::clone(&running.disk) as Arc<dyn Store>,
            transport: common.network.attach_speaking(
                release.messages,
                state.address.clone(),
                inbox,
            ),
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            random: Randomness::from_seed(seed),
            metrics: Arc::clone(&running.metrics),
            sites: common.sites.clone(),
            tracer: None,
            admin: None,
            process: running.process.clone(),
            release,
            instruments: self.instruments(common, Arc::clone(&running.is_abandoned)),
            has_lost_data: std::mem::take(&mut state.has_lost_data),
            doubts: std::mem::take(&mut state.doubts),
            rebuild,
        };
        Some((running, seams))
    }

    fn instruments(&self, common: &Common, is_abandoned: Arc<AtomicBool>) -> Instruments {
        let history = common.history.clone();
        let number = self.number;
        let reads = history.clone();
        let discards = history.clone();
        let on_untaken = Arc::clone(&common.on_untaken);
        Instruments {
            bug: common.bug,
            on_mint: Some(Arc::new(move |write| history.mint(number, write))),
            on_discard: Some(Arc::new(move |dot| discards.discard(dot))),
            on_untaken: Some(Arc::new(move |to, path, dot| {
                if !is_abandoned.load(Ordering::Relaxed) {
                    on_untaken(number, to, path, dot);
                }
            })),
            on_adopted: None,
            on_show: Some(Arc::new(move |request_id, path, seen| {
                reads.show(request_id, path, seen);
            })),
            has_least_tokens: common.has_least_tokens,
            has_short_lists: common.has_short_lists,
            purges_early: true,
            gathers_for: common.gathers_for,
        }
    }

    fn batch_witness(&self, common: &Common, is_abandoned: Arc<AtomicBool>) -> BatchWitness {
        let on_batch = Arc::clone(&common.on_batch);
        let number = self.number;
        let first_state = Arc::clone(&self.first_state);
        let key = MetaKey::ClusterState.to_bytes();
        Arc::new(move |batch| {
            if is_abandoned.load(Ordering::Relaxed) {
                return;
            }
            let state = batch.changes().iter().find_map(|change| match change {
                BatchEntry::Put { space: Space::Meta, key: put, value } if *put == key => {
                    Some(value)
                }
                _ => None,
            });
            if let Some(state) = state {
                first_state.get_or_init(|| state.clone());
            }
            on_batch(number, batch);
        })
    }

    /// Kills the process. Returns false if none was running.
    pub(crate) fn end(&self, ending: Ending, common: &Common) -> bool {
        let Some(running) = self.state.lock().running.take() else { return false };
        running.process.kill();
        common.network.detach(&self.address());
        let mut state = self.state.lock();
        state.losses += running.metrics.alarms(LOST_HISTORY);
        state.disk = running.disk.take_out(ending);
        true
    }

    /// Stops the node cleanly. Returns false if it was not serving.
    pub(crate) async fn stop(&self, common: &Common) -> bool {
        let Some(running) = self.running() else { return false };
        let Some(node) = running.serving() else { return false };
        let stopping = tokio::spawn(running.process.run(async move { node.stop().await }));
        tokio::select! {
            biased;
            () = running.process.killed() => return false,
            stopped = stopping => stopped.expect("a stop does not panic"),
        }
        self.end(Ending::ProcessDied, common)
    }
}

/// Whether the disk holds a cluster state.
fn is_in_a_cluster(disk: &MemoryStore) -> bool {
    let entries = disk.entries(Space::Meta);
    entries.iter().any(|(key, _)| MetaKey::from_bytes(key) == Some(MetaKey::ClusterState))
}
