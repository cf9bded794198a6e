//! Fetches pages of changes from a node, in the form in which a history stores them.

use anyhow::ensure;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;
use starling_client::Request;

use super::file::{Change, KeyState};
use starling_admin::client::Client;
use starling_admin::dump::Entry;
use starling_admin::pages::MAX_KEYS;
use starling_api::feed::{ChangeView, DeletedKeyView};
use starling_types::Bucket;

/// A longer position is sent as a body, because proxies limit the length of URLs.
const LONGEST_IN_URL: usize = 2_000;

/// Nodes end a page at about this size.
const FULL_BYTES: u64 = 2 << 20;

/// Only a page with a large key exceeds this size.
pub const USUAL_BYTES: u64 = 5 << 20;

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
    /// A page of any size. One key can have many megabytes.
    Large,
    /// The same request, but a response above [`USUAL_BYTES`] is left empty.
    Usual,
    /// One key without its value. It only shows whether anything has changed.
    Probe,
}

/// The bounds of a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageBounds {
    pub size: PageSize,
    /// A node reads the records of at least this many changes, even if only one fits into the page.
    keys: usize,
}

impl PageBounds {
    pub const fn new(size: PageSize) -> Self {
        Self { size, keys: MAX_KEYS }
    }

    /// The bounds of the next request. `page` is `None` if this size was too small.
    pub fn after(self, page: Option<&FeedPage>) -> Self {
        let Some(page) = page else {
            return Self {
                size: if self.size == PageSize::Usual { PageSize::Large } else { PageSize::Usual },
                ..self
            };
        };
        let bytes: u64 = page.changes.iter().map(|it| it.state.len() as u64).sum();
        let size = match page.caught_up {
            true if page.changes.is_empty() => PageSize::Probe,
            false if bytes > USUAL_BYTES => PageSize::Large,
            _ => PageSize::Usual,
        };
        Self {
            size,
            keys: MAX_KEYS.min(if bytes > FULL_BYTES {
                page.changes.len() + 1
            } else {
                8 * self.keys
            }),
        }
    }
}

/// The request for the page after a position. The node has `seconds` for it, and does not wait for changes.
pub fn page_request(
    node: &Client,
    bucket: &Bucket,
    since: &str,
    PageBounds { size, keys }: PageBounds,
    seconds: u64,
) -> Request {
    let (values, limit) = if size == PageSize::Probe { (false, 1) } else { (true, keys) };
    let path = format!("/v1/changes/{bucket}?values={values}&limit={limit}&timeout={seconds}s");
    let request = match since.len() > LONGEST_IN_URL {
        true => {
            node.request("POST", &path).header("content-type", "text/plain").body(since.to_owned())
        }
        false => node.request("GET", &format!("{path}&since={since}")),
    };
    if size == PageSize::Usual { request.skip_body_above(USUAL_BYTES) } else { request }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_keys_are_requested_while_values_are_large() {
        let mut bounds = PageBounds::new(PageSize::Usual);
        let next = [8 << 20, 3 << 20, 1, 1, 1].map(|bytes| {
            let changes = vec![Change { key: "k".into(), state: vec![0; bytes].into() }];
            let page = FeedPage {
                changes,
                next: String::new(),
                reset: false,
                caught_up: false,
                revision: None,
            };
            bounds = bounds.after(Some(&page));
            (bounds.size == PageSize::Large, bounds.keys)
        });
        assert_eq!(next, [(true, 2), (false, 2), (false, 16), (false, 128), (false, 1_000)]);
    }
}
