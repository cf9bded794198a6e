//! Session tokens. A token records which writes a client has seen, so that its next request returns nothing older
//! (correctness, section 17).
//!
//! - In an ordinary bucket, a token is valid for one key. It is the base64url of a version byte, a postcard-encoded
//!   [`KeySession`], and a signature that binds it to the cluster and the key.
//! - In an exact bucket, a token is valid for the whole bucket. It starts with `x` and the revision in 14 hex digits.
//!   The rest is the base64url of the group's id and a signature that binds it to the cluster and the bucket.
//!
//! So a client can recognize an exact bucket's token by the `x`, and find the later of two by comparing them as
//! strings.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

use super::{Context, Entry, Survivors, TokenKey};
use starling_types::{Bucket, ClusterId, GroupId, Key, KeyPath};

/// The first byte of a token. In base64url it yields a leading `A`, which can't be confused with [`EXACT_MARK`].
const VERSION: u8 = 1;

const EXACT_MARK: char = 'x';

/// Revisions stay below 2^53.
const REVISION_DIGITS: usize = 14;

/// The writes that a client has seen, and that its next request must not miss.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Session {
    /// The client has seen nothing yet.
    New,
    /// In an ordinary bucket.
    OfKey(KeySession),
    /// In an exact bucket: the group, and a revision.
    OfBucket(GroupId, u64),
}

/// The session of one key in an ordinary bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeySession {
    /// The dots of all versions in the last request's result, including tombstones.
    pub dots: Context,
    /// The newest stamp of those versions, in ms since 1970.
    pub newest_ms: u64,
    /// The time against which the request checked expiries, in ms since 1970.
    pub time_ms: u64,
    /// The number of bucket drops that had finished by then.
    pub finished_drops: u64,
}

impl KeySession {
    /// The session after a request whose result was `record`.
    pub fn of<E: Entry>(record: &Survivors<E>, time_ms: u64, finished_drops: u64) -> Self {
        let newest_ms = record.heads().map(|head| head.stamp.wall_ms()).max().unwrap_or_default();
        Self { dots: record.dots().collect(), newest_ms, time_ms, finished_drops }
    }
}

impl Session {
    /// The revision that the session has seen of a group; 0 if it has seen none.
    pub fn revision_in(&self, group: GroupId) -> u64 {
        match self {
            Self::OfBucket(seen, revision) if *seen == group => *revision,
            _ => 0,
        }
    }
}

/// Signs and verifies a cluster's session tokens. It uses a separate signing key, so that a session token is never
/// accepted as a context token.
#[derive(Debug)]
pub struct SessionSeal {
    key: TokenKey,
    cluster: ClusterId,
}

impl SessionSeal {
    /// Derives the signing key from the key of context tokens.
    pub fn new(key: &TokenKey, cluster: ClusterId) -> Self {
        Self { key: key.for_purpose("starling 2026 session tokens"), cluster }
    }

    /// The token for one key of an ordinary bucket.
    pub fn for_key(&self, path: &KeyPath, session: &KeySession) -> String {
        self.seal(&self.owner(&path.bucket, Some(&path.key), ""), session)
    }

    /// The token for a whole exact bucket.
    pub fn for_bucket(&self, bucket: &Bucket, group: GroupId, revision: u64) -> String {
        let digits = format!("{revision:0REVISION_DIGITS$x}");
        format!("{EXACT_MARK}{digits}{}", self.seal(&self.owner(bucket, None, &digits), &group))
    }

    /// Parses a token, or the word `new`. `key` is `None` for a listing. Returns `None` if the token was not sealed for
    /// this bucket and key.
    pub fn open(&self, text: &str, bucket: &Bucket, key: Option<&Key>) -> Option<Session> {
        if text == "new" {
            return Some(Session::New);
        }
        let Some(rest) = text.strip_prefix(EXACT_MARK) else {
            return self.unseal(&self.owner(bucket, key, ""), text).map(Session::OfKey);
        };
        let (digits, sealed) = rest.split_at_checked(REVISION_DIGITS)?;
        let group = self.unseal(&self.owner(bucket, None, digits), sealed)?;
        Some(Session::OfBucket(group, u64::from_str_radix(digits, 16).ok()?))
    }

    fn owner(&self, bucket: &Bucket, key: Option<&Key>, digits: &str) -> Vec<u8> {
        postcard::to_vec(&(self.cluster, bucket, key, digits)).expect("plain data always encodes")
    }

    fn seal(&self, owner: &[u8], content: &impl Serialize) -> String {
        let mut bytes = postcard::to_vec(&(VERSION, content)).expect("plain data always encodes");
        self.key.sign(owner, &mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn unseal<T: serde::de::DeserializeOwned>(&self, owner: &[u8], text: &str) -> Option<T> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        postcard::from_bytes(self.key.check(owner, &bytes)?.strip_prefix(&[VERSION])?).ok()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{prop_assert_eq, proptest};

    use super::*;
    use crate::causality::{ContextToken, Dot};
    use starling_types::ActorId;

    fn seal(cluster: u128) -> SessionSeal {
        SessionSeal::new(&TokenKey::from_secret(b"secret"), ClusterId::new(cluster))
    }

    fn path(bucket: &str, key: &str) -> KeyPath {
        KeyPath {
            bucket: Bucket::new(bucket).unwrap(),
            key: Key::new(key.as_bytes().to_vec()).unwrap(),
        }
    }

    fn open(cluster: u128, token: &str, path: &KeyPath) -> Option<Session> {
        seal(cluster).open(token, &path.bucket, Some(&path.key))
    }

    fn session() -> KeySession {
        let dots = [Dot::new(ActorId::new(u64::MAX), 7).unwrap()].into_iter().collect();
        KeySession { dots, newest_ms: 1 << 41, time_ms: 1 << 41, finished_drops: 2 }
    }

    #[test]
    fn a_token_opens_only_for_its_key_and_cluster_and_never_as_a_context() {
        let own = path("b", "k");
        let token = seal(1).for_key(&own, &session());
        assert!(token.len() <= 64, "{token}");
        assert_eq!(open(1, &token, &own), Some(Session::OfKey(session())));
        assert_eq!(open(2, &token, &own), None);
        assert_eq!(open(1, &token, &path("b", "other")), None);
        assert_eq!(open(1, &token, &path("other", "k")), None);
        assert!(ContextToken::open(&token, &own, &TokenKey::from_secret(b"secret")).is_err());
    }

    #[test]
    fn a_changed_or_shortened_token_is_refused() {
        let own = path("b", "k");
        for token in
            [seal(1).for_key(&own, &session()), seal(1).for_bucket(&own.bucket, GroupId::new(3), 9)]
        {
            for at in 0..token.len() {
                for other in ["1", "ä", ""].into_iter().filter(|it| **it != token[at..=at]) {
                    assert_eq!(
                        open(1, &[&token[..at], other, &token[at + 1..]].concat(), &own),
                        None
                    );
                }
                assert_eq!(open(1, &token[..at], &own), None);
            }
        }
    }

    proptest! {
        #[test]
        fn tokens_of_an_exact_bucket_hold_for_any_key_and_sort_by_revision(one in 0..1_u64 << 53, shift in 0..53) {
            let own = path("b", "any");
            let group = GroupId::new(3);
            let other = one >> shift;
            let token = |revision| seal(1).for_bucket(&own.bucket, group, revision);
            prop_assert_eq!(open(1, &token(one), &own), Some(Session::OfBucket(group, one)));
            prop_assert_eq!(open(1, &token(one), &path("other", "any")), None);
            prop_assert_eq!(token(one).cmp(&token(other)), one.cmp(&other));
        }
    }
}
