//! Wrong addresses, forbidden joins, and tokens.

use std::fs;

use reqwest::Method;
use serde_json::{Value, json};

use super::{
    OTHER, PATIENCE, ask_site, connect, patch_bucket, put, put_site, wait_caught_up, wait_state,
};
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;
use crate::secured::Secured;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_names_and_addresses_are_refused() {
    let (site, mut gone) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let itself = put_site(OTHER, &site.http_all());
    ask_site(&site, itself).await.expect_problem(409, "site-conflict");
    gone.kill9_all();
    site.ask(0, put_site(OTHER, &gone.http_all())).await.expect_problem(503, "site-unreachable");
    site.ask(0, put_site("/v1/sites/-", &gone.http_all()))
        .await
        .expect_problem(400, "invalid-parameter");
    for unknown in [
        Request::delete(OTHER),
        Request::new("POST", format!("{OTHER}/copy")).body(""),
        patch_bucket("carts", &json!({"sites": ["other"]})),
    ] {
        site.ask(0, unknown).await.expect_problem(404, "no-such-site");
    }
    let node = site.http(0);
    let url = format!("http://{}", site.http(0));
    for (address, status, part) in [
        (json!({"urls": []}), 400, "1 to 32"),
        (json!({"urls": [node]}), 400, "neither http"),
        (json!({"urls": [format!("http://ada:hush@{node}")]}), 400, "password"),
        (json!({"urls": [url, format!("{url}?hush")]}), 400, "URL 2 has a query"),
        (json!({"urls": [format!("{url}#hush")]}), 400, "fragment"),
        (json!({"urls": [url], "ca": "hush"}), 400, "no certificate"),
        (json!({"urls": [url], "token": "hush\n"}), 400, "one word"),
        (json!({"urls": [format!("{url}/")], "token": "hush"}), 409, "this cluster"),
        (json!({"urls": [format!("https://{node}")]}), 503, "speaks no TLS"),
    ] {
        let text = site.ask(0, Request::json("PUT", OTHER, &address)).await.expect(status).text();
        assert!(text.contains(part) && !text.contains("hush"), "{address}: {text}");
    }
    assert_eq!(site.ask(0, Request::get("/v1/sites")).await.json(), json!({"sites": {}}));
    assert!(!site.nodes[0].log().contains("hush"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_break_a_rule_of_sharing_are_conflicts() {
    let (fra, nyc, mut sfo) = tokio::join!(Cluster::start(1), Cluster::start(1), Cluster::start(2));
    let shared = |bucket| patch_bucket(bucket, &json!({"sites": ["other"]}));
    connect(&fra, &nyc).await;
    tokio::join!(put(&fra, "k", "tea"), put(&nyc, "k", "milk"));
    fra.ask(0, shared("empty")).await.expect(200);
    wait_state(&fra, "empty", "waiting").await;
    nyc.ask(0, shared("empty")).await.expect(200);
    for conflict in [
        put_site("/v1/sites/again", &nyc.http_all()),
        put_site(OTHER, &[sfo.http(0)]),
        shared("carts"),
        patch_bucket("stock", &json!({"sites": ["other"], "exact": true})),
        patch_bucket("empty", &json!({"exact": true})),
        patch_bucket("empty", &json!({"changes": false})),
        patch_bucket("empty", &json!({"documents": true})),
        Request::new("POST", "/v1/buckets/empty/drop").body(""),
    ] {
        let answer = ask_site(&fra, conflict.clone()).await;
        assert_eq!(
            answer.header("Starling-Error"),
            Some("site-conflict"),
            "{conflict:?}: {}",
            answer.text()
        );
    }
    for reset in [
        Request::json("PUT", "/v1/buckets/empty", &json!({})),
        Request::delete("/v1/buckets/empty"),
    ] {
        let bucket = fra.ask(0, reset).await.expect(200).json();
        assert_eq!((&bucket["sites"], &bucket["changes"]), (&json!(["other"]), &json!(true)));
    }
    nyc.ask(0, Request::put("/v1/kv/empty/k", "exchanged")).await.expect(204);
    fra.ask(0, Request::new("POST", format!("{OTHER}/copy")).body("")).await.expect(204);
    wait_caught_up(&fra, "empty").await;

    fra.ask(0, Request::delete(OTHER)).await.expect(204);
    connect(&fra, &nyc).await;
    fra.ask(0, shared("empty")).await.expect_problem(409, "site-conflict");

    sfo.kill9(1);
    fra.ask(0, put_site("/v1/sites/sfo", &sfo.http_all())).await.expect(204);
    let join = patch_bucket("carts", &json!({"sites": ["sfo"]}));
    fra.ask(0, join).await.expect_problem(503, "site-unreachable");
}

/// Sends a request as the administrator. Returns `null` for an empty body.
async fn admin(site: &Secured, method: Method, path: &str, body: Value, status: u16) -> Value {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (got, text) = site.ask(0, method, path, &body).await;
    assert_eq!(got, status, "{path}: {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

/// Returns the id and the secret of a new token that allows one request a second.
async fn site_token(site: &Secured, name: &str, prefix: Option<&str>) -> [String; 2] {
    let token = json!({"name": name, "rights": ["replicate"], "buckets": ["carts"], "prefix": prefix,
        "isolated": true, "limits": {"requests_per_second": 1}});
    let made = admin(site, Method::POST, "/v1/tokens", token, 201).await;
    ["id", "secret"].map(|field| made[field].as_str().expect(field).to_owned())
}

fn address(site: &Secured, token: &str) -> Value {
    let ca = fs::read_to_string(site.certificates.file("authority")).expect("readable");
    json!({"urls": [site.url(0, "")], "ca": ca, "token": token})
}

async fn wait_text(site: &Secured, path: &str, part: &str) {
    eventually(part, PATIENCE, || async {
        site.ask(0, Method::GET, path, "").await.1.contains(part)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_tls_a_revoked_token_stops_the_pull_until_it_is_renewed() {
    let settings = "auth = \"enforce\"\n";
    let (fra, nyc) = tokio::join!(Secured::start(1, settings), Secured::start(1, settings));
    let [id, first] = site_token(&fra, "nyc", None).await;
    let [_, of_nyc] = site_token(&nyc, "fra", None).await;
    for (field, wrong, advice) in [
        ("ca", Value::Null, "--site-ca"),
        ("ca", address(&nyc, "")["ca"].clone(), "--site-ca"),
        ("token", Value::Null, "requires a token"),
        ("token", json!(of_nyc), "refuses the token"),
        ("urls", json!([format!("http://{}", fra.cluster.http(0))]), "with https://"),
    ] {
        let mut address = address(&fra, &first);
        address[field] = wrong;
        let problem = admin(&nyc, Method::PUT, OTHER, address, 503).await.to_string();
        assert!(problem.contains(advice) && !problem.contains(&of_nyc), "{problem}");
    }
    for (site, other) in [(&fra, address(&nyc, &of_nyc)), (&nyc, address(&fra, &first))] {
        admin(site, Method::PUT, OTHER, other, 204).await;
        admin(site, Method::PATCH, "/v1/buckets/carts", json!({"sites": ["other"]}), 200).await;
    }
    wait_text(&nyc, "/v1/sites", "following").await;
    let isolated = fra.client.get(fra.url(0, "/v1/sites")).bearer_auth(&first).send().await;
    assert_eq!(isolated.expect("a response").status(), 403);

    admin(&fra, Method::DELETE, &format!("/v1/tokens/{id}"), Value::Null, 204).await;
    wait_text(&nyc, "/v1/sites", "refuses the token").await;
    admin(&fra, Method::PUT, "/v1/kv/carts/ada", json!("green tea"), 204).await;
    let [_, narrow] = site_token(&fra, "narrow", Some("a/")).await;
    let refused = admin(&nyc, Method::PUT, OTHER, address(&fra, &narrow), 503).await;
    assert!(refused.to_string().contains("has a prefix"), "{refused}");
    let [_, renewed] = site_token(&fra, "nyc", None).await;
    admin(&nyc, Method::PUT, OTHER, address(&fra, &renewed), 204).await;
    wait_text(&nyc, "/v1/kv/carts/ada", "green tea").await;

    for site in [&fra, &nyc] {
        let mut shown = site.cluster.nodes[0].log();
        for path in ["/v1/sites", "/v1/cluster", "/v1/tasks", "/metrics"] {
            shown += &site.ask(0, Method::GET, path, "").await.1;
        }
        assert!(
            shown.contains("PUT /v1/sites/{name}") && !shown.contains("rate-limited"),
            "{shown}"
        );
        assert!([&first, &of_nyc, &narrow, &renewed].iter().all(|token| !shown.contains(*token)));
    }
}
