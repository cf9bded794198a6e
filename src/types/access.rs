//! Access control: rights, and the buckets that they apply to.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::names::{Bucket, NameError};

/// Whether a node authenticates callers. A stricter mode is greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AuthMode {
    /// A request needs no token. If it has one, the token's rights apply.
    #[default]
    Off,
    /// Requests without a token or without a right are served, but counted and logged.
    Warn,
    /// Only authorized requests are served.
    Enforce,
}

impl AuthMode {
    /// The inverse of [`Self::name`].
    pub fn named(name: &str) -> Option<Self> {
        [Self::Off, Self::Warn, Self::Enforce].into_iter().find(|mode| mode.name() == name)
    }

    /// The name in settings and in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Warn => "warn",
            Self::Enforce => "enforce",
        }
    }
}

/// The permission for one kind of request.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum Right {
    /// GET and HEAD of keys, listing keys, and looking up their replicas.
    Read,
    /// PUT, POST, PATCH and DELETE of keys.
    Write,
    /// Everything, in all buckets.
    Admin,
    /// Reading the stored records of shared buckets, for another site.
    Replicate,
}

impl Right {
    /// The rights that exist at every feature level. Rights that were added later are implied by `Admin`.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// The name in the API.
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

/// The text is not the name of a [`Right`].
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

/// [`Rights`] can't be empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`rights` is empty; give at least one of read, write, admin and replicate")]
pub struct RightsError;

impl Rights {
    /// Every right there is.
    pub fn all() -> Self {
        Self(Right::ALL.into())
    }

    /// Whether `right` is granted, directly or through `Admin`.
    pub fn have(&self, right: Right) -> bool {
        self.0.contains(&right) || self.0.contains(&Right::Admin)
    }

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

/// A bucket's name (`carts`), a prefix of names (`logs-*`), or all buckets (`*`).
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct BucketPattern(Arc<str>);

/// The text is not a valid [`BucketPattern`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a bucket pattern; use a bucket's name, a prefix followed by * (logs-*), or * for all"
)]
pub struct BucketPatternError(String);

impl BucketPattern {
    /// The wildcard that follows a prefix.
    const REST: char = '*';

    /// All buckets.
    pub fn all() -> Self {
        Self("*".into())
    }

    /// Whether this stands for all buckets.
    pub fn is_all(&self) -> bool {
        &*self.0 == "*"
    }

    /// Whether the pattern matches a bucket.
    pub fn has(&self, bucket: &Bucket) -> bool {
        match self.0.strip_suffix(Self::REST) {
            Some(beginning) => bucket.as_str().starts_with(beginning),
            None => *self.0 == *bucket.as_str(),
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for BucketPattern {
    type Err = BucketPatternError;

    fn from_str(text: &str) -> Result<Self, BucketPatternError> {
        let name = text.trim_suffix(Self::REST);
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

/// A caller's name: the name of a token, or the name in a client certificate.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "String", into = "String")]
#[schemars(inline)]
pub struct CallerName(Arc<str>);

impl CallerName {
    const MAX_BYTES: usize = 128;

    /// Validates a name.
    ///
    /// # Errors
    /// [`NameError`] unless the name has 1 to 128 bytes, no leading or trailing space, and no control characters, which
    /// could forge log lines.
    pub fn new(text: &str) -> Result<Self, NameError> {
        let is_good = (1..=Self::MAX_BYTES).contains(&text.len())
            && text.trim() == text
            && !text.contains(char::is_control);
        is_good.then(|| Self(text.into())).ok_or(NameError::OF_CALLER)
    }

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
    fn a_pattern_is_a_name_a_prefix_or_a_wildcard() {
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
    fn a_caller_name_cannot_forge_a_log_line() {
        assert_eq!(
            CallerName::new("Ada's laptop").map(String::from).as_deref(),
            Ok("Ada's laptop")
        );
        for bad in ["", " a", "a ", "a\nb", "a\u{1b}[2J", &"x".repeat(129)] {
            assert!(CallerName::new(bad).is_err(), "{bad:?}");
        }
    }
}
