//! How much memory the system grants this process: a container often has less than its machine.

use std::path::Path;
use std::{fmt, fs};

use serde::Serialize;

/// The memory that a process may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MemoryLimit {
    pub bytes: u64,
    pub set_by: SetBy,
}

/// The source of a memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SetBy {
    /// The cgroup of the process, or an ancestor.
    Cgroup,
    /// The machine's physical memory.
    Machine,
}

impl fmt::Display for SetBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cgroup => "the control group",
            Self::Machine => "the machine",
        })
    }
}

impl MemoryLimit {
    /// The limit of this process. `None` where the system does not tell, as on macOS.
    pub fn of_this_process() -> Option<Self> {
        let read = |path: &Path| fs::read_to_string(path).ok();
        let text = |path: &str| read(Path::new(path)).unwrap_or_default();
        let cgroup = cgroup_limit(&text("/proc/self/cgroup"), &text("/proc/self/mountinfo"), read);
        let machine = machine_memory(&text("/proc/meminfo"));
        let of_cgroup = cgroup.map(|bytes| Self { bytes, set_by: SetBy::Cgroup });
        let of_machine = machine.map(|bytes| Self { bytes, set_by: SetBy::Machine });
        // Without a limit, cgroup v1 reports a huge number.
        of_machine.into_iter().chain(of_cgroup).min_by_key(|limit| limit.bytes)
    }
}

/// The smallest memory limit of a process's cgroup and its ancestors.
///
/// `groups` is the text of `/proc/self/cgroup`, and `mounts` the text of `/proc/self/mountinfo`. `read` reads a file.
/// Both cgroup v1 and v2 are checked, because both may be mounted and either may set the limit.
fn cgroup_limit(groups: &str, mounts: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let limits = mounts.lines().filter_map(Hierarchy::mounted_by).filter_map(|hierarchy| {
        let group = groups.lines().find_map(|line| hierarchy.group_in(line))?;
        // A container may see only the subtree that begins at its own cgroup.
        let group = group.strip_prefix(hierarchy.root).unwrap_or_default();
        let mount = Path::new(hierarchy.mount);
        let folder = mount.join(group.trim_start_matches('/'));
        let above = folder.ancestors().take_while(|folder| folder.starts_with(mount));
        let files = above.flat_map(|folder| hierarchy.files.iter().map(|file| folder.join(file)));
        // `max` means unlimited, and is skipped because it does not parse.
        files.filter_map(|file| read(&file)?.trim().parse().ok()).min()
    });
    limits.min()
}

/// A mounted tree of control groups that can limit memory.
struct Hierarchy<'a> {
    /// The cgroup that is mounted at `mount`.
    root: &'a str,
    mount: &'a str,
    /// The files with the limits of a cgroup.
    files: &'static [&'static str],
}

impl<'a> Hierarchy<'a> {
    const V1: &'static [&'static str] = &["memory.limit_in_bytes"];
    /// Above `memory.high` a process is throttled.
    const V2: &'static [&'static str] = &["memory.max", "memory.high"];

    /// Reads a line such as `36 27 0:32 / /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory`.
    fn mounted_by(line: &'a str) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let mut kind = kind.split(' ');
        let files = match kind.next()? {
            "cgroup2" => Self::V2,
            "cgroup" if kind.nth(1)?.split(',').any(|option| option == "memory") => Self::V1,
            _ => return None,
        };
        Some(Self { root: place.next()?, mount: place.next()?, files })
    }

    /// Extracts the cgroup path from a line of `/proc/self/cgroup`, such as `4:memory:/a` or `0::/a`. `None` if the
    /// line belongs to another hierarchy.
    fn group_in(&self, line: &'a str) -> Option<&'a str> {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_here = match self.files {
            Self::V2 => controllers.is_empty(),
            _ => controllers.split(',').any(|controller| controller == "memory"),
        };
        is_here.then_some(path)
    }
}

/// The `MemTotal` of `/proc/meminfo`, in bytes.
fn machine_memory(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix(" kB")?.parse().ok()?;
    kib.checked_mul(1 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V1: &str = "32 27 0:28 / /sys/fs/cgroup/cpu rw shared:9 - cgroup cgroup rw,cpu\n\
                      33 27 0:29 / /sys/fs/cgroup/memory rw shared:10 - cgroup cgroup rw,memory\n";
    const V2: &str = "30 23 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";

    /// Computes the limit of a process in the cgroups `groups`, from mock files.
    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let text = |path: &Path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| format!("{text}\n"))
        };
        cgroup_limit(groups, mounts, text)
    }

    #[test]
    fn the_smallest_ancestor_limit_applies_in_cgroup_v2() {
        let files = [
            ("/sys/fs/cgroup/system.slice/memory.max", "2000"),
            ("/sys/fs/cgroup/system.slice/starling.service/memory.max", "max"),
        ];
        let groups = "0::/system.slice/starling.service";
        assert_eq!(limit(groups, V2, &files), Some(2_000));
        assert_eq!(limit(groups, V2, &files[1..]), None, "max");
        assert_eq!(limit("0::/other", V2, &files), None);
        let high = [files[0], ("/sys/fs/cgroup/system.slice/starling.service/memory.high", "1500")];
        assert_eq!(limit(groups, V2, &high), Some(1_500));
    }

    #[test]
    fn the_smallest_ancestor_limit_applies_in_cgroup_v1() {
        let files = [
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
            ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "3000"),
            ("/sys/fs/cgroup/memory/a/b/memory.limit_in_bytes", "4000"),
            ("/sys/fs/cgroup/cpu/a/b/memory.limit_in_bytes", "1"),
        ];
        let groups = "5:cpu:/a/b\n4:hugetlb,memory:/a/b\n0::/";
        assert_eq!(limit(groups, V1, &files), Some(3_000));
        // Both versions are mounted, and version 1 limits the memory.
        let both = format!("{V2}{V1}").replace("/sys/fs/cgroup rw", "/sys/fs/cgroup/unified rw");
        assert_eq!(limit(groups, &both, &files), Some(3_000));
    }

    #[test]
    fn a_container_sees_its_own_group_at_the_mount() {
        let v2 = [("/sys/fs/cgroup/memory.max", "2000")];
        assert_eq!(limit("0::/", V2, &v2), Some(2_000));
        let from_outside = V2.replace(" / ", " /docker/abc ");
        assert_eq!(limit("0::/docker/abc", &from_outside, &v2), Some(2_000));
        let v1 = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000")];
        let from_outside = V1.replace(" / ", " /docker/abc ");
        assert_eq!(limit("4:memory:/docker/abc", &from_outside, &v1), Some(3_000));
        // A nested container may see the cgroup of another container.
        assert_eq!(limit("4:memory:/", &from_outside, &v1), Some(3_000));
    }

    #[test]
    fn without_cgroups_there_is_no_limit() {
        assert_eq!(limit("", "", &[]), None);
        assert_eq!(limit("0::/", "a line of another kind - cgroup2", &[]), None);
    }

    #[test]
    fn machine_memory_is_parsed_from_kib() {
        let meminfo = "MemTotal:       24679856 kB\nMemFree:        20000 kB\n";
        assert_eq!(machine_memory(meminfo), Some(24_679_856 << 10));
        assert_eq!(machine_memory(""), None);
    }
}
