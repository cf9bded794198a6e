//! Preprocesses a table for the `csv` crate: rejects quotes that would swallow later rows, drops spaces around quotes,
//! and maps offsets to lines.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, BufRead, ErrorKind, Read};

use crate::source::Input;

pub(super) struct Cells {
    input: Input,
    separator: u8,
    at: At,
    /// Spaces at the beginning of a cell, which are dropped if quotes follow.
    spaces: usize,
    text: Vec<u8>,
    /// `given` counts the bytes of `text` already passed to the reader. `before` counts the bytes of all earlier
    /// buffers.
    given: usize,
    before: u64,
    /// The number of the line that is being prepared.
    line: u64,
    is_after_return: bool,
    read: RefCell<ReadLines>,
    error: Option<io::Error>,
}

/// The parser's state in a row. The number is the line of the opening quote.
#[derive(Clone, Copy)]
enum At {
    Start,
    Plain,
    Quoted(u64),
    Closed(u64),
    /// After spaces that follow the closing quote.
    Behind(u64),
}

/// The line ends that were preprocessed, and that `line_of` has not passed yet.
struct ReadLines {
    /// The line number that `line_of` last returned.
    line: u64,
    /// The offset of each line feed and carriage return, and whether it starts a new line.
    ends: VecDeque<(u64, bool)>,
}

impl Cells {
    pub(super) fn new(input: Input, separator: u8, first_line: u64) -> Self {
        Self {
            input,
            separator,
            at: At::Start,
            spaces: 0,
            text: Vec::new(),
            given: 0,
            before: 0,
            line: first_line,
            is_after_return: false,
            read: RefCell::new(ReadLines { line: first_line, ends: VecDeque::new() }),
            error: None,
        }
    }

    /// The line of the row that begins at this offset, skipping empty lines. Offsets must be passed in ascending order.
    pub(super) fn line_of(&self, mut place: u64) -> u64 {
        let mut read = self.read.borrow_mut();
        while let Some((end, begins)) = read.ends.pop_front_if(|(end, _)| *end <= place) {
            read.line += u64::from(begins);
            place += u64::from(end == place);
        }
        read.line
    }

    fn prepare(&mut self) -> io::Result<()> {
        self.before += self.text.len() as u64;
        (self.given, self.text) = (0, Vec::with_capacity(self.text.capacity()));
        while self.text.is_empty() {
            let bytes = self.input.fill_buf()?.to_vec();
            if bytes.is_empty() {
                return if let At::Quoted(line) = self.at {
                    Err(open_quotes(line))
                } else {
                    Ok(())
                };
            }
            self.input.consume(bytes.len());
            for byte in bytes {
                if let Err(error) = self.take(byte) {
                    // Defer the error, so that the earlier rows can be read.
                    self.error = Some(error);
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    fn take(&mut self, byte: u8) -> io::Result<()> {
        let is_line_end = matches!(byte, b'\r' | b'\n');
        let ends_cell = byte == self.separator || is_line_end;
        self.at = match self.at {
            At::Start if byte == b' ' => {
                self.spaces += 1;
                return Ok(());
            }
            At::Start if byte == b'"' => {
                self.spaces = 0;
                At::Quoted(self.line)
            }
            // Two quotes within quotes stand for one.
            At::Quoted(line) if byte == b'"' => At::Closed(line),
            At::Closed(line) if byte == b'"' => At::Quoted(line),
            At::Quoted(line) => At::Quoted(line),
            _ if ends_cell => At::Start,
            At::Closed(line) | At::Behind(line) if byte == b' ' => {
                self.at = At::Behind(line);
                return Ok(());
            }
            At::Closed(line) | At::Behind(line) => return Err(open_quotes(line)),
            At::Start | At::Plain => At::Plain,
        };
        if self.spaces > 0 {
            self.text.resize(self.text.len() + std::mem::take(&mut self.spaces), b' ');
        }
        if is_line_end {
            let begins = byte == b'\r' || !self.is_after_return;
            let place = self.before + self.text.len() as u64;
            self.read.get_mut().ends.push_back((place, begins));
            self.line += u64::from(begins);
        }
        self.is_after_return = byte == b'\r';
        self.text.push(byte);
        Ok(())
    }
}

/// The error for an unclosed quote. The `csv` crate would treat all rows up to the next quote as part of the cell.
fn open_quotes(line: u64) -> io::Error {
    let why = format!("line {line}: the quotes that begin here do not end with the cell");
    io::Error::new(ErrorKind::InvalidData, why)
}

impl Read for Cells {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.given == self.text.len() {
            if let Some(error) = self.error.take() {
                return Err(error);
            }
            self.prepare()?;
            if self.text.is_empty()
                && let Some(error) = self.error.take()
            {
                return Err(error);
            }
        }
        let bytes = (&self.text[self.given..]).read(buffer)?;
        self.given += bytes;
        Ok(bytes)
    }
}
