//! Fuzz targets for the messages and certificates of peers.

use std::mem::discriminant;

use bytes::{Bytes, BytesMut};
use httparse::Status as Parse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use super::{ParsedShape, Shape, Target, kind, magnitude, samples, shape};
use crate::run::parse_hex;
use starling_peer::http::frame::{Frame, FrameKind, HEAD_BYTES, Parsed, parse};
use starling_peer::http::upgrade::{self, Agreed};
use starling_peer::messages::{
    Answer, Envelope, Gossip, KeyAsk, KeyRequest, Reply, Request, Versioned, decode_with, encode,
    encode_with,
};
use starling_protocol::causality::{Record, Summary, decode_with_digest, encode_with_digest};
use starling_protocol::cluster::ClusterState;
use starling_tls::files::certificates;
use starling_tls::{Source, Subject};
use starling_types::{KeyPath, MessageVersions, Release, Serial};

pub(super) static TARGETS: [Target; 8] = [
    Target {
        name: "upgrade",
        samples: || samples(&UPGRADES),
        words: &["Starling-Versions: ", "Starling-Lane: control\r\n", "16-17", "-", "255"],
        read: read_upgrade,
    },
    Target { name: "frame", samples: frames, words: &[], read: read_frame },
    Target { name: "request", samples: requests, words: &["node-1"], read: read_request },
    Target { name: "answer", samples: answers, words: &["node-1"], read: read_answer },
    Target { name: "gossip", samples: || sent("gossip"), words: &["node-1"], read: read_gossip },
    Target { name: "record", samples: records, words: &["text/plain"], read: read_record },
    Target { name: "state", samples: states, words: &["node-1"], read: read_state },
    Target {
        name: "certificate",
        samples: certificates_in_use,
        words: &[
            "-----BEGIN CERTIFICATE-----\n",
            "-----END CERTIFICATE-----\n",
            "\x03\x55\x04\x03",
        ],
        read: read_certificate,
    },
];

/// Upgrade requests, which open a peer connection.
const UPGRADES: [&str; 2] = [
    "GET /v1/peer HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: starling-peer/1\r\nStarling-Lane: data\r\nStarling-Versions: 16-17\r\n\r\n",
    "GET /v1/peer HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: starling-peer/1\r\nStarling-Lane: control\r\nStarling-Versions: 17-18\r\n\r\n",
];

const SPOKEN: MessageVersions = Release::THIS.messages;

/// Messages that nodes of release 0.6.0 sent one another.
const SENT: &str = include_str!("../../tests/fixtures/0.6.0/messages.txt");

/// The certificates of a certificate authority, a node and a client.
const CERTIFICATES: &[u8] = include_bytes!("../../tests/fixtures/certificates.pem");

fn sent(kind: &str) -> Vec<Vec<u8>> {
    let lines = SENT.lines().filter_map(|line| line.split_once(' '));
    lines.filter(|(of, _)| *of == kind).filter_map(|(_, digits)| parse_hex(digits)).collect()
}

fn read_as<T: DeserializeOwned + Versioned>(message: &[u8]) -> T {
    decode_with(message, SPOKEN).map(|(message, _)| message).expect("a node has sent it")
}

fn newest<T: Serialize + Versioned>(message: &T) -> Vec<u8> {
    encode(message, SPOKEN.newest()).expect("the newest version encodes all messages").to_vec()
}

fn path() -> KeyPath {
    KeyPath::from_bytes(b"b\0k").expect("a key")
}

fn requests() -> Vec<Vec<u8>> {
    in_both_versions::<Envelope>("request")
}

fn answers() -> Vec<Vec<u8>> {
    in_both_versions::<Reply>("answer")
}

/// The messages as release 0.6.0 has sent them, and in the newest version.
fn in_both_versions<T: Serialize + DeserializeOwned + Versioned>(kind: &str) -> Vec<Vec<u8>> {
    let mut all = sent(kind);
    let again: Vec<Vec<u8>> = all.iter().map(|message| newest(&read_as::<T>(message))).collect();
    all.extend(again);
    all
}

