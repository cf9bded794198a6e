//! Connections: how many, how long they are kept, and TLS.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use rcgen::{CertificateParams, Issuer, KeyPair};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use starling_client::{Client, Error, Stream, rustls};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;

const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\netag: \"e\"\r\ncontent-length: 2\r\n\r\nhi";

/// Counts connections: current, peak and total.
#[derive(Default)]
struct Count {
    open: AtomicUsize,
    most: AtomicUsize,
    all: AtomicUsize,
}

impl Count {
    fn opened(&self) {
        self.all.fetch_add(1, Ordering::SeqCst);
        let open = self.open.fetch_add(1, Ordering::SeqCst) + 1;
        self.most.fetch_max(open, Ordering::SeqCst);
    }
}

/// Answers `requests` times on a connection, then closes it.
async fn answer(mut stream: impl Stream, requests: usize) {
    let mut buffer = [0; 4096];
    for _ in 0..requests {
        if !matches!(stream.read(&mut buffer).await, Ok(1..)) {
            return;
        }
        sleep(Duration::from_millis(2)).await;
        if stream.write_all(ANSWER).await.is_err() {
            return;
        }
    }
}

/// A node that answers `requests` times on each connection. Returns its URL.
async fn node(count: Arc<Count>, requests: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            count.opened();
            let count = count.clone();
            tokio::spawn(async move {
                answer(stream, requests).await;
                count.open.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    url
}

#[tokio::test]
async fn a_client_opens_32_connections_at_most_over_all_nodes() {
    let count = Arc::new(Count::default());
    let mut urls = Vec::new();
    for _ in 0..3 {
        urls.push(node(count.clone(), usize::MAX).await);
    }
    let client = Client::builder(urls.join(",")).timeout(Duration::from_secs(60)).build().unwrap();
    let notes = client.text("notes");
    let calls = join_all((0..300).map(|number| notes.get(format!("{number}")).into_future())).await;
    assert!(calls.iter().all(Result::is_ok));
    // A node may notice a closed connection only after the next one has opened.
    let most = count.most.load(Ordering::SeqCst);
    assert!((20..=36).contains(&most), "{most} connections at a time");
}

#[tokio::test]
async fn waits_and_followers_leave_the_connections_to_other_calls() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (held, mut holding) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(hold_waits(stream, held.clone()));
        }
    });
    let notes = Client::new(url).unwrap().text("notes").timeout(Duration::from_secs(600));
    let entry = notes.get("a").await.unwrap();
    for _ in 0..40 {
        let mut changes = notes.changes("");
        tokio::spawn(async move { changes.next().await.is_ok() });
        tokio::spawn(notes.wait(&entry, Duration::from_secs(600)).into_future());
    }
    let all_wait = async {
        for _ in 0..80 {
            holding.recv().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), all_wait).await.expect("80 requests arrive");
    assert!(notes.get("a").await.unwrap().exists);
}

