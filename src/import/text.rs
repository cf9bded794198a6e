//! Text files in any encoding, read as UTF-8.

use std::io::{BufRead, BufReader};

use anyhow::bail;
use encoding_rs::{Encoding, UTF_8};
use encoding_rs_rw::{DecodingReader, MalformedError};

use super::source::{Input, Source, unreadable};

/// How much is decoded at once.
const DECODED_BYTES: usize = 64 << 10;

/// A valid text that can be read as often as needed.
#[derive(Clone, Debug)]
pub(super) struct Text {
    source: Source,
    /// A byte order mark overrides it.
    encoding: &'static Encoding,
    pub(super) has_backslash: bool,
}

impl Text {
    /// # Errors
    /// Names the first line with invalid bytes.
    pub(super) fn of(source: Source, named: Option<&'static Encoding>) -> anyhow::Result<Self> {
        let mut text = Self { source, encoding: named.unwrap_or(UTF_8), has_backslash: false };
        let mut input = text.read()?;
        let mut lines = Lines::default();
        loop {
            let bytes = match input.fill_buf() {
                Ok([]) => return Ok(text),
                Ok(bytes) => bytes,
                Err(error) if MalformedError::wrapped_in(&error).is_some() => bail!(
                    "line {}: some bytes are not valid text. Name the file's encoding with --encoding, such as \
                     windows-1252 for Excel's CSV in Western languages, or save the file as UTF-8",
                    lines.next()
                ),
                Err(error) => return Err(unreadable(error)),
            };
            lines.pass(bytes);
            text.has_backslash |= bytes.contains(&b'\\');
            let count = bytes.len();
            input.consume(count);
        }
    }

    /// Reads the text from its start, as UTF-8 without a byte order mark.
    pub(super) fn read(&self) -> anyhow::Result<Input> {
        let decoded = DecodingReader::new(self.source.read()?, self.encoding.new_decoder());
        Ok(Box::new(BufReader::with_capacity(DECODED_BYTES, decoded)))
    }
}

/// Counts the lines of a text that comes in parts. Lines end with a line feed, a carriage return, or both.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lines {
    ended: u64,
    is_after_return: bool,
}

impl Lines {
    pub(super) fn pass(&mut self, bytes: &[u8]) {
        for at in memchr::memchr2_iter(b'\n', b'\r', bytes) {
            let is_after_return =
                if at == 0 { self.is_after_return } else { bytes[at - 1] == b'\r' };
            self.ended += u64::from(bytes[at] == b'\r' || !is_after_return);
        }
        if let Some(last) = bytes.last() {
            self.is_after_return = *last == b'\r';
        }
    }

    /// The number of the line that comes next, from 1.
    pub(super) fn next(self) -> u64 {
        self.ended + 1
    }
}

#[cfg(test)]
mod tests {
    use std::io::{self, Read as _};

    use super::*;

    fn read(bytes: &[u8], named: Option<&str>) -> Result<String, String> {
        let named = named.map(|name| Encoding::for_label(name.as_bytes()).expect(name));
        let source = Source::copy_of(bytes).expect("copied");
        let text = Text::of(source, named).map_err(|error| error.to_string())?;
        let mut read = String::new();
        let whole = text.read().expect("opened").read_to_string(&mut read);
        whole.map(|_| read).map_err(|error| error.to_string())
    }

    fn utf_16(text: &str, to: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to).collect()
    }

    #[test]
    fn a_text_is_the_same_in_every_encoding() {
        let text = "\u{eb};name\r\n1;Zo\u{eb}\r\n".repeat(10_000);
        let marked = format!("\u{feff}{text}");
        for (bytes, named) in [
            (text.clone().into_bytes(), None),
            (marked.clone().into_bytes(), None),
            (marked.clone().into_bytes(), Some("windows-1252")),
            (utf_16(&marked, u16::to_le_bytes), None),
            (utf_16(&marked, u16::to_be_bytes), None),
            (utf_16(&text, u16::to_le_bytes), Some("utf-16le")),
            (text.chars().map(|c| c as u8).collect(), Some("latin1")),
            (text.replace('\u{eb}', "\u{91}").chars().map(|c| c as u8).collect(), Some("mac")),
        ] {
            assert!(read(&bytes, named).as_ref() == Ok(&text), "{named:?}, {:?}", &bytes[..20]);
        }
    }

    /// The parsers do this if the last line has no line break.
    #[test]
    fn the_end_of_a_decoded_text_can_be_read_again() {
        let source = Source::copy_of(&b"id\nZo\xeb"[..]).expect("copied");
        let text = Text::of(source, Some(encoding_rs::WINDOWS_1252)).expect("a text");
        let mut input = text.read().expect("opened");
        for expected in ["id\nZo\u{eb}", "", ""] {
            assert_eq!(io::read_to_string(&mut input).expect("read"), expected);
        }
    }

    #[test]
    fn invalid_bytes_are_rejected_with_their_line() {
        // Half of a surrogate pair.
        let half = "\u{feff}id\r\n".encode_utf16().chain([0xd800, 0x0a]);
        let half: Vec<u8> = half.flat_map(u16::to_le_bytes).collect();
        for (bytes, named) in [
            (&b"\xef\xbb\xbfid,a\n1,\xff\n2,b\n"[..], None),
            (b"id,a\r1,Gy\xf5r\r2,b\r", None),
            (b"id\nZo\xc3", None),
            (b"id\n\x81\n", Some("shift_jis")),
            (&half, None),
        ] {
            let why = read(bytes, named).expect_err("invalid");
            assert!(why.starts_with("line 2: ") && why.contains("--encoding"), "{why}");
        }
    }

    #[test]
    fn all_line_endings_are_counted_across_chunks() {
        let text = b"a\r\nb\rc\n\n\r\r\nd";
        for at in 0..text.len() {
            let mut lines = Lines::default();
            lines.pass(&text[..at]);
            lines.pass(&text[at..]);
            assert_eq!(lines.next(), 7, "cut at {at}");
        }
    }
}
