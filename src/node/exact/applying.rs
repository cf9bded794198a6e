//! One apply round: applies committed entries to the state, responds to their proposers, and stores the state.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::time::sleep;

use super::Exact;
use super::disk_work::{DiskProgress, RETRY_AFTER, commit};
use super::running::{Proposer, RunningMember};
use super::stored::{ExactStoreError, StateCopy, command_of, state_batch};
use crate::runtime::instruments::PlantedBug;
use starling_peer::messages::ExactAnswer;
use starling_protocol::exact::{
    LogCommand, LogEntry, LogPayload, LogPosition, RowName, StateHead, StateMachine, StateRow,
    TransactionEnd, TransactionOutcome,
};
use starling_protocol::operation::Acks;
use starling_storage::Syncing;
use starling_storage::schema::CopyKeys;

/// The size limit of an apply round. Log entries, loaded rows and changed index rows all count toward it.
pub(super) const ROUND_BYTES: u64 = 4 << 20;

/// Waiting proposers, keyed by the log position of their entries.
pub(super) type Proposers = BTreeMap<LogPosition, Proposer>;

/// A transaction that is applied, and not yet on enough disks to be acknowledged.
pub(super) struct Unacknowledged {
    pub index: u64,
    pub proposer: Proposer,
    pub outcome: TransactionOutcome,
}

pub(super) struct ApplyRound {
    pub exact: Arc<Exact>,
    pub running: Arc<RunningMember>,
    pub keys: CopyKeys,
    pub progress: DiskProgress,
    pub proposers: Proposers,
    /// How many disks store all log entries of this round. `None` if that is too few to acknowledge the writes.
    pub acks: Option<Acks>,
}

/// The result of a round.
pub(super) struct AppliedRound {
    pub head: StateHead,
    /// The proposers of the entries left for the next round.
    pub proposers: Proposers,
    pub unacknowledged: Vec<Unacknowledged>,
}

impl ApplyRound {
    /// Applies the entries and stores the new state. `None` if the state is damaged.
    pub(super) async fn run(
        mut self,
        head: StateHead,
        entries: Vec<LogEntry>,
    ) -> Option<AppliedRound> {
        let clock = head.era.as_ref().map(|era| era.clock);
        let mut machine = StateMachine::new(self.keys.group, head);
        let commands = entries.iter().map(|entry| self.command_of(entry));
        let commands: Vec<_> = commands.collect::<Result<_, _>>().ok()?;
        let all = commands.iter().flatten().flat_map(|command| machine.lacks(command));
        // Load uncached key rows together. Receipts are left out: they may be large, and seldom exist.
        let keys = all.filter(|name| matches!(name, RowName::Key(_))).collect();
        let mut bytes = self.load(&mut machine, keys).await?;
        let mut syncing = Syncing::Later;
        let mut unacknowledged = Vec::new();
        for (entry, command) in entries.into_iter().zip(commands) {
            bytes += entry.bytes();
            if let Some(command) = command {
                bytes += self.load_for(&mut machine, &command).await?;
                let parsing =
                    self.exact.runtime.memory.to_parse(machine.memory_for(&command)).await;
                let outcome = machine.apply(command);
                drop(parsing);
                // The machine keeps the response as a receipt.
                bytes += outcome.as_ref().map_or(0, |it| it.end.value_bytes());
                unacknowledged.extend(self.respond(entry.at, outcome));
            }
            machine.head.applied = entry.at;
            if let LogPayload::Members(members) = entry.payload {
                machine.head.members = members;
                syncing = Syncing::Always;
            }
            if bytes + machine.index_bytes >= ROUND_BYTES {
                break;
            }
        }
        self.exact.runtime.metrics.index_skipped(machine.skipped_values);
        let (head, mut rows) = machine.into_changes();
        if self.exact.runtime.instruments.has(PlantedBug::RefusalForgotten) {
            rows.retain(|(_, row)| {
                !matches!(row, Some(StateRow::Receipt(it) | StateRow::Named(_, it)) if matches!(it.end, TransactionEnd::Refused(_)))
            });
        }
        self.progress.note();
        commit(Arc::clone(&self.exact), state_batch(self.keys, &head, &rows), syncing).await;
        for row in &rows {
            if let (RowName::Dated(dated), Some(_)) = row {
                self.exact.note_dated(&self.running, dated, &head);
            }
        }
        if head.era.as_ref().map(|era| era.clock) != clock {
            self.running.tidy_at_ms.store(0, Ordering::Relaxed);
        }
        Some(AppliedRound { head, proposers: self.proposers, unacknowledged })
    }

    fn command_of(&self, entry: &LogEntry) -> Result<Option<LogCommand>, ExactStoreError> {
        let runtime = &self.exact.runtime;
        let mut command = command_of(entry)?;
        if runtime.instruments.has(PlantedBug::ExpiryByOwnClock) {
            command.iter_mut().for_each(|command| command.time_ms = runtime.clock.wall_ms());
        }
        Ok(command)
    }

    /// Responds to an entry's proposer without waiting for the state to be stored. Returns the transaction instead if
    /// too few disks have its log entry.
    fn respond(
        &mut self,
        at: LogPosition,
        outcome: Option<TransactionOutcome>,
    ) -> Option<Unacknowledged> {
        let proposer = self.proposers.remove(&at)?;
        match (outcome, self.acks) {
            (Some(outcome), None) => {
                return Some(Unacknowledged { index: at.index, proposer, outcome });
            }
            (Some(outcome), Some(acks)) => drop(proposer.send(ExactAnswer::Stored(outcome, acks))),
            (None, _) => drop(proposer.send(ExactAnswer::Taken)),
        }
        None
    }

    /// Loads all rows that a command needs. Returns their length; `None` if one is damaged.
    async fn load_for(&self, machine: &mut StateMachine, command: &LogCommand) -> Option<u64> {
        let mut bytes = 0;
        loop {
            // With a unique index, the machine tries the edits to find the rows that they need.
            let bytes_to_try =
                if machine.head.has_indexes() { machine.memory_for(command) } else { 0 };
            let parsing = self.exact.runtime.memory.to_parse(bytes_to_try).await;
            let lacking = machine.lacks(command);
            drop(parsing);
            if lacking.is_empty() {
                return Some(bytes);
            }
            bytes += self.load(machine, lacking).await?;
        }
    }

    async fn load(&self, machine: &mut StateMachine, names: BTreeSet<RowName>) -> Option<u64> {
        let copy = StateCopy { store: &*self.exact.disk.store, keys: self.keys };
        loop {
            match copy.load(machine, &names, false, || self.progress.note()).await {
                Ok(bytes) => return Some(bytes),
                Err(ExactStoreError::Damaged) => return None,
                Err(ExactStoreError::Failed(_)) => sleep(RETRY_AFTER).await,
            }
        }
    }
}
