//! Makes sure that a minter responds before a write is sent to it (correctness, section 2, "Writes meet").
//!
//! Once a write is sent to a hanging replica, it can't be sent to another one, because the first may still mint it. A
//! probe is only a read, so the next replica can take over if the probe gets no response.
//!
//! Meanwhile this node reads the heads of the other replicas that the write's level needs. The write carries them, so
//! that the minter needs no read of its own.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::coordinator::fetched::{heads_of, summary_of};
use crate::coordinator::write::bundle::{PendingWrite, WriteBundle};
use crate::coordinator::write::pre_read::PreRead;
use crate::reach::CallAnswer;
use crate::reach::{Answered, Calls};
use crate::runtime::generations::Generation;
use crate::runtime::instruments::{Instruments, PlantedBug};
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{KeyAsk, Part, ProbedHeads};
use starling_protocol::causality::{Record, Summary};
use starling_protocol::operation::ReplicaOutcome;
use starling_protocol::quorum::{Places, ReplicaIndex};

/// A minter that has responded within this time is not probed, so a busy node sends few probes.
const JUST_NOW: Duration = Duration::from_millis(2);

/// How often to check whether a probed minter is still live.
const CHECK_EVERY: Duration = Duration::from_millis(50);

/// The heads of a longer probe are not sent.
const LONGEST_PROBE: Duration = Duration::from_secs(1);

/// A minter ignores probed heads for this long after a node has stepped aside or returned. They may have been read
/// while the old minter's writes were still on their way.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

/// The purpose of a call.
#[derive(Clone, Copy)]
enum ProbeCall {
    Minter,
    Heads { write: usize, replica: ReplicaIndex },
}

impl WriteBundle {
    /// Skips the bundle's minter if it stops being live before it responds to a probe.
    pub(super) async fn probe_minter(&mut self) {
        for pending in &mut self.writes {
            pending.forget_probe();
        }
        if self.is_minter_silent().await {
            self.writes.iter_mut().for_each(|it| it.pass_minter(ReplicaOutcome::Timeout, None));
        }
    }

    async fn is_minter_silent(&mut self) -> bool {
        // A plain write saves this round trip, unless the minter may just have frozen. It also takes it if this node
        // forwards only because it is sick, and could mint the write itself.
        let is_aside = self.layout.this().health.is_sick();
        let if_in_doubt =
            || self.writes.first().filter(|it| is_aside || it.minter().latency.is_overdue());
        let Some(pending) =
            self.writes.iter().find(|it| self.needs_first_replica(it)).or_else(if_in_doubt)
        else {
            return false;
        };
        let minter = Arc::clone(pending.minter());
        let peers = Arc::clone(&self.coordinator.peers);
        let is_live = || peers.is_live(&minter);
        let is_patient = is_aside && self.writes.iter().any(PendingWrite::needs_healthy_minter);
        if minter.latency.has_responded_within(JUST_NOW) {
            return false;
        }
        if !is_live() && !is_patient {
            // The minter has fallen silent since the choice, or it was chosen because no other replica is live.
            return self.writes.iter().all(|it| self.has_live_spare(it));
        }
        let (path, table) = (pending.path().clone(), pending.set.vnode.table);
        let probe = self.question(pending, KeyAsk::Read { path, table, part: Part::Digest });
        let mut calls = Calls::new(&peers, self.terms.clone(), self.writes.len());
        calls.ask_alone(&minter, ProbeCall::Minter, probe);
        self.ask_for_probed_heads(&mut calls);
        let begun = Instant::now();
        // Keep a slow minter until it steps aside. Otherwise two conditional writes could be checked on different replicas.
        let until = self.half_time().deadline;
        loop {
            match calls.next_until(until.min(Instant::now() + CHECK_EVERY)).await {
                Some((ProbeCall::Minter, _)) => break,
                Some((call, answer)) => {
                    self.take_heads(call, answer);
                    continue;
                }
                None => {}
            }
            let is_over = Instant::now() >= until;
            if !is_live() && (is_over || !is_patient || !minter.is_up()) {
                return true;
            }
            if is_over || self.generation.has_ended() {
                break;
            }
        }
        // Without the heads, the minter takes about as long again to read them.
        let until = until.min(Instant::now() + begun.elapsed().min(CHECK_EVERY));
        while let Some((call, answer)) = calls.next_until(until).await {
            self.take_heads(call, answer);
        }
        if begun.elapsed() > LONGEST_PROBE {
            for pending in &mut self.writes {
                pending.forget_probe();
            }
        }
        false
    }

