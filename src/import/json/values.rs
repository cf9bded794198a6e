//! Splits a text into JSON values, which may be one per line, in an array, or concatenated.

use std::io::{self, BufRead, Cursor, Read};

use anyhow::{Context as _, anyhow, bail};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Deserializer;
use serde_json::value::RawValue;

use super::bare_words::{self, LONGEST_BYTES};
use crate::place::Place;
use crate::source::Input;

pub(crate) struct Values {
    input: Numbered,
    form: Form,
    /// How many values were read.
    count: u64,
}

/// How the values follow one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Unknown,
    Lines,
    Array,
    /// An array whose last bracket was read.
    EndedArray,
    Spread,
}

/// A reader that counts the lines of a JSON text, so that errors can name their line. JSON has line feeds only between
/// tokens.
struct Numbered {
    input: Input,
    /// The number of the line that is being read.
    line: u64,
    /// The bytes that the parser has read last, to name the cause of an error.
    last: [u8; LONGEST_BYTES],
}

impl Read for Numbered {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.input.read(buffer)?;
        self.line += memchr::memchr_iter(b'\n', &buffer[..bytes]).count() as u64;
        for byte in &buffer[..bytes] {
            self.last.copy_within(1.., 0);
            self.last[LONGEST_BYTES - 1] = *byte;
        }
        Ok(bytes)
    }
}

impl Numbered {
    /// Skips white space, and peeks at the next byte.
    fn next_sign(&mut self) -> anyhow::Result<Option<u8>> {
        loop {
            let bytes = self.input.fill_buf().context("can't read the file")?;
            let Some(next) = bytes.first().copied() else { return Ok(None) };
            if !next.is_ascii_whitespace() {
                return Ok(Some(next));
            }
            self.skip(next);
        }
    }

    /// Explains the word at which the parser stopped, if it is a known invalid literal.
    fn bare_word(&mut self) -> Option<String> {
        let mut text = self.last.to_vec();
        (&mut self.input).take(LONGEST_BYTES as u64).read_to_end(&mut text).ok()?;
        bare_words::explain(&text, LONGEST_BYTES - 1)
    }

    /// Consumes the next byte.
    fn skip(&mut self, next: u8) {
        self.line += u64::from(next == b'\n');
        self.input.consume(1);
    }
}

impl Values {
    pub(crate) fn new(input: Input) -> Self {
        Self {
            input: Numbered { input, line: 1, last: [0; LONGEST_BYTES] },
            form: Form::Unknown,
            count: 0,
        }
    }

    /// The next value as it is written, and where it begins; `None` after the last one.
    fn read(&mut self) -> anyhow::Result<Option<(Place, Vec<u8>)>> {
        if self.form == Form::Unknown {
            self.find_form()?;
        }
        let next = self.input.next_sign()?;
        let line = self.input.line;
        match (self.form, next) {
            (Form::Array, None) => {
                bail!("line {line}: the file ends within the array: a part of it is missing")
            }
            (_, None) => return Ok(None),
            (Form::EndedArray, Some(_)) => {
                bail!("line {line}: there is data after the array")
            }
            (Form::Array, Some(b']')) if self.count == 0 => {
                self.input.skip(b']');
                self.form = Form::EndedArray;
                return self.read();
            }
            (Form::Array, Some(b']')) => {
                bail!("line {line}: a comma follows the last object of the array")
            }
            (_, Some(b'{')) => {}
            (_, Some(_)) => bail!("line {line}: a JSON object has to begin here"),
        }
        self.count += 1;
        if self.form == Form::Lines {
            let mut text = Vec::new();
            self.input.input.read_until(b'\n', &mut text).context("can't read the file")?;
            self.input.line += 1;
            return Ok(Some((Place::Line(line), text)));
        }
        let value = Box::<RawValue>::deserialize(&mut Deserializer::from_reader(&mut self.input));
        let value = value.map_err(|error| self.explain(line, &error))?;
        let place = Place::Object { number: self.count, line };
        if self.form == Form::Array {
            self.end_item()?;
        }
        Ok(Some((place, Box::<str>::from(value).into_boxed_bytes().into_vec())))
    }

