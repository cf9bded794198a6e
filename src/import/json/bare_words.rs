//! Explains invalid JSON literals that other languages write, such as `NaN`.

/// An upper bound on the length of these words.
pub(super) const LONGEST_BYTES: usize = 10;

/// Explains a syntax error at offset `at`, if its cause is a literal such as `NaN` or `None`.
pub(super) fn explain(text: &[u8], at: usize) -> Option<String> {
    let is_of_word = |byte: &&u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+');
    let (before, after) = text.split_at_checked(at)?;
    let start = at - before.iter().rev().take_while(is_of_word).count();
    let end = at + after.iter().take_while(is_of_word).count();
    let word = std::str::from_utf8(&text[start..end]).ok()?;
    let remedy = match &*word.trim_start_matches(['-', '+']).to_lowercase() {
        "nan" | "infinity" | "inf" | "na" => "write null, or put it in quotes",
        "none" | "undefined" => "write null",
        _ => return None,
    };
    Some(format!("{word} is not valid JSON: {remedy}"))
}

/// Describes a syntax error in a text of one line.
pub(super) fn describe(line: &[u8], error: &serde_json::Error) -> String {
    let column = error.column();
    match explain(line, column.saturating_sub(1)) {
        Some(why) => format!("column {column}: {why}"),
        None if error.is_eof() => "the object does not end: the file may be cut off".into(),
        None => {
            let why = error.to_string().replace(" at line 1 column ", " at column ");
            format!("it is not a JSON object: {why}")
        }
    }
}
