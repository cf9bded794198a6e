//! Fast conversions between numbers, bytes and text, for the request path. `std::fmt` takes several times as long.

use std::fmt;
use std::sync::LazyLock;

use base64::engine::general_purpose::{GeneralPurposeConfig, PAD};
use base64::engine::{DecodePaddingMode, Simd};
use data_encoding::HEXLOWER;
use serde::de::{self, Visitor};

/// Standard base64, using SIMD where available. Encodes with padding, and decodes with or without it.
pub static BASE64: LazyLock<Simd> = LazyLock::new(|| {
    let any_padding = GeneralPurposeConfig::with_decode_padding_mode;
    Simd::standard(any_padding(PAD, DecodePaddingMode::Indifferent))
});

/// The 32 hexadecimal digits of a number, in lower case.
#[derive(Clone, Copy, Debug)]
pub struct Hex([u8; 32]);

impl Hex {
    pub fn new(number: u128) -> Self {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut digits = [0; 32];
        for (two, byte) in digits.as_chunks_mut().0.iter_mut().zip(number.to_be_bytes()) {
            *two = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]];
        }
        Self(digits)
    }

    /// The last `count` digits.
    pub fn last(&self, count: usize) -> &str {
        str::from_utf8(&self.0[self.0.len() - count..]).expect("digits are ASCII")
    }
}

/// A serde visitor that parses a string with the given function. `try_from = "String"` would make an extra copy.
pub(crate) struct Parsed<F>(pub F);

impl<T, E: fmt::Display, F: FnOnce(&str) -> Result<T, E>> Visitor<'_> for Parsed<F> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<D: de::Error>(self, text: &str) -> Result<T, D> {
        (self.0)(text).map_err(D::custom)
    }
}

/// Reads exactly `N` bytes from hexadecimal digits in lower case.
pub fn decode_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    let is_read =
        digits.len() == 2 * N && HEXLOWER.decode_mut(digits.as_bytes(), &mut bytes).is_ok();
    is_read.then_some(bytes)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    #[test]
    fn digits_match_std_formatting() {
        for number in [0, 1, 0xab, u128::MAX, 0x0123_4567_89ab_cdef_0f1e_2d3c_4b5a_6978] {
            assert_eq!(Hex::new(number).last(32), format!("{number:032x}"));
            assert_eq!(Hex::new(number).last(16), format!("{:016x}", number as u64));
        }
    }

    #[test]
    fn hex_must_be_lower_case_and_of_the_exact_length() {
        assert_eq!(decode_hex("00ab"), Some([0, 0xab]));
        for wrong in ["", "0ab", "00abc", "00ab0", "00AB", "+0ab", "00 ab", "0xab", "00äb"] {
            assert_eq!(decode_hex::<2>(wrong), None, "{wrong:?}");
        }
    }

    #[test]
    fn base64_matches_the_standard_encoding() {
        for len in 0..300 {
            let bytes: Vec<u8> = (0..len).map(|i| (i * 7 + len) as u8).collect();
            let text = STANDARD.encode(&bytes);
            assert_eq!(BASE64.encode(&bytes), text);
            assert_eq!(BASE64.decode(&text).as_ref(), Ok(&bytes));
            assert_eq!(BASE64.decode(text.trim_end_matches('=')), Ok(bytes));
        }
        assert!(BASE64.decode("ab-_").is_err());
    }
}
