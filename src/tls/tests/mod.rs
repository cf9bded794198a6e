//! Certificates in files, and handshakes between two nodes, over real sockets.

mod flaws;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::{CipherSuite, NamedGroup};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::issue::{self, Authority, PrivateKey, Wanted};
use super::{
    Credentials, Files, Flaw, Kind, Newcomers, Node, PairFiles, Stream, TlsError, certificate_in,
    trust,
};
use starling_types::NodeId;

/// A temporary folder with a CA and the certificates that it has issued.
struct Folder(TempDir);

impl Folder {
    fn new() -> Self {
        let folder = Self(tempfile::tempdir().expect("a folder"));
        folder.add_authority("authority");
        folder
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(format!("{name}.pem"))
    }

    fn pair(&self, name: &str) -> PairFiles {
        PairFiles { certificate: self.file(name), key: self.file(&format!("{name}-key")) }
    }

    fn keep(&self, name: &str, certificate: &str, key: &PrivateKey) {
        fs::write(self.file(name), certificate).expect("written");
        fs::write(self.file(&format!("{name}-key")), key.to_pem()).expect("written");
    }

    fn add_authority(&self, name: &str) {
        let key = PrivateKey::generate().expect("random");
        let made = issue::authority(&key, 10).expect("made");
        self.keep(name, &made.certificate, &key);
    }

    /// Issues a certificate from the CA `by`, and stores it with its key under the name `file`.
    fn sign(&self, by: &str, file: &str, kind: Kind, name: &str, days: u32) {
        let PairFiles { certificate, key } = self.pair(by);
        let pem = fs::read(&certificate).expect("there");
        let secret = fs::read(&key).expect("there");
        let authority = Authority::open(&certificate, &pem, &key, &secret).expect("a pair");
        let key = PrivateKey::generate().expect("random");
        let wanted = Wanted { kind, name, addresses: &[], days };
        let issued = authority.issue(&wanted, &key.public()).expect("issued");
        self.keep(file, &issued.certificate, &key);
    }

    fn files(&self, name: &str) -> Files {
        let clients = self.pair(name);
        let peers = self.pair(name);
        Files {
            node: NodeId::new("node-1").expect("valid"),
            clients,
            peers,
            authority: Some(self.file("authority")),
            authority_key: None,
            plain: false,
        }
    }

    fn node(&self, name: &str) -> Arc<Credentials> {
        self.sign("authority", name, Kind::Node, "node-1", 9);
        Arc::new(Credentials::open(self.files(name)).expect("they fit"))
    }
}

/// Runs a handshake between two nodes, and returns the peer identity that each side sees.
async fn meet(
    one: &Arc<Credentials>,
    other: &Arc<Credentials>,
) -> (io::Result<Node>, io::Result<Node>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let accepting = async {
        let (stream, _) = listener.accept().await?;
        let (newcomer, _) = Arc::<Newcomers>::default().enter();
        let (mut stream, node) = other.accept_peer(stream, newcomer).await?;
        stream.write_all(b"x").await?;
        stream.flush().await?;
        io::Result::Ok(node)
    };
    let connecting = async {
        let (mut stream, node) = one.connect_to_peer(TcpStream::connect(address).await?).await?;
        // With TLS 1.3, a client learns of a rejection only at its first read.
        let mut first = [0];
        stream.read_exact(&mut first).await?;
        let Stream::Dialled(stream) = stream else { panic!("not over TLS") };
        let session = stream.get_ref().1;
        let group = session.negotiated_key_exchange_group().expect("agreed on");
        let suite = session.negotiated_cipher_suite().expect("agreed on");
        let fastest = (NamedGroup::X25519, CipherSuite::TLS13_AES_128_GCM_SHA256);
        assert_eq!((group.name(), suite.suite()), fastest);
        Ok(node)
    };
    tokio::join!(connecting, accepting)
}

fn serial(path: &Path) -> starling_types::Serial {
    certificate_in(path).expect("a certificate").serial
}

#[tokio::test]
async fn two_nodes_with_the_same_ca_identify_each_other() {
    let folder = Folder::new();
    let one = folder.node("one");
    let other = folder.node("other");
    let (dialled, accepted) = meet(&one, &other).await;
    assert_eq!(dialled.expect("trusted").id.as_str(), "node-1");
    assert_eq!(accepted.expect("trusted").id.as_str(), "node-1");
}

