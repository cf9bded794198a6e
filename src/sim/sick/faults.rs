//! The ways in which a node is sick. A death, a pause and an evenly slow cluster are there for comparison.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::FAULT_LASTS;
use crate::disk::DiskFaults;
use crate::exact::Stage;
use crate::world::address;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sickness {
    HangingDisk,
    SlowSyncs,
    SlowReads,
    SlowLinks,
    Starved,
    Paused,
    Dead,
    AllDisksSlow,
    AllLinksSlow,
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

impl Sickness {
    pub(super) const ALL: [Self; 9] = [
        Self::HangingDisk,
        Self::SlowSyncs,
        Self::SlowReads,
        Self::SlowLinks,
        Self::Starved,
        Self::Paused,
        Self::Dead,
        Self::AllDisksSlow,
        Self::AllLinksSlow,
    ];

    /// Whether the node stops responding, and so can't step aside.
    pub(super) const fn silences(self) -> bool {
        matches!(self, Self::Paused | Self::Dead)
    }

    pub(super) const fn is_shared(self) -> bool {
        matches!(self, Self::AllDisksSlow | Self::AllLinksSlow)
    }

    /// Lasts for [`FAULT_LASTS`]. In one run of three, a sick node is healthy for the middle third of that time.
    pub(super) async fn inflict(self, stage: &Stage, node: usize, random: &mut StdRng) {
        let flaps = !self.silences() && random.random_ratio(1, 3);
        let lasts = if flaps { FAULT_LASTS / 3 } else { FAULT_LASTS };
        self.bout(stage, node, lasts, random).await;
        if flaps {
            sleep(lasts).await;
            self.bout(stage, node, lasts, random).await;
        }
    }

    async fn bout(self, stage: &Stage, node: usize, lasts: Duration, random: &mut StdRng) {
        stage.note(&format!("{self:?} at node-{} for {lasts:?}", node + 1));
        let machines = &stage.world.machines;
        let process = machines[node].running().expect("it runs").process;
        let slow_syncs =
            |node: usize, took| machines[node].set_disk_faults(|it| it.sync = took..=took);
        let slow_links = |node: usize, took: Duration| {
            for other in stage.others(&[node]) {
                for (from, to) in [(node, other), (other, node)] {
                    stage.world.common.network.delay(
                        &address(from),
                        &address(to),
                        took.min(ms(20))..=took,
                    );
                }
            }
        };
        let slow = ms(random.random_range(100..500));
        let suffering = async {
            match self {
                Self::HangingDisk => slow_syncs(node, lasts),
                Self::SlowSyncs => slow_syncs(node, slow),
                Self::SlowReads => machines[node].set_disk_faults(|it| it.read = slow..=slow),
                Self::SlowLinks => slow_links(node, slow / 4),
                Self::Starved => loop {
                    process.stop();
                    sleep(ms(90)).await;
                    process.resume();
                    sleep(ms(10)).await;
                },
                Self::Paused => process.stop(),
                Self::Dead => stage.kill(node),
                Self::AllDisksSlow => (0..machines.len()).for_each(|it| slow_syncs(it, slow / 8)),
                Self::AllLinksSlow => (0..machines.len()).for_each(|it| slow_links(it, slow / 16)),
            }
            std::future::pending::<()>().await;
        };
        drop(timeout(lasts, suffering).await);
        process.resume();
        stage.heal();
        for machine in machines {
            machine.set_disk_faults(|faults| *faults = DiskFaults::default());
        }
    }
}
