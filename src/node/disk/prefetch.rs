//! Rules for reading many keys, so that their disk reads overlap and a cached key waits for none of them.

use std::time::Duration;

/// How many keys a loop prefetches at once. More might push each other out of a small cache.
const WARMED: usize = 64;

/// How long cached keys wait for the disk reads of other requests in their bundle. A fast disk is done by then, so
/// that the bundle stays whole.
pub const COLD_WAIT: Duration = Duration::from_millis(2);

/// The items to prefetch, in a loop that reads `items` one by one and is now at `index`.
pub fn next_to_warm<T>(index: usize, items: &[T]) -> Option<&[T]> {
    let next = &items[index..items.len().min(index + WARMED)];
    (index.is_multiple_of(WARMED) && next.len() > 1).then_some(next)
}
