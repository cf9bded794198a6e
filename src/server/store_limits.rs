//! Chooses the store's open files and threads for this machine, unless the settings name them. Clients get the
//! descriptors that the store leaves.

use std::ops::RangeInclusive;

use rustix::process::{Resource, getrlimit};

use starling_config::Settings;

/// However many connections are allowed, data files get this part of the descriptors, within the second limit. Peers
/// and value files get as many.
const LEAST_PART: u64 = 8;
const LEAST_OPEN_FILES: RangeInclusive<u64> = 64..=512;

/// An open data file keeps up to half of this in the block cache: the top levels of its index and of its filter.
const CACHE_BYTES_FOR_A_FILE: u64 = 32 << 10;

/// The block cache follows the node's memory. A node gets one compaction thread for this much of it, because each
/// compaction needs buffers that no budget covers.
const CACHE_BYTES_FOR_A_THREAD: usize = 32 << 20;

/// More compactions at once would only wait for the disk.
const MOST_THREADS: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoreLimits {
    pub open_files: u32,
    pub compaction_threads: u32,
    /// At most `max_connections`. More clients could take the descriptors that a write needs.
    pub connections: usize,
}

impl StoreLimits {
    pub(crate) fn of_this_process(settings: &Settings) -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        Self::of(settings, descriptors, crate::threads())
    }

    fn of(settings: &Settings, descriptors: u64, threads: usize) -> Self {
        let storage = &settings.storage;
        let least =
            (descriptors / LEAST_PART).clamp(*LEAST_OPEN_FILES.start(), *LEAST_OPEN_FILES.end());
        let for_clients = descriptors.saturating_sub(2 * least).max(least);
        // Connections of peers and value files need the other half.
        let spare = descriptors.saturating_sub(settings.max_connections as u64) / 2;
        let affordable = storage.block_cache_bytes as u64 / CACHE_BYTES_FOR_A_FILE;
        let open_files = spare.min(affordable).clamp(least, u64::from(u32::MAX)) as u32;
        let threads = threads
            .min(storage.block_cache_bytes / CACHE_BYTES_FOR_A_THREAD)
            .clamp(1, MOST_THREADS);
        Self {
            open_files: storage.max_open_files.unwrap_or(open_files),
            compaction_threads: storage.compaction_threads.unwrap_or(threads as u32),
            connections: for_clients.min(settings.max_connections as u64) as usize,
        }
    }

    /// The threads for compactions and flushes together. RocksDB uses a quarter of them for flushes, and at least one.
    pub(crate) fn background_jobs(self) -> u32 {
        self.compaction_threads + (self.compaction_threads / 3).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use starling_config::Overrides;

    fn limits(variables: &[(&str, &str)], descriptors: u64, threads: usize) -> (u32, u32) {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let loaded = Settings::load(None, variables, Overrides::default()).expect("valid");
        let limits = StoreLimits::of(&loaded.settings, descriptors, threads);
        (limits.open_files, limits.compaction_threads)
    }

    #[test]
    fn limits_follow_descriptors_processors_and_memory() {
        const CACHE: &str = "STARLING_STORAGE_BLOCK_CACHE_BYTES";
        assert_eq!(limits(&[], 1_024, 1), (128, 1));
        assert_eq!(limits(&[], 8_192, 4), (2_048, 4));
        assert_eq!(limits(&[], 524_288, 32), (8_192, 8));
        assert_eq!(limits(&[(CACHE, "2GiB")], 524_288, 32), (65_536, 16));
        assert_eq!(limits(&[(CACHE, "56MiB")], 524_288, 32), (1_792, 1));
    }

    #[test]
    fn clients_leave_descriptors_to_the_store() {
        let settings =
            Settings::load(None, std::iter::empty(), Overrides::default()).expect("valid").settings;
        let connections = |descriptors| StoreLimits::of(&settings, descriptors, 1).connections;
        assert_eq!([256, 1_024, 4_096, 65_536].map(connections), [128, 768, 3_072, 4_096]);
    }

    #[test]
    fn settings_override_the_machine() {
        let set = [
            ("STARLING_STORAGE_MAX_OPEN_FILES", "100"),
            ("STARLING_STORAGE_COMPACTION_THREADS", "3"),
        ];
        assert_eq!(limits(&set, 524_288, 32), (100, 3));
    }

    #[test]
    fn the_jobs_leave_the_chosen_number_of_threads_to_compactions() {
        for compaction_threads in 1..=256 {
            let jobs = StoreLimits { open_files: 512, compaction_threads, connections: 1 }
                .background_jobs();
            assert_eq!(jobs - (jobs / 4).max(1), compaction_threads);
        }
    }
}
