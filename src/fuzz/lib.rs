//! Feeds the parsers that face the network with inputs that are almost valid.
//!
//! A [`Target`] reads bytes as a node would read them from a client or a peer. It must not panic, and it checks
//! what has to hold of whatever it accepts: that it is written as it was read, that what has one form has no other,
//! and that lengths are bounded. `mutate.rs` makes the inputs: from valid ones, and from those that were
//! read in a new way. The same seed makes the same inputs. `run.rs` reads them, and measures the memory that takes.
//!
//! What is behind these parsers is tested elsewhere: nothing here keeps a state, and no input opens a connection.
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

/// The name of [`ParsedShape`] in release 0.2.0.
#[doc(hidden)]
pub use self::ParsedShape as Reading;

/// How an input was read, coarsely. A new one stands for code that no input had reached before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Shape(u64);

/// How an input was accepted, or refused.
pub type ParsedShape = Result<Shape, Shape>;

/// A parser, or several that read the same.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// What it is called.
    pub name: &'static str,
    /// Valid inputs to begin with.
    pub samples: fn() -> Vec<Vec<u8>>,
    /// Texts that mean something in such inputs.
    pub words: &'static [&'static str],
    /// Reads an input. Panics if what it accepts lacks something that must hold.
    pub read: fn(&[u8]) -> ParsedShape,
}

/// All targets.
pub fn targets() -> impl Iterator<Item = &'static Target> {
    clients::TARGETS
        .iter()
        .chain(&tokens::TARGETS)
        .chain(&peers::TARGETS)
        .chain(&documents::TARGETS)
        .chain(&indexes::TARGETS)
}

/// Names a way of reading.
fn shape(how: impl Hash) -> Shape {
    let mut hasher = DefaultHasher::new();
    how.hash(&mut hasher);
    Shape(hasher.finish())
}

/// Names an error by its kind alone: what it says of the input would make each one new.
fn kind<E>(error: E) -> Shape {
    let kind: Discriminant<E> = discriminant(&error);
    shape(kind)
}

/// A size, coarsely.
fn magnitude(bytes: usize) -> u32 {
    bytes.checked_ilog2().map_or(0, |log| log + 1)
}

fn text(bytes: &[u8]) -> Result<&str, Shape> {
    std::str::from_utf8(bytes).map_err(|_| shape("no UTF-8"))
}

fn samples(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
