//! Skipping deleted keys, however many there are (`protocol/listing/deleted.rs`).

use std::sync::Arc;

use super::pages::PageJob;
use super::{Paging, Position};
use crate::layout::Layout;
use starling_peer::messages::Part;
use starling_protocol::listing::last_common_checkpoint;
use starling_types::PartitionId;

impl Paging<'_> {
    /// After many deleted keys in a row, skips those that follow, as far as enough replicas hold the same records.
    /// Returns where the list goes on.
    pub(super) async fn skip_deleted(
        &mut self,
        layout: &Arc<Layout>,
        position: Position,
    ) -> Position {
        if position.bound.is_none() || self.deleted_in_a_row < self.steps.least_records {
            return position;
        }
        self.deleted_in_a_row = 0;
        let job = PageJob {
            part: Part::Heads,
            // Release 0.2.0 answers with digests of so many records. No checkpoint is found in them.
            max_records: 1,
            ..self.job(layout, position.bound.clone())
        };
        let set = layout.set_in(&job.bucket, PartitionId::new(position.partition));
        // If too few replicas answer, the read that follows says so.
        let read = self.coordinator.read_pages(&job, vec![set]).await.unwrap_or_default();
        let Some(Ok(pages)) = read.into_iter().next() else { return position };
        let Some(last) = last_common_checkpoint(&pages) else { return position };
        let bound = Some(job.order.behind(last.as_bytes()));
        let position = Position { bound, ..position };
        (self.at, self.has_moved) = (Some(position.clone()), true);
        position
    }
}
