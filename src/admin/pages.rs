//! Pages through the keys of a bucket or a query, and sends batches.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use anyhow::Context as _;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::client::{Client, LONGEST, json, problem, read};
use crate::errors::Unanswered;
use crate::retry::{Patience, RATE_LIMITED, Retries, may_pass};
use starling_api::batch::{BatchResults, KeyName, OperationResult};
use starling_api::keys::{CountView, KeyView, KeysView, MOST_COUNTED};
use starling_types::{Bucket, IndexName, Key, Level};

/// The maximum number of keys that a page can have.
pub const MAX_KEYS: usize = 1_000;

/// Fetches a key listing or a query's results, one page at a time.
pub struct Pages {
    client: Client,
    path: String,
    /// The cursor of the next page; `None` for the first page.
    cursor: Option<String>,
    is_done: bool,
}

impl Pages {
    pub fn new(client: Client, bucket: &Bucket, level: Option<Level>) -> Self {
        let level = level.map_or_else(String::new, |level| format!("&consistency={level}"));
        let path = format!("/v1/keys/{bucket}?timeout=30s{level}");
        Self { client, path, cursor: None, is_done: false }
    }

    /// Pages through the results of an index query. Queries take no consistency level.
    pub fn of_index(client: Client, bucket: &Bucket, index: &IndexName) -> Self {
        let path = format!("/v1/index/{bucket}/{index}?timeout=30s");
        Self { client, path, cursor: None, is_done: false }
    }

    /// Adds a parameter that can be any bytes.
    #[must_use]
    pub fn with(mut self, name: &str, value: Option<&OsStr>) -> Self {
        if let Some(value) = value {
            self.path += &format!("&{name}={}", percent_encode(value.as_bytes(), NON_ALPHANUMERIC));
        }
        self
    }

    /// Lists keys even if full disks refuse their read repair.
    #[must_use]
    pub fn unrepaired(mut self) -> Self {
        self.path += "&unrepaired=true";
        self
    }

    /// Also lists the keys whose expired values still take space.
    #[must_use]
    pub fn with_expired(mut self) -> Self {
        self.path += "&expired=true";
        self
    }

    /// Resumes from a cursor.
    #[must_use]
    pub fn from(mut self, cursor: Option<String>) -> Self {
        self.cursor = cursor;
        self
    }

    /// The next page of at most `limit` keys, which may be empty. `None` after the last page.
    pub async fn next(&mut self, limit: usize) -> anyhow::Result<Option<KeysView>> {
        let parameters = format!("limit={}", limit.min(MAX_KEYS));
        self.fetch(&parameters, |page: &KeysView| &page.next).await
    }

    /// Counts the next page of at most `limit` keys. `None` after the last page.
    pub async fn count_next(&mut self, limit: usize) -> anyhow::Result<Option<CountView>> {
        let parameters = format!("count=true&limit={}", limit.min(MOST_COUNTED));
        self.fetch(&parameters, |page: &CountView| &page.next).await
    }

    async fn fetch<Page: DeserializeOwned>(
        &mut self,
        parameters: &str,
        next_of: fn(&Page) -> &Option<String>,
    ) -> anyhow::Result<Option<Page>> {
        if self.is_done {
            return Ok(None);
        }
        let mut path = format!("{}&{parameters}", self.path);
        if let Some(cursor) = &self.cursor {
            path += &format!("&cursor={cursor}");
        }
        let response =
            self.client.send_again(|| self.client.request("GET", &path).timeout(LONGEST)).await?;
        anyhow::ensure!(response.status.is_success(), problem(&response));
        let page: Page =
            serde_json::from_slice(&response.body).context("the response can't be read")?;
        self.cursor.clone_from(next_of(&page));
        self.is_done = self.cursor.is_none();
        Ok(Some(page))
    }

    /// Whether the listing has at least one key.
    pub async fn has_keys(mut self) -> anyhow::Result<bool> {
        while let Some(page) = self.next(1).await? {
            if !page.keys.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Like [`Self::has_keys`], but an error response also gives `true`. Fails only if no node responds.
    pub async fn may_have_keys(self) -> anyhow::Result<bool> {
        self.has_keys()
            .await
            .or_else(|error| if error.is::<Unanswered>() { Err(error) } else { Ok(true) })
    }
}

/// Sends operations as a batch, and retries those that fail transiently. Returns the results in order.
pub async fn run_batch(
    client: &Client,
    parameters: &str,
    operations: Vec<Value>,
) -> anyhow::Result<Vec<OperationResult<'static>>> {
    let mut results = BTreeMap::new();
    let keep = |at, result| {
        results.insert(at, result);
        Ok(())
    };
    run_batch_with(client, parameters, operations, keep).await?;
    Ok(results.into_values().collect())
}

/// Like [`run_batch`], but gives each result to `ended` with the index of its operation, in any order. The values of all
/// reads together may not fit in memory.
pub async fn run_batch_with(
    client: &Client,
    parameters: &str,
    operations: Vec<Value>,
    mut ended: impl FnMut(usize, OperationResult<'static>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let path = format!("/v1/batch?timeout=30s&{parameters}");
    let mut retries = Retries::new(Patience::Brief);
    let mut left: Vec<usize> = (0..operations.len()).collect();
    while !left.is_empty() {
        let asked = client.first();
        let body =
            json!({"operations": left.iter().map(|at| &operations[*at]).collect::<Vec<_>>()});
        let answer =
            client.send_again(|| client.request("POST", &path).repeatable().json(&body)).await?;
        let answer: BatchResults<'static> = read(&json(&answer)?)?;
        anyhow::ensure!(answer.results.len() == left.len(), "the response lacks results");
        let mut passing = Vec::new();
        let mut limited = 0;
        for (at, result) in left.iter().zip(answer.results) {
            match &result {
                OperationResult::Failed(failed) if may_pass(failed.status) => {
                    limited += usize::from(failed.code == RATE_LIMITED);
                    passing.push((*at, result));
                }
                _ => ended(*at, result)?,
            }
        }
        if passing.len() == left.len() && limited < left.len() {
            if !retries.pause().await {
                return passing.into_iter().try_for_each(|(at, result)| ended(at, result));
            }
            client.turn_from(asked);
        } else if limited > 0 {
            client.wait_for_rate(None).await;
        }
        left = passing.into_iter().map(|(at, _)| at).collect();
    }
    Ok(())
}

/// The operation of a batch that reads a key.
pub fn read_of(bucket: &Bucket, key: &Key) -> Value {
    let mut read = json!(KeyName::of(key.as_bytes()));
    read["method"] = "GET".into();
    read["bucket"] = bucket.as_str().into();
    read
}

/// Reads a key that is too large for a batch. `None` if it has no value.
pub async fn read_large(
    client: &Client,
    bucket: &Bucket,
    key: &Key,
    level: Level,
) -> anyhow::Result<Option<KeyView>> {
    let mut pages = Pages::new(client.clone(), bucket, Some(level))
        .with("prefix", Some(OsStr::from_bytes(key.as_bytes())))
        .with("values", Some("true".as_ref()));
    while let Some(page) = pages.next(1).await? {
        if let Some(first) = page.keys.into_iter().next() {
            let is_it = match KeyName::of(key.as_bytes()) {
                KeyName::Text(text) => first.key == Some(text.into()),
                KeyName::Base64(text) => first.key64 == Some(text),
            };
            return Ok(is_it.then_some(first));
        }
    }
    Ok(None)
}
