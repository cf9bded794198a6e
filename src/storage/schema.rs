//! Defines the layout of every persisted key, and the format of its value.
//!
//! | space | key | value |
//! |---|---|---|
//! | `Meta` | the name of a [`MetaKey`] | [`frame`](super::frame) |
//! | `Records` | n (1 byte), partition (4, big-endian), bucket, 0, key | a record, verbatim: its own format, versioned and checksummed. Or, beginning with 0xff, a pointer into a value file (`rocks/values/pointer.rs`) |
//! | `Vnodes` | n (1 byte), partition (4, big-endian) | [`frame`](super::frame) |
//! | `Trees` | n, partition, leaf (4, big-endian), bucket, 0, key | the record's digest and a checksum of key and digest (8 each) |
//! | `Deletes` | as in `Records`, or a [`dated_key`] if the record has a purge date | [`frame`](super::frame) |
//! | `Quarantine` | as in `Records` | [`frame`](super::frame) |
//! | `Changes` | see [`FeedRows`] | |
//! | `Index` | see [`IndexRows`] | |
//! | `Hints` | length of the target's name (1 byte; 0: any replica), its name, then as in `Records` | [`frame`](super::frame) |
//! | `Values` | value file (8 bytes), offset and length (8 each, big-endian) | the key in `Records` |
//! | `Exact`, `Log` | see [`CopyKeys`] | [`frame`](super::frame) |
//!
//! A vnode's records are contiguous, and sorted by bucket, then key. So one key range is enough to stream, compare or
//! drop a vnode, or to list one of its buckets. No layout here ever changes; a new one gets a new [`FORMAT`].

mod changes;
mod dates;
mod exact;
mod index;

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

use starling_types::{
    Bucket, DataIncarnation, GroupId, KeyPath, NodeId, PartitionId, ReplicationFactor, VnodeId,
};

use super::KeyRange;
pub use changes::FeedRows;
pub use dates::{
    Noted, dated, dated_key, dated_of, dated_prefix, dated_until, parse_noted_key, undated,
};
pub use exact::CopyKeys;
pub use index::IndexRows;

/// The format version of a new data directory, stored under [`MetaKey::Format`]. It rises by one for each feature level
/// that the node commits to.
pub const FORMAT: u32 = 1;

/// The bytes of n and partition that all keys of a vnode begin with.
pub const VNODE_PREFIX_BYTES: usize = 5;

/// The vnode prefix of a key. Keys in the purge date index begin with an extra zero byte, which is included.
pub fn begin_with_vnode(key: &[u8]) -> &[u8] {
    let has_date = key.first() == Some(&0);
    &key[..key.len().min(VNODE_PREFIX_BYTES + usize::from(has_date))]
}

const PEER_BOOT_PREFIX: &[u8] = b"peer-boot/";

const TAKE_IN_PREFIX: &[u8] = b"take-in/";

const SAVED_TREES_PREFIX: &[u8] = b"saved-trees/";

const UNSWEPT_PREFIX: &[u8] = b"unswept/";

const REFILL_PREFIX: &[u8] = b"refill/";

const FENCE_PREFIX: &[u8] = b"fence/";

const HINTLESS_PREFIX: &[u8] = b"hintless/";

const SEAT_PREFIX: &[u8] = b"seat/";

