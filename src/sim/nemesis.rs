//! Injects and ends the faults of a scenario at their scheduled times.

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::disk::{DiskFaults, Ending};
use super::scenario::{Fault, PlannedFault};
use super::world::{World, address};
use starling_config::Settings;
use starling_node::{Phase, StartError};
use starling_peer::PeerAddress;
use starling_storage::{MemoryStore, Space};

/// The time limit for a resumed process to stop serving after it was replaced. Its replacement runs the same node on a
/// copy of the disk.
const REPLACED_WITHIN: Duration = Duration::from_secs(5);

/// Injects all selected faults, and returns when the last one has ended.
pub(crate) async fn run(world: Arc<World>) {
    let planned = world.scenario.faults.iter().enumerate();
    let planned = planned.filter(|(number, _)| world.only.has_fault(*number));
    let made = planned
        .map(|(number, planned)| tokio::spawn(make(Arc::clone(&world), number, planned.clone())));
    let made: Vec<_> = made.collect();
    for fault in made {
        fault.await.expect("a fault does not panic");
    }
}

async fn make(world: Arc<World>, number: usize, planned: PlannedFault) {
    sleep(Duration::from_millis(planned.at_ms)).await;
    world.common.trace.note("fault", &format!("{number} begins: {:?}", planned.fault));
    let lasts = Duration::from_millis(planned.for_ms);
    let making = Making { world: &world, number, lasts };
    making.begin_and_end(&planned.fault).await;
    world.common.trace.note("fault", &format!("{number} ends"));
}

struct Making<'a> {
    world: &'a Arc<World>,
    number: usize,
    lasts: Duration,
}

