//! Cross-origin requests: what a browser page may change, and which responses it can read.

use std::collections::BTreeSet;

use starling_http::{HttpLimits, Origins};
use starling_node::operation::OperationError;
use starling_types::WebOrigin;

use crate::client::{Client, Reply, head};
use crate::node::{SHORT, Server, Step, limits, reached, siblings};

const SHOP: &str = "https://shop.example";
const OTHER: &str = "https://other.example";

async fn server_with(limits: HttpLimits) -> Server {
    let shop = WebOrigin::new(SHOP).expect("valid");
    Server::open_to(Origins::new(["node-1.example"], [shop]), limits).await
}

/// Checks that a page from the origin [`SHOP`] can read a response, with all of its headers.
fn is_readable(reply: &Reply) {
    assert_eq!(reply.header("access-control-allow-origin"), Some(SHOP), "{reply:?}");
    let vary = reply.header("vary").expect("Vary");
    assert!(vary.split(", ").any(|name| name == "Origin"), "{vary}");
    let exposed = reply.header("access-control-expose-headers").expect("names");
    let exposed: BTreeSet<&str> = exposed.split(", ").collect();
    // These headers need not be listed. Browsers always expose the first, and the others only concern the connection.
    let others = ["content-length", "transfer-encoding", "connection"];
    for name in reply.names() {
        let is_meant = !name.starts_with("access-control-") && !others.contains(&name);
        assert!(!is_meant || exposed.contains(name), "{name} is hidden: {exposed:?}");
    }
}

/// Checks that no page of another origin can read an answer.
fn is_closed(reply: &Reply) {
    let names = reply.names();
    assert!(!names.iter().any(|name| name.starts_with("access-control-")), "{names:?}");
}

/// The methods and paths of requests that change state.
const CHANGES: [(&str, &str); 11] = [
    ("PUT", "/v1/kv/b/k"),
    ("DELETE", "/v1/kv/b/k"),
    ("PUT", "/v1/kv64/b/aw"),
    ("POST", "/v1/batch"),
    ("PUT", "/v1/buckets/b"),
    ("DELETE", "/v1/buckets/b"),
    ("POST", "/v1/cluster/apply"),
    ("POST", "/v1/cluster/abort"),
    ("POST", "/v1/cluster/recover"),
    ("POST", "/v1/cluster/upgrade"),
    ("POST", "/v1/repair?accept_loss=true"),
];

#[tokio::test]
async fn a_page_of_another_origin_changes_nothing() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for headers in [
        &[("Sec-Fetch-Site", "cross-site"), ("Origin", OTHER)][..],
        &[("Sec-Fetch-Site", "same-site"), ("Origin", "http://localhost:3000")],
        &[("Origin", OTHER)],
        &[("Origin", "null")],
    ] {
        for (method, target) in CHANGES {
            let reply = client.ask(method, target, headers).await;
            let answered = (reply.status, reply.problem());
            assert_eq!(answered, (403, "foreign-origin".into()), "{method} {target} {headers:?}");
            let detail = reply.json()["detail"].to_string();
            assert!(detail.contains("cors.origins"), "{detail}");
            is_closed(&reply);
        }
        for target in ["/v1/kv/b/k", "/v1/cluster", "/ui"] {
            assert_eq!(client.ask("GET", target, headers).await.status, 200, "{target}");
        }
    }
    assert!(server.script.writes.lock().expect("no panic").is_empty());
    let reply = client.ask("PUT", "/v1/kv/b/k", &[("Origin", OTHER)]).await;
    assert_eq!(reply.json()["maybe_applied"], false);
    assert!(reply.json()["detail"].to_string().contains(OTHER));
}

#[tokio::test]
async fn same_origin_pages_and_non_browser_clients_are_unrestricted() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for headers in [
        &[][..],
        &[("Sec-Fetch-Site", "same-origin"), ("Origin", "http://localhost")],
        // The node's own page, reached through a proxy under another host name.
        &[("Sec-Fetch-Site", "same-origin"), ("Origin", "https://store.example")],
        &[("Sec-Fetch-Site", "none")],
        &[("Origin", "http://localhost")],
    ] {
        assert_eq!(client.ask("PUT", "/v1/kv/b/k", headers).await.status, 204, "{headers:?}");
        let reply = client.ask("POST", "/v1/repair", headers).await;
        assert_eq!(reply.status, 202, "{headers:?}");
        is_closed(&reply);
    }
}

