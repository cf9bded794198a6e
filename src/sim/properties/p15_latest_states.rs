//! P15: a reader of the change feed ends up with the bucket's contents, and never sees a key go back to an older state.

use std::collections::BTreeMap;

use crate::evidence::Violation;
use crate::followers::reader::{BucketCopy, dots_of};
use crate::phases::last_state;
use crate::scenario::KeyKind;
use crate::world::World;
use starling_node::Clock;
use starling_protocol::causality::{Context, Liveness, Resolve};
use starling_types::{Key, KeyPath};

pub(crate) const NAME: &str = "P15 latest states";

/// An expiry this recent may not be in the feed yet.
const JUST_EXPIRED_MS: u64 = 2_000;

/// Checks a reader after the replicas have converged.
pub(crate) fn check(world: &World, copy: &BucketCopy, is_caught_up: bool) -> Option<Violation> {
    let is_whole = world.machines.iter().all(|machine| machine.retired().is_none());
    let wrong = match is_caught_up {
        true => missed(world, copy),
        false => is_whole.then(|| format!("a reader of {} never catches up", copy.bucket)),
    };
    wrong.or_else(|| gone_back(world, copy)).map(|text| Violation::new(NAME, text))
}

/// A key whose latest state the reader lacks.
fn missed(world: &World, copy: &BucketCopy) -> Option<String> {
    let now_ms = world.machines[0].clock.wall_ms();
    last_state(world).iter().enumerate().find_map(|(number, key)| {
        let path = world.path(number);
        let (_, record) = key.finals.first().filter(|_| path.bucket == copy.bucket)?;
        let policy = if key.plan.kind == KeyKind::Lww { Resolve::Lww } else { Resolve::Siblings };
        let shown = dots_of(&record.at(now_ms).shown(policy));
        // Skip values whose expiry is recent or in the future: a node with a fast clock may have shown them as deleted.
        let is_open = record.expires_between(now_ms - JUST_EXPIRED_MS, u64::MAX - 1);
        (!is_open && !copy.has(&path.key, &shown)).then(|| {
            format!("{} holds {shown:?}, but a reader has {}", key.name(), copy.describe(&path.key))
        })
    })
}

/// Finds a key for which the reader received a state that does not cover the previous state.
pub(crate) fn gone_back(world: &World, copy: &BucketCopy) -> Option<String> {
    if world.scenario.loses_data() {
        return None;
    }
    let purged = world.observer.purged();
    let mut last = BTreeMap::<&Key, &Context>::new();
    copy.received.iter().find_map(|received| {
        let before = last.insert(&received.key, &received.context)?;
        let path = KeyPath { bucket: copy.bucket.clone(), key: received.key.clone() };
        let mut seen = purged.get(&path).cloned().unwrap_or_default();
        seen.join(&received.context);
        (!seen.covers(before))
            .then(|| format!("{path:?} went back from {before:?} to {:?}", received.context))
    })
}
