//! The network between sites. A call runs in the process of another world's node.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::name_of;
use crate::followers::reader::through;
use crate::trace::Trace;
use crate::world::{World, node_id};
use starling_api::replication::ExpectedRecord;
use starling_node::Node;
use starling_node::operation::{
    ReplicationAsk, ReplicationRequest, ReplicationResponse, Service, SiteAddress, SiteFailure,
    SiteIdentity, SiteTransport, longest_silence,
};
use starling_protocol::causality::Record;
use starling_storage::BoxFuture;
use starling_types::Bucket;

/// The delay of a late message. It can exceed the duration of a whole purge, but stays below the caller's timeout.
const LATE_MS: RangeInclusive<u64> = 1_000..=19_000;

/// The purpose of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Question {
    Describe,
    Changes,
    Records,
    MayStrip,
    MayFence,
}

impl Question {
    fn of(ask: &ReplicationAsk) -> Self {
        let allows_absence = |key: &ExpectedRecord| key.digests[1].0 == Record::absent().digest();
        match ask {
            ReplicationAsk::Describe { .. } => Self::Describe,
            ReplicationAsk::Changes { .. } => Self::Changes,
            ReplicationAsk::Records { .. } => Self::Records,
            ReplicationAsk::Holds { keys } if keys.iter().any(allows_absence) => Self::MayFence,
            ReplicationAsk::Holds { .. } => Self::MayStrip,
        }
    }
}

/// One half of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leg {
    Request(Question),
    Response(Question),
}

/// The effect of a gate on the calls of one site to another.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Blockage {
    Hold(Leg),
    HoldAll,
    Refuse(Leg),
    RefuseAll,
}

/// The calling site and the called one.
type SitePair = (usize, usize);

struct GateState {
    pair: SitePair,
    blockage: Blockage,
    caught: AtomicUsize,
    opened: CancellationToken,
}

impl GateState {
    fn catches(&self, pair: SitePair, leg: Leg) -> bool {
        let is_meant = match self.blockage {
            Blockage::Hold(only) | Blockage::Refuse(only) => only == leg,
            Blockage::HoldAll | Blockage::RefuseAll => true,
        };
        is_meant && self.pair == pair && !self.opened.is_cancelled()
    }
}

/// Blocks messages until it is dropped. Held messages then arrive, unless their caller has given up.
#[must_use]
pub(crate) struct Gate(Arc<GateState>);

impl Gate {
    /// Counts the messages that this gate has held or refused.
    pub(crate) fn caught(&self) -> usize {
        self.0.caught.load(Ordering::Relaxed)
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.0.opened.cancel();
    }
}

/// The machine behind a URL.
#[derive(Clone)]
struct SiteHost {
    site: usize,
    /// Weak, because each world holds the network.
    world: Weak<World>,
    machine: usize,
}

pub(crate) struct SiteNetwork {
    trace: Trace,
    state: Mutex<SiteNetworkState>,
}

struct SiteNetworkState {
    hosts: BTreeMap<String, SiteHost>,
    random: StdRng,
    delay_ms: RangeInclusive<u64>,
    loss: f64,
    gates: Vec<Arc<GateState>>,
    fetches: usize,
}

impl SiteNetwork {
    /// Creates a network without faults, and with a round trip of 100 ms.
    pub(crate) fn new(seed: u64, trace: Trace) -> Arc<Self> {
        let state = SiteNetworkState {
            hosts: BTreeMap::new(),
            random: StdRng::seed_from_u64(seed ^ 0x517e_4e74),
            delay_ms: 50..=50,
            loss: 0.0,
            gates: Vec::new(),
            fetches: 0,
        };
        Arc::new(Self { trace, state: Mutex::new(state) })
    }

    pub(crate) fn transport_of(self: &Arc<Self>, site: usize) -> Arc<dyn SiteTransport> {
        Arc::new(SiteUplink { network: Arc::clone(self), site })
    }

    /// Gives each machine of a site a URL.
    pub(crate) fn attach(&self, site: usize, world: &Arc<World>) {
        for machine in 0..world.machines.len() {
            let host = SiteHost { site, world: Arc::downgrade(world), machine };
            self.state.lock().hosts.insert(format!("{}/{}", name_of(site), node_id(machine)), host);
        }
    }

    pub(crate) fn urls_of(&self, site: usize) -> Vec<String> {
        let state = self.state.lock();
        state.hosts.iter().filter(|(_, it)| it.site == site).map(|(url, _)| url.clone()).collect()
    }

    /// Sets the usual delay of a message. `loss` is the probability of a lost message, and also of a late one.
    pub(crate) fn set_weather(&self, delay_ms: RangeInclusive<u64>, loss: f64) {
        let mut state = self.state.lock();
        state.delay_ms = delay_ms;
        state.loss = loss;
    }

