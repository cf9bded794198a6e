//! A share of a restore, so that several machines can do the work.

use std::fmt;
use std::str::FromStr;

use xxhash_rust::xxh3::xxh3_64;

use crate::contents::BackupContents;

/// One of `count` equal shares, from 1 up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    number: u16,
    count: u16,
}

impl Share {
    pub(super) const fn count(self) -> u16 {
        self.count
    }

    /// Keeps the partitions of this share. An exact bucket counts as one partition, and so does a bucket without keys.
    pub(super) fn select(self, contents: &mut BackupContents) {
        contents.buckets.retain(|bucket, partitions| {
            // Start each bucket at another share, so that those with one partition are spread too.
            let first = xxh3_64(bucket.as_str().as_bytes()) >> 1;
            let is_here = |partition: u32| {
                (first + u64::from(partition)) % u64::from(self.count) + 1 == u64::from(self.number)
            };
            if partitions.is_empty() {
                return is_here(0);
            }
            partitions.retain(|partition| is_here(partition.get()));
            !partitions.is_empty()
        });
    }
}

impl FromStr for Share {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let share = text.split_once('/').and_then(|(number, count)| {
            Some(Self { number: number.parse().ok()?, count: count.parse().ok()? })
        });
        share
            .filter(|share| (1..=share.count).contains(&share.number))
            .ok_or("name a share and the number of shares: 1/3, 2/3 and 3/3 make a whole restore")
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.count)
    }
}
