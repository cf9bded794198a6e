//! Reading ranges of keys page by page.

use bytes::Bytes;

/// How much one page of a scan may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScanLimit {
    /// The maximum number of entries. At least 1.
    pub entries: usize,
    /// The maximum total size of keys and values. The first entry is returned whatever its size, so that a scan always
    /// makes progress.
    pub bytes: usize,
}

impl ScanLimit {
    /// A single entry: enough to see whether there is any, and which comes first.
    pub const ONE: Self = Self { entries: 1, bytes: 1 };

    /// Whether an entry of that size still fits on a page that holds `entries` and `bytes`.
    fn admits(self, entries: usize, bytes: usize, entry_bytes: usize) -> bool {
        entries == 0 || (entries < self.entries && bytes + entry_bytes <= self.bytes)
    }
}

/// A part of a range, in the order of the scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    pub entries: Vec<(Bytes, Bytes)>,
    /// The key at which to resume; `None` at the end of the range.
    pub next: Option<Bytes>,
}

/// Fills a [`Page`] up to its limit.
#[derive(Debug)]
pub struct PageBuilder {
    page: Page,
    bytes: usize,
    limit: ScanLimit,
}

impl PageBuilder {
    pub fn new(limit: ScanLimit) -> Self {
        Self { page: Page::default(), bytes: 0, limit }
    }

    /// Adds the entry. If it does not fit, ends the page before it and returns `false`. The caller must then stop
    /// pushing.
    pub fn push(&mut self, key: Bytes, value: Bytes) -> bool {
        if self.ends_before(&key, value.len()) {
            return false;
        }
        self.bytes += key.len() + value.len();
        self.page.entries.push((key, value));
        true
    }

    /// Ends the page if an entry with a value of this length does not fit.
    pub fn ends_before(&mut self, key: &Bytes, value_bytes: usize) -> bool {
        if !self.limit.admits(self.page.entries.len(), self.bytes, key.len() + value_bytes) {
            self.page.next = Some(key.clone());
        }
        self.page.next.is_some()
    }

    pub fn finish(self) -> Page {
        self.page
    }
}
