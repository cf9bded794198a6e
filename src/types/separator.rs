//! The separator that ends the common prefix of a key group.

use std::fmt;
use std::sync::Arc;

use memchr::memmem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const MAX_BYTES: usize = 8;

/// The separator that ends the common prefix of a key group: 1 to 8 bytes of text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct Separator(Arc<str>);

/// The text is not a valid [`Separator`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group_by has 1 to {MAX_BYTES} bytes, not {0}")]
pub struct SeparatorError(usize);

impl Separator {
    /// Validates a separator.
    ///
    /// # Errors
    /// [`SeparatorError`] unless it has 1 to 8 bytes.
    pub fn new(text: &str) -> Result<Self, SeparatorError> {
        match text.len() {
            1..=MAX_BYTES => Ok(Self(text.into())),
            bytes => Err(SeparatorError(bytes)),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The key group of a key or key prefix: its bytes up to and including the first separator. `None` without a
    /// separator.
    pub fn group_of<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        memmem::find(key, self.0.as_bytes()).map(|at| &key[..at + self.0.len()])
    }
}

impl TryFrom<String> for Separator {
    type Error = SeparatorError;

    fn try_from(text: String) -> Result<Self, SeparatorError> {
        Self::new(&text)
    }
}

impl std::str::FromStr for Separator {
    type Err = SeparatorError;

    fn from_str(text: &str) -> Result<Self, SeparatorError> {
        Self::new(text)
    }
}

impl From<Separator> for String {
    fn from(separator: Separator) -> Self {
        separator.0.as_ref().into()
    }
}

impl fmt::Debug for Separator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_ends_with_the_first_separator() {
        let slash = Separator::new("/").expect("valid");
        let arrow = Separator::new("->").expect("valid");
        assert_eq!(slash.group_of(b"ada/2026/12"), Some(&b"ada/"[..]));
        assert_eq!(slash.group_of(b"/ada"), Some(&b"/"[..]));
        assert_eq!(slash.group_of(b"ada"), None);
        assert_eq!(arrow.group_of(b"a-b->c->d"), Some(&b"a-b->"[..]));
        assert!(Separator::new("").is_err() && Separator::new("123456789").is_err());
    }
}
