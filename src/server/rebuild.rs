//! Empties a data directory for `--rebuild`, once the peers can give its data back.

use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::join_all;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::data_directory::{contents, has_data, renew};
use crate::missing_files::MissingFiles;
use crate::named_peers::{ASK_EVERY, NamedPeers};
use crate::{NewCluster, StartOptions};
use starling_http::Opening;
use starling_node::StartError;
use starling_protocol::cluster::{ClusterNode, ClusterState};
use starling_rocks::{DataFolder, RocksStore};
use starling_types::{ClusterId, NodeId};

const NOTHING_DELETED: &str = "nothing was deleted";

/// The reason why the peers can't give a directory's keys back now.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum MissingSource {
    #[error(
        "no peer responds as a member of a cluster. Start the other nodes on their data, without --rebuild"
    )]
    NoMember,
    #[error("this node has the only replica of some data, as in a bucket with n = 1")]
    OnlyReplica,
    #[error(
        "some writes may be only here and on {0}. Start each such node on its data, without --rebuild, or let its \
         replacement finish. If it has another address now, name that in `join`"
    )]
    Silent(String),
    #[error(
        "the other nodes that serve are no majority, so they can't take this node back. Start more of them, or see \"A \
         majority is lost for good\" in docs/topology.md"
    )]
    NoMajority,
    #[error("a transition is running. If it waits for this node, run `starling cluster abort`")]
    Transition,
    #[error(
        "the cluster is filling another directory of this node. Start the node on that directory, or run `starling \
         cluster abort`"
    )]
    FillsAnother,
    #[error("this node was given up meanwhile, and may have writes that no other node has")]
    GivenUp,
}

pub(super) async fn empty(
    folder: &DataFolder,
    peers: &NamedPeers<'_>,
    StartOptions { accepts_loss, rebuilds_in, .. }: &StartOptions,
    clients: &Opening,
) -> anyhow::Result<()> {
    ensure_peers(peers).await?;
    if let Some(NewCluster { name, .. }) = rebuilds_in {
        ensure!(
            peers.have_begun(name).await,
            "no peer has begun the cluster {name}; {NOTHING_DELETED}. To open a copied directory, leave --rebuild out"
        );
    }
    let dir = folder.named().display();
    let id = &peers.settings.id;
    let contents = contents(folder).await.context(NOTHING_DELETED)?;
    // Another process must not open the store while this one waits to delete it.
    let locked = folder.clone();
    let lock = spawn_blocking(move || locked.lock()).await?.context(NOTHING_DELETED)?;
    if let Some(owner) = contents.owner.filter(|owner| owner != id) {
        bail!("{dir} belongs to node {owner}, and this node is {id}; {NOTHING_DELETED}");
    }
    // The transition of an interrupted rebuild waits for this very directory.
    let is_filling_it = |state: &ClusterState| {
        state.joining().any(|node| Some(node.incarnation) == contents.incarnation)
    };
    if contents.incarnation.is_some() && peers.states().await.iter().any(is_filling_it) {
        tracing::warn!(%dir, "the cluster is filling this node already, so --rebuild goes on with that");
        return Ok(());
    }
    if !accepts_loss && !contents.is_without_keys && has_data(folder).await? {
        await_sources(peers, contents.cluster, clients).await?;
    }
    let emptied = folder.clone();
    spawn_blocking(move || RocksStore::destroy(emptied.held()))
        .await?
        .with_context(|| format!("can't empty {dir}"))?;
    drop(lock);
    tracing::warn!(
        %dir,
        "the data directory was emptied; start without --rebuild from now on, or it will be emptied again"
    );
    if let Some(asked) = rebuilds_in {
        renew(peers.settings, folder, asked, MissingFiles::Refuse).await?;
    }
    Ok(())
}

