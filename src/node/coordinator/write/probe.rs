//! Makes sure that a minter responds before a write is sent to it (correctness, section 2, "Writes meet").
//!
//! Once a write is sent to a hanging replica, it can't be sent to another one, because the first may still mint it. A
//! probe is only a read, so the next replica can take over if the probe gets no response.
//!
//! Meanwhile this node reads the heads of the other replicas that the write's level needs. The write carries them, so
//! that the minter needs no read of its own.

use std::time::Duration;

use tokio::time::Instant;

use super::bundle::{Step, WriteBundle, WriteDriver};
use super::forward::RemoteWrite;
use super::pending::PendingWrite;
use crate::coordinator::fetched::{heads_of, summary_of};
use crate::coordinator::order::Fitness;
use crate::reach::{Answered, CallAnswer, Calls};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::{KeyAnswer, KeyAsk, Part, ProbedHeads};
use starling_protocol::quorum::{Places, ReadHeads, ReplicaIndex, enough_replicas};

/// A minter that has responded within this time is not probed, so a busy node sends few probes.
const JUST_NOW: Duration = Duration::from_millis(2);

/// How often to check whether a probed minter is still live.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The heads of a longer probe are not sent.
const LONGEST_PROBE: Duration = Duration::from_secs(1);

pub(super) enum Probed {
    /// The minter has stopped being live before it responded.
    Silent,
    /// The writes go to the minter, also without a response to the probe. Holds the heads for each write, or none at all.
    Kept(Vec<Option<ProbedHeads>>),
}

/// The purpose of a call.
#[derive(Clone, Copy)]
enum ProbeCall {
    Minter,
    Heads { write: usize, replica: ReplicaIndex },
}

/// Probes the minter of a bundle, unless that is not worth a round trip.
pub(super) async fn run(bundle: &WriteBundle<RemoteWrite>) -> Probed {
    let WriteBundle { driver, writes } = bundle;
    let minter = writes[0].peer();
    // A plain write saves this round trip, unless the minter may just have frozen. It also takes it if this node
    // forwards only because it is sick, and could mint the write itself.
    let is_aside = driver.layout.this().health.is_sick();
    let if_in_doubt = || writes.first().filter(|_| is_aside || minter.latency.is_overdue());
    let probing = writes.iter().find(|it| it.pending().belongs_to_first_replica());
    let Some(pending) = probing.or_else(if_in_doubt).map(Step::pending) else {
        return Probed::Kept(Vec::new());
    };
    if minter.latency.has_responded_within(JUST_NOW) {
        return Probed::Kept(Vec::new());
    }
    let is_live = || driver.coordinator.peers.is_live(minter);
    let is_patient = is_aside && writes.iter().any(|it| it.pending().needs_healthy_minter());
    if !is_live() && !is_patient {
        // The minter has fallen silent since the choice, or it was chosen because no other replica is live.
        let has_spares = writes.iter().all(|write| has_live_spare(driver, write));
        return if has_spares { Probed::Silent } else { Probed::Kept(Vec::new()) };
    }
    let path = pending.path().clone();
    let probe = KeyAsk::Read { path, table: pending.set.vnode.table, part: Part::Digest };
    let mut calls = driver.calls(writes.len());
    calls.ask_alone(minter, ProbeCall::Minter, driver.question(pending, probe));
    ask_for_heads(bundle, &mut calls);
    let mut heads = vec![ReadHeads::default(); writes.len()];
    let begun = Instant::now();
    // Keep a slow minter until it steps aside. Otherwise two conditional writes could be checked on different replicas.
    let until = driver.half_time().deadline;
    loop {
        match calls.next_until(until.min(Instant::now() + CHECK_EVERY)).await {
            // A failed probe ends the wait too. The write's own response then tells whether it was begun.
            Some((ProbeCall::Minter, _)) => break,
            Some((call, answer)) => take_heads(&mut heads, call, answer),
            None => {
                let is_over = Instant::now() >= until;
                if !is_live() && (is_over || !is_patient || !minter.is_up()) {
                    return Probed::Silent;
                }
                if is_over || driver.generation.has_ended() {
                    break;
                }
            }
        }
    }
    // Without the heads, the minter takes about as long again to read them.
    let until = until.min(Instant::now() + begun.elapsed().min(CHECK_EVERY));
    while let Some((call, answer)) = calls.next_until(until).await {
        take_heads(&mut heads, call, answer);
    }
    if begun.elapsed() > LONGEST_PROBE {
        heads.clear();
    }
    Probed::Kept(
        writes.iter().zip(&heads).map(|(it, heads)| to_send(it.pending(), heads)).collect(),
    )
}

/// Whether a live replica could mint a write in place of the chosen one.
fn has_live_spare(driver: &WriteDriver, write: &RemoteWrite) -> bool {
    let pending = write.pending();
    pending
        .set
        .indices()
        .filter(|it| pending.is_untried(*it) && *it != write.minter.replica)
        .any(|it| driver.coordinator.fitness(&pending.set, it) != Fitness::Silent)
}

/// Asks as many healthy replicas as each write's level needs beside its minter.
fn ask_for_heads(bundle: &WriteBundle<RemoteWrite>, calls: &mut Calls<ProbeCall>) {
    let coordinator = &bundle.driver.coordinator;
    for (index, write) in bundle.writes.iter().enumerate() {
        let pending = write.pending();
        if write.minter.is_last_resort || !pending.belongs_to_first_replica() {
            continue;
        }
        let set = &pending.set;
        let mut expected = Places::default();
        expected.insert(write.minter.replica);
        let mut others = coordinator.candidates(set);
        others.retain(|it| !expected.has(*it) && coordinator.is_healthy(set, *it));
        let quorums = coordinator.read_quorums(set, pending.level);
        for replica in enough_replicas(&quorums, expected, others) {
            let call = ProbeCall::Heads { write: index, replica };
            calls.ask(set.peer(replica), call, bundle.driver.heads_request(pending, replica));
        }
    }
}

fn take_heads(all: &mut [ReadHeads], call: ProbeCall, answer: Answered) {
    if let ProbeCall::Heads { write, replica } = call
        && let Ok(CallAnswer::Key(KeyAnswer::Heads(heads))) = answer
        && let Some(heads) = summary_of(heads)
    {
        all[write].add(replica, heads);
    }
}

fn to_send(pending: &PendingWrite, heads: &ReadHeads) -> Option<ProbedHeads> {
    let merged = heads.merged.as_ref()?;
    let replicas = pending.set.indices().filter(|it| heads.replicas.has(*it));
    Some(ProbedHeads { replicas: replicas.map(|it| it.0).collect(), heads: heads_of(merged) })
}

/// Decodes the heads that have come with a write, in the same epoch.
pub(super) fn received(
    driver: &WriteDriver,
    pending: &PendingWrite,
    probed: ProbedHeads,
) -> Option<Box<ReadHeads>> {
    let mut heads = ReadHeads { is_probed: true, ..ReadHeads::default() };
    heads.merged = Some(summary_of(probed.heads)?);
    if driver.has(PlantedBug::StaleMinterTrusted) {
        heads.merged = None;
    }
    for replica in pending.set.indices().filter(|it| probed.replicas.contains(&it.0)) {
        heads.replicas.insert(replica);
    }
    Some(Box::new(heads))
}
