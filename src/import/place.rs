//! The position of an entry in its file.

use std::fmt;

/// All numbers start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// A line of a text.
    Line(u64),
    /// A row of a spreadsheet.
    Row(u64),
    /// A key of a bucket in a backup.
    Key(u64),
    /// A JSON object that has no line of its own.
    Object {
        /// The object's number in the file.
        number: u64,
        /// The line in which it begins.
        line: u64,
    },
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Line(line) => write!(f, "line {line}"),
            Self::Row(row) => write!(f, "row {row}"),
            Self::Key(number) => write!(f, "key number {number}"),
            Self::Object { number, line } => write!(f, "object {number} (line {line})"),
        }
    }
}
