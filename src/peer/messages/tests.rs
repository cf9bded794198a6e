use std::num::{NonZeroU64, NonZeroU128};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Answer, Aside, Envelope, Gossip, Mark, PastBoot, Refusal, Reply, Request, Unsayable, Versioned,
    decode, decode_with, encode, encode_with,
};
use starling_protocol::tagged::Tagged;
use starling_types::{BootNumber, DataIncarnation, MessageVersions, NodeId, Release, TraceParent};

/// Messages captured between nodes of release 0.6.0. Each line has a message's kind and its bytes in hex.
const SENT: &str = include_str!("../../../tests/fixtures/0.6.0/messages.txt");

const SPOKEN: MessageVersions = Release::THIS.messages;

fn bytes_of(digits: &str) -> Vec<u8> {
    let pairs = digits.as_bytes().as_chunks::<2>().0.iter().map(|pair| std::str::from_utf8(pair));
    let parse = |pair| u8::from_str_radix(pair, 16).expect("two digits");
    pairs.map(|pair| parse(pair.expect("ASCII"))).collect()
}

fn envelope(request: Request) -> Envelope {
    let from = NodeId::new("a").expect("valid");
    let incarnation = DataIncarnation::new(7);
    Envelope { from, incarnation, to: None, stamp: None, timeout_ms: 9, request_id: None, request }
}

/// Decodes a message and its metadata, and encodes them again in version 16.
fn encoded_again<T: Serialize + DeserializeOwned + Versioned>(bytes: &[u8]) -> Vec<u8> {
    let (message, aside) = decode_with::<T>(bytes, SPOKEN).expect("decodes");
    encode_with(&message, 16, aside).expect("encodes").to_vec()
}

#[test]
fn messages_of_version_16_keep_their_bytes() {
    for line in SENT.lines() {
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
fn unknown_fields_are_skipped() {
    let mut fields = Tagged::default();
    fields.set(9_999, &"of a later release");
    let mut bytes = encode(&envelope(Request::State), 16).expect("encodes").to_vec();
    assert_eq!(bytes.pop(), Some(0), "no fields");
    bytes.extend(postcard::to_vec(&fields).expect("encodes"));
    assert!(decode::<Envelope>(&bytes, SPOKEN).is_ok());
    bytes.push(0);
    assert!(decode::<Envelope>(&bytes, SPOKEN).is_err());
}

#[test]
fn metadata_is_sent_as_tagged_fields() {
    let start = PastBoot { number: BootNumber::new(3), nonce: u64::MAX };
    let aside = Aside {
        time_ms: Some(u64::MAX),
        trace: Some(TraceParent { trace: NonZeroU128::MAX, span: NonZeroU64::MIN }),
        mark: Some(Mark { start, position: 9 }),
        sender: Some(DataIncarnation::new(u128::MAX)),
        strain: Some(75),
        own_clock_ms: Some(u64::MAX),
    };
    let bytes = encode_with(&envelope(Request::State), 16, aside).expect("encodes");
    assert_eq!(decode_with::<Envelope>(&bytes, SPOKEN).expect("decodes").1, aside);
    let (_, fields): (Envelope, Tagged) = postcard::from_bytes(&bytes[1..]).expect("tagged");
    assert_eq!(fields.get(1), aside.time_ms);
}

#[test]
fn the_previous_version_neither_encodes_nor_decodes_later_messages() {
    let later: Reply = Err(Refusal::Unproven);
    assert_eq!(encode(&later, 16), Err(Unsayable(16)));
    let mut bytes = encode(&later, 17).expect("encodes").to_vec();
    bytes[0] = 16;
    assert!(matches!(decode::<Reply>(&bytes, SPOKEN), Err(Refusal::Malformed)));
}

#[test]
fn a_retired_request_is_malformed() {
    let mut bytes = encode(&envelope(Request::State), 16).expect("encodes").to_vec();
    let variant = bytes.len() - 2;
    bytes[variant] = 3;
    assert!(matches!(decode::<Envelope>(&bytes, SPOKEN), Err(Refusal::Malformed)));
}

#[test]
fn unsupported_versions_are_rejected_with_the_newest_supported_one() {
    let mut bytes = encode(&envelope(Request::State), 16).expect("encodes").to_vec();
    for version in [0, 15, 18, 255] {
        bytes[0] = version;
        let refused = decode::<Envelope>(&bytes, SPOKEN);
        assert!(matches!(refused, Err(Refusal::Version(17))), "{version}");
    }
}
