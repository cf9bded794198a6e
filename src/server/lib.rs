//! A node on a real machine: its files, its sockets, its signals. This crate puts `node`, `rocks`, `peer` and
//! `http` together.
//!
//! Replication logic must never live in this crate, because the simulator does not run this crate.

mod admin_token;
pub mod backup;
mod census;
mod clock;
mod controls;
mod data_directory;
mod first_start;
mod freed_memory;
pub mod invited;
mod missing_files;
mod mounts;
mod named_peers;
mod observer;
mod peer_port;
mod pid_file;
mod rebuild;
mod samples;
mod security;
mod service_manager;
mod sites;
mod store_limits;

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::{Instant, sleep, timeout};

use self::admin_token::AdminTokenFile;
use self::backup::NodeCheckpoints;
use self::census::register_census;
use self::clock::clock_of;
pub use self::controls::Controls;
use self::data_directory::{abandoned, hold, open_again, open_store, renew};
pub use self::freed_memory::return_freed_memory;
use self::missing_files::MissingFiles;
use self::named_peers::NamedPeers;
use self::observer::ProcessObserver;
use self::peer_port::PeerPort;
use self::pid_file::PidFile;
use self::samples::{
    register_certificate_samples, register_memory_samples, register_repair_samples,
    register_samples, register_time_samples,
};
use self::security::{log_auth, open_credentials, peer_options};
pub use self::service_manager::extend_stop_timeout;
use self::sites::HttpSites;
use starling_config::{MemoryLimit, Settings};
use starling_http::{HttpLimits, Observer, Opening, Origins, Port};
use starling_node::operation::Service;
use starling_node::{AdminFile, Instruments, Node, Phase, Process, Randomness, Seams, StartError};
use starling_peer::Transport;
use starling_peer::http::{HttpTransport, PeerListener, PeerServer};
pub use starling_protocol::cluster::renewal::NewCluster;
use starling_rocks::{DataFolder, Recovery, RocksStore};
use starling_storage::{Broken, OpenError, Store, priority};
use starling_telemetry::{Metrics, Outbox, Tracer};
use starling_tls::Credentials;
use starling_types::Release;

/// How long running requests may take after a shutdown begins. Together with the node's own drain, this stays below the
/// shutdown limit of 10 s.
const REQUESTS_DRAIN: Duration = Duration::from_secs(3);

/// How long open connections can still send a request at the end of `shutdown_delay`. Part of [`REQUESTS_DRAIN`].
const LAST_REQUESTS: Duration = Duration::from_millis(500);

/// How long a shutdown waits for the audit log to be written.
const LAST_AUDIT_LINES: Duration = Duration::from_millis(250);

/// The time for sending remaining responses to peers after the node has stopped.
const PEERS_DRAIN: Duration = Duration::from_millis(500);

/// How the existing data directory is treated at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// Continue with the existing data.
    GoOn,
    /// Empty the directory, and copy all data from the peers.
    Rebuild,
    /// Create a new cluster from the existing data. Skipped if an earlier startup did so with the same name.
    NewCluster(NewCluster),
}

/// A [`Start`], and the operator's consent to a loss.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartOptions {
    pub start: Start,
    /// Give up the files that the data directory lacks, or all files in a rebuild, even if no other replica has their keys.
    pub accepts_loss: bool,
    /// For a rebuild: the new cluster that the peers have begun. Later starts with its name then change nothing.
    pub rebuilds_in: Option<NewCluster>,
}

impl From<Start> for StartOptions {
    fn from(start: Start) -> Self {
        Self { start, accepts_loss: false, rebuilds_in: None }
    }
}

impl StartOptions {
    const fn missing_files(&self) -> MissingFiles {
        match self.start {
            _ if self.accepts_loss => MissingFiles::GiveUp,
            // The replicas that a copied directory knows are in the old cluster.
            Start::NewCluster(_) => MissingFiles::Refuse,
            Start::GoOn | Start::Rebuild => MissingFiles::Repair,
        }
    }
}

/// Runs a node until `stop` is done, then stops it cleanly. If its store has to be reopened to take writes
/// again, the node is restarted in this process.
///
/// # Errors
/// The node could not start, or its data directory was replaced. The message says what to do.
pub async fn run(
    settings: Settings,
    start: impl Into<StartOptions>,
    controls: Arc<Controls>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    boxed_run(settings, start.into(), controls, Box::pin(stop)).await
}

