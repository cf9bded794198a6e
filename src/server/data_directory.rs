//! Holds a node's data directory, and opens its store.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::missing_files::{FilesAreMissing, MissingFiles};
use crate::store_limits::StoreLimits;
use starling_config::Settings;
use starling_http::Opening;
use starling_node::{Node, Randomness};
use starling_protocol::cluster::renewal::NewCluster;
use starling_rocks::{DataFolder, Inventory, Recovery, RocksOptions, RocksStore};
use starling_storage::{OpenError, Store};
use starling_types::{ClusterId, DataIncarnation, NodeId};

/// Opens the folder that `data_dir` names now. The process uses no other one afterwards.
pub(super) async fn hold(settings: &Settings) -> anyhow::Result<DataFolder> {
    let dir = settings.data_dir.clone();
    Ok(spawn_blocking(move || DataFolder::hold(&dir)).await??)
}

/// Resolves once the process has to leave its folder alone: see [`DataFolder::check`].
pub(super) async fn abandoned(folder: &DataFolder) -> OpenError {
    const LOOK_EVERY: Duration = Duration::from_millis(250);
    loop {
        sleep(LOOK_EVERY).await;
        let folder = folder.clone();
        if let Ok(Err(reason)) = spawn_blocking(move || folder.check()).await {
            return reason;
        }
    }
}

/// Prepares the data directory for a new cluster. Call this before opening any socket, so that this node can't talk to
/// its old cluster.
pub(super) async fn renew(
    settings: &Settings,
    folder: &DataFolder,
    asked: &NewCluster,
    missing: MissingFiles,
) -> anyhow::Result<()> {
    let random = Randomness::from_system().context("the system gives no randomness")?;
    let store = open_store(settings, folder, missing, None).await?;
    let renewed = Node::renew(&*store, &settings.id, asked, &random).await;
    store.close().await?;
    Ok(renewed?)
}

pub(super) async fn has_data(folder: &DataFolder) -> anyhow::Result<bool> {
    let folder = folder.clone();
    Ok(spawn_blocking(move || folder.has_data()).await??)
}

/// The facts about a closed store. Each has its default if there is no store, or if it is too damaged to tell.
#[derive(Default)]
pub(super) struct FolderContents {
    pub owner: Option<NodeId>,
    pub cluster: Option<ClusterId>,
    pub incarnation: Option<DataIncarnation>,
    pub is_without_keys: bool,
    /// A node has started on it, but has never been in a cluster.
    pub is_unused: bool,
}

pub(super) async fn contents(folder: &DataFolder) -> anyhow::Result<FolderContents> {
    let folder = folder.clone();
    spawn_blocking(move || read_contents(&folder)).await?
}

/// Blocks on the disk.
pub(super) fn read_contents(folder: &DataFolder) -> anyhow::Result<FolderContents> {
    let inventory = match Inventory::take(folder) {
        Err(OpenError::Corrupt { cause, .. } | OpenError::Unreadable { cause, .. }) => {
            tracing::warn!(%cause, "the data directory can't be opened");
            return Ok(FolderContents::default());
        }
        inventory => inventory?,
    };
    let Some(metadata) = inventory.metadata() else { return Ok(FolderContents::default()) };
    let runtime = Handle::current();
    let owner = match runtime.block_on(Node::owner_of(&metadata)) {
        Err(error) if error.is_damage() => None,
        owner => owner?,
    };
    let cluster = runtime.block_on(Node::cluster_of(&metadata));
    let incarnation = runtime.block_on(Node::incarnation_of(&metadata));
    let is_without_keys = inventory.is_without_keys();
    let is_unused =
        is_without_keys && cluster.is_none() && !runtime.block_on(Node::is_renewed_copy(&metadata));
    Ok(FolderContents { owner, cluster, incarnation, is_without_keys, is_unused })
}

/// Opens the store; `damaged` is a data file that is to be replaced first.
pub(super) async fn open_store(
    settings: &Settings,
    folder: &DataFolder,
    missing: MissingFiles,
    damaged: Option<u64>,
) -> anyhow::Result<Arc<RocksStore>> {
    let limits = StoreLimits::of_this_process(settings);
    tracing::info!(limits.open_files, limits.compaction_threads, "opening the store");
    if limits.connections < settings.max_connections {
        tracing::warn!(
            limits.connections,
            "the limit of open files allows fewer clients than max_connections; raise it with `ulimit -n`"
        );
    }
    let options = RocksOptions {
        max_open_files: i32::try_from(limits.open_files).unwrap_or(i32::MAX),
        background_jobs: i32::try_from(limits.background_jobs()).unwrap_or(i32::MAX),
        durability: settings.durability,
        block_cache_bytes: settings.storage.block_cache_bytes,
        memtable_bytes: settings.storage.memtable_bytes,
        min_free_bytes: settings.storage.min_free_bytes,
        read_bytes: settings.max_in_flight_bytes,
        largest_value_bytes: settings.max_siblings_bytes(),
        ..RocksOptions::default()
    };
    let folder = folder.clone();
    let open = move || {
        let inventory = Inventory::take(&folder)?;
        missing.check(&inventory)?;
        let store = RocksStore::open_after(inventory, &options, damaged)?;
        keep_private(&folder);
        anyhow::Ok(store)
    };
    let store = Arc::new(spawn_blocking(open).await??);
    if let Recovery::CutShort(cause) = store.recovery() {
        tracing::error!(%cause, "the log of the store was damaged: the lost data will be copied from the other replicas");
    }
    Ok(store)
}

/// Removes the group's and other users' permissions on the data directory.
fn keep_private(folder: &DataFolder) {
    const OF_OTHERS: u32 = 0o077;
    let dir = folder.held();
    let restricted = fs::metadata(dir).and_then(|found| match found.permissions().mode() {
        mode if mode & OF_OTHERS == 0 => Ok(()),
        mode => fs::set_permissions(dir, Permissions::from_mode(mode & !OF_OTHERS)),
    });
    // Only warn: a container's volume often belongs to another user, so its permissions can't be changed.
    if let Err(error) = restricted {
        tracing::warn!(dir = %folder.named().display(), %error, "other users may be able to read the data directory");
    }
}

/// Reopens a store that was closed for a restart of its node. Retries while the disk fails, while files are missing or
/// forbidden, or while the directory is still locked by an unfinished read on the closed store.
pub(super) async fn open_again(
    settings: &Settings,
    folder: &DataFolder,
    damaged: Option<u64>,
    clients: &Opening,
) -> anyhow::Result<Arc<RocksStore>> {
    const TRY_EVERY: Duration = Duration::from_secs(1);
    const SAY_EVERY: Duration = Duration::from_secs(30);
    let mut say_at = Instant::now() + TRY_EVERY;
    loop {
        let error = match open_store(settings, folder, MissingFiles::Repair, damaged).await {
            Ok(store) => return Ok(store),
            Err(error) => error,
        };
        let passes = matches!(
            error.downcast_ref(),
            Some(
                OpenError::Io { .. }
                    | OpenError::Unreadable { .. }
                    | OpenError::Locked { .. }
                    | OpenError::Forbidden { .. }
            )
        );
        if !passes && !error.is::<FilesAreMissing>() {
            return Err(error);
        }
        clients.meets_trouble(&error.to_string());
        if Instant::now() >= say_at {
            tracing::error!(%error, "the store can't be opened yet; trying again");
            say_at = Instant::now() + SAY_EVERY;
        }
        sleep(TRY_EVERY).await;
        clients.tries_again();
    }
}
