//! The binary encoding of records, used both on disk and on the wire.
//!
//! - A *state* is the canonical context, the number of versions, and the versions in dot order. Each version has: actor
//!   (8 bytes), counter, the stamp's two numbers, checksum (8 bytes), and a flags byte (1 for a tombstone, otherwise
//!   0). Digests are computed over the state.
//! - Format 2 adds receipts after the versions, and uses more of the flags byte. Flag 4 means that an expiry date
//!   follows, and the higher bits hold the version's origin. A state that uses none of these stays in format 1, so that
//!   every release computes the same digest for it.
//! - Format 3 adds flag 2: the version's minter knew all the versions that it replaced.
//! - Format 4 adds the origin of a yielding write, and flag 32: the stamp of the value follows, after the expiry.
//! - A record is the format number (1 byte), the state, the values in the order of their versions, and xxh3-64 (8
//!   bytes) over all of that. So a summary can be decoded without decoding any value. Later formats must keep the first
//!   byte and the last eight, so that a newer format can be told from a damaged record.
//! - A summary is sent as the format number and the state.
//!
//! Each of these has exactly one encoding. Fixed-width numbers are big-endian, all others varints. Decoders accept only
//! canonical input, allocate at most a small multiple of its size, and never panic.

use bytes::Bytes;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use super::content::{Content, Value};
use super::context::Context;
use super::dot::Dot;
use super::receipts::Receipts;
use super::record::Record;
use super::summary::Summary;
use super::survivors::{Entry, Survivors};
use super::version::{Origin, Version, VersionHead};
use super::wire::{Malformed, Reader, put_varint};
use crate::checksum::checksum_of;
use starling_types::{ActorId, HlcStamp};

#[cfg(test)]
mod tests;

/// The oldest format, which release 0.1.0 can also read.
pub const FORMAT: u8 = 1;

/// The newest format that releases 0.2.0 and 0.3.0 can read.
const SECOND_FORMAT: u8 = 2;

/// The newest format that releases 0.4.0 and 0.5.0 can read.
const THIRD_FORMAT: u8 = 3;

/// The newest format that this release reads. Written only for states that need it.
pub(super) const NEWEST_FORMAT: u8 = 4;

/// The flags byte of a version.
const DELETED: u8 = 1;
const KNEW_REPLACED: u8 = 2;
const EXPIRES: u8 = 4;
const ORIGIN_SHIFT: u32 = 3;
const VALUE_STAMP: u8 = 32;

const CHECKSUM_BYTES: usize = 8;

/// The smallest encoded version head: actor, counter, the stamp's two varints, checksum, flags.
const MIN_HEAD_BYTES: usize = 8 + 1 + 2 + 8 + 1;

/// The bytes are not a valid record or summary. Retrying does not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Intact, but written by a later release.
    #[error("format {found} is newer than {NEWEST_FORMAT}, the newest that this release reads")]
    NewerFormat {
        /// The format's number.
        found: u8,
    },
    /// The record is corrupt and must not be served.
    #[error("the checksum does not match: the record is damaged")]
    Checksum,
    /// Never written by any release.
    #[error("malformed: {0}")]
    Malformed(#[from] Malformed),
}

impl Survivors<Version> {
    /// The record as it is stored and sent.
    pub fn to_stored_bytes(&self) -> Bytes {
        encode_with_digest(self).0
    }

    /// Reads a stored record. The values share the given bytes.
    ///
    /// # Errors
    /// [`DecodeError`]. Corruption is reported as [`DecodeError::Checksum`].
    pub fn from_stored_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        Ok(decode_with_digest(&bytes)?.0)
    }
}

impl Survivors<VersionHead> {
    /// Decodes the summary of a stored record. Verifies the record's checksum, but copies no value.
    ///
    /// # Errors
    /// [`DecodeError`]. Corruption is reported as [`DecodeError::Checksum`].
    pub fn from_stored_bytes(bytes: &[u8]) -> Result<Self, DecodeError> {
        let (mut reader, format) = formatted(checked_whole(bytes)?)?;
        Ok(decode_state(&mut reader, format)?)
    }
}

