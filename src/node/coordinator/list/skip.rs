//! Lets a list skip long runs of deleted keys (`protocol/listing/deleted.rs`).

use std::sync::Arc;

use super::pages::PageJob;
use super::{Paging, Position};
use crate::layout::Layout;
use starling_peer::messages::Part;
use starling_protocol::listing::last_common_checkpoint;
use starling_types::PartitionId;

impl Paging<'_> {
    /// After many deleted keys in a row, skips the following ones, as far as enough replicas hold the same records.
    /// Returns the position to resume from.
    pub(super) async fn skip_deleted(
        &mut self,
        layout: &Arc<Layout>,
        position: Position,
    ) -> Position {
        // Replicas skip expired values too.
        if position.bound.is_none()
            || self.deleted_in_a_row < self.steps.least_records
            || self.list.terms.freshness.has_expired
        {
            return position;
        }
        self.deleted_in_a_row = 0;
        let job = PageJob {
            part: Part::Heads,
            // Checkpoints are not records.
            max_records: 1,
            ..self.job(layout, position.bound.clone())
        };
        let set = layout.set_in(&job.bucket, PartitionId::new(position.partition));
        // If too few replicas respond, the next read reports the error.
        let read = self.coordinator.read_pages(&job, vec![set]).await.unwrap_or_default();
        let Some(Ok(pages)) = read.into_iter().next() else { return position };
        let Some(last) = last_common_checkpoint(&pages) else { return position };
        let bound = Some(job.order.behind(last.as_bytes()));
        let position = Position { bound, ..position };
        self.at = Some(position.clone());
        self.has_moved = true;
        position
    }
}
