//! Refuses a start if there is a sign that the node's data is elsewhere. The node would otherwise form an empty cluster,
//! serve an old copy, or fill the wrong disk.

use anyhow::{bail, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{Duration, Instant, sleep};

use crate::Start;
use crate::data_directory::{contents, has_data, read_contents};
use crate::mounts::missing_disk;
use crate::named_peers::{ASK_EVERY, NamedPeers};
use starling_rocks::DataFolder;
use starling_types::{NodeId, shell};

/// Copies that start together with an empty node get this time to form their cluster.
const FORMING_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn check(
    folder: &DataFolder,
    start: &Start,
    peers: NamedPeers<'_>,
) -> anyhow::Result<()> {
    let is_empty = !has_data(folder).await?;
    let held = folder.clone();
    let settings = peers.settings;
    let id = settings.id.clone();
    let may_form = *start != Start::Rebuild && settings.may_found();
    let look_elsewhere = move || {
        refuse_unmounted(&held, is_empty)?;
        if may_form {
            refuse_nested(&held, &id)?;
        }
        anyhow::Ok(())
    };
    spawn_blocking(look_elsewhere).await??;
    if let Start::NewCluster(asked) = start
        && (is_empty || contents(folder).await?.is_unused)
    {
        await_cluster(folder, &asked.name, &peers).await?;
    }
    Ok(())
}

/// The flag may stay in the settings of a node that is added or replaced later. Such a node must not join the old cluster.
async fn await_cluster(
    folder: &DataFolder,
    name: &str,
    peers: &NamedPeers<'_>,
) -> anyhow::Result<()> {
    let dir = folder.named().display();
    tracing::warn!(%dir, "--new-cluster finds no data; asking the peers whether that cluster exists");
    let give_up = Instant::now() + FORMING_TIMEOUT;
    while !peers.have_begun(name).await {
        ensure!(
            Instant::now() < give_up && !peers.settings.named_peers().is_empty(),
            "--new-cluster opens a copied data directory, but {dir} has no data, and no peer has begun the cluster {name}. \
             Put the node's copy in its place, or correct data_dir. Only a node that should start empty leaves the flag out"
        );
        sleep(ASK_EVERY).await;
    }
    Ok(())
}

fn refuse_unmounted(folder: &DataFolder, is_empty: bool) -> anyhow::Result<()> {
    let Some(point) = missing_disk(folder.named()) else { return Ok(()) };
    let dir = folder.named().display();
    let mount = format!("mount {}", shell::quote(&point));
    let point = point.display();
    ensure!(
        !is_empty,
        "{dir} has no data, and the disk that /etc/fstab lists for {point} is not mounted. Run `{mount}`, and start \
         again. If that disk is gone for good, remove its line from /etc/fstab"
    );
    bail!(
        "the disk that /etc/fstab lists for {point} is not mounted, so the data in {dir} is on another disk. If the \
         node's data is on the missing disk, run `{mount}`, and start again. If the node has run on this data, remove \
         that line from /etc/fstab"
    );
}

/// A package may have started the node once before its data was copied, so a store without keys counts as empty here.
fn refuse_nested(folder: &DataFolder, id: &NodeId) -> anyhow::Result<()> {
    for path in folder.nested_stores() {
        let nested = DataFolder::hold(&path).ok().and_then(|it| read_contents(&it).ok());
        let nested = nested.unwrap_or_default();
        if nested.owner.as_ref() != Some(id) || nested.is_without_keys {
            continue;
        }
        let own = read_contents(folder)?;
        if !folder.has_data()? || (own.is_without_keys && own.cluster != nested.cluster) {
            bail!(
                "{dir} has no keys, but {path} has the data of node {id}. Set data_dir to that folder, or put it in the place \
                 of {dir}. To start without that data, move its folder elsewhere, or one level further down",
                dir = folder.named().display(),
                path = path.display()
            );
        }
    }
    Ok(())
}
