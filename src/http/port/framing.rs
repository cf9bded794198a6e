//! Finds the boundaries of requests and responses on a connection. Hyper does not expose request boundaries, so they
//! are derived from the bytes read and from the body length that hyper reports.

/// The framing state of a connection's latest request.
#[derive(Clone, Copy, Debug)]
pub struct Framing {
    /// Bytes received after the request's headers. Permanently `None` once the boundary is lost: after fragmented
    /// headers, a chunked body, or a pipelined request.
    behind_head: Option<u64>,
    /// The length of its body; `None` until its header block was read.
    body: Option<u64>,
}

impl Default for Framing {
    fn default() -> Self {
        Self::new()
    }
}

impl Framing {
    /// The state of a new connection.
    pub const fn new() -> Self {
        Self { behind_head: Some(0), body: Some(0) }
    }

    /// Whether the next bytes begin a request.
    pub fn awaits_request(&self) -> bool {
        self.behind_head.is_some() && self.behind_head == self.body
    }

    /// Counts received bytes.
    pub fn came(&mut self, bytes: &[u8]) {
        let len = bytes.len() as u64;
        if self.awaits_request() {
            self.behind_head = head_end(bytes).map(|end| len - end as u64);
            self.body = None;
        } else {
            // These bytes continue the current request. If hyper has not yet reported the body's length, they could
            // still be headers, so stop tracking the boundary.
            self.behind_head =
                self.behind_head.filter(|_| self.body.is_some()).map(|had| had + len);
            self.give_up_beyond_body();
        }
    }

    /// Records that hyper has read the headers. `bytes` is the length of the body, if the headers state it.
    pub fn has_body(&mut self, bytes: Option<u64>) {
        self.body = bytes;
        self.give_up_beyond_body();
    }

    fn give_up_beyond_body(&mut self) {
        self.behind_head =
            self.behind_head.filter(|had| self.body.is_some_and(|body| *had <= body));
    }
}

/// Watches a request's first line for a fragment. hyper silently drops what follows a `#` in the
/// target: `a#1` and `a#2` would be one key.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestLine {
    has_begun: bool,
    is_whole: bool,
    has_fragment: bool,
}

impl RequestLine {
    /// Looks at more bytes of the request.
    pub fn came(&mut self, bytes: &[u8]) {
        if self.is_whole {
            return;
        }
        // hyper's parser skips empty lines before the first.
        let bytes = if self.has_begun { bytes } else { bytes.trim_ascii_start() };
        self.has_begun |= !bytes.is_empty();
        let end = memchr::memchr(b'\n', bytes);
        self.has_fragment |= memchr::memchr(b'#', &bytes[..end.unwrap_or(bytes.len())]).is_some();
        self.is_whole = end.is_some();
    }

    /// Whether there is a fragment in its target.
    pub fn has_fragment(self) -> bool {
        self.has_fragment
    }
}

/// How the end of a response's body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// By its length.
    Bytes(u64),
    /// It is sent in chunks, the last of which is empty (RFC 9112, section 7.1).
    Chunks,
    /// The connection ends with it.
    Connection,
}

/// Tracks an outgoing message, to find its end in hyper's output.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Outgoing {
    /// The bytes left until the message ends or, in a chunked body, until the next chunk-size line.
    left: u64,
    /// The next chunk's size, from the hex digits parsed so far. `None` if no chunk follows.
    chunk: Option<u64>,
}

impl Outgoing {
    /// The state between two messages.
    pub(crate) const NONE: Self = Self { left: 0, chunk: None };

    pub(crate) fn new(head_bytes: u64, body: Extent) -> Self {
        match body {
            Extent::Bytes(bytes) => Self { left: head_bytes + bytes, chunk: None },
            Extent::Chunks => Self { left: head_bytes, chunk: Some(0) },
            Extent::Connection => Self { left: u64::MAX, chunk: None },
        }
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.left == 0 && self.chunk.is_none()
    }

    /// Follows the message through the next bytes. Returns how many of them belong to it.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        loop {
            let passed = usize::try_from(self.left).unwrap_or(usize::MAX).min(rest.len());
            self.left -= passed as u64;
            rest = &rest[passed..];
            let (Some(size), Some((byte, behind))) = (self.chunk, rest.split_first()) else {
                return bytes.len() - rest.len();
            };
            rest = behind;
            if let Some(digit) = char::from(*byte).to_digit(16) {
                self.chunk = Some(size << 4 | u64::from(digit));
            } else if *byte == b'\n' {
                // Every chunk ends in CRLF, including the last, empty one, because there are no trailers.
                self.left = size + 2;
                self.chunk = (size > 0).then_some(0);
            }
        }
    }
}

