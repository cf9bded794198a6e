//! Causality tracking: dots, contexts, records, and how replicas merge them.
//!
//! Invariants, checked by the property tests in `tests`:
//! - Every version of a [`Record`] has a unique [`Dot`], and the record's [`Context`] contains that dot.
//! - [`Record::merge`] is commutative, associative and idempotent. It drops a version only if the other side has seen
//!   that version's dot and no longer holds it.
//! - [`Record::update`] removes exactly the versions that the write has seen.
//! - Contexts and records have one canonical encoding, so states can be compared by their bytes or digests.
//!
//! This module uses no clock and no randomness. Callers pass in actors, floors and stamps.
//!
//! Sources: Preguiça, Baquero, Almeida et al., *Dotted Version Vectors* (2012); Almeida et al., *Scalable and Accurate
//! Causality Tracking for Eventually Consistent Stores* (2014, sections 4 and 5: update and sync on sets of dots);
//! Almeida, Shoker, Baquero, *Delta State Replicated Data Types* (2018, section 7.2: causal contexts); Kulkarni et al.,
//! *Logical Physical Clocks* (2014, section 3). Retired actors and the floor prevent Riak's bug kv679: a vnode that
//! lost history must not reuse counters.

mod attempts;
mod codec;
mod content;
mod context;
mod cover;
mod dot;
mod hlc;
mod lifespan;
mod liveness;
mod modified;
mod outline;
mod receipts;
mod record;
mod session;
mod shown;
mod summary;
mod survivors;
mod token;
mod version;
pub(crate) mod wire;

#[cfg(test)]
mod tests;

pub use codec::{
    DecodeError, FORMAT, decode_summary, decode_with_digest, encode_summary, encode_with_digest,
};
pub use content::{Content, Text, Value, WRITTEN};
pub use context::Context;
pub use cover::{
    MAX_NEW_TOKEN_CHARS, TokenRoom, token_cover_after_write, token_cover_for_get,
    token_cover_for_version,
};
pub use dot::{Dot, DotError, MAX_COUNTER};
pub use hlc::{Drift, Hlc, MAX_DRIFT_MS};
pub use liveness::Liveness;
pub use modified::Modified;
pub use outline::{BodyLengths, Outline};
pub use receipts::{Intent, MOST as MOST_RECEIPTS, REMEMBERED_MS, Receipt, Receipts};
pub use record::Record;
pub use session::{KeySession, Session, SessionSeal};
pub use shown::{Resolve, Shown};
pub use summary::Summary;
pub use survivors::{Entry, Merge, Survivors};
pub use token::{ContextToken, MAX_TOKEN_CHARS, TokenError, TokenKey};
pub use version::{EXPIRED_AT_ONCE_MS, New, Origin, Version, VersionHead};
pub use wire::Malformed;
