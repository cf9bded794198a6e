//! Inspects the machines' data, and explains why replicas have not converged.

use std::sync::Arc;

use super::CONVERGES;
use crate::evidence::{KeyEvidence, Violation};
use crate::world::{World, node_id, node_number};
use starling_node::{Clock, Node};
use starling_protocol::causality::Record;
use starling_storage::schema::{parse_hint_key, parse_noted_key, parse_record_key, record_key};
use starling_storage::{Cached, Space, Store};
use starling_types::{KeyPath, NodeId, VnodeId};

/// Explains why the replicas have not converged. Returns an empty string if they have.
pub(super) async fn why_unconverged(world: &World) -> String {
    for (number, node) in serving(world) {
        let incomplete = node.incomplete_vnodes();
        let open =
            incomplete.iter().filter(|(_, replicas)| replicas.iter().all(|id| is_there(world, id)));
        if let Some((vnode, _)) = open.clone().next() {
            return format!("{} of node-{} is incomplete", vnode, number + 1);
        }
        if let Some(path) = damaged(world, number) {
            return format!("the record of {path:?} on node-{} is damaged", number + 1);
        }
        if let Some(path) = left_over(world, number, &node).filter(|_| world.scenario.deceives()) {
            return format!("node-{} holds {path:?}, left by an earlier layout", number + 1);
        }
        let quarantined = quarantined(world, number);
        if quarantined > 0 {
            return format!("node-{} has {quarantined} damaged keys", number + 1);
        }
        let hints = hints(world, number);
        if let Some(target) = hints.first() {
            return format!("node-{} keeps {} hints, one for {target}", number + 1, hints.len());
        }
    }
    let mut differing = Vec::new();
    equal(world, &mut differing);
    differing.pop().map_or(String::new(), |violation| violation.text)
}

/// Finds a key with a damaged record on a machine. A read or the scrub will eventually detect the damage.
pub(super) fn damaged(world: &World, number: usize) -> Option<KeyPath> {
    let running = world.machines[number].running()?;
    let records = running.disk.memory().entries(Space::Records);
    let is_damaged = |stored: &bytes::Bytes| Record::from_stored_bytes(stored.clone()).is_err();
    let (key, _) = records.into_iter().find(|(_, stored)| is_damaged(stored))?;
    parse_record_key(&key).ok().map(|(_, path)| path)
}

/// Finds a key stored in a vnode that no longer owns it. A rolled-back disk can cause this. The scrub drops such keys.
pub(super) fn left_over(world: &World, number: usize, node: &Node) -> Option<KeyPath> {
    let running = world.machines[number].running()?;
    let records = running.disk.memory().entries(Space::Records);
    let mut places = records.iter().filter_map(|(key, _)| parse_record_key(key).ok());
    places.find(|(vnode, path)| node.is_left_over(*vnode, path)).map(|(_, path)| path)
}

/// Counts a machine's keys that are in quarantine because of damage.
pub(super) fn quarantined(world: &World, number: usize) -> usize {
    let running = world.machines[number].running();
    running.map_or(0, |running| running.disk.memory().entries(Space::Quarantine).len())
}

/// The targets of a machine's deliverable hints.
pub(super) fn hints(world: &World, number: usize) -> Vec<String> {
    let Some(running) = world.machines[number].running() else { return Vec::new() };
    let entries = running.disk.memory().entries(Space::Hints);
    let targets = entries.iter().filter_map(|(key, _)| {
        let (target, _, path) = parse_hint_key(key).expect("nodes write keys of the schema");
        match target {
            Some(target) if is_there(world, &target) => Some(format!("{target}: {path:?}")),
            Some(_) => None,
            None => Some(format!("any: {path:?}")),
        }
    });
    targets.collect()
}

/// The rows of a machine's purge queue (`Space::Deletes`) for keys that are deleted or expire soon. Skips rows whose
/// purge date is far in the future: a clock that was a year ahead may have set that date.
pub(crate) fn deleted(world: &World, number: usize) -> Vec<bytes::Bytes> {
    const SOON_MS: u64 = 3_600_000;
    let machine = &world.machines[number];
    let Some(running) = machine.running() else { return Vec::new() };
    let soon_ms = machine.clock.wall_ms() + SOON_MS;
    let noted = running.disk.memory().entries(Space::Deletes).into_iter().map(|(key, _)| key);
    noted.filter(|key| parse_noted_key(key).is_ok_and(|noted| noted.from_ms < soon_ms)).collect()
}

/// Whether a node can serve.
pub(super) fn is_there(world: &World, id: &NodeId) -> bool {
    world.is_in_service(node_number(id))
}

/// Whether some node's copy of the vnode is still incomplete. The checks skip such a vnode, because its repair may need
/// a replica that is permanently gone.
pub(super) fn is_beyond_repair(world: &World, vnode: VnodeId) -> bool {
    serving(world).any(|(_, node)| {
        node.incomplete_vnodes().iter().any(|(incomplete, _)| *incomplete == vnode)
    })
}

pub(crate) fn serving(world: &World) -> impl Iterator<Item = (usize, Arc<Node>)> {
    world.in_service().filter_map(|machine| {
        let node = machine.running().and_then(|running| running.serving())?;
        Some((machine.number, node))
    })
}

/// Checks that the replicas of each key are identical.
pub(super) fn equal(world: &World, violations: &mut Vec<Violation>) {
    for key in last_state(world) {
        let Some((first, record)) = key.finals.first() else { continue };
        if let Some((other, _)) = key.finals.iter().find(|(_, other)| other != record) {
            let first = node_id(*first);
            let other = node_id(*other);
            let text = format!("{first} and {other} differ\n{}", key.story(|_, _| false));
            return violations.push(Violation::new(CONVERGES, text));
        }
    }
}

/// Collects the current records of each key's replicas.
pub(crate) fn last_state(world: &World) -> Vec<KeyEvidence> {
    let mut versions = world.observer.versions();
    let mut purged = world.observer.purged();
    let nodes: Vec<(usize, Arc<Node>)> = serving(world).collect();
    let key = |key: usize| {
        let path = world.path(key);
        let place = nodes.first().and_then(|(_, node)| node.place_of(&path));
        let finals = nodes.iter().filter_map(|(number, _)| {
            let (vnode, replicas) = place.as_ref()?;
            let counts = replicas.contains(&node_id(*number)) && !is_beyond_repair(world, *vnode);
            counts.then_some(())?;
            let running = world.machines[*number].running()?;
            let stored =
                running.disk.memory().get_cached(Space::Records, &record_key(*vnode, &path));
            let record = match stored {
                Ok(Cached::Hit(Some(bytes))) => Record::from_stored_bytes(bytes).ok()?,
                _ => Record::absent(),
            };
            Some((*number, record))
        });
        KeyEvidence {
            plan: world.scenario.keys[key].clone(),
            attempts: Vec::new(),
            mints: Vec::new(),
            finals: finals.collect(),
            versions: versions.remove(&path).unwrap_or_default(),
            purged: purged.remove(&path).unwrap_or_default(),
        }
    };
    (0..world.scenario.keys.len()).map(key).collect()
}
