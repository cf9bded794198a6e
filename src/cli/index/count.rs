//! Counts the values that have a term in an index.

use std::collections::HashSet;
use std::time::Duration;

use tokio::time::timeout;

use starling_admin::client::Client;
use starling_admin::pages::{MAX_KEYS, Pages};
use starling_admin::words::counted;
use starling_api::buckets::BucketView;
use starling_types::{Bucket, IndexName, Limit};

/// Counting stops after this time, or after this many terms.
const PATIENCE: Duration = Duration::from_secs(3);
const MAX_TERMS: u64 = 100_000;

/// The size of the first page, which is small so that it arrives in time.
const FIRST_KEYS: usize = 100;

#[derive(Default)]
pub(super) struct TermCount {
    /// A key comes once for each of its terms.
    keys: HashSet<Option<String>>,
    is_complete: bool,
    /// The node's explanation of an index without terms.
    pub(super) hint: Option<String>,
}

impl TermCount {
    /// Counts as far as time and errors allow.
    pub(super) async fn of(
        client: &Client,
        bucket: &Bucket,
        view: &BucketView<String>,
        name: &IndexName,
    ) -> Self {
        // Each listed key counts towards the bucket's rate limit. Leave most of that to its users.
        let rate = view.limits.0.get(&Limit::RequestsPerSecond.to_string());
        let mut left = rate.map_or(MAX_TERMS, |rate| (rate / 10).clamp(1, MAX_TERMS)) as usize;
        let mut count = Self::default();
        let mut pages = Pages::of_index(client.clone(), bucket, name);
        let counting = async {
            let mut limit = FIRST_KEYS;
            while left > 0
                && let Ok(Some(page)) = pages.next(limit.min(left)).await
            {
                left = left.saturating_sub(page.keys.len());
                limit = MAX_KEYS;
                count.is_complete = page.next.is_none();
                count.hint = page.hint;
                count.keys.extend(page.keys.into_iter().map(|key| key.key.or(key.key64)));
            }
        };
        timeout(PATIENCE, counting).await.ok();
        count
    }

    pub(super) fn is_zero(&self) -> bool {
        self.is_complete && self.keys.is_empty()
    }

    pub(super) fn describe(&self) -> String {
        let values = counted(self.keys.len() as u64, "value has", "values have");
        match self.is_complete {
            true => format!("{values} a term"),
            false if self.keys.is_empty() => {
                "the values that have a term could not be counted".into()
            }
            false => format!("at least {values} a term"),
        }
    }
}
