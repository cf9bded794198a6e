//! Checks that a single order of all writes explains every response of an exact bucket.
//!
//! Revisions give the order of the writes. The check replays the writes in that order on a plain map, which yields
//! every state that the bucket had. Every other response must match one of these states. That state must be at least as
//! new as any state seen by a request that completed earlier.

use std::collections::BTreeMap;

#[cfg(test)]
mod tests;

/// A key as a response shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeenKey {
    /// The revision of the key's last write or removal, or 0 if the response has none.
    pub revision: u64,
    /// Each write stores a unique number.
    pub value: Option<u64>,
}

/// The action of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Deed {
    Get,
    Put(u64),
    Delete,
}

/// One operation of a transaction.
#[derive(Clone, Debug)]
pub struct ExactStep {
    pub key: String,
    pub deed: Deed,
    /// `Some(None)` requires that the key has no value. `Some(Some(r))` requires a value with revision `r`.
    pub condition: Option<Option<u64>>,
}

/// The response that a client got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExactResponse {
    /// The state of each step's key after that step.
    Done(Vec<SeenKey>),
    /// The indexes of the steps whose conditions failed.
    Refused(Vec<usize>),
    /// All keys with this prefix that have values.
    Listed(&'static str, BTreeMap<String, SeenKey>),
    /// The key on one member, which may be out of date.
    Stale(SeenKey),
    /// A retry got a different response than an earlier attempt.
    Contradicted(String),
    /// The request had no effect.
    NotDone,
    /// The request may have taken effect. Its last step must write a unique key under `done/`. The final listing of the
    /// bucket then shows whether the request took effect, and at which revision.
    Unknown,
}

/// A request with its response.
#[derive(Clone, Debug)]
pub struct ExactCall {
    /// The time of the request, by a clock or counter that all clients share.
    pub begun: u64,
    /// The time of the response. Later than `begun`.
    pub ended: u64,
    /// Empty for a request that lists keys.
    pub steps: Vec<ExactStep>,
    pub response: ExactResponse,
}

impl ExactCall {
    /// Whether the response says something about the bucket.
    pub fn is_answered(&self) -> bool {
        !matches!(self.response, ExactResponse::NotDone | ExactResponse::Unknown)
    }

    fn writes(&self) -> impl Iterator<Item = &ExactStep> {
        self.steps.iter().filter(|step| step.deed != Deed::Get)
    }

    /// The state of a key in the response.
    fn seen(&self, key: &str) -> Option<SeenKey> {
        match &self.response {
            ExactResponse::Listed(prefix, listed) => {
                key.starts_with(prefix).then(|| listed.get(key).copied().unwrap_or_default())
            }
            ExactResponse::Done(seen) => {
                let mut results = self.steps.iter().zip(seen);
                results.find(|(step, _)| step.key == key).map(|(_, seen)| *seen)
            }
            _ => None,
        }
    }
}

/// How calls contradict each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExactFault {
    #[error("the history does not end with a list of the bucket")]
    NoLastList,
    #[error("a value has not expired")]
    NotExpired,
    #[error("two writes have the same revision")]
    SameRevision,
    #[error("a value has vanished")]
    Vanished,
    #[error("a write does not fit the state before its revision")]
    WriteDoesNotFit,
    #[error("a write is ordered before a request that had already ended")]
    OutOfOrder,
    #[error("a read misses a write that was complete before it began")]
    MissedWrite,
    #[error("no state of the bucket explains a response")]
    Unexplained,
}

/// The first calls that no order explains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contradiction {
    pub fault: ExactFault,
    /// The affected key, if there is just one.
    pub key: Option<String>,
    /// The indexes of up to three calls. The last one is the call that does not fit.
    pub calls: Vec<usize>,
}

impl Contradiction {
    fn new(fault: ExactFault, key: Option<&str>, calls: impl IntoIterator<Item = usize>) -> Self {
        let mut calls: Vec<usize> = calls.into_iter().collect();
        calls.dedup();
        Self { fault, key: key.map(str::to_owned), calls }
    }
}

/// Says whether a key's values have a `ttl` that ends before the final listing of the bucket.
pub type Expires = fn(&str) -> bool;

/// The last write of each key.
type BucketModel = BTreeMap<String, SeenKey>;

/// A change from one state to the next.
enum Change<'a> {
    /// A transaction with writes, as an index into the calls.
    Wrote(usize),
    /// This call saw that the value of the key had expired.
    Expired(usize, &'a str),
}

/// All states of the bucket. State 0 is the empty bucket.
struct BucketHistory<'a> {
    calls: &'a [ExactCall],
    expires: Expires,
    /// The writes of each key, each with the number of the first state that includes the write.
    writes: BTreeMap<String, Vec<(usize, SeenKey)>>,
    /// Maps the index of each writing call to the state that it produced.
    states: BTreeMap<usize, usize>,
    /// For each state after the first, the call that caused or revealed it.
    causes: Vec<usize>,
}

