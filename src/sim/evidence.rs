//! The facts recorded during a run, grouped by key. The properties are checked against them.

use std::collections::BTreeMap;

use super::history::{Attempt, Claim, ClientOutcome, Mint, Reach, Recorded, Request, ValueId};
use super::observer::SeenVersion;
use super::scenario::{KeyPlan, Scenario};
use starling_protocol::causality::{Context, Dot, Record};

/// A violation of a property.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The property's name, as in the table of properties.
    pub property: &'static str,
    /// A description, with the relevant history.
    pub text: String,
}

impl Violation {
    pub fn new(property: &'static str, text: impl Into<String>) -> Self {
        Self { property, text: text.into() }
    }
}

/// The facts about one key.
#[derive(Debug)]
pub(crate) struct KeyEvidence {
    pub plan: KeyPlan,
    /// The requests for this key, in order, with their numbers.
    pub attempts: Vec<(usize, Attempt)>,
    /// The mints for this key, in order.
    pub mints: Vec<Mint>,
    /// Every version that reached any disk.
    pub versions: BTreeMap<Dot, SeenVersion>,
    /// Each replica's record at the end of the run, with its node's number. Omits nodes that are not serving.
    pub finals: Vec<(usize, Record)>,
    /// The dots of purged versions.
    pub purged: Context,
}

/// The guarantees that still hold under a run's faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Promises {
    /// Acknowledged means durable (`durability = sync`).
    pub is_durable: bool,
    /// One disk may lose acknowledged writes.
    pub may_lose_a_disk: bool,
    /// No disk lies about syncing or is rolled back, so a node notices when it has lost data.
    pub is_honest: bool,
}

impl Promises {
    pub(crate) fn of(scenario: &Scenario) -> Self {
        Self {
            is_durable: scenario.is_durable(),
            may_lose_a_disk: scenario.loses_data(),
            is_honest: !scenario.deceives(),
        }
    }

    /// Whether an acknowledged write must survive the run's faults. `reach` says how many replicas the write required.
    pub(crate) fn keep(&self, reach: Reach) -> bool {
        let outlives_a_disk = reach.required >= 2 && !reach.is_thin;
        self.is_durable && (!self.may_lose_a_disk || outlives_a_disk)
    }

    /// Whether quorum reads see acknowledged writes.
    pub(crate) fn are_visible(&self) -> bool {
        self.is_durable && self.is_honest
    }
}

#[derive(Debug)]
pub(crate) struct Evidence {
    pub promises: Promises,
    /// In the order of the scenario's keys.
    pub keys: Vec<KeyEvidence>,
}

impl Evidence {
    /// Groups the recorded history by key.
    pub(crate) fn new(scenario: &Scenario, recorded: Recorded, mut keys: Vec<KeyEvidence>) -> Self {
        if scenario.workload != crate::scenario::Workload::Listed {
            return Self { promises: Promises::of(scenario), keys: Vec::new() };
        }
        for (number, attempt) in recorded.attempts.iter().enumerate() {
            keys[attempt.key].attempts.push((number, attempt.clone()));
        }
        for mint in recorded.mints {
            keys[recorded.attempts[mint.attempt].key].mints.push(mint);
        }
        Self { promises: Promises::of(scenario), keys }
    }
}

/// A write that was acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledged<'a> {
    /// The number of the request.
    pub number: usize,
    pub attempt: &'a Attempt,
    pub dot: Dot,
    pub reach: Reach,
    /// The write had an `Idempotency-Key`, and the node supported it.
    pub is_named: bool,
}

/// A successful read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answered<'a> {
    /// The number of the request.
    pub number: usize,
    pub attempt: &'a Attempt,
    /// The versions shown.
    pub shown: &'a [(Dot, Option<ValueId>)],
    /// The dots that the response's context covers.
    pub context: &'a Context,
    /// The coordinator's wall clock at the time of the request, in ms since 1970.
    pub clock_ms: u64,
    pub reach: Reach,
}

impl KeyEvidence {
    /// `bucket/name`.
    pub(crate) fn name(&self) -> String {
        format!("{}/{}", self.plan.bucket, self.plan.name)
    }

