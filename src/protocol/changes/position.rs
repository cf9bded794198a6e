//! A reader's position in a bucket's change feed. Clients see it as opaque text.
//!
//! A position has a checksum instead of a signature, so checking it needs no secret. After a restore or a change of the
//! cluster's secret, an old position still passes the check, while a mistyped one fails. A forged position only
//! misleads its own reader.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::ClusterState;
use crate::exact::DiskTag;
use starling_types::{Bucket, DataIncarnation};

/// The format version of positions whose `witnesses` are empty.
const FIRST_VERSION: u8 = 1;

const VERSION: u8 = 2;

/// A sequence number in one node's change list for a bucket. The default comes before all entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ChangeStamp {
    /// The node's boot number.
    pub start: u64,
    /// Counts the changes during that boot, from 1.
    pub count: u64,
}

impl ChangeStamp {
    /// The stamp right before an entry's stamp.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self { count: self.count.saturating_sub(1), ..self }
    }
}

/// Identifies a bucket's feed. It gets a new id each time `changes` is switched on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FeedId(pub [u8; 8]);

/// A short id of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DiskId([u8; 8]);

impl DiskId {
    /// A pseudo-disk for exact buckets. All members share one log, so a position needs only one stamp.
    pub const LOG: Self = Self([0; 8]);
}

impl From<DataIncarnation> for DiskId {
    fn from(incarnation: DataIncarnation) -> Self {
        Self(xxh3_64(&incarnation.get().to_be_bytes()).to_be_bytes())
    }
}

/// A hash of the cluster's id, its number of forced recoveries, the [`FeedId`], and an exact bucket's group. If any of
/// them changes, old stamps are meaningless, and the reader must start over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedOrigin([u8; 8]);

impl FeedOrigin {
    /// The origin of a bucket's positions.
    pub fn of(state: &ClusterState, bucket: &Bucket) -> Self {
        let group = state.features.exact(bucket).map(|group| (group.id, group.generation));
        let named = (state.cluster, state.recovery, state.features.feed(bucket), group);
        let bytes = postcard::to_vec(&named).expect("plain data always encodes");
        Self(xxh3_64(&bytes).to_be_bytes())
    }
}

/// For each node's disk, the stamp up to which its change list was read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamps(pub BTreeMap<DiskId, ChangeStamp>);

impl Stamps {
    /// The position in an exact bucket after a revision.
    pub fn at_revision(revision: u64) -> Self {
        Self(BTreeMap::from([(DiskId::LOG, ChangeStamp { start: 0, count: revision })]))
    }

    /// The revision up to which the list of an exact bucket was read.
    pub fn revision(&self) -> u64 {
        self.of(DiskId::LOG).count
    }

    /// The stamp for a disk. An unknown disk is read from its first entry.
    pub fn of(&self, disk: DiskId) -> ChangeStamp {
        self.0.get(&disk).copied().unwrap_or_default()
    }

    /// Lowers each disk's stamp to its stamp in `other`, if that is earlier.
    pub fn lower_to(&mut self, other: &Self) {
        self.0.iter_mut().for_each(|(disk, stamp)| *stamp = other.of(*disk).min(*stamp));
    }
}

/// A node's boot and disk position at the time a reader got a page. It detects a rollback of all disks: if the disk is
/// later found at an earlier position, the reader may have seen writes that the cluster has lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Witness {
    /// The node's boot number.
    pub start: u64,
    /// The last bytes of that boot's random nonce. Needed because a restored disk reuses boot numbers.
    pub nonce: [u8; 4],
    /// The sequence number of an fsynced write.
    pub sequence: u64,
}

impl Witness {
    /// Whether both belong to the same run of a node's process.
    pub fn is_of_same_start(&self, other: &Self) -> bool {
        (self.start, self.nonce) == (other.start, other.nonce)
    }
}

/// The disk positions that are stored in a reader's position, to detect a rollback.
pub type Witnesses = BTreeMap<DiskTag, Witness>;

