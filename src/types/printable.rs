//! Escapes users' text, so that a terminal shows it instead of obeying it.
//!
//! The escapes are those of JSON, so escaped JSON keeps its meaning.

/// Whether a character can control a terminal, end a line, or reorder the text around it.
pub fn is_unprintable(character: char) -> bool {
    let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
    let is_bidi_control = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    character.is_control() || is_separator || is_bidi_control
}

/// Escapes all unprintable characters, so the result is one line.
pub fn escape_line(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        push(&mut escaped, character);
    }
    escaped
}

/// Escapes unprintable characters and invalid UTF-8, but keeps tabs and the line ends LF and CRLF.
pub fn escape_lines(text: impl AsRef<[u8]>) -> String {
    let mut escaped = String::with_capacity(text.as_ref().len());
    for chunk in text.as_ref().utf8_chunks() {
        let mut characters = chunk.valid().chars().peekable();
        while let Some(character) = characters.next() {
            match character {
                '\n' | '\t' => escaped.push(character),
                '\r' if characters.peek() == Some(&'\n') => escaped.push(character),
                _ => push(&mut escaped, character),
            }
        }
        escaped.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    escaped
}

fn push(escaped: &mut String, character: char) {
    match character {
        '\n' | '\r' | '\t' => escaped.extend(character.escape_default()),
        _ if is_unprintable(character) => {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        }
        _ => escaped.push(character),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_keeps_only_printable_characters() {
        assert_eq!(escape_line("grün שלום \\ \""), "grün שלום \\ \"");
        assert_eq!(escape_line("a\n\x1b\u{9b}\u{202e}"), r"a\n\u001b\u009b\u202e");
    }

    #[test]
    fn lines_keep_their_ends_and_tabs() {
        assert_eq!(escape_lines(b"a\tb\r\nc\rd\x9b\n"), "a\tb\r\nc\\rd\\x9b\n");
    }

    #[test]
    fn escaped_json_keeps_its_meaning() {
        let all: String = ('\0'..=char::MAX).collect();
        let escaped = escape_lines(serde_json::to_string(&all).expect("JSON"));
        assert!(!escaped.contains(is_unprintable));
        assert!(serde_json::from_str::<String>(&escaped).expect("JSON") == all);
    }
}