/// Encodes a standalone summary.
pub fn encode_summary(summary: &Summary) -> Bytes {
    let mut out = Vec::with_capacity(64);
    out.push(format_of(summary));
    put_state(&mut out, summary);
    out.into()
}

/// Decodes a standalone summary.
///
/// # Errors
/// [`DecodeError::NewerFormat`], [`DecodeError::Malformed`].
pub fn decode_summary(bytes: &[u8]) -> Result<Summary, DecodeError> {
    let (mut reader, format) = formatted(bytes)?;
    let summary = decode_state(&mut reader, format)?;
    reader.finish()?;
    Ok(summary)
}

/// Like [`Record::to_stored_bytes`], but also returns the digest, which is cheap to compute here.
pub fn encode_with_digest(record: &Record) -> (Bytes, u64) {
    let values = || record.versions().iter().filter_map(Version::value);
    let state = record.context().encoded_len() + 40 * record.versions().len();
    let value_bytes: usize = values().map(Value::encoded_len_hint).sum();
    let mut out = Vec::with_capacity(16 + state + value_bytes + CHECKSUM_BYTES);
    out.push(format_of(record));
    put_state(&mut out, record);
    let digest = xxh3_64(&out[1..]);
    values().for_each(|value| value.encode_into(&mut out));
    let checksum = checksum_of(&out);
    out.extend_from_slice(&checksum.to_be_bytes());
    (out.into(), digest)
}

/// Like [`Record::from_stored_bytes`], but also returns the digest, which is cheap to compute here.
///
/// # Errors
/// See [`Record::from_stored_bytes`].
pub fn decode_with_digest(bytes: &Bytes) -> Result<(Record, u64), DecodeError> {
    // The record's checksum covers the values, so they are not hashed a second time.
    let whole = bytes.slice(..checked_whole(bytes)?.len());
    let (mut reader, format) = formatted(&whole)?;
    let Summary { context, versions: heads, receipts } = decode_state(&mut reader, format)?;
    // The state has only one encoding, so its stored bytes can be hashed.
    let digest = xxh3_64(&whole[1..whole.len() - reader.left()]);
    let mut versions = SmallVec::new();
    for head in heads {
        let content = match head.deleted {
            true => Content::Tombstone,
            false => Content::Value(Value::decode_from(&mut reader, &whole)?),
        };
        versions.push(Version::from_parts(head, content));
    }
    reader.finish()?;
    Ok((Record { context, versions, receipts }, digest))
}

/// Writes the part of a state that records and summaries share.
pub(super) fn put_state<E: Entry>(out: &mut Vec<u8>, state: &Survivors<E>) {
    state.context().encode_into(out);
    put_varint(out, state.versions().len() as u64);
    for head in state.heads() {
        out.extend_from_slice(&head.dot.actor().get().to_be_bytes());
        put_varint(out, head.dot.counter());
        put_stamp(out, head.stamp);
        out.extend_from_slice(&head.checksum.to_be_bytes());
        let expires = if head.expires_ms > 0 { EXPIRES } else { 0 };
        let knew = if head.knew_replaced { KNEW_REPLACED } else { 0 };
        let touched = if head.has_value_stamp() { VALUE_STAMP } else { 0 };
        let origin = (head.origin as u8) << ORIGIN_SHIFT;
        out.push(u8::from(head.deleted) | knew | expires | origin | touched);
        if head.expires_ms > 0 {
            put_varint(out, head.expires_ms);
        }
        if head.has_value_stamp() {
            put_stamp(out, head.value_stamp);
        }
    }
    if format_of(state) > FORMAT {
        state.receipts().encode_into(out);
    }
}

#[inline]
fn put_stamp(out: &mut Vec<u8>, stamp: HlcStamp) {
    put_varint(out, stamp.wall_ms());
    put_varint(out, stamp.logical().into());
}

