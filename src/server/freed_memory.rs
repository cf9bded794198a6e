//! Returns freed memory to the system before the node runs out of it.
//!
//! The allocator keeps freed pages for ten seconds, because most are soon reused. Each arena keeps its own pages, and
//! there are four arenas per processor. Large values can tie up hundreds of MiB this way, which is too much for a small
//! container.

use std::thread;
use std::time::Duration;

use rustix::param::page_size;
use tikv_jemalloc_ctl::{Access, AsName};

/// The interval is short, because a few clients can fill a quarter of a small container in 100 ms.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Starts a thread that returns freed memory whenever this process uses more than three quarters of `limit_bytes`.
pub fn return_freed_memory(limit_bytes: u64) {
    let watching = thread::Builder::new().name("freed-memory".into());
    if let Err(error) = watching.spawn(move || watch(limit_bytes / 4 * 3)) {
        tracing::warn!(%error, "could not start the thread that returns freed memory early");
    }
}

fn watch(most_bytes: u64) {
    loop {
        thread::park_timeout(LOOK_EVERY);
        if taken_bytes().is_some_and(|taken| taken > most_bytes) {
            return_all();
        }
    }
}

/// The memory that only this process uses. Pages of files don't count: the system can drop them.
fn taken_bytes() -> Option<u64> {
    let pages = std::fs::read_to_string("/proc/self/statm").ok()?;
    let mut pages = pages.split(' ').skip(1).map(|count| count.parse::<u64>().ok());
    let resident = pages.next()??;
    let of_files = pages.next()??;
    Some(resident.saturating_sub(of_files) * page_size() as u64)
}

fn return_all() {
    let arenas: u32 = "arenas.narenas\0".name().read().unwrap_or_default();
    for arena in 0..arenas {
        let key = format!("arena.{arena}.dirty_decay_ms\0");
        // Fails for an arena that was never used.
        let decay_ms: Result<isize, _> = key.name().read();
        if let Ok(decay_ms) = decay_ms {
            // A decay time of 0 makes the arena return all freed pages at once.
            let returned = key.name().write(0_isize).and_then(|()| key.name().write(decay_ms));
            if let Err(error) = returned {
                tracing::debug!(%error, arena, "freed memory could not be returned");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn memory_retained_by_the_allocator_is_returned() {
        const VALUES: usize = 128;
        const BYTES: usize = 2 << 20;
        let before = taken_bytes().expect("/proc is readable");
        let values: Vec<Vec<u8>> = (0..VALUES).map(|_| black_box(vec![1; BYTES])).collect();
        // Free only alternate values. The allocator would merge adjacent free values into large extents, and return
        // those to the system at once.
        let (_held, freed): (Vec<_>, Vec<_>) =
            values.into_iter().enumerate().partition(|(index, _)| index % 2 == 0);
        drop(freed);
        let between = before + (VALUES * BYTES / 4 * 3) as u64;
        assert!(taken_bytes().expect("/proc is readable") > between, "the allocator keeps them");
        return_all();
        assert!(taken_bytes().expect("/proc is readable") < between);
    }
}
