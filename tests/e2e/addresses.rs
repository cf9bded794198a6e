//! How nodes find one another: at new addresses, with equal settings, and when a disk is not mounted.

use std::fs;
use std::time::Duration;

use crate::cluster::Cluster;
use crate::http::{Request, ask};
use crate::ports::Port;
use crate::process::{command, eventually};

const WITHIN: Duration = Duration::from_secs(60);

/// Writes the settings of a node without `initial_nodes`.
fn write_without_list(cluster: &Cluster, i: usize, further: &str) {
    cluster.write_settings(i, "");
    let settings = cluster.nodes[i].settings();
    let text = fs::read_to_string(&settings).expect("settings");
    let (own, _) = text.split_once("initial_nodes").expect("the list comes last");
    fs::write(settings, format!("{own}{further}")).expect("settings are written");
}

async fn assert_all_take_a_write(cluster: &Cluster, key: &str) {
    for i in 0..cluster.nodes.len() {
        eventually("a write reaches all replicas", WITHIN, || async {
            let put = Request::put(format!("/v1/kv/b/{key}?consistency=all"), "v");
            cluster.ask(i, put).await.status == 204
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_come_back_at_new_addresses_one_or_all() {
    let mut cluster = Cluster::start(3).await;
    let mut left = Vec::new();
    for moving in [&[2][..], &[0, 1, 2]] {
        for i in moving {
            assert!(cluster.sigterm(*i).await.success());
            // Kept, so that no other test gets the old port.
            left.push(std::mem::replace(&mut cluster.nodes[*i].peer, Port::any()));
        }
        for i in moving {
            cluster.write_settings(*i, "");
            cluster.launch(*i);
        }
        cluster.wait_ready().await;
        assert_all_take_a_write(&cluster, &moving.len().to_string()).await;
        let view = cluster.ask(0, Request::get("/v1/cluster")).await.expect(200).json();
        assert_eq!(view["nodes"][2]["peer"], cluster.nodes[2].peer.address().to_string());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn four_nodes_with_equal_settings_form_a_cluster_and_a_fifth_one_joins() {
    let mut cluster = Cluster::planned(5, "");
    let peers: Vec<String> =
        cluster.nodes.iter().map(|node| node.peer.address().to_string()).collect();
    let shared = format!("join = {peers:?}\nexpected_nodes = 4\nauto_join = true\n");
    (0..5).for_each(|i| write_without_list(&cluster, i, &shared));
    (0..4).for_each(|i| cluster.launch(i));
    cluster.wait_ready().await;
    cluster.launch(4);
    cluster.wait_ready().await;
    cluster.wait_settled(0).await;
    assert_all_take_a_write(&cluster, "k").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_node_whose_disk_is_not_mounted_does_not_serve() {
    let mut cluster = Cluster::start(3).await;
    assert!(cluster.sigterm(0).await.success());
    cluster.wait_state(1, 0, "down").await;
    fs::rename(cluster.nodes[0].data_dir(), cluster.folder().join("not-mounted"))
        .expect("it is moved");
    write_without_list(&cluster, 0, "");
    cluster.launch(0);
    eventually("it names the command", WITHIN, || async {
        let answer = ask(cluster.http(0), &Request::get("/readyz")).await;
        answer
            .is_ok_and(|answer| answer.status == 503 && answer.text().contains("--rebuild --join"))
    })
    .await;
    cluster.ask(0, Request::put("/v1/kv/b/k", "v")).await.expect(503);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_reach_nodes_whose_advertised_loopback_addresses_lead_elsewhere() {
    let mut cluster = Cluster::planned(3, "");
    // As in the first container of Compose: one address leads to the wrong node, and the others to none.
    let unused = [Port::any(), Port::any()];
    let advertised = [unused[0].address(), cluster.http(0), unused[1].address()];
    for (i, address) in advertised.iter().enumerate() {
        cluster.write_settings(i, &format!("advertise_http = \"localhost:{}\"\n", address.port()));
        cluster.launch(i);
    }
    cluster.wait_ready().await;
    assert_all_take_a_write(&cluster, "k").await;
    let nodes = Vec::from_iter(cluster.http_all().iter().map(ToString::to_string)).join(",");
    let backup = format!("backup create {}", cluster.folder().join("backups").display());
    for line in ["cluster wait --timeout 60s", "cluster repair", "top", &backup] {
        let arguments = [line.split(' ').collect(), vec!["--node", &nodes]].concat();
        let output =
            tokio::process::Command::from(command(&arguments)).output().await.expect("it starts");
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !stderr.contains("localhost"), "{line}: {stderr}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_empty_disk_is_ready_at_once_but_caught_up_only_when_it_is_filled() {
    let mut cluster = Cluster::planned(3, "");
    let peers: Vec<String> =
        cluster.nodes.iter().map(|node| node.peer.address().to_string()).collect();
    let shared = format!("join = {peers:?}\nexpected_nodes = 3\nauto_join = true\n");
    let slow = format!(
        "{shared}streaming.max_bytes_per_second = \"16KiB\"\nstreaming.min_bytes_per_second = \"16KiB\"\n"
    );
    let caught_up = || Request::get("/readyz?caught_up=true");
    for i in 0..3 {
        write_without_list(&cluster, i, &slow);
        cluster.launch(i);
    }
    cluster.wait_ready().await;
    for i in 0..3 {
        eventually("a new cluster has caught up", WITHIN, || async {
            cluster.ask(i, caught_up()).await.status == 200
        })
        .await;
    }
    for key in 0..200 {
        let put =
            Request::put(format!("/v1/kv/b/{key}?consistency=all&timeout=30s"), "v".repeat(50_000));
        cluster.ask(0, put).await.expect(204);
    }
    assert!(cluster.sigterm(2).await.success());
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("it is removed");
    cluster.launch(2);
    cluster.wait_node_ready(2).await;
    for _ in 0..10 {
        cluster.ask(2, caught_up()).await.expect_problem(503, "not-ready");
        cluster.ask(0, caught_up()).await.expect(200);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    for i in 0..3 {
        assert!(cluster.sigterm(i).await.success());
        write_without_list(&cluster, i, &shared);
    }
    for i in 0..3 {
        cluster.launch(i);
    }
    cluster.wait_ready().await;
    eventually("the node is filled", WITHIN, || async {
        cluster.ask(2, caught_up()).await.status == 200
    })
    .await;
    cluster.kill9(0);
    for key in 0..200 {
        cluster
            .ask(2, Request::new("HEAD", format!("/v1/kv/b/{key}?timeout=30s")))
            .await
            .expect(200);
    }
}
