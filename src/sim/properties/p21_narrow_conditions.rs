//! P21: a write whose condition is the ETag or the context of an earlier response removes only edits that this response
//! has shown. That also holds if two conditions win on different replicas.

use std::collections::BTreeMap;

use tokio::time::Instant;

use super::p17_merged_documents::{DocumentRead, KeyStory};
use crate::evidence::Violation;

const NAME: &str = "P21 narrow conditions";

/// A set of edits of one key: edit 7 is bit 7.
pub(crate) type EditSet = i64;

/// The writes of a key from which only conditional writes remove anything.
#[derive(Default)]
pub(crate) struct ConditionStory {
    /// For each edit, the time at which a quorum acknowledged it.
    pub edits: Vec<Option<Instant>>,
    /// The conditional writes that may have been applied, by their `Idempotency-Key`.
    pub removals: BTreeMap<u64, Removal>,
}

pub(crate) struct Removal {
    pub begun: Instant,
    /// The edits in the response that the condition came from.
    pub seen: EditSet,
}

/// Checks each quorum read of a key.
pub(crate) fn check(key: &str, story: &KeyStory) -> Option<Violation> {
    let mut reads = story.reads.iter().filter(|read| !read.covers.is_empty());
    let lost = reads.find_map(|read| lost_edit(read, &story.conditions))?;
    let text = format!("{key}: edit {lost} is missing, and no conditional write had seen it");
    Some(Violation::new(NAME, text))
}

fn lost_edit(read: &DocumentRead, story: &ConditionStory) -> Option<usize> {
    let document: serde_json::Value =
        serde_json::from_slice(read.json.as_deref().unwrap_or_default()).unwrap_or_default();
    let shown: EditSet = document["edits"].as_i64().unwrap_or(0);
    let removals = story.removals.values().filter(|removal| removal.begun <= read.ended);
    let explained = removals.fold(shown, |edits, removal| edits | removal.seen);
    let is_due = |number: &usize| story.edits[*number].is_some_and(|at| at < read.begun);
    (0..story.edits.len()).filter(is_due).find(|number| explained & (1 << number) == 0)
}
