//! The two phases of a run. The safety phase has load and faults, and must lose no data. The liveness phase has no
//! faults: the cluster must converge in bounded time, and then stop writing.

mod inspection;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use self::inspection::{damaged, equal, is_beyond_repair, is_there, left_over, why_unconverged};
pub(super) use self::inspection::{deleted, last_state, serving};
use super::client::Client;
use super::disk::DiskFaults;
use super::editors::Editors;
use super::evidence::{KeyEvidence, Violation};
use super::finders::Finders;
use super::followers::Followers;
use super::machine::Machine;
use super::nemesis;
use super::operators::{self, Helper};
use super::scenario::{Following, SAFETY_PHASE, Weather};
use super::sessions::SessionClients;
use super::world::{World, node_id, node_number};
use starling_node::operation::{Freshness, Get, RequestOptions, Service};
use starling_node::{Node, Phase};
use starling_protocol::cluster::Role;
use starling_storage::Space;
use starling_types::{Level, RequestId};

/// The time limit for recovery after the faults end. By then, every usable node must serve and see all others as up.
/// Any transition must have ended or been aborted, and a node that lost its disk must have replaced itself.
const RECOVERED_WITHIN: Duration = Duration::from_secs(180);

/// The time limit after recovery until every vnode is complete, all hints are delivered, and replicas are equal.
const REPAIRED_WITHIN: Duration = Duration::from_secs(90);

/// The time limit for purging deletions once replicas are equal. Allows for wall clocks that were off by minutes.
pub(crate) const PURGED_WITHIN: Duration = Duration::from_secs(600);

/// A key that is still in quarantine after this long is assumed to have no intact copy.
const LOSS_ACCEPTED_AFTER: Duration = Duration::from_secs(45);

/// A converged cluster must write nothing for this long.
const QUIET_FOR: Duration = Duration::from_secs(12);

/// The longest that any operation may take.
pub(crate) const LONGEST_OPERATION: Duration = Duration::from_secs(6);

/// The time limit for all clients to finish after the faults end.
const CLIENTS_DONE_WITHIN: Duration = Duration::from_secs(300);

const CONVERGES: &str = "P7 convergence";
const QUIET: &str = "P7 quiet";
const BOUNDED: &str = "P11 bounded";
const NO_FALSE_ALARM: &str = "no false alarm";

/// Plays a whole scenario. Returns the violations found during the run, and the final state of the keys.
pub(crate) async fn play(
    world: &Arc<World>,
    editors: &mut Editors,
    finders: &mut Finders,
    sessions: &mut SessionClients,
) -> (Vec<Violation>, Vec<KeyEvidence>) {
    world.power_on_all();
    let clients: Vec<_> = (0..world.scenario.clients.len())
        .map(|number| tokio::spawn(Client::new(number, Arc::clone(world)).run()))
        .collect();
    let followers = Followers::start(world);
    let until = Instant::now() + SAFETY_PHASE;
    let operators = tokio::spawn(operators::run(Arc::clone(world)));
    nemesis::run(Arc::clone(world)).await;
    operators.await.expect("operators do not panic");
    tokio::time::sleep_until(until).await;

    let mut violations = Vec::new();
    world.common.trace.note("phase", "no faults from now on");
    calm(world);
    violations.extend(recovered(world).await.err());
    world.hurry();
    let done = timeout(CLIENTS_DONE_WITHIN, futures_util::future::join_all(clients)).await;
    match done {
        Ok(done) => done.into_iter().for_each(|client| client.expect("a client does not panic")),
        Err(_) => violations.push(Violation::new(CONVERGES, "a client was never answered")),
    }
    editors.stop().await;
    finders.stop().await;
    violations.extend(sessions.stop().await);
    sleep(LONGEST_OPERATION).await;
    if violations.is_empty() {
        converge(world, &mut violations).await;
    }
    if violations.is_empty() {
        violations = followers.finish(world).await;
        violations.extend(editors.finish().await);
        violations.extend(finders.finish().await);
    }
    false_alarms(world, &mut violations);
    (violations, last_state(world))
}

/// Checks that a node reports lost history only if its disk may have lost data. A false alarm is costly: the node needs
/// new actors, and its replicas don't count towards quorums until they are repaired.
fn false_alarms(world: &World, violations: &mut Vec<Violation>) {
    let scenario = &world.scenario;
    let may_have_lost = |machine: &Machine| {
        !scenario.is_durable() || (scenario.loses_data() && machine.number == scenario.victim)
    };
    for machine in world.machines.iter().filter(|machine| !may_have_lost(machine)) {
        let losses = machine.losses();
        if losses > 0 {
            let name = &machine.name;
            let text = format!("{name} raised {losses} false lost-history alarms");
            violations.push(Violation::new(NO_FALSE_ALARM, text));
        }
    }
}