/// Keeps the server from being compiled again in each crate that awaits [`run`].
#[inline(never)]
fn boxed_run(
    settings: Settings,
    start: StartOptions,
    controls: Arc<Controls>,
    stop: BoxFuture<'static, ()>,
) -> BoxFuture<'static, anyhow::Result<()>> {
    Box::pin(run_in_folder(settings, start, controls, stop))
}

async fn run_in_folder(
    settings: Settings,
    start: StartOptions,
    controls: Arc<Controls>,
    mut stop: BoxFuture<'static, ()>,
) -> anyhow::Result<()> {
    let settings = Arc::new(settings);
    if start.start == Start::Rebuild {
        // The node checks this too, but only after its directory was emptied.
        settings.check_first_credentials()?;
    }
    let folder = hold(&settings).await?;
    let credentials = open_credentials(&settings).await?;
    let credentials = credentials.as_ref();
    let peers = NamedPeers::new(&settings, credentials);
    tokio::select! {
        checked = first_start::check(&folder, &start.start, peers) => checked?,
        () = &mut stop => return Ok(()),
    }
    if let Start::NewCluster(asked) = &start.start {
        renew(&settings, &folder, asked, start.missing_files()).await?;
    }
    let listeners = Listeners::open(&settings, credentials)?;
    let pid_file = settings.pid_file.as_deref().map(PidFile::write).transpose()?;
    let ended = tokio::select! {
        ended = run_listening(&settings, &folder, credentials, listeners, start, &controls, stop) => ended,
        reason = abandoned(&folder) => Err(reason.into()),
    };
    if let Some(audit) = &controls.audit {
        audit.close(LAST_AUDIT_LINES).await;
    }
    if let (Err(error), Some(file)) = (&ended, pid_file)
        && matches!(error.downcast_ref(), Some(OpenError::Locked { .. }))
    {
        // Another process is already running this node.
        file.put_back();
    }
    ended
}

async fn run_listening(
    settings: &Arc<Settings>,
    folder: &DataFolder,
    credentials: Option<&Arc<Credentials>>,
    mut listeners: Listeners,
    options: StartOptions,
    controls: &Arc<Controls>,
    stop: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    tokio::pin!(stop);
    let opening = async {
        if options.start == Start::Rebuild {
            let peers = NamedPeers::new(settings, credentials);
            rebuild::empty(folder, &peers, &options, &listeners.answers).await?;
        }
        open_store(settings, folder, options.missing_files(), None).await
    };
    let opened = answering(&listeners, opening, stop.as_mut()).await?;
    let Some(mut store) = opened else { return Ok(()) };
    let mut rests = Rests::default();
    // Pass `rebuild` on every iteration, because the store may be reopened early in a rebuild. The node ignores the
    // flag once it has a cluster state.
    let rebuild = options.start == Start::Rebuild;
    loop {
        let opening = async { Ok(Running::open(settings, credentials, &store, rebuild).await) };
        let opened = answering(&listeners, opening, stop.as_mut()).await?;
        let Some(running) = opened else { return Ok(()) };
        let ended = match running {
            Ok(running) => running.serve(listeners, controls, stop.as_mut(), rests.next()).await,
            Err(error) => {
                // The ports are bound again below.
                drop(listeners.clients);
                listeners.peers.close(PEERS_DRAIN).await;
                Err(error)
            }
        };
        let broken = match (ended, store.is_damaged()) {
            (Ok(NodeEnd::Stopped), _) => return Ok(()),
            (Ok(NodeEnd::StoreBroken(broken)), _) => Some(broken),
            // Startup failed because a data file is damaged. Either the node hit the file while reading its indexes, or
            // RocksDB found it. Reopening the store replaces the file.
            (Err(_), Some(broken)) => Some(broken),
            (Err(error), None) if error.downcast_ref().is_some_and(StartError::starts_again) => {
                None
            }
            (Err(error), None) => return Err(error),
        };
        if let Some(broken) = &broken {
            tracing::warn!(cause = %broken.cause, "the store has failed; reopening it");
        }
        listeners = Listeners::open(settings, credentials)?;
        let opening = async {
            if let Err(error) = store.close().await {
                tracing::warn!(%error, "closing the store failed");
            }
            let damaged = broken.and_then(|broken| broken.damaged);
            open_again(settings, folder, damaged, &listeners.answers).await
        };
        let opened = answering(&listeners, opening, stop.as_mut()).await?;
        let Some(again) = opened else { return Ok(()) };
        store = again;
    }
}

