//! Refuses a start on an empty folder if there is a sign that the node's data is elsewhere. The node would otherwise form
//! an empty cluster, or fill the wrong disk.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use tokio::task::spawn_blocking;

use crate::Start;
use crate::data_directory::{has_data, read_contents};
use crate::named_peers::NamedPeers;
use starling_config::Settings;
use starling_rocks::DataFolder;

pub(super) async fn check(
    folder: &DataFolder,
    start: &Start,
    peers: NamedPeers<'_>,
) -> anyhow::Result<()> {
    if *start == Start::Rebuild || has_data(folder).await? {
        return Ok(());
    }
    let empty = folder.clone();
    let settings = peers.settings.clone();
    spawn_blocking(move || look_elsewhere(&empty, &settings)).await??;
    if let Start::NewCluster(_) = start {
        let dir = folder.named().display();
        // The flag may stay in the settings of a node that is added or replaced later.
        tracing::warn!(%dir, "--new-cluster finds no data; asking the peers for a cluster to join");
        ensure!(
            !peers.clusters().await.is_empty(),
            "--new-cluster opens a copied data directory, but {dir} has no data. Copy the node's files into it, or correct \
             data_dir. To start an empty node, leave the flag out"
        );
    }
    Ok(())
}

fn look_elsewhere(folder: &DataFolder, settings: &Settings) -> anyhow::Result<()> {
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
    let may_form = settings.join.is_empty() || settings.expected_nodes.is_some();
    let is_own = |nested: &PathBuf| {
        let contents = DataFolder::hold(nested).ok().and_then(|it| read_contents(&it).ok());
        contents.is_some_and(|it| it.owner.as_ref() == Some(&settings.id))
    };
    if may_form && let Some(nested) = folder.nested_stores().into_iter().find(is_own) {
        bail!(
            "{dir} has no data, but {} has the data of node {}. Move those files up into {dir}, or correct data_dir. To start \
             without that data, move its folder elsewhere, or one level further down",
            nested.display(),
            settings.id
        );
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
