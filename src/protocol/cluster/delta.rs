//! The difference between two cluster states (correctness, section 7, rule 20).
//!
//! Nodes send and store a delta in place of a whole state. A delta names both states by their
//! stamps, and its result counts only if it has the right hash. So a delta gives the sender's state, or nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::per_bucket::{self, BucketChanges};
use super::written::places_keys;
use super::{
    BucketProperties, ClusterNode, ClusterState, Features, Former, StateStamp, Transition,
    TransitionPhase,
};
use crate::ring::Table;
use starling_types::LayoutVersion;

/// A list begins with its length, which changes with each new element. So a [`Splice`] always has the first bytes.
const HEAD_BYTES: usize = 2;

/// A cluster state with its stamp. Clones share the state.
#[derive(Clone, Debug)]
pub struct StampedState {
    pub state: Arc<ClusterState>,
    pub stamp: StateStamp,
    /// The delta from an earlier state, if one is known.
    pub delta: Option<Arc<StateDelta>>,
}

impl StampedState {
    pub fn new(state: ClusterState) -> Self {
        Self { stamp: state.stamp(), state: Arc::new(state), delta: None }
    }

    /// Stamps a later state, and computes its delta from this one.
    pub fn followed_by(&self, state: ClusterState) -> Self {
        let later = Self::new(state);
        Self { delta: StateDelta::between(self, &later).map(Arc::new), ..later }
    }
}

/// The changes that turn the state `base` into the state `result`. A part that is `None` is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDelta {
    pub base: StateStamp,
    pub result: StateStamp,
    layout_version: LayoutVersion,
    nodes: Option<Vec<ClusterNode>>,
    tables: Option<Vec<Table>>,
    former: Option<Vec<Former>>,
    buckets: BucketChanges<BucketProperties>,
    /// Set if the result has a transition.
    transition: Option<TransitionDelta>,
    fields: Vec<(u32, FieldDelta)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TransitionDelta {
    /// See [`plan_of`]. `None` if the base has the same plan.
    plan: Option<Box<Transition>>,
    phase: TransitionPhase,
    /// The changes from the result's present buckets to those after the transition.
    buckets: BucketChanges<BucketProperties>,
}

/// The change of one field of [`Features`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum FieldDelta {
    /// The encoded changes of a field that has a value for each bucket.
    Buckets(Bytes),
    Splice(Splice),
}

/// The new bytes of a field: `head`, then `front` old bytes, then `middle`, then the last `back` old bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Splice {
    head: Bytes,
    front: usize,
    middle: Bytes,
    back: usize,
}

impl Splice {
    fn between(old: &[u8], new: &Bytes) -> Self {
        let head = new.slice(..HEAD_BYTES.min(new.len()));
        let old = old.get(head.len()..).unwrap_or_default();
        let new = new.slice(head.len()..);
        let is_same = |(old, new): &(&u8, &u8)| old == new;
        let front = old.iter().zip(&new).take_while(is_same).count();
        let back = old[front..].iter().rev().zip(new[front..].iter().rev());
        let back = back.take_while(is_same).count();
        Self { head, front, middle: new.slice(front..new.len() - back), back }
    }

    fn apply(&self, old: &[u8]) -> Option<Bytes> {
        let old = old.get(self.head.len()..).unwrap_or_default();
        let (front, rest) = old.split_at_checked(self.front)?;
        let back = &rest[rest.len().checked_sub(self.back)?..];
        Some([&self.head, front, &self.middle, back].concat().into())
    }
}

impl StateDelta {
    /// The delta from one state to a later one. `None` if the later state has to be used whole.
    pub fn between(base: &StampedState, result: &StampedState) -> Option<Self> {
        let old = &*base.state;
        let new = &*result.state;
        // A delta can't remove a field, so it never leads back to an earlier state.
        if old.recovery != new.recovery || old.epoch >= new.epoch {
            return None;
        }
        let transition = new.transition.as_deref().map(|transition| TransitionDelta {
            plan: Some(plan_of(transition))
                .filter(|plan| old.transition.as_deref().map(plan_of).as_ref() != Some(plan)),
            phase: transition.phase,
            buckets: per_bucket::changes(&new.buckets, &transition.buckets),
        });
        Some(Self {
            base: base.stamp,
            result: result.stamp,
            layout_version: new.layout_version,
            nodes: if_changed(&old.nodes, &new.nodes),
            tables: if_changed(&old.tables, &new.tables),
            former: if_changed(&old.former, &new.former),
            buckets: per_bucket::changes(&old.buckets, &new.buckets),
            transition,
            fields: field_deltas(&old.features, &new.features),
        })
    }

    /// Builds the resulting state. `None` unless `base` is this delta's base, and the result is valid.
    pub fn apply(&self, base: &StampedState) -> Option<StampedState> {
        let mut state = (base.stamp == self.base).then(|| ClusterState::clone(&base.state))?;
        state.epoch = self.result.epoch;
        state.layout_version = self.layout_version;
        state.nodes = self.nodes.clone().unwrap_or(state.nodes);
        state.tables = self.tables.clone().unwrap_or(state.tables);
        state.former = self.former.clone().unwrap_or(state.former);
        per_bucket::apply(&mut state.buckets, self.buckets.iter().cloned());
        let running = state.transition.take();
        if let Some(TransitionDelta { plan, phase, buckets }) = &self.transition {
            let mut transition = plan.clone().or(running)?;
            transition.phase = *phase;
            transition.buckets = state.buckets.clone();
            per_bucket::apply(&mut transition.buckets, buckets.iter().cloned());
            state.transition = Some(transition);
        }
        for (number, delta) in &self.fields {
            match delta {
                FieldDelta::Buckets(changes) => state.features.change_buckets(*number, changes)?,
                FieldDelta::Splice(splice) => {
                    let encoded = splice.apply(state.features.fields().encoded(*number))?;
                    state.features.replace(*number, encoded);
                }
            }
        }
        let result = places_keys(&state).then(|| StampedState::new(state))?;
        let delta = Some(Arc::new(self.clone()));
        (result.stamp == self.result).then_some(StampedState { delta, ..result })
    }
}

fn if_changed<T: Clone + PartialEq>(old: &T, new: &T) -> Option<T> {
    (old != new).then(|| new.clone())
}

/// A transition without the parts that often change while it runs: its phase, and the properties of buckets.
fn plan_of(transition: &Transition) -> Box<Transition> {
    let Transition { begun, phase: _, nodes, tables, buckets: _, dead, leaving, resumed } =
        transition;
    Box::new(Transition {
        begun: *begun,
        phase: TransitionPhase::Prepare,
        nodes: nodes.clone(),
        tables: tables.clone(),
        buckets: BTreeMap::new(),
        dead: dead.clone(),
        leaving: leaving.clone(),
        resumed: resumed.clone(),
    })
}

/// No state lacks a field of its predecessor, so a delta never removes one.
fn field_deltas(old: &Features, new: &Features) -> Vec<(u32, FieldDelta)> {
    let delta = |(number, encoded): (u32, &Bytes)| {
        let before = old.fields().encoded(number);
        (!std::ptr::eq(before, &**encoded) && before != encoded).then(|| {
            let delta = match new.bucket_field(number).zip(old.bucket_field(number)) {
                Some((new, old)) => FieldDelta::Buckets(new.encode_changes(old)),
                None => FieldDelta::Splice(Splice::between(before, encoded)),
            };
            (number, delta)
        })
    };
    new.fields().iter().filter_map(delta).collect()
}

#[cfg(test)]
mod tests;
