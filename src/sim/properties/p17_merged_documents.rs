//! P17: a document is the result of its writes. Each edit is applied atomically and at most once. A quorum read shows
//! each edit that a quorum had acknowledged, unless a DELETE may have seen the edit. It shows no edit that a DELETE has
//! seen.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use tokio::time::Instant;

use super::p21_narrow_conditions::ConditionStory;
use super::p22_clients_win::Rival;
use crate::evidence::Violation;

const NAME: &str = "P17 merged documents";

/// A write may still be minted this long after its client gave up. This is well above the request's timeout.
const MINTED_WITHIN: Duration = Duration::from_secs(600);

/// All reads and writes of one key. An edit's number is its index in `writes`.
#[derive(Default)]
pub(crate) struct KeyStory {
    pub writes: Vec<SentWrite>,
    pub reads: Vec<DocumentRead>,
    pub expires: bool,
    pub conditions: ConditionStory,
    pub rival: Option<Rival>,
}

#[derive(Debug)]
pub(crate) struct SentWrite {
    pub site: usize,
    pub is_delete: bool,
    pub begun: Instant,
    pub end: Option<(WriteEnd, Instant)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteEnd {
    NotApplied,
    Unknown,
    Acknowledged { is_quorum: bool, is_sent_once: bool },
}

pub(crate) struct DocumentRead {
    pub begun: Instant,
    pub ended: Instant,
    /// The sites whose quorum writes this read must show. Empty for a read below quorum.
    pub covers: Vec<usize>,
    /// `None` if the key has no value.
    pub json: Option<Bytes>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document {
    count: i64,
    by: BTreeMap<usize, i64>,
    all: BTreeSet<usize>,
}

impl SentWrite {
    fn may_be_applied(&self) -> bool {
        self.end.is_none_or(|(end, _)| end != WriteEnd::NotApplied)
    }

    fn is_sent_once(&self) -> bool {
        matches!(self.end, Some((WriteEnd::Acknowledged { is_sent_once: true, .. }, _)))
    }

    fn is_at_quorum_before(&self, time: Instant) -> bool {
        matches!(self.end, Some((WriteEnd::Acknowledged { is_quorum: true, .. }, ended)) if ended < time)
    }

    fn may_have_seen(&self, other: &Self) -> bool {
        let margin = if self.is_sent_once() { Duration::ZERO } else { MINTED_WITHIN };
        self.may_be_applied() && self.end.is_none_or(|(_, ended)| other.begun <= ended + margin)
    }
}

/// Checks each read of a key.
pub(crate) fn check(key: &str, story: &KeyStory) -> Option<Violation> {
    story.reads.iter().find_map(|read| {
        let json = String::from_utf8_lossy(read.json.as_deref().unwrap_or(b"{}"));
        let fault = match serde_json::from_str(&json) {
            Ok(document) => fault_in(&document, read, story)?,
            Err(error) => error.to_string(),
        };
        Some(Violation::new(NAME, format!("{key}: {fault}, in {json}")))
    })
}

fn fault_in(document: &Document, read: &DocumentRead, story: &KeyStory) -> Option<String> {
    if document.count != document.by.values().sum::<i64>() {
        return Some("the count differs from the edits".into());
    }
    let deletes = || story.writes.iter().filter(|it| it.is_delete && it.begun <= read.ended);
    story.writes.iter().enumerate().filter(|(_, it)| !it.is_delete).find_map(|(number, edit)| {
        let count = document.by.get(&number).copied().unwrap_or(0);
        let is_due = read.covers.contains(&edit.site)
            && !story.expires
            && edit.is_at_quorum_before(read.begun);
        let has_removed = |delete: &SentWrite| {
            delete.site == edit.site
                && edit.is_at_quorum_before(delete.begun)
                && delete.is_at_quorum_before(read.begun)
        };
        let fault = match count {
            0 if is_due && !deletes().any(|delete| delete.may_have_seen(edit)) => "is missing",
            1 if !edit.may_be_applied() => "was reported as not applied",
            1 if is_due && edit.is_sent_once() && deletes().any(has_removed) => "was deleted",
            0 | 1 if edit.is_sent_once() && document.all.contains(&number) != (count == 1) => {
                "was applied only in part"
            }
            0 | 1 => return None,
            _ => "was not applied exactly once",
        };
        Some(format!("edit {number} ({:?}) {fault}", edit.end.map(|(end, _)| end)))
    })
}
