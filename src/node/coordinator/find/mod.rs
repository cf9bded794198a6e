//! One page of a query in an ordinary bucket (correctness, section 16).
//!
//! The nodes' index rows only name candidates (`rows.rs`). Each candidate is read at quorum, and that read decides
//! whether the key matches, and at which position. So a stale row never exposes an overwritten value.

mod first_matches;
mod rows;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use self::first_matches::FirstMatches;
use crate::coordinator::Coordinator;
use crate::coordinator::list::{VALUE_BYTES, memory_for_small};
use crate::layout::Layout;
use crate::memory::{PATIENCE, SMALL_BYTES, Share};
use crate::operation::{FindError, FoundPage, KeyChange, List, ListedKey};
use starling_peer::messages::IndexRange;
use starling_protocol::index::{DeclaredIndex, RowPage, key_at, positions_shown};
use starling_protocol::operation::OperationError;
use starling_protocol::quorum::Places;
use starling_types::{Key, KeyPath};

/// How many keys are read at once while the size of their values is unknown.
const FIRST_AT_ONCE: usize = 16;

/// The most keys that are read at once.
const MAX_AT_ONCE: usize = 128;

/// The memory of a full page: the nodes' rows, the positions of the matches, and the small records.
const PAGE_BYTES: usize = 3 * VALUE_BYTES;

/// One page of a query, in one cluster state.
struct Finding<'a> {
    coordinator: &'a Arc<Coordinator>,
    layout: &'a Layout,
    list: &'a List,
    index: &'a DeclaredIndex,
    range: &'a IndexRange,
}

/// The candidates that were read.
struct Matches {
    read: BTreeSet<Key>,
    /// A count keeps only the positions.
    found: FirstMatches<Option<Arc<ListedKey>>>,
    /// The memory of the records that are held.
    held_bytes: usize,
    /// The memory of the largest record that was read.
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
        // Reserve memory for the rows and the small values here, because each read reserves it only for a large value.
        let bytes =
            self.runtime.memory.clients.at_most_half(memory_for_small(list).min(PAGE_BYTES));
        let mut share = finding.room_for(bytes).await?;
        let rows = finding.read_own_rows().await?;
        share.shrink_to(rows.positions.len() * SMALL_BYTES);
        let (mut matches, count) = finding.read_within_memory(&rows, share).await?;
        if count < rows.positions.len() {
            matches.found.end_at(rows.positions[count - 1].clone());
        }
        Ok(finding.page(matches))
    }
}

impl Finding<'_> {
    async fn room_for(&self, bytes: usize) -> Result<Share, OperationError> {
        let until = (Instant::now() + PATIENCE).min(self.list.terms.deadline);
        let share = self.coordinator.runtime.memory.clients.take(bytes, until).await;
        share.ok_or(OperationError::Overloaded)
    }

    /// Reads the keys that the rows name, in order, as far as memory and time allow. Also returns the number of rows
    /// processed, which is at least 1 unless there are none.
    async fn read_within_memory(
        &self,
        rows: &RowPage,
        share: Share,
    ) -> Result<(Matches, usize), OperationError> {
        let begin = |shares| {
            let mut found = FirstMatches::new(self.range, self.list.limit, VALUE_BYTES);
            // Index rows beyond the last one may be missing.
            rows.last.iter().for_each(|last| found.end_at(last.clone()));
            Matches { read: BTreeSet::new(), found, held_bytes: 0, largest_bytes: 0, shares }
        };
        match self.read_keys(begin(vec![share]), &rows.positions, FIRST_AT_ONCE).await {
            // The first value is large. Wait for enough memory, without holding any meanwhile.
            Err(OperationError::Overloaded) => {
                drop(self.room_for(self.coordinator.runtime.settings.max_value_bytes).await?);
                self.read_keys(begin(Vec::new()), &rows.positions, 1).await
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
            at_once = (VALUE_BYTES / matches.largest_bytes.max(1)).clamp(1, MAX_AT_ONCE);
        }
        Ok((matches, count))
    }

    /// Reads keys at quorum into `matches`. On an error, the successful reads are still added.
    async fn read_together(
        &self,
        matches: &mut Matches,
        keys: BTreeSet<&Key>,
    ) -> Result<(), OperationError> {
        let bucket = &self.list.selection.bucket;
        let terms = self.list.terms.of_calls(self.layout.stamp);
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
            matches.largest_bytes = matches.largest_bytes.max(read.record.memory_bytes());
            let KeyChange::Written(listed) =
                self.coordinator.change_of(self.layout, path, &read).await
            else {
                continue;
            };
            let listed = Arc::<ListedKey>::from(listed);
            let mut is_held = false;
            for position in positions_shown(&listed.shown, &listed.key, &self.index.definition) {
                is_held |= matches
                    .found
                    .add(position, || (!self.list.is_count).then(|| Arc::clone(&listed)));
            }
            if is_held && !self.list.is_count {
                // Even without its body, a version keeps the whole record in memory.
                matches.held_bytes += read.record.memory_bytes();
                matches.shares.extend(read.share);
            }
        }
        outcome
    }

    /// Builds the page. A key is sorted by the value that was read, not by the index row that named it.
    fn page(&self, matches: Matches) -> FoundPage {
        let (found, mut last) = matches.found.into_sorted();
        let mut keys = Vec::new();
        let mut bytes = 0;
        for (place, (_, listed)) in found.iter().enumerate() {
            let Some(listed) = listed else { break };
            if bytes >= VALUE_BYTES {
                last = Some(found[place - 1].0.clone());
                break;
            }
            let mut listed = ListedKey::clone(listed);
            if !self.list.with_values {
                listed.lengths = listed.shown.drop_bodies();
            }
            // A key comes once for each of its terms, each time with all its versions.
            bytes += listed.key.memory_bytes() + listed.shown.memory_bytes();
            keys.push(listed);
        }
        let counted = if self.list.is_count { found.len() } else { 0 };
        FoundPage { keys, counted, last, shares: matches.shares }
    }
}
