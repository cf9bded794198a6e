//! The listening side: accepts connections, upgrades them, serves them.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use crate::http::line::{Line, Volume};
use crate::http::notice::Notice;
use crate::http::options::HttpOptions;
use crate::http::proof::{Challenge, Challenges, Side};
use crate::http::session::{Session, SessionEnd};
use crate::http::wire::Wire;
use crate::http::{socket, upgrade};
use crate::transport::{Caller, Handler};
use starling_tls::{Credentials, Newcomer, Newcomers, Opening, Standing, Stream, opening};

/// The pause after a failed accept: file descriptors or memory have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The peer port, bound but not served yet.
#[derive(Debug)]
pub struct PeerListener {
    listener: TcpListener,
    options: HttpOptions,
}

impl PeerListener {
    pub(super) fn bind(address: SocketAddr, options: HttpOptions) -> io::Result<Self> {
        Ok(Self { listener: socket::listen(address)?, options })
    }

    /// The bound address, with the actual port if port 0 was requested.
    ///
    /// # Errors
    /// The system call failed.
    pub fn local_address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// Serves the port with a handler, in tasks of this runtime, until the server is shut down or
    /// dropped.
    pub fn serve(self, handler: Arc<dyn Handler>) -> PeerServer {
        let stop = watch::Sender::new(false);
        let counters = Arc::new(ListenerCounters::default());
        let acceptor = Acceptor {
            listener: self.listener,
            service: Arc::new(Service {
                handler,
                options: self.options,
                counters: Arc::clone(&counters),
                notice: Notice::default(),
            }),
            newcomers: Arc::default(),
            stop: stop.subscribe(),
        };
        PeerServer { stop, counters, task: tokio::spawn(acceptor.run()) }
    }
}

/// The running server on the peer port. Dropping it closes its connections at once.
#[derive(Debug)]
pub struct PeerServer {
    stop: watch::Sender<bool>,
    counters: Arc<ListenerCounters>,
    task: JoinHandle<()>,
}

impl PeerServer {
    /// Stops accepting and reading, waits up to `bound` for requests in progress, and closes. Slower handlers keep
    /// running, but their responses are dropped.
    pub async fn shutdown(mut self, bound: Duration) {
        self.stop.send_replace(true);
        if timeout(bound, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }

    pub fn statistics(&self) -> ListenerStatistics {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ListenerStatistics {
            connections: read(&self.counters.connections),
            refused: read(&self.counters.refused),
            wrong: read(&self.counters.wrong),
            bytes_sent: self.counters.volume.sent(),
            bytes_received: self.counters.volume.received(),
        }
    }
}

/// Statistics of the peer port, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListenerStatistics {
    /// Open connections, including those not upgraded yet.
    pub connections: u64,
    /// Connections closed at once because there were too many.
    pub refused: u64,
    /// Connections closed because of an invalid upgrade request or frame.
    pub wrong: u64,
    /// Bytes written in frames.
    pub bytes_sent: u64,
    /// Bytes read in frames.
    pub bytes_received: u64,
}

#[derive(Debug, Default)]
struct ListenerCounters {
    connections: AtomicU64,
    refused: AtomicU64,
    wrong: AtomicU64,
    volume: Arc<Volume>,
}

struct Acceptor {
    listener: TcpListener,
    service: Arc<Service>,
    newcomers: Arc<Newcomers>,
    stop: watch::Receiver<bool>,
}

impl Acceptor {
    async fn run(self) {
        let mut stop = self.stop.clone();
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                stopped = stop.changed() => {
                    if stopped.is_err() {
                        return;
                    }
                    break;
                }
                Some(_) = connections.join_next() => {}
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => self.begin(stream, &mut connections),
                    Err(error) => {
                        self.service.notice.warn("cannot accept connections", &error);
                        sleep(ACCEPT_PAUSE).await;
                    }
                },
            }
        }
        drop(self.listener);
        while connections.join_next().await.is_some() {}
    }

    fn begin(&self, stream: TcpStream, connections: &mut JoinSet<()>) {
        let service = Arc::clone(&self.service);
        let is_full = connections.len() >= service.options.max_connections;
        if is_full && !self.newcomers.make_room() {
            service.counters.refused.fetch_add(1, Ordering::Relaxed);
            service.notice.warn("refused a connection", &"the connection limit is reached");
            return;
        }
        let open = OpenConnection::new(&service.counters);
        let stop = self.stop.clone();
        let (newcomer, seat) = self.newcomers.enter();
        let task = connections.spawn(async move {
            service.serve(stream, newcomer, stop).await;
            drop(open);
        });
        seat.is_served_by(task);
    }
}

/// A guard that counts a connection as open until dropped.
struct OpenConnection(Arc<ListenerCounters>);

impl OpenConnection {
    fn new(counters: &Arc<ListenerCounters>) -> Self {
        counters.connections.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(counters))
    }
}

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The identity of a connection's remote end.
#[derive(Default)]
struct Sender {
    caller: Caller,
    /// Tracks whether the certificate has been revoked. `None` without TLS.
    standing: Option<Standing>,
}

/// The progress of a connection before its upgrade.
#[derive(Default)]
struct Handshake {
    challenges: Option<Challenges>,
    has_proved: bool,
    upgrade: Option<OnUpgrade>,
}

/// State shared by all connections.
struct Service {
    handler: Arc<dyn Handler>,
    options: HttpOptions,
    counters: Arc<ListenerCounters>,
    notice: Notice,
}

