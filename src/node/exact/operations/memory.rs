//! Reserves the memory of a request in an exact bucket, on its coordinator.

use tokio::time::Instant;

use super::BucketCall;
use crate::exact::serving::memory_to_build;
use crate::memory::{Growing, PATIENCE, Share};
use starling_peer::messages::{ExactAsk, ExactPage, ExactQuery, QueriedKeys};
use starling_protocol::exact::{KeyAction, KeyOperation, MOST_ROW_BYTES};
use starling_protocol::index::guess_row_bytes;
use starling_protocol::operation::{ExactFailure, OperationError};

/// A transaction with fewer bytes of index rows needs no share.
const SMALL_ROW_BYTES: usize = 1 << 20;

/// The members refuse a transaction with more bytes of old and new rows together.
const MAX_CHANGED_BYTES: usize = 2 * MOST_ROW_BYTES as usize;

impl BucketCall<'_> {
    /// Reads keys. If there is no memory for the values, drops them, waits for memory, and reads again.
    pub(super) async fn read_page(
        &mut self,
        query: ExactQuery,
    ) -> Result<ExactPage, OperationError> {
        // A batch has its own reservation, and the followers of a bucket share their pages.
        let is_list = matches!(query.keys, QueriedKeys::Range(..) | QueriedKeys::Indexed(_));
        let bytes = if is_list { memory_to_build(&query) } else { 0 };
        let room = &self.exact.runtime.memory.clients;
        let deadline = self.terms.deadline;
        let until = || (Instant::now() + PATIENCE).min(deadline);
        let mut share = match bytes {
            0 => Growing::default(),
            _ => Growing::for_page(room, bytes, until()).await.ok_or(OperationError::Overloaded)?,
        };
        let ask = if self.is_stale { ExactAsk::ReadStale(query) } else { ExactAsk::Read(query) };
        loop {
            share.begin();
            let Some(page) = self.ask(&ask).await?.into_page() else {
                return Err(ExactFailure::NoMajority(self.reached()).into());
            };
            if share.has_room(room, page.memory_bytes()) {
                self.share = share.take_share();
                return Ok(page);
            }
            drop(page);
            if !Box::pin(share.wait(room, until())).await {
                return Err(OperationError::Overloaded);
            }
        }
    }

    /// Reserves memory for the index rows that a transaction may change. The members can't refuse an entry of their log.
    /// So a hundred small entries with megabytes of rows would keep them busy for a minute, and all reads would wait.
    pub(super) async fn room_for_rows(
        &self,
        operations: &[KeyOperation],
    ) -> Result<Option<Share>, OperationError> {
        let indexes = self.layout.state.features.kept_indexes(self.bucket);
        let of_one_index = |KeyOperation { key, action, .. }: &KeyOperation| match action {
            KeyAction::Get => 0,
            KeyAction::Put(value, _) => guess_row_bytes(key, &value.body),
            KeyAction::Edit { source, .. } => guess_row_bytes(key, source),
            KeyAction::Touch(_) | KeyAction::Delete => guess_row_bytes(key, &[]),
        };
        let of_all_indexes = |operation: &KeyOperation| match indexes
            .clone()
            .filter(|it| it.definition.covers(&operation.key))
            .count()
        {
            0 => 0,
            covering => covering * of_one_index(operation),
        };
        let bytes = operations.iter().map(of_all_indexes).sum::<usize>().min(MAX_CHANGED_BYTES);
        if bytes <= SMALL_ROW_BYTES {
            return Ok(None);
        }
        let share = Box::pin(self.exact.runtime.memory.writes.take(bytes, self.terms.deadline));
        share.await.map(Some).ok_or(OperationError::Overloaded)
    }
}
