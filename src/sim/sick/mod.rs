//! Simulates one sick node under a fixed rate of requests (correctness, section 21).
//!
//! | property | what must hold |
//! |---|---|
//! | P23 availability | each request through a healthy node succeeds within 2 s, and from two seconds after the fault began within 150 ms |
//! | P24 orderly handover | only the sick node steps aside, once, and it returns. Of conditional writes that race, one wins |

mod faults;
mod load;

use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep, sleep_until};

use self::faults::Sickness;
use self::load::{OpenLoad, RequestKind, TimedRequest};
use crate::evidence::Violation;
use crate::exact::{Stage, scenario};
use crate::run::{Options, RunOutcome, guarded, in_world};
use crate::scenario::{PLOTS_FROM, Scenario};
use starling_storage::Durability;
use starling_types::Bucket;

/// The first seed of these runs, among those with an exact bucket.
pub const SICK_FROM: u64 = 5 * PLOTS_FROM;

/// This many consecutive seeds have each kind of fault.
pub const KINDS: u64 = Sickness::ALL.len() as u64;

const AVAILABILITY: &str = "P23 availability";
const HANDOVER: &str = "P24 orderly handover";

const FAULT_LASTS: Duration = Duration::from_secs(5);

/// The load goes on for this long after the fault, so that it meets the node's return.
const RECOVERY: Duration = Duration::from_secs(7);

/// The time that a node has to step aside, and the longest latency meanwhile.
const ONSET: Duration = Duration::from_secs(2);

/// The longest latency once the node is aside.
const SETTLED_LATENCY: Duration = Duration::from_millis(150);

/// The longest latency of a request that meets a dead or frozen node, or a cluster that is slow as a whole.
const SLOW_LATENCY: Duration = Duration::from_secs(1);

/// A write that began this close to the moment when its minter froze or died may have been sent there.
const IN_FLIGHT: Duration = Duration::from_millis(50);

pub(crate) fn run(seed: u64, options: &Options) -> RunOutcome {
    let mut random = StdRng::seed_from_u64(seed);
    let nodes = if random.random_bool(0.6) { 3 } else { 6 };
    let scenario = Scenario {
        nodes,
        spares: 0,
        clocks: vec![(0, 0); nodes],
        upgraded_at_ms: vec![0; nodes],
        durability: Durability::Sync,
        has_short_lists: false,
        gathers_for: Duration::from_millis(2 * random.random_range(0..2)),
        ..scenario(seed, &mut random)
    };
    let sickness = Sickness::ALL[((seed - SICK_FROM) % KINDS) as usize];
    guarded(|| {
        in_world(scenario, options, async |world| {
            let stage =
                Stage { world: Arc::clone(world), bucket: Bucket::new("exact").expect("valid") };
            let failed =
                |violation| RunOutcome { violations: vec![violation], ..RunOutcome::default() };
            play(&stage, sickness, random).await.unwrap_or_else(failed)
        })
    })
}

async fn play(
    stage: &Stage,
    sickness: Sickness,
    mut random: StdRng,
) -> Result<RunOutcome, Violation> {
    stage.begin(None).await?;
    let sick = stage.leader().await?;
    let load = OpenLoad::prepare(stage, sick).await?;
    sleep(Duration::from_secs(2)).await;

    let onset = Instant::now() + Duration::from_millis(random.random_range(500..1_000));
    let end = onset + FAULT_LASTS + RECOVERY;
    let stores_all = matches!(sickness, Sickness::SlowSyncs | Sickness::SlowLinks);
    let all_from = if stores_all { onset + ONSET } else { end };
    let requests = load.send_until(end, all_from, random.random());
    let races = load.race_until(end, random.random());
    let fault = async {
        sleep_until(onset).await;
        sickness.inflict(stage, sick, &mut random).await;
    };
    let (requests, disputed, ()) = tokio::join!(biased; requests, races, fault);

    let mut violations = Vec::from_iter(requests.iter().find_map(|it| check(it, sickness, onset)));
    if let Some(key) = disputed.first().filter(|_| !sickness.silences()) {
        violations
            .push(Violation::new(HANDOVER, format!("{sickness:?}: two writes have created {key}")));
    }
    violations.extend(check_steps(stage, sickness, sick));
    violations.extend(load.check_counter(&requests).await.err());
    let succeeded = requests.iter().filter(|it| it.error.is_none()).count();
    Ok(RunOutcome { violations, operations: requests.len(), succeeded, ..RunOutcome::default() })
}

fn check(request: &TimedRequest, sickness: Sickness, onset: Instant) -> Option<Violation> {
    let TimedRequest { kind, node, begun, took, error, may_be_unprobed } = request;
    let noticed = onset + if *may_be_unprobed { ONSET } else { IN_FLIGHT };
    if sickness.silences() && kind.is_write() && (onset - IN_FLIGHT..noticed).contains(begun) {
        return None;
    }
    let limit = if *kind == RequestKind::BusyPutAtAll {
        // It needs the sick node, so it only has to succeed.
        Duration::MAX
    } else if *begun < onset + ONSET {
        ONSET
    } else if sickness.silences() || sickness.is_shared() {
        SLOW_LATENCY
    } else {
        SETTLED_LATENCY
    };
    (error.is_some() || *took > limit).then(|| {
        let outcome = error.as_ref().map_or("it succeeded".into(), ToString::to_string);
        let text = format!(
            "{sickness:?}: {kind:?} through node-{}, {:?} after the onset, took {took:?}; {outcome}",
            node + 1,
            *begun - onset
        );
        Violation::new(AVAILABILITY, text)
    })
}

fn check_steps(stage: &Stage, sickness: Sickness, sick: usize) -> Option<Violation> {
    stage.world.machines.iter().find_map(|machine| {
        let metrics = machine.running()?.metrics.encode();
        let sum = |name: &str| -> u64 {
            let series = metrics.lines().filter(|line| line.starts_with(name));
            series.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
        };
        let steps = sum("starling_stepped_aside_total{");
        let is_aside = sum("starling_sick{") > 0;
        let is_sick = machine.number == sick && !sickness.silences() && !sickness.is_shared();
        let text = format!(
            "{sickness:?}: {} stepped aside {steps} times; still aside: {is_aside}",
            machine.name
        );
        (is_aside || steps != u64::from(is_sick)).then(|| Violation::new(HANDOVER, text))
    })
}
