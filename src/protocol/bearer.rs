//! Bearer tokens of clients: `starling_<id>_<secret>`, both parts in lower-case hex. The id is public, so that a leaked
//! token can be identified and revoked. Only hashes of secrets are stored. A secret is 32 random bytes, so a fast hash
//! is as safe as a slow one.

use std::fmt;
use std::sync::OnceLock;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use starling_types::TokenId;
use starling_types::text::decode_hex;

/// A fixed prefix lets secret scanners find leaked tokens.
const PREFIX: &str = "starling_";

const ID_DIGITS: usize = 16;

pub const SECRET_BYTES: usize = 32;

/// A token including its secret. Only [`BearerToken::reveal`] exposes the secret.
#[derive(Clone)]
pub struct BearerToken {
    id: TokenId,
    secret: [u8; SECRET_BYTES],
    /// Computed on first use.
    hash: OnceLock<TokenHash>,
}

/// The hash that is stored in place of a token's secret.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenHash([u8; blake3::OUT_LEN]);

/// The id and hash of a token with all rights. Each node has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminToken {
    pub id: TokenId,
    pub hash: TokenHash,
}

impl BearerToken {
    /// The caller must supply a random id and secret.
    pub const fn new(id: TokenId, secret: [u8; SECRET_BYTES]) -> Self {
        Self { id, secret, hash: OnceLock::new() }
    }

    /// Parses the output of [`BearerToken::reveal`]. `None` for anything else.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.strip_prefix(PREFIX)?.split_at_checked(ID_DIGITS)?;
        let secret = decode_hex(secret.strip_prefix('_')?)?;
        TokenId::parse_hex(id).map(|id| Self::new(id, secret))
    }

    /// The token's text, including the secret. Show it only to the token's owner.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}_{}", self.id, HEXLOWER.encode(&self.secret))
    }

    pub const fn id(&self) -> TokenId {
        self.id
    }

    /// The hash of the id and the secret.
    pub fn hash(&self) -> TokenHash {
        *self.hash.get_or_init(|| {
            let mut hasher = blake3::Hasher::new_derive_key("starling access token, version 1");
            hasher.update(&self.id.get().to_be_bytes()).update(&self.secret);
            TokenHash(*hasher.finalize().as_bytes())
        })
    }

    /// The form in which a node shares its admin token with other nodes.
    pub fn as_admin(&self) -> AdminToken {
        AdminToken { id: self.id, hash: self.hash() }
    }
}

impl fmt::Debug for BearerToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BearerToken({})", self.id)
    }
}

impl TokenHash {
    /// Whether this is the hash of `token`. Compares in constant time.
    pub fn is_of(&self, token: &BearerToken) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(token.hash().0)
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(id: u64, secret: u8) -> BearerToken {
        BearerToken::new(TokenId::new(id), [secret; SECRET_BYTES])
    }

    #[test]
    fn tokens_round_trip_and_invalid_text_is_rejected() {
        let text = token(0xab, 7).reveal();
        assert_eq!(text, format!("starling_00000000000000ab_{}", "07".repeat(32)));
        let read = BearerToken::parse(&text).expect("as written");
        assert!(read.id() == TokenId::new(0xab) && read.hash() == token(0xab, 7).hash());
        let short = &text[..text.len() - 1];
        let long = format!("{text}0");
        for wrong in ["", "starling_", "starling__", &text[1..], short, &long, " starling_1_2"] {
            assert!(BearerToken::parse(wrong).is_none(), "{wrong:?}");
        }
        let lower = token(1, 0xab).reveal();
        let capital = token(1, 0xab).reveal().replace("ab", "AB");
        assert!(BearerToken::parse(&lower).is_some() && BearerToken::parse(&capital).is_none());
    }

    #[test]
    fn the_hash_covers_both_id_and_secret() {
        let hash = token(1, 7).hash();
        assert!(hash.is_of(&token(1, 7)));
        assert!(!hash.is_of(&token(1, 8)) && !hash.is_of(&token(2, 7)));
    }

    #[test]
    fn nothing_shows_a_secret_by_accident() {
        let shown = format!("{:?} {:?}", token(1, 0xab), token(1, 0xab).as_admin());
        assert!(!shown.contains("abab") && !shown.contains("171"), "{shown}");
    }
}
