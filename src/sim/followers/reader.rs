//! A reader that keeps a copy of a bucket, as an application would.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::operators::in_process;
use crate::world::World;
use starling_node::operation::{
    Follow, Freshness, KeyChange, List, ListedKey, Patience, RequestOptions, Selection, Service,
    Since,
};
use starling_node::{Node, PlantedBug};
use starling_protocol::causality::{Context, Dot, Shown, Version};
use starling_types::{Bucket, Key, KeyPath, Level, Order, RequestId};

/// A key's visible versions, each with `true` for a value or `false` for a tombstone. Empty if the key has no value.
pub(crate) type ShownDots = Vec<(Dot, bool)>;

/// The state of a key, as a reader received it.
#[derive(Clone, Debug)]
pub(crate) struct ReceivedKey {
    pub key: Key,
    pub shown: ShownDots,
    pub context: Context,
    /// Whether any of the key's values expires.
    pub expires: bool,
}

/// A page, as a client receives it.
#[derive(Debug)]
struct ReceivedPage {
    keys: Vec<ReceivedKey>,
    next: String,
    reset: bool,
    caught_up: bool,
}

/// The progress that a reader persists after each page.
#[derive(Clone, Debug)]
pub(crate) struct Bookmark {
    since: Since,
    /// The number of the last page that had `reset`. Once the reader has caught up, it discards all keys that it last
    /// received before that page, and clears this field.
    reset_at: Option<u64>,
}

/// The parameters of a reader's request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Manner {
    pub limit: usize,
    pub wait: Duration,
    pub timeout: Duration,
    /// The number of pages per request. More than one simulates a stream.
    pub pages: usize,
}

impl Default for Manner {
    fn default() -> Self {
        Self { limit: 100, wait: Duration::ZERO, timeout: Duration::from_secs(5), pages: 1 }
    }
}

pub(crate) struct BucketCopy {
    world: Arc<World>,
    pub bucket: Bucket,
    pub bookmark: Bookmark,
    /// Each key's versions, and the number of the page that brought them. The versions are `None` if the reader can't
    /// know them (see `begin_now`).
    keys: BTreeMap<Key, (Option<ShownDots>, u64)>,
    pages: u64,
    pub resets: usize,
    /// Every key state that the reader received, in order.
    pub received: Vec<ReceivedKey>,
}

pub(crate) fn dots_of(shown: &Shown) -> ShownDots {
    versions_of(shown).iter().map(|version| (version.dot(), !version.is_tombstone())).collect()
}

fn versions_of(shown: &Shown) -> &[Version] {
    match shown {
        Shown::Nothing { .. } => &[],
        Shown::One(version) => std::slice::from_ref(version),
        Shown::Siblings(versions) => versions,
    }
}

/// The options of a quorum request that is not recorded in any client's history.
pub(crate) fn quorum_terms() -> RequestOptions {
    RequestOptions {
        level: Some(Level::Quorum),
        sloppy: Some(false),
        deadline: Instant::now() + Duration::from_secs(5),
        request_id: RequestId::from_random(u128::MAX),
        freshness: Freshness::default(),
    }
}

pub(crate) fn patience(wait: Duration) -> Patience {
    Patience { until: Instant::now() + wait, stop: CancellationToken::new() }
}

/// Runs a client's request in a node's process. Returns `None` if the node is not serving or dies, or if the request
/// fails.
pub(crate) async fn through<T: Send + 'static, F: Future<Output = Option<T>> + Send + 'static>(
    world: &World,
    number: usize,
    work: impl FnOnce(Arc<Node>) -> F,
) -> Option<T> {
    let running = world.machines[number].running()?;
    in_process(&running, work(running.serving()?)).await?
}

fn received_state(node: &Arc<Node>, bucket: &Bucket, change: &KeyChange) -> Option<ReceivedKey> {
    let (key, token, shown) = match change {
        KeyChange::Written(listed) => (&listed.key, &listed.context, &listed.shown),
        KeyChange::Deleted { key, context } => (key, context, &Shown::Nothing { deleted: true }),
    };
    let context =
        node.open_context(token, &KeyPath { bucket: bucket.clone(), key: key.clone() }).ok()?;
    let expires = versions_of(shown).iter().any(|version| version.expires_ms().is_some());
    Some(ReceivedKey { key: key.clone(), shown: dots_of(shown), context, expires })
}

impl BucketCopy {
    /// Creates a reader that starts by copying the whole bucket.
    pub(crate) fn new(world: &Arc<World>, bucket: Bucket) -> Self {
        let bookmark = Bookmark { since: Since::Beginning, reset_at: None };
        let world = Arc::clone(world);
        let keys = BTreeMap::new();
        Self { world, bucket, bookmark, keys, pages: 0, resets: 0, received: Vec::new() }
    }

