//! What a caller may do, and in which buckets.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::names::{Bucket, NameError};

/// Whether a node asks callers who they are.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuthMode {
    /// Whoever reaches it is served.
    #[default]
    Off,
    /// Everybody is served. It counts and logs what it would refuse.
    Warn,
    /// Only callers with the right to what they ask for are served.
    Enforce,
}

impl AuthMode {
    /// As settings and the API name it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Warn => "warn",
            Self::Enforce => "enforce",
        }
    }
}

/// One kind of work.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Right {
    /// GET and HEAD of keys, lists of them, and where they lie.
    Read,
    /// PUT and DELETE of keys.
    Write,
    /// Everything, in all buckets.
    Admin,
    /// The stored records of shared buckets, for another site.
    Replicate,
}

impl Right {
    /// The rights that every feature level can store. `Admin` includes all later ones.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// As the API names it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
            Self::Replicate => "replicate",
        }
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why a text names no [`Right`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a right is read, write, admin or replicate")]
pub struct RightError;

impl FromStr for Right {
    type Err = RightError;

    fn from_str(text: &str) -> Result<Self, RightError> {
        Self::ALL
            .into_iter()
            .chain([Self::Replicate])
            .find(|right| right.name() == text)
            .ok_or(RightError)
    }
}

/// The rights of a caller: at least one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "BTreeSet<Right>", into = "BTreeSet<Right>")]
#[schemars(inline, with = "Vec<Right>", extend("minItems" = 1))]
pub struct Rights(BTreeSet<Right>);

/// Why these are no [`Rights`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`rights` names none; give at least one of read, write, admin and replicate")]
pub struct RightsError;

impl Rights {
    /// Every right there is.
    pub fn all() -> Self {
        Self(Right::ALL.into())
    }

    /// Whether they allow this kind of work.
    pub fn have(&self, right: Right) -> bool {
        self.0.contains(&right) || self.0.contains(&Right::Admin)
    }

    /// Each of them, once.
    pub fn iter(&self) -> impl Iterator<Item = Right> {
        self.0.iter().copied()
    }
}

impl TryFrom<BTreeSet<Right>> for Rights {
    type Error = RightsError;

    fn try_from(rights: BTreeSet<Right>) -> Result<Self, RightsError> {
        if rights.is_empty() { Err(RightsError) } else { Ok(Self(rights)) }
    }
}

impl From<Rights> for BTreeSet<Right> {
    fn from(rights: Rights) -> Self {
        rights.0
    }
}

/// Some buckets: one (`carts`), those whose names begin alike (`logs-*`), or all (`*`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct BucketPattern(Arc<str>);

/// Why a text is no [`BucketPattern`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} stands for no buckets; write a bucket's name, the beginning of one with * behind it (logs-*), or * for all"
)]
pub struct BucketPatternError(String);

impl BucketPattern {
    /// What stands behind the beginning of a name.
    const REST: char = '*';

    /// All buckets.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Whether this stands for all buckets.
    pub fn is_all(&self) -> bool {
        &*self.0 == "*"
    }

    /// Whether a bucket is one of them.
    pub fn has(&self, bucket: &Bucket) -> bool {
        match self.0.strip_suffix(Self::REST) {
            Some(beginning) => bucket.as_str().starts_with(beginning),
            None => *self.0 == *bucket.as_str(),
        }
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for BucketPattern {
    type Err = BucketPatternError;

    fn from_str(text: &str) -> Result<Self, BucketPatternError> {
        let name = text.strip_suffix(Self::REST).unwrap_or(text);
        let is_good = text == "*" || Bucket::new(name).is_ok();
        if is_good { Ok(Self(text.into())) } else { Err(BucketPatternError(text.into())) }
    }
}

impl TryFrom<String> for BucketPattern {
    type Error = BucketPatternError;

    fn try_from(text: String) -> Result<Self, BucketPatternError> {
        text.parse()
    }
}

impl From<BucketPattern> for String {
    fn from(pattern: BucketPattern) -> Self {
        pattern.0.as_ref().into()
    }
}

impl From<Bucket> for BucketPattern {
    fn from(bucket: Bucket) -> Self {
        Self(bucket.as_str().into())
    }
}

impl fmt::Display for BucketPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for BucketPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

/// What people call a caller: the name of a token, or the one in a client's certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct CallerName(Arc<str>);

impl CallerName {
    /// The longest one, in bytes.
    const MAX_BYTES: usize = 128;

    /// Checks and takes a name.
    ///
    /// # Errors
    /// [`NameError`] unless it has 1 to 128 bytes, no space at an end, and no control characters, which could forge lines
    /// of a log.
    pub fn new(text: &str) -> Result<Self, NameError> {
        let is_good = (1..=Self::MAX_BYTES).contains(&text.len())
            && text.trim() == text
            && !text.contains(char::is_control);
        is_good.then(|| Self(text.into())).ok_or(NameError::OF_CALLER)
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for CallerName {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        Self::new(text)
    }
}

impl TryFrom<String> for CallerName {
    type Error = NameError;

    fn try_from(text: String) -> Result<Self, NameError> {
        Self::new(&text)
    }
}

impl From<CallerName> for String {
    fn from(name: CallerName) -> Self {
        name.0.as_ref().into()
    }
}

impl fmt::Display for CallerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for CallerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", &*self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_a_name_a_beginning_or_all() {
        let has = |pattern: &str, bucket: &str| {
            let pattern: BucketPattern = pattern.parse().expect("a pattern");
            pattern.has(&Bucket::new(bucket).expect("a bucket"))
        };
        assert!(has("carts", "carts") && !has("carts", "carts2") && !has("carts", "cart"));
        assert!(has("logs-*", "logs-") && has("logs-*", "logs-2026") && !has("logs-*", "logs"));
        assert!(has("*", "a") && has("a*", "a") && !has("a*", "b"));
        for bad in ["", "**", "*a", "a*b", "a**", "-*", "a b", "a/*", "ä*", "A\n"] {
            assert!(bad.parse::<BucketPattern>().is_err(), "{bad:?}");
        }
    }

    #[test]
    fn admin_has_every_right_and_the_others_have_their_own() {
        let rights = |all: &[Right]| Rights::try_from(BTreeSet::from_iter(all.to_vec()));
        let of = |all: &[Right]| rights(all).expect("some");
        for right in Right::ALL {
            assert!(of(&[Right::Admin]).have(right));
            assert_eq!(right.name().parse(), Ok(right));
        }
        assert!(!of(&[Right::Read]).have(Right::Write));
        assert!(!of(&[Right::Read, Right::Write]).have(Right::Admin));
        assert_eq!(rights(&[]), Err(RightsError));
    }

    #[test]
    fn callers_names_can_not_forge_a_line() {
        assert_eq!(
            CallerName::new("Ada's laptop").map(String::from).as_deref(),
            Ok("Ada's laptop")
        );
        for bad in ["", " a", "a ", "a\nb", "a\u{1b}[2J", &"x".repeat(129)] {
            assert!(CallerName::new(bad).is_err(), "{bad:?}");
        }
    }
}
