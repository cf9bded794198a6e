//! The checksum of records and of messages between nodes.

use twox_hash::XxHash3_64;

/// Computes xxh3-64. Unlike `xxhash_rust`, this uses AVX2 if the processor has it, which is faster for long inputs.
pub fn checksum_of(bytes: &[u8]) -> u64 {
    XxHash3_64::oneshot(bytes)
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn checksums_equal_those_of_earlier_releases_at_any_length_and_alignment() {
        let bytes: Vec<u8> =
            (0..1_u32 << 18).flat_map(|i| xxh3_64(&i.to_be_bytes()).to_be_bytes()).collect();
        for length in (0..=4_200).chain([65_535, 65_536, 65_537, 1 << 20]) {
            let input = &bytes[length % 61..][..length];
            assert_eq!(checksum_of(input), xxh3_64(input), "{length} bytes");
        }
    }
}
