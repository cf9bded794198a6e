//! Hash trees over the keys of a vnode, and finding where two of them differ (Dynamo, SOSP 2007,
//! section 4.7; Merkle, *A Digital Signature Based on a Conventional Encryption Function*, 1987).
//!
//! ```text
//! root ─ branches ─ leaves ─ parts of large leaves ─ (key, digest) lists ─ records
//! ```
//!
//! A leaf is the XOR of the hashes of its (key, digest) pairs, so updating a record takes one XOR. Branches and the
//! root are XORs of the hashes of (index, child), so an update costs the same for any size of vnode. All hashes have 64
//! bits: two different vnodes compare equal with a probability of about 2^-64.

mod lists;
mod parts;
mod shape;
mod tree;

pub use lists::{Comparison, compare};
pub use parts::{LeafPart, PARTS};
pub use shape::{LeafIndex, Shape};
pub use tree::{Tree, change_hash, differing, entry_hash, packed, unpacked};