impl Making<'_> {
    async fn begin_and_end(&self, fault: &Fault) {
        // Don't lose data while the cluster forms: if a node forgot its vote, operators would have to form the cluster
        // again.
        let has_formed = self.world.observer.formed() >= self.world.scenario.nodes;
        if fault.loses_data() && !has_formed {
            return;
        }
        match *fault {
            Fault::Kill { node, power } => {
                let ending = if power { Ending::PowerCut } else { Ending::ProcessDied };
                self.kill(&[node], ending).await;
            }
            Fault::PowerCutOfAll => {
                let all: Vec<usize> = (0..self.world.machines.len()).collect();
                self.kill(&all, Ending::PowerCut).await;
            }
            Fault::Stop { node } => self.stop(node).await,
            Fault::Pause { node } => self.pause(node).await,
            Fault::Slow { node } => self.slow(node).await,
            Fault::Corrupt { node } => self.corrupt(node),
            Fault::LoseDisk { node } => self.lose_disk(node).await,
            Fault::OldCopy { node } => self.old_copy(node).await,
            Fault::StartCopy { node } => self.start_copy(node).await,
            Fault::WakeUp { node } => self.wake_up(node).await,
            Fault::RestoreAll { is_stopped } => self.restore_all(is_stopped).await,
            Fault::Move { node } => self.move_to(&[(node, self.new_address())]).await,
            Fault::Swap { node, other } => {
                let machines = &self.world.machines;
                self.move_to(&[
                    (node, machines[other].address()),
                    (other, machines[node].address()),
                ])
                .await;
            }
            Fault::LyingDisk { node } => self.lying_disk(node).await,
            Fault::ClockJump { node, by_ms } => self.world.machines[node].clock.jump(by_ms),
            Fault::DiskErrors { .. }
            | Fault::ReadErrors { .. }
            | Fault::SlowDisk { .. }
            | Fault::FullDisk { .. } => self.disk_fault(fault).await,
            ref network => self.network_fault(network).await,
        }
    }

    async fn kill(&self, nodes: &[usize], ending: Ending) {
        let mut killed = Vec::new();
        for node in nodes {
            if self.world.machines[*node].end(ending, &self.world.common) {
                killed.push(*node);
            }
        }
        sleep(self.lasts).await;
        for node in killed {
            self.power_on(node);
        }
    }

    /// Starts a machine in the background, because a start may block while the peers are unreachable.
    fn power_on(&self, node: usize) {
        let world = Arc::clone(self.world);
        tokio::spawn(async move { world.power_on(node).await });
    }

    async fn stop(&self, node: usize) {
        let is_stopped = self.world.machines[node].stop(&self.world.common).await;
        sleep(self.lasts).await;
        if is_stopped {
            self.power_on(node);
        }
    }

    async fn pause(&self, node: usize) {
        let Some(running) = self.world.machines[node].running() else { return };
        running.process.stop();
        sleep(self.lasts).await;
        running.process.resume();
    }

    async fn slow(&self, node: usize) {
        let Some(running) = self.world.machines[node].running() else { return };
        let mut left = self.lasts;
        while !left.is_zero() {
            running.process.stop();
            sleep(Duration::from_millis(60)).await;
            running.process.resume();
            sleep(Duration::from_millis(15)).await;
            left = left.saturating_sub(Duration::from_millis(75));
        }
    }

    async fn disk_fault(&self, fault: &Fault) {
        let (node, change): (usize, fn(&mut DiskFaults)) = match *fault {
            Fault::DiskErrors { node, wedges: true } => (node, |faults| {
                faults.write_error = 0.05;
                faults.wedge = 1.0;
            }),
            Fault::DiskErrors { node, .. } => (node, |faults| {
                faults.write_error = 0.2;
                faults.refusal = 0.05;
            }),
            Fault::ReadErrors { node } => (node, |faults| {
                faults.miss = 0.5;
                faults.read_error = 0.2;
            }),
            Fault::SlowDisk { node } => (node, |faults| {
                faults.sync = Duration::from_millis(20)..=Duration::from_millis(800);
                faults.read = faults.sync.clone();
            }),
            // Nearly full: part of the reserve is still free.
            Fault::FullDisk { node } if node % 2 == 0 => (node, |faults| {
                faults.free_bytes = 200 << 20;
            }),
            Fault::FullDisk { node } => (node, |faults| faults.free_bytes = 0),
            ref other => unreachable!("{other:?} is not a disk fault"),
        };
        let machine = &self.world.machines[node];
        machine.set_disk_faults(change);
        sleep(self.lasts).await;
        machine.set_disk_faults(|faults| {
            *faults = DiskFaults { lies: faults.lies, ..DiskFaults::default() };
        });
    }

    /// Damages some records, whether the node runs or not.
    fn corrupt(&self, node: usize) {
        let machine = &self.world.machines[node];
        let seed = self.world.scenario.seed ^ self.number as u64;
        let mut random = StdRng::seed_from_u64(seed);
        let share = random.random_range(0.1..0.9);
        let mut damage = |memory: &MemoryStore| {
            for (key, value) in memory.entries(Space::Records) {
                if value.is_empty() || !random.random_bool(share) {
                    continue;
                }
                let mut bytes = value.to_vec();
                let at = random.random_range(0..bytes.len());
                bytes[at] ^= 1 << random.random_range(0..8);
                memory.damage(Space::Records, key, bytes.into());
            }
        };
        match machine.running() {
            Some(running) => damage(running.disk.memory()),
            None => machine.with_disk_at_rest(|disk| damage(disk)),
        }
    }

    async fn lose_disk(&self, node: usize) {
        let machine = &self.world.machines[node];
        machine.end(Ending::PowerCut, &self.world.common);
        machine.rebuild_at_next_start();
        sleep(self.lasts).await;
        self.power_on(node);
    }

    async fn old_copy(&self, node: usize) {
        let machine = &self.world.machines[node];
        let copy = machine.snapshot();
        sleep(self.lasts).await;
        machine.end(Ending::PowerCut, &self.world.common);
        machine.with_disk_at_rest(|disk| *disk = copy);
        self.power_on(node);
    }

    /// An unused address that is unique to this fault.
    fn new_address(&self) -> PeerAddress {
        address(self.world.machines.len() + self.number)
    }

    async fn move_to(&self, moves: &[(usize, PeerAddress)]) {
        // Nodes can't move while the cluster forms.
        if self.world.observer.formed() < self.world.scenario.nodes {
            return;
        }
        for (node, _) in moves {
            self.world.machines[*node].end(Ending::PowerCut, &self.world.common);
        }
        for (node, address) in moves {
            self.world.machines[*node].move_to(address.clone());
        }
        sleep(self.lasts).await;
        moves.iter().for_each(|(node, _)| self.power_on(*node));
    }

    async fn wake_up(&self, node: usize) {
        let world = self.world;
        let machine = &self.world.machines[node];
        let copy = machine.snapshot();
        sleep(self.lasts).await;
        let Some(original) = machine.abandon() else { return };
        original.process.stop();
        let old_address = machine.address();
        machine.move_to(self.new_address());
        machine.with_disk_at_rest(|disk| *disk = copy);
        world.power_on(node).await;
        original.process.resume();
        sleep(REPLACED_WITHIN).await;
        if original.serving().is_some() {
            world.observer.miscounted(format!(
                "{} still serves although a copy has replaced it",
                machine.name
            ));
        }
        original.process.kill();
        world.common.network.detach(&old_address);
    }

    async fn restore_all(&self, is_stopped: bool) {
        let machines = &self.world.machines;
        let common = &self.world.common;
        if is_stopped {
            futures_util::future::join_all(machines.iter().map(|machine| machine.stop(common)))
                .await;
        }
        let copies: Vec<MemoryStore> = machines.iter().map(|machine| machine.snapshot()).collect();
        (0..machines.len()).for_each(|node| self.power_on(node));
        sleep(self.lasts).await;
        for (machine, copy) in machines.iter().zip(copies) {
            machine.end(Ending::PowerCut, common);
            machine.with_disk_at_rest(|disk| *disk = copy);
        }
        (0..machines.len()).for_each(|node| self.power_on(node));
    }

    async fn start_copy(&self, node: usize) {
        let world = self.world;
        let original = &self.world.machines[node];
        let running = || original.running()?.node();
        let phase = || Some(running()?.phase().borrow().clone());
        let first = running().map(|it| Arc::downgrade(&it));
        let aside = self.new_address();
        let serves = phase() == Some(Phase::Serving);
        let Some(copy) = original.copied(aside.clone()).filter(|_| serves) else { return };
        let settings = Settings { advertise_peer: aside, ..world.settings(node) };
        let started = copy.start(settings, &world.common).await;
        // The copy must be rejected only if the original is still running. `Refusing` counts as running, because the
        // original enters that phase if the copy was wrongly accepted. An original that has restarted meanwhile refuses
        // rightly, because the copy took over while it was away.
        let is_first =
            first.zip(running()).is_some_and(|(first, now)| first.ptr_eq(&Arc::downgrade(&now)));
        let was_there = match phase() {
            Some(Phase::Serving) => true,
            Some(Phase::Refusing(_)) => is_first,
            _ => false,
        };
        if !matches!(started, Err(StartError::Duplicate(_))) && was_there {
            let text = format!("a copy of {} was not rejected: {started:?}", original.name);
            world.observer.miscounted(text);
        }
        copy.end(Ending::ProcessDied, &world.common);
    }

    async fn lying_disk(&self, node: usize) {
        let machine = &self.world.machines[node];
        machine.set_disk_faults(|faults| faults.lies = true);
        sleep(self.lasts).await;
        machine.end(Ending::PowerCut, &self.world.common);
        machine.set_disk_faults(|faults| faults.lies = false);
        self.power_on(node);
    }

    async fn network_fault(&self, fault: &Fault) {
        let network = &self.world.common.network;
        match *fault {
            Fault::Isolate { node } => {
                network.isolate(&address(node));
                sleep(self.lasts).await;
                network.rejoin(&address(node));
            }
            Fault::Break { from, to } => network.break_calls(&address(from), &address(to)),
            Fault::Weather(weather) => {
                network.set_climate(weather.link());
                sleep(self.lasts).await;
                network.set_climate(self.world.scenario.weather.link());
            }
            ref links => self.link_fault(links).await,
        }
    }

    /// Applies a fault to the affected network links.
    async fn link_fault(&self, fault: &Fault) {
        let network = &self.world.common.network;
        let directions = self.directions(fault);
        for (from, to) in &directions {
            let from = address(*from);
            let to = address(*to);
            match fault {
                Fault::Refuse { .. } => network.refuse(&from, &to),
                Fault::SlowLink { delay_ms, .. } => {
                    let most = Duration::from_millis(u64::from(*delay_ms));
                    network.delay(&from, &to, most / 2..=most);
                }
                _ => network.cut(&from, &to),
            }
        }
        sleep(self.lasts).await;
        for (from, to) in directions {
            network.heal(&address(from), &address(to));
        }
    }

    /// The directed links that a fault affects, as `(from, to)`.
    fn directions(&self, fault: &Fault) -> Vec<(usize, usize)> {
        let nodes = self.world.scenario.nodes;
        let all = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        let between = all.filter(|(from, to)| from != to);
        match *fault {
            Fault::Cut { from, to }
            | Fault::Refuse { from, to }
            | Fault::SlowLink { from, to, .. } => vec![(from, to)],
            Fault::Split { first } => {
                between.filter(|(from, to)| (*from < first) != (*to < first)).collect()
            }
            Fault::RingOfMajorities => {
                // The nodes form a circle. For a majority, a node must reach `nodes / 2` peers. So it keeps its links
                // to half that many neighbours on each side, rounded up.
                let reach = (nodes / 2).div_ceil(2);
                let is_apart = |(from, to): &(usize, usize)| {
                    let distance = from.abs_diff(*to);
                    distance.min(nodes - distance) > reach
                };
                between.filter(is_apart).collect()
            }
            ref other => unreachable!("{other:?} is not a link fault"),
        }
    }
}