/// Decodes a message, and checks that it round-trips in the same protocol version.
fn read_message<T: Serialize + DeserializeOwned + Versioned>(bytes: &[u8]) -> Result<T, Shape> {
    let (message, aside) = decode_with::<T>(bytes, SPOKEN).map_err(kind)?;
    let write = |message: &T| encode_with(message, bytes[0], aside).expect("it was just decoded");
    let written = write(&message);
    let (again, same_aside) = decode_with::<T>(&written, SPOKEN).expect("it was just encoded");
    assert_eq!(same_aside, aside, "the aside changed in a round trip");
    assert_eq!(write(&again), written, "the message changed in a round trip");
    Ok(message)
}

fn read_request(bytes: &[u8]) -> ParsedShape {
    let Envelope { request, .. } = read_message(bytes)?;
    let mut parts = Vec::new();
    if let Request::Bundle(bundle) = &request {
        parts.extend(bundle.requests.iter().take(4).map(|part| discriminant(&part.ask)));
    }
    Ok(shape((discriminant(&request), request.asker() as u8, parts, magnitude(bytes.len()))))
}

fn read_answer(bytes: &[u8]) -> ParsedShape {
    let how = match read_message::<Reply>(bytes)? {
        Ok(Answer::Bundle(replies)) => {
            shape(replies.iter().flatten().take(4).map(discriminant).collect::<Vec<_>>())
        }
        Ok(answer) => kind(answer),
        Err(refusal) => kind(refusal),
    };
    Ok(shape((how, magnitude(bytes.len()))))
}

fn read_gossip(bytes: &[u8]) -> ParsedShape {
    let Gossip { address, data, .. } = read_message(bytes)?;
    Ok(shape([address.len(), data.len()].map(magnitude)))
}

fn frames() -> Vec<Vec<u8>> {
    let frame = |kind, payload: &'static [u8]| {
        let frame = Frame::new(kind, 7, Bytes::from_static(payload));
        let mut bytes = BytesMut::new();
        frame.put_head(&mut bytes);
        [&bytes[..], payload].concat()
    };
    vec![frame(FrameKind::Request, b"abc"), frame(FrameKind::Ping, b"")]
}

fn read_frame(bytes: &[u8]) -> ParsedShape {
    const MAX_BYTES: usize = 1 << 10;
    let mut buffer = BytesMut::from(bytes);
    match parse(&mut buffer, MAX_BYTES).map_err(kind)? {
        Parsed::Partial(size) => {
            assert!(
                size > bytes.len() && size <= HEAD_BYTES + MAX_BYTES,
                "it expects {size} bytes"
            );
            assert_eq!(buffer, bytes, "a partial frame was consumed");
            Err(shape("cut off"))
        }
        Parsed::Frame(frame) => {
            let mut again = BytesMut::new();
            frame.put_head(&mut again);
            assert_eq!([&again[..], &frame.payload, &buffer].concat(), bytes);
            Ok(shape((frame.kind as u8, magnitude(frame.payload.len()))))
        }
    }
}

/// Sample records without checksums. `read_record` appends the checksum after the mutation, because otherwise every
/// mutated record would fail the checksum test.
fn records() -> Vec<Vec<u8>> {
    let requests = sent("request").into_iter().map(|message| read_as::<Envelope>(&message).request);
    let merged = |request: KeyRequest| match request.ask {
        KeyAsk::Merge { record, .. } => Some(record.record),
        _ => None,
    };
    let records = requests.flat_map(|request| match request {
        Request::Merge { record, .. } | Request::Hint { record, .. } => vec![record.record],
        Request::Bundle(bundle) => bundle.requests.into_iter().filter_map(merged).collect(),
        _ => Vec::new(),
    });
    records.map(|record| record[..record.len() - 8].to_vec()).collect()
}

