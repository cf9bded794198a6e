//! Context tokens: a context that is signed for one key and given to a client.
//!
//! A token is unpadded base64url of: the version (1 byte), the canonical context, and a 16-byte keyed BLAKE3 tag over
//! the key's path and the preceding bytes.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use constant_time_eq::constant_time_eq_16;
use smallvec::SmallVec;

use super::context::Context;
use super::wire::Malformed;
use starling_types::{ClusterId, KeyPath};

#[cfg(test)]
mod tests;

/// The longest token that is accepted. Issued tokens have at most [`super::MAX_NEW_TOKEN_CHARS`] characters.
pub const MAX_TOKEN_CHARS: usize = 8 * 1024;

/// The minimum token length that the API documents. An empty context takes 24 characters.
const MIN_TOKEN_CHARS: usize = 16;

/// The largest context that a token can hold, in canonical bytes.
pub(super) const MAX_CONTEXT_BYTES: usize = context_bytes(MAX_TOKEN_CHARS);

const VERSION: u8 = 1;
const TAG_BYTES: usize = 16;

/// The largest context, in canonical bytes, that fits into a token of this length.
pub(super) const fn context_bytes(token_chars: usize) -> usize {
    token_chars / 4 * 3 - 1 - TAG_BYTES
}

/// The keys that authenticate a cluster's tokens: the first signs, all are accepted.
#[derive(Clone)]
pub struct TokenKey(SmallVec<[u8; blake3::KEY_LEN], 1>);

/// The text is not a valid token for this key. The client can read the key again to get one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Shorter than 16 or longer than 8,192 characters.
    #[error("a context has {MIN_TOKEN_CHARS} to {MAX_TOKEN_CHARS} characters, not {0}")]
    Length(usize),
    /// Not base64url without padding.
    #[error("the context is not base64url")]
    Base64,
    /// Made by another release.
    #[error("the context has version {0}, which this node does not know")]
    Version(u8),
    /// Altered, or made by another cluster, or for another key.
    #[error("the context was not made by this cluster for this key")]
    Tag,
    /// The tag is right, but the content is not a context.
    #[error("the context is malformed: {0}")]
    Malformed(#[from] Malformed),
}

impl TokenKey {
    /// Derives the key from `cluster.secret`. Nobody can forge tokens without that secret.
    pub fn from_secret(secret: &[u8]) -> Self {
        Self::one(blake3::derive_key("starling 2026 context tokens from cluster.secret", secret))
    }

    /// Derives the key from the cluster's id, if there is no `cluster.secret`. The id is public, so this guards against
    /// accidents, not against attackers.
    pub fn from_cluster_id(cluster: ClusterId) -> Self {
        let id = cluster.get().to_be_bytes();
        Self::one(blake3::derive_key("starling 2026 context tokens from the cluster id", &id))
    }

    /// Derives a key for another kind of token, so that the two kinds can't be confused.
    pub fn for_purpose(&self, purpose: &str) -> Self {
        Self(self.0.iter().map(|key| blake3::derive_key(purpose, key)).collect())
    }

    fn one(key: [u8; blake3::KEY_LEN]) -> Self {
        Self(SmallVec::from([key]))
    }

    /// Also accepts tokens that `other` accepts.
    #[must_use]
    pub fn or(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    /// Appends a tag that binds `payload` to `owner`.
    pub(crate) fn sign(&self, owner: &[u8], payload: &mut Vec<u8>) {
        let tag = tag(&self.0[0], owner, payload);
        payload.extend_from_slice(&tag);
    }

    /// Verifies a tag from [`TokenKey::sign`] and returns the payload. `None` if the tag is invalid for `owner`.
    pub(crate) fn check<'p>(&self, owner: &[u8], signed: &'p [u8]) -> Option<&'p [u8]> {
        let (payload, tag) = signed.split_last_chunk()?;
        let is_of =
            |key: &[u8; blake3::KEY_LEN]| constant_time_eq_16(&self::tag(key, owner, payload), tag);
        self.0.iter().any(is_of).then_some(payload)
    }
}

fn tag(key: &[u8; blake3::KEY_LEN], owner: &[u8], payload: &[u8]) -> [u8; TAG_BYTES] {
    let mut hasher = blake3::Hasher::new_keyed(key);
    // The length prefix makes the boundary between owner and payload unambiguous.
    hasher.update(&(owner.len() as u64).to_be_bytes()).update(owner).update(payload);
    let mut tag = [0; TAG_BYTES];
    hasher.finalize_xof().fill(&mut tag);
    tag
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(..)")
    }
}

/// Makes and opens context tokens.
#[derive(Clone, Copy, Debug)]
pub struct ContextToken;

impl ContextToken {
    /// Seals a context for the readers and writers of one key: 24 to [`MAX_TOKEN_CHARS`]
    /// characters.
    ///
    /// Covers computed by this module always fit. A larger context is truncated, which may leave extra siblings but
    /// never removes an unseen one.
    pub fn seal(context: &Context, path: &KeyPath, key: &TokenKey) -> String {
        if context.encoded_len() > MAX_CONTEXT_BYTES {
            let mut fitting = Context::new();
            fitting.take_runs(context, context, MAX_CONTEXT_BYTES);
            return seal_bytes(&fitting.to_bytes(), path, key);
        }
        seal_bytes(&context.to_bytes(), path, key)
    }

    /// Opens a token that was sealed for this key.
    ///
    /// # Errors
    /// [`TokenError`] unless [`ContextToken::seal`] produced the text for this path and signing key.
    pub fn open(text: &str, path: &KeyPath, key: &TokenKey) -> Result<Context, TokenError> {
        if !(MIN_TOKEN_CHARS..=MAX_TOKEN_CHARS).contains(&text.len()) {
            return Err(TokenError::Length(text.len()));
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| TokenError::Base64)?;
        match bytes.first() {
            Some(&VERSION) => {}
            Some(&other) => return Err(TokenError::Version(other)),
            None => return Err(TokenError::Base64),
        }
        let payload = key.check(&path.to_bytes(), &bytes).ok_or(TokenError::Tag)?;
        let context = payload.get(1..).ok_or(Malformed::Truncated)?;
        Ok(Context::from_bytes(context)?)
    }
}

fn seal_bytes(context: &[u8], path: &KeyPath, key: &TokenKey) -> String {
    let mut bytes = Vec::with_capacity(1 + context.len() + TAG_BYTES);
    bytes.push(VERSION);
    bytes.extend_from_slice(context);
    key.sign(&path.to_bytes(), &mut bytes);
    URL_SAFE_NO_PAD.encode(bytes)
}