/// A key in `Space::Meta`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum MetaKey {
    /// The format of the directory: [`FORMAT`].
    Format,
    /// The directory's owner: node id and data incarnation.
    Identity,
    /// The latest boot of a node on this directory, and the history of earlier boots.
    Boot,
    /// Present only after a clean stop: store sequence number, boot number.
    CleanStop,
    /// The cluster that this node has promised to form.
    Formation,
    /// The cluster state.
    ClusterState,
    /// The latest boot of a peer's data directory that this node has seen.
    PeerBoot(NodeId, DataIncarnation),
    /// A boot number. All actors from earlier boots are retired.
    ActorEra,
    /// Present once `Space::Trees` has the digests of all records.
    Trees,
    /// This node's consensus promise and accepted proposal for the next epoch.
    Register,
    /// A forced recovery that not all survivors have confirmed yet.
    Recovery,
    /// The stamp of the last forced recovery that all survivors have confirmed.
    Recovered,
    /// How much of a vnode's records this node has received.
    TakeIn(VnodeId),
    /// The start of the period in which no older release has opened the directory.
    Upgraded,
    /// Holds no value: written to test whether the store takes writes.
    Probe,
    /// Where each earlier boot of the directory ended, and whether the directory is an outdated copy.
    Lineage,
    /// The boots, disk positions and addresses of all peers. Replaces [`MetaKey::PeerBoot`] at feature level 2.
    PeerNotes,
    /// Present if the directory was reused to form a new cluster: that cluster's name, and the data that the directory
    /// contributes.
    Renewal,
    /// This node's member id in the Raft group of an exact bucket, and which stored copy of the group's state the
    /// member uses.
    Seat(GroupId),
    /// The sequence number of the latest bucket drop that was applied to this directory.
    Drop,
    /// How far this cluster has pulled from other sites.
    PullNotes,
    /// Present while this node may have lost records of shared buckets, and the pulls have not started over yet.
    UnreportedLoss,
    /// If present, the cluster state is the result of applying this delta to [`MetaKey::ClusterState`]. From feature
    /// level 4 on.
    StateDelta,
    /// A part of the hash trees, as a clean stop has saved them. From feature level 4 on.
    SavedTrees(u32),
    /// The buckets of which a vnode may have digests without records. From feature level 4 on.
    Unswept(VnodeId),
    /// How far an incomplete vnode has read its other replicas. From feature level 4 on.
    Refill(VnodeId),
    /// The store's sequence number when this node last told a purge that it has no hints for a partition. From feature
    /// level 4 on.
    Hintless(PartitionId),
    /// The store's sequence number when the directory was last found to be an older copy. From feature level 4 on.
    RestoredAt,
    /// The cluster state that the directory had when it was last found to be an older copy. From feature level 4 on.
    CopiedIn,
    /// The cluster state and the date that the directory had before its latest starts, if no majority has accepted any
    /// of them. From feature level 4 on.
    LastAccepted,
    /// The last purge of a vnode that has asked this node for its hints. From feature level 4 on.
    Fence(VnodeId),
    /// The alarms that last until an operator acknowledges them. From feature level 4 on.
    Alarms,
    /// The bytes of replaced values that the store has yet to free. From feature level 5 on.
    Garbage,
}

