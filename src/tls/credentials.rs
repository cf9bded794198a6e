//! A node's TLS configuration for both ports. It is reloaded when the files change.

use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::{NoClientAuth, NoServerSessionStorage, ServerSessionMemoryCache};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ALL_VERSIONS, ClientConfig, RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::error::{TlsError, day};
use super::files::{Contents, Files, Pair, roots};
use super::invitation::{Fingerprint, fingerprint};
use super::issue::{Authority, Issued, Wanted};
use super::judge::{ClientJudge, NodeJudge, node_of};
use super::newcomers::Newcomer;
use super::proof::to_pem;
use super::revoked::{Revoked, Standing};
use super::source::{Source, Which};
use super::stream::{Heard, Stream};
use super::subject::{Kind, Subject};
use super::{chain, provider};
use starling_types::{ClientCertificate, NodeId};

/// How often the files are checked for changes.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Warn about a certificate that expires within this many seconds.
const SOON: i64 = 30 * 24 * 3_600;

/// The lifetime of an invited node's certificate. `starling cert node` uses the same.
const INVITED_DAYS: u32 = 730;

/// The number of client sessions that are cached for resumption.
const SESSIONS: usize = 4_096;

pub struct Credentials {
    files: Files,
    present: ArcSwap<Present>,
    revoked: Revoked,
    last: Mutex<Look>,
}

/// The result of the last check of the files.
struct Look {
    contents: Result<Contents, TlsError>,
    /// The result of loading `contents`. `None` until the first attempt.
    outcome: Option<Result<(), TlsError>>,
}

/// The current configuration for new connections.
struct Present {
    for_clients: TlsAcceptor,
    from_peers: TlsAcceptor,
    to_peers: TlsConnector,
    clients: Option<ClientJudge>,
    /// The CA certificates, in PEM.
    authority: String,
    /// The fingerprints of the CA certificates.
    fingerprints: Vec<Fingerprint>,
    /// The latest expiry among the CA certificates, in ms since 1970.
    authority_ends: Option<u64>,
    /// `None` if this node does not issue certificates.
    issuer: Option<Authority>,
    /// The earliest expiry among the node's own certificates, in seconds since 1970.
    not_after: i64,
    /// Warnings about the certificates.
    oddities: Vec<String>,
}

/// A peer, identified by its certificate.
#[derive(Debug)]
pub struct Node {
    pub id: NodeId,
    /// Tracks whether the certificate has been revoked.
    pub standing: Standing,
}

/// A client, identified by its certificate.
#[derive(Clone, Debug)]
pub struct Visitor {
    certificate: Arc<ClientCertificate>,
    /// The certificate's expiry, in seconds since 1970.
    not_after: i64,
    revoked: Revoked,
}

impl Visitor {
    /// The certificate, unless it has expired or was revoked meanwhile.
    pub fn certificate(&self) -> Option<&Arc<ClientCertificate>> {
        self.certificate_at(seconds(UnixTime::now()))
    }

    /// The name in the certificate if it has expired or was revoked.
    pub fn lapsed(&self) -> Option<&str> {
        self.certificate().is_none().then_some(&*self.certificate.name)
    }

    /// Like `certificate`, at the time `now` (seconds since 1970).
    pub(super) fn certificate_at(&self, now: i64) -> Option<&Arc<ClientCertificate>> {
        let is_valid = now <= self.not_after && !self.revoked.has(&self.certificate.serial);
        is_valid.then_some(&self.certificate)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("files", &self.files).finish_non_exhaustive()
    }
}

impl Credentials {
    /// Reads the files. Blocks.
    ///
    /// # Errors
    /// The first problem found in the files.
    pub fn open(files: Files) -> Result<Self, TlsError> {
        let contents = Contents::read(&files)?;
        let revoked = Revoked::default();
        let present = Present::new(&files, &contents, &revoked, UnixTime::now())?;
        let last = Mutex::new(Look { contents: Ok(contents), outcome: Some(Ok(())) });
        Ok(Self { files, present: ArcSwap::from_pointee(present), revoked, last })
    }

    /// The earliest expiry among the certificates that the node needs, including the CA's, in seconds since 1970.
    pub fn expiry(&self) -> i64 {
        let present = self.present.load();
        let of_authority = present.authority_ends.map(|ends_ms| (ends_ms / 1_000).cast_signed());
        present.not_after.min(of_authority.unwrap_or(i64::MAX))
    }

    /// Warnings about the files, for the operator.
    pub fn oddities(&self) -> Vec<String> {
        let present = self.present.load();
        let not_after = present.not_after;
        let mut oddities = self.files.oddities();
        oddities.extend_from_slice(&present.oddities);
        if not_after - seconds(UnixTime::now()) < SOON {
            oddities.push(format!("a certificate of this node expires on {}", day(not_after)));
        }
        oddities
    }

    /// Whether both ports also accept connections without TLS, and the node also connects to peers without TLS.
    pub const fn takes_plain(&self) -> bool {
        self.files.plain
    }

    pub const fn revoked(&self) -> &Revoked {
        &self.revoked
    }

