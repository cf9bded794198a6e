//! Fetches pages of changes from a node, in the form in which a history stores them.

use anyhow::ensure;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use starling_client::Request;

use super::file::{Change, KeyState};
use crate::client::Client;
use crate::dump::Entry;
use crate::pages::MAX_KEYS;
use starling_api::feed::{ChangeView, DeletedKeyView};
use starling_types::Bucket;

/// A longer position is sent as a body, which nodes of 0.4.0 reject.
const LONGEST_IN_URL: usize = 2_000;

/// A page of changes, as the API sends it.
#[derive(Deserialize)]
pub struct FeedPage<T = Change> {
    pub changes: Vec<T>,
    pub next: String,
    pub reset: bool,
    pub caught_up: bool,
    pub revision: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageSize {
    Full,
    /// One key without its value. It only shows whether anything has changed.
    Probe,
}

/// The request for the page after a position. The node has `seconds` for it, and does not wait for changes.
pub fn page_request(
    node: &Client,
    bucket: &Bucket,
    since: &str,
    size: PageSize,
    seconds: u64,
) -> Request {
    let (values, limit) = if size == PageSize::Full { (true, MAX_KEYS) } else { (false, 1) };
    let path = format!("/v1/changes/{bucket}?values={values}&limit={limit}&timeout={seconds}s");
    match since.len() > LONGEST_IN_URL {
        true => {
            node.request("POST", &path).header("content-type", "text/plain").body(since.to_owned())
        }
        false => node.request("GET", &format!("{path}&since={since}")),
    }
}

/// Reads the response to a probe. `None` unless a full page would be the same.
pub fn empty_page_in(body: &[u8]) -> anyhow::Result<Option<FeedPage>> {
    let FeedPage::<IgnoredAny> { changes, next, reset, caught_up, revision } =
        serde_json::from_slice(body)?;
    Ok((changes.is_empty() && caught_up && !reset).then(|| FeedPage {
        changes: Vec::new(),
        next,
        reset,
        caught_up,
        revision,
    }))
}

pub fn page_in(body: Bytes) -> anyhow::Result<FeedPage> {
    let FeedPage::<ChangeView> { changes, next, reset, caught_up, revision } =
        serde_json::from_slice(&body)?;
    // One key can have many megabytes.
    drop(body);
    let changes = changes.into_iter().map(change_of).collect::<anyhow::Result<_>>()?;
    Ok(FeedPage { changes, next, reset, caught_up, revision })
}

fn change_of(view: ChangeView) -> anyhow::Result<Change> {
    let (key, state) = match view {
        ChangeView::Written(written) => {
            let state = KeyState::try_from(written.listed)?;
            (state.entry.name()?, serde_json::to_vec(&state)?)
        }
        ChangeView::Deleted(DeletedKeyView { key, key64, deleted, context }) => {
            ensure!(deleted, "a key lacks some of its fields");
            (Entry { key, key64, ..Entry::default() }.name()?, serde_json::to_vec(&context)?)
        }
    };
    Ok(Change { key: Bytes::copy_from_slice(key.as_bytes()), state: state.into() })
}
