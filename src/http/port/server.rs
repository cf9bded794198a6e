//! The port for clients: accepting, the limit of connections, and stopping.
//!
//! At the limit, a new connection evicts one that has not sent anything yet ([`Newcomers`]). If there is none, the new
//! connection is rejected.
//!
//! The accept loop is our own, because the frameworks' loops set no TCP_NODELAY, limits or timeouts. Only HTTP/1.1 is
//! served. Clients of a key-value store send small requests over a few connections, so HTTP/2's framing, compression
//! and multiplexing would cost more than the requests. Its streams would also need their own limits.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::connection::{self, Guest};
use super::handshake as port;
use super::handshake::{Opened, Port};
use super::pipeline::Api;
use super::wire::Stream;
use crate::message::error::Code;
use crate::message::limits::HttpLimits;
use crate::message::origin::Origins;
use crate::request::app::{App, Observer};
use starling_node::operation::Service;
use starling_tls::{Credentials, Newcomer, Newcomers, Visitor};

/// Connections that the system queues until they are accepted.
const BACKLOG: u32 = 4_096;
/// How many over-limit connections can be rejected gracefully at once. Gracefully means that the node reads the first
/// request, and gives the client time to read the error. Further connections are closed immediately.
const MAX_GOODBYES: usize = 64;
/// How long the node waits for an over-limit client's first request, and then for that client to read the error.
const GOODBYE_LINGER: Duration = Duration::from_millis(500);
/// The time limit of an over-limit connection that requests health or metrics.
const MAX_WATCH: Duration = Duration::from_secs(2);
/// How long accepting pauses when the system has no more descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How often accept errors are logged.
const LOG_EVERY: Duration = Duration::from_secs(5);

/// Opens the port for clients.
///
/// # Errors
/// The socket can't be created or bound.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    // Connections of the previous process may linger on the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Serves clients until `stop` is done. Then it takes no more connections and requests, and returns
/// when those in progress have been answered. The caller bounds how long that may take.
pub async fn serve(
    port: impl Into<Port>,
    service: Arc<dyn Service>,
    observer: Arc<dyn Observer>,
    limits: HttpLimits,
    origins: Origins,
    stop: impl Future<Output = ()>,
) {
    let port = port.into();
    let app = App {
        credentials: port.credentials.clone(),
        ..App::new(service, observer, limits, origins)
    };
    let (stopper, stopped) = oneshot::channel();
    let stopping = async move {
        stop.await;
        drop(stopper);
    };
    tokio::join!(stopping, boxed_serve(port, app, stopped));
}

/// Keeps the server from being compiled again in each crate that awaits [`serve`].
#[inline(never)]
fn boxed_serve(
    port: Port,
    app: App,
    stop: oneshot::Receiver<Infallible>,
) -> BoxFuture<'static, ()> {
    Box::pin(serve_until(port, app, stop))
}

async fn serve_until(
    Port { listener, credentials }: Port,
    app: App,
    stop: oneshot::Receiver<Infallible>,
) {
    let (stopped, stopping) = watch::channel(false);
    let (alive, mut all_gone) = mpsc::channel::<()>(1);
    let server = Server {
        api: Api::new(app),
        protocol: connection::protocol(),
        open: Arc::default(),
        goodbyes: Arc::default(),
        newcomers: Arc::default(),
        credentials,
        stopping,
        alive,
    };
    let app = &server.api.app;
    tokio::select! {
        biased;
        _ = stop => {}
        () = server.accept_all(&listener) => {}
        () = app.admission.watch(|load| app.observer.load(load)) => {}
    }
    app.watchers.stop();
    if app.limits.last_requests.is_zero() {
        drop(listener);
    } else {
        server.take_last_requests(listener).await;
    }
    stopped.send_replace(true);
    // Wait for all connections to end. Each holds a sender of this channel, so `recv` returns `None` once the last is
    // dropped.
    drop(server);
    while all_gone.recv().await.is_some() {}
}