/// The offset just past the empty line that ends a request's headers. Like hyper, it accepts lines without a carriage
/// return. `None` if the headers are incomplete, or if empty lines precede the request.
fn head_end(bytes: &[u8]) -> Option<usize> {
    if matches!(bytes.first(), Some(b'\r' | b'\n')) {
        return None;
    }
    memchr::memchr_iter(b'\n', bytes).find_map(|end| match bytes[end + 1..] {
        [b'\n', ..] => Some(end + 2),
        [b'\r', b'\n', ..] => Some(end + 3),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_end_after_the_first_empty_line() {
        assert_eq!(head_end(b"GET / HTTP/1.1\r\nA: b\r\n\r\nbody\r\n\r\n"), Some(24));
        assert_eq!(head_end(b"GET / HTTP/1.1\nA: b\n\nbody"), Some(21));
        assert_eq!(head_end(b"GET / HTTP/1.1\r\nA: b\r\n"), None);
        assert_eq!(head_end(b"\r\n\r\nGET / HTTP/1.1\r\n\r\n"), None, "skipped by the parser");
    }

    #[test]
    fn a_fragment_is_detected_only_in_the_request_line() {
        for (parts, expected) in [
            (&["GET /a#b HTTP/1.1\r\nA: b\r\n"][..], true),
            (&["GET /a HTTP/1.1\r\nA: #\r\n\r\n#"], false),
            (&["\r\n", "GET /a", "#b HTTP/1.1\r\n"], true),
            (&["GET /a HTTP/1.1\n", "A: #\n"], false),
            (&["GET /a HTTP/1.1", "\r\nA: #\r\n"], false),
        ] {
            let mut line = RequestLine::default();
            parts.iter().for_each(|part| line.came(part.as_bytes()));
            assert_eq!(line.has_fragment(), expected, "{parts:?}");
        }
    }

    #[test]
    fn the_end_of_a_response_is_found_for_any_split() {
        const HEAD: &str = "HTTP/1.1 200 OK\r\n\r\n";
        let chunks = format!("{HEAD}1\r\n0\r\n1a\r\n0\r\n\r\n456789abcdef012345678\r\n0\r\n\r\n");
        for (whole, body) in [
            (HEAD.to_owned(), Extent::Bytes(0)),
            (format!("{HEAD}abc"), Extent::Bytes(3)),
            (format!("{HEAD}0\r\n\r\n"), Extent::Chunks),
            (chunks, Extent::Chunks),
        ] {
            for step in 1..=whole.len() + 4 {
                let bytes = format!("{whole}HTTP");
                let mut message = Outgoing::new(HEAD.len() as u64, body);
                let parts = bytes.as_bytes().chunks(step);
                let passed: usize = parts.map(|part| message.pass(part)).sum();
                assert!(message.has_ended());
                assert_eq!(passed, whole.len(), "{whole:?} by {step}");
            }
        }
        let mut endless = Outgoing::new(HEAD.len() as u64, Extent::Connection);
        assert_eq!(endless.pass(HEAD.as_bytes()), HEAD.len());
        assert!(!endless.has_ended());
    }

    /// Builds a `Framing` that receives `first`, is told the body length `body`, and then receives `more`.
    fn after(first: &[u8], body: Option<u64>, more: &[u8]) -> Framing {
        let mut framing = Framing::new();
        framing.came(first);
        assert!(!framing.awaits_request(), "its body is not known yet");
        framing.has_body(body);
        if !more.is_empty() {
            framing.came(more);
        }
        framing
    }

    #[test]
    fn bytes_after_a_complete_request_begin_the_next() {
        assert!(after(b"GET / HTTP/1.1\r\n\r\n", Some(0), b"").awaits_request());
        assert!(after(b"PUT / HTTP/1.1\r\n\r\nabc", Some(3), b"").awaits_request());
        assert!(after(b"PUT / HTTP/1.1\r\n\r\n", Some(3), b"abc").awaits_request());
        assert!(!after(b"PUT / HTTP/1.1\r\n\r\n", Some(3), b"ab").awaits_request());
    }

    #[test]
    fn a_lost_request_boundary_is_never_regained() {
        let next = b"PUT / HTTP/1.1\r\n\r\nabc";
        // Two pipelined requests arrive while the first request is being answered.
        let mut overlapping = after(b"GET / HTTP/1.1\r\n\r\n", Some(0), next);
        overlapping.came(next);
        overlapping.has_body(Some(3));
        for mut framing in [
            after(b"GET / HTTP/1.1\r\n\r\nPUT", Some(0), b""),
            overlapping,
            after(b"GET / HT", Some(0), b""),
            after(b"PUT / HTTP/1.1\r\n\r\n0\r\n\r\n", None, b""),
        ] {
            assert!(!framing.awaits_request());
            framing.came(next);
            framing.has_body(Some(3));
            assert!(!framing.awaits_request(), "{framing:?}");
        }
    }
}
