//! The change feed of an exact bucket. Instead of a change list per node, there is a single list in Raft log order. A
//! reader's position in that list is a revision.

use std::sync::Arc;

use bytes::Bytes;

use super::lists::Asking;
use super::round::RoundPlan;
use crate::memory::Share;
use crate::operation::{
    ExactChanges, FollowError, Freshness, KeyChange, List, ListedKey, RequestOptions, Selection,
};
use starling_protocol::causality::Shown;
use starling_protocol::changes::FeedOrigin;
use starling_types::{Level, Order, RequestId};

/// A finished round in an exact bucket.
pub(super) struct LogRound {
    pub origin: FeedOrigin,
    /// The hub's `news` counter before the round began.
    pub news: u64,
    /// The changes with their revisions, sorted by revision.
    changes: Vec<(u64, Arc<KeyChange>)>,
    read_to: u64,
    has_more: bool,
    complete_after: u64,
    /// The revision of the snapshot that was read.
    pub snapshot: u64,
    /// The memory reserved for the values.
    _share: Option<Share>,
}

/// One reader's part of a [`LogRound`].
pub(super) struct LogPage {
    pub changes: Vec<Arc<KeyChange>>,
    /// The reader's next position.
    pub read_to: u64,
    pub has_more: bool,
    /// The round has another page for this reader.
    pub is_full: bool,
}

impl LogRound {
    /// Returns a page of the changes after revision `after`. `None` if that revision is too old: later deletions have
    /// already been pruned from the change list.
    pub(super) fn page(&self, after: u64, prefix: &[u8], limit: usize) -> Option<LogPage> {
        if after < self.complete_after {
            return None;
        }
        let mut news = self.changes.iter().filter(|(revision, change)| {
            *revision > after && change.key().as_bytes().starts_with(prefix)
        });
        let changes = news.by_ref().take(limit).map(|(_, change)| Arc::clone(change)).collect();
        // Advance to just before the first change that did not fit, but never past `self.read_to`. Without a snapshot,
        // a key that was written during the round can have a later revision than that.
        let left_out = news.next().map(|(revision, _)| *revision);
        let read_to = left_out.map_or(self.read_to, |revision| self.read_to.min(revision - 1));
        let has_more = self.has_more || left_out.is_some();
        let is_full = left_out.is_some_and(|revision| revision <= self.read_to);
        Some(LogPage { changes, read_to: read_to.max(after), has_more, is_full })
    }
}

impl Asking<'_> {
    pub(super) fn is_exact(&self) -> bool {
        self.layout.state.features.exact(self.bucket).is_some()
    }

    /// The revision of the bucket's last write.
    pub(super) async fn revision(&self) -> Result<u64, FollowError> {
        let list = self.list_of(Bytes::new(), 0, false, None);
        Ok(self.changes.exact.changes(&list, u64::MAX - 1).await?.revision)
    }

    pub(super) async fn log_round(
        &self,
        plan: &RoundPlan,
        news: u64,
    ) -> Result<LogRound, FollowError> {
        let list = self.list_of(plan.common_prefix(), plan.most_keys, plan.with_values, None);
        let ExactChanges { keys, has_more, read_to, revision, complete_after, share, .. } =
            self.changes.exact.changes(&list, plan.after.revision()).await?;
        // Use the latest cluster state instead of `self.layout`, because the bucket's Raft group may have been replaced
        // during the call.
        let origin = FeedOrigin::of(&self.changes.layout.serving()?.state, self.bucket);
        self.changes.runtime.metrics.changed_keys_read(keys.len() as u64);
        let mut changes: Vec<_> = keys.into_iter().map(change_of).collect();
        changes.sort_by_key(|(revision, _)| *revision);
        Ok(LogRound {
            origin,
            news,
            changes,
            read_to,
            has_more,
            complete_after,
            snapshot: revision,
            _share: share,
        })
    }

    /// Builds the request for the first page of a quorum listing of the keys with `prefix`.
    pub(super) fn list_of(
        &self,
        prefix: Bytes,
        limit: usize,
        with_values: bool,
        request_id: Option<RequestId>,
    ) -> List {
        let bucket = self.bucket.clone();
        let start = Bytes::new();
        let selection = Selection { bucket, prefix, start, end: None, order: Order::Ascending };
        let terms = RequestOptions {
            level: Some(Level::Quorum),
            sloppy: Some(false),
            deadline: self.terms.deadline,
            request_id: request_id.unwrap_or_else(|| self.changes.new_request_id()),
            freshness: Freshness::default(),
        };
        List { selection, limit, with_values, is_count: false, cursor: None, terms }
    }
}

fn change_of(listed: ListedKey) -> (u64, Arc<KeyChange>) {
    let revision = listed.revision.unwrap_or_default();
    let change = match listed.shown {
        Shown::Nothing { .. } => KeyChange::Deleted { key: listed.key, context: listed.context },
        _ => KeyChange::Written(Box::new(listed)),
    };
    (revision, Arc::new(change))
}