impl MetaKey {
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Format => Bytes::from_static(b"format"),
            Self::Identity => Bytes::from_static(b"identity"),
            Self::Boot => Bytes::from_static(b"boot"),
            Self::CleanStop => Bytes::from_static(b"clean-stop"),
            Self::Formation => Bytes::from_static(b"formation"),
            Self::ClusterState => Bytes::from_static(b"cluster-state"),
            Self::PeerBoot(node, disk) => {
                let disk = disk.to_string();
                [PEER_BOOT_PREFIX, node.as_str().as_bytes(), b"/", disk.as_bytes()].concat().into()
            }
            Self::ActorEra => Bytes::from_static(b"actor-era"),
            Self::Trees => Bytes::from_static(b"trees"),
            Self::Register => Bytes::from_static(b"register"),
            Self::Recovery => Bytes::from_static(b"recovery"),
            Self::Recovered => Bytes::from_static(b"recovered"),
            Self::TakeIn(vnode) => [TAKE_IN_PREFIX, &vnode_key(*vnode)].concat().into(),
            Self::Upgraded => Bytes::from_static(b"upgraded"),
            Self::Probe => Bytes::from_static(b"probe"),
            Self::Lineage => Bytes::from_static(b"lineage"),
            Self::PeerNotes => Bytes::from_static(b"peer-notes"),
            Self::Renewal => Bytes::from_static(b"renewal"),
            Self::Drop => Bytes::from_static(b"drop"),
            Self::PullNotes => Bytes::from_static(b"pull-notes"),
            Self::UnreportedLoss => Bytes::from_static(b"unreported-loss"),
            Self::StateDelta => Bytes::from_static(b"cluster-state-delta"),
            Self::SavedTrees(part) => [SAVED_TREES_PREFIX, &part.to_be_bytes()].concat().into(),
            Self::Unswept(vnode) => [UNSWEPT_PREFIX, &vnode_key(*vnode)].concat().into(),
            Self::Refill(vnode) => [REFILL_PREFIX, &vnode_key(*vnode)].concat().into(),
            Self::Hintless(it) => [HINTLESS_PREFIX, &it.get().to_be_bytes()].concat().into(),
            Self::RestoredAt => Bytes::from_static(b"restored-at"),
            Self::CopiedIn => Bytes::from_static(b"copied-in"),
            Self::LastAccepted => Bytes::from_static(b"last-accepted"),
            Self::Fence(vnode) => [FENCE_PREFIX, &vnode_key(*vnode)].concat().into(),
            Self::Alarms => Bytes::from_static(b"alarms"),
            Self::Garbage => Bytes::from_static(b"garbage"),
            Self::Seat(group) => [SEAT_PREFIX, &group.get().to_be_bytes()].concat().into(),
        }
    }

    /// The reverse of [`MetaKey::to_bytes`]; `None` for invalid bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        match bytes {
            b"format" => Some(Self::Format),
            b"identity" => Some(Self::Identity),
            b"boot" => Some(Self::Boot),
            b"clean-stop" => Some(Self::CleanStop),
            b"formation" => Some(Self::Formation),
            b"cluster-state" => Some(Self::ClusterState),
            b"actor-era" => Some(Self::ActorEra),
            b"trees" => Some(Self::Trees),
            b"register" => Some(Self::Register),
            b"recovery" => Some(Self::Recovery),
            b"recovered" => Some(Self::Recovered),
            b"upgraded" => Some(Self::Upgraded),
            b"probe" => Some(Self::Probe),
            b"lineage" => Some(Self::Lineage),
            b"pull-notes" => Some(Self::PullNotes),
            b"unreported-loss" => Some(Self::UnreportedLoss),
            b"cluster-state-delta" => Some(Self::StateDelta),
            b"peer-notes" => Some(Self::PeerNotes),
            b"renewal" => Some(Self::Renewal),
            b"drop" => Some(Self::Drop),
            b"restored-at" => Some(Self::RestoredAt),
            b"copied-in" => Some(Self::CopiedIn),
            b"last-accepted" => Some(Self::LastAccepted),
            b"alarms" => Some(Self::Alarms),
            b"garbage" => Some(Self::Garbage),
            _ if bytes.starts_with(FENCE_PREFIX) => {
                parse_vnode_key(&bytes[FENCE_PREFIX.len()..]).map(Self::Fence)
            }
            _ if bytes.starts_with(HINTLESS_PREFIX) => {
                let partition = bytes[HINTLESS_PREFIX.len()..].try_into().ok()?;
                Some(Self::Hintless(PartitionId::new(u32::from_be_bytes(partition))))
            }
            _ if bytes.starts_with(SEAT_PREFIX) => {
                let group = bytes[SEAT_PREFIX.len()..].try_into().ok()?;
                Some(Self::Seat(GroupId::new(u64::from_be_bytes(group))))
            }
            _ if bytes.starts_with(SAVED_TREES_PREFIX) => {
                let part = bytes[SAVED_TREES_PREFIX.len()..].try_into().ok()?;
                Some(Self::SavedTrees(u32::from_be_bytes(part)))
            }
            _ if bytes.starts_with(UNSWEPT_PREFIX) => {
                parse_vnode_key(&bytes[UNSWEPT_PREFIX.len()..]).map(Self::Unswept)
            }
            _ if bytes.starts_with(REFILL_PREFIX) => {
                parse_vnode_key(&bytes[REFILL_PREFIX.len()..]).map(Self::Refill)
            }
            _ if bytes.starts_with(TAKE_IN_PREFIX) => {
                parse_vnode_key(&bytes[TAKE_IN_PREFIX.len()..]).map(Self::TakeIn)
            }
            _ => {
                let name = std::str::from_utf8(bytes.strip_prefix(PEER_BOOT_PREFIX)?).ok()?;
                let (node, disk) = name.rsplit_once('/')?;
                let node = NodeId::new(node).ok()?;
                Some(Self::PeerBoot(node, DataIncarnation::parse_hex(disk)?))
            }
        }
    }

    /// The range of all [`MetaKey::TakeIn`] keys.
    pub fn incoming() -> KeyRange {
        KeyRange::prefix(TAKE_IN_PREFIX)
    }

    /// The range of all [`MetaKey::Unswept`] keys.
    pub fn unswept() -> KeyRange {
        KeyRange::prefix(UNSWEPT_PREFIX)
    }

    /// The range of all [`MetaKey::Refill`] keys.
    pub fn refills() -> KeyRange {
        KeyRange::prefix(REFILL_PREFIX)
    }

    /// The range of all [`MetaKey::Seat`] keys.
    pub fn seats() -> KeyRange {
        KeyRange::prefix(SEAT_PREFIX)
    }

    /// The range of all [`MetaKey::PeerBoot`] keys.
    pub fn peer_boots() -> KeyRange {
        KeyRange::prefix(PEER_BOOT_PREFIX)
    }
}