    /// Checks the files for changes every few seconds, until the credentials are dropped.
    pub async fn watch(credentials: Weak<Self>) {
        loop {
            sleep(LOOK_EVERY).await;
            let Some(credentials) = credentials.upgrade() else { return };
            // The files may be on a disk that hangs.
            drop(tokio::task::spawn_blocking(move || credentials.look()).await);
        }
    }

    /// Reloads the files if they have changed. The files are not all replaced at the same moment, so the reload waits
    /// until two consecutive checks see the same contents. While the new files are unusable, the old certificates stay
    /// in use. Blocks.
    pub(super) fn look(&self) {
        self.look_at(UnixTime::now());
    }

    /// Like `look`, at the time `now`.
    pub(super) fn look_at(&self, now: UnixTime) {
        let contents = Contents::read(&self.files);
        let mut last = self.last.lock();
        if last.contents != contents {
            *last = Look { contents, outcome: None };
            return;
        }
        if last.outcome == Some(Ok(())) {
            return;
        }
        // Retry after a failure: a certificate may have become valid since.
        let present =
            contents.and_then(|contents| Present::new(&self.files, &contents, &self.revoked, now));
        let outcome = present.map(|present| {
            let until = day(present.not_after);
            if present.not_after - seconds(now) < SOON {
                tracing::warn!(until, "loaded new certificates, which expire soon");
            } else {
                tracing::info!(until, "loaded new certificates");
            }
            self.present.store(Arc::new(present));
        });
        if let Err(error) = &outcome
            && last.outcome.as_ref() != Some(&outcome)
        {
            tracing::error!(%error, "the old certificates stay in use");
        }
        last.outcome = Some(outcome);
    }
}

impl Credentials {
    /// The fingerprints of the CA certificates.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.present.load().fingerprints.clone()
    }

    /// Whether this node has the CA's private key.
    pub fn makes_certificates(&self) -> bool {
        self.present.load().issuer.is_some()
    }

    /// The latest expiry among the CA certificates, in ms since 1970. `None` without a CA.
    pub fn authority_ends(&self) -> Option<u64> {
        self.present.load().authority_ends
    }

    /// Issues a certificate for another node's public key, and returns it with the CA certificates in PEM. Returns
    /// `None` if this node has no `tls.authority_key`.
    ///
    /// # Errors
    /// [`TlsError::NotIssued`].
    pub fn issue(
        &self,
        node: &NodeId,
        addresses: &[String],
        public_key: &[u8],
    ) -> Option<Result<(Issued, String), TlsError>> {
        let present = self.present.load();
        let wanted =
            Wanted { kind: Kind::Node, name: node.as_str(), addresses, days: INVITED_DAYS };
        let issued = present.issuer.as_ref()?.issue(&wanted, public_key);
        Some(issued.map(|issued| (issued, present.authority.clone())))
    }

    /// Does the handshake with a client.
    ///
    /// # Errors
    /// The handshake failed, or the connection broke.
    pub async fn accept_client(
        &self,
        stream: TcpStream,
        newcomer: Option<Newcomer>,
    ) -> io::Result<(Stream, Option<Visitor>)> {
        let present = self.present.load_full();
        let mut stream = present.for_clients.accept(Heard::new(stream, newcomer)).await?;
        let (socket, session) = stream.get_mut();
        socket.settle();
        let chain = session.peer_certificates().unwrap_or_default();
        let client = present.clients.as_ref().zip(chain.first());
        let client = client.and_then(|(judge, _)| judge.client(chain, UnixTime::now()));
        let visitor = client.map(|(client, not_after)| Visitor {
            certificate: client.into(),
            not_after,
            revoked: self.revoked.clone(),
        });
        Ok((Stream::Accepted(Box::new(stream)), visitor))
    }

    /// Does the handshake on an incoming peer connection.
    ///
    /// # Errors
    /// The peer presents no valid certificate, or the connection broke.
    pub async fn accept_peer(
        &self,
        stream: TcpStream,
        newcomer: Newcomer,
    ) -> io::Result<(Stream, Node)> {
        let acceptor = self.present.load().from_peers.clone();
        let mut stream = acceptor.accept(Heard::new(stream, Some(newcomer))).await?;
        let (socket, session) = stream.get_mut();
        socket.settle();
        let node = self.node(session.peer_certificates())?;
        Ok((Stream::Accepted(Box::new(stream)), node))
    }

    /// Does the handshake on an outgoing peer connection.
    ///
    /// # Errors
    /// The peer presents no valid certificate, or the connection broke. Use [`speaks_no_tls`] to detect a peer without
    /// TLS.
    pub async fn connect_to_peer(&self, stream: TcpStream) -> io::Result<(Stream, Node)> {
        let connector = self.present.load().to_peers.clone();
        // This name is not verified: a node is identified by the id in its certificate, not by its address.
        let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
        let stream = connector.connect(name, stream).await?;
        let node = self.node(stream.get_ref().1.peer_certificates())?;
        Ok((Stream::Dialled(Box::new(stream)), node))
    }

    fn node(&self, chain: Option<&[CertificateDer<'_>]>) -> io::Result<Node> {
        let found = chain.and_then(<[_]>::first).and_then(node_of);
        let (id, subject) =
            found.ok_or_else(|| io::Error::other("the peer presented no certificate"))?;
        Ok(Node { id, standing: self.revoked.watch(subject.serial) })
    }
}

