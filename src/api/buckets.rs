//! `/v1/buckets` and below.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::display_as_in_json;
use super::indexes::{IndexPatch, IndexState, IndexView, IndexesShape};
use super::limits::{LimitValues, LimitsPatch};
pub use starling_protocol::causality::Resolve;
use starling_types::{Bucket, IndexName, Level, NodeId, Separator, SiteName, Ttl};

/// The buckets whose properties were set. With the parameter `all`, also every other bucket that holds keys.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Buckets")]
pub struct BucketsView<Policy = Resolve> {
    /// The buckets, by name.
    pub buckets: BTreeMap<Bucket, ListedBucket<Policy>>,
    /// The rights of the caller's token. Absent if the node does not enforce tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "GrantView")]
    pub grant: Option<GrantView>,
}

/// The rights of a token, and the keys to which they apply.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct GrantView {
    /// `admin` includes all other rights, in all buckets.
    pub rights: Vec<String>,
    /// Names of buckets. A `*` at the end matches any text.
    pub buckets: Vec<String>,
    /// The rights apply only to keys that begin with this text. Null: to all keys.
    pub prefix: Option<String>,
}

/// A bucket in a list.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListedBucket")]
pub struct ListedBucket<Policy = Resolve> {
    /// The bucket's properties.
    #[serde(flatten)]
    pub properties: BucketView<Policy>,
    /// The bucket's size. Present only with the parameter `all`.
    #[serde(flatten)]
    pub contents: Option<BucketContents>,
}

/// The size of a bucket, counting each key once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct BucketContents {
    /// How many keys have a value.
    pub keys: u64,
    /// The size of their values.
    pub bytes: u64,
    /// The size of the values that have expired, and still take space.
    pub expired_bytes: u64,
    /// Whether the numbers are computed from a sample.
    pub estimated: bool,
}

/// A bucket's properties. Nodes use [`Resolve`] as the `Policy`. Commands use a string, because a later release may add
/// policies.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Bucket", description = "A bucket's properties")]
pub struct BucketView<Policy = Resolve> {
    /// How many replicas its keys have.
    #[schemars(range(min = 1, max = 16))]
    pub n: u8,
    /// The value of `n` after the running transition. Present only while that transition changes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8", range(min = 1, max = 16))]
    pub next_n: Option<u8>,
    /// The default consistency level of reads.
    pub r: LevelView,
    /// The default consistency level of writes.
    pub w: LevelView,
    /// How reads resolve concurrent versions.
    pub resolve: Policy,
    /// Whether fallbacks may stand in for replicas by default.
    pub sloppy: bool,
    /// Whether clients can follow its changes.
    #[serde(default)]
    pub changes: bool,
    /// The default `ttl` of values. Absent: they never expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Ttl>,
    /// The separator that ends a key group's prefix. Absent if the bucket has no key groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub group_by: Option<String>,
    /// Whether all of its keys share one history. Absent: they don't.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub exact: bool,
    /// Whether its values are JSON objects whose concurrent edits merge. Absent: they are not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub documents: bool,
    /// Whether it was declared. Absent: it was not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub declared: bool,
    /// The indexes, by name. Absent if there are none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, IndexView>")]
    pub indexes: BTreeMap<IndexName, IndexView>,
    /// The state of each index.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, IndexState>")]
    pub index_states: BTreeMap<IndexName, IndexState>,
    /// The unique indexes that still serve, because their new declarations in `indexes` are being built or have failed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, IndexView>")]
    pub former_indexes: BTreeMap<IndexName, IndexView>,
    /// Why each failed index has failed. The texts name keys, so only callers that may read them get them, as the `hint`.
    #[serde(skip)]
    pub index_failures: BTreeMap<IndexName, String>,
    /// The bucket's limits. Absent if there are none.
    #[serde(default, skip_serializing_if = "LimitValues::is_empty")]
    pub limits: LimitValues,
    /// The bytes that count towards the `stored_bytes` quota, measured up to 20 s ago. Absent if there is no quota, or
    /// the size is not known yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub used_bytes: Option<u64>,
    /// The other sites that share it. Absent: it is not shared.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub sites: BTreeSet<SiteName>,
    /// Present while the bucket is being dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DroppingView")]
    pub dropping: Option<DroppingView>,
    /// The sequence number of the bucket's last finished drop. Absent if the bucket is not among the last 1,000 dropped
    /// ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub last_drop: Option<u64>,
    /// The members of an exact bucket. Only in the response to a GET of one bucket, and only if a member responds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "GroupView")]
    pub group: Option<GroupView>,
    /// After a change: that stored keys don't get its new `ttl`, or why no value has a term in an index that it declares.
    /// After a GET of one bucket: why an index has failed. Each says what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}

/// A running drop.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct DroppingView {
    /// The drop's sequence number. The drop has ended once the cluster's `finished_drops` reaches it.
    pub number: u64,
    /// The nodes that have not removed the bucket yet. Empty while the drop waits for a transition, or for the nodes to
    /// agree that it has ended.
    pub waiting_for: Vec<NodeId>,
}