#[test]
fn generated_keys_use_p256() {
    // The identifier of prime256v1, RFC 5480.
    let curve = [0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
    let key = PrivateKey::generate().expect("random").public();
    assert!(key.windows(curve.len()).any(|part| part == curve), "{key:x?}");
}

#[tokio::test]
async fn untrusted_certificates_are_rejected_by_both_sides() {
    let folder = Folder::new();
    let elsewhere = Folder::new();
    let one = folder.node("one");
    let stranger = elsewhere.node("one");
    for (dialled, accepted) in [meet(&one, &stranger).await, meet(&stranger, &one).await] {
        assert!(dialled.is_err() && accepted.is_err());
    }
}

#[tokio::test]
async fn a_revoked_certificate_is_refused_by_both_sides_and_on_open_connections() {
    let folder = Folder::new();
    let one = folder.node("one");
    let revoked = folder.node("revoked");
    let (_, accepted) = meet(&revoked, &one).await;
    let mut standing = accepted.expect("not revoked yet").standing;
    assert!(standing.holds());
    one.revoked().set([serial(&folder.file("revoked"))].into());
    assert!(!standing.holds());
    standing.lost().await;
    assert!(meet(&one, &revoked).await.0.is_err());
    assert!(meet(&revoked, &one).await.1.is_err());
}

#[test]
fn unusable_files_are_rejected_with_a_clear_message() {
    let folder = Folder::new();
    folder.sign("authority", "good", Kind::Node, "node-1", 9);
    folder.sign("authority", "other", Kind::Node, "node-2", 9);
    folder.sign("authority", "client", Kind::Client, "node-1", 9);
    folder.add_authority("foreign");
    folder.sign("foreign", "stranger", Kind::Node, "node-1", 9);
    let mixed = PairFiles { key: folder.file("other-key"), ..folder.pair("good") };
    let empty = folder.file("empty");
    fs::write(&empty, "").expect("written");
    let with =
        |pair: PairFiles| Files { clients: pair.clone(), peers: pair, ..folder.files("good") };
    let error = |files: Files| Credentials::open(files).err().map(|error| error.to_string());
    assert_eq!(error(folder.files("good")), None);
    for (files, part) in [
        (folder.files("missing"), "missing.pem can't be read: No such file"),
        (with(mixed), "other-key.pem does not belong to the certificate CN=node-1 in"),
        (folder.files("other"), "names node node-2, but this node's id is node-1"),
        (folder.files("client"), "client.pem is not for nodes"),
        (folder.files("stranger"), "stranger.pem was issued by CN=Starling authority"),
        (with(PairFiles { certificate: empty.clone(), ..folder.pair("good") }), "no certificate"),
        (with(PairFiles { key: empty.clone(), ..folder.pair("good") }), "no private key"),
        (Files { authority: Some(empty), ..folder.files("good") }, "no certificate"),
    ] {
        let error = error(files).unwrap_or_default();
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[test]
fn an_expired_certificate_is_rejected_and_a_near_expiry_causes_a_warning() {
    let folder = Folder::new();
    let node = folder.node("one");
    let told = node.oddities().join("; ");
    assert!(told.contains("expires on "), "{told}");
    // The keys were written with default permissions, so other users can read them.
    assert!(told.contains("other users can read the private key"), "{told}");
    let contents = super::files::Contents::read(&folder.files("one")).expect("readable");
    let later = UnixTime::now().as_secs().cast_signed() + 10 * 24 * 3_600;
    let expired = contents.pair(&folder.pair("one"), later).map(drop);
    assert!(matches!(expired, Err(TlsError::Flawed(_, Flaw::Expired(_)))), "{expired:?}");
}

#[tokio::test]
async fn changed_files_are_reloaded_unless_they_are_broken() {
    let folder = Folder::new();
    let node = folder.node("one");
    let other = folder.node("other");
    let old = serial(&folder.file("one"));
    other.revoked().set([old].into());
    assert!(meet(&node, &other).await.1.is_err());
    let certificate = folder.file("one");
    let look_twice = || (node.look(), node.look());
    fs::write(&certificate, "nothing").expect("written");
    look_twice();
    look_twice();
    assert!(meet(&node, &other).await.1.is_err(), "still the old one");
    folder.sign("authority", "one", Kind::Node, "node-1", 9);
    node.look();
    assert!(meet(&node, &other).await.1.is_err(), "the files may still be changing");
    node.look();
    meet(&node, &other).await.1.expect("the new one");
}

#[tokio::test]
async fn a_certificate_is_loaded_once_it_becomes_valid() {
    let folder = Folder::new();
    let node = folder.node("one");
    let other = folder.node("other");
    other.revoked().set([serial(&folder.file("one"))].into());
    folder.sign("authority", "one", Kind::Node, "node-1", 9);
    let now = UnixTime::now();
    let days_ago = Duration::from_secs(now.as_secs() - 3 * 24 * 3_600);
    (0..3).for_each(|_| node.look_at(UnixTime::since_unix_epoch(days_ago)));
    assert!(meet(&node, &other).await.1.is_err(), "still the old one");
    node.look_at(now);
    meet(&node, &other).await.1.expect("the new one");
}

#[tokio::test]
async fn only_a_client_certificate_identifies_a_client() {
    let folder = Folder::new();
    let elsewhere = Folder::new();
    let node = folder.node("one");
    folder.sign("authority", "app", Kind::Client, "app", 9);
    elsewhere.sign("authority", "app", Kind::Client, "app", 9);
    let visit = async |shown: Option<PairFiles>| {
        let config = trust::client(Some(&folder.file("authority")), shown.as_ref());
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config.expect("readable")));
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound");
        let connecting = async {
            let stream = TcpStream::connect(address).await.expect("it listens");
            let name = "localhost".try_into().expect("a name");
            connector.connect(name, stream).await.expect("trusted")
        };
        let accepting = async {
            let (stream, _) = listener.accept().await.expect("a client");
            let (newcomer, _) = Arc::<Newcomers>::default().enter();
            node.accept_client(stream, Some(newcomer)).await.expect("a handshake")
        };
        let (_, (_, visitor)) = tokio::join!(connecting, accepting);
        visitor
    };
    let ask = async |shown: Option<PairFiles>| {
        visit(shown).await.and_then(|visitor| visitor.certificate().cloned())
    };
    assert_eq!(ask(None).await, None);
    assert_eq!(ask(Some(folder.pair("one"))).await, None, "a node is not a client");
    assert_eq!(ask(Some(elsewhere.pair("app"))).await, None, "of another authority");
    let known = ask(Some(folder.pair("app"))).await.expect("accepted");
    assert_eq!((known.name.as_str(), &known.serial), ("app", &serial(&folder.file("app"))));
    let visitor = visit(Some(folder.pair("app"))).await.expect("accepted");
    let later = UnixTime::now().as_secs().cast_signed() + 10 * 24 * 3_600;
    assert_eq!(visitor.certificate_at(later), None, "expired on an open connection");
    node.revoked().set([known.serial.clone()].into());
    assert_eq!(ask(Some(folder.pair("app"))).await, None, "revoked");
}
