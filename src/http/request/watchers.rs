//! The limit on requests that wait for changes. They cost next to nothing while they wait, so they don't count as requests
//! in flight.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::message::error::{Code, Failure};
use crate::request::access::bucket_of;
use crate::request::app::{App, Call};
use crate::request::body::RequestBody;
use crate::request::presence::Presence;
use crate::request::route::RouteKind;
use crate::request::shown::Shown;
use starling_node::operation::Patience;

/// The requests that wait on this node.
#[derive(Debug)]
pub(crate) struct Watchers {
    places: Arc<Semaphore>,
    stop: CancellationToken,
    followers: FollowerCounts,
}

type FollowerCounts = Arc<Mutex<BTreeMap<String, u64>>>;

/// Counts as a follower of a bucket until it is dropped.
#[derive(Debug)]
struct CountedFollower {
    counts: FollowerCounts,
    bucket: String,
}

impl CountedFollower {
    fn new(counts: &FollowerCounts, bucket: String) -> Self {
        let mut locked = counts.lock();
        *locked.entry(bucket.clone()).or_default() += 1;
        Self { counts: Arc::clone(counts), bucket }
    }
}

impl Drop for CountedFollower {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        if let Some(count) = counts.get_mut(&self.bucket).filter(|count| **count > 1) {
            *count -= 1;
        } else {
            counts.remove(&self.bucket);
        }
    }
}

/// One waiting request's slot.
#[derive(Debug)]
pub struct Watcher {
    _place: OwnedSemaphorePermit,
    _follower: Option<CountedFollower>,
    /// Cancelled when the server stops, or when the client has gone.
    stop: CancellationToken,
    presence: Option<Arc<Presence>>,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.presence.iter().for_each(|presence| presence.end_wait());
    }
}

impl Watchers {
    /// Allows up to `most` waiting requests.
    pub(crate) fn new(most: usize) -> Self {
        let places = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
        Self { places, stop: CancellationToken::new(), followers: Arc::default() }
    }

    /// The number of requests waiting on each bucket's change feed. Long polls of a single key are not included.
    pub(crate) fn followers(&self) -> BTreeMap<String, u64> {
        self.followers.lock().clone()
    }

    /// Ends all current and future waits, so that they don't delay the shutdown.
    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    /// A wait that ends at this time, or when the server stops.
    pub(crate) fn patience(&self, until: Instant) -> Patience {
        Patience { until, stop: self.stop.clone() }
    }
}

impl Watcher {
    /// Like [`Watchers::patience`], but the wait also ends if the client disconnects.
    pub fn until(&self, until: Instant) -> Patience {
        Patience { until, stop: self.stop.clone() }
    }
}

impl App {
    /// Turns a request into a long poll: from now on it counts towards `max_watchers` instead of `max_requests`.
    ///
    /// # Errors
    /// `too-many-watchers`.
    pub fn begin_to_wait(
        &self,
        call: &mut Call<'_>,
        body: &mut RequestBody<'_>,
    ) -> Result<Watcher, Failure> {
        let place = Arc::clone(&self.watchers.places).try_acquire_owned().map_err(|_| {
            let detail = format!(
                "{} requests wait for changes on this node, which is its max_watchers; retry after a pause, or through \
                 another node",
                self.limits.max_watchers
            );
            Failure::new(Code::TooManyWatchers, detail)
        })?;
        body.leave_place();
        call.has_waited = true;
        let stop = self.watchers.stop.child_token();
        let presence = call.head.extensions.get::<Arc<Shown>>().map(|it| Arc::clone(&it.presence));
        presence.iter().for_each(|presence| presence.begin_wait(stop.clone()));
        let follower = bucket_of(call)
            .filter(|_| call.route.is_some_and(|route| route.kind == RouteKind::Changes))
            .map(|bucket| CountedFollower::new(&self.watchers.followers, bucket.to_string()));
        Ok(Watcher { _place: place, _follower: follower, stop, presence })
    }
}