impl Service {
    /// Serves an accepted connection until it ends.
    async fn serve(&self, stream: TcpStream, newcomer: Newcomer, mut stop: watch::Receiver<bool>) {
        if let Err(error) = socket::configure(&stream) {
            tracing::debug!(%error, "could not configure an accepted connection");
            return;
        }
        let upgraded = tokio::select! {
            upgraded = timeout(self.options.header_timeout, self.greeted(stream, newcomer)) => upgraded,
            _ = stop.wait_for(|stop| *stop) => return,
        };
        match upgraded {
            Ok(Some((upgraded, sender))) => self.serve_frames(upgraded, sender, stop).await,
            Ok(None) => {}
            Err(_) => self.wrong(&"no request in time"),
        }
    }

    /// Identifies the caller and upgrades the connection. Returns `None` if either step fails.
    async fn greeted(&self, stream: TcpStream, newcomer: Newcomer) -> Option<(Upgraded, Sender)> {
        let (stream, mut sender, newcomer) = match &self.options.tls {
            None => (Stream::Plain(stream), Sender::default(), Some(newcomer)),
            Some(credentials) => self.secured(stream, newcomer, credentials).await?,
        };
        let (upgraded, has_proved) = self.upgraded(stream).await?;
        drop(newcomer);
        if has_proved && sender.caller == Caller::Unproven {
            sender.caller = Caller::KnowsSecret;
        }
        Some((upgraded, sender))
    }

    /// Performs the TLS handshake. A caller without a valid certificate gets no further than the handshake.
    async fn secured(
        &self,
        stream: TcpStream,
        newcomer: Newcomer,
        credentials: &Credentials,
    ) -> Option<(Stream, Sender, Option<Newcomer>)> {
        match opening(&stream).await {
            Ok(Opening::Tls) => {}
            Ok(Opening::Plain) if credentials.takes_plain() => {
                return Some((Stream::Plain(stream), Sender::default(), Some(newcomer)));
            }
            Ok(Opening::Plain) => {
                self.wrong(&"it does not speak TLS");
                return None;
            }
            Ok(Opening::Nothing) | Err(_) => return None,
        }
        match credentials.accept_peer(stream, newcomer).await {
            Ok((stream, node)) => {
                let caller = Caller::Proven(node.id);
                let standing = Some(node.standing);
                Some((stream, Sender { caller, standing }, None))
            }
            Err(error) => {
                self.wrong(&error);
                None
            }
        }
    }

    /// Serves the connection's HTTP requests. Returns the upgraded connection, and whether its dialler has proved the
    /// secret.
    async fn upgraded(&self, stream: Stream) -> Option<(Upgraded, bool)> {
        let handshake = Mutex::new(Handshake::default());
        let service = service_fn(|request: Request<Incoming>| {
            let response = self.respond(request, &mut handshake.lock());
            std::future::ready(Ok::<_, std::convert::Infallible>(response))
        });
        let served = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
        if let Err(error) = served.with_upgrades().await {
            self.wrong(&error);
            return None;
        }
        let Handshake { upgrade, has_proved, .. } = handshake.into_inner();
        Some((upgrade?.await.ok()?, has_proved))
    }

    fn respond(
        &self,
        mut request: Request<Incoming>,
        handshake: &mut Handshake,
    ) -> Response<Full<Bytes>> {
        let (mut response, upgrades) = upgrade::answer(&request, self.options.versions);
        if !upgrades {
            self.wrong(&response.status());
            return response;
        }
        let keys = &self.options.proof_keys;
        if let Some(challenges) = handshake.challenges {
            handshake.has_proved = challenges.is_proved(Side::Dialler, keys, request.headers());
            if handshake.has_proved {
                challenges.prove(Side::Listener, keys, response.headers_mut());
            }
        } else if let Some(of_dialler) = Challenge::read(request.headers())
            && let Some(of_listener) = keys.challenge()
        {
            handshake.challenges = Some(Challenges { of_dialler, of_listener });
            let mut challenge = Response::new(Full::default());
            *challenge.status_mut() = StatusCode::UNAUTHORIZED;
            of_listener.write(challenge.headers_mut());
            return challenge;
        }
        handshake.upgrade = Some(hyper::upgrade::on(&mut request));
        response
    }

    async fn serve_frames(
        &self,
        upgraded: Upgraded,
        Sender { caller, standing }: Sender,
        stop: watch::Receiver<bool>,
    ) {
        let (stream, read_ahead): (Stream, Bytes) = upgrade::into_stream(upgraded);
        let line = Arc::new(Line::new(&self.options, Arc::clone(&self.counters.volume)));
        let max_payload = self.options.max_frame_bytes;
        let wire = Wire::new(stream, &read_ahead, max_payload, Arc::clone(&line));
        let session = Session::new(Arc::clone(&self.handler), caller, line, &self.options);
        match Arc::new(session).run(wire, standing, stop).await {
            SessionEnd::Wrong(error) => self.wrong(&error),
            end @ (SessionEnd::Broken(_) | SessionEnd::Drained | SessionEnd::Revoked) => {
                tracing::debug!(%end, "an incoming connection ended");
            }
        }
    }

    fn wrong(&self, detail: &dyn std::fmt::Display) {
        self.counters.wrong.fetch_add(1, Ordering::Relaxed);
        self.notice.warn("ended an incoming connection", detail);
    }
}