fn read_record(bytes: &[u8]) -> ParsedShape {
    let stored = Bytes::from([bytes, &xxh3_64(bytes).to_be_bytes()].concat());
    let (record, digest) = decode_with_digest(&stored).map_err(kind)?;
    assert_eq!(encode_with_digest(&record), (stored.clone(), digest), "not canonical");
    let summary = Summary::from_stored_bytes(&stored).expect("a record has a summary");
    assert_eq!((summary.digest(), record.digest()), (digest, digest));
    let mut merged = Record::absent();
    assert_eq!(merged.merge(&record).changed, record != Record::absent());
    assert_eq!(merged, record, "a merge into an absent record lost data");
    assert!(!merged.merge(&record).changed, "merging is not idempotent");
    let versions = record.versions().len();
    Ok(shape((magnitude(versions), record.is_husk(), magnitude(record.value_bytes()))))
}

fn states() -> Vec<Vec<u8>> {
    let state = |message: Vec<u8>| match read_as::<Reply>(&message) {
        Ok(Answer::State(state)) => Some(encoded(&*state)),
        _ => None,
    };
    sent("answer").into_iter().filter_map(state).collect()
}

fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data always encodes")
}

fn read_state(bytes: &[u8]) -> ParsedShape {
    let state: ClusterState = postcard::from_bytes(bytes).map_err(|_| shape("no state"))?;
    let again: ClusterState = postcard::from_bytes(&encoded(&state)).expect("it was just encoded");
    assert_eq!((again.stamp(), &again), (state.stamp(), &state));
    let path = path();
    let vnodes = [state.vnode_of(&path), state.next_vnode_of(&path)];
    let mut replicas = state.main_table().replicas(vnodes[0].partition);
    let holders = replicas.len();
    assert!(replicas.all(|id| state.node(id).is_some()), "an unknown node has a key");
    let phase = state.transition.as_ref().map(|transition| transition.phase.name());
    Ok(shape((
        holders,
        phase,
        magnitude(state.nodes.len()),
        state.features.level().message_version(),
    )))
}

/// Sample certificates: each one in DER, and all together in PEM.
fn certificates_in_use() -> Vec<Vec<u8>> {
    let all = certificates(&Source::Response, CERTIFICATES).expect("they are valid");
    all.iter().map(|one| one.to_vec()).chain([CERTIFICATES.to_vec()]).collect()
}

/// Parses an upgrade request. Frames may follow only if both sides have agreed on the protocol.
fn read_upgrade(bytes: &[u8]) -> ParsedShape {
    let mut room = [httparse::EMPTY_HEADER; 20];
    let mut head = httparse::Request::new(&mut room);
    let Ok(Parse::Complete(_)) = head.parse(bytes) else { return Err(shape("no request")) };
    let mut request = http::Request::builder()
        .method(head.method.unwrap_or_default())
        .uri(head.path.unwrap_or_default());
    for header in head.headers.iter() {
        request = request.header(header.name, header.value);
    }
    let request = request.body(()).map_err(|_| shape("no HTTP"))?;
    let (answer, has_frames) = upgrade::answer(&request, SPOKEN);
    let agreed = upgrade::agreed(&answer, SPOKEN);
    assert_eq!(matches!(agreed, Agreed::On(_)), has_frames, "{agreed:?}");
    let how = shape((answer.status(), format!("{agreed:?}")));
    if has_frames { Ok(how) } else { Err(how) }
}

fn read_certificate(bytes: &[u8]) -> ParsedShape {
    let in_pem = certificates(&Source::Response, bytes).unwrap_or_default();
    let read = in_pem.iter().map(|one| &one[..]).chain([bytes]).map(|certificate| {
        let Subject { kind, name, serial, not_before, not_after } = Subject::of(certificate)?;
        assert_eq!(Serial::new(serial.as_str()), Ok(serial), "the serial is not canonical");
        assert!(name.as_ref().is_none_or(|name| name.len() <= certificate.len()), "a long name");
        Some((kind.map(|kind| kind as u8), name.is_some(), not_before < not_after))
    });
    let read: Vec<_> = read.take(4).collect();
    let how = shape((&read, magnitude(in_pem.len())));
    if read.iter().any(Option::is_some) { Ok(how) } else { Err(how) }
}
