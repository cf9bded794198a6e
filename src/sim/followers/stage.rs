//! The building blocks of plots: writes to chosen replicas, restarts, repairs, and checks of readers.

use std::cell::Cell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::reader::{BucketCopy, Manner, dots_of, quorum_terms, through};
use super::{catch_up, switch_on};
use crate::disk::{DiskFaults, Ending};
use crate::phases::last_state;
use crate::properties::p15_latest_states as p15;
use crate::world::World;
use starling_node::operation::{Mutation, RequestOptions, Seen, Service, Write};
use starling_node::{Clock, Node};
use starling_protocol::causality::{Content, Liveness, New, Record, Resolve, Value};
use starling_types::{Bucket, Level};

/// The result of a plot.
pub(crate) type Played = Result<(), String>;

/// The keys that plots use. There are several, because the order of the replicas differs from key to key.
pub(crate) const KEYS: Range<usize> = 0..12;

/// The nodes that hold all keys at first.
pub(crate) const ALL: &[usize] = &[0, 1, 2];

/// The time limit for a change to reach a waiting reader.
pub(crate) const PROMPTLY: Duration = Duration::from_secs(1);

/// The timeout of all other waits.
const AT_LAST: Duration = Duration::from_secs(60);

/// The kind of a write.
#[derive(Clone, Copy)]
pub(crate) enum Written {
    /// A value that replaces all versions on the node that mints it.
    Value,
    /// A value that replaces nothing.
    Sibling,
    /// A value that expires after ten seconds.
    Expiring,
    Deletion,
}

pub(crate) struct Stage {
    pub world: Arc<World>,
    bucket: Bucket,
    /// How many values were written.
    values: Cell<u64>,
}

pub(crate) async fn pause(ms: u64) {
    sleep(Duration::from_millis(ms)).await;
}

impl Stage {
    /// Starts the nodes, and switches `changes` on.
    pub(crate) async fn set(world: &Arc<World>) -> Result<Self, String> {
        let stage =
            Self { world: Arc::clone(world), bucket: world.path(0).bucket, values: Cell::new(0) };
        stage.power_on(ALL).await;
        stage.until("changes are on", async || switch_on(world, 0, &stage.bucket).await).await?;
        // Let the first round of anti-entropy finish.
        pause(3_000).await;
        Ok(stage)
    }

    pub(crate) async fn until(&self, what: &str, mut is_so: impl AsyncFnMut() -> bool) -> Played {
        let until = Instant::now() + AT_LAST;
        while !is_so().await {
            if Instant::now() >= until {
                return Err(format!("timed out after {AT_LAST:?} waiting until {what}"));
            }
            pause(100).await;
        }
        Ok(())
    }

    /// Starts machines, without waiting for their nodes.
    pub(crate) async fn power_on(&self, nodes: &[usize]) {
        for &number in nodes {
            let world = Arc::clone(&self.world);
            tokio::spawn(async move { world.power_on(number).await });
        }
        pause(3_000).await;
    }

    pub(crate) fn kill(&self, nodes: &[usize]) {
        for number in nodes {
            self.world.machines[*number].end(Ending::PowerCut, &self.world.common);
        }
    }

    pub(crate) fn disks(&self, nodes: &[usize], change: impl Fn(&mut DiskFaults)) {
        nodes.iter().for_each(|number| self.world.machines[*number].set_disk_faults(&change));
    }

    /// Creates a reader that will start by copying the whole bucket.
    pub(crate) fn copier(&self) -> BucketCopy {
        BucketCopy::new(&self.world, self.bucket.clone())
    }

    /// Creates a reader that starts with `since=now`, and lists the existing keys through `node`.
    pub(crate) async fn reader(&self, node: usize) -> Result<BucketCopy, String> {
        let mut copy = self.copier();
        self.until("a reader begins", async || copy.begin_now(node).await).await?;
        Ok(copy)
    }

    /// Sends a client's write of each key through a node. Returns whether all were acknowledged.
    pub(crate) async fn put(&self, keys: Range<usize>, node: usize, level: Level) -> bool {
        let put = |key| {
            let path = self.world.path(key);
            let content = self.new_value();
            let mutation = Mutation { path, content, seen: Seen::OwnRead, conditions: Vec::new() };
            let terms = RequestOptions { level: Some(level), ..quorum_terms() };
            let write = Write::new(mutation, terms);
            through(&self.world, node, |node| async move { node.write(write).await.ok() })
        };
        join_all(keys.map(put)).await.iter().all(Option::is_some)
    }

