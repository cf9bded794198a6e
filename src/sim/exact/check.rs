//! E1: one order of all commands explains every response.
//!
//! Revisions name the order of the writes. The check replays the writes in that order on a plain map, and so gets all
//! states that the bucket had. Every other response has to fit one of these states, and that state must not be earlier
//! than the state of a request that had ended before.

use std::collections::BTreeMap;

use super::clients::{Deed, ExactCall, ExactResponse, PlannedOperation, SeenKey, expires};

/// The last write of each key.
type BucketModel = BTreeMap<String, SeenKey>;

/// A step from one state to the next.
enum HistoryStep<'a> {
    /// A transaction that wrote, by its place among the calls.
    Wrote(usize),
    /// A value expired.
    Expired(&'a str),
}

/// The writes of each key, each with the number of the first state that has it. State 0 is the empty bucket.
#[derive(Default)]
struct BucketHistory {
    writes: BTreeMap<String, Vec<(usize, SeenKey)>>,
    /// The state that each writing call has led to.
    states: BTreeMap<usize, usize>,
    last: usize,
}

/// Checks all calls. The last one is a list of the whole bucket.
pub fn one_history(calls: &[ExactCall]) -> Result<(), String> {
    let history = replay(calls, &steps(calls)?)?;
    let mut events: Vec<(u64, usize)> = calls
        .iter()
        .enumerate()
        .flat_map(|(at, call)| [(call.begun, at), (call.ended, at)])
        .collect();
    events.sort_unstable();
    let (mut reached, mut chosen) = (0, BTreeMap::new());
    for (time, at) in events {
        let call = &calls[at];
        if time == call.ended {
            reached = reached.max(chosen.remove(&at).filter(|_| call.is_answered()).unwrap_or(0));
            continue;
        }
        let state = match (history.states.get(&at), &call.response) {
            (Some(state), _) => Some(*state).filter(|state| *state > reached),
            (None, ExactResponse::Stale(_)) => {
                (0..=history.last).rev().find(|it| history.fits(call, *it)).map(|_| 0)
            }
            (None, _) => (reached..=history.last).find(|state| history.fits(call, *state)),
        };
        let state =
            state.ok_or_else(|| format!("no state from number {reached} on explains {call:?}"))?;
        chosen.insert(at, state);
    }
    Ok(())
}

/// The revision of the first write of a transaction that took effect.
fn first_revision(call: &ExactCall, at_the_end: &BucketModel) -> Option<u64> {
    let writes = || call.operations.iter().filter(|operation| operation.deed != Deed::Get);
    match &call.response {
        ExactResponse::Done(seen) => {
            let mut results = call.operations.iter().zip(seen);
            results
                .find(|(operation, _)| operation.deed != Deed::Get)
                .map(|(_, seen)| seen.revision)
        }
        ExactResponse::Unknown => {
            let own = call.operations.last().filter(|last| last.key.starts_with("done/"))?;
            Some(at_the_end.get(&own.key)?.revision + 1 - writes().count() as u64)
        }
        _ => None,
    }
}

/// All steps that the responses show, by their first revisions.
fn steps(calls: &[ExactCall]) -> Result<BTreeMap<u64, HistoryStep<'_>>, String> {
    let Some(ExactResponse::Listed(_, at_the_end)) = calls.last().map(|call| &call.response) else {
        return Err("the run does not end with a list".into());
    };
    if let Some(key) = at_the_end.keys().find(|key| expires(key)) {
        return Err(format!("{key} has not expired"));
    }
    let (mut steps, mut taken) = (BTreeMap::new(), BTreeMap::new());
    for (at, call) in calls.iter().enumerate() {
        let Some(first) = first_revision(call, at_the_end) else { continue };
        let writes = call.operations.iter().filter(|operation| operation.deed != Deed::Get);
        for (revision, _) in (first..).zip(writes) {
            if let Some(other) = taken.insert(revision, call) {
                return Err(format!("two writes have revision {revision}:\n{other:?}\n{call:?}"));
            }
        }
        steps.insert(first, HistoryStep::Wrote(at));
    }
    for call in calls {
        let ExactResponse::Done(seen) = &call.response else { continue };
        for (operation, seen) in call.operations.iter().zip(seen) {
            if seen.value.is_none() && seen.revision > 0 && !taken.contains_key(&seen.revision) {
                steps.insert(seen.revision, HistoryStep::Expired(&operation.key));
            }
        }
    }
    Ok(steps)
}

