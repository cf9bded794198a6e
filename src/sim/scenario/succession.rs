//! Scenarios that change a bucket's `n` several times in quick succession. Each `n` has its own replica table, so each
//! transition moves the bucket to another table. Either one bucket goes back and forth (3, 5, 3, 1), or two buckets
//! take turns moving to the same table.
//!
//! Each transition then runs into the leftovers of the previous one:
//!
//! - records still to be handed over and dropped, in vnodes that other buckets use
//! - the purge numbers of two vnodes of one partition
//! - the actors of vnodes that a bucket leaves and returns to
//!
//! Some scenarios keep few faults, so that keys are deleted and purged between transitions. Others keep all faults,
//! which prevents those purges.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::operators::RESIZED_BUCKET;
use super::{Action, Fault, KeyKind, PlannedAction, PlannedFault, Scenario};

/// Mixed into the seed to get an independent random stream. Chosen so that the older seeds in
/// `tests/simulator/seeds.txt` keep their scenarios.
const APART: u64 = 0x5acc_e551_051c;

/// The percentage of seeds that are selected, among those without another special scenario.
const PERCENT: u32 = 15;

/// Half of the [`KeyKind::Free`] keys move to this bucket.
const OTHER_BUCKET: &str = "other";

/// The latest time at which a transition is requested.
const LAST_AT_MS: u64 = 50_000;

/// Adds the transitions, if the seed is selected.
pub(super) fn turn_some(scenario: &mut Scenario) {
    let mut random = StdRng::seed_from_u64(scenario.seed ^ APART);
    if random.random_ratio(PERCENT, 100) {
        turn(scenario, &mut random);
    }
}

fn turn(scenario: &mut Scenario, random: &mut StdRng) {
    if random.random_bool(0.5) {
        calm_down(scenario, random);
    }
    let buckets = match random.random_range(0..8) {
        0 => vec![RESIZED_BUCKET],
        1 => vec![RESIZED_BUCKET, "registers"],
        2 => vec![RESIZED_BUCKET, "chains"],
        3 => vec![RESIZED_BUCKET, "lww"],
        _ => vec![RESIZED_BUCKET, OTHER_BUCKET],
    };
    if buckets.contains(&OTHER_BUCKET) {
        divide(scenario);
    }
    let changes = match (buckets.as_slice(), random.random_range(0..10)) {
        ([first, second], 0..=2) => in_its_place(scenario, random, [*first, *second]),
        ([first, second], 3..=5) => on_its_heels(scenario, random, [*first, *second]),
        _ => changes(scenario, random, &buckets),
    };
    scenario.operators.extend(changes);
    // The sort is stable, so actions with `is_in_turn` keep their order.
    scenario.operators.sort_by_key(|planned| planned.at_ms);
}

/// Drops most faults, and all that lose data, so that transitions finish and leave time for purges.
fn calm_down(scenario: &mut Scenario, random: &mut StdRng) {
    scenario.faults.retain(|planned| {
        let is_lasting = matches!(planned.fault, Fault::Weather(_) | Fault::ClockJump { .. });
        !planned.fault.loses_data() && !is_lasting && random.random_bool(0.3)
    });
    scenario.operators.retain(|planned| {
        matches!(planned.action, Action::Join { .. } | Action::Leave { .. })
            && random.random_bool(0.3)
    });
}

/// Moves half of the [`KeyKind::Free`] keys to another bucket.
fn divide(scenario: &mut Scenario) {
    let free = scenario.keys.iter_mut().filter(|key| key.kind == KeyKind::Free);
    for key in free.skip(1).step_by(2) {
        key.bucket = OTHER_BUCKET;
    }
}