async fn ensure_peers(peers: &NamedPeers<'_>) -> anyhow::Result<()> {
    let names: Vec<String> = peers.settings.named_peers().iter().map(ToString::to_string).collect();
    if names.is_empty() {
        return Err(anyhow::Error::from(StartError::NobodyToRebuildFrom).context(NOTHING_DELETED));
    }
    ensure!(
        peers.is_any_there().await,
        "none of {} answers, so no data can be copied from them; {NOTHING_DELETED}. If other nodes are running, list \
         them in `join` instead of `initial_nodes`; otherwise retry once a peer is up",
        names.join(", ")
    );
    if peers.states().await.is_empty()
        && let Some(address) = peers.old_member().await
    {
        return Err(anyhow::Error::from(StartError::OldCluster(address)).context(NOTHING_DELETED));
    }
    Ok(())
}

/// `cluster` is `None` if the directory is too damaged to tell.
async fn await_sources(
    peers: &NamedPeers<'_>,
    cluster: Option<ClusterId>,
    clients: &Opening,
) -> anyhow::Result<()> {
    let mut logged = None;
    let mut was_member = false;
    while let Some(missing) = missing_source(peers, cluster).await? {
        // The operator has asked for this rebuild after giving the node's data up.
        if missing == MissingSource::GivenUp && !was_member {
            break;
        }
        was_member |= missing != MissingSource::NoMember;
        let why = format!(
            "--rebuild waits, and has deleted nothing: {missing}. To keep this node's data, start it without --rebuild. To \
             empty it all the same, keep a copy of its directory, and add --accept-loss"
        );
        clients.meets_trouble(&why);
        if logged.as_ref() != Some(&missing) {
            tracing::warn!("{why}");
            logged = Some(missing);
        }
        sleep(ASK_EVERY).await;
    }
    clients.tries_again();
    Ok(())
}

async fn missing_source(
    peers: &NamedPeers<'_>,
    cluster: Option<ClusterId>,
) -> anyhow::Result<Option<MissingSource>> {
    let states = peers.states().await;
    let Some(first) = states.first() else { return Ok(Some(MissingSource::NoMember)) };
    let own = cluster.unwrap_or(first.cluster);
    let newest =
        states.iter().filter(|it| it.cluster == own).max_by_key(|it| (it.recovery, it.epoch));
    let Some(state) = newest else {
        bail!(
            "{} has keys of cluster {own}, and the peers are in cluster {}; {NOTHING_DELETED}. Check data_dir on this node \
             and on the peers. If this directory is the wrong one, move its files elsewhere, and start again",
            peers.settings.data_dir.display(),
            first.cluster
        );
    };
    let id = &peers.settings.id;
    if state.joining().any(|node| node.id == *id) {
        return Ok(Some(MissingSource::FillsAnother));
    }
    if state.node(id).is_none_or(|node| !state.may_live(node)) {
        return Ok(Some(MissingSource::GivenUp));
    }
    let others: Vec<&ClusterNode> =
        state.nodes.iter().filter(|node| node.id != *id && state.may_live(node)).collect();
    let serving = join_all(others.iter().map(|node| peers.serves(node))).await;
    let sources = others.iter().zip(serving).filter(|(_, serves)| *serves);
    let sources: BTreeSet<&NodeId> = sources.map(|(node, _)| &node.id).collect();
    if let Some(missing) = uncovered(state, id, &sources) {
        return Ok(Some(missing));
    }
    if 2 * state.voters().filter(|node| sources.contains(&node.id)).count()
        <= state.voters().count()
    {
        return Ok(Some(MissingSource::NoMajority));
    }
    Ok(state.transition.is_some().then_some(MissingSource::Transition))
}

/// Looks for a vnode in which a quorum can do without all of the `sources`.
fn uncovered(
    state: &ClusterState,
    id: &NodeId,
    sources: &BTreeSet<&NodeId>,
) -> Option<MissingSource> {
    let mut silent = BTreeSet::new();
    for table in state.tables.iter() {
        for partition in table.vnodes_of(id) {
            let replicas = table.replicas(partition).count();
            if replicas == 1 {
                return Some(MissingSource::OnlyReplica);
            }
            let lacking: Vec<&NodeId> =
                table.replicas(partition).filter(|node| !sources.contains(node)).collect();
            if 2 * lacking.len() > replicas {
                silent.extend(lacking.into_iter().filter(|node| *node != id).map(NodeId::as_str));
            }
        }
    }
    (!silent.is_empty()).then(|| MissingSource::Silent(Vec::from_iter(silent).join(", ")))
}
