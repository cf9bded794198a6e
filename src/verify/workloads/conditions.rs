//! Conditional writes of a document, with the ETag and the context of each write's response as their conditions.
//!
//! Each edit of a key adds another power of two to `/edits`. So the number in its response names all edits that its
//! client has seen. Each conditional write removes `/edits`, and must not remove any other edit with it. That also holds
//! if two conditions win on different replicas.

use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use reqwest::Method;
use serde_json::{Value, json};

use super::{BucketKind, Workload};
use crate::client::{Client, HeldToken};
use crate::history::Kind;
use crate::judge::{Evidence, KeyUse};
use crate::nodes::Response;
use crate::report::{Anomaly, Finding};

pub(super) const WORKLOAD: Workload = Workload {
    name: "conditions",
    bucket: BucketKind::Documents,
    step: |client| Box::pin(step(client)),
    check,
};

/// The number of edits that are sent at once. A node makes one version of the edits that wait for a key.
const AT_ONCE: u32 = 5;

/// How often a key gets such edits. The tokens of conditional writes are tried after the next edits.
const BURSTS: u32 = 2;

async fn step(client: &mut Client<'_>) {
    let key = format!("k{}-{}", client.number, client.steps);
    let mut tokens = Vec::new();
    for burst in 0..BURSTS {
        let edit = |place| json!({"increment": {"/edits": 1_u64 << (burst * AT_ONCE + place)}});
        let edits: Vec<Value> = (0..AT_ONCE).map(edit).collect();
        tokens.extend(client.edit_at_once(&key, &edits).await.iter().flat_map(tokens_in));
        tokens.shuffle(&mut client.random);
        for held in std::mem::take(&mut tokens) {
            let removal = match client.random.random_range(0..3) {
                0 => (Method::DELETE, None),
                1 => (Method::PUT, Some(json!({"put": client.unique()}))),
                _ => (Method::POST, Some(json!({"delete": ["/edits"]}))),
            };
            tokens.extend(client.write_if(&key, removal, held).await.iter().flat_map(tokens_in));
            client.get(&key).await;
        }
    }
}

fn tokens_in(response: &Response) -> Vec<HeldToken> {
    let seen = response.json()["counters"]["/edits"].as_u64().unwrap_or(0);
    let held = |(source, header)| {
        Some(HeldToken { header, token: response.header(source)?.into(), seen: seen.to_string() })
    };
    let headers = [("etag", "if-match"), ("starling-context", "starling-context")];
    headers.into_iter().filter_map(held).collect()
}

/// The number at a JSON Pointer in the document or the edit of an operation; 0 if there is none.
fn number_at(it: &KeyUse<'_>, pointer: &str) -> u64 {
    let json = it.values.first().and_then(|json| serde_json::from_str::<Value>(json).ok());
    json.and_then(|json| json.pointer(pointer)?.as_u64()).unwrap_or(0)
}

/// The edits that the holder of a write's condition had seen. `None` for a write without a condition.
fn seen_by(write: &KeyUse<'_>) -> Option<u64> {
    write.operation.items.first()?.replaces.first()?.parse().ok()
}

/// Finds the last read of each key that lacks an acknowledged edit, although no conditional write had seen that edit.
fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let added = |edit: &KeyUse<'_>| number_at(edit, "/increment/~1edits");
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        uses.iter().rev().filter(|it| it.operation.is_fresh_read()).find_map(|read| {
            let removals = uses.iter().filter(|it| {
                it.operation.may_have_written() && seen_by(it).is_some() && !read.precedes(it)
            });
            let seen = removals.clone().filter_map(seen_by);
            let explained = seen.fold(number_at(read, "/edits"), |edits, seen| edits | seen);
            let mut due = uses.iter().filter(|it| it.is_acknowledged() && it.precedes(read));
            let edit = due.find(|edit| added(edit) & !explained != 0)?;
            let is_last = read.operation.kind == Kind::LastList;
            let anomaly = if is_last { Anomaly::LostWrite } else { Anomaly::StaleRead };
            let operations = removals.chain([edit, read]).map(|it| it.operation);
            let detail = format!("no conditional write had seen the increment by {}", added(edit));
            Some(Finding {
                detail: Some(detail),
                ..evidence.finding(anomaly, Some(key), operations)
            })
        })
    });
    found.collect()
}