    /// The acknowledged writes, in the order in which they began.
    pub(crate) fn acknowledged(&self) -> impl Iterator<Item = Acknowledged<'_>> {
        self.attempts.iter().filter_map(|(number, attempt)| match attempt.outcome {
            ClientOutcome::Written { dot, reach, is_named, .. } => {
                Some(Acknowledged { number: *number, attempt, dot, reach, is_named })
            }
            _ => None,
        })
    }

    /// The successful reads, in the order in which they began.
    pub(crate) fn answered(&self) -> impl Iterator<Item = Answered<'_>> {
        self.attempts.iter().filter_map(|(number, attempt)| match &attempt.outcome {
            ClientOutcome::Read { shown, context, clock_ms, reach } => {
                let number = *number;
                let clock_ms = *clock_ms;
                let reach = *reach;
                Some(Answered { number, attempt, shown, context, clock_ms, reach })
            }
            _ => None,
        })
    }

    /// Whether the key may have only one replica, in a run that may lose a disk.
    pub(crate) fn is_thin(&self) -> bool {
        let of_writes = self.acknowledged().map(|write| write.reach);
        of_writes.chain(self.answered().map(|read| read.reach)).any(|reach| reach.is_thin)
    }

    /// The context that the client sent with a minted write.
    pub(crate) fn claim(&self, mint: &Mint) -> Option<&Claim> {
        let at = self.attempts.binary_search_by_key(&mint.attempt, |(number, _)| *number).ok()?;
        match &self.attempts[at].1.request {
            Request::Write { claim, .. } => Some(claim),
            Request::Read | Request::List => None,
        }
    }

    /// Whether `mint` may replace `dot`, which requires that its writer had seen that version.
    pub(crate) fn may_replace(&self, mint: &Mint, dot: Dot) -> bool {
        if !mint.seen.contains(dot) || dot == mint.dot {
            return false;
        }
        match self.claim(mint) {
            Some(Claim::OwnRead) => true,
            // An ETag also names deleted versions that its response did not show.
            Some(Claim::Etag(_)) if self.may_be_deleted(dot) => true,
            Some(Claim::Token(known) | Claim::Etag(known)) => {
                let version = self.versions.get(&dot);
                known.covers_all
                    || known.dots.contains(&dot)
                    || version.is_some_and(|version| known.values.contains(&version.value))
                    || (self.may_be_deleted(dot) && known.values.contains(&None))
            }
            Some(Claim::Nothing) | None => false,
        }
    }

    /// Returns `context` plus all purged dots. The checks treat purged versions as seen by every client.
    pub(crate) fn settled(&self, context: &Context) -> Context {
        let mut settled = context.clone();
        settled.join(&self.purged);
        settled
    }

    /// Whether a read may collapse two versions into one: they have the same value, or each is a tombstone or may have
    /// expired.
    pub(crate) fn are_twins(&self, a: Dot, b: Dot) -> bool {
        let value = |dot| self.versions.get(&dot).map(|version| version.value);
        let are_deleted = self.may_be_deleted(a) && self.may_be_deleted(b);
        are_deleted || (value(a).is_some() && value(a) == value(b))
    }

    /// The versions that other attempts of the same write created.
    pub(crate) fn other_attempts(&self, dot: Dot) -> impl Iterator<Item = Dot> {
        let value = self.versions.get(&dot).and_then(|version| version.value);
        let same = self.versions.iter().filter(move |(_, it)| value.is_some() && it.value == value);
        same.map(|(other, _)| *other).filter(move |other| *other != dot)
    }

    /// Whether a read may have shown a version as deleted: it is a tombstone, or expires.
    pub(crate) fn may_be_deleted(&self, dot: Dot) -> bool {
        self.versions.get(&dot).is_some_and(SeenVersion::may_be_deleted)
    }

    /// Formats the key's history for a report. `about` selects the requests to show.
    pub(crate) fn story(&self, about: impl Fn(usize, &Attempt) -> bool) -> String {
        let mut lines = vec![format!("history of {}:", self.name())];
        for (number, attempt) in &self.attempts {
            if about(*number, attempt) {
                lines.push(format!("  #{number} {attempt:?}"));
                let mints = self.mints.iter().filter(|mint| mint.attempt == *number);
                lines.extend(mints.map(|mint| {
                    format!("    minted as {} on node-{}: {mint:?}", mint.dot, mint.node + 1)
                }));
            }
        }
        for (node, record) in &self.finals {
            let dots: Vec<String> = record.dots().map(|dot| dot.to_string()).collect();
            lines.push(format!(
                "  in the end node-{} holds [{}] under {:?}",
                node + 1,
                dots.join(", "),
                record.context()
            ));
        }
        lines.join("\n")
    }
}
