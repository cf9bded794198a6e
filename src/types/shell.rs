//! Quotes the words of commands that users are meant to paste into a shell.

use std::ffi::OsStr;

use crate::printable::is_unprintable;

/// Quotes a path, a name or another text as one word. The result is printable, and is one line.
pub fn quote(word: impl AsRef<OsStr>) -> String {
    let word = word.as_ref();
    if let Some(text) = word.to_str()
        && !text.contains(is_unprintable)
    {
        return shlex::try_quote(text).expect("NUL is unprintable").into_owned();
    }
    // `shlex` leaves control characters as they are. A shell without `$'…'` would end the word at `\'`.
    let escaped = word.as_encoded_bytes().escape_ascii().to_string().replace(r"\'", r"\x27");
    format!("$'{escaped}'")
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use super::*;

    #[test]
    fn only_special_words_are_quoted() {
        assert_eq!(quote("s3://backups/shop-1"), "s3://backups/shop-1");
        assert_eq!(quote("my $(id)"), "'my $(id)'");
        assert_eq!(quote(""), "''");
    }

    #[test]
    fn unprintable_bytes_are_written_as_escapes() {
        assert_eq!(quote("a\n\x1b\\'"), r"$'a\n\x1b\\\x27'");
        assert_eq!(quote(OsStr::from_bytes(b"\xff")), r"$'\xff'");
    }
}