    /// Starts over with `since=now`, and then lists the keys. On failure, returns false and leaves the reader
    /// unchanged.
    pub(crate) async fn begin_now(&mut self, node: usize) -> bool {
        let Some(mut pages) = self.fetch(node, Since::Now, Manner::default()).await else {
            return false;
        };
        let bucket = self.bucket.clone();
        let listed = through(&self.world, node, |node| async move {
            let prefix = Bytes::new();
            let start = Bytes::new();
            let order = Order::Ascending;
            let selection = Selection { bucket: bucket.clone(), prefix, start, end: None, order };
            let list = List {
                selection,
                limit: 1_000,
                with_values: false,
                is_count: false,
                cursor: None,
                terms: quorum_terms(),
            };
            let page = node.list(list).await.ok().filter(|page| page.next.is_none())?;
            let received = |listed: ListedKey| {
                received_state(&node, &bucket, &KeyChange::Written(Box::new(listed)))
            };
            page.keys.into_iter().map(received).collect::<Option<Vec<_>>>()
        });
        let Some(listed) = listed.await else { return false };
        // Treat expiring values as unknown. A replica with a fast clock may have put the expiry into the change feed
        // before the reader's starting position, so the reader would never see it.
        let known = |received: ReceivedKey| {
            (received.key, ((!received.expires).then_some(received.shown), self.pages))
        };
        self.keys = listed.into_iter().map(known).collect();
        self.bookmark =
            Bookmark { since: Since::Position(pages.swap_remove(0).next), reset_at: None };
        true
    }

    /// Sends one request. Returns `caught_up` of its last page; `None` if it has failed.
    pub(crate) async fn ask(&mut self, node: usize, manner: Manner) -> Option<bool> {
        let pages = self.fetch(node, self.bookmark.since.clone(), manner).await?;
        pages.into_iter().map(|page| self.take(node, page)).last()
    }

    /// Simulates a crash and a restart from `bookmark`. The copied keys are on disk, and survive.
    pub(crate) fn crash(&mut self, bookmark: Bookmark) {
        self.bookmark = bookmark;
        if self.world.common.bug == Some(PlantedBug::ResetKeptInMemory) {
            self.keys.values_mut().for_each(|(_, came)| *came = 0);
        }
    }

    /// Whether the copy has these versions of a key. Also true if the reader can't know the key's versions.
    pub(crate) fn has(&self, key: &Key, shown: &ShownDots) -> bool {
        match self.keys.get(key) {
            Some((held, _)) => held.as_ref().is_none_or(|held| held == shown),
            None => shown.is_empty(),
        }
    }

    /// Formats the copy's state of a key, for reports.
    pub(crate) fn describe(&self, key: &Key) -> String {
        format!("{:?}", self.keys.get(key).map(|(held, _)| held))
    }

    async fn fetch(&self, node: usize, since: Since, manner: Manner) -> Option<Vec<ReceivedPage>> {
        let bucket = self.bucket.clone();
        let Manner { limit, wait, timeout, pages } = manner;
        through(&self.world, node, |node| async move {
            let prefix = Bytes::new();
            let request_id = quorum_terms().request_id;
            let follow = Follow {
                bucket: bucket.clone(),
                prefix,
                since,
                limit,
                with_values: true,
                timeout,
                request_id,
            };
            let mut follower = node.follow(follow).ok()?;
            let mut received = Vec::new();
            while received.len() < pages
                && let Ok(page) = follower.next(&patience(wait)).await
            {
                let keys = page.changes.iter().map(|change| received_state(&node, &bucket, change));
                let keys = keys.collect::<Option<_>>()?;
                received.push(ReceivedPage {
                    keys,
                    next: page.next,
                    reset: page.reset,
                    caught_up: page.caught_up,
                });
            }
            (!received.is_empty()).then_some(received)
        })
        .await
    }

    fn take(
        &mut self,
        node: usize,
        ReceivedPage { keys, next, reset, caught_up }: ReceivedPage,
    ) -> bool {
        if reset || !keys.is_empty() {
            let shown: Vec<_> =
                keys.iter().map(|received| (&received.key, &received.shown)).collect();
            let text = format!(
                "{} <- node-{}: reset {reset}, caught up {caught_up}, {shown:?}",
                self.bucket,
                node + 1
            );
            self.world.common.trace.note("reader", &text);
        }
        self.pages += 1;
        if reset {
            self.bookmark.reset_at = Some(self.pages);
            self.resets += 1;
        }
        for received in keys {
            self.keys.insert(received.key.clone(), (Some(received.shown.clone()), self.pages));
            self.received.push(received);
        }
        if let Some(reset_at) = self.bookmark.reset_at.take_if(|_| caught_up) {
            self.keys.retain(|_, (_, came)| *came >= reset_at);
        }
        self.bookmark.since = Since::Position(next);
        caught_up
    }
}
