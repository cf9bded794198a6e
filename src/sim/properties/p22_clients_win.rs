//! P22: a quorum read shows a client's acknowledged write, although an undo or a touch has written the key at the same time.

use serde_json::{Value, json};
use tokio::time::Instant;

use super::p17_merged_documents::KeyStory;
use crate::evidence::Violation;

const NAME: &str = "P22 clients win";

/// The last write of a client to a key.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientWrite {
    Put,
    Delete,
    SetTitle,
    DeleteTitle,
}

/// A client's write that a quorum has acknowledged.
pub(crate) struct Rival {
    pub write: ClientWrite,
    pub acknowledged: Instant,
}

impl ClientWrite {
    /// The value or the edit. `None` for a DELETE.
    pub(crate) fn body(self) -> Option<Value> {
        match self {
            Self::Put => Some(json!({"title": "client", "same": 1})),
            Self::Delete => None,
            Self::SetTitle => Some(json!({"set": {"/title": "client"}})),
            Self::DeleteTitle => Some(json!({"delete": ["/title"]})),
        }
    }

    fn is_in(self, shown: Option<&Value>) -> bool {
        match self {
            Self::Put | Self::Delete => shown == self.body().as_ref(),
            Self::SetTitle => shown.is_some_and(|json| json["title"] == "client"),
            Self::DeleteTitle => shown.is_some_and(|json| json["title"].is_null()),
        }
    }
}

pub(crate) fn check(key: &str, story: &KeyStory) -> Option<Violation> {
    let Rival { write, acknowledged } = story.rival.as_ref()?;
    let later = story.reads.iter().filter(|it| !it.covers.is_empty() && it.begun >= *acknowledged);
    let mut shown = later.map(|read| serde_json::from_slice::<Value>(read.json.as_ref()?).ok());
    let wrong = shown.find(|shown| !write.is_in(shown.as_ref()))?.unwrap_or_default();
    Some(Violation::new(NAME, format!("{key}: a read shows {wrong} after the client's {write:?}")))
}