impl From<MetaKey> for Bytes {
    fn from(key: MetaKey) -> Self {
        key.to_bytes()
    }
}

/// Stored bytes that are not a valid key of this schema.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("\"{}\" is not a valid record key", .0.escape_ascii())]
pub struct ForeignKey(Bytes);

impl fmt::Debug for ForeignKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The key of a record in `Space::Records`.
pub fn record_key(vnode: VnodeId, path: &KeyPath) -> Bytes {
    let bucket = path.bucket.as_str().as_bytes();
    let key = path.key.as_bytes();
    let mut bytes = Vec::with_capacity(VNODE_PREFIX_BYTES + bucket.len() + 1 + key.len());
    bytes.push(vnode.table.get());
    bytes.extend_from_slice(&vnode.partition.get().to_be_bytes());
    bytes.extend_from_slice(bucket);
    bytes.push(0);
    bytes.extend_from_slice(key);
    bytes.into()
}

/// The encoded path within a [`record_key`].
///
/// # Panics
/// If `key` is too short to be a record key.
pub fn path_of_record_key(key: &[u8]) -> &[u8] {
    &key[VNODE_PREFIX_BYTES..]
}

/// The reverse of [`record_key`].
///
/// # Errors
/// [`ForeignKey`] if the bytes are not a record key.
pub fn parse_record_key(bytes: &[u8]) -> Result<(VnodeId, KeyPath), ForeignKey> {
    let parsed = bytes
        .split_first_chunk::<VNODE_PREFIX_BYTES>()
        .and_then(|(vnode, path)| Some((parse_vnode_key(vnode)?, KeyPath::from_bytes(path)?)));
    parsed.ok_or_else(|| ForeignKey(Bytes::copy_from_slice(bytes)))
}

/// A vnode's key in `Space::Vnodes`, which is also the prefix of its record keys.
pub fn vnode_key(vnode: VnodeId) -> Bytes {
    with_vnode(vnode, 0).freeze()
}

/// The reverse of [`vnode_key`]; `None` for invalid bytes.
pub fn parse_vnode_key(bytes: &[u8]) -> Option<VnodeId> {
    let (&n, partition) = bytes.split_first()?;
    let partition = u32::from_be_bytes(partition.try_into().ok()?);
    let table = ReplicationFactor::new(n).ok()?;
    Some(VnodeId { table, partition: PartitionId::new(partition) })
}

/// All records of a vnode, in `Space::Records`.
pub fn vnode_range(vnode: VnodeId) -> KeyRange {
    KeyRange::prefix(vnode_key(vnode))
}

