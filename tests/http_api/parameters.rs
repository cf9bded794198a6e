//! Request options in the query and in headers.

use std::time::Duration;

use starling_node::operation::WriteKind;
use starling_types::Level;
use tokio::time::Instant;

use crate::node::Server;

#[tokio::test]
async fn options_reach_the_node_from_the_query_and_from_headers() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let before = Instant::now();
    let target = "/v1/kv/b/k?consistency=all&sloppy=true&timeout=30s";
    assert_eq!(client.ask("GET", target, &[]).await.status, 200);
    let terms = server.script.last_get().terms;
    assert_eq!((terms.level, terms.sloppy), (Some(Level::All), Some(true)));
    let left = terms.deadline - before;
    assert!(left > Duration::from_secs(29) && left < Duration::from_secs(40), "{left:?}");
    let headers = [
        ("Starling-R", "2"),
        ("Starling-Consistency", "one"),
        ("Starling-Timeout", "700ms"),
        ("Starling-Sloppy", "false"),
        ("Starling-Context", "whatever: reads pass it over"),
        ("Starling-Meta-x", "y"),
    ];
    assert_eq!(client.ask("GET", "/v1/kv/b/k?r=2", &headers).await.status, 200);
    let terms = server.script.last_get().terms;
    assert_eq!(terms.level, Level::parse_count("2").ok());
    assert_eq!(terms.sloppy, Some(false));
    assert_eq!(client.ask("GET", "/v1/kv/b/k?", &[]).await.status, 200);
    let terms = server.script.last_get().terms;
    assert_eq!((terms.level, terms.sloppy), (None, None));
    assert_eq!(client.ask("DELETE", "/v1/kv/b/k?consistency=any&w=1", &[]).await.status, 204);
}

#[tokio::test]
async fn wrong_parameters_are_400_and_level_errors_name_n() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (method, query, names_n) in [
        ("GET", "consistency=any", true),
        ("GET", "w=1", true),
        ("PUT", "r=1", true),
        ("DELETE", "r=1", true),
        ("GET", "r=0", true),
        ("GET", "r=abc", true),
        ("GET", "r=", true),
        ("GET", "r=-1", true),
        ("GET", "consistency=most", true),
        ("GET", "r=ANY", true),
        ("GET", "timeout=0s", false),
        ("GET", "timeout=61s", false),
        ("GET", "timeout=5", false),
        ("GET", "timeout=1m1s", false),
        ("GET", "sloppy=yes", false),
        ("GET", "sloppy", false),
        ("GET", "unknown=1", false),
        ("GET", "r=1&r=2", false),
        ("GET", "r=%zz", false),
        ("PUT", "version=x", false),
        ("PUT", "context=none", false),
        ("DELETE", "w=1&w=2", false),
    ] {
        let reply = client.ask(method, &format!("/v1/kv/b/k?{query}"), &[]).await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-parameter"), "{query}");
        let json = reply.json();
        let detail = json["detail"].as_str().expect("a text");
        assert_eq!(detail.contains("n is 3"), names_n, "{query}: {detail}");
        let is_write = method != "GET";
        assert_eq!(json.get("maybe_applied"), is_write.then_some(&false.into()), "{query}");
    }
    assert!(server.script.writes.lock().expect("no panic").is_empty());
    assert!(server.script.gets.lock().expect("no panic").is_empty());
}

#[tokio::test]
async fn headers_and_query_must_agree() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for headers in [
        &[("Starling-R", "1")][..],
        &[("Starling-R", "2"), ("Starling-R", "3")],
        &[("Starling-Unheard-Of", "1")],
    ] {
        let reply = client.ask("GET", "/v1/kv/b/k?r=2", headers).await;
        assert_eq!(reply.problem(), "invalid-parameter", "{headers:?}");
    }
    let twice = [("Starling-R", "2"), ("Starling-R", "2")];
    assert_eq!(client.ask("GET", "/v1/kv/b/k?r=2&r=2", &twice).await.status, 200);
    let reply = client.ask("GET", "/v1/kv/b/k", &[("Starling-Timeout", "5s\u{e9}")]).await;
    assert_eq!(reply.problem(), "invalid-parameter");
}

#[tokio::test]
async fn fixed_routes_take_no_unknown_parameters() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for target in [
        "/v1/cluster",
        "/v1/cluster/ring",
        "/v1/buckets",
        "/v1/buckets/b",
        "/healthz",
        "/readyz",
        "/metrics",
        "/",
        "/ui",
        "/ui/page.mjs",
        "/openapi.json",
        "/errors/internal",
        "/v1/repair",
        "/v1/tasks",
        "/v1/explain/b/k",
    ] {
        let reply = client.ask("GET", &format!("{target}?x=1"), &[]).await;
        assert_eq!(reply.problem(), "invalid-parameter", "{target}");
    }
}

