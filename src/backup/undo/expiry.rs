//! Tells the expiry of a sibling from a client's write. Both change a key's ETag.

use crate::history::file::KeyState;
use starling_admin::dump::Entry;
use starling_types::dates;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SiblingExpiry {
    /// The beginning of the moment of `--to`.
    pub to_ms: u64,
    pub is_lww: bool,
}

impl SiblingExpiry {
    /// Whether only the expiry of siblings lies between the state at `--to` and a later one.
    pub(super) fn explains(self, to: &Entry, later: &Entry) -> bool {
        // With `lww`, the expired sibling is hidden. A write would have changed the value's date.
        if self.is_lww {
            return to == later;
        }
        let mut gone = to
            .versions
            .iter()
            .filter(|it| it.has_value() && !later.versions.contains(it))
            .peekable();
        // An expired sibling becomes a deletion with the date on which it was stored.
        let is_old = |it: &Entry| {
            self.precedes_to(it) || to.versions.iter().any(|old| old.modified == it.modified)
        };
        gone.peek().is_some()
            && gone.all(|it| it.expires.is_some())
            && later
                .all_versions()
                .iter()
                .all(|it| to.versions.contains(it) || (!it.has_value() && is_old(it)))
    }

    /// Like [`Self::explains`], for encoded states.
    pub(super) fn explains_encoded(self, to: &[u8], later: &[u8]) -> bool {
        (self.is_lww || memchr::memmem::find(to, b"\"expires\"").is_some())
            && matches!(
                [to, later].map(KeyState::decode),
                [Ok(Some(to)), Ok(Some(later))] if self.explains(&to.entry, &later.entry)
            )
    }

    fn precedes_to(self, version: &Entry) -> bool {
        let date = version.modified.as_ref().and_then(|it| dates::parse(it).ok());
        date.is_some_and(|it| dates::ms_of(it) < self.to_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each sibling is a letter and the second of its date. `t` expires, and `-` is a deletion.
    fn siblings(text: &str) -> Entry {
        let version = |word: &str| Entry {
            value: Some(word[..1].to_owned()).filter(|it| it != "-"),
            modified: Some(format!("1970-01-01T00:00:0{}Z", &word[1..])),
            expires: word.starts_with('t').then(|| "1970-01-01T00:01:00Z".into()),
            ..Entry::default()
        };
        Entry { versions: text.split(' ').map(version).collect(), ..Entry::default() }
    }

    #[test]
    fn an_expiry_explains_no_write_or_deletion_of_a_client() {
        for (is_lww, to, later, is_expiry) in [
            (false, "a1 t2", "a1 -2", true),
            (false, "a1 t2 t3", "a1 -3", true),
            (false, "a1 -2 t3", "a1 -3", true),
            // An import keeps the date of the value.
            (false, "a1 t2", "a1 -4", true),
            (false, "a1 t2", "a1 -6", false),
            (false, "a1 b2", "a1 -2", false),
            (false, "a1 t2", "a6 -2", false),
            (false, "a1 t2", "a1 -2 b6", false),
            (true, "a1", "a1", true),
            (true, "a1", "a6", false),
        ] {
            let expiry = SiblingExpiry { to_ms: 5_000, is_lww };
            assert_eq!(
                expiry.explains(&siblings(to), &siblings(later)),
                is_expiry,
                "{to} to {later}"
            );
        }
    }
}