    /// Returns a unique value, because equal siblings would be shown as one.
    fn new_value(&self) -> Content {
        let body = Bytes::from(format!("v{}", self.values.replace(self.values.get() + 1)));
        Content::Value(Value { body, ..Value::default() })
    }

    /// Writes keys directly to the first of `nodes`, and copies the records to the rest of `nodes`. Nothing else is
    /// replicated.
    pub(crate) async fn write(&self, keys: Range<usize>, what: Written, nodes: &[usize]) -> Played {
        let write =
            async |key| {
                let new = match what {
                    Written::Value | Written::Sibling => New::from(self.new_value()),
                    Written::Expiring => {
                        New { expires_ms: self.now_ms() + 10_000, ..self.new_value().into() }
                    }
                    Written::Deletion => New::from(Content::Tombstone),
                };
                let path = self.world.path(key);
                let replaces = !matches!(what, Written::Sibling);
                let minting =
                    |node: Arc<Node>| async move { node.write_alone(path, new, replaces).await };
                let record = through(&self.world, nodes[0], minting).await?;
                for node in &nodes[1..] {
                    let path = self.world.path(key);
                    let record = record.clone();
                    through(&self.world, *node, |node| async move {
                        node.merge_alone(path, record).await
                    })
                    .await?;
                }
                Some(())
            };
        let is_written = join_all(keys.map(write)).await.iter().all(Option::is_some);
        is_written.then_some(()).ok_or_else(|| "a write of the plot has failed".into())
    }

    fn now_ms(&self) -> u64 {
        self.world.machines[0].clock.wall_ms()
    }

    /// Runs repairs until the replicas are equal.
    pub(crate) async fn repair(&self) -> Played {
        for node in ALL {
            through(&self.world, *node, |node| async move {
                Service::begin_repair(&node, false).await.ok()
            })
            .await;
        }
        let are_equal = async || {
            last_state(&self.world)
                .iter()
                .all(|key| key.finals.windows(2).all(|two| two[0].1 == two[1].1))
        };
        self.until("the replicas are equal", are_equal).await
    }

    /// Waits until no replica has a record of these keys.
    pub(crate) async fn purged(&self, keys: Range<usize>) -> Played {
        let is_gone = async || {
            last_state(&self.world)[keys.clone()]
                .iter()
                .flat_map(|key| &key.finals)
                .all(|(_, record)| record.is_absent())
        };
        self.until("the deletions are purged", is_gone).await
    }

    /// Finds a key for which the reader's copy differs from the merge of all replicas.
    fn lacked(&self, copy: &BucketCopy) -> Option<usize> {
        let keys = last_state(&self.world);
        let now_ms = self.now_ms();
        KEYS.into_iter().find(|key| {
            let mut merged = Record::absent();
            keys[*key].finals.iter().for_each(|(_, record)| drop(merged.merge(record)));
            !copy.has(
                &self.world.path(*key).key,
                &dots_of(&merged.at(now_ms).shown(Resolve::Siblings)),
            )
        })
    }

    /// Runs a write while a reader long-polls `node` for changes. The reader must be up to date within [`PROMPTLY`].
    pub(crate) async fn hears(
        &self,
        copy: &mut BucketCopy,
        node: usize,
        writing: impl Future<Output = Played>,
    ) -> Played {
        let manner = Manner { wait: Duration::from_secs(20), ..Manner::default() };
        let reading = async { while copy.ask(node, manner).await.is_some() {} };
        let written = async {
            pause(300).await;
            writing.await?;
            sleep(PROMPTLY).await;
            Ok::<_, String>(())
        };
        tokio::select! {
            biased;
            written = written => written?,
            () = reading => return Err("a request for changes has failed".into()),
        }
        match self.lacked(copy) {
            Some(key) => Err(format!(
                "a waiting reader did not get the change of {} within {PROMPTLY:?}",
                self.world.key_name(key)
            )),
            None => p15::gone_back(&self.world, copy).map_or(Ok(()), Err),
        }
    }

    /// Lets a reader catch up, and checks it. The replicas have to be equal.
    pub(crate) async fn check(&self, copy: &mut BucketCopy, resets: usize) -> Played {
        let is_caught_up = catch_up(&self.world, copy, AT_LAST).await;
        match p15::check(&self.world, copy, is_caught_up) {
            Some(violation) => Err(violation.text),
            None if copy.resets != resets => {
                Err(format!("a reader got {} resets, not {resets}", copy.resets))
            }
            None => Ok(()),
        }
    }
}