/// All records of one bucket in a vnode, in `Space::Records`.
pub fn bucket_range(vnode: VnodeId, bucket: &Bucket) -> KeyRange {
    let mut prefix = with_vnode(vnode, bucket.as_str().len() + 1);
    prefix.put_slice(bucket.as_str().as_bytes());
    prefix.put_u8(0);
    KeyRange::prefix(prefix.freeze())
}

/// The records of some keys of a bucket in a vnode, in `Space::Records`.
pub fn keys_range(vnode: VnodeId, bucket: &Bucket, keys: &KeyRange) -> KeyRange {
    part_of(&bucket_range(vnode, bucket), keys)
}

/// The keys with the prefix of `whole` whose rest is in `keys`.
fn part_of(whole: &KeyRange, keys: &KeyRange) -> KeyRange {
    let stored = |key: &Bytes| Bytes::from([&whole.start[..], key].concat());
    KeyRange {
        start: stored(&keys.start),
        end: keys.end.as_ref().map(stored).or(whole.end.clone()),
    }
}

/// The key of a record's digest in `Space::Trees`.
pub fn tree_key(vnode: VnodeId, leaf: u32, path: &KeyPath) -> Bytes {
    tree_key_of(leaf, &record_key(vnode, path))
}

/// Like [`tree_key`], from the record's key in `Space::Records`.
///
/// # Panics
/// If the argument is too short to be a [`record_key`].
pub fn tree_key_of(leaf: u32, record_key: &[u8]) -> Bytes {
    let (vnode, path) = record_key.split_at(VNODE_PREFIX_BYTES);
    [vnode, &leaf.to_be_bytes(), path].concat().into()
}

/// The reverse of [`tree_key`].
///
/// # Errors
/// [`ForeignKey`] if the bytes are not a tree key.
pub fn parse_tree_key(bytes: &[u8]) -> Result<(VnodeId, u32, KeyPath), ForeignKey> {
    let parsed = split_tree_key(bytes).and_then(|(leaf, path)| {
        Some((parse_vnode_key(&bytes[..VNODE_PREFIX_BYTES])?, leaf, KeyPath::from_bytes(path)?))
    });
    parsed.ok_or_else(|| ForeignKey(Bytes::copy_from_slice(bytes)))
}

/// The leaf and the encoded path in a [`tree_key`]; `None` if the bytes are too short.
pub fn split_tree_key(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (leaf, path) = bytes.get(VNODE_PREFIX_BYTES..)?.split_first_chunk()?;
    Some((u32::from_be_bytes(*leaf), path))
}

/// All digests of one leaf, in `Space::Trees`.
pub fn leaf_range(vnode: VnodeId, leaf: u32) -> KeyRange {
    let mut prefix = with_vnode(vnode, 4);
    prefix.put_u32(leaf);
    KeyRange::prefix(prefix.freeze())
}

/// The digests of one leaf whose encoded paths are in a range, in `Space::Trees`.
pub fn leaf_paths_range(vnode: VnodeId, leaf: u32, paths: &KeyRange) -> KeyRange {
    part_of(&leaf_range(vnode, leaf), paths)
}

/// The key of a hint in `Space::Hints`. A `target` of `None` means any replica.
pub fn hint_key(target: Option<&NodeId>, vnode: VnodeId, path: &KeyPath) -> Bytes {
    let record = record_key(vnode, path);
    let mut bytes = hint_prefix(target, record.len());
    bytes.put_slice(&record);
    bytes.freeze()
}

/// The reverse of [`hint_key`].
///
/// # Errors
/// [`ForeignKey`] if the bytes are not a hint key.
pub fn parse_hint_key(bytes: &[u8]) -> Result<(Option<NodeId>, VnodeId, KeyPath), ForeignKey> {
    let parsed = bytes.split_first().and_then(|(length, rest)| {
        let (target, record) = rest.split_at_checked(usize::from(*length))?;
        let target = match target {
            [] => None,
            name => Some(NodeId::new(std::str::from_utf8(name).ok()?).ok()?),
        };
        let (vnode, path) = parse_record_key(record).ok()?;
        Some((target, vnode, path))
    });
    parsed.ok_or_else(|| ForeignKey(Bytes::copy_from_slice(bytes)))
}

