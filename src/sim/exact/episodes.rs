//! Episodes of faults and transitions for an exact bucket. Each stays within the failures that the bucket must survive.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use super::clients::ExactClients;
use super::{FAILOVER, SETTLES_WITHIN, SETTLING, Stage};
use crate::disk::{DiskFaults, Ending};
use crate::evidence::Violation;
use crate::scenario::Weather;
use crate::world::{address, node_id};
use starling_node::Node;
use starling_node::operation::{BucketPatch, ChangeRequest, JoinRequest, RecoverRequest, Service};
use starling_protocol::exact::{LogEntry, LogPayload};
use starling_storage::{KeyRange, ScanLimit, Space, Store, frame};
use starling_types::Order;

/// The result of an episode.
type Played = Result<(), Violation>;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Plays episodes, one at a time.
pub(super) struct Episodes<'a> {
    pub stage: &'a Stage,
    pub clients: &'a Arc<ExactClients>,
    pub random: StdRng,
    /// The first machine that has not joined yet.
    pub next_spare: usize,
    /// The group's expected generation: how often it has lost its majority and been founded again.
    pub generation: u32,
}

impl Episodes<'_> {
    /// Plays a random episode that suits the cluster. Only the last episode may lose nodes permanently.
    pub(super) async fn play(&mut self, is_last: bool) -> Played {
        let holders = self.stage.holders().len();
        let nodes = self.stage.members().len();
        let has_spare = self.next_spare < self.stage.world.machines.len();
        match self.random.random_range(0..12) {
            0..4 if is_last && holders == 3 => self.lose_the_majority().await,
            0..4 if holders >= 3 => self.fail_the_leader().await,
            4 => self.slow_all_disks().await,
            5 if holders >= 3 => self.lose_a_disk().await,
            6 if holders == 3 && nodes >= 5 => self.restore_a_voter().await,
            7 if holders == 3 && has_spare => self.lose_the_leader_in_a_change().await,
            8 | 9 => self.change_the_ring().await,
            _ => {
                self.storm().await;
                Ok(())
            }
        }
    }

    fn one_of(&mut self, nodes: &[usize]) -> usize {
        *nodes.choose(&mut self.random).expect("there are nodes")
    }

    fn except(nodes: Vec<usize>, node: usize) -> Vec<usize> {
        nodes.into_iter().filter(|other| *other != node).collect()
    }

    fn kill(&mut self, node: usize) {
        let ending =
            if self.random.random_bool(0.5) { Ending::PowerCut } else { Ending::ProcessDied };
        self.stage.world.machines[node].end(ending, &self.stage.world.common);
    }

    fn pause(&self, node: usize) {
        self.stage.world.machines[node].running().inspect(|running| running.process.stop());
    }

    fn cut_apart(&self, one: usize, other: usize) {
        let network = &self.stage.world.common.network;
        network.cut(&address(one), &address(other));
        network.cut(&address(other), &address(one));
    }

    /// Ends all faults, and starts the nodes that are off.
    fn calm(&self) {
        let world = &self.stage.world;
        world.common.network.heal_all();
        world.common.network.set_climate(Weather::FAIR.link());
        for machine in &world.machines {
            machine.set_disk_faults(|faults| *faults = DiskFaults::default());
        }
        for machine in world.in_service() {
            match machine.running() {
                Some(running) => running.process.resume(),
                None => self.stage.power_on(machine.number),
            }
        }
    }

    async fn probe(&self, node: usize, within: Duration, what: &str) -> Played {
        let begun = Instant::now();
        let is_done = self.clients.write_probe(node).await;
        if is_done && begun.elapsed() <= within {
            return Ok(());
        }
        let text = format!(
            "{what}: a write through {} took {:?}; done: {is_done}",
            node_id(node),
            begun.elapsed()
        );
        Err(Violation::new(FAILOVER, text))
    }

    async fn fail_the_leader(&mut self) -> Played {
        // The leader must be the only fault. It takes a while to report a member that an earlier fault has left behind.
        sleep(ms(2_000)).await;
        self.stage.settle(self.generation).await?;
        let world = &self.stage.world;
        let leader = self.stage.leader().await?;
        let how = self.random.random_range(0..4);
        let what = format!(
            "the leader {} {}",
            node_id(leader),
            ["dies", "hangs", "is cut off", "has a hanging disk"][how]
        );
        self.stage.note(&what);
        match how {
            0 => self.kill(leader),
            1 => self.pause(leader),
            2 => world.common.network.isolate(&address(leader)),
            _ => {
                world.machines[leader].set_disk_faults(|faults| faults.sync = ms(3_000)..=ms(3_000))
            }
        }
        let other = self.one_of(&Self::except(self.stage.members(), leader));
        self.probe(other, ms(1_000), &what).await?;
        // Isolate the old leader, and send it a read. It does not know that it has a successor, and must not serve the
        // read from its own outdated state.
        world.common.network.isolate(&address(leader));
        let reading = tokio::spawn(Arc::clone(self.clients).read_probe(leader));
        sleep(ms(self.random.random_range(1..500))).await;
        world.machines[leader].running().inspect(|running| running.process.resume());
        sleep(ms(self.random.random_range(1..1_500))).await;
        self.calm();
        reading.await.expect("a client does not panic");
        // A disk write that is already hanging still takes its full time.
        sleep(ms(if how == 3 { 3_000 } else { 0 })).await;
        Ok(())
    }

    async fn slow_all_disks(&mut self) -> Played {
        self.stage.note("all disks are slow");
        for machine in &self.stage.world.machines {
            machine.set_disk_faults(|faults| faults.sync = ms(160)..=ms(180));
        }
        let node = self.one_of(&self.stage.members());
        let probed = self.probe(node, ms(5_000), "all disks are slow").await;
        self.calm();
        probed
    }

    /// Several faults at once, none of which loses data.
    async fn storm(&mut self) {
        self.stage.note("a storm");
        let world = &self.stage.world;
        let nodes = self.stage.members();
        let weather = Weather {
            delay_ms: 20,
            loss: 0.03,
            late: 0.02,
            late_ms: 2_000,
            duplication: 0.05,
            breaks: 0.02,
        };
        world.common.network.set_climate(weather.link());
        for _ in 0..self.random.random_range(4..12) {
            let node = self.one_of(&nodes);
            let other = self.one_of(&nodes);
            match self.random.random_range(0..8) {
                0 | 1 => self.kill(node),
                2 => self.pause(node),
                3 if node != other => world.common.network.cut(&address(node), &address(other)),
                4 => world.machines[node]
                    .set_disk_faults(|it| (it.write_error, it.refusal) = (0.05, 0.05)),
                5 => world.machines[node].set_disk_faults(|faults| faults.sync = ms(0)..=ms(400)),
                _ => {
                    self.calm();
                    world.common.network.set_climate(weather.link());
                }
            }
            sleep(ms(self.random.random_range(0..800))).await;
        }
        self.calm();
    }

    /// Starts a machine that waits to join.
    fn spare(&mut self) -> JoinRequest {
        let number = self.next_spare;
        self.next_spare += 1;
        self.stage.power_on(number);
        JoinRequest {
            id: node_id(number),
            peer: Some(address(number).to_string()),
            zone: None,
            weight: None,
        }
    }

    async fn replace(&mut self, old: usize) -> Played {
        let new = self.spare();
        let replace = [(node_id(old), new.id.clone())].into();
        let what = format!("replaces {} by {}", node_id(old), new.id);
        self.stage
            .apply(&what, ChangeRequest { join: vec![new], replace, ..ChangeRequest::default() })
            .await
    }

    async fn change_the_ring(&mut self) -> Played {
        let holder = self.one_of(&self.stage.holders());
        let nodes = self.stage.members().len();
        match self.random.random_range(0..3) {
            0 if self.next_spare < self.stage.world.machines.len() => self.replace(holder).await?,
            1 if nodes > 3 => {
                let request =
                    ChangeRequest { leave: [node_id(holder)].into(), ..ChangeRequest::default() };
                self.stage.apply(&format!("removes {}", node_id(holder)), request).await?;
            }
            _ => {
                let n = self.random.random_range(1..=5);
                let patch = BucketPatch { n: Some(Some(n)), ..BucketPatch::default() };
                let resize = async move |node: Arc<Node>, bucket| {
                    node.patch_bucket(bucket, patch).await.is_ok()
                };
                self.stage.operate(&format!("sets n to {n}"), resize).await?;
            }
        }
        sleep(ms(self.random.random_range(0..4_000))).await;
        match self.random.random_range(0..4) {
            0 => self.storm().await,
            1 => drop(self.stage.through(holder, async |node, _| node.abort().await).await),
            _ => {}
        }
        Ok(())
    }

    /// Empties a node's disk. Then waits until the node has rejoined as a new incarnation, which happens after any
    /// running transition has ended.
    async fn wipe(&mut self, node: usize) -> Played {
        self.kill(node);
        self.stage.note(&format!("the disk of {} is lost", node_id(node)));
        self.stage.world.machines[node].rebuild_at_next_start();
        self.calm();
        let listed = || self.stage.state().node(&node_id(node)).map(|it| it.incarnation);
        let before = listed();
        let until = Instant::now() + SETTLES_WITHIN;
        while listed() == before {
            if Instant::now() >= until {
                return Err(Violation::new(
                    SETTLING,
                    format!("{} was not replaced", node_id(node)),
                ));
            }
            sleep(ms(200)).await;
        }
        Ok(())
    }

    async fn lose_a_disk(&mut self) -> Played {
        let node = self.one_of(&self.stage.holders());
        self.wipe(node).await
    }

    /// One voter is restored from a snapshot, so only the leader still has some committed writes. The restored voter
    /// must not help to elect the third voter, which never got those writes.
    async fn restore_a_voter(&mut self) -> Played {
        let leader = self.stage.leader().await?;
        let others = Self::except(self.stage.holders(), leader);
        let restored = others[0];
        let lagging = others[1];
        self.stage.note(&format!(
            "{} is restored from a snapshot, while {} lags",
            node_id(restored),
            node_id(lagging)
        ));
        self.cut_apart(lagging, leader);
        let machine = &self.stage.world.machines[restored];
        let copy = machine.snapshot();
        sleep(ms(3_000)).await;
        self.pause(leader);
        self.kill(restored);
        machine.with_disk_at_rest(|disk| *disk = copy);
        self.stage.power_on(restored);
        sleep(ms(12_000)).await;
        self.calm();
        Ok(())
    }

    /// The leader commits a membership change, and loses its disk before any other member learns of the commit.
    async fn lose_the_leader_in_a_change(&mut self) -> Played {
        let leader = self.stage.leader().await?;
        let others = Self::except(self.stage.holders(), leader);
        let leaving = others[0];
        let staying = others[1];
        let coming = self.next_spare;
        self.replace(leaving).await?;
        let until = Instant::now() + ms(20_000);
        while !self.has_left_the_joint_phase(staying, leaving) {
            if Instant::now() >= until {
                return Ok(());
            }
            sleep(ms(1)).await;
        }
        let network = &self.stage.world.common.network;
        for (from, to) in [leader, leaving, staying, coming]
            .into_iter()
            .flat_map(|from| [(from, staying), (from, coming)])
        {
            network.cut(&address(from), &address(to));
        }
        sleep(ms(2_500)).await;
        self.wipe(leader).await
    }

    /// Whether the log of `node` has the entry that removes `leaving` from the voters.
    fn has_left_the_joint_phase(&self, node: usize, leaving: usize) -> bool {
        let Some(running) = self.stage.world.machines[node].running() else { return false };
        let limit = ScanLimit { entries: 3, bytes: 1 << 20 };
        let last =
            running.disk.memory().walk(Space::Log, vec![KeyRange::all()], Order::Descending, limit);
        let last = last.now_or_never().and_then(Result::ok).unwrap_or_default();
        let mut entries =
            last.entries.iter().filter_map(|(_, it)| frame::decode::<LogEntry>(it, u8::MAX).ok());
        entries.any(|entry| {
            let LogPayload::Members(members) = entry.payload else { return false };
            let disk =
                self.stage.state().node(&node_id(leaving)).map(|node| node.incarnation.into());
            members.all().iter().all(|id| Some(id.disk()) != disk)
        })
    }

    /// Two of three voters are lost for good. The leader survives, so no acknowledged write is lost.
    async fn lose_the_majority(&mut self) -> Played {
        let lost = Self::except(self.stage.holders(), self.stage.leader().await?);
        lost.iter().for_each(|node| self.kill(*node));
        self.generation += 1;
        let lost: BTreeSet<_> = lost.into_iter().map(node_id).collect();
        let all = self.stage.state().nodes.into_iter().map(|node| node.id);
        let survivors: BTreeSet<_> = all.filter(|id| !lost.contains(id)).collect();
        if survivors.len() > lost.len() {
            let request =
                ChangeRequest { dead: lost, accept_loss: true, ..ChangeRequest::default() };
            return self.stage.apply("declares two voters dead", request).await;
        }
        let request = RecoverRequest { survivors, lost };
        self.stage
            .operate("forces a recovery", async move |node, _| node.recover(request).await.is_ok())
            .await?;
        // Until the lost nodes are replaced, the bucket may have too few copies to take writes.
        let request = ChangeRequest { accept_loss: true, ..ChangeRequest::default() };
        self.stage.apply("removes the lost nodes", request).await
    }
}
