//! Clients that write and read continuously while nodes fail. They detect errors from live nodes, and reads that miss
//! an acknowledged write.
//!
//! Each client writes 1, 2, 3, ... to its own key, so that a lost write is visible. A write with an unknown outcome may
//! still arrive from a paused node. It then becomes a sibling of later values, or replaces them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::http::{Answer, Client, Request};
use crate::process::eventually;

/// The response timeout. It ends requests that were sent to a paused node.
const PATIENCE: Duration = Duration::from_secs(12);

/// After a round, a client pauses this many times as long as the round took, unless the test waits for progress.
/// Transitions and repairs have a low priority, so they hardly advance while clients keep all processors busy.
const PAUSE_FACTOR: u32 = 6;
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// The write progress of one client.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    /// The path of the client's key.
    pub target: String,
    /// The last value that was acknowledged.
    pub acknowledged: u64,
    /// The last value that was sent.
    pub sent: u64,
    /// The values whose writes have an unknown outcome.
    given_up: Vec<u64>,
}

impl Written {
    /// Whether it is correct for a read to return `newest` as the key's highest value.
    fn may_show(&self, newest: u64) -> bool {
        (self.acknowledged..=self.sent).contains(&newest) || self.given_up.contains(&newest)
    }
}

/// Running clients.
#[derive(Debug)]
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Written>>,
}

#[derive(Debug)]
struct Shared {
    nodes: Vec<SocketAddr>,
    /// One bit for each node that is not to be asked.
    avoided: AtomicU64,
    /// One bit for each node that may fail.
    may_fail: AtomicU64,
    /// How often the time for failures has ended. A node may have been restarted in it.
    recoveries: AtomicU64,
    stop: AtomicBool,
    is_hurried: AtomicBool,
    done: AtomicU64,
    /// Failures that are not allowed.
    wrong: Mutex<Vec<String>>,
}

impl Load {
    /// Starts clients that ask all nodes in turn.
    pub(crate) fn start(cluster: &Cluster, clients: usize) -> Self {
        let shared = Arc::new(Shared {
            nodes: cluster.http_all(),
            avoided: AtomicU64::new(0),
            may_fail: AtomicU64::new(0),
            recoveries: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            is_hurried: AtomicBool::new(false),
            done: AtomicU64::new(0),
            wrong: Mutex::default(),
        });
        let client = |number| tokio::spawn(Worker::new(&shared, number).run());
        Self { clients: (0..clients).map(client).collect(), shared }
    }

    /// From now on node i may fail.
    pub(crate) fn tolerate(&self, i: usize) {
        self.shared.may_fail.fetch_or(1 << i, Ordering::SeqCst);
    }

    /// Stops sending requests to node i, and tolerates failures of its in-flight requests.
    pub(crate) fn avoid(&self, i: usize) {
        self.tolerate(i);
        self.shared.avoided.fetch_or(1 << i, Ordering::SeqCst);
    }

    /// From now on all nodes are asked, and none may fail.
    pub(crate) fn avoid_none(&self) {
        self.shared.recoveries.fetch_add(1, Ordering::SeqCst);
        self.shared.may_fail.store(0, Ordering::SeqCst);
        self.shared.avoided.store(0, Ordering::SeqCst);
    }

    /// Waits for `operations` more successes, at full speed. So a fault that follows at once meets requests in flight.
    pub(crate) async fn progress(&self, operations: u64) {
        let goal = self.shared.done.load(Ordering::SeqCst) + operations;
        let what = format!("{operations} more operations");
        self.shared.is_hurried.store(true, Ordering::SeqCst);
        eventually(&what, Duration::from_secs(90), || async {
            self.check();
            self.shared.done.load(Ordering::SeqCst) >= goal
        })
        .await;
        self.shared.is_hurried.store(false, Ordering::SeqCst);
    }

    fn check(&self) {
        let wrong = self.shared.wrong.lock().expect("no panic while it is held");
        assert!(wrong.is_empty(), "{} things went wrong:\n{}", wrong.len(), wrong.join("\n"));
    }

    /// Stops the clients, and checks that nothing went wrong.
    pub(crate) async fn stop(mut self) -> Vec<Written> {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut written = Vec::new();
        for client in self.clients.drain(..) {
            written.push(client.await.expect("a client does not panic"));
        }
        self.check();
        written
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.clients.iter().for_each(JoinHandle::abort);
    }
}

struct Worker {
    shared: Arc<Shared>,
    clients: Vec<Client>,
    /// The value of `Shared::recoveries` when the connections were last dropped.
    recoveries: u64,
    /// The round-robin index of the nodes.
    turn: usize,
    written: Written,
}

