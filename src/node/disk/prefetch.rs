//! Lets the disk reads of a loop over many keys overlap.

/// How many keys a loop prefetches at once. More might push each other out of a small cache.
const WARMED: usize = 64;

/// The items to prefetch, in a loop that reads `items` one by one and is now at `index`.
pub(crate) fn next_to_warm<T>(index: usize, items: &[T]) -> Option<&[T]> {
    let next = &items[index..items.len().min(index + WARMED)];
    (index.is_multiple_of(WARMED) && next.len() > 1).then_some(next)
}
