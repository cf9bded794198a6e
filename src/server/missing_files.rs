//! Decides when the missing files of a store are given up, and when the store that was kept for their return can go.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use starling_node::Node;
use starling_rocks::{Inventory, RocksStore};
use starling_storage::{Broken, EngineError, FileCondition, FileNotice, Store as _};

/// A file that returns within this time needs no repair.
const LOOK_EVERY: Duration = Duration::from_secs(3);

/// The most files that an error names.
const MOST_NAMED: usize = 10;

/// The treatment of missing files when a store is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum MissingFiles {
    Refuse,
    /// Give them up if all data of the node has other replicas, and otherwise refuse.
    Repair,
    GiveUp,
}

/// A store was not opened, because its missing files may hold the only copies of keys.
#[derive(Debug, thiserror::Error)]
#[error(
    "files in {dir} are missing, damaged or too short: {files}. No other replica is known for some of this node's data, so \
     nothing was changed. Put the files back, and start again. If they are gone for good, start once with \
     --accept-loss", dir = dir.display()
)]
pub(super) struct FilesAreMissing {
    dir: PathBuf,
    files: String,
}

impl MissingFiles {
    /// Fails unless the store may be opened. Blocks on the disk.
    pub(super) fn check(self, inventory: &Inventory) -> Result<(), FilesAreMissing> {
        let missing = inventory.missing();
        let knows_other_replicas = || {
            let metadata = inventory.metadata();
            metadata.is_some_and(|it| Handle::current().block_on(Node::knows_other_replicas(&it)))
        };
        if missing.is_empty()
            || self == Self::GiveUp
            || (self == Self::Repair && knows_other_replicas())
        {
            return Ok(());
        }
        let mut files = missing[..missing.len().min(MOST_NAMED)].join(", ");
        if missing.len() > MOST_NAMED {
            files += &format!(" and {} more", missing.len() - MOST_NAMED);
        }
        if let Some(why) = inventory.why_logs_are_short() {
            files += &format!(". {why}");
        }
        Err(FilesAreMissing { dir: inventory.folder().named().into(), files })
    }
}

/// The notice that calls for a reopening, if any.
fn reason_to_reopen(notices: &[FileNotice]) -> Option<&FileNotice> {
    // With a more urgent notice, the store would not open again.
    let first = notices.first().filter(|it| {
        matches!(it.condition, FileCondition::Missing | FileCondition::ManifestLost)
    })?;
    // Without its manifest, a crash would cost the whole store. That outweighs a wait for other missing files.
    notices.iter().find(|it| it.condition == FileCondition::ManifestLost).or(Some(first))
}

/// Resolves once a file of an open store stays missing, and reopening the store will repair it.
pub(super) async fn repairable(store: &RocksStore) -> Broken {
    let mut before: Option<FileNotice> = None;
    loop {
        sleep(LOOK_EVERY).await;
        let missing = reason_to_reopen(&store.file_notices()).cloned();
        if let Some(notice) = missing.as_ref().filter(|_| missing == before)
            && (notice.condition == FileCondition::ManifestLost
                || Node::knows_other_replicas(store).await)
        {
            let cause = format!("{} is missing or too short", notice.path.display());
            return Broken { cause: EngineError::new(&cause), damaged: None };
        }
        before = missing;
    }
}

/// Removes the kept store once the repair has lost nothing. Otherwise it would keep replaced files on the disk.
pub(super) async fn settle_kept_store(node: &Node, store: &Arc<RocksStore>) -> Infallible {
    let asked = Arc::clone(store);
    let mut is_undecided = spawn_blocking(move || asked.has_kept_store()).await.unwrap_or(false);
    while is_undecided {
        sleep(LOOK_EVERY).await;
        let Some(is_needed) = node.may_have_lost_keys().await else { continue };
        let store = Arc::clone(store);
        match spawn_blocking(move || store.settle_kept_store(is_needed)).await {
            Ok(Err(error)) => tracing::warn!(%error, "the folder set-aside can't be changed"),
            _ if is_needed => {
                tracing::error!("the missing files may have held the only copies of keys")
            }
            _ => tracing::info!("the data of the missing files was copied from other replicas"),
        }
        is_undecided = false;
    }
    std::future::pending().await
}