impl Worker {
    fn new(shared: &Arc<Shared>, number: usize) -> Self {
        let client = |address: &SocketAddr| Client::new(*address).patience(PATIENCE);
        let target = format!("/v1/kv/load/client-{number}");
        Self {
            shared: Arc::clone(shared),
            clients: shared.nodes.iter().map(client).collect(),
            recoveries: 0,
            turn: number,
            written: Written { target, acknowledged: 0, sent: 0, given_up: Vec::new() },
        }
    }

    async fn run(mut self) -> Written {
        while !self.shared.stop.load(Ordering::SeqCst) {
            let begun = Instant::now();
            self.write().await;
            self.write().await;
            self.read().await;
            if !self.shared.is_hurried.load(Ordering::SeqCst) {
                let pause = begun.elapsed() * PAUSE_FACTOR;
                tokio::time::sleep(pause.clamp(SHORTEST_PAUSE, LONGEST_PAUSE)).await;
            }
        }
        self.written
    }

    async fn write(&mut self) {
        self.written.sent += 1;
        let request = Request::put(&self.written.target, self.written.sent.to_string());
        if self.ask(&request, &[204]).await.is_some() {
            self.written.acknowledged = self.written.sent;
        } else {
            self.written.given_up.push(self.written.sent);
        }
    }

    async fn read(&mut self) {
        let request = Request::get(&self.written.target);
        let Some(answer) = self.ask(&request, &[200, 300, 404]).await else { return };
        let newest = newest(&answer);
        let written = &self.written;
        if !written.may_show(newest) {
            self.wrong(format!("a read gives {newest} after {written:?} was acknowledged"));
        }
    }

    /// Sends a request to the next node. Returns `None` on failure, and records the failure unless it is tolerated.
    async fn ask(&mut self, request: &Request, allowed: &[u16]) -> Option<Answer> {
        let node = self.next_node();
        let was_tolerated = is_set(&self.shared.may_fail, node);
        let recoveries = self.shared.recoveries.load(Ordering::SeqCst);
        if std::mem::replace(&mut self.recoveries, recoveries) != recoveries {
            self.clients.iter_mut().for_each(Client::disconnect);
        }
        let answer = self.clients[node].send(request).await;
        match answer {
            Ok(answer) if allowed.contains(&answer.status) => {
                self.shared.done.fetch_add(1, Ordering::SeqCst);
                Some(answer)
            }
            _ if was_tolerated || is_set(&self.shared.may_fail, node) => {
                // Pause to avoid a busy loop, because connections to a dead node fail instantly.
                tokio::time::sleep(Duration::from_millis(5)).await;
                None
            }
            Ok(answer) => {
                self.wrong(format!("node {node}: {request:?}: {answer:?}: {}", answer.text()));
                None
            }
            Err(error) => {
                self.wrong(format!("node {node}: {request:?}: {error}"));
                None
            }
        }
    }

    fn next_node(&mut self) -> usize {
        loop {
            self.turn = (self.turn + 1) % self.clients.len();
            if !is_set(&self.shared.avoided, self.turn) {
                return self.turn;
            }
        }
    }

    fn wrong(&self, what: String) {
        self.shared.wrong.lock().expect("no panic while it is held").push(what);
    }
}

fn is_set(bits: &AtomicU64, i: usize) -> bool {
    bits.load(Ordering::SeqCst) & 1 << i != 0
}

/// The greatest value in a response, or 0 if it has none.
pub(crate) fn newest(answer: &Answer) -> u64 {
    let number = |value: &Vec<u8>| String::from_utf8_lossy(value).parse::<u64>().expect("a number");
    answer.values().iter().map(number).max().unwrap_or(0)
}

/// Checks through every node that each acknowledged write exists. Retries while the consistency level is unavailable,
/// but fails at once on a wrong value.
pub(crate) async fn assert_nothing_lost(cluster: &Cluster, written: &[Written], level: &str) {
    for client in written {
        for i in 0..cluster.nodes.len() {
            let request = Request::get(format!("{}?consistency={level}", client.target));
            let newest = newest(&reached(cluster, i, &request).await);
            assert!(client.may_show(newest), "node {i} at {level}: {newest}, {client:?}");
        }
    }
}

/// Retries a request until its consistency level is available.
pub(crate) async fn reached(cluster: &Cluster, i: usize, request: &Request) -> Answer {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let answer = cluster.ask(i, request.clone()).await;
        // Retry only a 503, which may mean that the coordinator still considers a restarted peer down. Any other
        // failure is real.
        if answer.status != 503 || Instant::now() > deadline {
            return answer;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