fn replay(
    calls: &[ExactCall],
    steps: &BTreeMap<u64, HistoryStep<'_>>,
) -> Result<BucketHistory, String> {
    let mut history = BucketHistory::default();
    for (first, step) in steps {
        let state = history.last + 1;
        let written = match step {
            HistoryStep::Expired(key)
                if expires(key) && history.key(key, state).value.is_some() =>
            {
                BucketModel::from([((*key).into(), SeenKey { revision: *first, value: None })])
            }
            HistoryStep::Expired(key) => {
                return Err(format!("{key} has vanished at revision {first}"));
            }
            HistoryStep::Wrote(at) => {
                history.states.insert(*at, state);
                let call = &calls[*at];
                let written = history.perform(call, state, *first);
                written.ok_or_else(|| {
                    format!("at its revision, the state does not explain {call:?}")
                })?
            }
        };
        for (key, seen) in written {
            history.writes.entry(key).or_default().push((state, seen));
        }
        history.last = state;
    }
    Ok(history)
}

/// Whether a response may show `seen` of a key whose last write is `model`. Only a read tells when a value has expired,
/// so other responses may find it gone at any time.
fn shows(key: &str, model: SeenKey, seen: SeenKey) -> bool {
    let has_no_value = model.value.is_none() || expires(key);
    seen == model || (seen == SeenKey { revision: 0, value: None } && has_no_value)
}

impl BucketHistory {
    fn key(&self, key: &str, state: usize) -> SeenKey {
        let writes = self.writes.get(key).map_or(&[][..], Vec::as_slice);
        let last = writes.partition_point(|(since, _)| *since <= state).checked_sub(1);
        last.map_or(SeenKey { revision: 0, value: None }, |at| writes[at].1)
    }

    /// Does a transaction on a state, with or without the values that may have expired. Returns what it has written, or
    /// `None` if its response does not fit.
    fn perform(&self, call: &ExactCall, state: usize, first: u64) -> Option<BucketModel> {
        [false, true].into_iter().find_map(|has_expired| {
            let (mut written, mut refused, mut revision) = (BucketModel::new(), Vec::new(), first);
            for (place, PlannedOperation { key, deed, condition }) in
                call.operations.iter().enumerate()
            {
                let mut now = written.get(key).copied().unwrap_or_else(|| self.key(key, state));
                let shown = now;
                now.value = now
                    .value
                    .filter(|_| !(has_expired && expires(key)) || written.contains_key(key));
                let is_met = |wanted: Option<(u64, _)>| {
                    now.value.map(|_| now.revision) == wanted.map(|it| it.0)
                };
                if !condition.is_none_or(is_met) {
                    refused.push(place);
                } else if *deed != Deed::Get {
                    let value = if let Deed::Put(value) = deed { Some(*value) } else { None };
                    written.insert(key.clone(), SeenKey { revision, value });
                    revision += 1;
                }
                if let ExactResponse::Done(seen) = &call.response {
                    shows(key, written.get(key).copied().unwrap_or(shown), *seen.get(place)?)
                        .then_some(())?;
                }
            }
            match &call.response {
                ExactResponse::Refused(places) => (*places == refused).then_some(written),
                _ => refused.is_empty().then_some(written),
            }
        })
    }

    /// Whether a state explains a response to a request that wrote nothing.
    fn fits(&self, call: &ExactCall, state: usize) -> bool {
        match &call.response {
            ExactResponse::Done(_) | ExactResponse::Refused(_) => {
                self.perform(call, state, u64::MAX / 2).is_some()
            }
            ExactResponse::Stale(seen) => {
                let key = &call.operations[0].key;
                shows(key, self.key(key, state), *seen) || (seen.value.is_none() && expires(key))
            }
            ExactResponse::Listed(prefix, listed) => {
                let keys =
                    self.writes.keys().filter(|key| key.starts_with(prefix)).chain(listed.keys());
                let seen = |key: &String| {
                    listed.get(key).copied().unwrap_or(SeenKey { revision: 0, value: None })
                };
                keys.into_iter().all(|key| shows(key, self.key(key, state), seen(key)))
            }
            ExactResponse::Contradicted(_) => false,
            ExactResponse::NotDone | ExactResponse::Unknown => true,
        }
    }
}