struct Server {
    api: Api,
    protocol: hyper::server::conn::http1::Builder,
    open: Arc<AtomicUsize>,
    goodbyes: Arc<AtomicUsize>,
    newcomers: Arc<Newcomers>,
    /// `None`: the port does not use TLS.
    credentials: Option<Arc<Credentials>>,
    stopping: watch::Receiver<bool>,
    alive: mpsc::Sender<()>,
}

/// A slot among a limited number of connections.
struct Place(Arc<AtomicUsize>);

impl Place {
    fn take(taken: &Arc<AtomicUsize>, max: usize) -> Option<Self> {
        let place = Self(Arc::clone(taken));
        // If the limit is exceeded, dropping `place` undoes the increment.
        (taken.fetch_add(1, Ordering::Relaxed) < max).then_some(place)
    }

    /// Takes the slot of a connection that is being evicted.
    fn take_over(taken: &Arc<AtomicUsize>) -> Self {
        taken.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(taken))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a connection as closed when dropped, so that this also happens if the connection's task is aborted.
struct Counted(Arc<App>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.observer.connection_closed();
    }
}

impl Server {
    async fn accept_all(&self, listener: &TcpListener) {
        let mut last_logged: Option<Instant> = None;
        loop {
            match listener.accept().await {
                Ok((stream, address)) => self.take(stream, address),
                // The client disconnected before it was accepted.
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => {
                    // Most likely out of descriptors: they come back when connections end.
                    if last_logged.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
                        tracing::warn!(%error, "can't accept connections; pausing");
                        last_logged = Some(Instant::now());
                    }
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Closes the port, and lets open connections send one more request. A connection that looks idle may have a
    /// request in transit.
    async fn take_last_requests(&self, listener: TcpListener) {
        const LOOK_EVERY: Duration = Duration::from_millis(10);
        let app = &self.api.app;
        app.is_closing.store(true, Ordering::Relaxed);
        // Accept the backlog first, because closing the port would reset those connections.
        if let Ok(listener) = listener.into_std() {
            for (stream, address) in
                std::iter::from_fn(|| listener.accept().ok()).take(BACKLOG as usize)
            {
                let stream =
                    stream.set_nonblocking(true).and_then(|()| TcpStream::from_std(stream));
                stream.into_iter().for_each(|stream| self.take(stream, address));
            }
        }
        let end = Instant::now() + app.limits.last_requests;
        while self.open.load(Ordering::Relaxed) > 0 && Instant::now() < end {
            sleep(LOOK_EVERY).await;
        }
    }

    /// Does the TCP-specific setup. [`connection`] works on any byte stream.
    fn take(&self, stream: TcpStream, address: SocketAddr) {
        // If this fails, the client is gone, and the first read will fail too.
        let _ = stream.set_nodelay(true);
        let app = &self.api.app;
        let place = match Place::take(&self.open, app.limits.max_connections) {
            Some(place) => place,
            None if self.newcomers.make_room() => Place::take_over(&self.open),
            None => return self.turn_away(stream),
        };
        app.observer.connection_opened();
        let counted = Counted(Arc::clone(app));
        let api = self.api.clone();
        let protocol = self.protocol.clone();
        let stopping = self.stopping.clone();
        let alive = self.alive.clone();
        let (newcomer, seat) = self.newcomers.enter();
        let held = (place, counted, alive);
        // Spawn a different future for each case, so that a plain connection does not allocate the memory that TLS
        // needs.
        let task = match self.credentials.clone() {
            None => tokio::spawn(async move {
                let _held = held;
                let guest =
                    Guest { address: Some(address), newcomer: Some(newcomer), visitor: None };
                connection::drive(api, protocol, stream, guest, stopping).await;
            }),
            Some(credentials) => tokio::spawn(async move {
                let _held = held;
                let client = Client { stream, address, newcomer, credentials };
                client.drive(api, protocol, stopping).await;
            }),
        };
        seat.is_served_by(task.abort_handle());
    }

    /// Handles a connection beyond `max_connections`. Health checks and metrics are still served, so that a node is not
    /// killed or drained merely for having many clients.
    fn turn_away(&self, stream: TcpStream) {
        let Some(place) = Place::take(&self.goodbyes, MAX_GOODBYES) else {
            let refusal = refuse(&self.api.app, &[]);
            // On a TLS port, close without sending the error, to avoid the cost of a handshake.
            if self.credentials.is_none() {
                write_at_once(stream, &refusal);
            }
            return;
        };
        let api = self.api.clone();
        let mut protocol = self.protocol.clone();
        protocol.keep_alive(false);
        let stopping = self.stopping.clone();
        let credentials = self.credentials.clone();
        tokio::spawn(async move {
            let _held = place;
            let Some(credentials) = credentials else {
                return part_with(api, protocol, stream, None, stopping).await;
            };
            match port::open(stream, None, &credentials, GOODBYE_LINGER).await {
                Some(Opened::Plain(stream, _)) => {
                    part_with(api, protocol, stream, None, stopping).await;
                }
                Some(Opened::Secured(stream, visitor)) => {
                    part_with(api, protocol, stream, visitor, stopping).await;
                }
                None => api.app.observer.connection_refused(),
            }
        });
    }
}

/// A client of a port that speaks TLS.
struct Client {
    stream: TcpStream,
    address: SocketAddr,
    newcomer: Newcomer,
    credentials: Arc<Credentials>,
}

impl Client {
    async fn drive(
        self,
        api: Api,
        protocol: hyper::server::conn::http1::Builder,
        mut stopping: watch::Receiver<bool>,
    ) {
        let address = Some(self.address);
        let patience = api.app.limits.header_timeout;
        let opened = tokio::select! {
            opened = port::open(self.stream, Some(self.newcomer), &self.credentials, patience) => opened,
            _ = stopping.wait_for(|stopping| *stopping) => None,
        };
        match opened {
            Some(Opened::Plain(stream, newcomer)) => {
                let guest = Guest { address, newcomer, visitor: None };
                Box::pin(connection::drive(api, protocol, stream, guest, stopping)).await;
            }
            Some(Opened::Secured(stream, visitor)) => {
                let guest = Guest { address, newcomer: None, visitor };
                Box::pin(connection::drive(api, protocol, stream, guest, stopping)).await;
            }
            None => {}
        }
    }
}

/// Handles a client beyond the limit: serves health and metrics, and rejects all other requests.
async fn part_with(
    api: Api,
    protocol: hyper::server::conn::http1::Builder,
    stream: impl Stream,
    visitor: Option<Visitor>,
    stopping: watch::Receiver<bool>,
) {
    let mut stream = BufReader::new(stream);
    if connection::is_for_operations(&mut stream, GOODBYE_LINGER).await {
        let guest = Guest { address: None, newcomer: None, visitor };
        let watch = connection::drive(api, protocol, stream, guest, stopping);
        // The timeout frees the slot.
        let _ = timeout(MAX_WATCH, watch).await;
    } else {
        let answer = refuse(&api.app, stream.buffer());
        connection::say_goodbye(&mut stream, &answer, GOODBYE_LINGER).await;
    }
}

/// The serialized rejection for a client beyond the limit. `came` has the bytes received so far.
fn refuse(app: &App, came: &[u8]) -> Vec<u8> {
    app.observer.connection_refused();
    let max = app.limits.max_connections;
    let detail = format!(
        "this node has {max} connections, its limit; use fewer, keep them open, or connect to \
         another node"
    );
    connection::encode(&app.refuse(Code::TooManyConnections, &detail, came))
}

/// Writes as much as the socket takes without waiting. Bypasses tokio, which does not know yet that
/// a new socket is writable.
fn write_at_once(stream: TcpStream, bytes: &[u8]) {
    if let Ok(mut stream) = stream.into_std() {
        // If this fails, the client is gone and needs no answer.
        let _ = io::Write::write(&mut stream, bytes);
    }
}

fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
