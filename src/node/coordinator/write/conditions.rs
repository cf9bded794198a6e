//! A write's conditions, and the early check that keeps the losers of a race from holding up their key (correctness,
//! section 2, "Writes meet").

use crate::coordinator::write::bundle::{PendingWrite, WriteBundle, WriteTurn};
use crate::layout::Place;
use starling_protocol::causality::{Liveness, Record, Resolve, Summary};
use starling_protocol::document::context_holds;
use starling_protocol::operation::{EtagSet, Seen};

impl WriteBundle {
    /// Ends the turn of the bundle's only write if the local record fails its conditions. The write still has to read
    /// before it is refused, and the next write need not wait for that.
    pub(super) async fn return_useless_turn(&mut self) {
        let pending = &self.writes[0];
        if pending.has_returned_turn
            || !pending.has_conditions()
            || !matches!(pending.turn, WriteTurn::Own(_))
        {
            return;
        }
        let place = Place::new(pending.set.vnode, pending.path().clone());
        let reading = self.coordinator.replica.inspect(&place);
        let Some(Some(here)) = self.generation.interrupt(reading).await else { return };
        let now_ms = self.coordinator.runtime.shared_ms();
        let may_succeed = if pending.is_document {
            pending.holds_for_document(&here, now_ms)
        } else {
            pending.holds_for(&Summary::from(&here).at(now_ms), self.resolve_of(pending))
        };
        if !may_succeed {
            self.writes[0].turn = WriteTurn::Returned;
            self.writes[0].has_returned_turn = true;
        }
    }
}

impl PendingWrite {
    /// Whether the write has returned its turn in this attempt. It then starts again if its conditions hold.
    pub(super) const fn lacks_turn(&self) -> bool {
        matches!(self.turn, WriteTurn::Returned)
    }

    /// In a document bucket, a context from the client is a condition too.
    pub(super) fn has_conditions(&self) -> bool {
        let mutation = &self.write.mutation;
        !mutation.conditions.is_empty() || (self.is_document && mutation.seen != Seen::OwnRead)
    }

    /// Whether the conditions hold for the unexpired versions of an ordinary key.
    pub(super) fn holds_for(&self, versions: &Summary, resolve: Resolve) -> bool {
        let is_live = versions.shows_value(resolve);
        let set = EtagSet(versions.etag_set());
        self.write.mutation.conditions.iter().all(|condition| condition.holds(is_live, set))
    }

    pub(super) fn holds_for_document(&self, here: &Record, now_ms: u64) -> bool {
        let mutation = &self.write.mutation;
        let current = here.at(now_ms);
        let is_live = current.has_live_value();
        let set = EtagSet(current.etag_set());
        let is_unchanged = mutation.seen == Seen::OwnRead
            || context_holds(here, &mutation.seen.without_a_read(), now_ms);
        is_unchanged && mutation.conditions.iter().all(|condition| condition.holds(is_live, set))
    }
}
