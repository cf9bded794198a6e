//! Detects when reopening the store will help: it refuses writes, or a read has hit a damaged data file.
//!
//! RocksDB itself may take weeks to find such a file, because it checks files only when it compacts them. Until then,
//! every list and every repair that crosses the damage would fail.

use std::time::Duration;

use tokio::time::sleep;

use super::monitor::{NO_ROOM, ROOM_TO_OPEN, free_bytes};
use super::{RocksStore, salvage, statistics};
use starling_storage::Broken;

/// How often to check whether a damaged file can be replaced.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl RocksStore {
    /// Resolves once reopening the store will help. The caller then closes it, and opens it with
    /// [`RocksStore::open_without`].
    pub async fn broken(&self) -> Broken {
        tokio::select! {
            biased;
            broken = self.inner.monitor.broken() => broken,
            broken = self.has_met_damage() => broken,
        }
    }

    /// Like [`RocksStore::broken`], without waiting, and only if the store refuses writes.
    pub fn is_broken(&self) -> Option<Broken> {
        self.inner.monitor.is_broken()
    }

    /// The damaged data file that a write or a read has hit, if any. Reopening the store replaces it.
    pub fn is_damaged(&self) -> Option<Broken> {
        self.inner.monitor.is_damaged().or_else(|| self.met())
    }

    /// The damaged data file that a read has hit.
    fn met(&self) -> Option<Broken> {
        self.inner.damaged.load_full().map(|broken| Broken::clone(&broken))
    }

    /// Resolves once a read has hit a damaged data file, and the disk has room to salvage the file's key range.
    async fn has_met_damage(&self) -> Broken {
        let mut is_logged = false;
        loop {
            sleep(LOOK_EVERY).await;
            let Some(broken) = self.met() else { continue };
            let Some(number) = broken.damaged else { continue };
            let needed = self.inner.read(move |database| {
                let needed = salvage::room_to_replace(database, number);
                Ok(needed.map(|bytes| bytes + statistics::memtable_bytes(database) + ROOM_TO_OPEN))
            });
            match needed.await {
                Ok(Some(needed_bytes)) => {
                    let free_bytes = free_bytes(self.inner.folder.held()).unwrap_or_default();
                    if free_bytes >= needed_bytes {
                        return broken;
                    }
                    if !std::mem::replace(&mut is_logged, true) {
                        tracing::error!(needed_bytes, free_bytes, "{NO_ROOM}");
                    }
                }
                // The file is gone, or can't be replaced.
                Ok(None) => self.inner.damaged.store(None),
                Err(_) => {}
            }
        }
    }
}