/// Ends all faults.
pub(crate) fn calm(world: &World) {
    let network = &world.common.network;
    network.heal_all();
    network.set_climate(Weather::FAIR.link());
    for machine in &world.machines {
        machine.set_disk_faults(|faults| *faults = DiskFaults::default());
        machine.clock.set_right();
        if let Some(running) = machine.running() {
            running.process.resume();
        }
    }
}

/// Waits until all nodes serve, and the ring no longer changes.
pub(crate) async fn recovered(world: &Arc<World>) -> Result<(), Violation> {
    recover(world).await.map_err(|text| Violation::new(CONVERGES, text))
}

/// Like `recovered`, but also waits until the replicas are equal. Does not wait for purges, which may depend on other
/// sites.
pub(crate) async fn repaired(world: &Arc<World>) -> Result<(), Violation> {
    recovered(world).await?;
    equal_in_time(world).await.map_err(|text| Violation::new(CONVERGES, text))
}

/// Restarts stopped nodes, as operators would, and waits until all nodes serve.
async fn recover(world: &Arc<World>) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERED_WITHIN;
    let mut helper = Helper::new();
    loop {
        helper.look(world).await;
        for machine in world.in_service() {
            restart_if_needed(world, machine).await;
        }
        let waits_for: Vec<String> =
            world.in_service().filter_map(|machine| why_unhealthy(world, machine)).collect();
        let waits_for: Vec<String> = waits_for.into_iter().chain(why_unsettled(world)).collect();
        if waits_for.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(format!("{RECOVERED_WITHIN:?} later: {}", waits_for.join("; ")));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Restarts a node that is off, refuses to serve, or has a disk that fails all writes. The one node that may lose data
/// (`Scenario::victim`) is also rebuilt from its peers if it reports a lost data directory.
async fn restart_if_needed(world: &Arc<World>, machine: &Arc<Machine>) {
    let refuses =
        machine.running().and_then(|running| running.node()).and_then(|node| {
            match &*node.phase().borrow() {
                Phase::Refusing(why) => Some(why.clone()),
                _ => None,
            }
        });
    if let Some(why) = refuses {
        machine.end(super::disk::Ending::ProcessDied, &world.common);
        // A node on an older copy of its directory recovers without a rebuild.
        let is_lost = why.contains("data directory") && !why.contains("older copy");
        if machine.number == world.scenario.victim && is_lost {
            machine.rebuild_at_next_start();
        }
    }
    if machine.running().is_some_and(|running| running.disk.is_wedged()) {
        // A real node would restart itself within its process.
        machine.end(super::disk::Ending::ProcessDied, &world.common);
    }
    if machine.running().is_none() {
        let world = Arc::clone(world);
        let number = machine.number;
        tokio::spawn(async move { world.power_on(number).await });
        // Let the spawned task switch the machine on before the next check.
        tokio::task::yield_now().await;
    }
}

/// Returns the reason if a machine is not a healthy member of the cluster.
fn why_unhealthy(world: &World, machine: &Machine) -> Option<String> {
    let name = &machine.name;
    let Some(running) = machine.running() else { return Some(format!("{name} is off")) };
    let Some(node) = running.serving() else {
        return Some(format!("{name} does not serve"));
    };
    if running.disk.is_wedged() {
        return Some(format!("the disk of {name} fails until it is started again"));
    }
    let down = node.peers_taken_for_down();
    let wrongly = down.iter().find(|id| world.is_in_service(node_number(id)));
    wrongly.map(|id| format!("{name} considers {id} down"))
}

/// Returns the reason if the ring has not settled yet.
fn why_unsettled(world: &World) -> Option<String> {
    let state = world.observer.latest_state()?;
    if let Some(transition) = &state.transition {
        let view = serving(world).next().and_then(|(_, node)| node.cluster().ok()?.transition);
        let waits_for = view.map(|view| view.waiting_for);
        return Some(format!(
            "the transition of epoch {} waits for {waits_for:?}",
            transition.begun
        ));
    }
    if let Some(former) = state.former.first() {
        return Some(format!("{} has not handed over its former vnodes", former.node));
    }
    let leaves = state.nodes.iter().find(|node| node.role == Role::Leaving);
    if let Some(node) = leaves {
        let running = world.machines[node_number(&node.id)].running();
        let count = |space| running.as_ref().map(|r| r.disk.memory().entries(space).len());
        let records = count(Space::Records);
        let hints = count(Space::Hints);
        return Some(format!("{} is still leaving: {records:?} records, {hints:?} hints", node.id));
    }
    let (late, _) = serving(world)
        .find(|(_, node)| node.cluster_state().is_none_or(|known| known.epoch != state.epoch))?;
    Some(format!("node-{} does not know epoch {}", late + 1, state.epoch))
}

/// Waits until the replicas have converged by themselves and deletions are purged. Then checks that
/// nothing more is written.
async fn converge(world: &Arc<World>, violations: &mut Vec<Violation>) {
    if let Err(text) = settled(world).await {
        return violations.push(Violation::new(CONVERGES, text));
    }
    // Messages that are late by hours arrive now, after the deletions were purged.
    world.common.trace.note("phase", "late messages arrive");
    world.common.network.hurry();
    sleep(LONGEST_OPERATION).await;
    if let Err(text) = settled(world).await {
        let text = format!("late messages arrived, and {text}");
        return violations.push(Violation::new(CONVERGES, text));
    }
    // Let background work finish. A new cluster state may be decided meanwhile, and cause more work.
    let mut epoch = epoch(world);
    // Count from here: peers store the disk position of a sweep up to a few seconds after it.
    let mut swept = world.observer.sweep_batches();
    sleep(LONGEST_OPERATION).await;
    equal(world, violations);
    trees_are_right(world, violations).await;
    // An operator's request may be decided late. In that case, check everything again.
    for _ in 0..3 {
        let mut found = quiet(world).await;
        // The sweep of indexes follows a scrub, so it may come late. It fsyncs once after a failed batch, and deletes the
        // stale rows that faults have left.
        if !found.is_empty() && world.observer.sweep_batches() != swept {
            sleep(LONGEST_OPERATION).await;
            found = quiet(world).await;
        }
        if epoch == self::epoch(world) {
            violations.extend(found);
            break;
        }
        if let Err(text) = settled(world).await {
            return violations.push(Violation::new(CONVERGES, text));
        }
        epoch = self::epoch(world);
        swept = world.observer.sweep_batches();
        sleep(LONGEST_OPERATION).await;
    }
    bounded(world, violations);
}

/// The latest epoch that was decided.
fn epoch(world: &World) -> Option<u64> {
    world.observer.latest_state().map(|state| state.epoch.get())
}

/// Checks that a converged cluster is quiet: neither reads of all replicas nor background work cause a write.
async fn quiet(world: &Arc<World>) -> Vec<Violation> {
    let mut violations = Vec::new();
    // Ignore nodes that have left: one with a failing disk may still be trying to record its departure.
    let numbers: Vec<usize> = world.in_service().map(|machine| machine.number).collect();
    let batches =
        || -> u64 { numbers.iter().map(|number| world.observer.batches_of(*number)).sum() };
    for (number, node) in serving(world) {
        if let Some(path) = left_over(world, number, &node) {
            let text = format!("node-{} holds {path:?} but does not own it", number + 1);
            violations.push(Violation::new(QUIET, text));
        }
    }
    let before = batches();
    if let Err(text) = sweep(world).await {
        violations.push(Violation::new(QUIET, text));
    }
    sleep(QUIET_FOR).await;
    let written = batches() - before;
    if written > 0 {
        let text = format!("{written} batches were written after convergence");
        violations.push(Violation::new(QUIET, text));
    }
    violations
}

/// Waits until replicas are equal and deletions are purged. On timeout, the error describes the remaining work.
///
/// A transition that was requested during the faults may begin late. So if the wait times out and the epoch has changed
/// meanwhile, this recovers the nodes and waits again.
async fn settled(world: &Arc<World>) -> Result<(), String> {
    const TRIES: u32 = 3;
    let mut tried = 0;
    loop {
        recover(world).await?;
        let epoch = epoch(world);
        let at_rest = at_rest(world).await;
        tried += 1;
        if at_rest.is_ok() || tried == TRIES || epoch == self::epoch(world) {
            return at_rest;
        }
    }
}

/// Waits once until replicas are equal and deletions are purged. [`settled`] adds the retries.
async fn at_rest(world: &Arc<World>) -> Result<(), String> {
    equal_in_time(world).await?;
    if timeout(PURGED_WITHIN, purged(world)).await.is_err() {
        let left: Vec<String> =
            serving(world).map(|(number, _)| format!("{:?}", deleted(world, number))).collect();
        return Err(format!("not purged after {PURGED_WITHIN:?}: {}", left.join("; ")));
    }
    Ok(())
}

async fn equal_in_time(world: &Arc<World>) -> Result<(), String> {
    match timeout(REPAIRED_WITHIN, come_together(world)).await {
        Ok(()) => Ok(()),
        Err(_) => Err(format!("{REPAIRED_WITHIN:?} later {}", why_unconverged(world).await)),
    }
}

/// Waits until all vnodes are complete, no hints are left, and all replicas are the same.
async fn come_together(world: &Arc<World>) {
    let begun = Instant::now();
    let mut is_accepted = false;
    while !why_unconverged(world).await.is_empty() {
        sleep(Duration::from_millis(500)).await;
        // Act as an operator who accepts the loss of records that have no intact copy. This happens only once, so first
        // wait until the scrub has found all damage.
        let is_all_found = serving(world).all(|(number, _)| damaged(world, number).is_none());
        let is_due = is_all_found && begun.elapsed() > LOSS_ACCEPTED_AFTER;
        if is_due && !std::mem::replace(&mut is_accepted, true) {
            world.common.trace.note("phase", "losses are accepted");
            for (_, node) in serving(world) {
                drop(Service::begin_repair(&node, true).await);
            }
        }
    }
}

/// Waits until all deletions are purged. Returns at once if a node is permanently gone, because that blocks purges.
async fn purged(world: &World) {
    if world.machines.iter().any(|machine| machine.retired().is_some()) {
        return;
    }
    while serving(world).any(|(number, _)| !deleted(world, number).is_empty()) {
        sleep(Duration::from_secs(1)).await;
    }
}

/// P9: the hash trees match the records.
pub(crate) async fn trees_are_right(world: &World, violations: &mut Vec<Violation>) {
    for (number, node) in serving(world) {
        if let Some(wrong) = node.wrong_trees().await.first() {
            let text = format!("node-{}: {wrong}", number + 1);
            return violations.push(Violation::new("P9 tree = data", text));
        }
    }
}

/// Reads every key through every node, from all of its replicas that are in service.
async fn sweep(world: &Arc<World>) -> Result<(), String> {
    let nodes: Vec<(usize, Arc<Node>)> = serving(world).collect();
    for key in 0..world.scenario.keys.len() {
        let path = world.path(key);
        for (number, node) in &nodes {
            let Some((vnode, replicas)) = node.place_of(&path) else { continue };
            if is_beyond_repair(world, vnode) {
                continue;
            }
            let there = replicas.iter().filter(|id| is_there(world, id)).count();
            let Some(level) = std::num::NonZeroU8::new(there as u8) else { continue };
            let terms = RequestOptions {
                level: Some(Level::Count(level)),
                sloppy: None,
                deadline: Instant::now() + Duration::from_secs(5),
                request_id: RequestId::from_random(u128::MAX),
                freshness: Freshness::default(),
            };
            let get = Get { path: path.clone(), version: None, with_bodies: true, terms };
            if let Err(error) = node.get(get).await {
                let name = world.key_name(key);
                let node = node_id(*number);
                return Err(format!("a read of {name} through {node} fails: {error}"));
            }
        }
    }
    Ok(())
}

/// Checks that the number of tasks and the size of contexts have stayed bounded.
fn bounded(world: &World, violations: &mut Vec<Violation>) {
    // Allows for permanent tasks, such as the membership loop.
    const IDLE_TASKS: usize = 8;
    for (number, node) in serving(world) {
        let tasks = node.tasks_under_way();
        // Skip this check if clients follow the change feed, because their long polls keep tasks running.
        if tasks > IDLE_TASKS && world.scenario.following == Following::Nobody {
            let text = format!("{} has {tasks} running tasks while idle", node_id(number));
            violations.push(Violation::new(BOUNDED, text));
        }
    }
    // A context has one entry per actor, and new actors appear only when a node restarts. So its size depends on the
    // number of machines, not of writes.
    let most = 40 * world.machines.len();
    for key in last_state(world) {
        let entries = key.finals.iter().map(|(_, record)| record.context().entries()).max();
        if entries.is_some_and(|entries| entries > most) {
            let text = format!("the context of {} has {entries:?} entries", key.name());
            violations.push(Violation::new(BOUNDED, text));
        }
    }
}
