//! The encoding of a cluster state, for messages, for the disk and for its hash.
//!
//! Feature level 0 uses the encoding of release 0.1.0. From level 1 on, tagged fields follow. The top bit of the
//! replication factor marks their presence. That bit is otherwise unused, because the factor is at most 16. Unknown
//! fields are preserved, so every node computes the same hash.

use std::fmt;

use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::SerializeTuple;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::state::find;
use super::{ClusterNode, ClusterState};
use crate::ring::Table;
use starling_types::ReplicationFactor;

/// Says that tagged fields follow the others.
const HAS_MORE: u8 = 0x80;

/// How many fields there are without the tagged ones.
const FIELDS: usize = 11;

impl Serialize for ClusterState {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let has_more = !self.features.is_empty();
        let mark = if has_more { HAS_MORE } else { 0 };
        let mut fields = to.serialize_tuple(FIELDS + usize::from(has_more))?;
        fields.serialize_element(&self.cluster)?;
        fields.serialize_element(&self.recovery)?;
        fields.serialize_element(&self.epoch)?;
        fields.serialize_element(&self.layout_version)?;
        fields.serialize_element(&self.partitions)?;
        fields.serialize_element(&(self.replication_factor.get() | mark))?;
        fields.serialize_element(&self.nodes)?;
        fields.serialize_element(&self.tables)?;
        fields.serialize_element(&self.buckets)?;
        fields.serialize_element(&self.transition)?;
        fields.serialize_element(&self.former)?;
        if has_more {
            fields.serialize_element(&self.features)?;
        }
        fields.end()
    }
}

impl<'de> Deserialize<'de> for ClusterState {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_tuple(FIELDS + 1, Fields)
    }
}

struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = ClusterState;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a cluster state")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<ClusterState, A::Error> {
        let cluster = next(&mut from)?;
        let recovery = next(&mut from)?;
        let epoch = next(&mut from)?;
        let layout_version = next(&mut from)?;
        let partitions = next(&mut from)?;
        let factor: u8 = next(&mut from)?;
        let replication_factor =
            ReplicationFactor::new(factor & !HAS_MORE).map_err(A::Error::custom)?;
        let state = ClusterState {
            cluster,
            recovery,
            epoch,
            layout_version,
            partitions,
            replication_factor,
            nodes: next(&mut from)?,
            tables: next(&mut from)?,
            buckets: next(&mut from)?,
            transition: next(&mut from)?,
            former: next(&mut from)?,
            features: if factor & HAS_MORE == 0 { <_>::default() } else { next(&mut from)? },
        };
        if places_keys(&state) {
            Ok(state)
        } else {
            Err(A::Error::custom(
                "the tables of the cluster state do not match its partitions, nodes or n",
            ))
        }
    }
}

/// Checks the tables that assign partitions to nodes. There must be one for the cluster's replication factor.
/// Each table must have the cluster's partition count, and refer only to known nodes. A transition's tables are
/// checked against the transition's nodes.
pub(super) fn places_keys(state: &ClusterState) -> bool {
    let fits = |table: &Table, nodes: &[ClusterNode]| {
        let is_known = |id| find(nodes, id).is_some();
        table.partitions() == state.partitions && table.nodes().iter().all(is_known)
    };
    let is_next_whole = state
        .transition
        .as_ref()
        .is_none_or(|next| next.tables.iter().all(|table| fits(table, &next.nodes)));
    state.table(state.replication_factor).is_some()
        && state.tables.iter().all(|table| fits(table, &state.nodes))
        && is_next_whole
}

fn next<'de, T: Deserialize<'de>, A: SeqAccess<'de>>(from: &mut A) -> Result<T, A::Error> {
    from.next_element()?.ok_or_else(|| A::Error::custom("the cluster state is cut off"))
}
