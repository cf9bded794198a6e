//! Which releases may open a data directory.
//!
//! Until the node promises a feature level, the previous release can open its directory, so an upgrade can be rolled
//! back. The promise creates an empty column family named after the required release. Older releases reject a directory
//! with that column family, and print its name. Then the directory gets a new format. Only after that may the node
//! store data that older releases don't know.

use super::directory::{Directory, DirectoryError};
use crate::runtime::opened::{Boot, Upgraded};
use starling_storage::CommitError;
use starling_storage::schema::{FORMAT, MetaKey};
use starling_types::{BootNumber, FeatureLevel, Release};

/// The format of a directory that has promised this level.
const fn format_of(level: FeatureLevel) -> u32 {
    FORMAT + level.get() as u32
}

impl Directory<'_> {
    /// Refuses a directory that needs a later release.
    pub(super) async fn check_format(self, release: Release) -> Result<(), DirectoryError> {
        let known = format_of(release.level);
        let found = match self.read::<u32>(&MetaKey::Format).await {
            Err(DirectoryError::NewerPart(found)) => u32::from(found),
            other => other?.unwrap_or(FORMAT),
        };
        if found > known { Err(DirectoryError::NewerFormat { found, known }) } else { Ok(()) }
    }

    /// The time since which no older release has opened the directory.
    pub(super) async fn upgraded(
        self,
        previous: Option<&Boot>,
        this: BootNumber,
        now: (FeatureLevel, u64),
    ) -> Result<Upgraded, DirectoryError> {
        let kept = self.read(&MetaKey::Upgraded).await?;
        Ok(Upgraded::at_start(kept, previous, this, now))
    }

    /// The highest feature level that was promised. A promise that a crash interrupted counts, because older releases
    /// already refuse the directory. [`Self::promise_level`] completes it.
    pub(crate) async fn promised_level(self) -> Result<FeatureLevel, DirectoryError> {
        Ok(self.format_level().await?.max(self.store.required()))
    }

    /// The feature level that the directory's format allows.
    async fn format_level(self) -> Result<FeatureLevel, DirectoryError> {
        let format = self.read::<u32>(&MetaKey::Format).await?.unwrap_or(FORMAT);
        Ok(FeatureLevel::new(u8::try_from(format.saturating_sub(FORMAT)).unwrap_or(u8::MAX)))
    }

    /// Locks out all releases that do not support this level; fsynced. Must be called before any data of that level is
    /// stored.
    pub(crate) async fn promise_level(self, level: FeatureLevel) -> Result<(), CommitError> {
        if self.format_level().await.is_ok_and(|l| l >= level) {
            return Ok(());
        }
        self.store.require(level).await?;
        self.write(MetaKey::Format, &format_of(level)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::seams::Randomness;
    use starling_storage::{Durability, MemoryStore};
    use starling_types::NodeId;

    async fn start(store: &MemoryStore, release: Release, now_ms: u64) -> Upgraded {
        let id = NodeId::new("a").expect("valid");
        let random = Randomness::from_seed(7);
        let directory = Directory::new(store);
        let opened = directory.open(&id, Durability::Sync, &random, release, now_ms).await;
        let opened = opened.expect("it is read");
        directory.count_start(&opened).await.expect("it is kept");
        opened.upgraded
    }

    #[tokio::test]
    async fn a_directory_remembers_since_when_no_older_release_has_opened_it() {
        let store = MemoryStore::new(Durability::Sync);
        assert_eq!(start(&store, Release::THIS, 5).await.since_ms, 5);
        assert_eq!(start(&store, Release::THIS, 6).await.since_ms, 5);
        start(&store, Release::PREVIOUS, 7).await;
        assert_eq!(start(&store, Release::THIS, 8).await.since_ms, 8);
        assert_eq!(start(&store, Release::THIS, 9).await.since_ms, 8);
    }

    #[tokio::test]
    async fn promising_a_feature_level_prevents_a_downgrade() {
        let store = MemoryStore::new(Durability::Sync);
        start(&store, Release::PREVIOUS, 1).await;
        let directory = Directory::new(&store);
        assert!(directory.check_format(Release::PREVIOUS).await.is_ok());
        directory.promise_level(Release::THIS.level).await.expect("it is kept");
        assert_eq!(directory.promised_level().await.expect("it is read"), Release::THIS.level);
        assert!(directory.check_format(Release::THIS).await.is_ok());
        let refused = directory.check_format(Release::PREVIOUS).await;
        assert!(matches!(refused, Err(DirectoryError::NewerFormat { .. })));
    }
}
