//! The requests and faults that plots are made of.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Played, broken, ensure};
use crate::disk::Ending;
use crate::evidence::Violation;
use crate::exact::clients::{path, terms};
use crate::exact::{SETTLES_WITHIN, Stage};
use crate::world::address;
use starling_node::operation::{
    Get, GetAnswer, Mutation, OperationError, Seen, Service, Write, WriteAnswer,
};
use starling_node::view::VerdictView;
use starling_protocol::causality::{Content, Shown, Value};
use starling_types::{Bucket, Level, Lifespan};

/// The prefix of each value. The observer of ordinary buckets expects values to begin with a number.
const NUMBER: &str = "v0 ";

pub(super) async fn wait_s(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Waits for a condition. Polls every millisecond, because the condition may hold only briefly.
pub(super) async fn until(what: &str, is_so: impl Fn() -> bool) -> Played {
    let end = Instant::now() + SETTLES_WITHIN;
    while !is_so() {
        ensure(Instant::now() < end, format!("timed out waiting until {what}"))?;
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

fn not_served() -> OperationError {
    OperationError::NotReady("the node does not serve".into())
}

/// The value that a read returned. `None` if the key has no value or has siblings.
pub(super) fn text_of(got: &GetAnswer) -> Option<String> {
    let Shown::One(version) = &got.shown else { return None };
    Some(String::from_utf8_lossy(&version.value()?.body).strip_prefix(NUMBER)?.to_owned())
}

impl Stage {
    /// The same world with an ordinary bucket.
    pub(crate) fn ordinary(&self) -> Self {
        Self { bucket: Bucket::new("ordinary").expect("valid"), ..self.clone() }
    }

    /// A write at quorum. An empty value stands for a delete.
    pub(crate) fn write_of(&self, key: &str, value: &str) -> Write {
        let content = match value {
            "" => Content::Tombstone,
            _ => Content::Value(Value {
                body: format!("{NUMBER}{value}").into(),
                ..Value::default()
            }),
        };
        let path = path(&self.bucket, key);
        let seen = Seen::OwnRead;
        let mutation = Mutation { path, content, seen, conditions: Vec::new() };
        Write { lifespan: Lifespan::Endless, ..Write::new(mutation, terms(None)) }
    }

    pub(crate) async fn send(
        &self,
        node: usize,
        mut write: Write,
    ) -> Result<WriteAnswer, OperationError> {
        write.terms = terms(write.terms.level);
        self.through(node, async |node, _| node.write(write).await).await.ok_or_else(not_served)?
    }

    /// Retries a write until it succeeds.
    pub(crate) async fn put(
        &self,
        node: usize,
        key: &str,
        value: &str,
    ) -> Result<WriteAnswer, Violation> {
        let end = Instant::now() + SETTLES_WITHIN;
        loop {
            match self.send(node, self.write_of(key, value)).await {
                Ok(wrote) => return Ok(wrote),
                Err(error) => {
                    ensure(Instant::now() < end, format!("{key} can't be written: {error}"))?
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    pub(crate) async fn get(
        &self,
        node: usize,
        key: &str,
        level: Level,
    ) -> Result<GetAnswer, OperationError> {
        let path = path(&self.bucket, key);
        let get = Get { path, version: None, with_bodies: true, terms: terms(Some(level)) };
        self.through(node, async move |node, _| node.get(get).await).await.ok_or_else(not_served)?
    }

    /// Fails unless a read at quorum shows this value alone; `None` stands for no value.
    pub(crate) async fn expect(&self, node: usize, key: &str, value: Option<&str>) -> Played {
        let got = self.get(node, key, Level::Quorum).await;
        let got = got.map_err(|error| broken(format!("{key} can't be read: {error}")))?;
        let is_right =
            text_of(&got).as_deref() == value && !matches!(got.shown, Shown::Siblings(_));
        ensure(is_right, format!("{key} has {:?}, not {value:?}", got.shown))
    }

    /// Waits until the verdict in a node's cluster status has this code.
    pub(crate) async fn verdict(&self, node: usize, code: &str) -> Result<VerdictView, Violation> {
        let end = Instant::now() + SETTLES_WITHIN;
        loop {
            let view = self.through(node, async |node, _| node.overview().await.ok()).await;
            match view.flatten().and_then(|view| view.verdict) {
                Some(verdict) if verdict.code == code => return Ok(verdict),
                other => {
                    ensure(Instant::now() < end, format!("the status is not {code}: {other:?}"))?
                }
            }
            wait_s(1).await;
        }
    }

    pub(crate) fn kill(&self, node: usize) {
        self.world.machines[node].end(Ending::ProcessDied, &self.world.common);
    }

    /// Cuts all links between two sets of nodes.
    pub(crate) fn split(&self, some: &[usize], others: &[usize]) {
        for (one, other) in
            some.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)))
        {
            self.world.common.network.cut(&address(one), &address(other));
            self.world.common.network.cut(&address(other), &address(one));
        }
    }

    pub(crate) fn heal(&self) {
        self.world.common.network.heal_all();
    }

    /// All nodes except these.
    pub(crate) fn others(&self, nodes: &[usize]) -> Vec<usize> {
        (0..self.world.machines.len()).filter(|node| !nodes.contains(node)).collect()
    }

    /// The holders of the bucket, the leader first.
    pub(crate) async fn voters(&self) -> Result<Vec<usize>, Violation> {
        let leader = self.leader().await?;
        let mut voters = self.holders();
        voters.sort_by_key(|node| *node != leader);
        Ok(voters)
    }
}