    /// Blocks calls of the site `from` to the site `to`.
    pub(crate) fn block(&self, from: usize, to: usize, blockage: Blockage) -> Gate {
        self.trace.note("gate", &format!("{} calls {}: {blockage:?}", name_of(from), name_of(to)));
        let caught = AtomicUsize::new(0);
        let opened = CancellationToken::new();
        let gate = Arc::new(GateState { pair: (from, to), blockage, caught, opened });
        self.state.lock().gates.push(Arc::clone(&gate));
        Gate(gate)
    }

    /// Counts the requests for records so far.
    pub(crate) fn fetches(&self) -> usize {
        self.state.lock().fetches
    }

    /// Resolves when the message arrives. Never resolves if the message is lost.
    async fn carry(&self, pair: SitePair, leg: Leg) -> Result<(), SiteFailure> {
        let Some(delay) = self.draw_delay() else { return std::future::pending().await };
        sleep(delay).await;
        while let Some(gate) = self.gate_for(pair, leg) {
            gate.caught.fetch_add(1, Ordering::Relaxed);
            match gate.blockage {
                Blockage::Hold(_) | Blockage::HoldAll => gate.opened.cancelled().await,
                Blockage::Refuse(_) | Blockage::RefuseAll => return Err(refused()),
            }
        }
        Ok(())
    }

    fn draw_delay(&self) -> Option<Duration> {
        let SiteNetworkState { random, delay_ms, loss, .. } = &mut *self.state.lock();
        let range = if random.random_bool(*loss) { LATE_MS } else { delay_ms.clone() };
        (!random.random_bool(*loss)).then(|| Duration::from_millis(random.random_range(range)))
    }

    fn gate_for(&self, pair: SitePair, leg: Leg) -> Option<Arc<GateState>> {
        self.state.lock().gates.iter().find(|gate| gate.catches(pair, leg)).cloned()
    }
}

fn refused() -> SiteFailure {
    SiteFailure::Failed("connection refused".into())
}

/// The transport of one site's nodes.
struct SiteUplink {
    network: Arc<SiteNetwork>,
    site: usize,
}

impl SiteUplink {
    async fn call<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
        &self,
        url: &str,
        question: Question,
        work: impl FnOnce(Arc<Node>) -> F,
    ) -> Result<T, SiteFailure> {
        let host = self.network.state.lock().hosts[url].clone();
        self.network.state.lock().fetches += usize::from(question == Question::Records);
        self.network.carry((self.site, host.site), Leg::Request(question)).await?;
        let world = host.world.upgrade().ok_or_else(refused)?;
        let response = through(&world, host.machine, work).await;
        self.network.carry((self.site, host.site), Leg::Response(question)).await?;
        response.ok_or_else(refused)
    }

    fn note(&self, what: &str, message: &impl serde::Serialize) {
        let json = serde_json::to_string(message).expect("messages between sites are JSON");
        self.network.trace.fine(name_of(self.site), json.as_bytes(), || format!("{what} {json}"));
    }
}

impl SiteTransport for SiteUplink {
    fn check(&self, address: &SiteAddress) -> Result<(), String> {
        let unknown =
            address.urls.iter().find(|url| !self.network.state.lock().hosts.contains_key(*url));
        unknown.map_or(Ok(()), |url| Err(format!("no machine has the URL {url}")))
    }

    fn identify<'a>(
        &'a self,
        _: &'a SiteAddress,
        url: &'a str,
    ) -> BoxFuture<'a, Result<SiteIdentity, SiteFailure>> {
        Box::pin(self.call(url, Question::Describe, |node| async move {
            let state = node.cluster_state()?;
            Some(SiteIdentity { cluster: state.cluster, level: state.features.level() })
        }))
    }

    fn ask<'a>(
        &'a self,
        _: &'a SiteAddress,
        url: &'a str,
        bucket: &'a Bucket,
        request: &'a ReplicationRequest,
    ) -> BoxFuture<'a, Result<ReplicationResponse, SiteFailure>> {
        let asked = bucket.clone();
        let sent = request.clone();
        let work = |node: Arc<Node>| async move { Some(node.answer_site(asked, sent).await) };
        Box::pin(async move {
            self.note(&format!("-> {url} {bucket}"), &request.ask);
            let silence = longest_silence(&request.ask);
            let call = timeout(silence, self.call(url, Question::of(&request.ask), work));
            let response = call.await.map_err(|_| SiteFailure::silent(silence))??;
            let shown = response.as_ref().map_err(ToString::to_string);
            self.note(&format!("<- {url} {bucket}"), &shown);
            Ok(response?)
        })
    }
}
