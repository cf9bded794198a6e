//! Beyond loopback, commands send a token unencrypted only if `http://` is written out.
//!
//! The nodes have no TLS, so a command fails if it uses https. `0.0.0.0` stands for an address beyond loopback: it is
//! not a loopback address, but a connection to it stays on this machine.

use crate::cluster::Cluster;
use crate::shell::NodeShell;

const ADVICE: &str = "http://HOST:PORT";

fn beyond_loopback(cluster: &Cluster, i: usize) -> String {
    format!("0.0.0.0:{}", cluster.http(i).port())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_without_a_scheme_gets_no_token_in_plain() {
    let shell = NodeShell::start().await;
    let node = beyond_loopback(&shell.cluster, 0);
    for command in
        ["put b k v", "bench write --keys 1 --count 1", "verify --duration 1s", "backup create t"]
    {
        let refused = shell.fails(&format!("starling {command} --node {node}")).await;
        assert!(refused.contains(ADVICE), "{command}: {refused}");
    }
    let in_variable = "STARLING_TOKEN=$(cat $STARLING_TOKEN_FILE) env -u STARLING_TOKEN_FILE";
    shell.fails(&format!("{in_variable} starling put b k v --node {node}")).await;
    let record = format!(
        "starling backup follow t --node {node} >log 2>&1 &
         timeout 60 bash -c 'until grep {ADVICE} log; do sleep 0.1; done' || cat log; kill $! || true"
    );
    assert!(shell.ok(&record).await.contains(ADVICE));
    shell.ok(&format!("starling put b k v --node http://{node}")).await;
    shell.ok(&format!("env -u STARLING_TOKEN_FILE starling put b k v --node {node}")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_token_of_another_site_does_not_travel_in_plain() {
    let shell = NodeShell::start().await;
    let other = Cluster::start(1).await;
    let here = beyond_loopback(&shell.cluster, 0);
    let there = beyond_loopback(&other, 0);
    let token = other.nodes[0].data_dir().join("admin-token");
    let add = format!("starling site add other --site-token-file {}", token.display());
    for line in [
        format!("{add} --url {there}"),
        format!("env -u STARLING_TOKEN_FILE {add} --url http://{there} --node {here}"),
        format!("starling verify --duration 1s --site {there}"),
    ] {
        let refused = shell.fails(&line).await;
        assert!(refused.contains(ADVICE), "{line}: {refused}");
    }
    shell.ok(&format!("{add} --url http://{there}")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_advertised_address_gets_no_token_in_plain() {
    let mut cluster = Cluster::planned(2, "");
    let advertised = beyond_loopback(&cluster, 1);
    cluster.launch(0);
    cluster.launch_with(1, &["--advertise-http", &advertised]);
    cluster.wait_ready().await;
    let shell = NodeShell::of(cluster);
    let known =
        format!("until starling cluster status --json | grep {advertised}; do sleep 0.1; done");
    shell.ok(&known).await;
    let local = shell.ok("starling top --once 2>&1").await;
    assert!(local.contains(ADVICE), "{local}");
    let waited = shell.fails("starling cluster wait").await;
    assert!(waited.contains(ADVICE), "{waited}");
    let written_out = shell.ok("starling top --once --node http://$STARLING_NODE 2>&1").await;
    assert!(!written_out.contains(ADVICE), "{written_out}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn errors_say_how_to_pass_a_token_and_never_show_it() {
    let shell = NodeShell::start().await;
    let missing = shell.fails("env -u STARLING_TOKEN_FILE starling token list").await;
    assert!(missing.contains("--token-file") && missing.contains("admin-token"), "{missing}");
    let misplaced =
        shell.fails("starling token list --token-file $(cat $STARLING_TOKEN_FILE)").await;
    assert!(misplaced.contains("not the token") && !misplaced.contains("starling_"), "{misplaced}");
}
