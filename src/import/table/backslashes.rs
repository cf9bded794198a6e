//! The dialects of CSV, which differ in what a backslash means.

/// How a table writes quotes and backslashes within a cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escape {
    /// Standard CSV: a quote is doubled, and a backslash is an ordinary character.
    None,
    /// DSBulk: `\"` and `\\`, only within quotes.
    Backslash,
    /// cqlsh under Python 3.10 or later, whose CSV writer escapes the escapes of cqlsh again.
    CqlshNew,
    /// cqlsh under Python 3.9 or older, whose CSV writer puts them in quotes instead.
    CqlshOld,
    /// Quotes and backslashes are ordinary characters, as in many files with tabs. Only the user can choose this.
    Unquoted,
}

impl Escape {
    pub(super) const ALL: [Self; 4] = [Self::None, Self::Backslash, Self::CqlshNew, Self::CqlshOld];

    /// The value of `--escape` that allows these dialects.
    pub(crate) const fn name_of(escapes: &[Self]) -> Option<&'static str> {
        match escapes {
            [Self::None] => Some("none"),
            [Self::Backslash] => Some("backslash"),
            [Self::CqlshNew] => Some("cqlsh-new"),
            [Self::CqlshOld] => Some("cqlsh-old"),
            [Self::CqlshNew, Self::CqlshOld] => Some("cqlsh"),
            [Self::Unquoted] => Some("unquoted"),
            _ => None,
        }
    }

    /// The text of a cell that is `written` like this, and that the `csv` crate has `read`. `None` if the dialect's
    /// writer never writes such a cell.
    pub(super) fn text(self, written: &str, read: &str, separator: char) -> Option<String> {
        let quoted = written.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
        let inner = quoted.unwrap_or(written);
        // Python quotes only the cells that need it, which tells the two dialects of cqlsh apart.
        let needs_quotes = inner.contains([separator, '\r', '\n']);
        let fits = |needs_quotes: bool| quoted.is_some() == needs_quotes || inner.is_empty();
        match self {
            Self::Backslash if quoted.is_some() => unescape(inner, "\""),
            Self::None | Self::Backslash | Self::Unquoted => Some(read.to_owned()),
            Self::CqlshNew if fits(needs_quotes) => unescape(&unescape(inner, "\"")?, "nrtx"),
            Self::CqlshOld if fits(needs_quotes || inner.replace("\\\"", "").contains('\\')) => {
                unescape(inner, "\"nrtx")
            }
            Self::CqlshNew | Self::CqlshOld => None,
        }
    }
}

/// Removes one layer of escapes. `None` if a backslash precedes anything except a backslash or one of `allowed`.
fn unescape(mut rest: &str, allowed: &str) -> Option<String> {
    let mut text = String::with_capacity(rest.len());
    while let Some((before, after)) = rest.split_once('\\') {
        let (meant, length) = match after.chars().next()? {
            '\\' => ('\\', 1),
            other if !allowed.contains(other) => return None,
            'n' => ('\n', 1),
            'r' => ('\r', 1),
            't' => ('\t', 1),
            'x' => (char::from(u8::from_str_radix(after.get(1..3)?, 16).ok()?), 3),
            other => (other, 1),
        };
        text.push_str(before);
        text.push(meant);
        rest = &after[length..];
    }
    Some(text + rest)
}
