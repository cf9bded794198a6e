//! These tests use real sockets, so they run in real time. They wait for events, with a timeout that expires only if a
//! test hangs.

mod calls;
mod intruders;
mod links;
mod names;
mod proofs;
mod versions;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore, mpsc};
use tokio::time::{Instant, sleep, timeout};

use crate::http::{HttpOptions, HttpTransport, PeerServer};
use crate::{CallError, Caller, Handler, Lane, PeerAddress, Transport, Written};
use starling_types::Release;

/// A timeout that only a hang reaches.
const LONG: Duration = Duration::from_secs(60);
/// A request that the handler holds until the gate has a permit.
const HELD: &[u8] = b"hold this";
/// A request for what its connection has proved.
const WHO: &[u8] = b"who am I";
/// A request that makes the handler panic.
const PANIC: &[u8] = b"panic";

/// Echoes requests. A [`HELD`] request first waits for a permit from `gate`.
struct Echo {
    gate: Semaphore,
    events: mpsc::UnboundedSender<Event>,
}

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Begun,
    Done,
    Received(Bytes),
}

impl Echo {
    fn tell(&self, event: Event) {
        // Tests that ignore events have dropped the receiver.
        let _ = self.events.send(event);
    }
}

impl Handler for Echo {
    fn call(self: Arc<Self>, caller: Caller, request: Bytes) -> BoxFuture<'static, Bytes> {
        async move {
            if request == WHO {
                return format!("{caller:?}").into();
            }
            assert_ne!(request, PANIC, "as asked for");
            if request == HELD {
                self.tell(Event::Begun);
                self.gate.acquire().await.expect("never closed").forget();
                self.tell(Event::Done);
            }
            request
        }
        .boxed()
    }

    fn receive(self: Arc<Self>, _: &Caller, message: Bytes) {
        self.tell(Event::Received(message));
    }
}

/// A listening node.
struct Node {
    server: PeerServer,
    echo: Arc<Echo>,
    events: Mutex<mpsc::UnboundedReceiver<Event>>,
    socket: SocketAddr,
    address: PeerAddress,
}

impl Node {
    fn on(socket: SocketAddr, options: HttpOptions) -> std::io::Result<Self> {
        let listener = HttpTransport::bind(socket, options)?;
        let socket = listener.local_address()?;
        let (events, receiver) = mpsc::unbounded_channel();
        let echo = Arc::new(Echo { gate: Semaphore::new(0), events });
        Ok(Self {
            server: listener.serve(Arc::clone(&echo) as Arc<dyn Handler>),
            echo,
            events: Mutex::new(receiver),
            socket,
            address: PeerAddress::try_from(socket).expect("bound"),
        })
    }

    fn with(options: HttpOptions) -> Self {
        Self::on(any(), options).expect("a free port")
    }

    fn new() -> Self {
        Self::with(HttpOptions::default())
    }

    async fn event(&self) -> Event {
        let mut events = self.events.lock().await;
        timeout(LONG, events.recv()).await.expect("no hang").expect("the node lives")
    }
}

fn any() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

fn transport() -> HttpTransport {
    HttpTransport::new(HttpOptions::default(), 1)
}

/// A message in the version that nodes of this release speak with one another.
fn written(bytes: impl Into<Bytes>) -> Written {
    Written { version: Release::THIS.messages.newest(), bytes: bytes.into() }
}

/// A call with a deadline that only a hang reaches.
fn call(
    transport: &HttpTransport,
    to: &PeerAddress,
    request: impl Into<Bytes>,
) -> BoxFuture<'static, Result<Bytes, CallError>> {
    transport.call(to, Lane::Data, written(request), Instant::now() + LONG)
}

/// Runs a call in a task of its own.
fn spawned(
    transport: &HttpTransport,
    to: &PeerAddress,
    request: impl Into<Bytes>,
) -> tokio::task::JoinHandle<Result<Bytes, CallError>> {
    tokio::spawn(call(transport, to, request))
}

/// Waits for a condition that no event reports.
async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let looking = async {
        while !holds() {
            sleep(Duration::from_millis(2)).await;
        }
    };
    timeout(LONG, looking).await.unwrap_or_else(|_| panic!("never: {what}"));
}

const UPGRADE: &[u8] =
    b"GET /v1/peer HTTP/1.1\r\nHost: a\r\nStarling-Versions: 16-17\r\nConnection: Upgrade\r\n\
    Upgrade: starling-peer/1\r\nStarling-Lane: data\r\n\r\n";

/// Reads up to the end of the HTTP headers.
async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a head"));
    }
    String::from_utf8(head).expect("a head is text")
}

/// A peer that agrees to the upgrade and then does nothing, like a stopped process.
struct Mute {
    listener: TcpListener,
    address: PeerAddress,
}

impl Mute {
    async fn new() -> Self {
        let listener = TcpListener::bind(any()).await.expect("a free port");
        let socket = listener.local_addr().expect("bound");
        Self { listener, address: PeerAddress::try_from(socket).expect("bound") }
    }

    async fn accept(&self) -> TcpStream {
        let (mut stream, _) = self.listener.accept().await.expect("a connection");
        read_head(&mut stream).await;
        let version = Release::THIS.messages.newest();
        let agreed = format!(
            "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\n\
             Upgrade: starling-peer/1\r\nStarling-Version: {version}\r\n\r\n"
        );
        stream.write_all(agreed.as_bytes()).await.expect("the dialler waits for it");
        stream
    }
}
