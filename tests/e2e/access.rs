//! Tokens on three real nodes.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request};
use crate::process::run;

/// The settings of nodes that enforce tokens without TLS.
pub(crate) const GUARDED: &str = "auth = \"enforce\"\ncluster.secret = \"the secret of a test\"\n";

/// Starts three nodes that require authentication.
async fn guarded() -> Cluster {
    let mut cluster = Cluster::planned(3, GUARDED);
    (0..3).for_each(|i| cluster.launch(i));
    for i in 0..3 {
        cluster.wait_node_ready(i).await;
    }
    cluster
}

/// The token in the data directory of node i.
fn own_token(cluster: &Cluster, i: usize) -> String {
    let file = cluster.nodes[i].data_dir().join("admin-token");
    let mode = fs::metadata(&file).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    fs::read_to_string(file).expect("readable").trim().to_owned()
}

fn with(token: &str, request: Request) -> Request {
    request.header("Authorization", format!("Bearer {token}"))
}

async fn make(cluster: &Cluster, i: usize, admin: &str, token: Value) -> Answer {
    let request = Request::new("POST", "/v1/tokens").header("Content-Type", "application/json");
    cluster.ask(i, with(admin, request.body(token.to_string()))).await
}

#[tokio::test]
async fn a_token_works_on_all_nodes_until_it_is_revoked_on_open_connections_too() {
    let cluster = guarded().await;
    cluster.ask(0, Request::get("/v1/kv/carts/k")).await.expect_problem(401, "unauthenticated");
    let admins = [0, 1, 2].map(|i| own_token(&cluster, i));
    for i in 0..3 {
        for admin in &admins {
            cluster.ask(i, with(admin, Request::get("/v1/cluster"))).await.expect(200);
        }
    }
    let wanted = json!({"name": "carts", "rights": ["read", "write"], "buckets": ["carts"]});
    let made = make(&cluster, 0, &admins[1], wanted.clone()).await.expect(201).json();
    let secret = made["secret"].as_str().expect("the secret").to_owned();
    let id = made["id"].as_str().expect("the id").to_owned();
    assert!(secret.starts_with(&format!("starling_{id}_")), "{id}");
    make(&cluster, 1, &admins[0], wanted.clone()).await.expect(201);
    make(&cluster, 2, &admins[0], wanted).await.expect_problem(409, "token-conflict");
    let listed = cluster.ask(2, with(&admins[0], Request::get("/v1/tokens"))).await.expect(200);
    assert!(listed.text().contains("\"carts\"") && !listed.text().contains(&secret));

    let mut clients = [0, 1, 2].map(|i| Client::new(cluster.http(i)));
    for client in &mut clients {
        let put = with(&secret, Request::put("/v1/kv/carts/k", "v"));
        client.send(&put).await.expect("an answer").expect(204);
        let elsewhere = with(&secret, Request::get("/v1/kv/orders/k"));
        client.send(&elsewhere).await.expect("an answer").expect_problem(403, "forbidden");
        let tokens = with(&secret, Request::get("/v1/tokens"));
        client.send(&tokens).await.expect("an answer").expect_problem(403, "forbidden");
    }
    let revoke = with(&admins[2], Request::delete(format!("/v1/tokens/{id}")));
    cluster.ask(1, revoke.clone()).await.expect(204);
    for client in &mut clients {
        let get = with(&secret, Request::get("/v1/kv/carts/k"));
        client.send(&get).await.expect("an answer").expect_problem(401, "unauthenticated");
    }
    cluster.ask(0, revoke).await.expect_problem(404, "no-such-token");
    for node in &cluster.nodes {
        let log = node.log();
        assert!(!log.contains(&secret) && !admins.iter().any(|admin| log.contains(admin)));
    }
    let log = cluster.nodes[0].log();
    assert!(log.contains("POST /v1/tokens") && log.contains("admin-token of node-2"), "{log}");
}

#[tokio::test]
async fn a_token_is_renewed_under_its_name_and_has_a_metric_until_it_is_revoked() {
    let cluster = Cluster::start(1).await;
    let node = format!("http://{}", cluster.http(0));
    let admin = own_token(&cluster, 0);
    let name = "the \"shop\"";
    let mut ids = Vec::new();
    for expires in ["5d", "90d"] {
        let wanted =
            json!({"name": name, "rights": ["read"], "buckets": ["*"], "expires": expires});
        let made = make(&cluster, 0, &admin, wanted).await.expect(201).json();
        ids.push(made["id"].as_str().expect("the id").to_owned());
    }
    let file = cluster.nodes[0].data_dir().join("admin-token");
    let file = file.to_str().expect("UTF-8");
    let revoke = async |token: &str| {
        run(&["token", "revoke", token, "--node", &node, "--token-file", file]).await
    };
    let refused = revoke(name).await;
    let listed = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && ids.iter().all(|id| listed.contains(id)), "{listed}");
    assert!(revoke(&ids[0]).await.status.success());
    let metrics = cluster.ask(0, Request::get("/metrics")).await.expect(200).text();
    let series = format!(
        r#"starling_token_expiry_timestamp_seconds{{name="the \"shop\"",id="{}"}}"#,
        ids[1]
    );
    assert!(metrics.contains(&series) && !metrics.contains(&ids[0]), "{metrics}");
    assert!(revoke(name).await.status.success(), "one token is left with this name");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_for_other_buckets_does_not_learn_what_an_exact_bucket_holds() {
    let cluster = guarded().await;
    let admin = own_token(&cluster, 0);
    let exact = Request::put("/v1/buckets/bank", r#"{"exact": true}"#);
    cluster
        .ask(0, with(&admin, exact.header("Content-Type", "application/json")))
        .await
        .expect(200);
    cluster.ask(0, with(&admin, Request::put("/v1/kv/bank/k", "v"))).await.expect(204);
    for (bucket, keys) in [("bank", json!(1)), ("shop", Value::Null)] {
        let asked = json!({"name": bucket, "rights": ["read"], "buckets": [bucket]});
        let made = make(&cluster, 0, &admin, asked).await.expect(201).json();
        let token = made["secret"].as_str().expect("a token");
        let shown = cluster.ask(0, with(token, Request::get("/v1/buckets/bank"))).await.expect(200);
        assert_eq!(shown.json()["group"]["keys"], keys, "{bucket}");
    }
}
