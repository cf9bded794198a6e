//! Edits in a document bucket. Each one increments two counters, adds to two sets, and may remove from one of them.
//!
//! An example document is `{"count": 2, "sum": 12, "all": ["v5", "v7"], "open": ["v7"]}`. In every read, `count` must
//! equal the length of `all`, and `sum` the sum of the numbers in `all`.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::json;

use super::{BucketKind, Workload, sets};
use crate::client::Client;
use crate::history::{Kind, Outcome};
use crate::judge::{Evidence, KeyUse};
use crate::report::{Anomaly, Finding};

pub(super) const WORKLOAD: Workload = Workload {
    name: "counters",
    bucket: BucketKind::Documents,
    step: |client| Box::pin(step(client)),
    check,
};

const KEYS: u64 = 2;

/// A key keeps only 128 receipts to detect duplicates. Each retried write uses up one, and the active senders need the
/// rest. So if a key has more retried writes than this, the check tolerates increments that were counted twice.
const MAX_REPEATED: usize = 64;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Document<'a> {
    count: usize,
    sum: u64,
    #[serde(borrow)]
    all: Vec<&'a str>,
    open: Vec<&'a str>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Edit<'a> {
    #[serde(borrow)]
    add: BTreeMap<&'a str, Vec<&'a str>>,
    remove: BTreeMap<&'a str, Vec<&'a str>>,
}

fn parse<'a, T: Deserialize<'a> + Default>(values: &'a [String]) -> T {
    values.first().and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default()
}

fn number(element: &str) -> u64 {
    element.trim_start_matches('v').parse().unwrap_or(0)
}

/// The elements of `all` that a document shows, or that an edit adds.
fn elements(values: &[String]) -> BTreeSet<&str> {
    let added = parse::<Edit<'_>>(values).add.remove("/all").unwrap_or_default();
    parse::<Document<'_>>(values).all.into_iter().chain(added).collect()
}

async fn step(client: &mut Client<'_>) {
    let key = client.recent_key(KEYS);
    let seen = if client.steps.is_multiple_of(3) { client.get(&key).await } else { None };
    let values = seen.map(|seen| seen.item.values).unwrap_or_default();
    let new = client.unique();
    let removed = parse::<Document<'_>>(&values).open.pop();
    let edit = json!({
        "increment": {"/count": 1, "/sum": number(&new)},
        "add": {"/all": [&new], "/open": [&new]},
        "remove": {"/open": Vec::from_iter(removed)},
    });
    client.edit(&key, &edit).await;
}

fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let found = evidence.keys.iter().filter_map(|(key, uses)| {
        let edits = KeyEdits::of(uses);
        let mut reads = uses.iter().filter(|it| it.operation.kind != Kind::Write);
        reads.find_map(|read| {
            let (anomaly, detail, write) = edits.fault_in(read)?;
            let operations = write.into_iter().chain([read]).map(|it| it.operation);
            Some(Finding {
                detail: Some(detail),
                ..evidence.finding(anomaly, Some(key), operations)
            })
        })
    });
    found.chain(sets::check_growth(evidence, elements)).collect()
}

/// The edits of one key, by the elements that they add and remove.
struct KeyEdits<'a> {
    adds: BTreeMap<&'a str, &'a KeyUse<'a>>,
    removes: BTreeMap<&'a str, Vec<&'a KeyUse<'a>>>,
    counts_once: bool,
}

impl<'a> KeyEdits<'a> {
    fn of(uses: &'a [KeyUse<'a>]) -> Self {
        let mut adds = BTreeMap::new();
        let mut removes = BTreeMap::<_, Vec<_>>::new();
        let writes = || uses.iter().filter(|it| it.operation.kind == Kind::Write);
        for write in writes() {
            adds.extend(elements(write.values).into_iter().map(|element| (element, write)));
            let removed = parse::<Edit<'_>>(write.values).remove.into_values().flatten();
            removed.for_each(|element| removes.entry(element).or_default().push(write));
        }
        let repeated = writes().filter(|it| it.operation.may_have_written() && !is_sent_once(it));
        Self { adds, removes, counts_once: repeated.count() <= MAX_REPEATED }
    }

    /// Finds a part of a read that the edits don't explain. Also returns the edit that contradicts it, if any.
    fn fault_in(&self, read: &KeyUse<'_>) -> Option<(Anomaly, String, Option<&'a KeyUse<'a>>)> {
        let Document { count, sum, all, open } = parse(read.values);
        let expected = (all.len(), all.iter().map(|element| number(element)).sum());
        let is_too_low = count < expected.0 || sum < expected.1;
        if (count, sum) != expected && (self.counts_once || is_too_low) {
            let detail =
                format!("count and sum are {:?}, but the elements give {expected:?}", (count, sum));
            return Some((Anomaly::WrongCount, detail, None));
        }
        let open = BTreeSet::from_iter(open);
        all.into_iter().chain(open.iter().copied()).find_map(|element| {
            let add = self.adds.get(element).copied();
            let mut removes = self.removes.get(element).into_iter().flatten().copied();
            match add {
                None => Some((Anomaly::UnknownValue, format!("nobody added {element}"), None)),
                Some(it) if !it.operation.may_have_written() => {
                    Some((Anomaly::FailedWriteShown, format!("{element} is there"), add))
                }
                Some(_) if !open.contains(element) => (!removes
                    .any(|it| it.operation.may_have_written()))
                .then(|| (Anomaly::LostWrite, format!("nobody removed {element} from open"), add)),
                // Check only adds that were sent once. A delayed duplicate of an add may legitimately restore a removed
                // element.
                Some(it) if is_sent_once(it) && read.operation.is_fresh_read() => removes
                    .find(|remove| {
                        it.precedes(remove)
                            && remove.is_acknowledged()
                            && is_sent_once(remove)
                            && remove.precedes(read)
                    })
                    .map(|remove| {
                        (Anomaly::CameBack, format!("{element} is still open"), Some(remove))
                    }),
                Some(_) => None,
            }
        })
    }
}

fn is_sent_once(write: &KeyUse<'_>) -> bool {
    write.operation.outcome == Outcome::Ok && write.operation.attempts.len() <= 1
}
