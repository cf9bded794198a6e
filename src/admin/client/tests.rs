use std::sync::Arc;

use axum::Router;
use axum::http::{Request, StatusCode};
use axum::response::IntoResponse;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpSocket};

use super::*;
use crate::progress::Unobserved;

fn client_of(nodes: &str) -> anyhow::Result<Client> {
    Client::new(nodes, &Access::default(), Arc::new(Unobserved))
}

/// The requests that a node got, each with its method and its path.
type Asked = Arc<Mutex<Vec<String>>>;

/// Starts a mock node that gives this response to every request. Returns its address.
async fn node(status: StatusCode, body: &'static str) -> (String, Asked) {
    let asked = Asked::default();
    let noted = Arc::clone(&asked);
    let app = Router::new().fallback(move |request: Request<axum::body::Body>| async move {
        let line = format!("{} {}", request.method(), request.uri().path());
        noted.lock().push(line);
        // Real nodes set this header on errors.
        (status, [("starling-error", "unavailable")], body).into_response()
    });
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async { axum::serve(listener, app).await });
    (address, asked)
}

/// A node that takes requests and closes the connections. Returns its address.
async fn cut() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound").to_string();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            // It may have been closed already.
            let _ = stream.read(&mut [0; 4_096]).await;
        }
    });
    address
}

/// Reserves a port that refuses connections.
fn closed() -> (String, TcpSocket) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
    (socket.local_addr().expect("bound").to_string(), socket)
}

async fn failure(nodes: &str, method: &str) -> String {
    let client = client_of(nodes).expect("a client");
    let error = send(client.request(method, "/v1/cluster")).await.expect_err("no answer");
    assert!(error.is::<Unanswered>(), "{error}");
    error.to_string()
}

#[tokio::test]
async fn the_client_fails_over_to_the_next_node() {
    let (dead, _socket) = closed();
    let (alive, asked) = node(StatusCode::OK, "[1]").await;
    let (spare, not_asked) = node(StatusCode::OK, "[2]").await;
    let client = client_of(&format!("http://{dead}, {alive},{spare}")).expect("a client");
    for _ in 0..3 {
        assert_eq!(
            client.get_json("/v1/buckets").await.expect("an answer"),
            serde_json::json!([1])
        );
    }
    assert_eq!(*asked.lock(), ["GET /v1/buckets"; 3]);
    assert!(not_asked.lock().is_empty());
}

#[tokio::test]
async fn a_lost_response_causes_a_retry_except_for_a_post() {
    let (alive, asked) = node(StatusCode::OK, "{}").await;
    let nodes = format!("{},{alive}", cut().await);
    let said = failure(&nodes, "POST").await;
    assert!(said.ends_with("; the request may have been applied"), "{said}");
    assert!(asked.lock().is_empty());
    let client = client_of(&nodes).expect("a client");
    send(client.request("PUT", "/v1/kv/b/k")).await.expect("an answer");
    assert_eq!(*asked.lock(), ["PUT /v1/kv/b/k"]);
}

#[tokio::test]
async fn unreachable_nodes_are_reported_with_advice() {
    let (one, _one) = closed();
    let (other, _other) = closed();
    let why = "Connection refused (os error 111)";
    let advice = "is the node running? Name another one with --node";
    let said = failure(&one, "POST").await;
    assert_eq!(said, format!("can't reach http://{one}: {why}; {advice}"));
    let said = failure(&format!("{one},{other}"), "GET").await;
    assert!(said.contains(&one) && said.contains(&other) && said.ends_with(advice), "{said}");
    let said = failure(&cut().await, "GET").await;
    assert!(said.starts_with("no answer from http://127.0.0.1:"), "{said}");
}

#[tokio::test]
async fn an_error_response_is_not_a_connection_failure() {
    let (busy, asked) =
        node(StatusCode::SERVICE_UNAVAILABLE, r#"{"detail":"no","code":"c"}"#).await;
    let client = client_of(&busy).expect("a client");
    let error = client.get_json("/v1/cluster").await.expect_err("it is busy");
    assert_eq!(error.to_string(), "no (c)");
    assert_eq!(asked.lock().len(), 1);
}

#[tokio::test]
async fn a_write_stays_in_doubt_when_its_retry_is_rejected() {
    let refusal = r#"{"detail":"no","code":"unavailable","maybe_applied":false}"#;
    let (busy, _) = node(StatusCode::SERVICE_UNAVAILABLE, refusal).await;
    for (nodes, is_in_doubt) in [(busy.clone(), false), (format!("{},{busy}", cut().await), true)] {
        let client = client_of(&nodes).expect("a client");
        let (answer, doubt) =
            send_write(client.request("PUT", "/v1/kv/b/k"), MAYBE_DONE).await.expect("one");
        assert_eq!((answer.status, doubt), (StatusCode::SERVICE_UNAVAILABLE, is_in_doubt));
    }
}

#[test]
fn an_invalid_address_is_a_usage_error() {
    for nodes in ["", "ftp://a", "http://", "http://a:99999", "a:7070,ftp://b"] {
        let error = client_of(nodes).expect_err(nodes);
        assert!(error.is::<WrongUsage>() && error.to_string().contains(nodes), "{error}");
    }
}
