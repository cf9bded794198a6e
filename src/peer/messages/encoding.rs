//! How messages are written and read in each version of the peer protocol.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Answer, Envelope, EnvelopeRef, Gossip, HealthAsk, KeyAnswer, Mark, Refusal, Reply, Request,
};
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::register::{Ask, Vote};
use starling_types::{DataIncarnation, MessageVersions, Release, TraceParent};

/// The tag of `Aside::time_ms`.
const TIME: u32 = 1;

/// The tag of `Aside::trace`.
const TRACE: u32 = 2;

/// The tag of `Aside::mark`.
const MARK: u32 = 3;

/// The tag of `Aside::sender`.
const SENDER: u32 = 4;

/// The tag of `Aside::strain`.
const STRAIN: u32 = 5;

/// The tag of `Aside::own_clock_ms`.
const OWN_CLOCK: u32 = 6;

/// The version of release 0.6.0.
const PREVIOUS: u8 = Release::PREVIOUS.level.message_version();

const NEWEST: u8 = Release::THIS.level.message_version();

/// Optional metadata sent with a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Aside {
    /// The sender's time, in ms since 1970.
    pub time_ms: Option<u64>,
    /// The span of the call, if it is traced.
    pub trace: Option<TraceParent>,
    /// Identifies the sender's current boot and its disk position.
    pub mark: Option<Mark>,
    /// The sender's data directory. Set if the message's body does not name the directory.
    pub sender: Option<DataIncarnation>,
    /// How overloaded the sender is in serving its clients, from 0 to 100. Sent in responses to background work, so
    /// that the requester can slow down. `None` if the sender has served no client lately.
    pub strain: Option<u8>,
    /// The wall clock of the sender's machine, in ms since 1970. Unlike `time_ms`, it follows no other node.
    pub own_clock_ms: Option<u64>,
}

impl Aside {
    /// Appends the fields in the format of [`Tagged`](starling_protocol::tagged::Tagged). Avoids allocating, because it
    /// runs for every message.
    fn write(self, bytes: &mut Vec<u8>) {
        let count = bytes.len();
        bytes.push(0);
        // Tags and lengths are below 128, so each takes one byte as a varint.
        let mut add = |number: u32, value: &[u8]| {
            bytes[count] += 1;
            bytes.extend_from_slice(&[number as u8, value.len() as u8]);
            bytes.extend_from_slice(value);
        };
        let buffer = &mut [0; 64];
        if let Some(time_ms) = self.time_ms {
            add(TIME, postcard::to_slice(&time_ms, buffer).expect("a number fits"));
        }
        if let Some(trace) = self.trace {
            add(TRACE, postcard::to_slice(&trace, buffer).expect("two numbers fit"));
        }
        if let Some(mark) = self.mark {
            add(MARK, &mark.to_bytes());
        }
        if let Some(sender) = self.sender {
            add(SENDER, postcard::to_slice(&sender, buffer).expect("a number fits"));
        }
        if let Some(strain) = self.strain {
            add(STRAIN, &[strain]);
        }
        if let Some(clock_ms) = self.own_clock_ms {
            add(OWN_CLOCK, postcard::to_slice(&clock_ms, buffer).expect("a number fits"));
        }
    }

    /// Reads tagged fields, and skips unknown ones. `None` if the bytes are malformed.
    fn read(bytes: &[u8]) -> Option<Self> {
        let (count, mut rest) = postcard::take_from_bytes::<usize>(bytes).ok()?;
        let mut aside = Self::default();
        for _ in 0..count {
            let ((number, value), behind) = postcard::take_from_bytes::<(u32, &[u8])>(rest).ok()?;
            rest = behind;
            match number {
                TIME => aside.time_ms = postcard::from_bytes(value).ok(),
                TRACE => aside.trace = postcard::from_bytes(value).ok(),
                MARK => aside.mark = Mark::from_bytes(value),
                SENDER => aside.sender = postcard::from_bytes(value).ok(),
                STRAIN => aside.strain = value.first().copied(),
                OWN_CLOCK => aside.own_clock_ms = postcard::from_bytes(value).ok(),
                _ => {}
            }
        }
        rest.is_empty().then_some(aside)
    }
}

/// The message can't be encoded in this protocol version. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("version {0} of the peer protocol can't encode this message")]
pub struct Unsayable(pub u8);

/// Most messages without records fit into this size.
const USUAL_BYTES: usize = 128;

/// A message type that may gain variants in later protocol versions.
pub trait Versioned {
    /// The first version that can encode this message.
    fn since(&self) -> u8;

    /// The estimated encoded size. An underestimate only makes encoding slower.
    fn length(&self) -> usize {
        USUAL_BYTES
    }
}

impl Versioned for ClusterState {
    fn since(&self) -> u8 {
        self.features.needed_level().message_version()
    }
}

