//! The tokens that a session keeps.

use std::collections::HashMap;
use std::sync::Arc;

use lru::LruCache;

use super::KeyName;
use crate::Error;

pub(crate) const NEW: &str = "new";

const MOST_KEYS: usize = 10_000;
/// The first character of a token that covers a whole exact bucket. Among such tokens, newer ones sort after older
/// ones.
const EXACT_MARK: char = 'x';

/// Holds one token per exact bucket, and one per recently used key of the other buckets.
pub(crate) struct SessionTokens {
    of_keys: LruCache<KeyName, String>,
    of_buckets: HashMap<Arc<str>, String>,
}

impl Default for SessionTokens {
    fn default() -> Self {
        // A bounded cache would allocate its full capacity at once, and most sessions use few keys. So `store` enforces
        // the bound instead.
        Self { of_keys: LruCache::unbounded(), of_buckets: HashMap::new() }
    }
}

impl SessionTokens {
    pub(crate) fn of_bucket(&self, bucket: &str) -> Option<String> {
        self.of_buckets.get(bucket).cloned()
    }

    pub(crate) fn of_key(&self, name: &KeyName) -> String {
        // Prefer the key's token. The bucket's token may be damaged or outdated, because the application can supply it
        // through `resume`, for example from a cookie.
        let token = self.of_keys.peek(name).or_else(|| self.of_buckets.get(&name.bucket));
        token.map_or(NEW, String::as_str).to_owned()
    }

    pub(crate) fn advance_bucket(&mut self, bucket: &Arc<str>, token: &str) {
        let kept = self.of_buckets.entry(Arc::clone(bucket)).or_default();
        if token > kept.as_str() {
            token.clone_into(kept);
        }
    }

    /// Stores the token from a response, unless `resume` replaced the key's token while the request was in flight.
    pub(super) fn advance(&mut self, name: &KeyName, sent: &str, received: Option<&str>) {
        let Some(received) = received else { return };
        if !received.starts_with(EXACT_MARK) {
            if sent.starts_with(EXACT_MARK) {
                // The exact bucket was dropped, and an ordinary one has its name.
                self.of_buckets.remove(&name.bucket);
            } else if self.of_keys.peek(name).is_some_and(|kept| kept != sent) {
                return;
            }
        }
        self.store(name, received);
    }

    /// Stores a token from another session. Validates it first, because it may come from a cookie and will be sent in a
    /// header.
    pub(crate) fn resume(&mut self, name: &KeyName, token: &str) -> Result<(), Error> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        if token.is_empty() || !token.bytes().all(is_allowed) {
            let why = "this is not a session token: pass the result of token(key), or \"new\"";
            return Err(Error::Invalid(why.into()));
        }
        if token == NEW {
            self.of_keys.pop(name);
            self.of_buckets.remove(&name.bucket);
        } else {
            self.store(name, token);
        }
        Ok(())
    }

    fn store(&mut self, name: &KeyName, token: &str) {
        if token.starts_with(EXACT_MARK) {
            self.of_keys.pop(name);
            self.advance_bucket(&name.bucket, token);
            return;
        }
        self.of_keys.put(name.clone(), token.into());
        if self.of_keys.len() > MOST_KEYS {
            self.of_keys.pop_lru();
        }
    }
}
