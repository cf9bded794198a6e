//! The limit on requests that wait for changes. They cost next to nothing while they wait, so they don't count as requests
//! in flight.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::app::{App, Call};
use crate::body::RequestBody;
use crate::error::{Code, Failure};
use crate::presence::Presence;
use crate::shown::Shown;
use starling_node::operation::Patience;

/// The requests that wait on this node.
#[derive(Debug)]
pub struct Watchers {
    places: Arc<Semaphore>,
    stop: CancellationToken,
}

/// One waiting request's slot.
#[derive(Debug)]
pub struct Watcher {
    _place: OwnedSemaphorePermit,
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
    pub fn new(most: usize) -> Self {
        let places = Arc::new(Semaphore::new(most.min(Semaphore::MAX_PERMITS)));
        Self { places, stop: CancellationToken::new() }
    }

    /// Ends all current and future waits, so that they don't delay the shutdown.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// A wait that ends at this time, or when the server stops.
    pub fn patience(&self, until: Instant) -> Patience {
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
    /// Counts a request as a watcher, and no longer as a request in flight.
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
        Ok(Watcher { _place: place, stop, presence })
    }
}