/// Checks all calls. The last one is a list of the whole bucket.
///
/// # Errors
/// The first contradiction.
pub fn one_history(calls: &[ExactCall], expires: Expires) -> Result<(), Contradiction> {
    let history = BucketHistory::replay(calls, expires)?;
    let moments = calls.iter().enumerate().map(|(at, call)| [(call.begun, at), (call.ended, at)]);
    let mut moments: Vec<(u64, usize)> = moments.flatten().collect();
    moments.sort_unstable();
    // The latest state that any completed call has seen, and the index of that call.
    let mut reached = 0;
    let mut reached_by = None;
    let mut chosen = BTreeMap::new();
    for (time, at) in moments {
        let call = &calls[at];
        if time == call.ended {
            let state = chosen.remove(&at).filter(|_| call.is_answered()).unwrap_or(0);
            if state > reached {
                reached = state;
                reached_by = Some(at);
            }
            continue;
        }
        let state = match (history.states.get(&at), &call.response) {
            (Some(state), _) => Some(*state).filter(|state| *state > reached),
            (None, ExactResponse::Stale(_)) => history.fits(call, 0).then_some(0),
            (None, _) => (reached..=history.causes.len()).find(|state| history.fits(call, *state)),
        };
        chosen.insert(at, state.ok_or_else(|| history.explain(at, reached, reached_by))?);
    }
    Ok(())
}

/// The revision of the first write of a transaction that took effect.
fn first_revision(call: &ExactCall, at_the_end: &BucketModel) -> Option<u64> {
    match &call.response {
        ExactResponse::Done(seen) => {
            let mut results = call.steps.iter().zip(seen);
            results.find(|(step, _)| step.deed != Deed::Get).map(|(_, seen)| seen.revision)
        }
        ExactResponse::Unknown => {
            let own = call.steps.last().filter(|last| last.key.starts_with("done/"))?;
            Some(at_the_end.get(&own.key)?.revision + 1 - call.writes().count() as u64)
        }
        _ => None,
    }
}

/// Collects the changes that the responses reveal, keyed by the first revision of each.
fn changes(
    calls: &[ExactCall],
    expires: Expires,
) -> Result<BTreeMap<u64, Change<'_>>, Contradiction> {
    let Some(ExactResponse::Listed(_, at_the_end)) = calls.last().map(|call| &call.response) else {
        return Err(Contradiction::new(ExactFault::NoLastList, None, []));
    };
    if let Some(key) = at_the_end.keys().find(|key| expires(key)) {
        return Err(Contradiction::new(ExactFault::NotExpired, Some(key), [calls.len() - 1]));
    }
    let mut changes = BTreeMap::new();
    let mut taken = BTreeMap::new();
    for (at, call) in calls.iter().enumerate() {
        let Some(first) = first_revision(call, at_the_end) else { continue };
        for (revision, _) in (first..).zip(call.writes()) {
            if let Some(other) = taken.insert(revision, at) {
                return Err(Contradiction::new(ExactFault::SameRevision, None, [other, at]));
            }
        }
        changes.insert(first, Change::Wrote(at));
    }
    for (at, call) in calls.iter().enumerate() {
        let ExactResponse::Done(seen) = &call.response else { continue };
        for (step, seen) in call.steps.iter().zip(seen) {
            if seen.value.is_none() && seen.revision > 0 && !taken.contains_key(&seen.revision) {
                changes.insert(seen.revision, Change::Expired(at, &step.key));
            }
        }
    }
    Ok(changes)
}

impl<'a> BucketHistory<'a> {
    fn replay(calls: &'a [ExactCall], expires: Expires) -> Result<Self, Contradiction> {
        let writes = BTreeMap::new();
        let states = BTreeMap::new();
        let mut history = Self { calls, expires, writes, states, causes: Vec::new() };
        for (first, change) in changes(calls, expires)? {
            let state = history.causes.len() + 1;
            let (at, written) = match change {
                Change::Expired(at, key) => {
                    if !expires(key) || history.key(key, state).value.is_none() {
                        let calls = history.writer(key, state).into_iter().chain([at]);
                        return Err(Contradiction::new(ExactFault::Vanished, Some(key), calls));
                    }
                    (
                        at,
                        BucketModel::from([(key.into(), SeenKey { revision: first, value: None })]),
                    )
                }
                Change::Wrote(at) => {
                    history.states.insert(at, state);
                    let written = history.perform(&calls[at], state, first);
                    (at, written.ok_or_else(|| history.after_writers(at, state))?)
                }
            };
            for (key, seen) in written {
                history.writes.entry(key).or_default().push((state, seen));
            }
            history.causes.push(at);
        }
        Ok(history)
    }

    /// The last write of `key` as of `state`, with the number of the first state that includes the write.
    fn last_write(&self, key: &str, state: usize) -> Option<(usize, SeenKey)> {
        let writes = self.writes.get(key)?;
        Some(writes[writes.partition_point(|(since, _)| *since <= state).checked_sub(1)?])
    }

