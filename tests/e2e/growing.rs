//! Rings that change under load: nodes join, leave, are replaced, and are killed while they do.

use std::fs;
use std::time::Duration;

use serde_json::json;

use crate::cluster::Cluster;
use crate::http::Request;
use crate::load::{Load, assert_nothing_lost};
use crate::process;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_grows_and_shrinks_under_load_and_loses_nothing() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster, 4);
    load.progress(300).await;
    let fourth = cluster.add_candidate();
    cluster.apply(0, json!({"join": [cluster.joiner(fourth)]})).await;
    cluster.wait_settled(0).await;
    cluster.wait_ready().await;
    load.progress(300).await;
    let fifth = cluster.add_candidate();
    let sixth = cluster.add_candidate();
    let both = json!({"join": [cluster.joiner(fifth), cluster.joiner(sixth)]});
    cluster.apply(fourth, both).await;
    cluster.wait_settled(fourth).await;
    cluster.wait_ready().await;
    load.progress(300).await;
    // Clients use only the founding nodes, so the added nodes can leave.
    for leaving in [sixth, fifth, fourth] {
        cluster.apply(0, json!({"leave": [cluster.nodes[leaving].id]})).await;
        cluster.wait_settled(0).await;
        cluster.sigterm(leaving).await;
        cluster.nodes.remove(leaving);
        load.progress(200).await;
    }
    let written = load.stop().await;
    assert_nothing_lost(&cluster, &written, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_join_goes_on_though_the_new_node_and_a_source_are_killed_in_it() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster, 4);
    load.progress(300).await;
    let fourth = cluster.add_candidate();
    cluster.apply(0, json!({"join": [cluster.joiner(fourth)]})).await;
    for victim in [fourth, 2, fourth] {
        tokio::time::sleep(Duration::from_millis(300)).await;
        load.tolerate(victim);
        cluster.kill9(victim);
        cluster.launch(victim);
        // Wait before the next kill. Otherwise a coordinator could see two replicas as down at once.
        cluster.wait_ready().await;
    }
    cluster.wait_settled(0).await;
    cluster.wait_ready().await;
    load.progress(200).await;
    let written = load.stop().await;
    assert_nothing_lost(&cluster, &written, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_killed_and_wiped_is_replaced_by_another() {
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster, 4);
    load.progress(300).await;
    load.avoid(2);
    cluster.kill9(2);
    fs::remove_dir_all(cluster.nodes[2].data_dir()).expect("it is deleted");
    let fourth = cluster.add_candidate();
    let change = json!({
        "join": [cluster.joiner(fourth)],
        "replace": {"node-3": "node-4"},
        "dead": ["node-3"],
    });
    cluster.apply(0, change).await;
    cluster.wait_settled(0).await;
    cluster.wait_node_ready(fourth).await;
    load.progress(200).await;
    let written = load.stop().await;
    // Node 3 has left the cluster.
    cluster.nodes.remove(2);
    assert_nothing_lost(&cluster, &written, "all").await;
}

/// Which process is killed in a transition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The node that joins.
    Joining,
    /// The node that leaves.
    Leaving,
    /// A node that stays, and sends its data to others.
    Source,
    /// The node through which the operator started the transition.
    Starter,
}

