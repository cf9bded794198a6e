//! Reads a range of a store piece by piece.

use bytes::Bytes;

use crate::{Entries, KeyRange, ReadError, ScanLimit, Space, Store};

/// A position in a range of one space. It holds no snapshot, so each read may reflect later commits.
pub struct StoreCursor<'a, S: ?Sized = dyn Store> {
    store: &'a S,
    space: Space,
    /// The part of the range that has not been read.
    rest: KeyRange,
    is_done: bool,
}

impl dyn Store {
    /// A cursor at the first key of a range.
    pub fn cursor(&self, space: Space, range: KeyRange) -> StoreCursor<'_> {
        StoreCursor::new(self, space, range)
    }
}

impl<'a, S: Store + ?Sized> StoreCursor<'a, S> {
    pub(crate) fn new(store: &'a S, space: Space, range: KeyRange) -> Self {
        Self { store, space, rest: range, is_done: false }
    }

    /// The next entries, in key order; `None` after the last page. An empty range has one empty page.
    ///
    /// # Errors
    /// [`ReadError`]. The cursor stays where it was.
    pub async fn next_page(&mut self, limit: ScanLimit) -> Result<Option<Entries>, ReadError> {
        if self.is_done {
            return Ok(None);
        }
        let page = self.store.scan(self.space, self.rest.clone(), limit).await?;
        match page.next {
            Some(next) => self.rest = self.rest.resume_at(next),
            None => self.is_done = true,
        }
        Ok(Some(page.entries))
    }

    /// The next key and its value. Use it with [`skip_to`](Self::skip_to), to visit one key of each prefix.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn next_entry(&mut self) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        Ok(self.next_page(ScanLimit::ONE).await?.and_then(|mut entries| entries.pop()))
    }

    /// Continues at `key`, which must lie behind the last key that was read.
    pub fn skip_to(&mut self, key: Bytes) {
        self.rest = self.rest.resume_at(key);
        self.is_done = false;
    }

    /// Whether the last page has been read.
    pub fn is_done(&self) -> bool {
        self.is_done
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::{Batch, Durability, MemoryStore, Syncing};

    fn now<T, E: std::fmt::Debug>(future: impl Future<Output = Result<T, E>>) -> T {
        future.now_or_never().expect("a store in memory never waits").unwrap()
    }

    fn store_with(keys: &[&'static str]) -> Box<dyn Store> {
        let store = MemoryStore::new(Durability::Sync);
        let mut batch = Batch::default();
        keys.iter().for_each(|key| batch.put(Space::Meta, Bytes::from(*key), Bytes::new()));
        now(store.commit(batch, Syncing::AsConfigured));
        Box::new(store)
    }

    #[test]
    fn pages_have_each_key_of_the_range_once() {
        let store = store_with(&["a", "b1", "b2", "b3", "c"]);
        let mut cursor = store.cursor(Space::Meta, KeyRange::prefix("b"));
        let mut pages = Vec::new();
        while let Some(entries) = now(cursor.next_page(ScanLimit { entries: 2, bytes: 1 << 10 })) {
            pages.push(entries.into_iter().map(|(key, _)| key).collect::<Vec<_>>());
        }
        assert_eq!(pages, [vec!["b1", "b2"], vec!["b3"]]);
    }

    #[test]
    fn skipping_visits_the_first_key_of_each_prefix() {
        let store = store_with(&["a1", "a2", "b1", "d1", "d2", "e1"]);
        let mut cursor = store.cursor(Space::Meta, KeyRange::all());
        let mut firsts = Vec::new();
        while let Some((key, _)) = now(cursor.next_entry()) {
            cursor.skip_to(vec![key[0] + 1].into());
            firsts.push(key);
        }
        assert_eq!(firsts, ["a1", "b1", "d1", "e1"]);
    }
}
