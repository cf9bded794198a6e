//! Making a connection: TCP, TLS if this node has certificates, then the upgrade.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http::{Request, Response};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::address::PeerAddress;
use crate::http::names::{FoundAddresses, Lookup, Names};
use crate::http::options::HttpOptions;
use crate::http::proof::{Challenge, Challenges, ProofKeys, Side};
use crate::http::upgrade::Agreed;
use crate::http::{socket, upgrade};
use crate::transport::{LONGEST_LOOK_UP, Lane, NotSentReason};
use starling_tls::{Credentials, Standing, Stream, speaks_no_tls};

/// How long to wait for one address of a name before trying the next address in parallel.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(250);

/// A failed connection attempt. Every variant is worth a retry.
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
        "the peer speaks only other versions of the peer protocol: its release is too old or too new"
    )]
    NoCommonVersion,
    #[error("the address is not a Starling peer port: it responded with {0}")]
    Refused(http::StatusCode),
    #[error("{}", NotSentReason::Unproven)]
    Unproven,
    #[error("no answer in time")]
    TimedOut,
}

/// An established connection.
pub(super) struct Dialled {
    pub(super) stream: Stream,
    /// Tracks whether the peer's certificate has been revoked. `None` without TLS.
    pub(super) standing: Option<Standing>,
    /// The peer has shown a certificate, or has proved the secret.
    pub(super) is_proven: bool,
    /// Bytes that were read past the HTTP headers.
    pub(super) read_ahead: Bytes,
    /// The version of the peer protocol that both sides chose.
    pub(super) version: u8,
    /// Set if the connection used cached addresses because the new look-up had no result yet.
    pub(super) doubt: Option<Doubt>,
}

/// A name look-up that had not succeeded yet when a cached address was dialled. Its result may show that the peer has
/// moved.
pub(super) struct Doubt {
    lookup: Lookup,
    at: SocketAddr,
}

impl Doubt {
    /// Completes once the peer's name resolves to other addresses. Otherwise stays pending.
    pub(super) async fn is_confirmed(&mut self) {
        self.lookup.leads_away_from(&[self.at]).await;
    }
}

impl DialError {
    /// Whether either side rejected the other's credentials, which an operator has to fix.
    pub(super) fn is_for_credentials(&self) -> bool {
        if matches!(self, Self::Unproven) {
            return true;
        }
        let mut causes =
            std::iter::successors(Some(self as &dyn std::error::Error), |e| e.source());
        causes.any(|cause| {
            // `io::Error` exposes its inner error only through `get_ref`.
            let inner = cause.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
            let tls = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>());
            matches!(
                tls,
                Some(rustls::Error::InvalidCertificate(_) | rustls::Error::AlertReceived(_))
            )
        })
    }
}

/// Connects to a peer at its resolved addresses, with a timeout.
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

/// Connects to the first of `sockets` that accepts, and upgrades the connection.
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
    let has_certificate = standing.is_some();
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async {
        let request = upgrade::request(to, lane, versions);
        let (response, is_proven) = if has_certificate {
            (sender.send_request(request).await?, true)
        } else {
            send_with_proof(&mut sender, request, &options.proof_keys).await?
        };
        match upgrade::agreed(&response, versions) {
            Agreed::On(version) => Ok((hyper::upgrade::on(response).await?, version, is_proven)),
            Agreed::OnNone => Err(DialError::NoCommonVersion),
            Agreed::Not => Err(DialError::Refused(response.status())),
        }
    };
    let mut exchange = std::pin::pin!(exchange);
    // `exchange` makes progress only while `connection` is polled. If the connection ends first, `exchange` has the
    // result or the error.
    let upgraded = tokio::select! {
        biased;
        result = &mut exchange => result,
        _ = connection.with_upgrades() => exchange.await,
    };
    let (upgraded, version, is_proven) = upgraded?;
    let (stream, read_ahead) = upgrade::into_stream(upgraded);
    Ok(Dialled { stream, standing, is_proven, read_ahead, version, doubt: None })
}

/// Sends the upgrade request, and exchanges proofs if both sides have a secret. Returns the last response, and whether
/// the listener has proved one of this node's secrets.
async fn send_with_proof(
    sender: &mut SendRequest<Empty<Bytes>>,
    mut request: Request<Empty<Bytes>>,
    keys: &ProofKeys,
) -> hyper::Result<(Response<Incoming>, bool)> {
    let Some(of_dialler) = keys.challenge() else {
        return Ok((sender.send_request(request).await?, false));
    };
    of_dialler.write(request.headers_mut());
    let response = sender.send_request(request.clone()).await?;
    let Some(of_listener) = Challenge::read(response.headers()) else {
        return Ok((response, false));
    };
    let challenges = Challenges { of_dialler, of_listener };
    challenges.prove(Side::Dialler, keys, request.headers_mut());
    sender.ready().await?;
    let response = sender.send_request(request).await?;
    let is_proven = challenges.is_proved(Side::Listener, keys, response.headers());
    Ok((response, is_proven))
}

async fn connect_bare(sockets: &[SocketAddr]) -> io::Result<TcpStream> {
    let stream = connect_to_any(sockets).await?;
    socket::configure(&stream)?;
    Ok(stream)
}

/// Connects to one of `sockets`. If an address does not respond, the next one is tried in parallel.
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

/// Connects with TLS. While a cluster migrates to TLS, falls back to plaintext for peers without TLS, but never for a
/// peer that presents a bad certificate.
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

/// Whether another process accepts connections at `to`. The timeout starts once the name is resolved. Skips `own`, this
/// process's address, because `to` may be a name that resolves to all nodes, including this one.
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
