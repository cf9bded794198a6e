//! One page of a query in an ordinary bucket (correctness, section 16).
//!
//! The nodes' index rows only name candidates (`rows.rs`). Each candidate is read at quorum, and that read decides
//! whether the key matches, and at which position. So a stale row never exposes an overwritten value.

mod rows;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use crate::coordinator::Coordinator;
use crate::coordinator::list::VALUE_BYTES;
use crate::layout::Layout;
use crate::memory::{PATIENCE, SMALL_BYTES, Share};
use crate::operation::{FindError, FoundPage, KeyChange, List, ListedKey};
use starling_peer::messages::IndexRange;
use starling_protocol::index::{DeclaredIndex, key_at, positions_shown, positions_up_to};
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::Places;
use starling_types::{Key, KeyPath, Order};

/// How many keys are read at once while the size of their values is unknown.
const FIRST_AT_ONCE: usize = 16;

/// The most keys that are read at once.
const MOST_AT_ONCE: usize = 128;

/// One page of a query, in one cluster state.
struct Finding<'a> {
    coordinator: &'a Arc<Coordinator>,
    layout: &'a Layout,
    list: &'a List,
    index: &'a DeclaredIndex,
    range: &'a IndexRange,
}

/// The candidates that were read.
#[derive(Default)]
struct Matches {
    read: BTreeSet<Key>,
    /// Each position in the query's range, with its key.
    found: BTreeMap<Bytes, Arc<ListedKey>>,
    /// The length of the records that are held.
    held_bytes: usize,
    /// The length of the largest record that was read.
    largest_bytes: usize,
    shares: Vec<Share>,
}

impl Coordinator {
    /// Finds the first keys in a range of an index.
    pub(crate) async fn find(
        self: &Arc<Self>,
        layout: &Layout,
        list: &List,
        index: &DeclaredIndex,
        range: &IndexRange,
    ) -> Result<FoundPage, FindError> {
        let _serving = self.runtime.clients.serve();
        let finding = Finding { coordinator: self, layout, list, index, range };
        let rows = finding.read_own_rows().await?;
        let (matches, count) = finding.read_within_memory(&rows.positions).await?;
        let last = if count < rows.positions.len() {
            Some(rows.positions[count - 1].clone())
        } else {
            rows.last
        };
        Ok(finding.page(matches, last))
    }
}

impl Finding<'_> {
    /// Reads the keys at the given index positions, in order, as far as memory and time allow. Also returns the number
    /// of positions processed, which is at least 1 unless there are none.
    async fn read_within_memory(
        &self,
        positions: &[Bytes],
    ) -> Result<(Matches, usize), OperationError> {
        let runtime = &self.coordinator.runtime;
        let until = (Instant::now() + PATIENCE).min(self.list.terms.deadline);
        let room_for = async |bytes| {
            runtime.memory.clients.take(bytes, until).await.ok_or(OperationError::Overloaded)
        };
        // Reserve memory for the small values here, because each read reserves it only for a large value.
        let for_small = room_for(VALUE_BYTES.min(positions.len() * SMALL_BYTES)).await?;
        let matches = Matches { shares: vec![for_small], ..Matches::default() };
        match self.read_keys(matches, positions, FIRST_AT_ONCE).await {
            // The first value is large. Wait for enough memory, without holding any meanwhile.
            Err(OperationError::Overloaded) => {
                drop(room_for(runtime.settings.max_value_bytes).await?);
                self.read_keys(Matches::default(), positions, 1).await
            }
            read => read,
        }
    }

    /// Reads the keys at `positions`, `at_once` of them in the first step. Stops early if their values are large, if
    /// half of the remaining time is over, or if a key after the first can't be read.
    async fn read_keys(
        &self,
        mut matches: Matches,
        positions: &[Bytes],
        mut at_once: usize,
    ) -> Result<(Matches, usize), OperationError> {
        let now = Instant::now();
        let until = now + self.list.terms.deadline.saturating_duration_since(now) / 2;
        let mut count = 0;
        while count < positions.len() {
            let keys: Vec<Option<Key>> =
                positions[count..].iter().take(at_once).map(|it| key_at(it)).collect();
            let outcome = self.read_together(&mut matches, keys.iter().flatten().collect()).await;
            count += keys
                .iter()
                .take_while(|key| key.as_ref().is_none_or(|key| matches.read.contains(key)))
                .count();
            match outcome {
                Err(error) if count == 0 => return Err(error),
                Ok(()) if matches.held_bytes < VALUE_BYTES && Instant::now() < until => {}
                _ => break,
            }
            at_once = (VALUE_BYTES / matches.largest_bytes.max(1)).clamp(1, MOST_AT_ONCE);
        }
        Ok((matches, count))
    }

    /// Reads keys at quorum into `matches`. On an error, the successful reads are still added.
    async fn read_together(
        &self,
        matches: &mut Matches,
        keys: BTreeSet<&Key>,
    ) -> Result<(), OperationError> {
        let (bucket, terms) =
            (&self.list.selection.bucket, self.list.terms.of_calls(self.layout.stamp));
        let unread = keys.into_iter().filter(|key| !matches.read.contains(key));
        let paths: Vec<(KeyPath, Places)> = unread
            .map(|key| (KeyPath { bucket: bucket.clone(), key: key.clone() }, Places::default()))
            .collect();
        let records = self.coordinator.read_changed(self.layout, &terms, &paths).await;
        let mut outcome = Ok(());
        for ((path, _), read) in paths.into_iter().zip(records) {
            let read = match read {
                Ok(read) => read,
                Err(error) => {
                    outcome = outcome.and(Err(error));
                    continue;
                }
            };
            matches.read.insert(path.key.clone());
            matches.largest_bytes = matches.largest_bytes.max(read.record.value_bytes());
            let KeyChange::Written(listed) = self.coordinator.change_of(self.layout, path, &read)
            else {
                continue;
            };
            let mut positions = positions_shown(&listed.shown, &listed.key, &self.index.definition);
            positions.retain(|position| self.range.positions.contains(position));
            if !positions.is_empty() {
                // Even without its body, a version keeps the whole record in memory.
                matches.held_bytes += read.record.value_bytes();
                matches.shares.extend(read.share);
                let listed = Arc::<ListedKey>::from(listed);
                matches
                    .found
                    .extend(positions.into_iter().map(|position| (position, Arc::clone(&listed))));
            }
        }
        outcome
    }

    /// Builds the page from the matches up to `last`, because index rows beyond that position may be missing. A key is
    /// sorted by the value that was read, not by the index row that named it.
    fn page(&self, matches: Matches, mut last: Option<Bytes>) -> FoundPage {
        let IndexRange { positions, order, .. } = self.range;
        let covered = last
            .as_ref()
            .map_or(positions.clone(), |last| positions_up_to(positions, last, *order));
        let mut found: Vec<_> =
            matches.found.into_iter().filter(|(it, _)| covered.contains(it)).collect();
        if *order == Order::Descending {
            found.reverse();
        }
        let (mut keys, mut value_bytes) = (Vec::new(), 0);
        for (place, (_, listed)) in found.iter().enumerate() {
            if keys.len() == self.list.limit || value_bytes >= VALUE_BYTES {
                last = Some(found[place - 1].0.clone());
                break;
            }
            let mut listed = ListedKey::clone(listed);
            if !self.list.with_values {
                listed.lengths = listed.shown.drop_bodies();
            }
            value_bytes += listed.shown.body_bytes();
            keys.push(listed);
        }
        FoundPage { keys, last, shares: matches.shares }
    }
}
