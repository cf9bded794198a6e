//! Who may do what: every route, for every kind of caller, in every mode.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::Method;
use serde_json::json;
use starling_http::Origins;
use starling_http::router::ROUTES;
use starling_node::operation::{Caller, CallerError, Grant, ListAnswer, Proof, TokenEntry};
use starling_protocol::bearer::{BearerToken, SECRET_BYTES};
use starling_protocol::cluster::Holder;
use starling_types::{AuthMode, CallerName, Right, Rights, TokenId};

use crate::client::{Client, Reply, head};
use crate::node::{Server, limits};

/// The test callers: description, token id, rights and bucket pattern.
const CALLERS: [(&str, Option<u64>, &[Right], &str); 10] = [
    ("nobody", None, &[], ""),
    ("a stranger", Some(99), &[], ""),
    ("somebody whose token has expired", Some(1), &[Right::Admin], "*"),
    ("a reader", Some(2), &[Right::Read], "b"),
    ("a writer", Some(3), &[Right::Write], "b"),
    ("a reader of some", Some(4), &[Right::Read], "b*"),
    ("a user of another bucket", Some(5), &[Right::Read, Right::Write], "other"),
    ("an administrator", Some(6), &[Right::Admin], "*"),
    ("a site", Some(7), &[Right::Replicate], "b"),
    ("a site of another bucket", Some(8), &[Right::Replicate], "other"),
];

fn token(id: u64) -> BearerToken {
    BearerToken::new(TokenId::new(id), [7; SECRET_BYTES])
}

/// The scripted node's authentication.
pub(crate) fn identify(proof: Proof<'_>) -> Result<Caller, CallerError> {
    let given = match proof {
        Proof::Token(given) => given,
        Proof::Unreadable => return Err(CallerError::Unreadable),
        _ => return Err(CallerError::Nobody),
    };
    let id = given.id();
    let known = CALLERS.iter().find(|(_, known, ..)| *known == Some(id.get()) && id.get() != 99);
    let (name, _, rights, bucket) = known.ok_or(CallerError::Unknown(id))?;
    if id.get() == 1 {
        return Err(CallerError::Expired(id, "1994-11-06T08:49:37Z".into()));
    }
    let rights =
        Rights::try_from(rights.iter().copied().collect::<std::collections::BTreeSet<_>>());
    let bucket = bucket.parse().expect("a pattern");
    let entry = TokenEntry {
        holder: Holder::Named(CallerName::new(name).expect("valid")),
        hash: given.hash(),
        grant: Grant::new(rights.expect("some"), vec![bucket]).expect("they fit"),
        expires_ms: None,
        certificate: None,
        created_ms: 0,
    };
    Ok(Caller { id, entry: Arc::new(entry), by_certificate: false })
}

/// The right that each call needs. Deliberately independent of the server's table, which is under test.
fn needed(method: &Method, template: &str) -> &'static str {
    let is_read = [Method::GET, Method::HEAD].contains(method);
    match template {
        "/healthz" | "/readyz" | "/" | "/ui" | "/ui/" | "/ui/{file}" | "/openapi.json"
        | "/errors/{code}" => "nothing",
        // Needs no token, because the invitation authenticates the caller.
        "/v1/invitations/{id}" => "nothing",
        "/v1/tokens" | "/v1/tokens/{id}" | "/v1/invitations" => "admin always",
        "/v1/certificates/{serial}" => "admin always",
        "/v1/kv/{bucket}/{key}" | "/v1/kv64/{bucket}/{key}" if !is_read => "write",
        "/v1/kv/{bucket}/{key}" | "/v1/kv64/{bucket}/{key}" => "read",
        "/v1/keys/{bucket}" | "/v1/explain/{bucket}/{key}" | "/v1/explain64/{bucket}/{key}" => {
            "read"
        }
        "/v1/changes/{bucket}" | "/v1/index/{bucket}/{name}" => "read",
        "/v1/replication/{bucket}" => "replicate",
        "/v1/batch" => "a token",
        // It shows keys of all buckets.
        "/v1/top" => "admin",
        "/v1/holds/{id}" | "/v1/checkpoints/{id}" | "/v1/checkpoints/{id}/{file}" => "admin",
        _ if is_read => "a token",
        _ => "admin",
    }
}

/// The expected error code, or `None` if the call is allowed.
fn refusal(needed: &str, auth: AuthMode, caller: usize) -> Option<&'static str> {
    let is_bound = match auth {
        _ if needed == "admin always" => true,
        AuthMode::Enforce => true,
        // Only an invalid token is refused.
        AuthMode::Warn => [1, 2].contains(&caller),
        // A token that is sent counts.
        AuthMode::Off => caller > 0,
    };
    if !is_bound || needed == "nothing" {
        return None;
    }
    let may = match needed {
        _ if caller < 3 => return Some("unauthenticated"),
        "read" => [3, 5, 7].contains(&caller),
        "write" => [4, 7].contains(&caller),
        "replicate" => [7, 8].contains(&caller),
        "a token" => true,
        _ => caller == 7,
    };
    (!may).then_some("forbidden")
}

