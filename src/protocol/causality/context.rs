//! A context: the set of write events that a record or a client has seen.

use std::fmt;

use ::bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::dot::{Dot, MAX_COUNTER};
use starling_types::ActorId;

mod bytes;
#[cfg(test)]
mod tests;

/// An inclusive range of one actor's counters. Counters start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Run {
    actor: ActorId,
    first: u64,
    last: u64,
}

impl Run {
    fn of(dot: Dot) -> Self {
        Self { actor: dot.actor(), first: dot.counter(), last: dot.counter() }
    }

    /// Whether this run precedes `other` and is not adjacent to it.
    fn ends_apart_before(&self, other: &Self) -> bool {
        (self.actor, self.last + 1) < (other.actor, other.first)
    }

    fn contains(&self, other: &Self) -> bool {
        self.actor == other.actor && self.first <= other.first && other.last <= self.last
    }
}

/// A set of dots: a version vector and the single dots that it does not cover.
///
/// Stored as maximal runs of consecutive counters, sorted by actor and counter. A run that starts at 1 is the actor's
/// entry in the version vector; the other runs hold the single dots above it. This form is canonical, so equal sets
/// have equal bytes, and a long chain of dots takes only one run. (Intervals in place of vectors: Mukund, Shenoy R.,
/// Suresh, *Optimized OR-Sets Without Ordering Constraints*, 2014, section 4.)
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "Bytes", into = "Bytes")]
pub struct Context {
    runs: SmallVec<Run, 3>,
}

impl Context {
    /// The context that has seen nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// An alias of [`Context::new`] that stresses that nothing was seen.
    pub fn empty() -> Self {
        Self::default()
    }

    /// Whether nothing was seen.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Whether this event was seen.
    pub fn contains(&self, dot: Dot) -> bool {
        self.run_up_to(dot).is_some_and(|at| self.runs[at].contains(&Run::of(dot)))
    }

    /// Adds a dot. Returns whether it was new.
    pub fn insert(&mut self, dot: Dot) -> bool {
        self.add(Run::of(dot))
    }

    /// Removes a dot. Returns whether it was present.
    pub fn remove(&mut self, dot: Dot) -> bool {
        let Some(at) = self.run_up_to(dot).filter(|at| self.runs[*at].contains(&Run::of(dot)))
        else {
            return false;
        };
        let run = self.runs[at];
        let below = Run { last: dot.counter() - 1, ..run };
        let above = Run { first: dot.counter() + 1, ..run };
        self.runs.splice(at..=at, [below, above].into_iter().filter(|r| r.first <= r.last));
        true
    }

    /// Adds all dots of `other`. Returns whether any was new.
    pub fn join(&mut self, other: &Self) -> bool {
        if self.covers(other) {
            return false;
        }
        if other.covers(self) {
            self.runs.clone_from(&other.runs);
            return true;
        }
        let mut joined: SmallVec<Run, 3> =
            SmallVec::with_capacity(self.runs.len() + other.runs.len());
        let mut ours = self.runs.iter().peekable();
        let mut theirs = other.runs.iter().peekable();
        while let Some(next) = match (ours.peek(), theirs.peek()) {
            (Some(a), Some(b)) if a <= b => ours.next(),
            (Some(_), None) => ours.next(),
            _ => theirs.next(),
        } {
            match joined.last_mut().filter(|last| !last.ends_apart_before(next)) {
                Some(last) => last.last = last.last.max(next.last),
                None => joined.push(*next),
            }
        }
        self.runs = joined;
        true
    }

    /// Whether this context contains everything that the other has seen.
    pub fn covers(&self, other: &Self) -> bool {
        let mut ours = self.runs.iter().peekable();
        other.runs.iter().all(|theirs| {
            // Runs are maximal, so a covered run of `other` lies within a single run of `self`.
            while ours.next_if(|run| (run.actor, run.last) < (theirs.actor, theirs.last)).is_some()
            {
            }
            ours.peek().is_some_and(|run| run.contains(theirs))
        })
    }

    /// The greatest counter of this actor, in the vector or among the single dots; 0 if there is
    /// none.
    pub fn max_counter(&self, actor: ActorId) -> u64 {
        let after = self.runs.partition_point(|run| run.actor <= actor);
        self.runs[..after].last().filter(|run| run.actor == actor).map_or(0, |run| run.last)
    }

    /// The given dots that this context contains.
    pub fn intersect(&self, dots: impl Iterator<Item = Dot>) -> Vec<Dot> {
        dots.filter(|dot| self.contains(*dot)).collect()
    }

    /// Whether the context `elsewhere` has a higher counter of `actor` than this vnode knows of. The known counters are
    /// those in `self`, and `floor`, the actor's highest purged counter. If so, the actor's vnode has lost writes, or
    /// `elsewhere` is wrong. The caller then retires the actor and raises an alarm.
    pub fn lacks_history_of(&self, actor: ActorId, floor: u64, elsewhere: &Self) -> bool {
        elsewhere.max_counter(actor) > floor.max(self.max_counter(actor))
    }

    /// Marks all of the actor's counters from 1 to `floor` as seen.
    ///
    /// # Panics
    /// If the floor is above [`MAX_COUNTER`], which no dot exceeds.
    pub fn seed(&mut self, actor: ActorId, floor: u64) {
        assert!(floor <= MAX_COUNTER, "a floor is the counter of some dot");
        if floor > 0 {
            self.add(Run { actor, first: 1, last: floor });
        }
    }

    /// The actors that have a dot in the context, in ascending order.
    pub fn actors(&self) -> impl Iterator<Item = ActorId> {
        self.groups().map(|runs| runs[0].actor)
    }

    /// The number of runs of consecutive counters. It determines the context's size in tokens and records.
    pub fn entries(&self) -> usize {
        self.runs.len()
    }

    /// The context's dot, if it has exactly one.
    pub fn only_dot(&self) -> Option<Dot> {
        let [run] = &self.runs[..] else { return None };
        let dot = Dot::new(run.actor, self.max_counter(run.actor)).ok()?;
        (*run == Run::of(dot)).then_some(dot)
    }

    /// Index of the last run that begins at or before this dot. The run may belong to another actor.
    fn run_up_to(&self, dot: Dot) -> Option<usize> {
        let up_to = |run: &Run| (run.actor, run.first) <= (dot.actor(), dot.counter());
        self.runs.partition_point(up_to).checked_sub(1)
    }

    fn add(&mut self, new: Run) -> bool {
        let start = self.runs.partition_point(|run| run.ends_apart_before(&new));
        let touched =
            self.runs[start..].iter().take_while(|run| !new.ends_apart_before(run)).count();
        if touched == 0 {
            self.runs.insert(start, new);
            return true;
        }
        let first = self.runs[start];
        let last = self.runs[start + touched - 1];
        if first.contains(&new) {
            return false;
        }
        self.runs.drain(start + 1..start + touched);
        self.runs[start] =
            Run { first: first.first.min(new.first), last: last.last.max(new.last), ..new };
        true
    }

    /// The runs of each actor.
    fn groups(&self) -> impl Iterator<Item = &[Run]> {
        self.runs.chunk_by(|a, b| a.actor == b.actor)
    }
}

impl Extend<Dot> for Context {
    fn extend<I: IntoIterator<Item = Dot>>(&mut self, dots: I) {
        for dot in dots {
            self.insert(dot);
        }
    }
}

impl FromIterator<Dot> for Context {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::new();
        context.extend(dots);
        context
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let runs = self.runs.iter().map(|run| format!("{}:{}-{}", run.actor, run.first, run.last));
        f.debug_set().entries(runs).finish()
    }
}
