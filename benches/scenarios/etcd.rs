//! Puts the load of `benches/table.sh` on etcd over its own protocol, gRPC, with one connection to each node.
//!
//! Arguments: the mix (`put`, `get`, `half`, or `load` for each key once), the number of simultaneous requests, the
//! seconds, and the nodes' ports on 127.0.0.1. The two messages are encoded by hand, and responses are not decoded, so
//! that the generator takes as little processor time from etcd as `wrk` takes from Starling.

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::{BufMut as _, Bytes};
use futures_util::future::try_join_all;
use h2::client::SendRequest;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::net::TcpStream;
use tokio::time::Instant;

const KEYS: u32 = 10_000;
const VALUE_BYTES: usize = 1_024;

/// Values are cut from this many random bytes, as in `bench-peers.lua`.
const POOL_BYTES: usize = 16 << 20;

/// The windows of HTTP/2 are so large that no request waits for them.
const WINDOW_BYTES: u32 = 16 << 20;

struct Load {
    mix: String,
    until: Instant,
    pool: Vec<u8>,
    /// How many keys `load` has begun to write.
    loaded: Cell<u32>,
}

pub fn main() -> anyhow::Result<()> {
    let words: Vec<String> = std::env::args().skip(1).filter(|it| !it.starts_with("--")).collect();
    let [mix, requests, seconds, ports @ ..] = &words[..] else {
        bail!("give the mix, the number of simultaneous requests, the seconds and the ports");
    };
    ensure!(!ports.is_empty(), "give the ports of etcd");
    let mut pool = vec![0; POOL_BYTES];
    StdRng::seed_from_u64(1).fill(&mut pool[..]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let nodes = try_join_all(ports.iter().map(|port| connect(port))).await?;
        let begun = Instant::now();
        let until = begun + Duration::from_secs(seconds.parse()?);
        let load = Load { mix: mix.clone(), until, pool, loaded: Cell::new(0) };
        let clients =
            (0..requests.parse()?).map(|i: usize| load.run(nodes[i % nodes.len()].clone(), i));
        let mut took = try_join_all(clients).await?.concat();
        took.sort_unstable();
        let p99 = took.get(took.len() * 99 / 100).context("no request was sent")?;
        // These two lines are as in the report of `wrk`.
        println!("99% {:.3}ms", p99.as_secs_f64() * 1e3);
        println!("Requests/sec: {:.1}", took.len() as f64 / begun.elapsed().as_secs_f64());
        Ok(())
    })
}

async fn connect(port: &str) -> anyhow::Result<SendRequest<Bytes>> {
    let socket = TcpStream::connect(("127.0.0.1", port.parse()?)).await?;
    socket.set_nodelay(true)?;
    let mut builder = h2::client::Builder::new();
    builder.initial_connection_window_size(WINDOW_BYTES).initial_window_size(WINDOW_BYTES);
    let (node, connection) = builder.handshake(socket).await?;
    tokio::spawn(connection);
    Ok(node)
}

impl Load {
    /// Sends one request after the other. Returns how long each took.
    async fn run(
        &self,
        mut node: SendRequest<Bytes>,
        number: usize,
    ) -> anyhow::Result<Vec<Duration>> {
        let (mut rng, mut took) = (StdRng::seed_from_u64(number as u64), Vec::new());
        while Instant::now() < self.until && self.loaded.get() < KEYS {
            let (key, is_put) = match self.mix.as_str() {
                "load" => (self.loaded.replace(self.loaded.get() + 1), true),
                "half" => (rng.random_range(0..KEYS), rng.random()),
                mix => (rng.random_range(0..KEYS), mix == "put"),
            };
            let at = rng.random_range(0..POOL_BYTES - VALUE_BYTES);
            let begun = Instant::now();
            node = node.ready().await?;
            call(&mut node, key, is_put.then(|| &self.pool[at..at + VALUE_BYTES])).await?;
            took.push(begun.elapsed());
        }
        Ok(took)
    }
}

/// Writes a value, or reads the key linearizably.
async fn call(node: &mut SendRequest<Bytes>, key: u32, value: Option<&[u8]>) -> anyhow::Result<()> {
    let uri = match value {
        Some(_) => "http://127.0.0.1/etcdserverpb.KV/Put",
        None => "http://127.0.0.1/etcdserverpb.KV/Range",
    };
    let request = http::Request::post(uri)
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let (response, mut stream) = node.send_request(request.body(())?, false)?;
    stream.send_data(message(key, value), true)?;
    let (mut body, mut bytes) = (response.await?.into_body(), 0);
    while let Some(data) = body.data().await {
        let length = data?.len();
        body.flow_control().release_capacity(length)?;
        bytes += length;
    }
    let trailers = body.trailers().await?.unwrap_or_default();
    ensure!(
        trailers.get("grpc-status").is_some_and(|it| it == "0"),
        "a request failed: {trailers:?}"
    );
    ensure!(value.is_some() || bytes > VALUE_BYTES, "a read found no value");
    Ok(())
}

/// A `PutRequest` or a `RangeRequest` in a gRPC frame. In both, the key is field 1. The value is field 2.
fn message(key: u32, value: Option<&[u8]>) -> Bytes {
    let key = format!("k{:05}", key + 1);
    let mut fields = [&[0x0a, key.len() as u8], key.as_bytes()].concat();
    if let Some(value) = value {
        fields.extend([0x12, 0x80 | (value.len() % 128) as u8, (value.len() / 128) as u8]);
        fields.extend_from_slice(value);
    }
    let mut frame = vec![0];
    frame.put_u32(fields.len() as u32);
    frame.extend_from_slice(&fields);
    frame.into()
}
