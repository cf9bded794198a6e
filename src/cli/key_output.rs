//! Prints keys for scripts, so that no key can pass for two.

use std::io::{self, IsTerminal, stdout};

use starling_admin::words::shown;

/// The characters at which common tools end a line. Python's `splitlines` knows all of them.
const LINE_BREAKS: [char; 10] =
    ['\n', '\r', '\x0b', '\x0c', '\x1c', '\x1d', '\x1e', '\u{85}', '\u{2028}', '\u{2029}'];

/// The form in which keys are written to stdout.
#[derive(Clone, Copy, Debug)]
pub(super) enum KeyOutput {
    /// An escaped line for each key.
    Terminal,
    Lines,
    /// A NUL after each key.
    Null,
}

impl KeyOutput {
    /// Chooses the form for this process's stdout. `null` is the flag `-0`.
    pub(super) fn new(null: bool) -> Self {
        if stdout().is_terminal() {
            Self::Terminal
        } else if null {
            Self::Null
        } else {
            Self::Lines
        }
    }

    /// Returns the key with its terminator. Fails if a reader would split the key.
    pub(super) fn record(self, key: &[u8]) -> io::Result<Vec<u8>> {
        let refuse = |why| Err(io::Error::other(format!("the key \"{}\" {why}", shown(key))));
        match self {
            Self::Terminal => Ok([shown(key).as_bytes(), b"\n"].concat()),
            Self::Lines if String::from_utf8_lossy(key).contains(LINE_BREAKS) => refuse(
                "has a line break, so the list is incomplete. Add -0, and read the keys with `xargs -0` or `read -d ''`",
            ),
            Self::Lines => Ok([key, b"\n"].concat()),
            Self::Null if key.contains(&0) => refuse(
                "has a NUL, so the list is incomplete. `starling list` and `find` print any key with --json",
            ),
            Self::Null => Ok([key, b"\0"].concat()),
        }
    }
}