/// Determines the content of a reader's next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FeedPhase {
    /// The reader gets changes, and its last page had `caught_up`.
    CaughtUp,
    /// The reader gets changes, and has not caught up yet.
    Behind,
    /// The reader gets the rest of the initial copy, from this listing cursor.
    Copying(String),
}

/// A decoded position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedPosition {
    /// The history that the stamps belong to.
    pub origin: FeedOrigin,
    /// How far each node's change list was read.
    pub stamps: Stamps,
    pub phase: FeedPhase,
    #[serde(skip)]
    pub witnesses: Witnesses,
}

/// The text is not a valid position for this bucket and prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "since is neither now, beginning, nor a position of this bucket and prefix; send `next` of the last page unchanged"
)]
pub struct PositionError;

impl FeedPosition {
    /// The text for the client.
    pub fn seal(&self, bucket: &Bucket, prefix: &[u8]) -> String {
        let bytes = match self.witnesses.is_empty() {
            true => postcard::to_vec(&(FIRST_VERSION, self)),
            false => postcard::to_vec(&(VERSION, self, &self.witnesses)),
        };
        let mut bytes = bytes.expect("plain data always encodes");
        bytes.extend(check_of(bucket, prefix, &bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Decodes the output of [`Self::seal`]. The bucket and the prefix must be the same as in that call.
    ///
    /// # Errors
    /// [`PositionError`].
    pub fn open(text: &str, bucket: &Bucket, prefix: &[u8]) -> Result<Self, PositionError> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| PositionError)?;
        let (payload, check) = bytes.split_last_chunk().ok_or(PositionError)?;
        let position = match payload {
            _ if *check != check_of(bucket, prefix, payload) => None,
            [FIRST_VERSION, body @ ..] => postcard::from_bytes(body).ok(),
            [VERSION, body @ ..] => {
                let read = postcard::from_bytes::<(Self, Witnesses)>(body).ok();
                read.map(|(position, witnesses)| Self { witnesses, ..position })
            }
            _ => None,
        };
        position.ok_or(PositionError)
    }
}

fn check_of(bucket: &Bucket, prefix: &[u8], payload: &[u8]) -> [u8; 8] {
    let bytes = postcard::to_vec(&(bucket, prefix, payload));
    xxh3_64(&bytes.expect("plain data always encodes")).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_valid_only_for_its_bucket_and_prefix() {
        let [bucket, other] = ["b", "c"].map(|name| Bucket::new(name).expect("valid"));
        let stamp = ChangeStamp { start: 7, count: 50_000_000 };
        let stamps = (0..5).map(|disk| (DataIncarnation::new(disk).into(), stamp)).collect();
        let origin = FeedOrigin([1; 8]);
        let phase = FeedPhase::Behind;
        let mut position =
            FeedPosition { origin, stamps: Stamps(stamps), phase, witnesses: Witnesses::new() };
        let without_witnesses = position.seal(&bucket, b"a/");
        assert_eq!(FeedPosition::open(&without_witnesses, &bucket, b"a/").as_ref(), Ok(&position));
        let witness = Witness { start: 7, nonce: [9; 4], sequence: 200_000_000 };
        position.witnesses.extend((0..5).map(|disk| (DataIncarnation::new(disk).into(), witness)));
        let text = position.seal(&bucket, b"a/");
        assert!(text.len() <= 30 + 5 * 40, "{text}");
        assert_eq!(FeedPosition::open(&text, &bucket, b"a/"), Ok(position));
        assert_eq!(FeedPosition::open(&text, &other, b"a/"), Err(PositionError));
        assert_eq!(FeedPosition::open(&text, &bucket, b"a"), Err(PositionError));
        for wrong in ["", "null", "%", &text[1..], &text[..text.len() - 4]] {
            assert_eq!(FeedPosition::open(wrong, &bucket, b"a/"), Err(PositionError), "{wrong}");
        }
    }
}
