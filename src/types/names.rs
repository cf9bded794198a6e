//! Names that people choose: nodes, zones, buckets, indexes.

use std::fmt;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::text::Parsed;

/// The text is not a valid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a {kind} is 1 to 128 {alphabet}")]
pub struct NameError {
    kind: &'static str,
    alphabet: &'static str,
}

impl NameError {
    /// The error for an invalid [`CallerName`](super::CallerName).
    pub(super) const OF_CALLER: Self = Self {
        kind: "name",
        alphabet: "bytes of text without control characters and outer spaces",
    };

    const fn of(kind: &'static str) -> Self {
        Self { kind, alphabet: "of A-Z a-z 0-9 . _ -, the first a letter or digit" }
    }
}

fn check(kind: &'static str, text: &str) -> Result<(), NameError> {
    let tail = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
    let head = text.as_bytes().first().is_some_and(u8::is_ascii_alphanumeric);
    (head && text.len() <= 128 && text.bytes().all(tail)).then_some(()).ok_or(NameError::of(kind))
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
        #[schemars(inline, with = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Validates a name.
            ///
            /// # Errors
            /// [`NameError`] unless it is 1 to 128 of `A-Z a-z 0-9 . _ -`, the first a letter or
            /// digit.
            pub fn new(text: &str) -> Result<Self, NameError> {
                check($kind, text).map(|()| Self(text.into()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_str(Parsed(Self::new))
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                Self::new(&text)
            }
        }

        impl std::str::FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                Self::new(text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> Self {
                name.0.as_ref().into()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:?}", &*self.0)
            }
        }
    };
}

name! {
    /// An index's name, unique in its bucket.
    IndexName, "name of an index"
}

name! {
    /// A cluster's local name for another site.
    SiteName, "name of a site"
}

name! {
    /// A node's name, unique in its cluster.
    NodeId, "node id"
}
name! {
    /// A node's failure domain. A partition's replicas are placed in distinct zones where possible.
    Zone, "zone"
}
name! {
    /// The namespace of a key. It need not be created.
    Bucket, "bucket"
}

impl Default for Zone {
    /// The zone of a node that has none configured.
    fn default() -> Self {
        Self("default".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_keep_to_their_alphabet() {
        for good in ["a", "9", "node-1", "a.b_c-D", &"x".repeat(128)] {
            assert_eq!(Bucket::new(good).map(String::from).as_deref(), Ok(good));
        }
        for bad in ["", ".a", "-a", "_a", "a b", "a/b", "ä", "a\0", &"x".repeat(129)] {
            assert!(Bucket::new(bad).is_err(), "{bad:?}");
        }
    }
}
