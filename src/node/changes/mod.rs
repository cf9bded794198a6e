//! Serves readers that follow a bucket or wait for a key (correctness, section 13).
//!
//! ```text
//! reader   one per request: optionally sends all existing keys, then pages of changes as they happen
//!   ▼
//! hub      one per watched bucket: lets readers share rounds, and long-polls each node for new changes
//!   ▼
//! round    asks all nodes which keys have changed, and reads those keys
//! ```
//!
//! Each node keeps a *change list* of its changed keys (`replica/feed/`), and a *stamp* is a position in one such list.
//! The logic that merges the lists is in `protocol/changes/`. In an exact bucket, a round asks the Raft group instead
//! of all nodes (`log`).

mod copy;
mod hub;
mod key;
pub(crate) mod lists;
mod log;
mod planted;
mod reader;
mod round;
mod witnesses;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use self::hub::Hub;
use self::key::KeyWait;
use self::reader::FeedReader;
use crate::coordinator::Coordinator;
use crate::exact::Exact;
use crate::layout::{CurrentLayout, Layout};
use crate::operation::{Follow, FollowError, Follower, KeyWatch, Patience};
use crate::parts::CoreParts;
use crate::peers::Peers;
use crate::runtime::Runtime;
use starling_api::replication::DigestsPage;
use starling_protocol::changes::FeedOrigin;
use starling_types::{Bucket, KeyPath, RequestId};

pub(crate) struct Changes {
    runtime: Arc<Runtime>,
    layout: Arc<CurrentLayout>,
    peers: Arc<Peers>,
    coordinator: Arc<Coordinator>,
    exact: Arc<Exact>,
    hubs: Mutex<BTreeMap<Bucket, Arc<Hub>>>,
    holders: Mutex<lists::KnownHolders>,
}

impl Changes {
    pub(crate) fn new(
        parts: &CoreParts,
        coordinator: &Arc<Coordinator>,
        exact: &Arc<Exact>,
    ) -> Self {
        let CoreParts { runtime, layout, peers, .. } = parts.clone();
        Self {
            runtime,
            layout,
            peers,
            coordinator: Arc::clone(coordinator),
            exact: Arc::clone(exact),
            hubs: Mutex::default(),
            holders: Mutex::default(),
        }
    }

    /// Begins to follow a bucket.
    pub(crate) fn follow(
        self: &Arc<Self>,
        follow: Follow,
    ) -> Result<Box<dyn Follower>, FollowError> {
        origin_of(&*self.layout.serving()?, &follow.bucket)?;
        Ok(Box::new(FeedReader::new(self, follow)?))
    }

    /// Returns one page of changed keys and their digests, for another site's pull.
    pub(crate) async fn page_for_site(
        self: &Arc<Self>,
        follow: Follow,
        patience: &Patience,
    ) -> Result<DigestsPage, FollowError> {
        FeedReader::new(self, follow)?.page_for_site(patience).await
    }

    /// Begins to wait for a key.
    pub(crate) fn watch_key(
        self: &Arc<Self>,
        path: KeyPath,
    ) -> Result<Box<dyn KeyWatch>, FollowError> {
        self.layout.serving()?;
        Ok(Box::new(KeyWait::new(self, path)))
    }

    /// The hub of a bucket. It ends some time after the last reader has dropped it.
    fn hub(self: &Arc<Self>, bucket: &Bucket) -> Arc<Hub> {
        let mut hubs = self.hubs.lock();
        Arc::clone(hubs.entry(bucket.clone()).or_insert_with(|| Hub::start(self, bucket.clone())))
    }

    fn new_request_id(&self) -> RequestId {
        RequestId::from_random(self.runtime.random.u128())
    }
}

fn origin_of(layout: &Layout, bucket: &Bucket) -> Result<FeedOrigin, FollowError> {
    layout.state.features.feed(bucket).ok_or_else(|| FollowError::Off(bucket.clone()))?;
    Ok(FeedOrigin::of(&layout.state, bucket))
}