/// Replaces a node three times. Each time, the victim is killed and restarted in a different phase.
async fn nodes_are_replaced_though_one_is_killed(victim: Victim) {
    let starter = 0;
    let source = 1;
    let mut cluster = Cluster::start(3).await;
    let load = Load::start(&cluster, 4);
    load.progress(200).await;
    load.avoid(2);
    let mut leaving = 2;
    for phase in ["prepare", "switch", "finish"] {
        let joining = cluster.add_candidate();
        let [old, new] = [leaving, joining].map(|i| cluster.nodes[i].id.clone());
        let change = json!({"join": [cluster.joiner(joining)], "replace": {old: new}});
        let layout = cluster.layout_version(starter).await;
        cluster.apply(starter, change).await;
        let killed = match victim {
            Victim::Joining => joining,
            Victim::Leaving => leaving,
            Victim::Source => source,
            Victim::Starter => starter,
        };
        let witness = if victim == Victim::Source { starter } else { source };
        cluster.wait_phase(witness, layout, phase).await;
        if [source, starter].contains(&killed) {
            load.tolerate(killed);
        }
        cluster.kill9(killed);
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.launch(killed);
        // A node that has left does not get ready again.
        if killed != leaving {
            cluster.wait_node_ready(killed).await;
        }
        cluster.wait_settled(witness).await;
        cluster.wait_node_ready(joining).await;
        load.avoid_none();
        load.avoid(2);
        load.progress(100).await;
        cluster.sigterm(leaving).await;
        leaving = joining;
    }
    let written = load.stop().await;
    let members = [starter, source, leaving];
    let nodes = std::mem::take(&mut cluster.nodes).into_iter().enumerate();
    cluster.nodes = nodes.filter(|(i, _)| members.contains(i)).map(|(_, node)| node).collect();
    assert_nothing_lost(&cluster, &written, "all").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_replaced_though_the_joining_node_is_killed_in_each_phase() {
    nodes_are_replaced_though_one_is_killed(Victim::Joining).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_replaced_though_the_leaving_node_is_killed_in_each_phase() {
    nodes_are_replaced_though_one_is_killed(Victim::Leaving).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_replaced_though_a_source_is_killed_in_each_phase() {
    nodes_are_replaced_though_one_is_killed(Victim::Source).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_replaced_though_the_initiating_node_is_killed_in_each_phase() {
    nodes_are_replaced_though_one_is_killed(Victim::Starter).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_that_waits_for_a_change_fails_when_that_is_aborted() {
    let mut cluster = Cluster::start(4).await;
    cluster.kill9(3);
    cluster.wait_state(0, 3, "down").await;
    let node = format!("http://{}", cluster.http(0));
    let change = ["--weight", "node-1=0.5", "--node", &node];
    let planned = process::run(&[&["cluster", "plan"], &change[..]].concat()).await;
    let text = String::from_utf8_lossy(&planned.stdout).into_owned();
    assert!(planned.status.success() && text.contains("node-4 is down"), "{text}");
    let arguments = [&["cluster", "apply", "--yes", "--wait"], &change[..]].concat();
    let layout = cluster.layout_version(0).await;
    let abort = async {
        cluster.wait_phase(0, layout, "prepare").await;
        cluster.ask(0, Request::new("POST", "/v1/cluster/abort")).await.expect(202);
    };
    let (applied, ()) = tokio::join!(process::run(&arguments), abort);
    let text = String::from_utf8_lossy(&applied.stderr);
    assert!(applied.status.code() == Some(1) && text.contains("aborted"), "{text}");
    assert_eq!(cluster.layout_version(0).await, layout);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_that_wait_for_a_join_end_when_its_source_is_declared_dead() {
    let mut cluster = Cluster::start(4).await;
    cluster.kill9(3);
    cluster.wait_state(0, 3, "down").await;
    let fifth = cluster.add_candidate();
    cluster.wait_state(0, fifth, "up").await;
    let node = format!("http://{}", cluster.http(0));
    let apply = async |flag: &str, id: &str| {
        process::run(&["cluster", "apply", "--yes", "--wait", "--node", &node, flag, id]).await
    };
    let layout = cluster.layout_version(0).await;
    let give_up = async {
        cluster.wait_phase(0, layout, "switch").await;
        apply("--dead", "node-4").await
    };
    let (joined, given_up) = tokio::join!(apply("--join", "node-5"), give_up);
    for ended in [joined, given_up] {
        let text = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success() && text.contains("still assigned to node-4"), "{text}");
    }
    assert!(apply("--dead", "node-4").await.status.success());
    assert_eq!(cluster.layout_version(0).await, layout + 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_apply_succeeds_and_never_advises_emptying_a_member() {
    let mut cluster = Cluster::start(3).await;
    let node = format!("http://{}", cluster.http(0));
    let apply = async |flags: &str, code: i32, expected: &str| {
        let line = format!("cluster apply --yes --node {node} {flags}");
        let output = process::run(&line.split(' ').collect::<Vec<_>>()).await;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.code(), Some(code), "{flags}: {text}");
        assert!(text.contains(expected) && !text.contains("empty"), "{flags}: {text}");
    };
    apply("--leave node-9", 1, "no node node-9").await;
    cluster.kill9(2);
    // The others still count the node as up.
    apply("--replace node-3=node-3", 1, "usual settings").await;
    let fourth = cluster.add_candidate();
    cluster.wait_state(0, fourth, "up").await;
    apply("--replace node-3=node-4", 0, "planned").await;
    apply("--replace node-3=node-4", 0, "running already").await;
    apply("--weight node-1=2", 1, "a transition is running").await;
    let corrected = "--replace node-3=node-4 --dead node-3 --wait";
    apply(corrected, 0, "only --dead is new").await;
    for flags in [corrected, "--join node-4", "--leave node-3", "--replace node-2=node-2"] {
        apply(flags, 0, "nothing to do").await;
    }
    apply("--replace node-2=node-4", 1, "in the cluster already").await;
    assert_eq!(cluster.layout_version(0).await, 2);
    apply("--weight node-4=2", 0, "planned").await;
    apply("--weight node-4=2 --wait", 0, "already").await;
    assert_eq!(cluster.layout_version(0).await, 3);
}
