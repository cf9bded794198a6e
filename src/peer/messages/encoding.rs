//! How messages are written and read in each version of the peer protocol.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Answer, Envelope, EnvelopeRef, Gossip, KeyAnswer, Mark, Packed, PurgeOrder, Refusal, Reply,
    Request,
};
use starling_protocol::cluster::ClusterState;
use starling_protocol::cluster::register::{Ask, Vote};
use starling_types::{DataIncarnation, FIRST_MESSAGE_VERSION, MessageVersions, TraceParent};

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
const STRAIN_SINCE: u8 = 14;

/// The tag of `Aside::own_clock_ms`.
const OWN_CLOCK: u32 = 6;
const OWN_CLOCK_SINCE: u8 = 16;

/// The first protocol version that carries `Aside::mark` and `Aside::sender`.
const MARKS_SINCE: u8 = 13;

/// Optional metadata sent with a message. The first protocol version can't carry any of it.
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
    fn write(self, version: u8, bytes: &mut Vec<u8>) {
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
        if let Some(mark) = self.mark.filter(|_| version >= MARKS_SINCE) {
            add(MARK, &mark.to_bytes());
        }
        if let Some(sender) = self.sender.filter(|_| version >= MARKS_SINCE) {
            add(SENDER, postcard::to_slice(&sender, buffer).expect("a number fits"));
        }
        if let Some(strain) = self.strain.filter(|_| version >= STRAIN_SINCE) {
            add(STRAIN, &[strain]);
        }
        if let Some(clock_ms) = self.own_clock_ms.filter(|_| version >= OWN_CLOCK_SINCE) {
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
        self.features.level().message_version()
    }
}

impl Versioned for Request {
    fn since(&self) -> u8 {
        match self {
            Self::Upgrade(_)
            | Self::Mint(_)
            | Self::Batch(_)
            | Self::List(_)
            | Self::Holdings { .. }
            | Self::Turn { .. }
            | Self::Status => 12,
            Self::Greet(_) | Self::PurgeNumbers | Self::Survey(_) => 13,
            Self::Exact(request) => request.ask.since(),
            Self::Witness(_)
            | Self::Dropped
            | Self::MintExtended(_)
            | Self::Index(_)
            | Self::Sizes(..)
            | Self::PullNotes
            | Self::Purge { order: PurgeOrder::Holds(_), .. } => 14,
            Self::Bundle(bundle) if bundle.uses_reserve() => 17,
            Self::AllNotes
            | Self::Bundle(_)
            | Self::AcceptDelta(_)
            | Self::KeepDelta(_)
            | Self::LearnDelta(_)
            | Self::StateAfter(_)
            | Self::Announce(_)
            | Self::Candidates
            | Self::FoundWithAll(_)
            | Self::UsedNames(_)
            | Self::Parts(..)
            | Self::KeysOfParts(..)
            | Self::DigestsOfOtherLeaves { .. }
            | Self::PageOfOtherRecords { .. } => 15,
            Self::Health(super::HealthAsk::Room(_)) => 17,
            Self::Health(_)
            | Self::CensusWithExpired(_)
            | Self::Purge {
                order: PurgeOrder::ConfirmExpired { .. } | PurgeOrder::FreeExpired(_),
                ..
            } => 16,
            Self::Changes(_) => 13,
            Self::Learn(state) | Self::Keep(state) => state.since(),
            Self::Census(_) => 13,
            Self::Recover(recovery) => recovery.state.since(),
            Self::Vote(ask) => match &**ask {
                Ask::Accept(_, state) => state.since(),
                Ask::Prepare(_) => FIRST_MESSAGE_VERSION,
            },
            _ => FIRST_MESSAGE_VERSION,
        }
    }

    fn length(&self) -> usize {
        USUAL_BYTES
            + match self {
                Self::Merge { record, .. } | Self::Hint { record, .. } => record.record.len(),
                Self::Batch(requests) => requests.iter().map(Packed::length).sum(),
                Self::Bundle(bundle) => bundle.requests.iter().map(|it| it.ask.length()).sum(),
                Self::Exact(request) => request.ask.value_bytes(),
                other => other
                    .forwarded()
                    .and_then(|write| write.mutation.content.value())
                    .map_or(0, |value| value.body.len()),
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
            Ok(
                Answer::Upgrade(_)
                | Answer::Minted(_)
                | Answer::Batch(_)
                | Answer::Listed(_)
                | Answer::Holdings(_)
                | Answer::Turn(_)
                | Answer::Status(_),
            )
            | Err(Refusal::LateByClock(_) | Refusal::Closed | Refusal::Stranger) => 12,
            Ok(Answer::Greeted(_) | Answer::PurgeNumbers(_) | Answer::Newcomer(_))
            | Err(Refusal::OtherStart) => 13,
            Ok(Answer::Changes(_)) => 13,
            Ok(Answer::Exact(answer)) => answer.since(),
            Ok(
                Answer::Witness(_)
                | Answer::Dropped(_)
                | Answer::MintedExtended(..)
                | Answer::Index(_)
                | Answer::Sizes(_)
                | Answer::PullNotes(_),
            ) => 14,
            Ok(
                Answer::AllNotes(_)
                | Answer::Bundle(_)
                | Answer::Delta(_)
                | Answer::Candidates(_)
                | Answer::Offers(..)
                | Answer::UsedNames(..)
                | Answer::PurgesAndDetails(..),
            ) => 15,
            Ok(Answer::Health(_) | Answer::CensusWithExpired(_)) | Err(Refusal::Sick(_)) => 16,
            Err(Refusal::Unproven | Refusal::MembersUnproven(_)) => 17,
            Ok(Answer::State(state)) => state.since(),
            Ok(Answer::Census(_)) => 13,
            Ok(Answer::Vote(vote)) => match &**vote {
                Vote::Promised(Some((_, state))) => state.since(),
                _ => FIRST_MESSAGE_VERSION,
            },
            _ => FIRST_MESSAGE_VERSION,
        }
    }

    fn length(&self) -> usize {
        USUAL_BYTES
            + match self {
                Ok(Answer::Record(Some(record), _)) => record.len(),
                Ok(Answer::Batch(replies)) => replies.iter().map(Packed::length).sum(),
                Ok(Answer::Bundle(replies)) => {
                    replies.iter().flatten().map(KeyAnswer::length).sum()
                }
                _ => 0,
            }
    }
}

impl Versioned for Gossip {
    fn since(&self) -> u8 {
        FIRST_MESSAGE_VERSION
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
    let mut bytes = append(message, buffer);
    if version > FIRST_MESSAGE_VERSION {
        aside.write(version, &mut bytes);
    }
    Ok(Bytes::from(bytes))
}

/// Appends an encoded value to a buffer.
pub(super) fn append<T: Serialize>(value: &T, buffer: Vec<u8>) -> Vec<u8> {
    // Unlike `to_extend`, this copies each slice in one piece.
    postcard::serialize_with_flavor(value, buffer).expect("plain data always encodes")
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
    let aside = match version {
        FIRST_MESSAGE_VERSION => rest.is_empty().then(Aside::default),
        _ => Aside::read(rest),
    };
    let aside = aside.filter(|_| message.since() <= version).ok_or(Refusal::Malformed)?;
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

/// Nests requests in one [`Request::Batch`].
#[inline(never)]
pub fn pack_requests(requests: &[Request]) -> Request {
    Request::Batch(requests.iter().map(Packed::of).collect())
}

/// [`Packed::open`] for a reply.
#[inline(never)]
pub fn unpack_reply(reply: &Packed<Reply>) -> Result<Reply, Refusal> {
    reply.open()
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