async fn ask(client: &mut Client, method: &str, target: &str, id: Option<u64>) -> Reply {
    let authorization = id.map(|id| format!("Bearer {}", token(id).reveal()));
    let headers: Vec<_> = authorization.iter().map(|it| ("Authorization", it.as_str())).collect();
    client.ask(method, target, &headers).await
}

#[tokio::test]
async fn every_route_asks_for_the_right_that_it_needs_and_forbids_caching() {
    let server = Server::start().await;
    let mut client = server.client().await;
    for auth in [AuthMode::Off, AuthMode::Warn, AuthMode::Enforce] {
        *server.script.auth.lock().expect("no panic") = auth;
        for route in &ROUTES {
            let filled = route.template.replace("{bucket}", "b").replace("{key}", "aw");
            let filled = filled.replace("{code}", "internal").replace("{file}", "page.mjs");
            let target = filled.replace("{id}", "00000000000000ab").replace("{name}", "i");
            for method in route.methods() {
                let needed = needed(method, route.template);
                for (at, (who, id, ..)) in CALLERS.iter().enumerate() {
                    let reply = ask(&mut client, method.as_str(), &target, *id).await;
                    let what = format!("{auth:?}: {method} {target} by {who}");
                    let refused = reply
                        .header("starling-error")
                        .filter(|_| [401, 403].contains(&reply.status));
                    assert_eq!(refused, refusal(needed, auth, at), "{what}");
                    let caching = if target.starts_with("/ui") { "no-" } else { "no-store" };
                    assert!(
                        reply.header("cache-control").is_some_and(|it| it.starts_with(caching)),
                        "{what}"
                    );
                    let challenge = reply.header("www-authenticate");
                    assert_eq!(challenge.is_some(), reply.status == 401, "{what}");
                }
            }
        }
    }
}

/// The status of a GET with this `Host`, and further header lines.
async fn status_for(server: &Server, target: &str, host: &str, lines: &str) -> u16 {
    let mut client = server.client().await;
    client.send(format!("GET {target} HTTP/1.1\r\nHost: {host}\r\n{lines}\r\n")).await;
    let reply = client.reply("GET").await;
    assert!(reply.status != 403 || reply.problem() == "foreign-host", "{reply:?}");
    reply.status
}

#[tokio::test]
async fn without_a_token_only_hosts_that_no_stranger_controls_are_served() {
    let server = Server::open_to(Origins::new(["DB.example.com"], []), limits()).await;
    let own = "127.0.0.1:7070 10.0.0.1 [::1]:7070 [::1] [::ffff:10.0.0.1] localhost starling:7070 a.localhost \
               db-1.internal starling.prod.svc.cluster.local. nas.home.arpa db.example.com:80 Db.Example.Com.";
    let foreign = "another-site.example:7070 127.0.0.1.example.com localhost.example.com x.db.example.com \
                   a.notlocal internal.example.com. 1.2.3.4.5";
    let token = format!("Authorization: Bearer {}\r\n", token(2).reveal());
    for auth in [AuthMode::Off, AuthMode::Warn] {
        *server.script.auth.lock().expect("no panic") = auth;
        for host in own.split_whitespace() {
            assert_eq!(status_for(&server, "/v1/kv/b/k", host, "").await, 200, "{host}");
        }
        for host in foreign.split_whitespace() {
            for target in ["/v1/kv/b/k", "/v1/keys/b", "/v1/buckets", "/v1/cluster", "/metrics"] {
                for lines in ["", "Authorization: Bearer x\r\n"] {
                    assert_eq!(status_for(&server, target, host, lines).await, 403, "{host}");
                }
            }
            assert_eq!(status_for(&server, "/healthz", host, "").await, 200, "{host}");
            assert_eq!(status_for(&server, "/v1/kv/b/k", host, &token).await, 200, "{host}");
        }
    }
}

#[tokio::test]
async fn credentials_for_a_proxy_are_ignored_unless_tokens_are_enforced() {
    let server = Server::start().await;
    for lines in ["Authorization: Basic YTpi\r\n", "Authorization: Bearer eyJ.e30.x\r\n"] {
        assert_eq!(status_for(&server, "/v1/kv/b/k", "localhost", lines).await, 200);
    }
}

#[tokio::test]
async fn a_refusal_says_what_is_wrong() {
    let server = Server::start().await;
    *server.script.auth.lock().expect("no panic") = AuthMode::Enforce;
    let mut client = server.client().await;
    for (id, part) in [
        (None, "Authorization: Bearer"),
        (Some(99), "token 0000000000000063 is not known"),
        (Some(1), "expired at 1994-11-06"),
        (Some(2), "lacks the right write"),
        (Some(5), "lacks the right write in bucket b;"),
    ] {
        let reply = ask(&mut client, "PUT", "/v1/kv/b/k", id).await;
        let code = reply.problem();
        let detail = reply.json()["detail"].to_string();
        assert!(detail.contains(part), "{id:?}: {code} {detail}");
        assert!(!detail.contains("0707"), "no secret: {detail}");
        assert_eq!(reply.json()["maybe_applied"], false);
    }
    let basic = client.ask("GET", "/v1/kv/b/k", &[("Authorization", "Basic YTpi")]).await;
    assert_eq!(basic.problem(), "unauthenticated");
}

