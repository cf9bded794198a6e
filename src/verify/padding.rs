//! Makes values large. The history has each value without its padding.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

/// Separates a value from its padding. No value of a workload has it.
const MARK: char = '~';

/// Extends a value to about `bytes`, by its length and by text that depends on both.
pub(crate) fn pad(value: &str, bytes: usize) -> String {
    if bytes <= value.len() {
        return value.into();
    }
    let seed =
        value.bytes().fold(bytes as u64, |seed, byte| seed.wrapping_mul(31) ^ u64::from(byte));
    let mut filler = vec![0; bytes - value.len()];
    StdRng::seed_from_u64(seed).fill_bytes(&mut filler);
    filler.iter_mut().for_each(|byte| *byte = b'0' + *byte % 64);
    format!("{value}{MARK}{bytes}{MARK}{}", String::from_utf8_lossy(&filler))
}

/// The reverse of [`pad`]. If the padding is wrong, the result is a value that nobody has written.
pub(crate) fn unpad(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let Some((value, rest)) = text.split_once(MARK) else { return text.into_owned() };
    let bytes = rest.split_once(MARK).and_then(|(bytes, _)| bytes.parse().ok());
    match bytes.is_some_and(|bytes| bytes <= body.len() && pad(value, bytes) == text) {
        true => value.into(),
        false => format!("{value} with wrong padding"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_intact_padding_is_removed() {
        assert_eq!(unpad(pad("v1", 0).as_bytes()), "v1");
        let padded = pad("v1", 1_000).into_bytes();
        assert!(padded.len() >= 1_000);
        assert_eq!(unpad(&padded), "v1");
        let mut changed = padded.clone();
        changed[500] ^= 1;
        for wrong in [&changed[..], &padded[..900]] {
            assert_eq!(unpad(wrong), "v1 with wrong padding");
        }
    }
}