/// The oldest format that can hold the state.
fn format_of<E: Entry>(state: &Survivors<E>) -> u8 {
    let says_no_more =
        state.receipts().is_empty() && state.heads().all(|head| head.is_of_first_format());
    match says_no_more {
        true => FORMAT,
        false if state.heads().any(|head| head.yields() || head.has_value_stamp()) => NEWEST_FORMAT,
        false if state.heads().any(|head| head.knew_replaced) => THIRD_FORMAT,
        false => SECOND_FORMAT,
    }
}

/// Verifies and removes the trailing checksum.
fn checked_whole(bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let (whole, stored) = bytes.split_last_chunk().ok_or(Malformed::Truncated)?;
    if checksum_of(whole) == u64::from_be_bytes(*stored) {
        Ok(whole)
    } else {
        Err(DecodeError::Checksum)
    }
}

/// Checks and removes the format number.
fn formatted(bytes: &[u8]) -> Result<(Reader<'_>, u8), DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.byte()? {
        format @ FORMAT..=NEWEST_FORMAT => Ok((reader, format)),
        found if found > NEWEST_FORMAT => Err(DecodeError::NewerFormat { found }),
        _ => Err(Malformed::NotCanonical.into()),
    }
}

fn decode_state(reader: &mut Reader<'_>, format: u8) -> Result<Summary, Malformed> {
    let context = Context::decode_from(reader)?;
    let mut versions = SmallVec::new();
    let mut previous = None;
    for _ in 0..reader.count(MIN_HEAD_BYTES)? {
        let head = decode_head(reader, format)?;
        if previous.replace(head.dot) >= Some(head.dot) {
            return Err(Malformed::NotCanonical);
        }
        if !context.contains(head.dot) {
            return Err(Malformed::UncoveredVersion);
        }
        versions.push(head);
    }
    let receipts = match format {
        FORMAT => Receipts::default(),
        _ => Receipts::decode_from(reader)?,
    };
    let state = Summary { context, versions, receipts };
    if format_of(&state) == format { Ok(state) } else { Err(Malformed::NotCanonical) }
}

fn decode_head(reader: &mut Reader<'_>, format: u8) -> Result<VersionHead, Malformed> {
    let actor = ActorId::new(reader.u64()?);
    let dot = Dot::new(actor, reader.varint()?).map_err(|_| Malformed::Counter)?;
    let stamp = decode_stamp(reader)?;
    let checksum = reader.u64()?;
    let kind = reader.byte()?;
    if format == FORMAT && kind > DELETED {
        return Err(Malformed::Kind);
    }
    let origin = match (kind & !VALUE_STAMP) >> ORIGIN_SHIFT {
        0 => Origin::Plain,
        1 => Origin::Context,
        2 => Origin::Condition,
        3 if format == NEWEST_FORMAT => Origin::Yielding,
        _ => return Err(Malformed::Kind),
    };
    let knew_replaced = kind & KNEW_REPLACED != 0;
    if knew_replaced && format < THIRD_FORMAT {
        return Err(Malformed::Kind);
    }
    let expires_ms = if kind & EXPIRES == 0 { 0 } else { reader.varint()? };
    if kind & EXPIRES != 0 && expires_ms == 0 {
        return Err(Malformed::NotCanonical);
    }
    let value_stamp = if kind & VALUE_STAMP == 0 { stamp } else { decode_stamp(reader)? };
    if kind & VALUE_STAMP != 0 && value_stamp == stamp {
        return Err(Malformed::NotCanonical);
    }
    let deleted = kind & DELETED != 0;
    Ok(VersionHead {
        dot,
        stamp,
        value_stamp,
        checksum,
        deleted,
        origin,
        expires_ms,
        knew_replaced,
    })
}

#[inline]
fn decode_stamp(reader: &mut Reader<'_>) -> Result<HlcStamp, Malformed> {
    let wall_ms = reader.varint()?;
    let logical = u32::try_from(reader.varint()?).map_err(|_| Malformed::Number)?;
    Ok(HlcStamp::new(wall_ms, logical))
}
