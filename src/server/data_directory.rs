//! Opens a node's store, and empties it for a rebuild.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep};

use crate::store_limits::StoreLimits;
use starling_config::Settings;
use starling_http::Opening;
use starling_node::{Node, Randomness, StartError};
use starling_peer::PeerAddress;
use starling_peer::http::takes_connections;
use starling_protocol::cluster::renewal::NewCluster;
use starling_rocks::{Recovery, RocksOptions, RocksStore};
use starling_storage::{OpenError, Store};
use starling_types::NodeId;

/// How long a node may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(3);

/// Empties the data directory. Refuses if no peer is reachable to restore the data from, if the directory belongs to
/// another node, or if it is in use.
pub(super) async fn empty(settings: &Settings) -> anyhow::Result<()> {
    const NOTHING_DELETED: &str = "nothing was deleted";
    let peers = settings.named_peers();
    if peers.is_empty() {
        return Err(anyhow::Error::from(StartError::NobodyToRebuildFrom).context(NOTHING_DELETED));
    }
    if !is_any_there(&peers, settings.peer).await {
        let names: Vec<String> = peers.iter().map(ToString::to_string).collect();
        anyhow::bail!(
            "none of {} answers, so no data can be copied from them; {NOTHING_DELETED}. If other \
             nodes are running, list them in `join` instead of `initial_nodes`; otherwise retry once a peer is up",
            names.join(", ")
        );
    }
    let dir = settings.data_dir.clone();
    if let Some(owner) =
        owner(settings).await.context(NOTHING_DELETED)?.filter(|owner| *owner != settings.id)
    {
        anyhow::bail!(
            "{} belongs to node {owner}, and this node is {}; nothing was deleted",
            dir.display(),
            settings.id
        );
    }
    let emptied = dir.clone();
    tokio::task::spawn_blocking(move || RocksStore::destroy(&emptied))
        .await?
        .with_context(|| format!("can't empty {}", dir.display()))?;
    tracing::warn!(
        dir = %dir.display(),
        "the data directory was emptied; start without --rebuild from now on, or it will be emptied again"
    );
    Ok(())
}

/// Prepares the data directory for a new cluster. Call this before opening any socket, so that this node can't talk to
/// its old cluster.
pub(super) async fn renew(settings: &Settings, asked: &NewCluster) -> anyhow::Result<()> {
    let random = Randomness::from_system().context("the system gives no randomness")?;
    let store = open_store(settings, None).await?;
    let renewed = Node::renew(&*store, &settings.id, asked, &random).await;
    store.close().await?;
    Ok(renewed?)
}

/// The node that owns the data directory; `None` if the directory is new, or too damaged to tell.
pub(super) async fn owner(settings: &Settings) -> anyhow::Result<Option<NodeId>> {
    let store = match open_store(settings, None).await {
        Ok(store) => store,
        Err(error) => {
            return match error.downcast::<OpenError>()? {
                OpenError::Corrupt { cause, .. } | OpenError::Unreadable { cause, .. } => {
                    tracing::warn!(%cause, "the data directory can't be opened");
                    Ok(None)
                }
                error => Err(error.into()),
            };
        }
    };
    let owner = Node::owner_of(&*store).await;
    store.close().await?;
    match owner {
        // The owner can no longer be determined.
        Err(error) if error.is_damage() => Ok(None),
        owner => Ok(owner?),
    }
}

/// Whether any of these nodes accepts connections.
async fn is_any_there(peers: &BTreeSet<PeerAddress>, own: SocketAddr) -> bool {
    let connected = peers.iter().map(|peer| takes_connections(peer, own, CONNECT));
    let connected: FuturesUnordered<_> = connected.collect();
    connected.any(|is_there| async move { is_there }).await
}

/// Opens the store; `damaged` is a data file that is to be replaced first.
pub(super) async fn open_store(
    settings: &Settings,
    damaged: Option<u64>,
) -> anyhow::Result<Arc<RocksStore>> {
    let dir = settings.data_dir.clone();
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
    let open =
        move || RocksStore::open_without(&dir, &options, damaged).inspect(|_| keep_private(&dir));
    let store = Arc::new(tokio::task::spawn_blocking(open).await??);
    if let Recovery::CutShort(cause) = store.recovery() {
        tracing::error!(%cause, "the log of the store was damaged: the lost data will be copied from the other replicas");
    }
    Ok(store)
}

/// Removes the group's and other users' permissions on the data directory.
fn keep_private(dir: &Path) {
    const OF_OTHERS: u32 = 0o077;
    let restricted = fs::metadata(dir).and_then(|found| match found.permissions().mode() {
        mode if mode & OF_OTHERS == 0 => Ok(()),
        mode => fs::set_permissions(dir, Permissions::from_mode(mode & !OF_OTHERS)),
    });
    // Only warn: a container's volume often belongs to another user, so its permissions can't be changed.
    if let Err(error) = restricted {
        tracing::warn!(dir = %dir.display(), %error, "other users may be able to read the data directory");
    }
}

/// Reopens a store that was closed for a restart of its node. Retries while the disk fails, or while the directory is
/// still locked by an unfinished read on the closed store.
pub(super) async fn open_again(
    settings: &Settings,
    damaged: Option<u64>,
    clients: &Opening,
) -> anyhow::Result<Arc<RocksStore>> {
    const TRY_EVERY: Duration = Duration::from_secs(1);
    const SAY_EVERY: Duration = Duration::from_secs(30);
    let mut say_at = Instant::now() + TRY_EVERY;
    loop {
        let error = match open_store(settings, damaged).await {
            Ok(store) => return Ok(store),
            Err(error) => error,
        };
        let passes = matches!(
            error.downcast_ref(),
            Some(OpenError::Io { .. } | OpenError::Unreadable { .. } | OpenError::Locked { .. })
        );
        if !passes {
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