/// Whether a handshake failed because the other side does not use TLS: it sent something else, or closed the
/// connection. A peer that rejects a certificate sends a TLS alert instead.
pub fn speaks_no_tls(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(error.kind(), BrokenPipe | ConnectionAborted | ConnectionReset | UnexpectedEof)
        || matches!(cause, Some(rustls::Error::InvalidMessage(_)))
}

impl Present {
    fn new(
        files: &Files,
        contents: &Contents,
        revoked: &Revoked,
        now: UnixTime,
    ) -> Result<Self, TlsError> {
        let for_clients = contents.pair(&files.clients, seconds(now))?;
        let for_peers = contents.pair(&files.peers, seconds(now))?;
        let path = files.authority.as_deref();
        let authority =
            path.map(|path| contents.certificates(path)).transpose()?.unwrap_or_default();
        let source = path.map(Source::from);
        let roots = source.as_ref().map(|source| roots(source, &authority)).transpose()?;
        let roots = Arc::new(roots.unwrap_or_else(RootCertStore::empty));
        let judge = NodeJudge::new(Arc::clone(&roots), revoked.clone());
        if let Some(source) = &source {
            let own = (&files.peers.certificate.as_path().into(), &*for_peers.certified.cert);
            chain::check(&files.node, own, (source, &authority), &judge, now)?;
        }
        let clients = ClientJudge::new(&roots);
        let not_after = for_clients.subject.not_after.min(for_peers.subject.not_after);
        Ok(Self {
            oddities: oddities(files, contents, &for_clients, &authority),
            for_clients: client_port(for_clients, clients.clone())?.into(),
            from_peers: peer_port(&for_peers, judge.clone())?.into(),
            to_peers: to_peers(for_peers, judge)?.into(),
            clients,
            authority: to_pem(&authority),
            fingerprints: authority.iter().map(|one| fingerprint(one)).collect(),
            authority_ends: end_of(&authority),
            issuer: contents.issuer(files)?,
            not_after,
        })
    }
}

/// Collects warnings about the certificates.
fn oddities(
    files: &Files,
    contents: &Contents,
    for_clients: &Pair,
    authority: &[CertificateDer<'_>],
) -> Vec<String> {
    let mut oddities = Vec::new();
    for path in contents.with_stray_keys(files) {
        let path = path.display();
        oddities.push(format!(
            "{path} also holds a private key: move the key to a separate file, because certificate files get shared"
        ));
    }
    let chain = &for_clients.certified.cert;
    let source = files.clients.certificate.as_path().into();
    let which = Which::new(&source, chain, 0);
    if chain::is_of_authority(&chain[0]) {
        oddities
            .push(format!("{which} belongs to a certificate authority: some clients refuse it"));
    } else if let Some(issuer) = chain::unknown_issuer(chain, authority) {
        oddities.push(format!(
            "{which} was issued by {issuer}. If that is an intermediate certificate, add it to the file, as clients \
             refuse the node without it"
        ));
    }
    oddities
}

/// The latest expiry among these certificates, in ms since 1970.
fn end_of(certificates: &[CertificateDer<'_>]) -> Option<u64> {
    let ends = certificates.iter().filter_map(|one| Some(Subject::of(one)?.not_after));
    ends.max().and_then(|end| u64::try_from(end).ok()).map(|end| end * 1_000)
}

pub(super) fn seconds(time: UnixTime) -> i64 {
    time.as_secs().cast_signed()
}

fn unusable(error: &rustls::Error) -> TlsError {
    TlsError::NotIssued(error.to_string())
}

fn client_port(pair: Pair, judge: Option<ClientJudge>) -> Result<Arc<ServerConfig>, TlsError> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(ALL_VERSIONS)
        .map_err(|error| unusable(&error))?;
    let config = match judge {
        Some(judge) => config.with_client_cert_verifier(Arc::new(judge)),
        None => config.with_client_cert_verifier(Arc::new(NoClientAuth)),
    };
    let mut config = config.with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified)));
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    // Session resumption is safe here: the client's certificate is verified again after each handshake.
    config.session_storage = ServerSessionMemoryCache::new(SESSIONS);
    Ok(Arc::new(config))
}

fn peer_port(pair: &Pair, judge: NodeJudge) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(&error))?
        .with_client_cert_verifier(Arc::new(judge))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified.clone())));
    // A resumed session would skip the verification of the certificate.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

fn to_peers(pair: Pair, judge: NodeJudge) -> Result<Arc<ClientConfig>, TlsError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(|error| unusable(&error))?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(judge))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair.certified)));
    config.resumption = Resumption::disabled();
    config.enable_sni = false;
    Ok(Arc::new(config))
}