    /// Reads the comma or bracket after an array element.
    fn end_item(&mut self) -> anyhow::Result<()> {
        match self.input.next_sign()? {
            Some(b',') => self.input.skip(b','),
            Some(b']') => {
                self.input.skip(b']');
                self.form = Form::EndedArray;
            }
            // `read` reports the unexpected end of the file.
            None => {}
            Some(_) => bail!("line {}: a comma is missing in the array", self.input.line),
        }
        Ok(())
    }

    /// Detects the layout. Large exports have one value per line, and reading whole lines is faster.
    fn find_form(&mut self) -> anyhow::Result<()> {
        self.form = Form::Spread;
        match self.input.next_sign()? {
            Some(b'[') => {
                self.input.skip(b'[');
                self.form = Form::Array;
            }
            Some(b'{') => {
                let mut line = Vec::new();
                self.input.input.read_until(b'\n', &mut line).context("can't read the file")?;
                if serde_json::from_slice::<IgnoredAny>(&line).is_ok() {
                    self.form = Form::Lines;
                }
                let rest = std::mem::replace(&mut self.input.input, Box::new(io::empty()));
                self.input.input = Box::new(Cursor::new(line).chain(rest));
            }
            _ => {}
        }
        Ok(())
    }

    /// Describes a parse error in a value that begins at `line`. The parser's line numbers are relative to that line.
    fn explain(&mut self, line: u64, error: &serde_json::Error) -> anyhow::Error {
        if error.is_eof() {
            return anyhow!(
                "line {line}: the value that begins here does not end: the file may be cut off"
            );
        }
        let message = self.input.bare_word().unwrap_or_else(|| error.to_string());
        let why = message.split(" at line ").next().unwrap_or(&message);
        anyhow!("line {}: {why}", self.input.line)
    }
}

impl Iterator for Values {
    type Item = anyhow::Result<(Place, Vec<u8>)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the values of a text with their line numbers, or the error.
    fn read(text: &str) -> Result<Vec<(u64, String)>, String> {
        let values = Values::new(Box::new(Cursor::new(text.to_owned().into_bytes())));
        let values = values.map(|value| {
            let (place, text) = value.map_err(|error| error.to_string())?;
            let (Place::Line(line) | Place::Object { line, .. }) = place else {
                panic!("{place} in a text")
            };
            let text: serde_json::Value = serde_json::from_slice(&text).expect("a value");
            Ok((line, text.to_string()))
        });
        values.collect()
    }

    #[test]
    fn values_are_found_in_every_layout() {
        for (text, lines) in [
            ("{\"a\":1}\n{\"b\":2}\n", [1, 2]),
            ("\n{\"a\":1}\r\n\r\n{\"b\":2}", [2, 4]),
            ("[{\"a\":1},{\"b\":2}]", [1, 1]),
            ("[\n  {\n    \"a\": 1\n  },\n  {\n    \"b\": 2\n  }\n]\n", [2, 5]),
            ("{\n  \"a\": 1\n}\n{\n  \"b\": 2\n}\n", [1, 4]),
            ("{\"a\":1}{\"b\":2}", [1, 1]),
        ] {
            let values = ["{\"a\":1}", "{\"b\":2}"].map(str::to_owned);
            let expected: Vec<(u64, String)> = lines.into_iter().zip(values).collect();
            assert_eq!(read(text), Ok(expected), "{text}");
        }
        for empty in ["", "\n \n", "[]", "[ ]\n"] {
            assert_eq!(read(empty), Ok(vec![]), "{empty:?}");
        }
    }

    #[test]
    fn errors_name_their_line() {
        for (text, why) in [
            (
                "[{\"a\":1},\n{\"b\":2}",
                "line 2: the file ends within the array: a part of it is missing",
            ),
            ("[{\"a\":1}\n{\"b\":2}]", "line 2: a comma is missing in the array"),
            ("[{\"a\":1}]\n{\"b\":2}", "line 2: there is data after the array"),
            ("[{\"a\":1},\n]", "line 2: a comma follows the last object of the array"),
            ("{\"a\":1}\nid,name\n", "line 2: a JSON object has to begin here"),
            (
                "{\n\"a\":\n",
                "line 1: the value that begins here does not end: the file may be cut off",
            ),
            ("{\n\"a\": b}\n", "line 2: expected value"),
        ] {
            assert_eq!(read(text), Err(why.into()), "{text}");
        }
    }
}
