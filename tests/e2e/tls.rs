//! TLS on both ports of real nodes: authentication, the migration of a cluster, and floods of silent clients.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use reqwest::Method;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use starling_tls::issue::{Authority, PrivateKey, Wanted};
use starling_tls::{Kind, PairFiles, certificate_in, provider, trust};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use crate::cluster::Cluster;
use crate::process::eventually;
use crate::secured::{Certificates, Secured};

/// The upgrade request with which a node of release 0.1.0 opens a connection.
const UPGRADE: &[u8] = b"GET /v1/peer HTTP/1.1\r\nHost: node\r\nConnection: Upgrade\r\n\
    Upgrade: starling-peer/1\r\nStarling-Lane: control\r\nStarling-Versions: 16-17\r\n\r\n";

/// Returns the peer port's response to a client with this certificate.
async fn knock(peer: SocketAddr, shown: Option<&PairFiles>) -> io::Result<String> {
    let mut config = trust::anybody();
    if let Some(PairFiles { certificate, key }) = shown {
        let chain = CertificateDer::pem_file_iter(certificate).expect("readable");
        let chain: Vec<_> = chain.map(|one| one.expect("a certificate")).collect();
        let key = PrivateKeyDer::from_pem_file(key).expect("a key");
        let certified = CertifiedKey::from_der(chain, key, &provider()).expect("a pair");
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(certified));
    }
    let stream = TcpStream::connect(peer).await?;
    let name = "node".try_into().expect("a name");
    let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    stream.write_all(UPGRADE).await?;
    let mut said = [0; 1_024];
    let bytes = timeout(Duration::from_secs(20), stream.read(&mut said)).await??;
    Ok(String::from_utf8_lossy(&said[..bytes]).into_owned())
}

