//! A write's conditions. The minter decides them under the key's lock (`edit.rs`, `document.rs`).

use super::pending::PendingWrite;
use starling_protocol::causality::{Liveness, Record, Summary};
use starling_protocol::document::context_holds;
use starling_protocol::operation::EtagSet;

impl PendingWrite {
    /// In a document bucket, a context from the client is a condition too.
    pub(super) fn has_conditions(&self) -> bool {
        !self.write.mutation.conditions.is_empty() || (self.is_document && !self.replaces_current())
    }

    /// Whether the write has to stay with a live minter that is overloaded. That replica goes on deciding the key's other
    /// writes, so a second minter could let two of them win.
    pub(super) fn keeps_busy_minter(&self) -> bool {
        self.write.is_conditional() || self.has_conditions()
    }

    /// Whether the conditions hold for one replica's record.
    pub(super) fn holds_for_record(&self, record: &Record, now_ms: u64) -> bool {
        if !self.is_document {
            return self.holds_for(&Summary::from(record).at(now_ms));
        }
        let current = record.at(now_ms);
        let is_unchanged = self.replaces_current()
            || context_holds(record, &self.write.mutation.seen.without_a_read(), now_ms);
        is_unchanged && self.all_hold(current.has_live_value(), EtagSet(current.etag_set()))
    }

    /// Whether the conditions hold for the unexpired versions of an ordinary key.
    pub(super) fn holds_for(&self, versions: &Summary) -> bool {
        self.all_hold(versions.shows_value(self.resolve), EtagSet(versions.etag_set()))
    }

    fn all_hold(&self, is_live: bool, set: EtagSet) -> bool {
        self.write.mutation.conditions.iter().all(|condition| condition.holds(is_live, set))
    }
}