/// Runs `opening` and responds to clients meanwhile. Opening can be slow: the disk may hang, the log may be long, or a
/// damaged file large. Returns `None` if `stop` resolves first.
async fn answering<T>(
    Listeners { answers, clients, .. }: &Listeners,
    opening: impl Future<Output = anyhow::Result<T>>,
    stop: Pin<&mut impl Future<Output = ()>>,
) -> anyhow::Result<Option<T>> {
    tokio::select! {
        opened = opening => Ok(Some(opened?)),
        () = stop => Ok(None),
        never = answers.answer_clients(clients) => match never {},
    }
}

/// The handler that responds to clients while there is no node.
fn answers_of(settings: &Settings) -> anyhow::Result<Arc<Opening>> {
    Ok(Arc::new(Opening {
        origins: origins(settings),
        clock: clock_of(settings),
        random: Randomness::from_system().context("the system gives no randomness")?,
        trouble: <_>::default(),
    }))
}

/// The delay before a broken store is reopened. The node still serves reads meanwhile. The delay grows each time the
/// store breaks again soon after a reopening.
#[derive(Default)]
struct Rests {
    last: Option<(Instant, Duration)>,
}

impl Rests {
    fn next(&mut self) -> Duration {
        const HELPED: Duration = Duration::from_secs(600);
        const FIRST: Duration = Duration::from_secs(10);
        const LONGEST: Duration = Duration::from_secs(300);
        let rest = match self.last {
            Some((begun, rest)) if begun.elapsed() < HELPED => (rest * 2).clamp(FIRST, LONGEST),
            _ => Duration::ZERO,
        };
        self.last = Some((Instant::now(), rest));
        rest
    }
}

/// The number of threads per runtime: half the processors, or fewer if the memory is small. There are two runtimes, one
/// for requests and one for background work. The store's own threads need the other processors.
pub fn threads() -> usize {
    let half = std::thread::available_parallelism().map_or(1, |processors| processors.get() / 2);
    half.clamp(1, MemoryLimit::of_this_process().map_or(usize::MAX, MemoryLimit::most_threads))
}

/// Threads for repair and streams.
struct Background(Option<Runtime>);

