//! Refuses a start on an empty folder if there is a sign that the node's data is elsewhere. The node would otherwise form
//! an empty cluster, or fill the wrong disk.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use tokio::task::spawn_blocking;
use tokio::time::{Duration, Instant, sleep};

use crate::Start;
use crate::data_directory::{contents, has_data, read_contents};
use crate::named_peers::{ASK_EVERY, NamedPeers};
use starling_rocks::DataFolder;
use starling_types::NodeId;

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
        if is_empty {
            refuse_unmounted(&held)?;
        }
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

fn refuse_unmounted(folder: &DataFolder) -> anyhow::Result<()> {
    let dir = folder.named().display();
    if let Ok(planned) = fs::read_to_string("/etc/fstab")
        && let Ok(mounted) = fs::read_to_string("/proc/self/mounts")
        && let Some(point) = unmounted(folder.named(), &planned, &mounted)
    {
        let point = point.display();
        bail!(
            "{dir} has no data, and the disk that /etc/fstab lists for {point} is not mounted. Run `mount {point}`, and \
             start again. If that disk is gone for good, remove its line from /etc/fstab"
        );
    }
    Ok(())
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

/// The planned mount point of `dir`, if nothing is mounted there or between the two.
fn unmounted(dir: &Path, planned: &str, mounted: &str) -> Option<PathBuf> {
    let real = dir.canonicalize().ok()?;
    // Only resolve the points on the path, because a network mount elsewhere may hang.
    let named = std::path::absolute(dir).ok()?;
    let planned = mount_points(planned).filter(|it| real.starts_with(it) || named.starts_with(it));
    let planned: Vec<PathBuf> = planned.filter_map(|point| point.canonicalize().ok()).collect();
    let mounted: Vec<PathBuf> = mount_points(mounted).collect();
    let below_root = real.ancestors().filter(|it| it.parent().is_some()).map(Path::to_owned);
    below_root.take_while(|it| !mounted.contains(it)).find(|it| planned.contains(it))
}

/// Parses a table in the format of `fstab(5)`.
fn mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    entries.filter_map(|line| Some(line.split_whitespace().nth(1)?.replace("\\040", " ").into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_planned_disk_is_missed_unless_the_folder_is_on_a_mounted_one() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let disk = root.join("big disk");
        fs::create_dir_all(disk.join("data")).unwrap();
        std::os::unix::fs::symlink(&disk, root.join("link")).unwrap();
        let line = |point: &str| format!("/dev/b\t{}/{point} ext4 nofail 0 2\n", root.display());
        for (planned, mounted, is_missed) in [
            (line("big\\040disk/"), line(""), true),
            (line("link"), String::new(), true),
            (line("link"), line("big\\040disk"), false),
            (line("link"), line("big\\040disk/data"), false),
            (line("big"), String::new(), false),
            (format!("#{}\n/dev/a / ext4\n/dev/c none swap", line("link")), String::new(), false),
        ] {
            let found = unmounted(&root.join("link/data"), &planned, &mounted);
            assert_eq!(found.as_ref(), is_missed.then_some(&disk), "{planned} {mounted}");
        }
    }
}