/// DNS rebinding can point a foreign name at the node after a page was loaded from that name.
#[tokio::test]
async fn a_name_is_the_nodes_own_only_if_it_is_advertised() {
    let server = server_with(limits()).await;
    let mut client = server.client().await;
    for (host, status) in [
        ("node-1.example:7070", 204),
        ("127.0.0.1:7070", 204),
        ("[::1]:7070", 204),
        ("evil.example:7070", 403),
    ] {
        let request = format!(
            "PUT /v1/kv/b/k HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}\r\nContent-Length: 0\r\n\r\n"
        );
        client.send(request).await;
        assert_eq!(client.reply("PUT").await.status, status, "{host}");
    }
}

#[tokio::test]
async fn a_refused_page_sends_no_body() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let headers = [("Origin", OTHER), ("Content-Length", "900000"), ("Expect", "100-continue")];
    client.send(head("PUT", "/v1/kv/b/k", &headers)).await;
    let reply = client.reply("PUT").await;
    assert_eq!((reply.status, reply.problem().as_str()), (403, "foreign-origin"));
}

#[tokio::test]
async fn an_allowed_origin_can_read_every_response() {
    let server = server_with(limits()).await;
    let mut client = server.client().await;
    let page = [("Origin", SHOP), ("Sec-Fetch-Site", "cross-site")];
    for (method, target, status) in [
        ("GET", "/v1/kv/b/k", 200),
        ("HEAD", "/v1/kv/b/k", 200),
        ("PUT", "/v1/kv/b/k", 204),
        ("DELETE", "/v1/kv/b/k", 204),
        ("GET", "/v1/keys/b", 200),
        ("GET", "/v1/cluster", 200),
        ("GET", "/v1/cluster/ring", 200),
        ("POST", "/v1/repair", 202),
        ("GET", "/readyz", 200),
        ("GET", "/metrics", 200),
        ("GET", "/", 200),
        ("GET", "/openapi.json", 200),
        // Errors too.
        ("GET", "/nowhere", 404),
        ("TRACE", "/v1/kv/b/k", 405),
        ("OPTIONS", "/v1/kv/b/k", 405),
        ("GET", "/v1/kv/.b/k", 400),
        ("PUT", "/v1/kv/b/k?foo=1", 400),
        ("POST", "/v1/batch", 415),
    ] {
        let reply = client.ask(method, target, &page).await;
        assert_eq!(reply.status, status, "{method} {target}");
        is_readable(&reply);
    }
    server.script.then(siblings(b"jpeg"));
    let reply = client.ask("GET", "/v1/kv/b/k", &page).await;
    assert_eq!(reply.status, 300);
    is_readable(&reply);
    server.script.then(Step::Fails(OperationError::Unavailable(reached())));
    let reply = client.ask("GET", "/v1/kv/b/k", &page).await;
    assert_eq!((reply.status, reply.problem().as_str()), (503, "unavailable"));
    is_readable(&reply);
}

#[tokio::test]
async fn origins_outside_the_allow_list_can_read_nothing() {
    let server = server_with(limits()).await;
    let mut client = server.client().await;
    for headers in [&[][..], &[("Origin", OTHER)], &[("Origin", "null")], &[("Origin", "*")]] {
        let reply = client.ask("GET", "/v1/kv/b/k", headers).await;
        assert_eq!((reply.status, reply.header("vary")), (200, Some("Accept, Origin")));
        is_closed(&reply);
    }
    let reply = client.ask("PUT", "/v1/kv/b/k", &[("Origin", OTHER)]).await;
    assert_eq!((reply.status, reply.problem().as_str()), (403, "foreign-origin"));
    is_closed(&reply);
}