    fn key(&self, key: &str, state: usize) -> SeenKey {
        self.last_write(key, state).map(|(_, seen)| seen).unwrap_or_default()
    }

    /// The call that last wrote `key` as of `state`.
    fn writer(&self, key: &str, state: usize) -> Option<usize> {
        self.last_write(key, state).map(|(since, _)| self.causes[since - 1])
    }

    /// Whether a response may show `seen` for a key whose last write is `model`. The model knows when a value expired
    /// only if a response shows the revision of the expiry. So a response without a revision may show an expiring value
    /// as absent in any state.
    fn shows(&self, key: &str, model: SeenKey, seen: SeenKey) -> bool {
        let has_no_value = model.value.is_none() || (self.expires)(key);
        seen == model || (seen == SeenKey::default() && has_no_value)
    }

    /// Replays a transaction on a state, with and without the values that may have expired. Returns the transaction's
    /// writes, or `None` if its response does not fit.
    fn perform(&self, call: &ExactCall, state: usize, first: u64) -> Option<BucketModel> {
        [false, true].into_iter().find_map(|has_expired| {
            let mut written = BucketModel::new();
            let mut refused = Vec::new();
            let mut revision = first;
            for (place, ExactStep { key, deed, condition }) in call.steps.iter().enumerate() {
                let now = written.get(key).copied().unwrap_or_else(|| self.key(key, state));
                let is_gone = has_expired && (self.expires)(key) && !written.contains_key(key);
                let live = now.value.filter(|_| !is_gone).map(|_| now.revision);
                if condition.is_some_and(|wanted| wanted != live) {
                    refused.push(place);
                } else if *deed != Deed::Get {
                    let value = if let Deed::Put(value) = deed { Some(*value) } else { None };
                    written.insert(key.clone(), SeenKey { revision, value });
                    revision += 1;
                }
                if let ExactResponse::Done(seen) = &call.response {
                    let after = written.get(key).copied().unwrap_or(now);
                    self.shows(key, after, *seen.get(place)?).then_some(())?;
                }
            }
            match &call.response {
                ExactResponse::Refused(places) => (*places == refused).then_some(written),
                _ => refused.is_empty().then_some(written),
            }
        })
    }

    /// Whether a state explains the response to a request that wrote nothing. A stale read may match any state.
    fn fits(&self, call: &ExactCall, state: usize) -> bool {
        match &call.response {
            ExactResponse::Done(_) | ExactResponse::Refused(_) => {
                self.perform(call, state, u64::MAX / 2).is_some()
            }
            ExactResponse::Stale(seen) => {
                call.steps.first().is_some_and(|ExactStep { key, .. }| {
                    let mut writes = self.writes.get(key).into_iter().flatten();
                    *seen == SeenKey::default()
                        || (seen.value.is_none() && (self.expires)(key))
                        || writes.any(|(_, written)| written == seen)
                })
            }
            ExactResponse::Listed(_, listed) => {
                self.writes.keys().chain(listed.keys()).all(|key| {
                    call.seen(key).is_none_or(|seen| self.shows(key, self.key(key, state), seen))
                })
            }
            ExactResponse::Contradicted(_) => false,
            ExactResponse::NotDone | ExactResponse::Unknown => true,
        }
    }

    /// Reports a write that does not fit, together with the previous writes of its keys.
    fn after_writers(&self, at: usize, state: usize) -> Contradiction {
        let writers = self.calls[at].steps.iter().filter_map(|step| self.writer(&step.key, state));
        Contradiction::new(ExactFault::WriteDoesNotFit, None, writers.take(2).chain([at]))
    }

    /// Builds the report for the call at index `at`, whose response fits no state from `reached` on. `reached` is the
    /// latest state that an earlier call, `reached_by`, had seen.
    fn explain(&self, at: usize, reached: usize, reached_by: Option<usize>) -> Contradiction {
        let call = &self.calls[at];
        if self.states.contains_key(&at) {
            return Contradiction::new(
                ExactFault::OutOfOrder,
                None,
                reached_by.into_iter().chain([at]),
            );
        }
        let missed = self.writes.keys().find_map(|key| {
            let model = self.key(key, reached);
            let seen = call.seen(key)?;
            let is_older = seen.revision < model.revision && !self.shows(key, model, seen);
            Some((key, self.writer(key, reached).filter(|_| is_older)?))
        });
        let Some((key, write)) = missed else {
            let writers = call.steps.iter().filter_map(|step| self.writer(&step.key, reached));
            return Contradiction::new(ExactFault::Unexplained, None, writers.take(2).chain([at]));
        };
        // If the write had not returned yet, also report the call that had already seen it.
        let witness = reached_by.filter(|_| self.calls[write].ended > call.begun);
        let calls = [write].into_iter().chain(witness).chain([at]);
        Contradiction::new(ExactFault::MissedWrite, Some(key), calls)
    }
}
