//! Thousands of connections from a child process, the "crowd", which has its own limit of open files.

use std::io::{BufRead, BufReader, ErrorKind, Lines, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::cluster::Cluster;
use crate::http::{Client, Request};
use crate::process::eventually;

const MAX_CONNECTIONS: usize = 2_000;
const CROWD: usize = 5_000;
/// If this variable is set, the test binary acts as the crowd, and connects to that address.
const ADDRESS: &str = "CROWD_ADDRESS";
/// The prefix of the counts that the crowd prints.
const COUNTS: &str = "connected/turned away: ";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_thousand_connections_are_served_or_turned_away() {
    let settings = format!("max_connections = {MAX_CONNECTIONS}\nheader_timeout = \"120s\"\n");
    let cluster = Cluster::with(1, &settings).await;
    let mut early = Client::new(cluster.http(0));
    let put = |value: &'static str| Request::put("/v1/kv/crowd/k", value);
    early.send(&put("before")).await.expect("an answer").expect(204);
    let address = cluster.http(0);
    let crowd = tokio::task::spawn_blocking(move || Crowd::gather(address));
    let crowd = crowd.await.expect("the crowd gathers");
    assert!(crowd.connected > MAX_CONNECTIONS + 100, "this machine's limit of files is too low");
    // One connection is the early client's; the test's own earlier requests may still hold others.
    let left = crowd.connected - crowd.turned_away;
    assert!((MAX_CONNECTIONS - 20..MAX_CONNECTIONS).contains(&left), "{left} are left");
    // A client that is already connected is still served. A new client gets an error that explains the rejection.
    early.send(&put("meanwhile")).await.expect("an answer").expect(204);
    let late = cluster.ask(0, Request::get("/v1/kv/crowd/k")).await;
    late.expect_problem(503, "too-many-connections");
    let refused = early.send(&Request::get("/metrics")).await.expect("an answer").text();
    assert!(refused.contains("starling_connections_refused_total"), "{refused}");
    crowd.disperse();
    eventually("there is a place again", Duration::from_secs(60), || async {
        let answer = crate::http::ask(address, &Request::get("/v1/kv/crowd/k")).await;
        answer.is_ok_and(|answer| answer.status == 200)
    })
    .await;
    cluster.ask(0, put("after")).await.expect(204);
    let read = cluster.ask(0, Request::get("/v1/kv/crowd/k")).await;
    assert_eq!(read.expect(200).text(), "after");
}

/// The child process: this test binary, with `CROWD_ADDRESS` set.
struct Crowd {
    child: Child,
    /// Keeps the child's stdout pipe open, so that its later output does not fail.
    _lines: Lines<BufReader<ChildStdout>>,
    connected: usize,
    turned_away: usize,
}

impl Crowd {
    fn gather(address: SocketAddr) -> Self {
        let mut child = Command::new(std::env::current_exe().expect("this binary"))
            .args(["--exact", "connections::be_a_crowd", "--ignored", "--nocapture"])
            .env(ADDRESS, address.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let mut lines = BufReader::new(child.stdout.take().expect("piped")).lines();
        let counts = lines.by_ref().map_while(Result::ok).find_map(|line| {
            let (_, counts) = line.split_once(COUNTS)?;
            let (connected, turned_away) = counts.split_once('/')?;
            Some((connected.parse().ok()?, turned_away.parse().ok()?))
        });
        let (connected, turned_away) = counts.expect("the crowd counts itself");
        Self { child, _lines: lines, connected, turned_away }
    }

    fn disperse(mut self) {
        drop(self.child.stdin.take());
        assert!(self.child.wait().expect("an own child").success(), "the crowd has failed");
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Not a real test, but the entry point of the child process.
#[test]
#[ignore = "run by `Crowd::gather`"]
fn be_a_crowd() {
    let address = std::env::var(ADDRESS).expect("the parent names the node");
    let address: SocketAddr = address.parse().expect("an address");
    let files = raise_file_limit();
    let size = CROWD.min(files.saturating_sub(50));
    let connections: Vec<TcpStream> = (0..size).map(|_| connect(address)).collect();
    let turned_away = connections.iter().filter(|connection| is_turned_away(connection)).count();
    println!("{COUNTS}{}/{turned_away}", connections.len());
    std::io::stdout().flush().expect("the parent listens");
    // Keep the connections open until the parent is done.
    let _ = std::io::stdin().read(&mut [0]);
}

/// Connects and sends a request at once, because the node may evict silent connections.
fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect_timeout(&address, Duration::from_secs(30));
    let mut stream = stream.expect("the node accepts everybody, if only to say no");
    // Beyond the limit the node may have hung up by now.
    let _ = stream.write_all(b"GET /v1/buckets HTTP/1.1\r\nHost: crowd\r\n\r\n");
    stream
}

/// An accepted connection gets a normal response. A rejected one gets an error, or a reset if the node closes it with
/// the request unread.
fn is_turned_away(mut connection: &TcpStream) -> bool {
    connection.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
    let mut said = [0; 512];
    match connection.read(&mut said) {
        Ok(0) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
        Ok(len) => {
            let said = String::from_utf8_lossy(&said[..len]);
            let is_served = said.starts_with("HTTP/1.1 200 ");
            assert!(is_served || said.starts_with("HTTP/1.1 503 "), "{said}");
            !is_served
        }
    }
}

fn raise_file_limit() -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    // If the limit can't be raised, use as many connections as it allows.
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    let limit = if raised { maximum } else { current };
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}
