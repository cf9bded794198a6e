//! Parses the TOML settings file into values with line numbers.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use toml::Spanned;
use toml::de::{DeInteger, DeTable, DeValue};

use super::error::{Origin, Problem, SettingError};
use super::value::{Sourced, Table, Value};

/// Reads and parses a file. Adds any failure to `errors`.
pub(super) fn read(path: &Path, errors: &mut Vec<SettingError>) -> Table {
    let bytes = std::fs::read(path).map_err(|error| unreadable(&error));
    let text = bytes.as_deref().map_err(Problem::clone).and_then(text);
    match text {
        Ok(text) => File { path: path.into(), text }.parse(errors),
        Err(problem) => {
            let origin = Origin::File(path.into(), 0);
            errors.push(SettingError { origin, key: String::new(), problem });
            Table::new()
        }
    }
}

/// Parses `text`. `path` only labels the values, and need not exist.
pub(super) fn parse(path: &Path, text: &str, errors: &mut Vec<SettingError>) -> Table {
    File { path: path.into(), text }.parse(errors)
}

fn unreadable(error: &std::io::Error) -> Problem {
    let advice = match error.kind() {
        ErrorKind::PermissionDenied => "let the user who runs starling read it",
        ErrorKind::IsADirectory => "name a file, not a folder",
        _ => "name a settings file that exists",
    };
    Problem::Unreadable { cause: error.to_string(), advice }
}

/// The text of a file, without the byte order mark that some editors put before it.
fn text(bytes: &[u8]) -> Result<&str, Problem> {
    // Detect UTF-16 by its byte order mark, or by a zero byte: in UTF-16, every second byte of ASCII text is zero.
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, 1..=255, ..] | [1..=255, 0, ..]) {
        return Err(Problem::Encoding("text in UTF-16"));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| Problem::Encoding("not text in UTF-8"))?;
    Ok(text.trim_prefix('\u{feff}'))
}

struct File<'a> {
    path: Arc<Path>,
    text: &'a str,
}

impl File<'_> {
    fn parse(&self, errors: &mut Vec<SettingError>) -> Table {
        let (table, wrong) = DeTable::parse_recoverable(self.text);
        errors.extend(wrong.iter().map(|error| SettingError {
            origin: self.origin(error.span().map_or(0, |span| span.start)),
            key: String::new(),
            problem: Problem::Syntax(error.message().replace('\n', ", ")),
        }));
        // A partly parsed file would only raise further, false errors.
        if wrong.is_empty() { self.table(table.get_ref()) } else { Table::new() }
    }

    fn table(&self, table: &DeTable<'_>) -> Table {
        let entry = |(name, value): (&Spanned<_>, &Spanned<DeValue<'_>>)| {
            let name: &std::borrow::Cow<'_, str> = name.get_ref();
            (name.to_string(), self.sourced(value))
        };
        table.iter().map(entry).collect()
    }

    fn sourced(&self, value: &Spanned<DeValue<'_>>) -> Sourced {
        Sourced { origin: self.origin(value.span().start), value: self.value(value.get_ref()) }
    }

    fn value(&self, value: &DeValue<'_>) -> Value {
        match value {
            DeValue::String(text) => Value::Text(text.to_string()),
            DeValue::Integer(number) => integer(number),
            DeValue::Float(number) => {
                let parsed = number.as_str().parse();
                parsed.map_or_else(|_| Value::Other(number.as_str().into()), Value::Float)
            }
            DeValue::Boolean(truth) => Value::Boolean(*truth),
            DeValue::Datetime(date) => Value::Other(date.to_string()),
            DeValue::Array(items) => {
                Value::List(items.iter().map(|item| self.sourced(item)).collect())
            }
            DeValue::Table(table) => Value::Table(self.table(table)),
        }
    }

    fn origin(&self, offset: usize) -> Origin {
        let before = &self.text.as_bytes()[..offset.min(self.text.len())];
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        Origin::File(self.path.clone(), line)
    }
}

fn integer(number: &DeInteger<'_>) -> Value {
    let parsed = i64::from_str_radix(number.as_str(), number.radix());
    parsed.map_or_else(|_| Value::Other(number.as_str().into()), Value::Integer)
}
