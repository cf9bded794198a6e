//! Upper estimates of the memory that working on a document takes, so that a node can reserve it first.
//!
//! A text takes a few times its length, but a short field takes a hundred times its length. So the estimates count the
//! bytes that may begin a field or an element. That is much quicker than parsing.

use crate::causality::{Record, Version};

/// The copies of a text: parsed, in the state, in the shown JSON, and encoded.
const PER_BYTE: usize = 10;

/// A field or an element of a client's JSON.
const PER_ITEM: usize = 640;

/// An object of a client's JSON. Each map has room for eleven fields.
const PER_OBJECT: usize = 4 << 10;

/// A byte of a state that can't be part of a text, such as a count or a short length.
const PER_STRUCTURE_BYTE: usize = 384;

/// The memory for parsing an edit or a document, and for applying it.
pub fn memory_for_source(json: &[u8]) -> usize {
    // Each slash of an edit's path may create an object.
    let objects = count(json, |byte| matches!(byte, b'{' | b'/'));
    PER_BYTE * json.len() + PER_ITEM * count(json, |byte| byte == b',') + PER_OBJECT * objects
}

/// The memory for joining the versions of a document, and for showing or replacing the result.
pub fn memory_for_record(record: &Record) -> usize {
    let of_state = |state: &[u8]| {
        PER_BYTE * state.len() + PER_STRUCTURE_BYTE * count(state, |byte| byte < b' ')
    };
    record.versions().iter().filter_map(Version::value).map(|value| of_state(&value.body)).sum()
}

fn count(bytes: &[u8], counts: impl Fn(u8) -> bool) -> usize {
    // Sums of one byte let the compiler use the widest vector instructions.
    let in_chunk = |chunk: &[u8]| chunk.iter().map(|byte| u8::from(counts(*byte))).sum::<u8>();
    bytes.chunks(128).map(|chunk| usize::from(in_chunk(chunk))).sum()
}
