//! Records round-trip and have one encoding. Garbage is rejected.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::{Strategy, any, proptest};
use proptest::sample::Index;

use super::super::tests::{actor, histories, put, value};
use super::super::{Content, Context, Intent, New, Origin, Record, Summary, Text, Value};
use super::{
    CHECKSUM_BYTES, DecodeError, FORMAT, Malformed, NEWEST_FORMAT, decode_summary,
    decode_with_digest, encode_summary, encode_with_digest,
};
use starling_types::HlcStamp;

fn any_text() -> impl Strategy<Value = Text> {
    ".{0,12}".prop_map(Text::from)
}

fn any_value() -> impl Strategy<Value = Value> {
    let meta = vec((any_text(), any_text()), 0..3);
    let body = vec(any::<u8>(), 0..300).prop_map(Bytes::from);
    (option::of(any_text()), option::of(any_text()), meta, body).prop_map(
        |(content_type, content_encoding, meta, body)| Value {
            content_type,
            content_encoding,
            meta,
            body,
        },
    )
}

/// A random history, optionally followed by a write that uses the optional fields.
fn any_record() -> impl Strategy<Value = Record> {
    let more = (0..4_u8, option::of(1..u64::MAX), option::of((any::<u128>(), any::<u64>())));
    let stamp = || any::<(u64, u32)>().prop_map(|(ms, logical)| HlcStamp::new(ms, logical));
    (histories(2), option::of(any_value()), stamp(), option::of(stamp()), more).prop_map(
        |(mut records, value, stamp, value_stamp, (origin, expires, intent))| {
            let mut record = records.swap_remove(0);
            if let Some(value) = value {
                let by = actor(u64::MAX);
                let origins = [Origin::Plain, Origin::Context, Origin::Condition, Origin::Yielding];
                let new = New {
                    origin: origins[usize::from(origin)],
                    expires_ms: expires.unwrap_or_default(),
                    intent: intent.map(|(key, request)| Intent { key, request }),
                    value_stamp,
                    ..New::from(Content::Value(value))
                };
                record.update(&Context::new(), new, stamp, by, 1 << 40);
            }
            record
        },
    )
}

proptest! {
    #[test]
    fn records_come_back(record in any_record()) {
        let stored = record.to_stored_bytes();
        assert_eq!(Record::from_stored_bytes(stored.clone()).as_ref(), Ok(&record));
        let digest = record.digest();
        assert_eq!(encode_with_digest(&record), (stored.clone(), digest));
        assert_eq!(decode_with_digest(&stored).map(|(_, d)| d), Ok(digest));
        let summary = Summary::from(&record);
        assert_eq!(Summary::from_stored_bytes(&stored).as_ref(), Ok(&summary));
        assert_eq!(decode_summary(&encode_summary(&summary)), Ok(summary));
    }

    #[test]
    fn any_corrupt_byte_in_a_stored_record_is_detected(record in any_record(), at in any::<Index>(), flip in 1u8..) {
        let mut bytes = record.to_stored_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        let read = Record::from_stored_bytes(bytes.clone().into());
        let summed = Summary::from_stored_bytes(&bytes);
        assert_eq!(read, Err(DecodeError::Checksum));
        assert_eq!(summed, Err(DecodeError::Checksum));
    }

    #[test]
    fn only_canonical_records_decode(record in any_record(), at in any::<Index>(), new in any::<u8>(), cut in any::<bool>()) {
        let mut bytes = without_checksum(&record).to_vec();
        let at = at.index(bytes.len());
        if cut { bytes.truncate(at) } else { bytes[at] = new }
        let bytes = stored(&bytes);
        let read = Record::from_stored_bytes(bytes.clone());
        if let Ok(other) = &read {
            assert_eq!(other.to_stored_bytes(), bytes);
        }
        if let Ok(summary) = Summary::from_stored_bytes(&bytes) {
            assert!(read.is_err() || read.is_ok_and(|read| Summary::from(&read) == summary));
            assert!(bytes.starts_with(&encode_summary(&summary)));
        }
    }

    #[test]
    fn garbage_never_panics(mut bytes in vec(any::<u8>(), 0..200)) {
        let _ = Record::from_stored_bytes(bytes.clone().into());
        for format in [0, FORMAT, NEWEST_FORMAT] {
            if let Some(first) = bytes.first_mut() {
                *first = format;
            }
            let _ = decode_summary(&bytes);
            let bytes = stored(&bytes);
            let _ = Summary::from_stored_bytes(&bytes);
            if let Ok(record) = Record::from_stored_bytes(bytes.clone()) {
                assert_eq!(record.to_stored_bytes(), bytes);
            }
        }
    }
}

