//! Lets a node take part in only one large repair at a time.
//!
//! A node that has missed many writes differs from all its peers. If they repaired it at once, each would send the same
//! records, and their speed limits would add up. So large comparisons wait in a queue, on both of their nodes. Small ones
//! pass it.
//!
//! Only a comparison that moves records keeps its turn. So two comparisons can't wait for each other for long.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::replica::merge::Records;
use crate::runtime::pace::time_for;
use starling_peer::messages::{Answer, Refusal, Request};
use starling_types::NodeId;

/// After this time, a comparison yields to others. Otherwise one that refills a node would block them for hours.
pub(super) const TURN: Duration = Duration::from_secs(60);

/// A comparison is large once it has moved these bytes of records, or those that the speed limit allows in a second.
const LARGE_BYTES: u64 = 16 << 20;

/// A comparison that is this late leaves the queue. One that waits asks again every second.
const PATIENCE: Duration = Duration::from_secs(3);

/// A comparison, by the node that has begun it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Comparison {
    OwnWith(NodeId),
    BegunBy(NodeId),
}

pub(super) struct Turns {
    bytes_per_second: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The bytes of records that each comparison has moved since it began.
    moved: BTreeMap<Comparison, u64>,
    /// The first one has the turn.
    queue: VecDeque<Queued>,
}

struct Queued {
    comparison: Comparison,
    /// When its next message is due.
    due: Instant,
    /// When it moved its first records in this turn.
    working_since: Option<Instant>,
}

impl Turns {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, state: Mutex::default() }
    }

    /// Forgets the comparisons with nodes that have left the cluster.
    pub(super) fn keep_only(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.state
            .lock()
            .moved
            .retain(|(Comparison::OwnWith(id) | Comparison::BegunBy(id)), _| is_member(id));
    }

    pub(super) fn is_large(&self, comparison: &Comparison) -> bool {
        self.is_large_in(&self.state.lock(), comparison)
    }

    fn is_large_in(&self, state: &State, comparison: &Comparison) -> bool {
        let large = match self.bytes_per_second {
            0 => LARGE_BYTES,
            limit => limit.min(LARGE_BYTES),
        };
        state.moved.get(comparison).is_some_and(|moved| *moved >= large)
    }

    /// Checks that a request of this comparison may be sent or answered now. Returns the bytes of its records.
    pub(super) fn admit(&self, comparison: &Comparison, request: &Request) -> Result<u64, Refusal> {
        let state = &mut *self.state.lock();
        let now = Instant::now();
        state.queue.retain(|it| now <= it.due + PATIENCE);
        if matches!(request, Request::Roots(_)) {
            // The comparison before this one has ended. Equal roots need no turn.
            state.moved.remove(comparison);
            state.queue.retain(|it| it.comparison != *comparison || it.working_since.is_none());
            return Ok(0);
        }
        let has_had_its_turn = |it: &Queued| it.working_since.is_some_and(|it| now > it + TURN);
        if state.queue.len() > 1 && has_had_its_turn(&state.queue[0]) {
            state.queue[0].due = now;
            state.queue[0].working_since = None;
            state.queue.rotate_left(1);
        }
        match state.queue.iter().position(|it| it.comparison == *comparison) {
            Some(0) => {}
            Some(place) => {
                state.queue[place].due = now;
                return Err(Refusal::Later);
            }
            None if self.is_large_in(state, comparison) => {
                let comparison = comparison.clone();
                state.queue.push_back(Queued { comparison, due: now, working_since: None });
                if state.queue.len() > 1 {
                    return Err(Refusal::Later);
                }
            }
            None => {}
        }
        Ok(match request {
            Request::Deliver(parts) => parts.iter().map(|(_, records)| bytes_of(records)).sum(),
            _ => 0,
        })
    }

    /// Counts the records of an answer, and those bytes of its request that [`Self::admit`] has returned.
    pub(super) fn count(&self, comparison: &Comparison, asked_bytes: u64, answer: &Answer) {
        let bytes = match answer {
            Answer::Keys(answers) => answers.iter().flatten().map(|it| bytes_of(&it.records)).sum(),
            _ => asked_bytes,
        };
        if bytes == 0 {
            return;
        }
        let state = &mut *self.state.lock();
        let now = Instant::now();
        *state.moved.entry(comparison.clone()).or_default() += bytes;
        if state.queue.is_empty() && self.is_large_in(state, comparison) {
            let comparison = comparison.clone();
            state.queue.push_back(Queued { comparison, due: now, working_since: None });
        }
        if let Some(first) = state.queue.front_mut().filter(|it| it.comparison == *comparison) {
            first.working_since.get_or_insert(now);
            // The initiator rests for these bytes before its next message.
            let rest = time_for(bytes, self.bytes_per_second).unwrap_or_default();
            first.due = first.due.max(now) + rest;
        }
    }
}

fn bytes_of(records: &Records) -> u64 {
    records.iter().map(|(_, carried)| carried.record.len() as u64).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_with_a_removed_node_are_forgotten() {
        let [member, removed] = ["member", "removed"].map(|id| NodeId::new(id).expect("valid"));
        let both = |id: &NodeId| [Comparison::OwnWith(id.clone()), Comparison::BegunBy(id.clone())];
        let turns = Turns::new(0);
        for comparison in both(&member).iter().chain(&both(&removed)) {
            turns.count(comparison, LARGE_BYTES, &Answer::Delivered(Vec::new()));
        }
        turns.keep_only(|id| *id == member);
        assert_eq!(both(&member).map(|it| turns.is_large(&it)), [true; 2]);
        assert_eq!(both(&removed).map(|it| turns.is_large(&it)), [false; 2]);
    }
}
