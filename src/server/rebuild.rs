//! Empties a data directory for `--rebuild`, unless no peer could give its data back.

use anyhow::{Context as _, bail, ensure};
use tokio::task::spawn_blocking;

use crate::data_directory::{FolderContents, contents, has_data};
use crate::named_peers::NamedPeers;
use starling_node::StartError;
use starling_rocks::{DataFolder, RocksStore};

const NOTHING_DELETED: &str = "nothing was deleted";

pub(super) async fn empty(folder: &DataFolder, peers: NamedPeers<'_>) -> anyhow::Result<()> {
    check(folder, peers).await?;
    let dir = folder.named().display();
    let emptied = folder.clone();
    spawn_blocking(move || RocksStore::destroy(emptied.held()))
        .await?
        .with_context(|| format!("can't empty {dir}"))?;
    tracing::warn!(
        %dir,
        "the data directory was emptied; start without --rebuild from now on, or it will be emptied again"
    );
    Ok(())
}

async fn check(folder: &DataFolder, peers: NamedPeers<'_>) -> anyhow::Result<()> {
    let names: Vec<String> = peers.settings.named_peers().iter().map(ToString::to_string).collect();
    if names.is_empty() {
        return Err(anyhow::Error::from(StartError::NobodyToRebuildFrom).context(NOTHING_DELETED));
    }
    let names = names.join(", ");
    ensure!(
        peers.is_any_there().await,
        "none of {names} answers, so no data can be copied from them; {NOTHING_DELETED}. If other nodes are running, list \
         them in `join` instead of `initial_nodes`; otherwise retry once a peer is up"
    );
    let dir = folder.named().display();
    let id = &peers.settings.id;
    let FolderContents { owner, cluster, is_without_keys } =
        contents(folder).await.context(NOTHING_DELETED)?;
    if let Some(owner) = owner.filter(|owner| owner != id) {
        bail!("{dir} belongs to node {owner}, and this node is {id}; {NOTHING_DELETED}");
    }
    if is_without_keys || !has_data(folder).await? {
        return Ok(());
    }
    // An open port proves no data: the peers may be empty, or may have been started with `--rebuild` too.
    let theirs = peers.clusters().await;
    let Some(other) = theirs.first() else {
        bail!(
            "none of {names} responds as a member of a cluster, so no data can be copied from them; {NOTHING_DELETED}. \
             Start the other nodes on their data, without --rebuild, and retry once they are up"
        );
    };
    if let Some(own) = cluster.filter(|own| !theirs.contains(own)) {
        bail!(
            "{dir} has keys of cluster {own}, and the peers are in cluster {other}; {NOTHING_DELETED}. Check data_dir on \
             this node and on the peers. If this directory is the wrong one, move its files elsewhere, and start again"
        );
    }
    Ok(())
}
