//! The configurations of docs/proxies.md, with the real programs. `scripts/test.sh proxies` fetches them, and runs these tests.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::changes::{Events, switch};
use crate::cluster::Cluster;
use crate::http::{Client, Connection, Request, ask};
use crate::ports::Port;
use crate::process::{eventually, run};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/proxies.md");
const WITHIN: Duration = Duration::from_secs(90);
const CLIENTS: u64 = 6;

/// A request that takes this long has waited for the proxy's timeout.
const DELAYED: Duration = Duration::from_secs(9);

/// A running proxy. It is killed when dropped.
struct Proxy {
    child: Child,
    port: Port,
}

impl Proxy {
    /// Starts `nginx` or `haproxy` as a single process, with the configuration from docs/proxies.md and this test's
    /// ports.
    async fn start(program: &str, cluster: &Cluster) -> Self {
        Self::before(program, [0, 1, 2].map(|i| cluster.http(i)), cluster.folder()).await
    }

    async fn before(program: &str, nodes: [SocketAddr; 3], folder: &Path) -> Self {
        let port = Port::any();
        let page = fs::read_to_string(PAGE).expect("readable");
        let block =
            page.split(&format!("```{program}\n")).nth(1).and_then(|rest| rest.split("```").next());
        let mut text =
            block.expect("the page has it").replace("127.0.0.1:8080", &port.address().to_string());
        for (i, documented) in
            ["127.0.0.1:7070", "127.0.0.1:7080", "127.0.0.1:7090"].into_iter().enumerate()
        {
            text = text.replace(documented, &nodes[i].to_string());
        }
        let file = folder.join("proxy.conf");
        let mut command = Command::new(program);
        if program == "nginx" {
            let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
                .map(|it| format!("{it}_temp_path {it};"));
            let paths = paths.concat();
            text = format!(
                "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths}\n{text} }}"
            );
            command.args(["-e", "stderr", "-p"]).arg(folder).arg("-c");
        } else {
            command.args(["-db", "-f"]);
        }
        fs::write(&file, text).expect("written");
        let proxy =
            Self { child: command.arg(&file).spawn().expect("the proxy is in the PATH"), port };
        eventually("the proxy serves", WITHIN, || async {
            ask(proxy.port.address(), &Request::get("/readyz"))
                .await
                .is_ok_and(|it| it.status == 200)
        })
        .await;
        proxy
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        self.child.wait().expect("an own child");
    }
}

/// Clients that write, read and send batches through a proxy. Each panics at its first failed request.
struct Clients {
    counts: Arc<Counts>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct Counts {
    stop: AtomicBool,
    done: AtomicU64,
    delayed: AtomicU64,
}

impl Clients {
    fn start(proxy: &Proxy) -> Self {
        let counts = Arc::new(Counts::default());
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            tasks.spawn(send_requests(proxy.port.address(), number, Arc::clone(&counts)));
        }
        Self { counts, tasks }
    }

    /// Waits until this many more requests have succeeded.
    async fn progress(&self, requests: u64) {
        let goal = self.counts.done.load(Ordering::SeqCst) + requests;
        eventually("requests succeed", WITHIN, || async {
            self.counts.done.load(Ordering::SeqCst) >= goal
        })
        .await;
    }

    /// Returns how many requests were delayed.
    async fn stop(self) -> u64 {
        self.counts.stop.store(true, Ordering::SeqCst);
        self.tasks.join_all().await;
        let done = &self.counts.done;
        let delayed = self.counts.delayed.load(Ordering::SeqCst);
        println!("{done:?} requests, none failed, {delayed} delayed");
        delayed
    }
}

