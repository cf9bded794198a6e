//! Makes a command's writes yield to simultaneous writes of clients, where the cluster can do that.

use std::sync::atomic::{AtomicBool, Ordering};

use super::Limits;
use starling_admin::client::Client;
use starling_admin::note;
use starling_api::codes::Code;
use starling_types::Bucket;

/// Whether the writes into one bucket yield. By default they don't.
#[derive(Default)]
pub struct Yielding {
    is_on: AtomicBool,
}

impl Yielding {
    pub(super) const fn on() -> Self {
        Self { is_on: AtomicBool::new(true) }
    }

    /// Other kinds of bucket keep both writes, or refuse one. Warns if the cluster's feature level is too low.
    pub fn where_needed(client: &Client, bucket: &Bucket, limits: Limits) -> Self {
        let is_needed = (limits.is_lww || limits.has_documents) && !limits.is_exact;
        let yielding = if is_needed { Self::on() } else { Self::default() };
        if !limits.can_yield {
            yielding.give_up(client, bucket);
        }
        yielding
    }

    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// The text to append to the query of the next write.
    pub fn parameter(&self) -> &'static str {
        if self.is_on() { "&yield=true" } else { "" }
    }

    /// Whether the error `code` is due to the parameter that was `sent`, as with an older site. The write then has to be
    /// sent again, and no longer yields.
    pub fn is_refused(&self, client: &Client, bucket: &Bucket, sent: &str, code: &str) -> bool {
        let is_refused = !sent.is_empty() && code == Code::UpgradeUnfinished.name();
        if is_refused {
            self.give_up(client, bucket);
        }
        is_refused
    }

    fn give_up(&self, client: &Client, bucket: &Bucket) {
        if self.is_on.swap(false, Ordering::Relaxed) {
            note!(
                client,
                "warning: this command may overwrite a client's simultaneous write in {bucket}. Clients win \
                 once all sites of the bucket have finished the upgrade to 0.6.0"
            );
        }
    }
}
