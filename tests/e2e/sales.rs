//! Many buyers of limited stock in an exact bucket, while the nodes are killed and paused in turn.
//!
//! With `--nocapture` the test prints how long writes took.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request};

const BUYERS: usize = 10;
const STOCK: usize = 140;
/// The number of sales allowed during each of the six faults. Buyers then wait for the next fault, so that the stock
/// does not run out early.
const SALES_OF_A_FAULT: usize = 20;
/// How long a buyer waits for one node.
const PATIENCE: Duration = Duration::from_secs(2);
const NO_NODE: usize = usize::MAX;

/// The state that the buyers and the test share.
struct Shop {
    nodes: Vec<SocketAddr>,
    /// The node that is killed or paused. Buyers send it no new requests.
    failed: AtomicUsize,
    sold: watch::Sender<usize>,
    /// Buyers wait once this many items are sold.
    allowed: watch::Sender<usize>,
}

struct Buyer {
    shop: Arc<Shop>,
    clients: Vec<Client>,
    name: usize,
    orders: Vec<String>,
    /// The latencies of the writes that were not sent to the failed node.
    times: Vec<Duration>,
}

impl Buyer {
    fn new(shop: &Arc<Shop>, name: usize) -> Self {
        let clients = shop.nodes.iter().map(|node| Client::new(*node).patience(PATIENCE)).collect();
        Self { shop: Arc::clone(shop), clients, name, orders: Vec::new(), times: Vec::new() }
    }

    async fn buy_until_sold_out(mut self) -> Self {
        for attempt in 0.. {
            let mut allowed = self.shop.allowed.subscribe();
            let is_open = |allowed: &usize| *self.shop.sold.borrow() < *allowed;
            allowed.wait_for(is_open).await.expect("the shop is there");
            let stock = self.send(&Request::get("/v1/kv/shop/left")).await.0.expect(200);
            let left: usize = stock.text().parse().expect("a number");
            if left == 0 {
                break;
            }
            let order = format!("orders/{}-{attempt}", self.name);
            let begun = Instant::now();
            let (response, met_failed_node) = self.send(&sale(&stock, left, &order)).await;
            self.times.extend((!met_failed_node).then(|| begun.elapsed()));
            if response.status != 412 {
                response.expect(200);
                self.orders.push(order);
                self.shop.sold.send_modify(|sold| *sold += 1);
            }
        }
        self
    }

    /// Tries the nodes in turn until one gives a definite response. Also returns whether any attempt went to the failed
    /// node.
    async fn send(&mut self, request: &Request) -> (Answer, bool) {
        let is_failed = |node| node == self.shop.failed.load(Ordering::Relaxed);
        let mut met_failed_node = false;
        let mut node = self.name;
        loop {
            node = (node + 1) % self.clients.len();
            if is_failed(node) {
                continue;
            }
            let response = self.clients[node].send(request).await;
            met_failed_node |= is_failed(node);
            match response {
                Ok(response) if ![429, 503, 504].contains(&response.status) => {
                    return (response, met_failed_node);
                }
                _ => self.clients[node].disconnect(),
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// Builds an atomic batch that decrements the stock and writes an order, provided that the stock is unchanged since it
/// was read.
fn sale(stock: &Answer, left: usize, order: &str) -> Request {
    let batch = json!({"atomic": true, "operations": [
        {"method": "PUT", "bucket": "shop", "key": "left", "json": left - 1, "if_match": stock.header("ETag")},
        {"method": "PUT", "bucket": "shop", "key": order, "json": left, "if_none_match": "*"},
    ]});
    with_json(Request::new("POST", "/v1/batch"), &batch).header("Idempotency-Key", order)
}

fn with_json(request: Request, body: &serde_json::Value) -> Request {
    request.header("Content-Type", "application/json").body(body.to_string())
}

impl Shop {
    async fn wait_for_sales(&self, count: usize) {
        let mut sold = self.sold.subscribe();
        let reached = timeout(Duration::from_secs(90), sold.wait_for(|sold| *sold >= count)).await;
        reached.expect("sales go on").expect("the shop is there");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_item_is_sold_once_with_its_order_while_nodes_are_killed_and_paused() {
    let mut cluster = Cluster::start(3).await;
    let exact = with_json(Request::new("PUT", "/v1/buckets/shop"), &json!({"exact": true}));
    cluster.ask(0, exact).await.expect(200);
    cluster
        .ask(0, Request::put("/v1/kv/shop/left?timeout=30s", STOCK.to_string()))
        .await
        .expect(204);
    let shop = Arc::new(Shop {
        nodes: cluster.http_all(),
        failed: AtomicUsize::new(NO_NODE),
        sold: watch::Sender::new(0),
        allowed: watch::Sender::new(SALES_OF_A_FAULT),
    });
    let buyers: JoinSet<Buyer> =
        (0..BUYERS).map(|name| Buyer::new(&shop, name).buy_until_sold_out()).collect();
    for fault in 0..6 {
        let node = fault % 3;
        let is_kill = fault < 3;
        shop.allowed.send_replace((fault + 1) * SALES_OF_A_FAULT);
        shop.wait_for_sales(fault * SALES_OF_A_FAULT + 5).await;
        shop.failed.store(node, Ordering::Relaxed);
        if is_kill {
            cluster.kill9(node)
        } else {
            cluster.pause(node)
        }
        shop.wait_for_sales((fault + 1) * SALES_OF_A_FAULT).await;
        if is_kill {
            cluster.launch(node)
        } else {
            cluster.resume(node)
        }
        cluster.wait_ready().await;
    }
    shop.failed.store(NO_NODE, Ordering::Relaxed);
    shop.allowed.send_replace(usize::MAX);
    let buyers = timeout(Duration::from_secs(90), buyers.join_all()).await.expect("all is sold");

    let told: BTreeSet<&str> =
        buyers.iter().flat_map(|it| &it.orders).map(String::as_str).collect();
    assert_eq!(told.len(), STOCK, "the number of acknowledged sales");
    let list = Request::get("/v1/keys/shop?prefix=orders/&limit=1000&timeout=30s");
    let list = cluster.ask(1, list).await.expect(200).json();
    let keys = list["keys"].as_array().expect("a list");
    assert_eq!(keys.iter().filter_map(|it| it["key"].as_str()).collect::<BTreeSet<_>>(), told);
    let left = cluster.ask(2, Request::get("/v1/kv/shop/left?timeout=30s")).await.expect(200);
    assert_eq!(left.text(), "0");

    let mut times: Vec<Duration> = buyers.iter().flat_map(|it| it.times.clone()).collect();
    times.sort();
    let [median, p99, longest] = [50, 99, 100].map(|part| times[(times.len() - 1) * part / 100]);
    println!("{} writes: median {median:.0?}, p99 {p99:.0?}, longest {longest:.0?}", times.len());
}