#[tokio::test]
async fn preflights_are_answered_and_other_options_requests_are_routed_normally() {
    let server = server_with(limits()).await;
    let mut client = server.client().await;
    let asked = "authorization,starling-context,starling-meta-colour";
    for (method, target) in [
        ("PUT", "/v1/kv/b/k"),
        ("DELETE", "/v1/kv/b/k"),
        ("POST", "/v1/batch"),
        ("GET", "/nowhere"),
    ] {
        let question =
            [("Access-Control-Request-Method", method), ("Access-Control-Request-Headers", asked)];
        let reply =
            client.ask("OPTIONS", target, &[&question[..], &[("Origin", SHOP)]].concat()).await;
        assert_eq!((reply.status, reply.body.len()), (204, 0), "{reply:?}");
        is_readable(&reply);
        let methods = reply.header("access-control-allow-methods").expect("methods");
        assert!(methods.split(", ").any(|allowed| allowed == method), "{methods}");
        assert_eq!(reply.header("access-control-allow-headers"), Some(asked));
        assert!(reply.header("access-control-max-age").is_some());
        for origin in [&[][..], &[("Origin", OTHER)]] {
            let reply = client.ask("OPTIONS", target, &[&question[..], origin].concat()).await;
            let expected = if target == "/nowhere" { 404 } else { 405 };
            assert_eq!(reply.status, expected, "{target} {origin:?}");
            is_closed(&reply);
        }
    }
}

/// Sends a request of the shop's page, and reads the answer.
async fn ask_as_shop(client: &mut Client, method: &str, target: &str) -> Reply {
    client.ask(method, target, &[("Origin", SHOP)]).await
}

#[tokio::test]
async fn refusals_of_a_busy_node_are_readable() {
    let server = server_with(HttpLimits { max_requests: 1, ..limits() }).await;
    server.script.then(Step::Waits);
    let mut busy = server.client().await;
    busy.send(head("GET", "/v1/kv/b/k", &[])).await;
    server.script.waiting.notified().await;
    let mut client = server.client().await;
    for method in ["GET", "PUT"] {
        let reply = ask_as_shop(&mut client, method, "/v1/kv/b/k").await;
        assert_eq!((reply.status, reply.problem().as_str()), (429, "overloaded"));
        is_readable(&reply);
        // This rejection takes the fast path.
        let reply = client.ask(method, "/v1/kv/b/k", &[]).await;
        assert_eq!((reply.status, reply.header("vary")), (429, Some("Accept, Origin")));
        is_closed(&reply);
    }
    let question = [("Origin", SHOP), ("Access-Control-Request-Method", "PUT")];
    assert_eq!(client.ask("OPTIONS", "/v1/kv/b/k", &question).await.status, 204);
    server.script.go_on.notify_one();
    assert_eq!(busy.reply("GET").await.status, 200);
}

#[tokio::test]
async fn refusals_of_connections_are_readable() {
    let server = server_with(HttpLimits { max_connections: 1, ..limits() }).await;
    let mut within = server.client().await;
    assert_eq!(within.ask("GET", "/healthz", &[]).await.status, 200);
    let reply = ask_as_shop(&mut server.client().await, "PUT", "/v1/kv/b/k").await;
    assert_eq!((reply.status, reply.problem().as_str()), (503, "too-many-connections"));
    is_readable(&reply);
    let reply = server.client().await.ask("PUT", "/v1/kv/b/k", &[("Origin", OTHER)]).await;
    assert_eq!(reply.status, 503);
    is_closed(&reply);
    // Further connections are rejected before they have sent anything.
    let mut silent = Vec::new();
    for _ in 0..80 {
        silent.push(server.client().await);
    }
    let reply = silent.pop().expect("the last").reply("GET").await;
    assert_eq!((reply.status, reply.header("access-control-allow-origin")), (503, Some("*")));
}

#[tokio::test]
async fn rejections_of_bad_headers_are_readable() {
    let server = server_with(HttpLimits { header_timeout: SHORT, ..limits() }).await;
    let begin = format!("GET /v1/kv/b/k HTTP/1.1\r\nHost: localhost\r\nOrigin: {SHOP}\r\n");
    let many: String = (0..100).map(|i| format!("X-{i}: 1\r\n")).collect();
    for (rest, status) in [("Wrong header\r\n\r\n", 400), ("", 408), (&format!("{many}\r\n"), 431)]
    {
        let mut client = server.client().await;
        client.send(format!("{begin}{rest}")).await;
        let reply = client.reply("GET").await;
        assert_eq!(reply.status, status, "{reply:?}");
        is_readable(&reply);
    }
}
