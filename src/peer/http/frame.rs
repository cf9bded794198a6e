//! The frames that both sides send on a connection after the upgrade.
//!
//! ```text
//! length u32 | kind u8 | correlation u64 | checksum u32 | payload of `length` bytes
//! ```
//! All numbers are big-endian. The checksum is the low half of xxh3 over the header's other fields,
//! XORed with the low half of xxh3 over the payload. With two separate hashes, the payload can be
//! hashed before the frame is queued, when the header's correlation number is not yet known.

use bytes::{Buf, Bytes, BytesMut};

use starling_protocol::checksum::checksum_of;

/// The size of a frame's header.
pub const HEAD_BYTES: usize = 17;
/// The checksum covers the whole header except the checksum field.
const CHECKED_HEAD_BYTES: usize = 13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    /// Expects a response with the same correlation number.
    Request,
    Answer,
    /// Expects no response. The correlation number is unused.
    OneWay,
    /// Answered by the transport itself, so that a slow handler does not look like a dead process.
    Ping,
    Pong,
}

impl FrameKind {
    const fn byte(self) -> u8 {
        match self {
            Self::Request => 1,
            Self::Answer => 2,
            Self::OneWay => 3,
            Self::Ping => 4,
            Self::Pong => 5,
        }
    }

    const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            1 => Some(Self::Request),
            2 => Some(Self::Answer),
            3 => Some(Self::OneWay),
            4 => Some(Self::Ping),
            5 => Some(Self::Pong),
            _ => None,
        }
    }
}

/// An invalid frame. The connection must be closed, because the start of the next frame is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("a frame of {0} bytes is larger than allowed")]
    TooLarge(u32),
    #[error("unknown frame kind {0}")]
    UnknownKind(u8),
    #[error("a frame's checksum is wrong")]
    Checksum,
    #[error("unexpected frame kind for this side of the connection")]
    WrongDirection,
}

/// One message, with the hash of its payload for the checksum.
#[derive(Clone, Debug)]
pub struct Frame {
    pub kind: FrameKind,
    pub correlation: u64,
    pub payload: Bytes,
    payload_hash: u64,
}

impl Frame {
    /// A frame to send. Hashes the payload, so call it outside of any lock.
    pub fn new(kind: FrameKind, correlation: u64, payload: Bytes) -> Self {
        let payload_hash = checksum_of(&payload);
        Self { kind, correlation, payload, payload_hash }
    }

    /// Bytes on the wire.
    pub fn wire_bytes(&self) -> usize {
        HEAD_BYTES + self.payload.len()
    }

    pub fn put_head(&self, buffer: &mut BytesMut) {
        let length = u32::try_from(self.payload.len()).expect("queues refuse larger payloads");
        let mut head = [0; HEAD_BYTES];
        let (checked, sum) = head.split_at_mut(CHECKED_HEAD_BYTES);
        checked[..4].copy_from_slice(&length.to_be_bytes());
        checked[4] = self.kind.byte();
        checked[5..].copy_from_slice(&self.correlation.to_be_bytes());
        sum.copy_from_slice(&checksum(checksum_of(checked), self.payload_hash).to_be_bytes());
        buffer.extend_from_slice(&head);
    }
}

fn checksum(head_hash: u64, payload_hash: u64) -> u32 {
    let [.., a, b, c, d] = (head_hash ^ payload_hash).to_be_bytes();
    u32::from_be_bytes([a, b, c, d])
}

/// The result of parsing the start of a buffer.
#[derive(Debug)]
pub enum Parsed {
    Frame(Frame),
    /// An incomplete frame, with its size on the wire as far as known.
    Partial(usize),
}

/// Takes the first frame off a buffer, without copying the payload.
///
/// # Errors
/// [`FrameError`]. The header is checked first, so that no memory is allocated for an invalid length.
pub fn parse(buffer: &mut BytesMut, max_payload: usize) -> Result<Parsed, FrameError> {
    if buffer.len() < HEAD_BYTES {
        return Ok(Parsed::Partial(HEAD_BYTES));
    }
    let mut head = &buffer[..HEAD_BYTES];
    let length = head.get_u32();
    let kind = head.get_u8();
    let correlation = head.get_u64();
    let expected = head.get_u32();
    let kind = FrameKind::from_byte(kind).ok_or(FrameError::UnknownKind(kind))?;
    let size = usize::try_from(length).ok().filter(|size| *size <= max_payload);
    let size = HEAD_BYTES + size.ok_or(FrameError::TooLarge(length))?;
    if buffer.len() < size {
        return Ok(Parsed::Partial(size));
    }
    let mut whole = buffer.split_to(size);
    let head_hash = checksum_of(&whole[..CHECKED_HEAD_BYTES]);
    whole.advance(HEAD_BYTES);
    let frame = Frame::new(kind, correlation, whole.freeze());
    if checksum(head_hash, frame.payload_hash) != expected {
        return Err(FrameError::Checksum);
    }
    Ok(Parsed::Frame(frame))
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

    use super::{Frame, FrameError, FrameKind, HEAD_BYTES, Parsed, parse};

    const KINDS: [FrameKind; 5] = [
        FrameKind::Request,
        FrameKind::Answer,
        FrameKind::OneWay,
        FrameKind::Ping,
        FrameKind::Pong,
    ];

    fn encoded(frame: &Frame) -> BytesMut {
        let mut buffer = BytesMut::new();
        frame.put_head(&mut buffer);
        buffer.extend_from_slice(&frame.payload);
        buffer
    }

    proptest! {
        #[test]
        fn a_frame_survives_the_wire(kind in 0..KINDS.len(), number: u64, payload: Vec<u8>) {
            let sent = Frame::new(KINDS[kind], number, payload.into());
            let mut buffer = encoded(&sent);
            buffer.extend_from_slice(b"next");
            let Parsed::Frame(got) = parse(&mut buffer, 1 << 20).expect("valid") else {
                panic!("partial");
            };
            prop_assert_eq!((got.kind, got.correlation), (sent.kind, sent.correlation));
            prop_assert_eq!(got.payload, sent.payload);
            prop_assert_eq!(&buffer[..], b"next");
        }

        #[test]
        fn a_truncated_frame_parses_as_partial(payload: Vec<u8>, cut in any::<usize>()) {
            let mut buffer = encoded(&Frame::new(FrameKind::Answer, 7, payload.into()));
            buffer.truncate(cut % buffer.len());
            let before = buffer.clone();
            prop_assert!(matches!(parse(&mut buffer, 1 << 20), Ok(Parsed::Partial(_))));
            prop_assert_eq!(buffer, before);
        }

        #[test]
        fn a_frame_with_a_flipped_bit_is_never_accepted(payload: Vec<u8>, bit in any::<usize>()) {
            let mut buffer = encoded(&Frame::new(FrameKind::Request, 7, payload.into()));
            let bit = bit % (buffer.len() * 8);
            buffer[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(!matches!(parse(&mut buffer, 1 << 20), Ok(Parsed::Frame(_))));
        }

        #[test]
        fn any_bytes_parse_without_panic(bytes: Vec<u8>) {
            let _ = parse(&mut BytesMut::from(&bytes[..]), 1 << 20);
        }
    }

    #[test]
    fn an_oversized_frame_is_rejected_from_its_header() {
        let frame = Frame::new(FrameKind::Request, 1, Bytes::from(vec![0; 101]));
        let mut head = encoded(&frame).split_to(HEAD_BYTES);
        assert_eq!(parse(&mut head, 100).map(|_| ()), Err(FrameError::TooLarge(101)));
    }
}