fn without_checksum(record: &Record) -> Bytes {
    let stored = record.to_stored_bytes();
    stored.slice(..stored.len() - CHECKSUM_BYTES)
}

fn stored(whole: &[u8]) -> Bytes {
    let checksum = xxhash_rust::xxh3::xxh3_64(whole);
    [whole, &checksum.to_be_bytes()].concat().into()
}

#[test]
fn newer_damaged_and_malformed_are_told_apart() {
    let newer = stored(&[NEWEST_FORMAT + 1, 0, 0]);
    let expected = DecodeError::NewerFormat { found: NEWEST_FORMAT + 1 };
    assert_eq!(Record::from_stored_bytes(newer.clone()), Err(expected));
    assert_eq!(Summary::from_stored_bytes(&newer), Err(expected));
    let mut damaged = newer.to_vec();
    damaged[0] = FORMAT;
    assert_eq!(Record::from_stored_bytes(damaged.into()), Err(DecodeError::Checksum));
    let malformed = stored(&[FORMAT, 0, 0, 0]);
    let expected = DecodeError::Malformed(Malformed::TrailingBytes);
    assert_eq!(Record::from_stored_bytes(malformed), Err(expected));
    let short = Bytes::from_static(&[FORMAT]);
    let expected = DecodeError::Malformed(Malformed::Truncated);
    assert_eq!(Record::from_stored_bytes(short), Err(expected));
}

#[test]
fn a_record_is_stored_in_the_oldest_format_that_can_hold_it() {
    let mut record = Record::absent();
    put(&mut record, &Context::new(), 1, "value", 0);
    assert_eq!(record.to_stored_bytes()[0], FORMAT);
    let content = value("soon gone");
    let expires_ms = 1;
    let new = New { expires_ms, ..New::from(content) };
    record.update(&Context::new(), new, HlcStamp::default(), actor(2), 0);
    assert_eq!(record.to_stored_bytes()[0], 2, "release 0.2.0 reads it");
    let new = New { knew_replaced: true, ..New::from(value("repeatable")) };
    record.update(&Context::new(), new, HlcStamp::default(), actor(3), 0);
    assert_eq!(record.to_stored_bytes()[0], super::THIRD_FORMAT);
    assert_eq!(Record::from_stored_bytes(record.to_stored_bytes()).as_ref(), Ok(&record));
    let new = New { value_stamp: Some(HlcStamp::new(1, 0)), ..New::from(value("touched")) };
    record.update(&Context::new(), new, HlcStamp::new(2, 0), actor(4), 0);
    assert_eq!(record.to_stored_bytes()[0], NEWEST_FORMAT);
    let seen = record.context().clone();
    put(&mut record, &seen, 1, "plain again", 0);
    assert_eq!(record.to_stored_bytes()[0], FORMAT);
}

#[test]
fn a_version_outside_its_context_is_refused() {
    let mut record = Record::absent();
    put(&mut record, &Context::new(), 1, "value", 0);
    record.context = Context::new();
    let expected = DecodeError::Malformed(Malformed::UncoveredVersion);
    assert_eq!(Record::from_stored_bytes(record.to_stored_bytes()), Err(expected));
}

#[test]
fn values_are_not_copied_when_decoded() {
    let mut record = Record::absent();
    put(&mut record, &Context::new(), 1, "a value", 0);
    let bytes = record.to_stored_bytes();
    let range = bytes.as_ptr_range();
    let decoded = Record::from_stored_bytes(bytes).expect("whole");
    let body = decoded.versions()[0].value().expect("a value").body.clone();
    assert!(range.contains(&body.as_ptr()));
    assert_eq!(Content::Value(Value { body, ..Value::default() }), value("a value"));
}

/// Stored data outlives releases: these bytes must decode for as long as format 1 is supported.
#[test]
fn format_1_is_stable() {
    let mut record = Record::absent();
    let content = Content::Value(Value {
        content_type: Some("a/b".into()),
        content_encoding: None,
        meta: vec![("m".into(), "n".into())],
        body: Bytes::from_static(b"xyz"),
    });
    record.update(&Context::new(), content, HlcStamp::new(300, 2), actor(0xa), 0);
    let hex: String = record.to_stored_bytes().iter().map(|b| format!("{b:02x}")).collect();
    let state = "01000000000000000a0201000000000000000a01ac020210edfe508e6a828d00";
    let value = "04612f620001016d016e0378797a";
    assert_eq!(hex, format!("01{state}{value}ed8ed83402641d72"));
}
