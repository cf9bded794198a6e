use std::num::{NonZeroU64, NonZeroU128};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Answer, Aside, Envelope, ExactAsk, ExactQuery, Gossip, Mark, PastBoot, QueriedKeys, Refusal,
    Reply, Request, Unsayable, UpgradeAsk, Versioned, decode, decode_with, encode, encode_with,
};
use starling_protocol::tagged::Tagged;
use starling_types::{BootNumber, DataIncarnation, MessageVersions, NodeId, Release, TraceParent};

/// Messages captured between nodes of release 0.1.0. Each line has a message's kind and its bytes in hex.
const SENT: &str = include_str!("../../../tests/fixtures/0.1.0/messages.txt");

/// The same for release 0.6.0, which speaks version 16.
const SENT_IN_16: &str = include_str!("../../../tests/fixtures/0.6.0/messages.txt");

const SPOKEN: MessageVersions = Release::THIS.messages;

fn bytes_of(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().as_chunks::<2>().0.iter().map(|pair| std::str::from_utf8(pair));
    let parse = |pair| u8::from_str_radix(pair, 16).expect("two digits");
    pairs.map(|pair| parse(pair.expect("ASCII"))).collect()
}

fn assert_comes_back<T: Serialize + DeserializeOwned + Versioned>(bytes: &[u8], line: &str) {
    let message: T = decode(bytes, SPOKEN).unwrap_or_else(|refusal| panic!("{refusal}: {line}"));
    assert_eq!(encode(&message, 11).expect("encodes"), bytes, "{line}");
    let later = encode(&message, 12).expect("encodes");
    let again: T = decode(&later, SPOKEN).expect("decodes");
    assert_eq!(encode(&again, 11).expect("encodes"), bytes, "{line}");
}

fn envelope(request: Request) -> Envelope {
    let from = NodeId::new("a").expect("valid");
    let incarnation = DataIncarnation::new(7);
    Envelope { from, incarnation, to: None, stamp: None, timeout_ms: 9, request_id: None, request }
}

#[test]
fn the_first_release_is_understood_and_answered_byte_for_byte() {
    for line in SENT.lines() {
        let (kind, digits) = line.split_once(' ').expect("two words");
        let bytes = bytes_of(digits);
        match kind {
            "request" => assert_comes_back::<Envelope>(&bytes, line),
            "answer" => assert_comes_back::<Reply>(&bytes, line),
            "gossip" => assert_comes_back::<Gossip>(&bytes, line),
            other => panic!("unknown message kind {other}"),
        }
    }
}

/// Decodes a message and its metadata, and encodes them again in version 16.
fn encoded_again<T: Serialize + DeserializeOwned + Versioned>(bytes: &[u8]) -> Vec<u8> {
    let (message, aside) = decode_with::<T>(bytes, SPOKEN).expect("decodes");
    encode_with(&message, 16, aside).expect("encodes").to_vec()
}

#[test]
fn messages_of_version_16_keep_their_bytes() {
    for line in SENT_IN_16.lines() {
        let (kind, digits) = line.split_once(' ').expect("two words");
        let bytes = bytes_of(digits);
        let again = match kind {
            "request" => encoded_again::<Envelope>(&bytes),
            // A status has tagged fields, and later releases add more.
            "answer" if matches!(decode(&bytes, SPOKEN), Ok(Reply::Ok(Answer::Status(_)))) => {
                continue;
            }
            "answer" => encoded_again::<Reply>(&bytes),
            "gossip" => encoded_again::<Gossip>(&bytes),
            other => panic!("unknown message kind {other}"),
        };
        assert_eq!(again, bytes, "{line}");
    }
}

#[test]
fn unknown_fields_are_skipped_since_version_12() {
    let mut fields = Tagged::default();
    fields.set(9_999, &"of a later release");
    let fields = postcard::to_vec(&fields).expect("encodes");
    for (version, is_read) in [(11, false), (12, true)] {
        let mut bytes = encode(&envelope(Request::State), version).expect("encodes").to_vec();
        if version > 11 {
            assert_eq!(bytes.pop(), Some(0), "no fields");
        }
        bytes.extend_from_slice(&fields);
        assert_eq!(decode::<Envelope>(&bytes, SPOKEN).is_ok(), is_read, "{version}");
        bytes.push(0);
        assert!(decode::<Envelope>(&bytes, SPOKEN).is_err(), "{version}");
    }
}

