//! Making a connection: TCP, TLS if this node has certificates, then the upgrade.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::address::PeerAddress;
use crate::http::names::{FoundAddresses, Lookup, Names};
use crate::http::options::HttpOptions;
use crate::http::upgrade::Agreed;
use crate::http::{socket, upgrade};
use crate::transport::{LONGEST_LOOK_UP, Lane};
use starling_tls::{Credentials, Standing, Stream, speaks_no_tls};

/// How long an address may be silent before the next one of the same name is tried, too.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// Why no connection was made. A later attempt may succeed after each of these.
#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error("looking up its name: {0}")]
    Name(#[source] io::Error),
    #[error("connecting: {0}")]
    Connect(#[from] io::Error),
    #[error("TLS: {0}")]
    Tls(#[source] io::Error),
    #[error("asking for the upgrade: {0}")]
    Http(#[from] hyper::Error),
    #[error(
        "the peer speaks only other versions of the peer protocol: its release is too far away"
    )]
    NoCommonVersion,
    #[error("what listens there is no peer: it answered {0}")]
    Refused(http::StatusCode),
    #[error("no answer in time")]
    TimedOut,
}

/// A connection that was made.
pub(super) struct Dialled {
    pub(super) stream: Stream,
    /// Whether the peer's certificate still counts; `None` without TLS.
    pub(super) standing: Option<Standing>,
    /// What was read beyond the HTTP head.
    pub(super) read_ahead: Bytes,
    /// The version of the peer protocol that both sides chose.
    pub(super) version: u8,
    /// Set if the connection was made to the addresses found last, before a new look-up has found any.
    pub(super) doubt: Option<Doubt>,
}

/// A look-up that may find that the peer has moved from where it was connected to.
pub(super) struct Doubt {
    lookup: Lookup,
    at: SocketAddr,
}

impl Doubt {
    /// Resolves once the peer's name is found to lead elsewhere; never if it does not.
    pub(super) async fn is_confirmed(&mut self) {
        self.lookup.leads_away_from(&[self.at]).await;
    }
}

impl DialError {
    /// Whether one side does not take the other's certificate: somebody has to do something about that.
    pub(super) fn is_for_certificates(&self) -> bool {
        let mut causes =
            std::iter::successors(Some(self as &dyn std::error::Error), |e| e.source());
        causes.any(|cause| {
            // An I/O error shows its cause only so.
            let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            let tls = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
            matches!(
                tls,
                Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
            )
        })
    }
}

/// Connects to a peer at the addresses that were found, within a time.
///
/// # Errors
/// [`DialError`].
pub(super) async fn dial(
    found: FoundAddresses,
    to: &PeerAddress,
    lane: Lane,
    options: &HttpOptions,
) -> Result<Dialled, DialError> {
    let connect = |sockets| connect_in_time(sockets, to, lane, options);
    let (last, mut lookup) = match found {
        FoundAddresses::Now(sockets) => {
            return connect(sockets).await;
        }
        FoundAddresses::Before(last, lookup) => (last, lookup),
    };
    let connected = tokio::select! {
        biased;
        found = lookup.leads_away_from(&last) => Err(found),
        connected = connect(last.clone()) => Ok(connected?),
    };
    match connected {
        Ok(dialled) => {
            let doubt = Some(Doubt { lookup, at: dialled.stream.peer_addr()? });
            Ok(Dialled { doubt, ..dialled })
        }
        Err(found) => connect(found).await,
    }
}

async fn connect_in_time(
    sockets: Vec<SocketAddr>,
    to: &PeerAddress,
    lane: Lane,
    options: &HttpOptions,
) -> Result<Dialled, DialError> {
    let connected = timeout(options.connect_timeout, connect(&sockets, to, lane, options));
    connected.await.unwrap_or(Err(DialError::TimedOut))
}

/// Connects to the first of these that takes the connection.
async fn connect(
    sockets: &[SocketAddr],
    to: &PeerAddress,
    lane: Lane,
    options: &HttpOptions,
) -> Result<Dialled, DialError> {
    let versions = options.versions;
    let (stream, standing) = match &options.tls {
        None => (Stream::Plain(connect_bare(sockets).await?), None),
        Some(credentials) => secure(sockets, credentials).await?,
    };
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let response = sender.send_request(upgrade::request(to, lane, versions)).await?;
        match upgrade::agreed(&response, versions) {
            Agreed::On(version) => Ok((hyper::upgrade::on(response).await?, version)),
            Agreed::OnNone => Err(DialError::NoCommonVersion),
            Agreed::Not => Err(DialError::Refused(response.status())),
        }
    };
    let mut exchange = std::pin::pin!(exchange);
    // Polling the connection drives the exchange, which also reports the connection's end.
    let upgraded = tokio::select! {
        biased;
        result = &mut exchange => result,
        _ = connection.with_upgrades() => exchange.await,
    };
    let (upgraded, version) = upgraded?;
    let (stream, read_ahead) = upgrade::into_stream(upgraded);
    Ok(Dialled { stream, standing, read_ahead, version, doubt: None })
}

async fn connect_bare(sockets: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = connect_to_any(sockets).await?;
    socket::configure(&stream)?;
    Ok(stream)
}

/// Connects to one of these. Where packets to one are lost on the way, the next is tried beside it.
async fn connect_to_any(sockets: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    let mut left = sockets.iter();
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    loop {
        attempts.extend(left.next().map(TcpStream::connect));
        let patience = if left.len() == 0 { Duration::MAX } else { NEXT_ADDRESS_AFTER };
        match timeout(patience, attempts.next()).await {
            Ok(Some(Ok(stream))) => return Ok(stream),
            Ok(Some(Err(error))) => failure = error,
            Ok(None) => return Err(failure),
            Err(_) => {}
        }
    }
}

/// Connects with TLS. While a cluster is moved over, peers may not speak it yet, and are reached without it. A
/// peer that shows a wrong certificate never is.
async fn secure(
    sockets: &[SocketAddr],
    credentials: &Credentials,
) -> Result<(Stream, Option<Standing>), DialError> {
    let stream = connect_bare(sockets).await?;
    match credentials.connect_to_peer(stream).await {
        Ok((stream, node)) => Ok((stream, Some(node.standing))),
        Err(error) if credentials.takes_plain() && speaks_no_tls(&error) => {
            Ok((Stream::Plain(connect_bare(sockets).await?), None))
        }
        Err(error) => Err(DialError::Tls(error)),
    }
}

/// Whether another process accepts connections at an address, within a time that begins once its name is found. A name
/// for all nodes also leads to `own`, where this process listens.
pub async fn takes_connections(to: &PeerAddress, own: SocketAddr, within: Duration) -> bool {
    let place = Names::of_system().place(to);
    let Ok(Ok(FoundAddresses::Now(sockets) | FoundAddresses::Before(sockets, _))) =
        timeout(LONGEST_LOOK_UP, place.find()).await
    else {
        return false;
    };
    let is_other = |socket: SocketAddr| async move {
        let Ok(Ok(stream)) = timeout(within, TcpStream::connect(socket)).await else {
            return false;
        };
        let is_here = stream.local_addr().is_ok_and(|local| local.ip() == socket.ip());
        let is_own_host = if own.ip().is_unspecified() { is_here } else { own.ip() == socket.ip() };
        !is_own_host || socket.port() != own.port()
    };
    sockets.into_iter().map(is_other).collect::<FuturesUnordered<_>>().any(std::future::ready).await
}