/// The nodes that hold an exact bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct GroupView {
    /// Names the group in logs and backups, 16 hex digits.
    pub id: String,
    /// The node that orders the bucket's requests; `null` during an election, or without a majority.
    pub leader: Option<NodeId>,
    /// In the order of their names.
    pub members: Vec<GroupMemberView>,
    /// The revision of the last write.
    pub revision: u64,
    /// How many keys have values.
    pub keys: u64,
    /// The length of these keys and their values together.
    pub bytes: u64,
}

/// One node that holds an exact bucket.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct GroupMemberView {
    /// The node's id.
    pub node: NodeId,
    /// Whether it counts towards the majority.
    pub role: MemberRole,
    /// Whether it has responded.
    pub up: bool,
}

/// The role of a member in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum MemberRole {
    /// It counts towards the majority.
    Voter,
    /// The member is still receiving the bucket, and does not count towards the majority yet.
    Learner,
}

display_as_in_json!(MemberRole);

/// A level as JSON shows it: a name, or a number.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LevelView {
    /// `"quorum"`.
    Name(String),
    /// `2`.
    Count(u8),
}

display_as_in_json!(LevelView);

impl JsonSchema for LevelView {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Level".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({"oneOf": [{"enum": Level::NAMES}, {"type": "integer", "minimum": 1}]})
    }
}

impl From<Level> for LevelView {
    fn from(level: Level) -> Self {
        match level {
            Level::Count(count) => Self::Count(count.get()),
            named => Self::Name(named.to_string()),
        }
    }
}

/// A bucket's new properties. Omitted ones get their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BucketChange {
    /// How many replicas its keys have.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8", range(min = 1, max = 16))]
    pub n: Option<u8>,
    /// The default consistency level of reads.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_level", deserialize_with = "read_level")]
    #[schemars(with = "LevelView")]
    pub r: Option<Level>,
    /// The default consistency level of writes.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(serialize_with = "write_level", deserialize_with = "read_level")]
    #[schemars(with = "LevelView")]
    pub w: Option<Level>,
    /// How reads resolve concurrent versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Resolve")]
    pub resolve: Option<Resolve>,
    /// Whether fallbacks may stand in for replicas by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub sloppy: Option<bool>,
    /// Whether clients can follow its changes. Unchanged if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub changes: Option<bool>,
    /// The default `ttl` of values.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Ttl")]
    pub ttl: Option<Ttl>,
    /// The separator of key groups, 1 to 8 bytes. Keys with the same prefix up to and including it are stored together,
    /// in order. `null`: no groups. Unchanged if omitted. Can change only while the bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<Separator>")]
    pub group_by: Option<Option<Separator>>,
    /// Whether all keys share one history, with true compare-and-set and atomic batches. Unchanged if omitted. Can change
    /// only while the bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub exact: Option<bool>,
    /// Whether its values are JSON objects whose concurrent edits merge. Unchanged if omitted. Can change only while the
    /// bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub documents: Option<bool>,
    /// Whether it is declared. Unchanged if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "bool")]
    pub declared: Option<bool>,
    /// All its indexes, by their names. Unchanged if omitted.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "IndexesShape<IndexView>")]
    pub indexes: Option<Value>,
    /// Accepted but ignored, so that the response of a GET can be sent back unchanged.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, IndexState>")]
    pub index_states: Option<BTreeMap<IndexName, IndexState>>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "BTreeMap<String, IndexView>")]
    pub former_indexes: Option<Value>,
    /// All its limits. Unchanged if omitted.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<LimitsPatch>")]
    pub limits: Option<Option<LimitsPatch>>,
    /// All other sites that share the bucket. A removed site can't be added again. Unchanged if omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<SiteName>")]
    pub sites: Option<BTreeSet<SiteName>>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub used_bytes: Option<u64>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "DroppingView")]
    pub dropping: Option<Value>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub last_drop: Option<u64>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "GroupView")]
    pub group: Option<Value>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u8")]
    pub next_n: Option<u8>,
    /// Ignored, like `index_states`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub hint: Option<String>,
}