/// Plans resizes in which two buckets take turns in an otherwise unused replica table:
///
/// 1. Bucket `second` moves into the table, and out again.
/// 2. Bucket `first` moves in, before the records that `second` left behind are removed.
/// 3. After some keys have been purged, `first` moves out and `second` moves in again.
fn in_its_place(
    scenario: &Scenario,
    random: &mut StdRng,
    [first, second]: [&'static str; 2],
) -> Vec<PlannedAction> {
    let home = scenario.replication_factor;
    let away = size_of_its_own(scenario, random);
    let there = random.random_range(4_000..10_000);
    let back = there + random.random_range(1_000..10_000);
    let gone = back + random.random_range(9_000..20_000);
    vec![
        resize(there, second, away),
        resize(back, second, home),
        resize(back, first, away),
        resize(gone, first, home),
        resize(gone, second, away),
    ]
}

/// Plans resizes that move both buckets to a new replica table in quick succession. Slow disks ensure that the first
/// bucket's old records still exist when the second bucket moves. Only the old table has had purges by then, so the two
/// tables' purge counters differ.
fn on_its_heels(
    scenario: &mut Scenario,
    random: &mut StdRng,
    [first, second]: [&'static str; 2],
) -> Vec<PlannedAction> {
    let home = scenario.replication_factor;
    let away = size_of_its_own(scenario, random);
    let at_ms = random.random_range(15_000..20_000);
    let slow = random.random_range(0..scenario.nodes);
    let slow = [slow, (slow + 1) % scenario.nodes];
    let slow_disk = |node| PlannedFault { at_ms, for_ms: 35_000, fault: Fault::SlowDisk { node } };
    scenario.faults = slow.into_iter().map(slow_disk).collect();
    scenario.gc_grace = Duration::from_secs(2);
    // Use few partitions, so that a slow disk can drop them in time.
    scenario.partitions = 16;
    vec![
        resize(at_ms, first, away),
        resize(at_ms, second, away),
        resize(at_ms, first, home),
        resize(at_ms, second, home),
    ]
}

/// Picks an n other than the default, so that only resized buckets use its table.
fn size_of_its_own(scenario: &Scenario, random: &mut StdRng) -> u8 {
    let others: Vec<u8> =
        [1, 2, 5].into_iter().filter(|n| *n != scenario.replication_factor).collect();
    others[random.random_range(0..others.len())]
}

fn resize(at_ms: u64, bucket: &'static str, n: u8) -> PlannedAction {
    let action = Action::Resize { bucket, n };
    // Any node that is up takes the request.
    PlannedAction { at_ms, through: 0, action, is_in_turn: true }
}

/// Plans resizes, sorted by time. Each gives its bucket a different n, provided that all earlier resizes succeed.
fn changes(
    scenario: &Scenario,
    random: &mut StdRng,
    buckets: &[&'static str],
) -> Vec<PlannedAction> {
    let mut sizes = vec![scenario.replication_factor; buckets.len()];
    let mut at_ms = random.random_range(4_000..25_000);
    let mut which = 0;
    let mut changes = Vec::new();
    for _ in 0..random.random_range(3..=7) {
        let n = next_size(random, &sizes, which);
        sizes[which] = n;
        let through = random.random_range(0..scenario.nodes);
        changes.push(PlannedAction { through, ..resize(at_ms, buckets[which], n) });
        // Usually switch to the other bucket for the next resize.
        if random.random_bool(0.7) {
            which = (which + 1) % buckets.len();
        }
        if random.random_bool(0.4) {
            at_ms = (at_ms + random.random_range(1_000..10_000)).min(LAST_AT_MS);
        }
    }
    changes
}

/// Picks a new n for a bucket, often the current n of the other bucket.
fn next_size(random: &mut StdRng, sizes: &[u8], which: usize) -> u8 {
    let elsewhere = sizes[(which + 1) % sizes.len()];
    if elsewhere != sizes[which] && random.random_bool(0.6) {
        return elsewhere;
    }
    let others: Vec<u8> = [1, 2, 3, 5].into_iter().filter(|n| *n != sizes[which]).collect();
    others[random.random_range(0..others.len())]
}