#[test]
fn trace_context_is_sent_since_version_12_and_takes_no_space_if_absent() {
    let (trace, span) = (NonZeroU128::MAX, NonZeroU64::MIN);
    let traced =
        Aside { time_ms: Some(5), trace: Some(TraceParent { trace, span }), ..Aside::default() };
    let message = envelope(Request::State);
    for (version, heard) in [(11, Aside::default()), (12, traced)] {
        let bytes = encode_with(&message, version, traced).expect("encodes");
        let (_, aside) = decode_with::<Envelope>(&bytes, SPOKEN).expect("decodes");
        assert_eq!(aside, heard, "{version}");
    }
    let untraced = encode_with(&message, 12, Aside::default()).expect("encodes");
    assert_eq!(untraced.len(), encode(&message, 11).expect("encodes").len() + 1);
}

#[test]
fn marks_are_sent_as_tagged_fields_since_version_13() {
    let start = PastBoot { number: BootNumber::new(3), nonce: u64::MAX };
    let (mark, sender) = (Some(Mark { start, position: 9 }), Some(DataIncarnation::new(u128::MAX)));
    let timed = Aside { time_ms: Some(u64::MAX), ..Aside::default() };
    let (marked, message) = (Aside { mark, sender, ..timed }, envelope(Request::State));
    for (version, heard) in [(12, timed), (13, marked)] {
        let bytes = encode_with(&message, version, marked).expect("encodes");
        assert_eq!(decode_with::<Envelope>(&bytes, SPOKEN).expect("decodes").1, heard);
        let (_, fields): (Envelope, Tagged) = postcard::from_bytes(&bytes[1..]).expect("tagged");
        assert_eq!(fields.get(1), timed.time_ms);
    }
}

#[test]
fn strain_is_sent_since_version_14() {
    let (aside, reply): (_, Reply) =
        (Aside { strain: Some(75), ..Aside::default() }, Ok(super::Answer::Kept));
    for (version, heard) in [(13, None), (14, Some(75))] {
        let bytes = encode_with(&reply, version, aside).expect("encodes");
        assert_eq!(decode_with::<Reply>(&bytes, SPOKEN).expect("decodes").1.strain, heard);
    }
}

#[test]
fn the_own_clock_is_sent_since_version_16() {
    let aside = Aside { own_clock_ms: Some(u64::MAX), ..Aside::default() };
    let reply: Reply = Ok(super::Answer::Kept);
    for (version, heard) in [(15, Aside::default()), (16, aside)] {
        let bytes = encode_with(&reply, version, aside).expect("encodes");
        assert_eq!(decode_with::<Reply>(&bytes, SPOKEN).expect("decodes").1, heard);
    }
}

#[test]
fn the_first_version_neither_encodes_nor_decodes_later_messages() {
    let later = envelope(Request::Upgrade(UpgradeAsk::Tell));
    assert_eq!(encode(&later, 11), Err(Unsayable(11)));
    let mut bytes = encode(&later, 12).expect("encodes").to_vec();
    bytes.pop();
    bytes[0] = 11;
    assert!(matches!(decode::<Envelope>(&bytes, SPOKEN), Err(Refusal::Malformed)));
}

#[test]
fn a_read_of_several_keys_of_an_exact_bucket_needs_version_14_at_any_level() {
    let query = ExactQuery { keys: QueriedKeys::Each(Vec::new()), limit: 1, with_bodies: true };
    for ask in [ExactAsk::Read(query.clone()), ExactAsk::ReadStale(query)] {
        assert_eq!(ask.since(), 14, "{ask:?}");
    }
}

#[test]
fn unsupported_versions_are_rejected_with_the_newest_supported_one() {
    let mut bytes = encode(&envelope(Request::State), 12).expect("encodes").to_vec();
    for version in [0, 10, 12, 255] {
        bytes[0] = version;
        let refused = decode::<Envelope>(&bytes, MessageVersions::FIRST);
        assert!(matches!(refused, Err(Refusal::Version(11))), "{version}");
    }
}