/// A merge patch of a bucket's properties (RFC 7396). Omitted properties are unchanged, and `null` restores the
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct BucketPatch {
    /// How many replicas its keys have.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<u8>", range(min = 1, max = 16))]
    pub n: Option<Option<u8>>,
    /// The default consistency level of reads.
    #[serde(skip_serializing_if = "Option::is_none", with = "present_level")]
    #[schemars(with = "Option<LevelView>")]
    pub r: Option<Option<Level>>,
    /// The default consistency level of writes.
    #[serde(skip_serializing_if = "Option::is_none", with = "present_level")]
    #[schemars(with = "Option<LevelView>")]
    pub w: Option<Option<Level>>,
    /// How reads resolve concurrent versions.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<Resolve>")]
    pub resolve: Option<Option<Resolve>>,
    /// Whether fallbacks may stand in for replicas by default.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    pub sloppy: Option<Option<bool>>,
    /// Whether clients can follow its changes.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    pub changes: Option<Option<bool>>,
    /// The default `ttl` of values.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<Ttl>")]
    pub ttl: Option<Option<Ttl>>,
    /// The separator of key groups, 1 to 8 bytes. Keys with the same prefix up to and including it are stored together,
    /// in order. `null`: no groups. Can change only while the bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<Separator>")]
    pub group_by: Option<Option<Separator>>,
    /// Whether all keys share one history, with true compare-and-set and atomic batches. Can change only while the
    /// bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    pub exact: Option<Option<bool>>,
    /// Whether its values are JSON objects whose concurrent edits merge. Can change only while the bucket is empty.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    pub documents: Option<Option<bool>>,
    /// Whether it is declared.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<bool>")]
    pub declared: Option<Option<bool>>,
    /// The indexes to declare or change, by their names. `null` drops one, or all.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "IndexesShape<IndexPatch>")]
    pub indexes: Option<Value>,
    /// The limits to change. `null` removes one, or all.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<LimitsPatch>")]
    pub limits: Option<Option<LimitsPatch>>,
    /// All other sites that share the bucket. A removed site can't be added again.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "read_present")]
    #[schemars(with = "Option<Vec<SiteName>>")]
    pub sites: Option<Option<BTreeSet<SiteName>>>,
    /// In an exact bucket: makes later writes get revisions above this value. At most 2^53 - 2^50.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min_revision: Option<u64>,
}

impl BucketPatch {
    /// Whether the bucket is to be exact; `None` leaves that as it is.
    pub fn is_exact(&self) -> Option<bool> {
        self.exact.map(Option::unwrap_or_default)
    }

    /// Whether the bucket is to hold documents; `None` leaves that as it is.
    pub fn has_documents(&self) -> Option<bool> {
        self.documents.map(Option::unwrap_or_default)
    }
}

/// Omitted properties get their defaults, except `group_by`, `changes`, `exact`, `documents`, `declared`, `indexes`,
/// `limits` and `sites`, which are unchanged.
impl From<BucketChange> for BucketPatch {
    fn from(change: BucketChange) -> Self {
        let BucketChange {
            n,
            r,
            w,
            resolve,
            sloppy,
            changes,
            ttl,
            group_by,
            exact,
            documents,
            declared,
            indexes,
            index_states: _,
            former_indexes: _,
            limits,
            sites,
            used_bytes: _,
            dropping: _,
            last_drop: _,
            group: _,
            next_n: _,
            hint: _,
        } = change;
        Self {
            n: Some(n),
            r: Some(r),
            w: Some(w),
            resolve: Some(resolve),
            sloppy: Some(sloppy),
            changes: changes.map(Some),
            ttl: Some(ttl),
            group_by,
            exact: exact.map(Some),
            documents: documents.map(Some),
            declared: declared.map(Some),
            indexes,
            limits: limits.map(|limits| limits.map(LimitsPatch::removing_others)),
            sites: sites.map(Some),
            min_revision: None,
        }
    }
}

/// Reads and writes a level, and distinguishes `null` from an absent field.
mod present_level {
    use super::{Deserializer, Level, Serializer, read_level, write_level};

    pub(super) fn serialize<S: Serializer>(
        level: &Option<Option<Level>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        write_level(&level.flatten(), to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Option<Level>>, D::Error> {
        read_level(from).map(Some)
    }
}

/// Reads a field as `Some` even if it is `null`, to distinguish it from an absent one.
pub(super) fn read_present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

fn write_level<S: Serializer>(level: &Option<Level>, to: S) -> Result<S::Ok, S::Error> {
    level.map(LevelView::from).serialize(to)
}

/// A level's name, or a number.
fn read_level<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Level>, D::Error> {
    #[derive(Deserialize)]
    #[serde(
        untagged,
        expecting = "a level is one, two, three, quorum, all, for writes also any, or a number of replicas from 1 up"
    )]
    enum Written {
        Name(String),
        Count(NonZeroU8),
    }
    Ok(match Option::<Written>::deserialize(from)? {
        None => None,
        Some(Written::Count(count)) => Some(Level::Count(count)),
        Some(Written::Name(name)) => Some(Level::parse(&name).map_err(D::Error::custom)?),
    })
}