    /// Asks as many healthy replicas as each write's level needs beside its minter.
    fn ask_for_probed_heads(&self, calls: &mut Calls<ProbeCall>) {
        for (write, pending) in self.writes.iter().enumerate() {
            let PendingWrite { set, search, .. } = pending;
            if search.is_last_resort || !self.needs_first_replica(pending) {
                continue;
            }
            let mut expected = Places::default();
            expected.insert(search.minter.expect("a minter is chosen first"));
            let mut others = self.coordinator.candidates(set);
            others.retain(|it| {
                !expected.has(*it)
                    && self.counts(pending, *it)
                    && self.coordinator.is_healthy(set, *it)
            });
            for replica in self.replicas_to_read(pending, expected, others) {
                let ask = self.heads_request(pending, replica);
                calls.ask(set.peer(replica), ProbeCall::Heads { write, replica }, ask);
            }
        }
    }

    /// Makes the bundle's first write read for itself.
    pub(super) fn forget_first_probe(&mut self) {
        if !self.coordinator.runtime.instruments.has(PlantedBug::RoundSharesProbe) {
            self.writes[0].forget_probe();
        }
    }

    fn take_heads(&mut self, call: ProbeCall, answer: Answered) {
        if let (ProbeCall::Heads { write, replica }, Ok(CallAnswer::Key(KeyAnswer::Heads(heads)))) =
            (call, answer)
            && let Some(heads) = summary_of(heads)
        {
            let pre_read = &mut self.writes[write].pre_read;
            pre_read.is_probed = true;
            pre_read.heard.insert(replica);
            pre_read.add(heads);
        }
    }
}

impl PendingWrite {
    /// The heads to send with the write.
    pub(super) fn probed_heads(&self) -> Option<ProbedHeads> {
        let PreRead { read, heard, is_probed, .. } = &self.pre_read;
        let read = read.as_ref().filter(|_| *is_probed)?;
        let replicas = self.set.indices().filter(|it| heard.has(*it)).map(|it| it.0).collect();
        Some(ProbedHeads { replicas, heads: heads_of(read) })
    }

    /// Takes the heads that have come with the write, in the same epoch.
    pub(super) fn take_probed_heads(&mut self, probed: ProbedHeads, instruments: &Instruments) {
        let Some(heads) = summary_of(probed.heads) else { return };
        for replica in self.set.indices().filter(|it| probed.replicas.contains(&it.0)) {
            self.pre_read.heard.insert(replica);
        }
        self.pre_read.is_probed = true;
        if !instruments.has(PlantedBug::StaleMinterTrusted) {
            self.pre_read.add(heads);
        }
    }

    fn forget_probe(&mut self) {
        if self.pre_read.is_probed {
            self.pre_read.is_probed = false;
            self.pre_read.heard = self.pre_read.heard.among(self.own_place());
            self.pre_read.read = None;
        }
    }

    /// Forgets probed heads that may be older than the generation.
    pub(super) fn forget_probe_before(&mut self, generation: &Generation) {
        if self.pre_read.is_probed && generation.is_younger_than(SETTLED_AFTER) {
            self.forget_probe();
        }
    }
}

impl PreRead {
    /// Whether probed heads show something that the minter's record lacks.
    pub(super) fn is_ahead_of(&self, here: &Record) -> bool {
        self.is_probed
            && self.read.as_ref().is_some_and(|read| Summary::from(here).merge(read).changed)
    }
}
