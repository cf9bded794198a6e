//! Rejections that are encoded once a second, and copied for each request that is shed.

use std::sync::Arc;

use http::Method;
use parking_lot::Mutex;

use starling_types::{Epoch, RequestId};

/// The methods of key requests. Each has its own cached response.
pub(crate) const METHODS: [Method; 6] =
    [Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::PATCH, Method::DELETE];

/// A placeholder for the request id, as long as the ids that a node makes.
pub(crate) const SOME_ID: &str = "________________________________";

/// The cached rejections, indexed by method. The first half is for requests without an `Idempotency-Key`, and the
/// second half for requests with one.
#[derive(Debug, Default)]
pub(crate) struct Refusals(pub [Mutex<Option<Arc<CannedAnswer>>>; 2 * METHODS.len()]);

#[derive(Debug)]
pub(crate) struct CannedAnswer {
    /// The cache key: the time in seconds, the cluster epoch and the concurrency limit. All three appear in the
    /// response.
    pub made_for: (u64, Epoch, usize),
    pub text: Vec<u8>,
    /// The offsets of the request id.
    pub id_at: Vec<usize>,
}

impl CannedAnswer {
    /// The text with this id, which must be as long as [`SOME_ID`].
    pub(crate) fn with_id(&self, id: &RequestId) -> Vec<u8> {
        let mut text = self.text.clone();
        for at in &self.id_at {
            text[*at..*at + SOME_ID.len()].copy_from_slice(id.as_str().as_bytes());
        }
        text
    }
}
