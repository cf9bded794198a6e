//! Tables that write a quote within a cell as `\"`, as Cassandra's tools do.

use std::io::{self, BufRead, Read};

use serde::{Deserialize, Serialize};

use crate::source::Input;
use crate::text::Lines;

/// How a table writes a quote within a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Escape {
    /// As two quotes. A backslash is an ordinary character
    None,
    /// As \", and a backslash as \\
    Backslash,
    /// Like `Backslash`, but the text was escaped once before that
    Cqlsh,
}

/// Takes back the escapes that `cqlsh` puts into a text before it writes it as a cell.
pub(super) fn text_of_cqlsh(cell: &str) -> String {
    let mut text = String::with_capacity(cell.len());
    let mut rest = cell;
    while let Some((before, after)) = rest.split_once('\\') {
        let code = || u8::from_str_radix(after.get(1..3)?, 16).ok();
        let (meant, length) = match after.as_bytes().first() {
            Some(b'\\') => ('\\', 1),
            Some(b'n') => ('\n', 1),
            Some(b'r') => ('\r', 1),
            Some(b't') => ('\t', 1),
            Some(b'x') => code().map_or(('\\', 0), |code| (char::from(code), 3)),
            _ => ('\\', 0),
        };
        text.push_str(before);
        text.push(meant);
        rest = &after[length..];
    }
    text + rest
}

/// The first line that has a backslash before this character.
pub(super) fn first_escaped(mut input: Input, character: u8) -> io::Result<Option<u64>> {
    let mut lines = Lines::default();
    let mut is_after_backslash = false;
    loop {
        let bytes = input.fill_buf()?;
        let Some(last) = bytes.last() else { return Ok(None) };
        let is_split = is_after_backslash && bytes[0] == character;
        if let Some(at) =
            is_split.then_some(0).or_else(|| memchr::memmem::find(bytes, &[b'\\', character]))
        {
            lines.pass(&bytes[..at]);
            return Ok(Some(lines.next()));
        }
        lines.pass(bytes);
        is_after_backslash = *last == b'\\';
        let count = bytes.len();
        input.consume(count);
    }
}

/// Rewrites such a table as standard CSV with the same lines. Each cell gets quotes, because it may begin with one.
pub(super) struct Unescaped {
    input: Input,
    separator: u8,
    at: At,
    is_after_backslash: bool,
    text: Vec<u8>,
    /// How much of `text` was read.
    given: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum At {
    Start,
    Plain,
    Quoted,
    Closed,
}

impl Unescaped {
    pub(super) fn new(input: Input, separator: u8) -> Self {
        Self {
            input,
            separator,
            at: At::Start,
            is_after_backslash: false,
            text: Vec::new(),
            given: 0,
        }
    }

    fn convert(&mut self, byte: u8) {
        if std::mem::take(&mut self.is_after_backslash) {
            if matches!(byte, b'"' | b'\\') {
                return self.push_content(byte);
            }
            self.text.push(b'\\');
        }
        let ends_cell = byte == self.separator || matches!(byte, b'\r' | b'\n');
        match (self.at, byte) {
            (At::Start | At::Closed, b'"') => self.push(byte, At::Quoted),
            (At::Start | At::Closed, _) if ends_cell => self.push(byte, At::Start),
            // The reader of standard CSV drops these spaces, and refuses other text after a closing quote.
            (At::Start, b' ') | (At::Closed, _) => self.text.push(byte),
            (At::Start, _) => {
                self.push(b'"', At::Plain);
                self.convert(byte);
            }
            (At::Plain, _) if ends_cell => {
                self.text.push(b'"');
                self.push(byte, At::Start);
            }
            (At::Quoted, b'"') => self.push(byte, At::Closed),
            (At::Plain | At::Quoted, b'\\') => self.is_after_backslash = true,
            (At::Plain | At::Quoted, _) => self.push_content(byte),
        }
    }

    fn push(&mut self, byte: u8, at: At) {
        self.text.push(byte);
        self.at = at;
    }

    fn push_content(&mut self, byte: u8) {
        if byte == b'"' {
            self.text.push(byte);
        }
        self.text.push(byte);
    }
}

impl Read for Unescaped {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.given == self.text.len() {
            self.text.clear();
            self.given = 0;
            let bytes = self.input.fill_buf()?.to_vec();
            self.input.consume(bytes.len());
            if bytes.is_empty() {
                if self.at != At::Plain {
                    return Ok(0);
                }
                self.convert(b'\n');
            }
            for byte in bytes {
                self.convert(byte);
            }
        }
        let bytes = (&self.text[self.given..]).read(buffer)?;
        self.given += bytes;
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_is_the_same_however_it_is_cut() {
        let text = "id, \"a\\\\\"\r\n\\\"b,c\\";
        for bytes in 1..=text.len() {
            let input = Box::new(io::BufReader::with_capacity(bytes, text.as_bytes()));
            let read = io::read_to_string(Unescaped::new(input, b',')).expect("read");
            assert_eq!(read, "\"id\", \"a\\\"\r\n\"\"\"b\",\"c\\\"\n", "{bytes}");
            let later = io::BufReader::with_capacity(bytes, &b"a\\\r\n\"\nb\\\""[..]);
            assert_eq!(first_escaped(Box::new(later), b'"').expect("read"), Some(3), "{bytes}");
        }
    }
}
