//! Finds a disk that `/etc/fstab` lists for a folder, and that is not mounted.

use std::fs;
use std::path::{Path, PathBuf};

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    id: &'a str,
    parent: &'a str,
    device: &'a str,
    /// The folder of the file system that is seen at `point`.
    root: PathBuf,
    point: PathBuf,
}

/// The mount point of the disk that `dir` lacks. Always `None` on systems without these two tables.
pub(super) fn missing_disk(dir: &Path) -> Option<PathBuf> {
    let read = |table| Some(String::from_utf8_lossy(&fs::read(table).ok()?).into_owned());
    unmounted(dir, &read("/etc/fstab")?, &read("/proc/self/mountinfo")?)
}

/// The planned mount point of `dir`, if nothing is mounted there or between the two.
fn unmounted(dir: &Path, fstab: &str, mountinfo: &str) -> Option<PathBuf> {
    let real = dir.canonicalize().ok()?;
    // Only resolve the points on the path, because a network mount elsewhere may hang.
    let named = std::path::absolute(dir).ok()?;
    let planned = planned_points(fstab).filter(|it| real.starts_with(it) || named.starts_with(it));
    let planned: Vec<PathBuf> = planned.filter_map(|point| point.canonicalize().ok()).collect();
    let mounts: Vec<Mount<'_>> = mountinfo.lines().filter_map(Mount::parse).collect();
    let has_disk = |point: &Path| mounts.iter().any(|it| it.point == point && !it.repeats(&mounts));
    let below_root = real.ancestors().filter(|it| it.parent().is_some()).map(Path::to_owned);
    below_root.take_while(|it| !has_disk(it)).find(|it| planned.contains(it))
}

/// The mount points in a table of `fstab(5)`, except those of folders that are bound onto themselves.
fn planned_points(fstab: &str) -> impl Iterator<Item = PathBuf> {
    fstab.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|line| {
        let mut paths = line.split_whitespace().map(unescape);
        let source = paths.next()?;
        paths.next().filter(|point| *point != source)
    })
}

fn unescape(path: &str) -> PathBuf {
    path.replace("\\040", " ").into()
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split(' ');
        Some(Self {
            id: fields.next()?,
            parent: fields.next()?,
            device: fields.next()?,
            root: unescape(fields.next()?),
            point: unescape(fields.next()?),
        })
    }

    /// Whether it only shows the folder that it covers. systemd makes such a mount for each of `ReadWritePaths`.
    fn repeats(&self, mounts: &[Self]) -> bool {
        let Some(parent) = mounts.iter().find(|it| it.id == self.parent) else { return false };
        let covered = self.point.strip_prefix(&parent.point).map(|rest| parent.root.join(rest));
        self.device == parent.device && covered.is_ok_and(|covered| covered == self.root)
    }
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
        let link = "/dev/b\tROOT/link ext4 nofail 0 2";
        for (planned, mounted, is_missed) in [
            ("/dev/b DISK/ ext4", "2 1 8:2 / ROOT", true),
            (link, "", true),
            (link, "2 1 8:2 / DISK", false),
            (link, "2 1 8:2 / DISK/data", false),
            // The mounts of systemd, without and with the disk.
            (link, "2 1 8:1 /@DISK DISK", true),
            (link, "2 1 8:1 /@DISK DISK\n3 2 8:1 /@DISK/data DISK/data", true),
            (link, "2 1 8:2 / DISK\n3 2 8:2 / DISK\n4 3 8:2 /data DISK/data", false),
            // Another folder or subvolume of the same disk.
            (link, "2 1 8:1 /@data DISK", false),
            ("DISK DISK none bind", "2 1 8:1 /@DISK DISK", false),
            ("/dev/b ROOT/big ext4", "", false),
            ("#/dev/b DISK\n/dev/a / ext4\n/dev/c none swap", "", false),
        ] {
            let filled = |text: &str| {
                text.replace("DISK", "ROOT/big\\040disk").replace("ROOT", root.to_str().unwrap())
            };
            let mountinfo = format!("1 0 8:1 /@ /\n{}", filled(mounted));
            let found = unmounted(&root.join("link/data"), &filled(planned), &mountinfo);
            assert_eq!(found.as_ref(), is_missed.then_some(&disk), "{planned} {mounted}");
        }
    }
}
