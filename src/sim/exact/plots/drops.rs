//! Drops a bucket under load and random faults.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::stage::{text_of, until, wait_s};
use super::{Played, broken, ensure};
use crate::exact::Stage;
use crate::world::address;
use starling_node::operation::{BucketPatch, Seen, Service};
use starling_storage::Space;
use starling_types::Level;

const NODES: usize = 5;

/// The keys that all writers share.
const SHARED: [&str; 4] = ["a", "b", "c", "d"];

/// The writes so far.
#[derive(Default)]
struct Written {
    is_over: bool,
    /// The values of all writes that ended before the drop finished, whatever their outcome.
    old: BTreeSet<String>,
    /// The keys written after the drop whose writes were acknowledged at quorum. Each is written once, with its name as
    /// the value.
    new: Vec<String>,
}

impl Stage {
    fn is_dropped(&self) -> bool {
        self.state().features.drops().finished() > 0
    }

    async fn keep_writing(self, writer: u64, is_exact: bool, written: Arc<Mutex<Written>>) {
        let mut random = StdRng::seed_from_u64(self.world.scenario.seed ^ writer);
        for number in 0.. {
            if written.lock().is_over {
                return;
            }
            let value = format!("<{writer}-{number}>");
            let is_new = self.is_dropped();
            let mut write = self.write_of(if is_new { &value } else { SHARED[number % 4] }, &value);
            if !is_new && !is_exact {
                let levels = [Level::Any, Level::One, Level::Quorum, Level::All];
                write.terms.level = Some(levels[random.random_range(0..4)]);
                write.terms.sloppy = Some(random.random());
            }
            let sent = self
                .through(random.random_range(0..NODES), async |node, _| node.write(write).await);
            match sent.await {
                Some(Ok(_)) if is_new => written.lock().new.push(value),
                _ if !self.is_dropped() => drop(written.lock().old.insert(value)),
                _ => {}
            }
            sleep(Duration::from_millis(random.random_range(1..if is_new { 500 } else { 40 })))
                .await;
        }
    }

    /// Causes one fault, and ends it.
    async fn disturb(&self, random: &mut StdRng) {
        let node = random.random_range(0..NODES);
        let other = random.random_range(0..NODES);
        let kind = random.random_range(0..3);
        let length = Duration::from_millis(random.random_range(0..6_000));
        let network = &self.world.common.network;
        match kind {
            0 => self.kill(node),
            1 => self.split(&[node], &self.others(&[node])),
            _ => network.delay(&address(node), &address(other), Duration::ZERO..=length / 2),
        }
        sleep(length).await;
        self.heal();
        if kind == 0 {
            self.power_on(node);
        }
    }

    /// Fails if a disk has one of these values.
    fn ensure_gone(&self, old: &BTreeSet<String>) -> Played {
        for machine in &self.world.machines {
            let disk = machine.running().ok_or_else(|| broken("a node does not run"))?.disk;
            let spaces = [Space::Records, Space::Hints, Space::Exact, Space::Log];
            for (_, stored) in spaces.into_iter().flat_map(|space| disk.memory().entries(space)) {
                let stored = String::from_utf8_lossy(&stored);
                let found = old.iter().find(|value| stored.contains(*value));
                ensure(found.is_none(), format!("{} still has {found:?}", machine.name))?;
            }
        }
        Ok(())
    }
}

/// Checks that no disk holds a value from before the drop, not even a disk restored from a snapshot. Values written
/// after the drop must survive. A write with a context from before the drop must not replace them.
pub(super) async fn a_bucket_is_dropped(stage: &Stage, is_exact: bool) -> Played {
    let mut random = StdRng::seed_from_u64(stage.world.scenario.seed);
    stage.begin(None).await?;
    let stage = &if is_exact { stage.clone() } else { stage.ordinary() };
    let own = BucketPatch { n: Some(random.random::<bool>().then_some(4)), ..<_>::default() };
    stage.operate("sets n", async move |node, it| node.patch_bucket(it, own).await.is_ok()).await?;
    until("the resize ends", || {
        stage.state().transition.is_none() && stage.state().former.is_empty()
    })
    .await?;
    let first = stage.put(0, "first", "old").await?;
    let written = Arc::new(Mutex::new(Written::default()));
    let writers: Vec<_> = (1..=4)
        .map(|writer| {
            tokio::spawn(stage.clone().keep_writing(writer, is_exact, Arc::clone(&written)))
        })
        .collect();
    stage.disturb(&mut random).await;
    let restored = random.random_range(0..NODES);
    let copy = stage.world.machines[restored].snapshot();
    let dropping = async {
        let mut number = 0;
        while stage.state().features.drops() == &<_>::default() {
            number = (number + 1) % NODES;
            stage.through(number, async |node, bucket| node.drop_bucket(bucket).await).await;
            sleep(Duration::from_millis(50)).await;
        }
    };
    let faults = async {
        until("the drop begins", || stage.state().features.drops() != &<_>::default()).await?;
        for _ in 0..random.random_range(0..3) {
            sleep(Duration::from_millis(random.random_range(0..30))).await;
            stage.disturb(&mut random).await;
        }
        until("the drop ends", || stage.is_dropped()).await
    };
    tokio::select! { biased; ended = faults => ended?, () = async { dropping.await; std::future::pending().await } => {} }
    wait_s(5).await;
    stage.restart(restored, Some(copy));
    wait_s(10).await;
    written.lock().is_over = true;
    for writer in writers {
        writer.await.expect("a writer does not panic");
    }
    wait_s(130).await;
    let Written { old, new, .. } = std::mem::take(&mut *written.lock());
    ensure(!old.is_empty() && !new.is_empty(), "the writers have written nothing")?;
    stage.ensure_gone(&old)?;
    for key in &new {
        stage.expect(restored, key, Some(key)).await?;
    }
    stage.expect(0, "first", None).await?;
    stage.put(0, "first", "new").await?;
    let mut unaware = stage.write_of("first", "unaware");
    let path = unaware.mutation.path.clone();
    let seen =
        stage.through(0, async move |node, _| node.open_context(&first.context, &path).ok()).await;
    unaware.mutation.seen =
        Seen::Token(seen.flatten().ok_or_else(|| broken("a context can't be opened"))?);
    stage.send(0, unaware).await.map_err(|error| broken(error.to_string()))?;
    let got =
        stage.get(0, "first", Level::Quorum).await.map_err(|error| broken(error.to_string()))?;
    ensure(
        got.siblings == 2,
        format!("an old context has replaced a new value: {:?}", text_of(&got)),
    )
}
