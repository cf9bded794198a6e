//! Text files in any encoding, read as UTF-8.

mod encodings;

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use anyhow::Context as _;
use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

use self::encodings::Survey;
use super::source::{Input, Source, peek};

/// How much is decoded at once.
const DECODED_BYTES: usize = 64 << 10;

/// A text file that can be read as often as needed.
#[derive(Clone, Debug)]
pub(super) struct Text {
    source: Source,
    encoding: &'static Encoding,
    /// The length of the byte-order mark.
    mark_bytes: u64,
    /// A remark for the operator, if the encoding is a guess.
    pub remark: Option<String>,
}

impl Text {
    /// Detects a file's encoding. A byte-order mark overrides the encoding that the user names.
    ///
    /// # Errors
    /// Names the first line that is not UTF-8, and the encodings that the file may have.
    pub(super) fn of(source: Source, named: Option<&'static Encoding>) -> anyhow::Result<Self> {
        let (first, _) = peek(source.read()?, 4)?;
        let marked = Encoding::for_bom(&first);
        let mark_bytes = marked.map_or(0, |(_, bytes)| bytes as u64);
        let known = marked.map(|(encoding, _)| encoding).or(named);
        let mut remark = None;
        let encoding = match known.or_else(|| unmarked_utf_16(&first)) {
            Some(encoding) if encoding != UTF_8 => encoding,
            known => {
                let survey = Survey::of(source.read()?)?;
                remark = survey.remark();
                if known.is_some() { survey.expect_utf_8()? } else { survey.encoding()? }
            }
        };
        Ok(Self { source, encoding, mark_bytes, remark })
    }

    /// Reads the text from its start, as UTF-8 without a byte-order mark.
    pub(super) fn read(&self) -> anyhow::Result<Input> {
        let mut input = self.source.read()?;
        let mut mark = (&mut input).take(self.mark_bytes);
        io::copy(&mut mark, &mut io::sink()).context("can't read the file")?;
        if self.encoding == UTF_8 {
            return Ok(input);
        }
        let decoder = Some(self.encoding.new_decoder_without_bom_handling());
        let decoded =
            Decoded { input, decoder, text: Vec::new(), given: 0, lines: Lines::default() };
        Ok(Box::new(BufReader::with_capacity(DECODED_BYTES, decoded)))
    }
}

/// Detects UTF-16 without a byte-order mark. The first two characters are nearly always ASCII, so one byte of each is
/// zero.
pub(super) fn unmarked_utf_16(bytes: &[u8]) -> Option<&'static Encoding> {
    match bytes {
        [first, 0, second, 0, ..] if *first != 0 && *second != 0 => Some(UTF_16LE),
        [0, first, 0, second, ..] if *first != 0 && *second != 0 => Some(UTF_16BE),
        _ => None,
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

/// Decodes a text while it is read.
struct Decoded {
    input: Input,
    /// `None` after the end of the file, because a finished decoder panics if it is used again.
    decoder: Option<Decoder>,
    text: Vec<u8>,
    /// How much of `text` was read.
    given: usize,
    lines: Lines,
}

impl Decoded {
    /// Decodes the next chunk into `self.text`. At the end of the file, `self.text` is left empty.
    fn decode(&mut self) -> io::Result<()> {
        self.given = 0;
        self.text.clear();
        while self.text.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            self.text.resize(DECODED_BYTES, 0);
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, is_last);
            self.input.consume(read);
            self.text.truncate(written);
            self.lines.pass(&self.text);
            if let DecoderResult::Malformed(..) = result {
                let (line, name) = (self.lines.next(), decoder.encoding().name());
                let why = format!("line {line}: some bytes are not valid {name}");
                return Err(io::Error::new(ErrorKind::InvalidData, why));
            }
            if is_last {
                self.decoder = None;
            }
        }
        Ok(())
    }
}

impl Read for Decoded {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.given == self.text.len() {
            self.decode()?;
        }
        let bytes = (&self.text[self.given..]).read(buffer)?;
        self.given += bytes;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bytes: &[u8], named: Option<&str>) -> Result<String, String> {
        let named = named.map(|name| Encoding::for_label(name.as_bytes()).expect(name));
        let source = Source::copy_of(Box::new(io::Cursor::new(bytes.to_vec()))).expect("copied");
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
        let text = "id;name\r\n1;Zo\u{eb}\r\n".repeat(10_000);
        let marked = format!("\u{feff}{text}");
        for (bytes, named) in [
            (text.clone().into_bytes(), None),
            (marked.clone().into_bytes(), None),
            (marked.clone().into_bytes(), Some("windows-1252")),
            (utf_16(&marked, u16::to_le_bytes), None),
            (utf_16(&marked, u16::to_be_bytes), None),
            (utf_16(&text, u16::to_le_bytes), None),
            (text.chars().map(|c| c as u8).collect(), None),
            (text.chars().map(|c| c as u8).collect(), Some("latin1")),
            (text.replace('\u{eb}', "\u{91}").chars().map(|c| c as u8).collect(), Some("mac")),
        ] {
            assert!(read(&bytes, named).as_ref() == Ok(&text), "{named:?}, {:?}", &bytes[..20]);
        }
    }

    /// The parsers do this if the last line has no line break.
    #[test]
    fn the_end_of_a_decoded_text_can_be_read_again() {
        let source = Source::copy_of(Box::new(io::Cursor::new(b"id\nZo\xeb"))).expect("copied");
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
        for (bytes, named, name) in [
            (&b"\xef\xbb\xbfid,a\n1,\xff\n2,b\n"[..], None, "UTF-8"),
            (b"id,a\r1,\xff\r2,b\r", Some("utf-8"), "UTF-8"),
            (b"id\n\x81\n", Some("shift_jis"), "Shift_JIS"),
            (&half, None, "UTF-16LE"),
        ] {
            let why = format!("line 2: some bytes are not valid {name}");
            assert_eq!(read(bytes, named), Err(why));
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