impl Background {
    fn start() -> std::io::Result<Self> {
        let lower = priority::below_this_thread();
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads())
            .thread_name("background")
            .on_thread_start(move || priority::take(lower, "repair and streams"))
            .enable_all()
            .build()?;
        Ok(Self(Some(runtime)))
    }

    fn handle(&self) -> &Handle {
        self.0.as_ref().expect("the runtime exists until the drop").handle()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        // Pending disk I/O must not keep the process from exiting.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// How long to wait for confirmation that the store is still broken.
const STILL_BROKEN: Duration = Duration::from_secs(3);

struct Listeners {
    clients: Port,
    peers: PeerPort,
    /// Responds on both ports until the node exists.
    answers: Arc<Opening>,
}

impl Listeners {
    /// Binds both ports before anything else, so that a port in use is reported at once.
    fn open(settings: &Settings, credentials: Option<&Arc<Credentials>>) -> anyhow::Result<Self> {
        let clients = Self::for_clients(settings, credentials)?;
        let answers = answers_of(settings)?;
        let peers = PeerPort::serve(Self::for_peers(settings, credentials)?, &answers, settings);
        Ok(Self { clients, peers, answers })
    }

    fn for_clients(
        settings: &Settings,
        credentials: Option<&Arc<Credentials>>,
    ) -> anyhow::Result<Port> {
        let listener = starling_http::listen(settings.http)
            .with_context(|| taken("clients", settings.http))?;
        Ok(Port::new(listener, credentials.cloned()))
    }

    fn for_peers(
        settings: &Settings,
        credentials: Option<&Arc<Credentials>>,
    ) -> anyhow::Result<PeerListener> {
        HttpTransport::bind(settings.peer, peer_options(settings, credentials))
            .with_context(|| taken("peers", settings.peer))
    }
}

fn taken(what: &str, address: SocketAddr) -> String {
    format!("can't listen for {what} on {address}; is another node running there?")
}

fn origins(settings: &Settings) -> Origins {
    let own = [&settings.advertise_http, &settings.advertise_peer].map(|it| it.host_and_port().0);
    let hosts = own.into_iter().chain(settings.allowed_hosts.iter().map(String::as_str));
    Origins::new(hosts, settings.cors_origins.iter().cloned())
}

struct Running {
    settings: Arc<Settings>,
    node: Arc<Node>,
    store: Arc<RocksStore>,
    checkpoints: Arc<NodeCheckpoints>,
    transport: Arc<HttpTransport>,
    metrics: Arc<Metrics>,
    /// The spans of traces; `None`: nothing is traced.
    outbox: Option<Outbox>,
    /// Dropping this ends the background threads.
    _background: Background,
}

/// Why a node no longer runs.
enum NodeEnd {
    /// A shutdown was requested.
    Stopped,
    /// The store has to be reopened.
    StoreBroken(Broken),
}

impl Running {
    async fn open(
        settings: &Arc<Settings>,
        credentials: Option<&Arc<Credentials>>,
        store: &Arc<RocksStore>,
        rebuild: bool,
    ) -> anyhow::Result<Self> {
        let random = Randomness::from_system().context("the system gives no randomness")?;
        let options = peer_options(settings, credentials);
        let transport = Arc::new(HttpTransport::new(options, random.u64()));
        let background = Background::start().context("can't start threads")?;
        let metrics = Arc::new(Metrics::with_peer_histograms(settings.metrics.peer_histograms));
        register_samples(&metrics, store, &transport);
        register_census(&metrics, Arc::clone(store) as _, clock_of(settings), background.handle());
        if let Some(credentials) = credentials {
            register_certificate_samples(&metrics, credentials);
        }
        let (tracer, outbox) = open_traces(settings, &metrics, background.handle()).unzip();
        let of_system = Randomness::from_system().context("the system gives no randomness")?;
        // Not fatal: a node whose disk has no room for the token file can still serve reads.
        let admin = AdminTokenFile::open(store.folder(), of_system).inspect_err(|error| {
            tracing::error!(error = format!("{error:#}"), "this node has no admin token");
        });
        let seams = Seams {
            has_lost_data: *store.recovery() != Recovery::Whole,
            doubts: store.doubts().to_vec(),
            store: Arc::clone(store) as Arc<dyn Store>,
            transport: Arc::clone(&transport) as Arc<dyn Transport>,
            sites: Some(Arc::new(HttpSites::new(settings))),
            clock: clock_of(settings),
            random,
            metrics: Arc::clone(&metrics),
            tracer,
            admin: admin.ok().map(|file| Arc::new(file) as Arc<dyn AdminFile>),
            process: Process::with_background(background.handle().clone()),
            release: Release::claimed(),
            instruments: Instruments::default(),
            rebuild,
        };
        let node = Node::open(Arc::clone(settings), seams).await?;
        register_repair_samples(&metrics, &node);
        register_memory_samples(&metrics, &node);
        register_time_samples(&metrics, &node);
        let checkpoints = NodeCheckpoints::open(&node, store, background.handle()).await;
        let settings = Arc::clone(settings);
        let store = Arc::clone(store);
        Ok(Self {
            settings,
            node,
            store,
            checkpoints,
            transport,
            metrics,
            outbox,
            _background: background,
        })
    }

    /// Serves until `stop` resolves or the store breaks. With a broken store, the node keeps serving for the delay
    /// `rest`, and returns only if the store is still broken then. If a damaged data file blocks writes, it returns
    /// without that delay.
    async fn serve(
        mut self,
        listeners: Listeners,
        controls: &Arc<Controls>,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        rest: Duration,
    ) -> anyhow::Result<NodeEnd> {
        tokio::spawn(service_manager::report(Arc::downgrade(&self.node)));
        controls.attach(&self.node);
        let peers = listeners.peers.hand_to(&self.node);
        let (stopping, stopped) = tokio::sync::watch::channel(false);
        let wait = |mut stopped: tokio::sync::watch::Receiver<bool>| async move {
            // An error means that the sender is gone, which is a stop too.
            drop(stopped.wait_for(|stopped| *stopped).await);
        };
        let observer = ProcessObserver::new(
            &self.settings.id,
            &self.metrics,
            &self.node,
            controls,
            &self.checkpoints,
        );
        let clients = tokio::spawn(starling_http::serve(
            listeners.clients,
            Arc::new(Arc::clone(&self.node)) as Arc<dyn Service>,
            Arc::new(observer) as Arc<dyn Observer>,
            self.limits(),
            origins(&self.settings),
            wait(stopped),
        ));
        let living = async {
            self.node.start().await.map_err(|error| match error {
                // The exit code tells wrong settings by their type.
                StartError::Settings(wrong) => anyhow::Error::from(wrong),
                other => other.into(),
            })?;
            log_auth(&self.settings, self.node.auth());
            if let Err(error) = self.forget_losses().await {
                tracing::error!(%error, "could not remove the note on damaged files; the next start will repeat the repair");
            }
            Err(self.node.must_end().await.into())
        };
        let ended = tokio::select! {
            failed = living => failed,
            () = stop.as_mut() => Ok(NodeEnd::Stopped),
            broken = self.broken(rest) => Ok(NodeEnd::StoreBroken(broken)),
            broken = missing_files::repairable(&self.store) => Ok(NodeEnd::StoreBroken(broken)),
            never = missing_files::settle_kept_store(&self.node, &self.store) => match never {},
        };
        if ended.is_ok() {
            tracing::info!("stopping");
        }
        self.shut_down(stopping, clients, peers).await;
        ended
    }

    async fn broken(&self, rest: Duration) -> Broken {
        loop {
            let broken = self.store.broken().await;
            let refuses_writes = self.store.is_broken().is_some();
            if broken.damaged.is_some() && refuses_writes {
                return broken;
            }
            sleep(rest).await;
            // RocksDB may have recovered by itself meanwhile, or compacted the damaged file away.
            if let Ok(broken) = timeout(STILL_BROKEN, self.store.broken()).await {
                return broken;
            }
        }
    }

    async fn shut_down(
        &mut self,
        stopping: tokio::sync::watch::Sender<bool>,
        clients: tokio::task::JoinHandle<()>,
        peers: PeerServer,
    ) {
        stopping.send_replace(true);
        if timeout(REQUESTS_DRAIN, clients).await.is_err() {
            tracing::warn!("some requests were not done in time");
        }
        self.node.stop().await;
        let last_spans = async {
            if let Some(outbox) = self.outbox.take() {
                outbox.close(PEERS_DRAIN).await;
            }
        };
        tokio::join!(peers.shutdown(PEERS_DRAIN), last_spans);
        self.transport.shutdown();
        tracing::info!("stopped");
    }

    /// Stops the store from reporting its data loss at later startups. By now, the node has durably marked the affected
    /// vnodes as incomplete and the affected keys as damaged.
    async fn forget_losses(&self) -> anyhow::Result<()> {
        let is_marked = self.node.phase().borrow().clone() == Phase::Serving;
        let has_lost = *self.store.recovery() != Recovery::Whole || !self.store.doubts().is_empty();
        if is_marked && has_lost {
            let store = Arc::clone(&self.store);
            let are_settled = self.node.has_settled_doubts();
            let forget = move || {
                store.forget_cut()?;
                if are_settled { store.forget_doubts() } else { Ok(()) }
            };
            tokio::task::spawn_blocking(forget).await??;
        }
        Ok(())
    }

    fn limits(&self) -> HttpLimits {
        HttpLimits {
            max_value_bytes: self.settings.max_value_bytes,
            max_connections: store_limits::StoreLimits::of_this_process(&self.settings).connections,
            max_requests: self.settings.max_requests,
            max_watchers: self.settings.max_watchers,
            header_timeout: self.settings.header_timeout,
            body_timeout: self.settings.body_timeout,
            idle_timeout: self.settings.idle_timeout,
            last_requests: LAST_REQUESTS.min(self.settings.shutdown_delay),
            slow_request: self.settings.log.slow_requests,
            ..HttpLimits::default()
        }
    }
}

/// Sets up tracing, if the settings name a collector. A node that can't send traces still serves.
fn open_traces(
    settings: &Settings,
    metrics: &Metrics,
    background: &Handle,
) -> Option<(Tracer, Outbox)> {
    let opened = Outbox::open(&settings.traces, &settings.id, background);
    let (tracer, outbox) = opened.unwrap_or_else(|error| {
        tracing::error!(%error, "requests are not traced");
        None
    })?;
    metrics.register_samples(outbox.samples());
    Some((tracer, outbox))
}
