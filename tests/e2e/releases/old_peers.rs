//! A node beside running nodes of a release that is too old.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::Fixture;
use crate::cluster::Cluster;
use crate::http::Request;
use crate::process::eventually;
use crate::secured::Certificates;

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_with_tls_change_nothing_beside_an_old_node_without_it() {
    let mut cluster = Fixture::named("0.5.0").cluster().await;
    let old_peer = run_old_peer(cluster.nodes[2].peer.address()).await;
    let certificates = Certificates::new(cluster.folder().join("certs")).await;
    for i in 0..2 {
        let tls = certificates.cert(&["node", &cluster.nodes[i].id]).await;
        cluster.write_settings(i, &tls);
        cluster.launch(i);
    }
    for node in &cluster.nodes[..2] {
        eventually("it names the old node", Duration::from_secs(60), || async {
            node.log().contains("may still run on node-3")
        })
        .await;
        assert!(!node.log().contains("only this release and later ones"), "{}", node.log());
    }
    old_peer.abort();
}
