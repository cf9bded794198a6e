//! Output to stdout and files, and messages to stderr.
//!
//! Messages and lines of text are always escaped. Data, such as a value or JSON, is escaped only for a terminal.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::path::Path;

use anyhow::Context as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use starling_admin::client::read;
use starling_types::printable::escape_lines;

/// Writes a line to stderr. Unlike `eprintln!`, it does not panic if stderr is closed.
macro_rules! tell {
    ($($text:tt)*) => { $crate::output::write_note(format_args!($($text)*)) };
}
pub(crate) use tell;

/// The implementation of `tell!`.
pub(crate) fn write_note(text: Arguments<'_>) {
    let line = escape_lines(format!("{text}\n"));
    drop(io::stderr().lock().write_all(line.as_bytes()));
}

/// A writer that escapes the bytes if they go to a terminal. Each write must have whole characters.
pub(super) struct TerminalSafe<W>(pub W);

impl<W: Write + IsTerminal> Write for TerminalSafe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if !self.0.is_terminal() {
            return self.0.write(bytes);
        }
        self.0.write_all(escape_lines(bytes).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Writes to stdout. A closed pipe (`| head`) is not an error.
pub(super) fn write(bytes: &[u8]) -> io::Result<()> {
    write_on(bytes).map(drop)
}

/// Writes to stdout. Returns false if the pipe is closed.
pub(super) fn write_on(bytes: &[u8]) -> io::Result<bool> {
    write_until_closed(TerminalSafe(io::stdout().lock()), bytes)
}

/// Like [`write_on`], for a page with colours or other escape sequences. The caller has escaped users' text in it.
pub(super) fn write_styled(page: &str) -> io::Result<bool> {
    write_until_closed(io::stdout().lock(), page.as_bytes())
}

fn write_until_closed(mut stdout: impl Write, bytes: &[u8]) -> io::Result<bool> {
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        other => other.map(|()| true),
    }
}

pub(super) fn write_line(line: &str) -> io::Result<()> {
    write(escape_lines(format!("{line}\n")).as_bytes())
}

/// Writes a JSON value, indented.
pub(super) fn write_json(value: &Value) -> io::Result<()> {
    write(format!("{value:#}\n").as_bytes())
}

/// Writes a JSON object whose last field is a list that may not fit in memory.
pub(super) struct JsonList {
    separator: &'static str,
}

impl JsonList {
    /// Writes the fields of `head`, of which there must be at least one, and the start of the list.
    pub(super) fn begin(head: &Value, name: &str) -> anyhow::Result<Self> {
        let head = format!("{head:#}");
        let fields = head.strip_suffix("\n}").context("the head has no fields")?;
        write(format!("{fields},\n  \"{name}\": [").as_bytes())?;
        Ok(Self { separator: "" })
    }

    pub(super) fn push(&mut self, item: &impl Serialize) -> anyhow::Result<()> {
        let separator = std::mem::replace(&mut self.separator, ",");
        let mut line = format!("{separator}\n    ").into_bytes();
        serde_json::to_writer(&mut line, item)?;
        Ok(write(&line)?)
    }

    pub(super) fn end(self) -> anyhow::Result<()> {
        Ok(write_line(if self.separator.is_empty() { "]\n}" } else { "\n  ]\n}" })?)
    }
}

/// Prints a response, as JSON or with `render`.
pub(super) fn show<T: DeserializeOwned>(
    answer: &Value,
    as_json: bool,
    render: impl FnOnce(&T) -> String,
) -> anyhow::Result<()> {
    if as_json {
        return Ok(write_json(answer)?);
    }
    Ok(write(render(&read(answer)?).as_bytes())?)
}

/// Checks that a file is writable before a long run begins. Leaves no change behind.
pub(super) fn check_writable(path: &Path) -> anyhow::Result<()> {
    let is_new = path.symlink_metadata().is_err();
    let opened = std::fs::File::options().append(true).create(true).open(path);
    let checked = opened.and_then(|_| if is_new { std::fs::remove_file(path) } else { Ok(()) });
    checked.with_context(|| format!("can't write {}", path.display()))
}

pub(super) fn write_file(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    std::fs::write(path, bytes).with_context(|| format!("can't write {}", path.display()))
}

/// Whether to use colours: stdout is a terminal, and `NO_COLOR` is not set (no-color.org).
pub(super) fn has_colours() -> bool {
    io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|v| v.is_empty())
}

/// Overwrites the screen line by line, to avoid flicker.
pub(super) fn redrawn(text: &str) -> String {
    let to_top = "\x1b[H";
    let clear_line = "\x1b[K\n";
    let clear_below = "\x1b[J";
    format!("{to_top}{}{clear_below}", text.replace('\n', clear_line))
}
