//! Proves on a connection without TLS that both sides have the same `cluster.secret`. The secret itself is never sent.
//!
//! ```text
//! dialler                                   listener
//! Starling-Challenge: D                ─▶
//!                                      ◀─   401, Starling-Challenge: L
//! Starling-Proof: hash(dialler, D, L)  ─▶
//!                                      ◀─   101, Starling-Proof: hash(listener, D, L)
//! ```
//!
//! The hashes are keyed by the secret. The dialler sends one for each of its secrets, so a secret can be changed while
//! the cluster runs. The listener's proof comes last, so that connecting gives a stranger nothing to test guesses on.
//! A side without a secret ignores these headers, and the connection is upgraded without a proof.

use std::fmt;

use blake3::Hash;
use http::{HeaderMap, HeaderName, HeaderValue};
use rand::TryRng as _;
use rand::rngs::SysRng;

const CHALLENGE: HeaderName = HeaderName::from_static("starling-challenge");
const PROOF: HeaderName = HeaderName::from_static("starling-proof");

/// The keys that follow from a node's secrets.
#[derive(Clone, Default)]
pub struct ProofKeys(Vec<[u8; blake3::KEY_LEN]>);

impl fmt::Debug for ProofKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl ProofKeys {
    pub fn of<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let derive = |secret| blake3::derive_key("starling 2027 proofs between peers", secret);
        Self(secrets.into_iter().map(derive).collect())
    }

    /// A new challenge. `None` for a node without a secret.
    pub(super) fn challenge(&self) -> Option<Challenge> {
        if self.0.is_empty() {
            return None;
        }
        let mut bytes = [0; blake3::OUT_LEN];
        SysRng.try_fill_bytes(&mut bytes).expect("a node starts only with the system's randomness");
        Some(Challenge(bytes.into()))
    }
}

/// Random bytes that one side has chosen for one connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Challenge(Hash);

impl Challenge {
    pub(super) fn read(headers: &HeaderMap) -> Option<Self> {
        hashes(headers, CHALLENGE).next().map(Self)
    }

    pub(super) fn write(self, headers: &mut HeaderMap) {
        headers.insert(CHALLENGE, value_of(self.0));
    }
}

/// The author of a proof. It is hashed too, so that nobody can send a proof back to its author.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Dialler = 1,
    Listener = 2,
}

/// Both challenges of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Challenges {
    pub(super) of_dialler: Challenge,
    pub(super) of_listener: Challenge,
}

impl Challenges {
    /// Adds one proof for each key.
    pub(super) fn prove(self, side: Side, keys: &ProofKeys, headers: &mut HeaderMap) {
        for proof in self.proofs(side, keys) {
            headers.append(PROOF, value_of(proof));
        }
    }

    /// Whether the headers have a proof of `side` for any of the keys. Hashes are compared in constant time.
    pub(super) fn is_proved(self, side: Side, keys: &ProofKeys, headers: &HeaderMap) -> bool {
        self.proofs(side, keys).any(|proof| hashes(headers, PROOF).any(|sent| sent == proof))
    }

    fn proofs(self, side: Side, keys: &ProofKeys) -> impl Iterator<Item = Hash> {
        keys.0.iter().map(move |key| {
            let mut hasher = blake3::Hasher::new_keyed(key);
            hasher.update(&[side as u8]);
            hasher.update(self.of_dialler.0.as_bytes());
            hasher.update(self.of_listener.0.as_bytes());
            hasher.finalize()
        })
    }
}

fn hashes(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = Hash> {
    headers.get_all(name).into_iter().filter_map(|value| Hash::from_hex(value.as_bytes()).ok())
}

fn value_of(hash: Hash) -> HeaderValue {
    HeaderValue::from_bytes(hash.to_hex().as_bytes()).expect("plain ASCII")
}
