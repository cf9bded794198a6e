//! Formats durations, counts and keys for messages.

use starling_types::printable::is_unprintable;

/// A length of time in its largest fitting unit, rounded down.
pub fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a count with its singular or plural noun.
pub fn counted(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Escapes a key for display in a terminal.
pub fn shown(name: &[u8]) -> String {
    match std::str::from_utf8(name) {
        Ok(text) if !text.contains(is_unprintable) => text.to_owned(),
        _ => name.escape_ascii().to_string(),
    }
}
