//! A node beside running nodes of a release that is too old.

use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::cluster::Cluster;
use crate::http::Request;

/// The response of release 0.5.0 to a connection from this release.
const REFUSAL: &str = "HTTP/1.1 426 Upgrade Required\r\nUpgrade: starling-peer/1\r\nStarling-Versions: 11-15\r\n\
                       Content-Length: 0\r\n\r\n";

async fn run_old_peer(address: SocketAddr) -> JoinHandle<()> {
    let listener = TcpListener::bind(address).await.expect("the port is free");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let mut lines = BufReader::new(stream).lines();
            while lines
                .next_line()
                .await
                .is_ok_and(|line| line.is_some_and(|line| !line.is_empty()))
            {}
            drop(lines.get_mut().write_all(REFUSAL.as_bytes()).await);
        }
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_beside_old_nodes_deletes_nothing_and_names_the_cause() {
    let mut cluster = Cluster::start(2).await;
    cluster.ask(0, Request::put("/v1/kv/b/k?consistency=all", "v")).await.expect(204);
    cluster.kill9_all();
    let old_peer = run_old_peer(cluster.nodes[1].peer.address()).await;
    cluster.launch_with(0, &["--rebuild", "--accept-loss"]);
    assert_eq!(cluster.ended(0).await.code(), Some(1));
    let log = cluster.nodes[0].log();
    assert!(log.contains("below feature level 5") && log.contains("nothing was deleted"), "{log}");

    old_peer.abort();
    assert!(old_peer.await.is_err_and(|error| error.is_cancelled()));
    (0..2).for_each(|node| cluster.launch(node));
    cluster.wait_ready().await;
    assert_eq!(cluster.ask(0, Request::get("/v1/kv/b/k")).await.expect(200).text(), "v");
}
