//! Writes, moves and deletes JSON values in buckets with indexes, and queries them in small pages.
//!
//! In the ordinary bucket, some values are written as siblings. In the exact bucket, a value may have a *claim*: a
//! number that a unique index allows for only one key of its `group`. Clients set claims, and swap them between keys.

use std::ops::Range;

use rand::RngExt as _;

use super::{BucketKind, Workload};
use crate::client::{Basis, Client};
use crate::history::Query;
use crate::indexed::{BY_CLAIM, BY_TAG, IndexedValue};
use crate::judge::indexes;

pub(super) const QUERIES: Workload = Workload {
    name: "queries",
    bucket: BucketKind::Indexed,
    step: |client| Box::pin(step_in_ordinary(client)),
    check: indexes::check,
};

pub(super) const CLAIMS: Workload = Workload {
    name: "claims",
    bucket: BucketKind::Unique,
    step: |client| Box::pin(step_in_exact(client)),
    check: indexes::check,
};

/// How many keys share one value of the `group` field.
const KEYS: i64 = 5;

/// The values of tags and claims. The range is small, so that keys share values. Its numeric order differs from its
/// text order, which exposes an index that sorts numbers as text.
const NUMBERS: Range<i64> = -2..12;

/// One step in this many is a query.
const STEPS_OF_A_ROUND: u64 = 4;

/// The page sizes, used in rotation. The largest fits all results of a query on one page.
const LIMITS: [usize; 3] = [2, 1_000, 3];

async fn step_in_ordinary(client: &mut Client<'_>) {
    if is_time_to_query(client) {
        return query(client, BY_TAG).await;
    }
    let (key, value) = new_value(client);
    let (value, basis) = match client.random.random_range(0..7) {
        0 => (None, Basis::Blind),
        1 => (Some(IndexedValue { sibling: true, ..value }), Basis::Nothing),
        _ => (Some(value), Basis::Blind),
    };
    client.write(&key, value.as_ref().map(IndexedValue::to_json), basis).await;
}

async fn step_in_exact(client: &mut Client<'_>) {
    if is_time_to_query(client) {
        let index = if client.random.random_bool(0.5) { BY_CLAIM } else { BY_TAG };
        return query(client, index).await;
    }
    let (key, value) = new_value(client);
    let value = match client.random.random_range(0..8) {
        0 => return swap_claims(client).await,
        1 => None,
        2 => Some(value),
        _ => Some(IndexedValue { claim: Some(client.random.random_range(NUMBERS)), ..value }),
    };
    client.write(&key, value.as_ref().map(IndexedValue::to_json), Basis::Blind).await;
}

fn is_time_to_query(client: &Client<'_>) -> bool {
    (client.steps + 1).is_multiple_of(STEPS_OF_A_ROUND)
}

fn key(period: u64, number: i64) -> String {
    format!("k{period}-{}", number % KEYS)
}

/// Picks a key of the current period, and creates a value without a claim. Most values include the key's own number as
/// a tag. This tag survives overwrites, so queries for it must find the key even during a write.
fn new_value(client: &mut Client<'_>) -> (String, IndexedValue) {
    let period = client.period();
    let number = client.random.random_range(0..KEYS);
    let mut tags = Vec::from_iter(client.random.random_bool(0.7).then_some(number));
    for _ in 0..client.random.random_range(0..=2) {
        tags.push(client.random.random_range(NUMBERS));
    }
    let group = client.group(period);
    let id = client.unique();
    (key(period, number), IndexedValue { group, id, tags, ..IndexedValue::default() })
}

/// Swaps the claims and tags of two keys in one atomic batch. A unique index must allow that.
async fn swap_claims(client: &mut Client<'_>) {
    let period = client.period();
    let first = client.random.random_range(0..KEYS);
    let keys = [key(period, first), key(period, first + client.random.random_range(1..KEYS))];
    let Some(seen) = client.get_all(&[&keys[0], &keys[1]]).await else { return };
    let writes = seen.iter().zip(seen.iter().rev()).map(|(own, other)| {
        let other = other.item.values.first().map(|json| IndexedValue::parse(json));
        let group = client.group(period);
        let id = client.unique();
        (own, IndexedValue { group, id, ..other.unwrap_or_default() }.to_json())
    });
    let writes: Vec<_> = writes.collect();
    client.replace_all(&writes).await;
}

/// Queries the keys of one period, usually the current one. Querying older periods can reveal damage from earlier
/// faults.
async fn query(client: &mut Client<'_>, index: &str) {
    let now = client.period();
    let turn = (client.steps / STEPS_OF_A_ROUND) as usize + client.number;
    let period = match client.random.random_range(0..5) {
        0 => client.random.random_range(0..=now),
        1 => now.saturating_sub(1),
        _ => now,
    };
    let number = client.random.random_range(NUMBERS);
    let (equal, start, end) = match client.random.random_range(0..10) {
        0 => (Some(number), None, None),
        1 => (None, Some(number), None),
        2 => (None, None, Some(number)),
        3 => (None, Some(number - 3), Some(number + 3)),
        _ => (None, None, None),
    };
    let index = index.into();
    let group = client.group(period);
    let reverse = turn % 2 == 1;
    let limit = LIMITS[turn % LIMITS.len()];
    client.find(Query { id: 0, index, group, equal, start, end, reverse, limit }).await;
}
