//! The JSON files that describe a backup. Each has a checksum of its content.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use starling_admin::progress::Progress;
use starling_api::checkpoints::{SavedGroup, SavedMember, SavedTable};
use starling_types::{BackupId, Bucket, NodeId};

/// The format of new files. Formats 1 to 3 have the same fields: a release raised the number so that its predecessors
/// would reject data that they could misread.
const FORMAT: u32 = 4;

/// The description of a backup. It is stored once the nodes have their checkpoints.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupPlan {
    /// Names the checkpoints on the nodes.
    #[serde(with = "in_hex")]
    pub id: BackupId,
    /// In ms since 1970.
    pub begun_ms: u64,
    pub cluster_id: String,
    pub partitions: u32,
    /// Release 0.6.0 chooses the format of `complete.json` by it. 0 in backups of release 0.3.0.
    #[serde(default)]
    pub feature_level: u8,
    /// The properties of buckets, as the JSON that the API returns. They are untyped, so that properties added by later
    /// releases are kept too.
    pub buckets: BTreeMap<Bucket, Value>,
    /// The properties of all other buckets.
    pub defaults: Value,
    /// The nodes that take part, with their complete replicas.
    pub nodes: BTreeMap<NodeId, Vec<SavedTable>>,
    /// For each node that takes part, its copies of the exact buckets.
    pub groups: BTreeMap<NodeId, Vec<SavedGroup>>,
    /// The nodes that take no part, and why.
    pub absent: BTreeMap<NodeId, String>,
    /// Each node is copied by a command of its own, with `--only`.
    pub is_shared: bool,
    /// A recorder has made it, and may delete it.
    #[serde(default)]
    pub by_recorder: bool,
    /// The backups that existed when this one began, and whose names sort after its own. Empty unless a clock was wrong.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub follows: BTreeSet<String>,
}

/// The copies of an exact bucket in a backup.
#[derive(Debug, Default)]
pub struct GroupCopies<'a> {
    /// The id of its group.
    pub id: &'a str,
    pub members: BTreeMap<&'a NodeId, &'a SavedMember>,
}

impl BackupPlan {
    /// All exact buckets, with their members among the nodes that take part.
    pub fn exact_buckets(&self) -> BTreeMap<&Bucket, GroupCopies<'_>> {
        let mut all: BTreeMap<_, GroupCopies<'_>> = BTreeMap::new();
        for (node, groups) in self.groups.iter().filter(|(node, _)| self.nodes.contains_key(*node))
        {
            for group in groups {
                let copies = all.entry(&group.bucket).or_default();
                copies.id = &group.id;
                copies.members.extend(group.member.as_ref().map(|member| (node, member)));
            }
        }
        all
    }

    /// The properties that a bucket had.
    pub fn properties(&self, bucket: &Bucket) -> &Value {
        self.buckets.get(bucket).unwrap_or(&self.defaults)
    }

    /// How many replicas a bucket had.
    pub fn n_of(&self, bucket: &Bucket) -> Option<u8> {
        self.properties(bucket)["n"].as_u64().and_then(|n| u8::try_from(n).ok())
    }

    /// Whether a bucket was being dropped during the backup. Any of its records that remain in the checkpoints are
    /// ignored.
    pub fn was_dropping(&self, bucket: &Bucket) -> bool {
        !self.properties(bucket)["dropping"].is_null()
    }

    /// Warns about buckets that were being dropped.
    pub fn warn_of_drops(&self, progress: &Progress) {
        for bucket in self.buckets.keys().filter(|bucket| self.was_dropping(bucket)) {
            progress.note(&format!("the backup lacks bucket {bucket}, which was being dropped"));
        }
    }

    /// Whether the replication factor `n` was used only by buckets that were being dropped.
    pub fn is_dropped_n(&self, n: u8) -> bool {
        let mut users =
            self.buckets.keys().filter(|bucket| self.n_of(bucket) == Some(n)).peekable();
        self.defaults["n"] != n && users.peek().is_some() && users.all(|it| self.was_dropping(it))
    }

    /// A bucket name that is not in use, for looking up the default properties.
    pub fn unused_name(&self) -> Bucket {
        Bucket::new(&self.id.to_string()).expect("hex digits are a name")
    }
}

/// The content of `complete.json`, which is stored last and marks the backup as complete.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Completion {
    /// A second copy of the plan, in case `plan.json` is damaged.
    pub plan: BackupPlan,
    /// In ms since 1970.
    pub finished_ms: u64,
    /// The root hash of each node's manifest.
    pub manifests: BTreeMap<NodeId, String>,
    /// How many files the manifests name, and their size.
    pub files: u64,
    pub bytes: u64,
}

/// The result of reading one of these files.
#[derive(Debug)]
pub enum Document<T> {
    Sound(T),
    Missing,
    Damaged,
}

impl<T> Document<T> {
    pub fn sound(self) -> Option<T> {
        match self {
            Self::Sound(content) => Some(content),
            Self::Missing | Self::Damaged => None,
        }
    }
}

#[derive(Serialize, Deserialize)]
struct Formatted<T> {
    format: u32,
    #[serde(flatten)]
    content: T,
}

/// Serializes the content, with its format and checksum.
pub fn seal(content: &impl Serialize) -> Vec<u8> {
    let content = serde_json::to_vec(&Formatted { format: FORMAT, content });
    wrap(&content.expect("the keys of its maps are texts"))
}

fn wrap(content: &[u8]) -> Vec<u8> {
    let head = format!("{{\"checksum\":\"{}\",\"content\":", blake3::hash(content));
    [head.as_bytes(), content, b"}\n"].concat()
}

/// The reverse of [`seal`]. A change of any byte counts as damage.
///
/// # Errors
/// The file is undamaged, and has another format.
pub fn unseal<T: DeserializeOwned>(file: &[u8]) -> anyhow::Result<Document<T>> {
    let content = file.get(wrap(b"").len() - 2..file.len().saturating_sub(2));
    let Some(content) = content.filter(|content| wrap(content) == file) else {
        return Ok(Document::Damaged);
    };
    let content: Value = serde_json::from_slice(content)?;
    let is_known = (1..=FORMAT).any(|format| content["format"] == format);
    anyhow::ensure!(is_known, "a newer release has written it; use that one");
    Ok(Document::Sound(serde_json::from_value(content)?))
}

/// Serializes a backup id as hex, because 128 bits are too many for a JSON number.
mod in_hex {
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    use starling_types::BackupId;

    pub(super) fn serialize<S: Serializer>(id: &BackupId, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(id)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<BackupId, D::Error> {
        let id = BackupId::parse_hex(&String::deserialize(from)?);
        id.ok_or_else(|| D::Error::custom("an id is 32 hex digits"))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_released_format_is_read() {
        for format in 1..=4 {
            let file = wrap(json!({"format": format}).to_string().as_bytes());
            assert!(unseal::<Value>(&file).expect("a known format").sound().is_some(), "{format}");
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let file = seal(&json!({"name": "a"}));
        let read = |file: &[u8]| unseal::<Value>(file).expect("no other format").sound();
        assert_eq!(read(&file).expect("sound")["name"], "a");
        for bit in 0..8 * file.len() {
            let mut flipped = file.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((read(&flipped), read(&file[..bit / 8])), (None, None), "bit {bit}");
        }
    }

    #[test]
    fn a_newer_format_is_an_error_and_not_damage() {
        assert!(unseal::<Value>(&wrap(br#"{"format":5}"#)).is_err());
    }
}