/// Responds to plain reads. Never responds to a request from `wait` or `changes`, but reports its arrival on `held`.
async fn hold_waits(mut stream: impl Stream, held: tokio::sync::mpsc::UnboundedSender<()>) {
    let mut buffer = [0; 4096];
    while let Ok(bytes @ 1..) = stream.read(&mut buffer).await {
        let request = String::from_utf8_lossy(&buffer[..bytes]);
        if request.contains("wait=") || request.contains("/v1/changes/") {
            held.send(()).unwrap();
        } else {
            stream.write_all(ANSWER).await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_connection_that_a_node_closed_while_idle_is_no_failure() {
    let count = Arc::new(Count::default());
    let client = Client::new(node(count.clone(), 1).await).unwrap();
    for _ in 0..20 {
        // A failure would leave this POST in doubt, and pause the only node for a second.
        client.request("POST", "/").await.unwrap();
        sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(count.all.load(Ordering::SeqCst), 20);
}

#[tokio::test]
async fn an_error_tells_which_nodes_gave_no_answer_and_why() {
    // Bound but not listening: connections are refused.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed_url = format!("http://{}", closed.local_addr().unwrap());
    let cut = node(Arc::default(), 0).await;
    let client = Client::new(format!("{closed_url},{cut}")).unwrap();
    let error = client.request("GET", "/").once().await.unwrap_err();
    assert!(error.answer().is_none() && error.silent().count() == 2, "{error}");
    for (node, silence) in error.silent() {
        assert_eq!(silence.was_reached, node == cut, "{error}");
        assert!(silence.reason.is_some(), "{error}");
    }
}

#[test]
fn a_client_outlives_the_runtime_of_its_first_call() {
    let nodes =
        runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let count = Arc::new(Count::default());
    let client = Client::new(nodes.block_on(node(count.clone(), usize::MAX))).unwrap();
    for _ in 0..2 {
        let runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
        for _ in 0..3 {
            runtime.block_on(client.text("notes").get("a").into_future()).unwrap();
        }
    }
    assert_eq!(count.all.load(Ordering::SeqCst), 2, "each runtime has a connection of its own");
}

/// A node with a certificate for `localhost`. Returns its URL and the authority (PEM).
async fn tls_node() -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let authority = params.self_signed(&key).unwrap();
    let issuer = Issuer::new(params, key);
    let own_key = KeyPair::generate().unwrap();
    let own = CertificateParams::new(["localhost".into()]).unwrap();
    let certificate = own.signed_by(&own_key, &issuer).unwrap();
    let private = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(own_key.serialize_der()));
    #[expect(deprecated, reason = "as in the client")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], private)
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://localhost:{}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            if let Ok(stream) = acceptor.accept(stream).await {
                answer(stream, 1).await;
            }
        }
    });
    (url, authority.pem())
}

#[tokio::test]
async fn tls_trusts_the_authorities_of_a_file_alone() {
    let (url, authority) = tls_node().await;
    let (_, other) = tls_node().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("authority.pem");
    let client = |authority: &str| {
        std::fs::write(&file, authority).unwrap();
        Client::builder(&url).ca_file(&file).timeout(Duration::from_secs(2)).build()
    };
    let got = client(&authority).unwrap().text("notes").get("a").await.unwrap();
    assert_eq!(got.value.as_deref(), Some("hi"));
    let refused = client(&other).unwrap().text("notes").put("a", "b").await.unwrap_err();
    assert!(matches!(refused, Error::Refused(_)) && !refused.maybe_applied(), "{refused:?}");
    assert!(refused.to_string().contains("ca_file"), "{refused}");
    assert!(matches!(client("no certificate"), Err(Error::Invalid(_))));
}

#[tokio::test]
async fn a_call_goes_on_to_a_node_with_a_trusted_certificate() {
    let (untrusted, _) = tls_node().await;
    let (trusted, authority) = tls_node().await;
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("authority.pem");
    std::fs::write(&file, authority).unwrap();
    let client = Client::builder(format!("{untrusted},{trusted}")).ca_file(&file);
    let notes = client.timeout(Duration::from_secs(60)).build().unwrap().text("notes");
    assert!(notes.get("a").await.unwrap().exists);
}

#[tokio::test]
async fn a_burst_of_edits_uses_about_as_many_senders_as_connections() {
    const EDITED: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 21\r\n\r\n{\"counters\":{\"/n\":1}}";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let names = Arc::new(std::sync::Mutex::new(std::collections::BTreeSet::new()));
    let seen = names.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let seen = seen.clone();
            let mut buffer = [0; 4096];
            tokio::spawn(async move {
                while let Ok(length @ 1..) = stream.read(&mut buffer).await {
                    let request = String::from_utf8_lossy(&buffer[..length]).into_owned();
                    let name =
                        request.lines().find_map(|line| line.strip_prefix("starling-sender: "));
                    seen.lock().unwrap().extend(name.map(String::from));
                    if request.ends_with('}') {
                        stream.write_all(EDITED).await.unwrap();
                    }
                }
            });
        }
    });
    let client = Client::builder(url).timeout(Duration::from_secs(60)).build().unwrap();
    let counts = client.text("counts");
    let calls = join_all((0..300).map(|_| counts.increment("k", "/n", 1).into_future())).await;
    assert!(calls.into_iter().all(|call| call.unwrap() == 1));
    assert!((1..=32).contains(&names.lock().unwrap().len()));
}
