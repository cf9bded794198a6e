//! The load of `benches/table.sh`. All stores get it from this generator, so that their latencies are measured alike.
//!
//! Arguments: the store (`etcd`, or a bucket of Starling), the mix, the number of keys, the number of simultaneous
//! requests, the seconds, the requests a second (0 for as many as possible), and the nodes' ports on 127.0.0.1.
//! Prints the requests a second, and the 99th percentile of the latency in ms.

mod etcd;
mod http;
pub(super) mod relay;

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use h2::client::SendRequest;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until};

use self::http::BucketConnection;

const VALUE_BYTES: usize = 1_024;

/// Values are cut from this many random bytes, so that they don't compress.
const POOL_BYTES: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mix {
    /// Writes each key once, and ends.
    Fill,
    Put,
    /// Writes with an `Idempotency-Key`, as the client libraries do.
    PutOnce,
    Get,
    Half,
}

struct Load {
    mix: Mix,
    keys: u32,
    /// Requests a second; 0 for a closed loop.
    rate: u32,
    begun: Instant,
    until: Instant,
    pool: Vec<u8>,
    /// How many requests have begun.
    count: Cell<u32>,
}

enum Client {
    Starling(BucketConnection),
    Etcd(SendRequest<Bytes>),
}

fn arguments() -> Vec<String> {
    std::env::args().skip(1).filter(|it| !it.starts_with("--")).collect()
}

pub(super) fn main() -> anyhow::Result<()> {
    let words = arguments();
    let [store, mix, keys, requests, seconds, rate, ports @ ..] = &words[..] else {
        bail!(
            "give the store, the mix, the keys, the requests, the seconds, the rate and the ports"
        );
    };
    ensure!(!ports.is_empty(), "give the ports of the nodes");
    let mix = match mix.as_str() {
        "fill" => Mix::Fill,
        "put" => Mix::Put,
        "put-once" => Mix::PutOnce,
        "get" => Mix::Get,
        "half" => Mix::Half,
        other => bail!("there is no mix {other}; choose fill, put, put-once, get or half"),
    };
    let mut pool = vec![0; POOL_BYTES];
    StdRng::seed_from_u64(1).fill(&mut pool[..]);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let clients = connect(store, requests.parse()?, ports).await?;
        let begun = Instant::now();
        let load = Load {
            mix,
            keys: keys.parse()?,
            rate: rate.parse()?,
            begun,
            until: begun + Duration::from_secs(seconds.parse()?),
            pool,
            count: Cell::new(0),
        };
        let mut took = try_join_all(clients.into_iter().map(|it| load.run(it))).await?.concat();
        let rate = took.len() as f64 / begun.elapsed().as_secs_f64();
        took.sort_unstable();
        let p99 = took.get(took.len() * 99 / 100).context("no request was sent")?;
        println!("{rate:.0} {:.3}", p99.as_secs_f64() * 1e3);
        Ok(())
    })
}

/// Connects clients to the nodes by turns. Those of etcd share one connection to each node, as its own clients do.
async fn connect(store: &str, count: usize, ports: &[String]) -> anyhow::Result<Vec<Client>> {
    let mut clients = Vec::with_capacity(count);
    for (number, port) in ports.iter().cycle().take(count).enumerate() {
        if let Some(Client::Etcd(shared)) = clients.get(number % ports.len()) {
            clients.push(Client::Etcd(shared.clone()));
            continue;
        }
        let socket = TcpStream::connect(("127.0.0.1", port.parse()?)).await?;
        socket.set_nodelay(true)?;
        clients.push(match store {
            "etcd" => Client::Etcd(etcd::connect(socket).await?),
            bucket => Client::Starling(BucketConnection::new(socket, bucket)),
        });
    }
    Ok(clients)
}

impl Load {
    /// Sends one request after the other. Returns how long each took; at a fixed rate, from the time that it was due.
    async fn run(&self, mut client: Client) -> anyhow::Result<Vec<Duration>> {
        // Each run needs other `Idempotency-Key`s.
        let mut random: StdRng = rand::make_rng();
        let mut took = Vec::new();
        loop {
            let number = self.count.replace(self.count.get() + 1);
            let due = match self.rate {
                0 => Instant::now(),
                rate => self.begun + Duration::from_secs(number.into()) / rate,
            };
            if due >= self.until || (self.mix == Mix::Fill && number >= self.keys) {
                return Ok(took);
            }
            if due > Instant::now() {
                sleep_until(due).await;
            }
            let key =
                if self.mix == Mix::Fill { number } else { random.random_range(0..self.keys) };
            let key = format!("k{key:06}");
            let is_put = if self.mix == Mix::Half { random.random() } else { self.mix != Mix::Get };
            let at = random.random_range(0..POOL_BYTES - VALUE_BYTES);
            let value = is_put.then(|| &self.pool[at..at + VALUE_BYTES]);
            let idempotency_key = (self.mix == Mix::PutOnce).then(|| random.random());
            match &mut client {
                Client::Starling(node) => node.call(&key, value, idempotency_key).await?,
                Client::Etcd(node) => etcd::call(node, &key, value).await?,
            }
            took.push(due.elapsed());
        }
    }
}
