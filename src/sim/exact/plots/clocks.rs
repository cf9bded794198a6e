//! A plot in which clocks are wrong by 0.5 to 5 s, while a lock and an ordinary value wait for their expiry.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use super::stage::{text_of, wait_s};
use super::{Played, broken, ensure};
use crate::evidence::Violation;
use crate::exact::Stage;
use starling_node::operation::{OperationError, Write};
use starling_protocol::operation::Condition;
use starling_types::Level;

const TTL: Duration = Duration::from_secs(6);

/// The tolerance of the clocks, and ample time for a round trip.
const ERROR: Duration = Duration::from_millis(550);

const MOST_SKEW: Duration = Duration::from_secs(5);

/// Half of the clocks, rounded down, jump before a value is written or while it lives. The leader's is among them.
pub(super) async fn some_are_seconds_off(stage: &Stage, is_ahead: bool) -> Played {
    let machines = &stage.world.machines;
    let mut random = StdRng::seed_from_u64(stage.world.scenario.seed);
    stage.begin(None).await?;
    for (round, is_set_before) in [true, false].into_iter().enumerate() {
        // By then, each node has read the clocks that the last round has set right.
        wait_s(35).await;
        let leader = stage.leader().await?;
        let wrong = || machines.iter().cycle().skip(leader).take(machines.len() / 2);
        let skew_ms = random.random_range(500..MOST_SKEW.as_millis() as i64);
        let by_ms = if is_ahead { skew_ms } else { -skew_ms };
        let set_after = Duration::from_millis(random.random_range(0..3_000));
        let written_after = if is_set_before { 2 * set_after } else { Duration::ZERO };
        let setting = async {
            sleep(set_after).await;
            stage.note(&format!("clocks jump by {by_ms} ms"));
            for machine in wrong() {
                machine.clock.jump(by_ms);
            }
        };
        let key = format!("k{round}");
        let ordinary = stage.ordinary();
        let watching = async {
            sleep(written_after).await;
            let lock = lives_for_its_ttl(stage, leader, &key);
            tokio::join!(biased; lock, lives_for_its_ttl(&ordinary, leader, &key))
        };
        let ((), (lock, value)) = tokio::join!(biased; setting, watching);
        lock.and(value)?;
        for machine in wrong() {
            machine.clock.set_right();
        }
    }
    Ok(())
}

/// Creates a key. Then tries through each node to read it and to create it again, until it has expired.
async fn lives_for_its_ttl(stage: &Stage, writer: usize, key: &str) -> Played {
    let nodes = stage.world.machines.len();
    let bucket = &stage.bucket;
    // A tie prolongs values by the skew. If a clock has just gone back, its last stamp can do so again.
    let prolonged = if nodes.is_multiple_of(2) { 2 * MOST_SKEW } else { Duration::ZERO };
    let most = TTL + ERROR + prolonged;
    let begun = Instant::now();
    ensure(create(stage, writer, key).await?, format!("{bucket}/{key} exists already"))?;
    let mut node = writer;
    loop {
        let asked = begun.elapsed();
        let got = stage.get(node, key, Level::Quorum).await;
        let got = got.map_err(|error| broken(format!("{key} can't be read: {error}")))?;
        if text_of(&got).is_none() || create(stage, node, key).await? {
            let lived = begun.elapsed();
            let early = format!("{bucket}/{key} has expired after {lived:?} at node {}", node + 1);
            return ensure(lived + ERROR >= TTL, early);
        }
        ensure(asked < most, format!("{bucket}/{key} still lives after {asked:?}"))?;
        node = (node + 1) % nodes;
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns whether the key was free.
async fn create(stage: &Stage, node: usize, key: &str) -> Result<bool, Violation> {
    let lifespan = format!("{}s", TTL.as_secs()).parse().expect("valid");
    let mut write = Write { lifespan, ..stage.write_of(key, "holder") };
    write.mutation.conditions.push(Condition::NothingLive);
    match stage.send(node, write).await {
        Ok(_) => Ok(true),
        Err(OperationError::PreconditionFailed { .. }) => Ok(false),
        Err(error) => Err(broken(format!("{key} can't be written: {error}"))),
    }
}