#[tokio::test]
async fn valid_request_ids_are_echoed() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let id = |reply: crate::client::Reply| {
        reply.header("starling-request-id").expect("always there").to_owned()
    };
    let given = [("Starling-Request-Id", "my.id-1"), ("X-Request-Id", "other")];
    assert_eq!(id(client.ask("GET", "/v1/kv/b/k", &given).await), "my.id-1");
    assert_eq!(server.script.last_get().terms.request_id.as_str(), "my.id-1");
    let other = [("Starling-Request-Id", "not good"), ("X-Request-Id", "other")];
    assert_eq!(id(client.ask("GET", "/nowhere", &other).await), "other");
    for unusable in ["a b", "\u{e9}", &"x".repeat(129)] {
        let made = id(client.ask("GET", "/healthz", &[("X-Request-Id", unusable)]).await);
        assert_eq!(made.len(), 32, "{unusable}");
    }
}

#[tokio::test]
async fn each_level_option_takes_names_in_any_case_and_numbers() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let two = Level::parse_count("2").expect("a number");
    for (text, level) in [("all", Level::All), ("QUORUM", Level::Quorum), ("2", two)] {
        for name in ["r", "consistency"] {
            let reply = client.ask("GET", &format!("/v1/kv/b/k?{name}={text}"), &[]).await;
            assert_eq!(reply.status, 200, "{name}={text}");
            assert_eq!(server.script.last_get().terms.level, Some(level));
        }
        assert_eq!(client.ask("DELETE", "/v1/kv/b/k", &[("Starling-W", text)]).await.status, 204);
        assert_eq!(server.script.last_write().terms.level, Some(level));
    }
}

#[tokio::test]
async fn an_option_with_an_x_prefix_is_refused_with_its_right_name() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for (name, value) in [("consistency", "all"), ("ttl", "1h"), ("context", "none")] {
        let header = format!("X-Starling-{name}");
        let reply = client.ask_with(("PUT", "/v1/kv/b/k"), &[(header.as_str(), value)], "v").await;
        assert_eq!(reply.status, 400, "{header}");
        assert!(reply.json()["detail"].to_string().contains(&format!("as Starling-{name}")));
    }
    let of_a_proxy = [("X-Starling-Backend", "node-1")];
    assert_eq!(client.ask("GET", "/v1/kv/b/k", &of_a_proxy).await.status, 200);
}

#[tokio::test]
async fn only_a_put_and_a_delete_can_yield() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for method in ["PUT", "DELETE"] {
        for (flag, kind) in [("true", WriteKind::Yielding), ("false", WriteKind::Whole)] {
            let reply = client.ask(method, &format!("/v1/kv/b/k?yield={flag}"), &[]).await;
            assert_eq!((reply.status, server.script.last_write().kind), (204, kind));
        }
    }
    for (method, query) in
        [("PUT", "yield=1"), ("GET", "yield=true"), ("PATCH", "ttl=1h&yield=true")]
    {
        let reply = client.ask(method, &format!("/v1/kv/b/k?{query}"), &[]).await;
        assert_eq!(reply.json()["code"], "invalid-parameter", "{method}");
    }
}

#[tokio::test]
async fn only_an_edit_of_increments_takes_rewrite() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let increment = r#"{"increment": {"/n": 1}}"#;
    for (flag, kind) in [("true", WriteKind::Increment), ("false", WriteKind::Edit)] {
        let path = format!("/v1/kv/b/k?rewrite={flag}");
        let reply = client.ask_with(("POST", &path), &[], increment.as_bytes()).await;
        assert_eq!((reply.status, server.script.last_write().kind), (200, kind));
    }
    let path = "/v1/kv/b/k?rewrite=true";
    for (method, headers, body) in [
        ("PUT", &[][..], increment),
        ("DELETE", &[], ""),
        ("POST", &[], r#"{"set": {"/n": 1}}"#),
        ("POST", &[], r#"{"increment": {"/n": 1}, "at_most": {"/n": 5}}"#),
        ("POST", &[("Starling-Context", "none")], increment),
    ] {
        let reply = client.ask_with((method, path), headers, body.as_bytes()).await;
        assert_eq!(reply.status, 400, "{method} {body}");
        assert!(reply.json()["detail"].to_string().contains("rewrite"), "{method} {body}");
    }
}
