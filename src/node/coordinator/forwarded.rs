//! Remembers recent forwarded writes, so that one that arrives twice is not minted twice
//! (correctness, section 2, "Who mints").
//!
//! A connection delivers a request at most once, and no node sends one twice to the same replica.
//! So this is a second line of defence, and its memory is bounded.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashSet;
use parking_lot::Mutex;
use tokio::time::Instant;

use starling_types::OperationId;

/// How long an operation is remembered. This must exceed the longest request timeout.
const REMEMBERED_FOR: Duration = Duration::from_secs(70);

/// The maximum number of remembered operations. The oldest are evicted first.
const MAX_REMEMBERED: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct Forwarded {
    recent: Mutex<Recent>,
}

#[derive(Debug, Default)]
struct Recent {
    known: HashSet<OperationId>,
    by_age: VecDeque<(Instant, OperationId)>,
}

impl Forwarded {
    /// Remembers operations. True if all arrive for the first time, as far as is remembered.
    pub(crate) fn are_first(&self, operations: impl IntoIterator<Item = OperationId>) -> bool {
        let now = Instant::now();
        let mut are_first = true;
        let mut recent = self.recent.lock();
        for operation in operations {
            recent.forget(now);
            match recent.known.insert(operation) {
                true => recent.by_age.push_back((now, operation)),
                false => are_first = false,
            }
        }
        are_first
    }
}

impl Recent {
    fn forget(&mut self, now: Instant) {
        while let Some((at, operation)) = self.by_age.front().copied() {
            if now - at < REMEMBERED_FOR && self.by_age.len() < MAX_REMEMBERED {
                return;
            }
            self.by_age.pop_front();
            self.known.remove(&operation);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_operation_is_known_for_a_while_and_memory_is_bounded() {
        let forwarded = Forwarded::default();
        let operation = OperationId::new(1);
        assert!(forwarded.are_first([operation]));
        assert!(!forwarded.are_first([operation]));
        tokio::time::advance(REMEMBERED_FOR).await;
        assert!(forwarded.are_first([operation]));
        (2..MAX_REMEMBERED as u128 * 2)
            .for_each(|i| assert!(forwarded.are_first([OperationId::new(i)])));
        assert_eq!(forwarded.recent.lock().known.len(), MAX_REMEMBERED);
    }
}