impl Versioned for Request {
    fn since(&self) -> u8 {
        match self {
            Self::Bundle(bundle) if bundle.uses_reserve() => NEWEST,
            Self::Health(HealthAsk::Room(_)) => NEWEST,
            Self::Learn(state) | Self::Keep(state) => state.since(),
            Self::Recover(recovery) => recovery.state.since(),
            Self::Vote(ask) if let Ask::Accept(_, state) = &**ask => state.since(),
            _ => PREVIOUS,
        }
    }

    fn length(&self) -> usize {
        USUAL_BYTES
            + match self {
                Self::Merge { record, .. } | Self::Hint { record, .. } => record.record.len(),
                Self::Bundle(bundle) => bundle.requests.iter().map(|it| it.ask.length()).sum(),
                Self::Exact(request) => request.ask.value_bytes(),
                _ => 0,
            }
    }
}

impl Versioned for Envelope {
    fn since(&self) -> u8 {
        self.request.since()
    }
}

impl Versioned for EnvelopeRef<'_> {
    fn since(&self) -> u8 {
        self.request.since()
    }

    fn length(&self) -> usize {
        USUAL_BYTES + self.request.length()
    }
}

impl Versioned for Reply {
    fn since(&self) -> u8 {
        match self {
            Err(Refusal::Unproven | Refusal::MembersUnproven(_)) => NEWEST,
            Ok(Answer::State(state)) => state.since(),
            Ok(Answer::Vote(vote)) if let Vote::Promised(Some((_, state))) = &**vote => {
                state.since()
            }
            _ => PREVIOUS,
        }
    }

    fn length(&self) -> usize {
        USUAL_BYTES
            + match self {
                Ok(Answer::Record(Some(record), _)) => record.len(),
                Ok(Answer::Bundle(replies)) => {
                    replies.iter().flatten().map(KeyAnswer::length).sum()
                }
                _ => 0,
            }
    }
}

impl Versioned for Gossip {
    fn since(&self) -> u8 {
        PREVIOUS
    }
}

/// Encodes a message in the given protocol version.
///
/// # Errors
/// [`Unsayable`] if the message needs a later version.
pub fn encode<T: Serialize + Versioned>(message: &T, version: u8) -> Result<Bytes, Unsayable> {
    encode_with(message, version, Aside::default())
}

/// Encodes a message and its metadata in the given protocol version.
///
/// # Errors
/// As [`encode`].
pub fn encode_with<T: Serialize + Versioned>(
    message: &T,
    version: u8,
    aside: Aside,
) -> Result<Bytes, Unsayable> {
    if message.since() > version {
        return Err(Unsayable(version));
    }
    let mut buffer = Vec::with_capacity(message.length() + USUAL_BYTES);
    buffer.push(version);
    // Unlike `to_extend`, this copies each slice in one piece.
    let encoded = postcard::serialize_with_flavor(message, buffer);
    let mut bytes: Vec<u8> = encoded.expect("plain data always encodes");
    aside.write(&mut bytes);
    Ok(Bytes::from(bytes))
}

/// Reads a message in any version that this node speaks; never panics, whatever the bytes.
///
/// # Errors
/// [`Refusal::Version`] for an unsupported version, [`Refusal::Malformed`] for any other invalid input.
pub fn decode<T: DeserializeOwned + Versioned>(
    bytes: &[u8],
    spoken: MessageVersions,
) -> Result<T, Refusal> {
    decode_with(bytes, spoken).map(|(message, _)| message)
}

/// Decodes a message and its metadata.
///
/// # Errors
/// As [`decode`].
pub fn decode_with<T: DeserializeOwned + Versioned>(
    bytes: &[u8],
    spoken: MessageVersions,
) -> Result<(T, Aside), Refusal> {
    let (&version, body) = bytes.split_first().ok_or(Refusal::Malformed)?;
    if !spoken.include(version) {
        return Err(Refusal::Version(spoken.newest()));
    }
    let (message, rest) = postcard::take_from_bytes::<T>(body).map_err(|_| Refusal::Malformed)?;
    let aside =
        Aside::read(rest).filter(|_| message.since() <= version).ok_or(Refusal::Malformed)?;
    Ok((message, aside))
}

// These functions compile the codecs of calls in this crate. It is one unit of code, so all their parts can be inlined.

/// [`encode_with`] for a request.
#[inline(never)]
pub fn encode_request(
    envelope: &EnvelopeRef<'_>,
    version: u8,
    aside: Aside,
) -> Result<Bytes, Unsayable> {
    encode_with(envelope, version, aside)
}

/// [`decode_with`] for a request.
#[inline(never)]
pub fn decode_request(bytes: &[u8], spoken: MessageVersions) -> Result<(Envelope, Aside), Refusal> {
    decode_with(bytes, spoken)
}

/// [`encode_with`] for a reply.
#[inline(never)]
pub fn encode_reply(reply: &Reply, version: u8, aside: Aside) -> Result<Bytes, Unsayable> {
    encode_with(reply, version, aside)
}

/// [`decode_with`] for a reply.
#[inline(never)]
pub fn decode_reply(bytes: &[u8], spoken: MessageVersions) -> Result<(Reply, Aside), Refusal> {
    decode_with(bytes, spoken)
}
