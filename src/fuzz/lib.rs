//! Feeds the parsers that face the network with inputs that are almost valid.
//!
//! A [`Target`] parses bytes as a node would parse them from a client or a peer. It must not panic. It also checks each
//! accepted input: the input round-trips, canonical encodings are unique, and lengths are bounded. `mutate.rs`
//! generates inputs from valid samples, and from earlier inputs that had a new parse result. The same seed generates
//! the same inputs. `run.rs` runs the targets and measures their memory use.
//!
//! The code behind these parsers is tested elsewhere: no target keeps state or opens a connection.
//!
//! This crate must never be part of a build for users.

mod clients;
mod documents;
mod indexes;
mod mutate;
mod peers;
mod run;
mod tokens;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem::{Discriminant, discriminant};

pub use run::{Failure, Fuzzing, Measure, Round, parse_hex, play, read};

/// A coarse hash of a parse result. It stands in for code coverage: a hash that has not been seen before suggests that
/// the input reached new code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Shape(u64);

/// `Ok` if the input was accepted, and `Err` if it was rejected.
pub type ParsedShape = Result<Shape, Shape>;

/// A parser, or several parsers of the same input.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub name: &'static str,
    /// Valid inputs to begin with.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// A dictionary of strings that are meaningful in these inputs.
    pub words: &'static [&'static str],
    /// Parses an input. Panics if an accepted input violates an invariant.
    pub read: fn(&[u8]) -> ParsedShape,
}

pub fn targets() -> impl Iterator<Item = &'static Target> {
    clients::TARGETS
        .iter()
        .chain(&tokens::TARGETS)
        .chain(&peers::TARGETS)
        .chain(&documents::TARGETS)
        .chain(&indexes::TARGETS)
}

/// Hashes a summary of a parse result.
fn shape(how: impl Hash) -> Shape {
    let mut hasher = DefaultHasher::new();
    how.hash(&mut hasher);
    Shape(hasher.finish())
}

/// Hashes only an error's variant. Its fields depend on the input, and would make every error look new.
fn kind<E>(error: E) -> Shape {
    let kind: Discriminant<E> = discriminant(&error);
    shape(kind)
}

/// A size on a logarithmic scale.
fn magnitude(bytes: usize) -> u32 {
    bytes.checked_ilog2().map_or(0, |log| log + 1)
}

fn text(bytes: &[u8]) -> Result<&str, Shape> {
    std::str::from_utf8(bytes).map_err(|_| shape("no UTF-8"))
}

fn samples(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
