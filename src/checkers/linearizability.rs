//! Checks whether some order of the calls explains their results. The order must respect real time: if one call ended
//! before another began, it comes first (Herlihy and Wing, *Linearizability*, 1990).
//!
//! The search follows Wing and Gong, *Testing and Verifying Concurrent Objects* (1993), with the memoisation of Lowe,
//! *Testing for linearizability* (2017): each pair of placed calls and resulting state is searched only once. Check one
//! key at a time.

use std::collections::HashSet;
use std::hash::Hash;

#[cfg(test)]
mod tests;

/// One call of a history. `M` is any ordered type of timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<M, C> {
    pub begun: M,
    /// `None` if the call never returned. Such a call may take effect at any later time, or not at all.
    pub ended: Option<M>,
    /// The operation and its result.
    pub what: C,
}

/// The deterministic object that a history is checked against.
pub trait Model {
    /// An operation and its result.
    type Call;
    type State: Clone + Eq + Hash;

    /// The state before any call.
    fn initial(&self) -> Self::State;

    /// Returns the state after `call`, or `None` if the call's result is impossible in `state`.
    fn step(&self, state: &Self::State, call: &Self::Call) -> Option<Self::State>;

    /// Whether a call never changes the object. The search is quicker if it knows such calls.
    fn only_reads(&self, _call: &Self::Call) -> bool {
        false
    }
}

/// Whether some order explains a history. Exponential in how many calls overlap.
pub fn is_linearizable<M: Ord + Copy, D: Model>(model: &D, calls: &[Call<M, D::Call>]) -> bool {
    let mut order: Vec<&Call<M, D::Call>> = calls.iter().collect();
    order.sort_by_key(|call| call.begun);
    let search = Search { model, calls: &order };
    search.run()
}

struct Search<'a, M, D: Model> {
    model: &'a D,
    /// Sorted by start time.
    calls: &'a [&'a Call<M, D::Call>],
}

/// A bit set of the calls that have been placed in the order.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Placed(Vec<u64>);

impl Placed {
    fn none(calls: usize) -> Self {
        Self(vec![0; calls.div_ceil(64)])
    }

    fn has(&self, call: usize) -> bool {
        self.0[call / 64] >> (call % 64) & 1 == 1
    }

    fn with(&self, call: usize) -> Self {
        let mut placed = self.clone();
        placed.0[call / 64] |= 1 << (call % 64);
        placed
    }
}

impl<M: Ord + Copy, D: Model> Search<'_, M, D> {
    fn run(&self) -> bool {
        let mut seen = HashSet::new();
        let mut open = vec![(Placed::none(self.calls.len()), self.model.initial())];
        while let Some((placed, state)) = open.pop() {
            if self.is_done(&placed) {
                return true;
            }
            let mut candidates = self.candidates(&placed);
            // A read that fits the current state can safely be placed first.
            let is_fitting_read = |call: &usize| {
                let what = &self.calls[*call].what;
                self.model.only_reads(what) && self.model.step(&state, what).is_some()
            };
            if let Some(read) = candidates.iter().copied().find(is_fitting_read) {
                candidates = vec![read];
            }
            for call in candidates {
                let Some(next) = self.model.step(&state, &self.calls[call].what) else { continue };
                let step = (placed.with(call), next);
                if seen.insert(step.clone()) {
                    open.push(step);
                }
            }
        }
        false
    }

    /// Whether all calls are placed, ignoring calls that never returned.
    fn is_done(&self, placed: &Placed) -> bool {
        (0..self.calls.len()).all(|call| placed.has(call) || self.calls[call].ended.is_none())
    }

    /// The unplaced calls that can come next. A call qualifies if no unplaced call ended before it began.
    fn candidates(&self, placed: &Placed) -> Vec<usize> {
        let open = || (0..self.calls.len()).filter(|call| !placed.has(*call));
        let first_end = open().filter_map(|call| self.calls[call].ended).min();
        open()
            .take_while(|call| first_end.is_none_or(|end| self.calls[*call].begun <= end))
            .collect()
    }
}

/// A call of a [`Register`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegisterCall<V> {
    /// Writes this value.
    Write(V),
    /// A read that returned these values, one of which must be current. Empty if the register had no value.
    Read(Vec<V>),
}

/// A model that holds the last written value.
#[derive(Clone, Copy, Debug)]
pub struct Register<V>(std::marker::PhantomData<V>);

impl<V> Default for Register<V> {
    fn default() -> Self {
        Self(std::marker::PhantomData)
    }
}

impl<V: Clone + Eq + Hash> Model for Register<V> {
    type Call = RegisterCall<V>;
    type State = Option<V>;

    fn initial(&self) -> Option<V> {
        None
    }

    fn step(&self, state: &Option<V>, call: &RegisterCall<V>) -> Option<Option<V>> {
        match call {
            RegisterCall::Write(value) => Some(Some(value.clone())),
            RegisterCall::Read(values) => match state {
                None => values.is_empty().then_some(None),
                Some(value) => values.contains(value).then(|| state.clone()),
            },
        }
    }

    fn only_reads(&self, call: &RegisterCall<V>) -> bool {
        matches!(call, RegisterCall::Read(_))
    }
}

/// Returns the indexes of a few register calls that no order explains, or `None` if the history is linearizable. Each
/// write must have a unique value. If there are several contradictions, a late one is returned.
pub fn contradiction<M: Ord + Copy, V: Clone + Eq + Hash>(
    calls: &[Call<M, RegisterCall<V>>],
) -> Option<Vec<usize>> {
    let fails = |places: &[usize]| {
        let some: Vec<_> = places.iter().map(|at| calls[*at].clone()).collect();
        !is_linearizable(&Register::default(), &some)
    };
    // Removing a read, or a write that no read returned, never creates a contradiction.
    let is_unseen = |at: usize, places: &[usize]| {
        let RegisterCall::Write(value) = &calls[at].what else { return false };
        let shows = |read: &usize| matches!(&calls[*read].what, RegisterCall::Read(values) if values.contains(value));
        !places.iter().any(shows)
    };
    let mut kept: Vec<usize> = (0..calls.len()).collect();
    kept.sort_by_key(|at| calls[*at].begun);
    // Drop unread writes that never returned, because each one doubles the search.
    let all = kept.clone();
    kept.retain(|at| calls[*at].ended.is_some() || !is_unseen(*at, &all));
    if !fails(&kept) {
        return None;
    }
    let kept = shrink(kept, |at| matches!(calls[at].what, RegisterCall::Read(_)), fails);
    Some(shrink(kept.clone(), |at| is_unseen(at, &kept), fails))
}

/// Drops as many removable indexes as possible while `fails` stays true: first long runs, then single indexes.
fn shrink(
    mut kept: Vec<usize>,
    is_removable: impl Fn(usize) -> bool,
    fails: impl Fn(&[usize]) -> bool,
) -> Vec<usize> {
    let mut length = kept.len().next_power_of_two();
    while length > 0 {
        let removable: Vec<usize> = kept.iter().copied().filter(|at| is_removable(*at)).collect();
        for run in removable.chunks(length) {
            let rest: Vec<usize> = kept.iter().copied().filter(|at| !run.contains(at)).collect();
            if fails(&rest) {
                kept = rest;
            }
        }
        length /= 2;
    }
    kept
}
