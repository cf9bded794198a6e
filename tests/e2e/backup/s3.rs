//! Backups in S3. The server is `rclone serve s3`, on loopback and with keys of the test's own.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use super::history::Follower;
use super::{Shell, Source, assert_each_flip_is_named, contents, files_below, fill};
use crate::cluster::Cluster;
use crate::ports::Port;
use crate::process::eventually;

const TARGET: &str = "s3://backups/shop";

/// Directs all S3 requests and any credential requests to this address.
fn using(shell: &Shell, address: SocketAddr) -> Shell {
    let url = format!("http://{address}");
    shell.clone().with("AWS_ENDPOINT_URL", &url).with("AWS_METADATA_ENDPOINT", &url)
}

fn with_keys(folder: &Path, port: &Port) -> Shell {
    using(&Shell::new(folder), port.address())
        .with("AWS_ACCESS_KEY_ID", "test-key")
        .with("AWS_SECRET_ACCESS_KEY", "test-secret")
}

/// Serves the bucket `backups` from a folder in `root`.
async fn serve(root: &Path, port: &Port) -> Child {
    fs::create_dir_all(root.join("backups")).expect("a bucket");
    let mut rclone = Command::new("rclone");
    rclone.args(["serve", "s3", "--config", "", "--auth-key", "test-key,test-secret"]);
    rclone.args(["--addr", &port.address().to_string()]).arg(root);
    let server =
        rclone.stderr(Stdio::null()).kill_on_drop(true).spawn().expect("rclone is installed");
    let listens = || async { TcpStream::connect(port.address()).await.is_ok() };
    eventually("rclone listens", Duration::from_secs(60), listens).await;
    server
}

/// Starts a proxy for `server` that stalls once clients have sent `bytes` bytes. Returns the proxy's address, and the
/// number of bytes that may still pass.
async fn stalling(server: SocketAddr, bytes: usize) -> (SocketAddr, watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("bound");
    let (left, watched) = watch::channel(bytes);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let server = TcpStream::connect(server).await.expect("the server listens");
            let (mut from_server, mut to_server) = server.into_split();
            let left = left.clone();
            tokio::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            tokio::spawn(async move {
                let mut piece = [0; 4_096];
                while let Ok(read @ 1..) = from_client.read(&mut piece).await {
                    left.send_modify(|left| *left = left.saturating_sub(read));
                    if *left.borrow() > 0 && to_server.write_all(&piece[..read]).await.is_err() {
                        return;
                    }
                }
            });
        }
    });
    (address, watched)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs rclone 1.65 or later"]
async fn a_backup_that_is_killed_half_way_continues_and_is_restored() {
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path().join("s3");
    let port = Port::any();
    let _server = serve(&root, &port).await;
    let shell = with_keys(folder.path(), &port);
    let source = Source::start().await;
    let at_source = shell.at(&source.cluster, 0);

    // The four nodes have about 1.5 MB together.
    let (relay, mut left) = stalling(port.address(), 900_000).await;
    let mut create = using(&at_source, relay).command(&format!("backup create {TARGET} --jobs 1"));
    let mut killed = create.spawn().expect("it starts");
    tokio::select! {
        stalled = left.wait_for(|left| *left == 0) => drop(stalled),
        ended = killed.wait() => panic!("it has ended before the kill: {ended:?}"),
    }
    killed.kill().await.expect("it is killed");
    assert_eq!(shell.json(&format!("backup list {TARGET}")).await, json!({"backups": []}));

    let acknowledged = source.client.progress().await;
    let made = at_source.json(&format!("backup create {TARGET}")).await;
    let [all, copied] =
        ["bytes", "copied_bytes"].map(|name| made[name].as_u64().expect("a number"));
    assert!(copied + 200_000 < all, "the files of the killed command are not used: {made}");
    for node in &source.cluster.nodes {
        assert_eq!(files_below(&node.data_dir().join("checkpoints")).len(), 0, "{}", node.id);
    }
    source.assert_restored(&shell, TARGET, acknowledged).await;
    assert_each_flip_is_named(&shell, TARGET, &root.join("backups/shop")).await;

    let stranger = shell.clone().with("AWS_SECRET_ACCESS_KEY", "wrong");
    assert!(stranger.ends(1, &format!("backup list {TARGET}")).await.1.contains("can't list"));
    shell
        .ends(
            0,
            &format!("backup delete {TARGET} {} --yes", made["name"].as_str().expect("a name")),
        )
        .await;
    assert_eq!(files_below(&root).len(), 0);
}

#[tokio::test]
async fn no_request_is_sent_without_credentials_or_with_a_wrong_address() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let shell = using(&Shell::default(), listener.local_addr().expect("bound"));
    for (target, why) in [
        (TARGET, "set AWS_ACCESS_KEY_ID"),
        ("s3://", "must be s3://BUCKET/PREFIX"),
        ("gs://backups", "must be a folder or s3://"),
        ("s3:/backups/shop", "must be a folder or s3://"),
        ("S3:backups", "must be a folder or s3://"),
    ] {
        let (_, told) = shell.ends(2, &format!("backup list {target}")).await;
        assert!(told.contains(why), "{told}");
    }
    listener.set_nonblocking(true).expect("a socket");
    assert!(listener.accept().is_err(), "it was asked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs rclone 1.65 or later"]
async fn a_history_outlasts_an_outage_of_the_server() {
    let cluster = Cluster::start(1).await;
    let root = cluster.folder().join("s3");
    let port = Port::any();
    let mut server = serve(&root, &port).await;
    let shell = with_keys(cluster.folder(), &port).at(&cluster, 0);
    shell.ends(0, "bucket set b --changes true").await;
    let follower = Follower::start(&shell, TARGET);
    follower.logs("b: moments from").await;
    server.kill().await.expect("it is killed");
    fill(&cluster, "b", 100, "quorum").await;
    follower.logs("S3 is busy or unreachable").await;
    let _server = serve(&root, &port).await;
    follower.stop().await;
    shell.ends(0, &format!("backup verify {TARGET} --max-age 1h")).await;
    shell.ends(0, &format!("backup restore {TARGET} --at latest --bucket b --as copy")).await;
    assert_eq!(contents(&shell, "copy").await, contents(&shell, "b").await);
}
