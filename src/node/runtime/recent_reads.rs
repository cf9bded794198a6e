//! Remembers recent quorum reads, called *proofs*. If a later read returns everything that a proof returned, that read
//! is no staler than the proof's age (correctness, section 17).

use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;

/// Beyond this number, the least recently used proof is forgotten.
const MAX_PROOFS: usize = 65_536;

/// The result of a quorum read. It includes every write that was acknowledged at quorum before the read began.
#[derive(Clone, Debug)]
pub(crate) struct ReadProof<T> {
    pub result: T,
    /// When the read began, by [`Clock::steady`](super::seams::Clock::steady).
    pub begun: Duration,
}

/// Proofs, by a hash of the key or the group that was read.
#[derive(Debug)]
pub(crate) struct RecentReads<T>(Mutex<LruCache<u128, ReadProof<T>>>);

impl<T> Default for RecentReads<T> {
    fn default() -> Self {
        // `remember` enforces the size limit, because `LruCache::new` would allocate its whole table at once.
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl<T: Clone> RecentReads<T> {
    /// Returns a proof's result and age in ms, unless it is older than `bound_ms`. The age is at least 1, because 0
    /// stands for a quorum read.
    pub(crate) fn within(&self, hash: u128, bound_ms: u32, now: Duration) -> Option<(T, u32)> {
        let mut proofs = self.0.lock();
        let proof = proofs.get(&hash)?;
        let age_ms =
            u32::try_from(now.saturating_sub(proof.begun).as_nanos().div_ceil(1_000_000)).ok()?;
        (age_ms <= bound_ms).then(|| (proof.result.clone(), age_ms.max(1)))
    }

    /// Stores a proof, unless a newer one is stored.
    pub(crate) fn remember(&self, hash: u128, proof: ReadProof<T>) {
        let mut proofs = self.0.lock();
        if proofs.get(&hash).is_none_or(|known| known.begun <= proof.begun) {
            proofs.put(hash, proof);
        }
        if proofs.len() > MAX_PROOFS {
            proofs.pop_lru();
        }
    }

    pub(crate) fn forget(&self, hash: u128) {
        self.0.lock().pop(&hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_holds_up_to_the_bound_and_an_older_one_does_not_replace_it() {
        let reads = RecentReads::default();
        let ms = Duration::from_millis;
        reads.remember(1, ReadProof { result: "later", begun: ms(5) });
        reads.remember(1, ReadProof { result: "earlier", begun: ms(4) });
        assert_eq!(reads.within(1, 10, ms(5)), Some(("later", 1)));
        assert_eq!(reads.within(1, 10, ms(15)), Some(("later", 10)));
        assert_eq!(reads.within(1, 10, ms(15) + Duration::from_nanos(1)), None);
    }

    #[test]
    fn the_least_recently_used_proof_is_forgotten_first() {
        let reads = RecentReads::default();
        for hash in 0..=MAX_PROOFS as u128 {
            reads.remember(hash, ReadProof { result: (), begun: Duration::ZERO });
            assert!(reads.within(0, 1, Duration::ZERO).is_some());
        }
        assert_eq!(reads.within(1, 1, Duration::ZERO), None);
        assert_eq!(reads.0.lock().len(), MAX_PROOFS);
    }
}