async fn send_requests(proxy: SocketAddr, number: u64, counts: Arc<Counts>) {
    let mut client = Client::new(proxy).patience(WITHIN);
    for round in (0..).take_while(|_| !counts.stop.load(Ordering::SeqCst)) {
        let key = format!("{number}-{round}");
        let operations = json!({"operations": [{"method": "DELETE", "bucket": "b", "key": key}]});
        let batch = Request::new("POST", "/v1/batch").header("Content-Type", "application/json");
        for (request, status, body) in [
            (Request::put(format!("/v1/kv/b/{key}"), "value"), 204, ""),
            (Request::get(format!("/v1/kv/b/{key}")), 200, "value"),
            (batch.body(operations.to_string()), 200, r#""failed":0"#),
        ] {
            let begun = Instant::now();
            let response = client.send(&request).await.expect("a response").expect(status);
            assert!(response.text().contains(body), "{request:?}: {}", response.text());
            counts.done.fetch_add(1, Ordering::SeqCst);
            counts.delayed.fetch_add((begun.elapsed() >= DELAYED).into(), Ordering::SeqCst);
        }
    }
}

/// Checks that an event stream and a long poll survive the proxy's usual timeout, and that the proxy does not buffer
/// events.
async fn wait_for_changes(cluster: &Cluster, proxy: &Proxy) {
    switch(cluster, "followed", true).await;
    let mut events = Events::open(proxy.port.address(), Request::get("/v1/changes/followed")).await;
    events.page().await;
    let wait = Request::get("/v1/kv/followed/k?wait=11s");
    ask(proxy.port.address(), &wait).await.expect("a response").expect_problem(404, "not-found");
    cluster.ask(0, Request::put("/v1/kv/followed/k", "v")).await.expect(204);
    events.until("k").await;
}

/// Checks that the proxy passes `Host` on. Otherwise a website could read the nodes by DNS rebinding.
async fn assert_foreign_host_is_refused(proxy: &Proxy) {
    let mut connection = Connection::open(proxy.port.address()).await.expect("it connects");
    let request = b"GET /v1/buckets HTTP/1.1\r\nHost: another-site.example\r\n\r\n";
    connection.send(request).await.expect("it is sent");
    connection.answer("GET").await.expect("a response").expect_problem(403, "foreign-host");
}

async fn restart_all_then_hang_one(program: &str) {
    let mut cluster = Cluster::with(3, "shutdown_delay = \"3s\"\n").await;
    let proxy = Proxy::start(program, &cluster).await;
    assert_foreign_host_is_refused(&proxy).await;
    wait_for_changes(&cluster, &proxy).await;
    let clients = Clients::start(&proxy);
    for i in 0..3 {
        clients.progress(100).await;
        assert!(cluster.sigterm(i).await.success());
        cluster.launch(i);
        let other = format!("http://{}", cluster.http((i + 1) % 3));
        let waited = run(&["cluster", "wait", &cluster.nodes[i].id, "--node", &other]).await;
        assert!(waited.status.success(), "{waited:?}");
    }
    clients.stop().await;

    // Restart the proxy, so that it forgets which nodes it has marked as failed.
    drop(proxy);
    let proxy = Proxy::start(program, &cluster).await;
    cluster.pause(2);
    for i in 0..2 {
        cluster.wait_state(i, 2, "down").await;
    }
    let clients = Clients::start(&proxy);
    clients.progress(1_000).await;
    let delayed = clients.stop().await;
    assert!(delayed <= 2 * CLIENTS, "{delayed} requests waited for the node that hangs");

    // A node's own 503 reaches the client, and the proxy does not mark the node as failed.
    cluster.kill9(2);
    let mut client = Client::new(proxy.port.address()).patience(WITHIN);
    for _ in 0..3 {
        let refused = client.send(&Request::get("/v1/kv/b/k?consistency=all")).await;
        refused.expect("a response").expect_problem(503, "unavailable");
    }
    client.send(&Request::put("/v1/kv/b/k", "v")).await.expect("a response").expect(204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs nginx"]
async fn behind_nginx_no_request_fails_while_nodes_restart_or_hang() {
    restart_all_then_hang_one("nginx").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs haproxy"]
async fn behind_haproxy_no_request_fails_while_nodes_restart_or_hang() {
    restart_all_then_hang_one("haproxy").await;
}

/// Simulates a ready node that dies before responding to each key request. Counts those requests.
async fn lose_responses(listener: TcpListener, received: Arc<AtomicU64>) {
    while let Ok((mut connection, _)) = listener.accept().await {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n")
            && let Ok(byte) = connection.read_u8().await
        {
            head.push(byte);
        }
        if String::from_utf8_lossy(&head).contains(" /v1/kv") {
            received.fetch_add(1, Ordering::SeqCst);
        } else {
            // The health check may have disconnected already.
            let ready = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            let _ = connection.write_all(ready).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs nginx and haproxy"]
async fn a_proxy_repeats_a_put_but_no_edit() {
    for program in ["nginx", "haproxy"] {
        let received = Arc::default();
        let mut tasks = JoinSet::new();
        let mut nodes = Vec::new();
        for _ in 0..3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            nodes.push(listener.local_addr().expect("bound"));
            tasks.spawn(lose_responses(listener, Arc::clone(&received)));
        }
        let folder = tempfile::tempdir().expect("a folder");
        let proxy = Proxy::before(program, [0, 1, 2].map(|i| nodes[i]), folder.path()).await;
        for (method, target) in
            [("POST", "/v1/kv/b/k"), ("POST", "/v1/kv64/b/aw?w=1"), ("PUT", "/v1/kv/b/k")]
        {
            let response = ask(proxy.port.address(), &Request::new(method, target)).await;
            assert_eq!(response.expect("a response").status, 502, "{program}: {method} {target}");
            let tries = received.swap(0, Ordering::SeqCst);
            assert_eq!(
                tries.min(2),
                if method == "PUT" { 2 } else { 1 },
                "{program}: {method} {target}"
            );
        }
    }
}