#[tokio::test]
async fn a_streamed_list_ends_when_its_token_is_revoked() {
    for auth in [AuthMode::Off, AuthMode::Warn, AuthMode::Enforce] {
        revoke_during_a_list(auth).await;
    }
}

async fn revoke_during_a_list(auth: AuthMode) {
    let server = Server::start().await;
    *server.script.auth.lock().expect("no panic") = auth;
    let mut client = server.client().await;
    let authorization = format!("Bearer {}", token(2).reveal());
    let headers = [("Accept", "application/x-ndjson"), ("Authorization", &*authorization)];
    for next in ["second", "third", "fourth"] {
        let page = ListAnswer { next: Some(next.into()), ..ListAnswer::default() };
        server.script.then_list(Ok(page));
    }
    server.script.proofs.store(2, Ordering::Relaxed);
    let reply = client.ask("GET", "/v1/keys/b", &headers).await;
    let end: serde_json::Value = serde_json::from_slice(&reply.body).expect("one line");
    assert_eq!((&end["next"], &end["error"]["code"]), (&json!("third"), &json!("unauthenticated")));
}

#[tokio::test]
async fn an_unauthorized_request_is_rejected_before_its_body_is_sent() {
    let server = Server::start().await;
    *server.script.auth.lock().expect("no panic") = AuthMode::Enforce;
    let mut client = server.client().await;
    client.send(head("PUT", "/v1/kv/b/k", &[("Content-Length", "500000")])).await;
    assert_eq!(client.reply("PUT").await.problem(), "unauthenticated");
    assert!(server.script.writes.lock().expect("no panic").is_empty());
}

#[tokio::test]
async fn operations_of_a_batch_are_judged_one_by_one() {
    let server = Server::start().await;
    let operation =
        |method: &str, bucket: &str| json!({"method": method, "bucket": bucket, "key": "k"});
    let operations = [
        operation("GET", "b"),
        operation("DELETE", "b"),
        operation("GET", "c"),
        operation("GET", "b"),
    ];
    let body = json!({"operations": operations}).to_string();
    let authorization = format!("Bearer {}", token(2).reveal());
    let headers = [("Content-Type", "application/json"), ("Authorization", &authorization)];
    for (auth, expected) in [
        (AuthMode::Enforce, [200, 403, 403, 200]),
        (AuthMode::Off, [200, 403, 403, 200]),
        (AuthMode::Warn, [200, 204, 200, 200]),
    ] {
        *server.script.auth.lock().expect("no panic") = auth;
        let reply = server.client().await.ask_with(("POST", "/v1/batch"), &headers, &body).await;
        let results = reply.json()["results"].as_array().cloned().expect("results");
        let statuses: Vec<_> = results.iter().map(|result| result["status"].clone()).collect();
        assert_eq!(statuses, expected, "{auth:?}");
    }
}

#[tokio::test]
async fn requests_that_enforcement_would_reject_are_counted() {
    let server = Server::start().await;
    *server.script.auth.lock().expect("no panic") = AuthMode::Warn;
    let mut client = server.client().await;
    assert_eq!(ask(&mut client, "GET", "/v1/kv/b/k", None).await.status, 200);
    assert_eq!(ask(&mut client, "GET", "/v1/kv/b/k", Some(2)).await.status, 200);
    assert_eq!(ask(&mut client, "GET", "/healthz", None).await.status, 200);
    assert_eq!(server.script.served_strangers.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn wrong_tokens_are_not_made_and_the_error_says_why() {
    let server = Server::start().await;
    let authorization = format!("Bearer {}", token(6).reveal());
    let headers = [("Content-Type", "application/json"), ("Authorization", &authorization)];
    for (body, part) in [
        (json!({"name": "a", "rights": [], "buckets": ["b"]}), "is empty"),
        (json!({"name": "a", "rights": ["own"], "buckets": ["b"]}), "`admin`"),
        (json!({"name": "a", "rights": ["read"]}), "is empty"),
        (json!({"name": "a", "rights": ["admin"], "buckets": ["b"]}), "applies to all buckets"),
        (json!({"name": "a", "rights": ["read"], "buckets": ["b*c"]}), "logs-*"),
        (json!({"name": "a\nb", "rights": ["read"], "buckets": ["b"]}), "control characters"),
        (json!({"name": "a", "rights": ["read"], "buckets": ["b"], "until": "x"}), "until"),
        (
            json!({"name": "a", "rights": ["read"], "buckets": ["b"], "expires": "1994-01-01T00:00:00Z"}),
            "in the past",
        ),
    ] {
        let body = body.to_string();
        let reply = server.client().await.ask_with(("POST", "/v1/tokens"), &headers, &body).await;
        assert_eq!((reply.status, reply.problem().as_str()), (400, "invalid-request"), "{body}");
        let detail = reply.json()["detail"].as_str().unwrap_or_default().to_owned();
        assert!(detail.contains(part), "{body}: {detail}");
    }
}
