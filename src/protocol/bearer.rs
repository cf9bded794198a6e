//! The tokens with which clients call: `starling_<id>_<secret>`, both in lower-case hex. The id is no secret, so that one
//! that leaked can be found and revoked. Only hashes of secrets are kept. A secret is 32 random bytes, so a plain hash is
//! as good as a slow one.

use std::fmt;
use std::sync::OnceLock;

use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};

use starling_types::TokenId;
use starling_types::text::decode_hex;

/// What every token begins with, for those who look for leaked ones.
const PREFIX: &str = "starling_";

/// How many digits an id has.
const ID_DIGITS: usize = 16;

/// How many bytes a secret has.
pub const SECRET_BYTES: usize = 32;

/// A token as its holder has it. Nothing but [`BearerToken::reveal`] shows the secret.
#[derive(Clone)]
pub struct BearerToken {
    id: TokenId,
    secret: [u8; SECRET_BYTES],
    /// Once it was asked for.
    hash: OnceLock<TokenHash>,
}

/// What is kept of a token.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TokenHash([u8; blake3::OUT_LEN]);

/// A token with all rights, as others know it: each node has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminToken {
    /// Its id.
    pub id: TokenId,
    /// What it is recognised by.
    pub hash: TokenHash,
}

impl BearerToken {
    /// Takes random numbers.
    pub const fn new(id: TokenId, secret: [u8; SECRET_BYTES]) -> Self {
        Self { id, secret, hash: OnceLock::new() }
    }

    /// Reads what [`BearerToken::reveal`] writes; `None` for anything else.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) = text.strip_prefix(PREFIX)?.split_at_checked(ID_DIGITS)?;
        let secret = decode_hex(secret.strip_prefix('_')?)?;
        TokenId::parse_hex(id).map(|id| Self::new(id, secret))
    }

    /// The whole text, for its holder alone.
    pub fn reveal(&self) -> String {
        format!("{PREFIX}{}_{}", self.id, HEXLOWER.encode(&self.secret))
    }

    /// Its id.
    pub const fn id(&self) -> TokenId {
        self.id
    }

    /// What is kept of it.
    pub fn hash(&self) -> TokenHash {
        *self.hash.get_or_init(|| {
            let mut hasher = blake3::Hasher::new_derive_key("starling access token, version 1");
            hasher.update(&self.id.get().to_be_bytes()).update(&self.secret);
            TokenHash(*hasher.finalize().as_bytes())
        })
    }

    /// What others know of it, if it is a node's own.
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
    /// Whether this is the hash of a token. Takes the same time for all wrong ones.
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
    fn a_token_is_read_as_it_was_written_and_nothing_else_is() {
        let text = token(0xab, 7).reveal();
        assert_eq!(text, format!("starling_00000000000000ab_{}", "07".repeat(32)));
        let read = BearerToken::parse(&text).expect("as written");
        assert!(read.id() == TokenId::new(0xab) && read.hash() == token(0xab, 7).hash());
        let short = &text[..text.len() - 1];
        let long = format!("{text}0");
        for wrong in ["", "starling_", "starling__", &text[1..], short, &long, " starling_1_2"] {
            assert!(BearerToken::parse(wrong).is_none(), "{wrong:?}");
        }
        let (lower, capital) =
            (token(1, 0xab).reveal(), token(1, 0xab).reveal().replace("ab", "AB"));
        assert!(BearerToken::parse(&lower).is_some() && BearerToken::parse(&capital).is_none());
    }

    #[test]
    fn a_hash_is_of_one_id_and_one_secret() {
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
