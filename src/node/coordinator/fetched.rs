//! The kinds of data that a read fetches: records, records without their bodies, or the heads of their versions.

use bytes::Bytes;

use crate::peers::calls::PeerFailure;
use crate::reach::CallAnswer;
use crate::reach::Question;
use starling_peer::messages::KeyAnswer;
use starling_peer::messages::{Carried, KeyAsk, Part, Request};
use starling_protocol::causality::{
    BodyLengths, Context, Entry, Liveness, Record, Summary, Survivors, decode_summary,
    encode_summary,
};
use starling_protocol::quorum::{Mergeable, Want};
use starling_types::{KeyPath, PurgeNumber, VnodeId};

/// Data that a read fetches from each replica, and merges.
pub(super) trait Fetched: Mergeable + Default + Send {
    /// The key or range that is read.
    type Subject: Sync;
    /// Whether all replicas except the first are asked for digests only.
    const DIGESTS: bool = true;
    /// Whether [`Self::repair`] has something to send.
    const REPAIRS: bool = false;
    /// Whether a hedged request is sent once a replica takes longer than usual.
    const IS_HEDGED: bool = true;

    /// The request for one replica. With `hinted`, a fallback is asked for the hints that it keeps.
    fn request(subject: &Self::Subject, vnode: VnodeId, want: Want, hinted: bool) -> Question;

    fn parse(subject: &Self::Subject, answer: CallAnswer) -> Result<Self, PeerFailure>;

    /// The record to send to a stale replica; `None` if this type can't repair.
    fn repair(&self, _subject: &Self::Subject) -> Option<(KeyPath, Carried)> {
        None
    }

    /// The memory that the values take.
    fn memory_bytes(&self) -> usize {
        0
    }

    /// Whether a value expires after `then_ms`, and at or before `now_ms`.
    fn expires_between(&self, _then_ms: u64, _now_ms: u64) -> bool {
        false
    }
}

fn read(path: &KeyPath, vnode: VnodeId, want: Want, part: Part, hinted: bool) -> Question {
    let part = if want == Want::Full { part } else { Part::Digest };
    let path = path.clone();
    let table = vnode.table;
    match hinted {
        true => Request::ReadHints { path, table, part, hinted }.into(),
        false => KeyAsk::Read { path, table, part }.into(),
    }
}

fn decoded(bytes: Option<Bytes>) -> Result<Record, PeerFailure> {
    let record = bytes.map(Record::from_stored_bytes).transpose();
    record.map(Option::unwrap_or_default).map_err(|_| PeerFailure::WrongAnswer)
}

/// A whole record, for reads that show it to a client and repair stale replicas.
#[derive(Debug, Default)]
pub(super) struct ReadRecord {
    pub record: Record,
    /// The replica's purge number at the time of the read. A merged record has the lowest number of its sources.
    purge: PurgeNumber,
}

impl Mergeable for ReadRecord {
    fn merge_in(&mut self, other: &Self) {
        // The merge reports a conflict if two different values have the same dot. Ignore that here: replicas count such
        // conflicts when they store the record.
        let _ = self.record.merge(&other.record);
        self.purge = self.purge.min(other.purge);
    }

    fn digest(&self) -> u64 {
        comparable_digest(&self.record)
    }

    fn is_pushed(&self) -> bool {
        !self.record.is_husk()
    }

    fn covers(&self, demand: &Context) -> bool {
        self.record.context().covers(demand)
    }
}

impl Fetched for ReadRecord {
    type Subject = KeyPath;
    const REPAIRS: bool = true;

    fn request(path: &KeyPath, vnode: VnodeId, want: Want, hinted: bool) -> Question {
        read(path, vnode, want, Part::Record, hinted)
    }

    fn parse(_: &KeyPath, answer: CallAnswer) -> Result<Self, PeerFailure> {
        let CallAnswer::Key(KeyAnswer::Record(bytes, purge)) = answer else {
            return Err(PeerFailure::WrongAnswer);
        };
        Ok(Self { record: decoded(bytes)?, purge })
    }

    fn repair(&self, path: &KeyPath) -> Option<(KeyPath, Carried)> {
        Some((path.clone(), Carried { record: self.record.to_stored_bytes(), purge: self.purge }))
    }

    fn memory_bytes(&self) -> usize {
        self.record.memory_bytes()
    }

    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool {
        self.record.expires_between(then_ms, now_ms)
    }
}

/// A record without the bodies of its values.
#[derive(Debug, Default)]
pub(super) struct ReadOutline {
    pub record: Record,
    pub lengths: BodyLengths,
}

impl Mergeable for ReadOutline {
    fn merge_in(&mut self, other: &Self) {
        let _ = self.record.merge(&other.record);
        self.lengths.merge(&other.lengths);
    }

    fn digest(&self) -> u64 {
        comparable_digest(&self.record)
    }

    fn is_pushed(&self) -> bool {
        !self.record.is_husk()
    }

    fn covers(&self, demand: &Context) -> bool {
        self.record.context().covers(demand)
    }
}

impl Fetched for ReadOutline {
    type Subject = KeyPath;

    fn request(path: &KeyPath, vnode: VnodeId, want: Want, hinted: bool) -> Question {
        read(path, vnode, want, Part::Outline, hinted)
    }

    fn parse(_: &KeyPath, answer: CallAnswer) -> Result<Self, PeerFailure> {
        let CallAnswer::Key(KeyAnswer::Outline(found)) = answer else {
            return Err(PeerFailure::WrongAnswer);
        };
        let (bytes, lengths) = found.unzip();
        Ok(Self { record: decoded(bytes)?, lengths: lengths.unwrap_or_default() })
    }

    fn memory_bytes(&self) -> usize {
        self.record.memory_bytes()
    }

    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool {
        self.record.expires_between(then_ms, now_ms)
    }
}

impl Fetched for Summary {
    type Subject = KeyPath;
    const DIGESTS: bool = false;

    fn request(path: &KeyPath, vnode: VnodeId, want: Want, hinted: bool) -> Question {
        read(path, vnode, want, Part::Heads, hinted)
    }

    fn parse(_: &KeyPath, answer: CallAnswer) -> Result<Self, PeerFailure> {
        let CallAnswer::Key(KeyAnswer::Heads(heads)) = answer else {
            return Err(PeerFailure::WrongAnswer);
        };
        summary_of(heads).ok_or(PeerFailure::WrongAnswer)
    }

    fn expires_between(&self, then_ms: u64, now_ms: u64) -> bool {
        Liveness::expires_between(self, then_ms, now_ms)
    }
}

/// The digest by which reads compare replicas. A husk gets the digest of an absent record, because clients see no
/// difference and read repair sends neither.
pub(crate) fn comparable_digest<E: Entry>(record: &Survivors<E>) -> u64 {
    match record.is_husk() {
        true => Survivors::<E>::absent().digest(),
        false => record.digest(),
    }
}

/// The heads of a key's versions as they are sent; `None` if nothing is stored.
pub(crate) fn heads_of(summary: &Summary) -> Option<Bytes> {
    (!summary.is_absent()).then(|| encode_summary(summary))
}

/// Decodes the output of [`heads_of`].
pub(super) fn summary_of(heads: Option<Bytes>) -> Option<Summary> {
    heads.map_or(Some(Summary::absent()), |bytes| decode_summary(&bytes).ok())
}