/// A certificate of this authority that has expired by now.
async fn expired(certificates: &Certificates, name: &str) -> PairFiles {
    let PairFiles { certificate, key } = certificates.pair("authority");
    let read = |path: &Path| fs::read(path).expect("readable");
    let authority = Authority::open(&certificate, &read(&certificate), &key, &read(&key));
    let key = PrivateKey::generate().expect("random");
    let wanted = Wanted { kind: Kind::Node, name, addresses: &[], days: 0 };
    let issued = authority.expect("a pair").issue(&wanted, &key.public()).expect("issued");
    let pair = certificates.pair("expired");
    fs::write(&pair.certificate, issued.certificate).expect("written");
    fs::write(&pair.key, key.to_pem()).expect("written");
    // Wait until the certificate has expired. Expiry times have a resolution of one second.
    sleep(Duration::from_millis(2_100)).await;
    pair
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_certificates_serve_and_untrusted_peers_get_no_response() {
    let secured = Secured::start(3, "").await;
    let cluster = &secured.cluster;
    let certificates = &secured.certificates;
    for i in 0..3 {
        let path = format!("/v1/kv/tls/key-{i}");
        assert_eq!(secured.ask(i, Method::PUT, &path, "value").await.0, 204);
        let (status, text) = secured.ask((i + 1) % 3, Method::GET, &path, "").await;
        assert_eq!((status.as_u16(), text.as_str()), (200, "value"));
    }
    let nodes = secured.status(0).await["nodes"].as_array().cloned().expect("nodes");
    assert!(nodes.iter().all(|node| node["tls"] == true), "{nodes:?}");
    // A request without TLS is told what to do.
    let answer = crate::http::Connection::open(cluster.http(0)).await;
    let mut connection = answer.expect("it listens");
    connection.send(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n").await.expect("sent");
    let said = String::from_utf8_lossy(&connection.rest().await).into_owned();
    assert!(said.starts_with("HTTP/1.1 400 ") && said.contains("https://"), "{said}");
    // The peer port speaks to nodes of this authority, and to nobody else.
    let peer = cluster.nodes[0].peer.address();
    let known = knock(peer, Some(&certificates.pair("node-2"))).await.expect("an answer");
    assert!(known.starts_with("HTTP/1.1 101 "), "{known}");
    certificates.cert(&["client", "app"]).await;
    let elsewhere = Certificates::new(cluster.folder().join("elsewhere")).await;
    elsewhere.cert(&["node", "node-2"]).await;
    let expired = expired(certificates, "node-2").await;
    for (who, shown) in [
        ("nobody", None),
        ("a client", Some(certificates.pair("app"))),
        ("a node of another authority", Some(elsewhere.pair("node-2"))),
        ("an expired node", Some(expired)),
    ] {
        let said = knock(peer, shown.as_ref()).await.unwrap_or_default();
        assert_eq!(said, "", "{who} hears something");
    }
    let mut plain = TcpStream::connect(peer).await.expect("it listens");
    plain.write_all(UPGRADE).await.expect("sent");
    let mut said = Vec::new();
    // It may hang up before it has read all.
    let _ = plain.read_to_end(&mut said).await;
    assert_eq!(said, b"", "without TLS");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_certificate_is_refused_by_all_nodes() {
    let secured = Secured::start(3, "").await;
    let certificates = &secured.certificates;
    certificates.cert(&["node", "node-9"]).await;
    let pair = certificates.pair("node-9");
    let peers = secured.cluster.nodes.iter().map(|node| node.peer.address());
    let peers: Vec<SocketAddr> = peers.collect();
    assert!(knock(peers[1], Some(&pair)).await.expect("an answer").starts_with("HTTP/1.1 101 "));
    let serial = certificate_in(&pair.certificate).expect("a certificate").serial;
    let (status, text) =
        secured.ask(0, Method::DELETE, &format!("/v1/certificates/{serial}"), "").await;
    assert_eq!(status, 204, "{text}");
    for peer in peers {
        assert_eq!(knock(peer, Some(&pair)).await.unwrap_or_default(), "");
    }
    let (_, revoked) = secured.ask(2, Method::GET, "/v1/certificates", "").await;
    assert!(revoked.contains(serial.as_str()), "{revoked}");
}

const NOBODY: usize = usize::MAX;

/// The state that the test shares with its clients during the migration.
#[derive(Debug)]
struct Told {
    /// The node that is being restarted, or [`NOBODY`].
    restarting: AtomicUsize,
    has_tls: AtomicBool,
    token: OnceLock<String>,
    is_over: AtomicBool,
    /// The rounds that the client has finished.
    rounds: AtomicUsize,
}

impl Told {
    /// Waits until the client has used every node with the present settings.
    async fn progress(&self) {
        let rounds = || self.rounds.load(Ordering::SeqCst);
        let goal = rounds() + 10;
        eventually("more requests", Duration::from_secs(60), || async { rounds() >= goal }).await;
    }
}

/// Writes and reads until the test ends, and avoids the node that is restarting.
async fn load(client: reqwest::Client, nodes: Vec<SocketAddr>, told: Arc<Told>) -> usize {
    let mut done = 0;
    while !told.is_over.load(Ordering::SeqCst) {
        let away = told.restarting.load(Ordering::SeqCst);
        let i = (0..nodes.len()).map(|step| (done + step) % nodes.len()).find(|i| *i != away);
        let i = i.expect("two nodes are up");
        let scheme = if told.has_tls.load(Ordering::SeqCst) { "https" } else { "http" };
        let url = format!("{scheme}://{}/v1/kv/moving/key-{}", nodes[i], done % 50);
        let request = |method: Method| {
            let request = client.request(method, &url);
            match told.token.get() {
                Some(token) => request.bearer_auth(token),
                None => request,
            }
        };
        let value = done.to_string();
        let put = request(Method::PUT).body(value.clone()).send().await;
        let read = request(Method::GET).send().await;
        // A request may fail if it was in flight when its node began to stop.
        if told.restarting.load(Ordering::SeqCst) != i {
            assert_eq!(put.expect("an answer").status(), 204, "PUT {done} through node {i}");
            let read = read.expect("an answer");
            assert_eq!(read.status(), 200, "GET {done} through node {i}");
            assert_eq!(read.text().await.expect("a body"), value, "through node {i}");
        }
        done += 1;
        told.rounds.store(done, Ordering::SeqCst);
        sleep(Duration::from_millis(10)).await;
    }
    done
}

/// Gives every node new settings and restarts it, one after the other.
async fn restart_all(secured: &mut Secured, told: &Told, auth: &str, plain: &str) {
    for i in 0..3 {
        let id = secured.cluster.nodes[i].id.clone();
        let tls = secured.certificates.cert(&["node", &id, "--force"]).await;
        secured.cluster.write_settings(i, &format!("auth = {auth:?}\n{tls}{plain}"));
        told.restarting.store(i, Ordering::SeqCst);
        assert!(secured.cluster.sigterm(i).await.success());
        secured.cluster.launch(i);
        secured.wait_ready(i).await;
        eventually("all are up", Duration::from_secs(60), || async {
            let nodes = secured.status(i).await["nodes"].as_array().cloned().unwrap_or_default();
            nodes.len() == 3 && nodes.iter().all(|node| node["state"] == "up")
        })
        .await;
        told.restarting.store(NOBODY, Ordering::SeqCst);
        told.progress().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_cluster_moves_to_tls_and_to_tokens_node_by_node() {
    let cluster = Cluster::start(3).await;
    let certificates = Certificates::new(cluster.folder().join("certs")).await;
    let client = certificates.client(None);
    let mut secured = Secured { cluster, certificates, client: client.clone() };
    let told = Arc::new(Told {
        restarting: AtomicUsize::new(NOBODY),
        has_tls: AtomicBool::new(false),
        token: OnceLock::new(),
        is_over: AtomicBool::new(false),
        rounds: AtomicUsize::new(0),
    });
    let load = tokio::spawn(load(client.clone(), secured.cluster.http_all(), Arc::clone(&told)));
    restart_all(&mut secured, &told, "off", "plain = true\n").await;
    told.has_tls.store(true, Ordering::SeqCst);
    told.progress().await;
    restart_all(&mut secured, &told, "warn", "").await;

    let wanted = r#"{"name": "app", "rights": ["read", "write"], "buckets": ["moving"]}"#;
    let (status, made) = secured.ask(1, Method::POST, "/v1/tokens", wanted).await;
    assert_eq!(status, 201, "{made}");
    let made: serde_json::Value = serde_json::from_str(&made).expect("JSON");
    told.token.set(made["secret"].as_str().expect("a secret").to_owned()).expect("set once");
    told.progress().await;
    restart_all(&mut secured, &told, "enforce", "").await;
    for i in 0..3 {
        let answer = client.get(secured.url(i, "/v1/kv/moving/key-0")).send().await;
        assert_eq!(answer.expect("an answer").status(), 401, "without a token");
    }
    told.is_over.store(true, Ordering::SeqCst);
    assert!(load.await.expect("no request failed") > 50);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn silent_connections_and_half_handshakes_leave_others_unharmed() {
    const PLACES: usize = 100;
    let secured = Secured::start(1, &format!("max_connections = {PLACES}\n")).await;
    let address = secured.cluster.http(0);
    let mut crowd = Vec::new();
    for i in 0..3 * PLACES {
        let mut stream = TcpStream::connect(address).await.expect("it accepts");
        if i % 2 == 0 {
            // The beginning of a handshake.
            let _ = stream.write_all(&[22, 3, 1, 2, 0, 1, 0]).await;
        }
        crowd.push(stream);
    }
    // Wait until the connections have been silent long enough for the node to evict them.
    sleep(Duration::from_millis(1_100)).await;
    for round in 0..20 {
        // A connection of its own each time.
        let client = secured.certificates.client(None);
        let answer = client.get(secured.url(0, "/v1/buckets")).send().await;
        assert_eq!(answer.expect("an answer").status(), 200, "round {round}");
    }
    // A slow handshake still succeeds, as long as it keeps sending.
    let slow = slow_client(address, secured.certificates.file("authority")).await;
    assert!(slow.starts_with("HTTP/1.1 200 "), "{slow}");
    drop(crowd);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_at_its_connection_limit_still_authenticates_metrics_requests() {
    const PLACES: usize = 8;
    let settings = format!("max_connections = {PLACES}\nauth = \"enforce\"\n");
    let secured = Secured::start(1, &settings).await;
    let certificates = &secured.certificates;
    certificates.cert(&["client", "prometheus"]).await;
    let wanted =
        r#"{"name": "m", "rights": ["read"], "buckets": ["none"], "certificate": "prometheus"}"#;
    let (status, made) = secured.ask(0, Method::POST, "/v1/tokens", wanted).await;
    assert_eq!(status, 201, "{made}");
    // Each client keeps its connection open.
    let crowd: Vec<_> = (0..PLACES).map(|_| certificates.client(None)).collect();
    for client in &crowd {
        // Ignore errors: the last clients exceed the connection limit.
        let _ = client.get(secured.url(0, "/healthz")).send().await;
    }
    // A node at its connection limit gives new clients a short timeout, so retry on a busy machine.
    let ask = async |shown, path| {
        for _ in 0..50 {
            let answer = certificates.client(shown).get(secured.url(0, path)).send().await;
            if let Ok(answer) = answer {
                return answer.status().as_u16();
            }
            sleep(Duration::from_millis(100)).await;
        }
        panic!("no answer from {path}");
    };
    assert_eq!(ask(Some("prometheus"), "/v1/cluster").await, 503, "it is full");
    assert_eq!(ask(None, "/metrics").await, 401);
    assert_eq!(ask(Some("prometheus"), "/metrics").await, 200);
}

/// Sends its side of the handshake in small pieces, and then a request.
async fn slow_client(address: SocketAddr, authority: std::path::PathBuf) -> String {
    let config = trust::client(Some(&authority), None).expect("readable");
    let (near, far) = tokio::io::duplex(64 << 10);
    let relay = tokio::spawn(async move {
        let (mut from_client, mut to_client) = tokio::io::split(far);
        let (mut from_node, mut to_node) = TcpStream::connect(address).await?.into_split();
        let back = async { tokio::io::copy(&mut from_node, &mut to_client).await };
        let forth = async {
            let mut piece = [0; 32];
            loop {
                let bytes = from_client.read(&mut piece).await?;
                if bytes == 0 {
                    return io::Result::Ok(());
                }
                to_node.write_all(&piece[..bytes]).await?;
                sleep(Duration::from_millis(50)).await;
            }
        };
        let _ = tokio::join!(back, forth);
        io::Result::Ok(())
    });
    let name = "localhost".try_into().expect("a name");
    let stream = TlsConnector::from(Arc::new(config)).connect(name, near).await;
    let mut stream = stream.expect("a handshake");
    let request = b"GET /v1/buckets HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n";
    stream.write_all(request).await.expect("sent");
    let mut said = vec![0; 64];
    let bytes = stream.read(&mut said).await.expect("an answer");
    relay.abort();
    String::from_utf8_lossy(&said[..bytes]).into_owned()
}