/// All hints for a node, in `Space::Hints`.
pub fn hints_for(target: Option<&NodeId>) -> KeyRange {
    KeyRange::prefix(hint_prefix(target, 0).freeze())
}

/// All hints for one target and one vnode, in `Space::Hints`.
pub fn hints_for_vnode(target: Option<&NodeId>, vnode: VnodeId) -> KeyRange {
    let mut prefix = hint_prefix(target, VNODE_PREFIX_BYTES);
    prefix.put_slice(&vnode_key(vnode));
    KeyRange::prefix(prefix.freeze())
}

fn hint_prefix(target: Option<&NodeId>, further_bytes: usize) -> BytesMut {
    let name = target.map_or("", NodeId::as_str);
    let mut bytes = BytesMut::with_capacity(1 + name.len() + further_bytes);
    bytes.put_u8(u8::try_from(name.len()).expect("a node's name is short"));
    bytes.put_slice(name.as_bytes());
    bytes
}

fn with_vnode(vnode: VnodeId, further_bytes: usize) -> BytesMut {
    let mut bytes = BytesMut::with_capacity(VNODE_PREFIX_BYTES + further_bytes);
    bytes.put_u8(vnode.table.get());
    bytes.put_u32(vnode.partition.get());
    bytes
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, prop_assert, prop_assert_eq, proptest};

    use super::*;
    use starling_types::Key;

    pub(super) fn vnodes() -> impl Strategy<Value = VnodeId> {
        (1..=16_u8, any::<u32>()).prop_map(|(n, partition)| vnode(n, partition))
    }

    fn vnode(n: u8, partition: u32) -> VnodeId {
        let table = ReplicationFactor::new(n).expect("1 to 16");
        VnodeId { table, partition: PartitionId::new(partition) }
    }

    pub(super) fn paths() -> impl Strategy<Value = KeyPath> {
        ("[a-c]{1,3}", proptest::collection::vec(any::<u8>(), 1..9)).prop_map(|(bucket, key)| {
            let bucket = Bucket::new(&bucket);
            let key = Key::new(key);
            KeyPath { bucket: bucket.expect("letters"), key: key.expect("1 to 8 bytes") }
        })
    }

    proptest! {
        #[test]
        fn record_keys_round_trip(vnode in vnodes(), path in paths()) {
            let key = record_key(vnode, &path);
            prop_assert_eq!(parse_record_key(&key), Ok((vnode, path)));
        }

        #[test]
        fn a_range_holds_exactly_the_records_of_its_vnode_and_bucket(
            vnode in vnodes(), other in vnodes(), path in paths(), elsewhere in paths(),
        ) {
            let key = record_key(vnode, &path);
            prop_assert!(vnode_range(vnode).contains(&key));
            prop_assert_eq!(vnode_range(other).contains(&key), vnode == other);
            prop_assert!(bucket_range(vnode, &path.bucket).contains(&key));
            let same_bucket = elsewhere.bucket == path.bucket;
            prop_assert_eq!(bucket_range(vnode, &elsewhere.bucket).contains(&key), same_bucket);
        }

        #[test]
        fn tree_keys_round_trip_and_are_in_the_range_of_their_leaf(
            vnode in vnodes(), leaf: u32, other: u32, path in paths(),
        ) {
            let key = tree_key(vnode, leaf, &path);
            let record = record_key(vnode, &path);
            prop_assert_eq!(path_of_record_key(&record), &path.to_bytes()[..]);
            prop_assert_eq!(parse_tree_key(&key), Ok((vnode, leaf, path)));
            prop_assert!(vnode_range(vnode).contains(&key));
            prop_assert_eq!(leaf_range(vnode, other).contains(&key), other == leaf);
        }

        #[test]
        fn hint_keys_round_trip_and_are_in_the_range_of_their_target(
            target in proptest::option::of("[a-c]{1,3}"), other in "[a-c]{1,3}",
            vnode in vnodes(), path in paths(),
        ) {
            let target = target.map(|name| NodeId::new(&name).expect("letters"));
            let other = NodeId::new(&other).expect("letters");
            let key = hint_key(target.as_ref(), vnode, &path);
            prop_assert_eq!(parse_hint_key(&key), Ok((target.clone(), vnode, path)));
            prop_assert!(hints_for(target.as_ref()).contains(&key));
            prop_assert!(hints_for_vnode(target.as_ref(), vnode).contains(&key));
            prop_assert_eq!(hints_for(Some(&other)).contains(&key), target.as_ref() == Some(&other));
        }

        #[test]
        fn record_keys_sort_by_vnode_then_bucket_then_key(
            a in (vnodes(), paths()), b in (vnodes(), paths()),
        ) {
            let left = record_key(a.0, &a.1);
            let right = record_key(b.0, &b.1);
            prop_assert_eq!(left.cmp(&right), a.cmp(&b));
        }

        #[test]
        fn arbitrary_bytes_cause_no_panic(bytes in proptest::collection::vec(any::<u8>(), 0..32)) {
            if let Ok((vnode, path)) = parse_record_key(&bytes) {
                prop_assert_eq!(&record_key(vnode, &path)[..], &bytes[..]);
            }
            if let Ok((vnode, leaf, path)) = parse_tree_key(&bytes) {
                prop_assert_eq!(&tree_key(vnode, leaf, &path)[..], &bytes[..]);
            }
            if let Ok((target, vnode, path)) = parse_hint_key(&bytes) {
                prop_assert_eq!(&hint_key(target.as_ref(), vnode, &path)[..], &bytes[..]);
            }
        }
    }

    #[test]
    fn the_layout_of_a_record_key_is_as_documented() {
        let path = KeyPath {
            bucket: Bucket::new("b").expect("valid"),
            key: Key::new("k").expect("valid"),
        };
        assert_eq!(&record_key(vnode(3, 0x0102), &path)[..], b"\x03\0\0\x01\x02b\0k");
        assert_eq!(&vnode_key(vnode(3, u32::MAX))[..], b"\x03\xff\xff\xff\xff");
        assert_eq!(vnode_range(vnode(3, u32::MAX)).end.as_deref(), Some(&b"\x04"[..]));
    }

    #[test]
    fn meta_keys_round_trip_and_are_distinct() {
        let node = NodeId::new("format").expect("valid");
        let keys = [
            MetaKey::Format,
            MetaKey::Identity,
            MetaKey::Boot,
            MetaKey::CleanStop,
            MetaKey::Formation,
            MetaKey::ClusterState,
            MetaKey::PeerBoot(node, DataIncarnation::new(7)),
            MetaKey::ActorEra,
            MetaKey::Register,
            MetaKey::Recovery,
            MetaKey::Recovered,
            MetaKey::TakeIn(vnode(3, 9)),
            MetaKey::Trees,
            MetaKey::Upgraded,
            MetaKey::Probe,
            MetaKey::Lineage,
            MetaKey::PeerNotes,
            MetaKey::Renewal,
            MetaKey::Drop,
            MetaKey::PullNotes,
            MetaKey::Garbage,
            MetaKey::UnreportedLoss,
            MetaKey::StateDelta,
            MetaKey::SavedTrees(1),
            MetaKey::Unswept(vnode(3, 9)),
            MetaKey::Refill(vnode(3, 9)),
            MetaKey::Hintless(PartitionId::new(9)),
            MetaKey::RestoredAt,
            MetaKey::CopiedIn,
            MetaKey::LastAccepted,
            MetaKey::Fence(vnode(3, 9)),
            MetaKey::Alarms,
        ];
        for key in &keys {
            assert_eq!(MetaKey::from_bytes(&key.to_bytes()).as_ref(), Some(key));
            let is_peer_boot = matches!(key, MetaKey::PeerBoot(..));
            assert_eq!(MetaKey::peer_boots().contains(&key.to_bytes()), is_peer_boot);
        }
        assert_eq!(MetaKey::from_bytes(b"peer-boot/"), None);
        assert_eq!(MetaKey::from_bytes(b"formats"), None);
    }
}
