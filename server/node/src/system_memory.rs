//! Reads the memory limits and the available memory of the machine and of this process's cgroup.

use std::fs;
use std::path::{Path, PathBuf};

/// Caches and clients leave this fraction (1/N) of the machine's or a cgroup's memory free, and at
/// least [`MARGIN_BYTES_MIN`].
const MARGIN_DIVISOR: u64 = 16;
const MARGIN_BYTES_MIN: u64 = 64 << 20;
/// cgroup v1 reports the absence of a limit as a number near `i64::MAX`.
const UNLIMITED: u64 = 1 << 62;

/// The file names of a cgroup version.
#[derive(Debug)]
struct Controller {
    /// The limit at which the kernel kills a process.
    max: &'static str,
    /// The field of `memory.stat` with the lowest `max` of all ancestors, including those outside
    /// the container.
    inherited_max: Option<&'static str>,
    /// The limit at which the kernel throttles the processes.
    high: Option<&'static str>,
    usage: &'static str,
    /// The fields of `memory.stat` that count reclaimable page cache.
    reclaimable: [&'static str; 2],
}

const V1: Controller = Controller {
    max: "memory.limit_in_bytes",
    inherited_max: Some("hierarchical_memory_limit"),
    high: None,
    usage: "memory.usage_in_bytes",
    reclaimable: ["total_active_file", "total_inactive_file"],
};

const V2: Controller = Controller {
    max: "memory.max",
    inherited_max: None,
    high: Some("memory.high"),
    usage: "memory.current",
    reclaimable: ["active_file", "inactive_file"],
};

/// The cgroup of this process, or one of its ancestors.
#[derive(Debug)]
struct Cgroup {
    dir: PathBuf,
    controller: &'static Controller,
}

/// The memory of the machine and of this process's cgroups at one time, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SystemMemory {
    /// The size of the machine's memory; `None` if `/proc` is not mounted.
    pub machine_bytes: Option<u64>,
    /// The lowest limit of the cgroup and its ancestors; `None` without a limit.
    pub cgroup_bytes: Option<u64>,
    /// How much more memory all of them can spare; negative if one is short.
    pub spare_bytes: i64,
}

impl SystemMemory {
    /// Reads the current limits and their use.
    pub fn read() -> SystemMemory {
        let text = |path| fs::read_to_string(path).unwrap_or_default();
        let cgroups = cgroups(&text("/proc/self/cgroup"), Path::new("/sys/fs/cgroup"));
        SystemMemory::of(&text("/proc/meminfo"), &cgroups)
    }

    fn of(meminfo: &str, cgroups: &[Cgroup]) -> SystemMemory {
        let limited: Vec<_> = cgroups.iter().filter_map(Cgroup::limit_and_spare).collect();
        let spares = limited.iter().map(|(_, spare)| *spare).chain([machine_spare_bytes(meminfo)]);
        SystemMemory {
            machine_bytes: field(meminfo, "MemTotal:").map(|kib| kib << 10),
            cgroup_bytes: limited.iter().map(|(limit, _)| *limit).min(),
            spare_bytes: spares.flatten().min().unwrap_or(i64::MAX),
        }
    }
}

impl Cgroup {
    fn number(&self, file: &str) -> Option<u64> {
        let number = fs::read_to_string(self.dir.join(file)).ok()?.trim().parse().ok();
        number.filter(|number| *number < UNLIMITED)
    }

    /// Returns the lowest limit at which the kernel throttles or kills a process, and how much of
    /// it the cgroup can spare. `None` if the cgroup has no limit.
    fn limit_and_spare(&self) -> Option<(u64, Option<i64>)> {
        let Controller { max, inherited_max, high, usage, reclaimable } = *self.controller;
        let stat = fs::read_to_string(self.dir.join("memory.stat")).unwrap_or_default();
        let inherited = inherited_max.and_then(|name| field(&stat, name));
        let own = high.into_iter().chain([max]).filter_map(|file| self.number(file));
        let limit = own.chain(inherited.filter(|number| *number < UNLIMITED)).min()?;
        let reclaimable: u64 = reclaimable.iter().filter_map(|name| field(&stat, name)).sum();
        let used = self.number(usage).map(|bytes| bytes.saturating_sub(reclaimable));
        Some((limit, used.and_then(|used| spare_bytes(limit, used))))
    }
}

/// Returns the memory cgroups named in the text of `/proc/self/cgroup`, with their ancestors.
fn cgroups(lines: &str, root: &Path) -> Vec<Cgroup> {
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, controller) = match controllers {
            "" => (root.to_owned(), &V2),
            list if list.split(',').any(|name| name == "memory") => (root.join("memory"), &V1),
            _ => return None,
        };
        // A container's mount can begin below the root of the hierarchy, where the path begins.
        let mut suffixes = path.match_indices('/').map(|(at, _)| &path[at + 1..]);
        let visible = suffixes.find(|suffix| mount.join(suffix).is_dir()).unwrap_or_default();
        let dirs = Path::new(visible).ancestors();
        Some(dirs.map(|dir| Cgroup { dir: mount.join(dir), controller }).collect::<Vec<_>>())
    };
    lines.lines().filter_map(of_hierarchy).flatten().collect()
}

fn machine_spare_bytes(meminfo: &str) -> Option<i64> {
    let (total, available) = (field(meminfo, "MemTotal:")?, field(meminfo, "MemAvailable:")?);
    spare_bytes(total << 10, total.saturating_sub(available) << 10)
}

fn spare_bytes(limit: u64, used: u64) -> Option<i64> {
    limit.checked_signed_diff(used + (limit / MARGIN_DIVISOR).max(MARGIN_BYTES_MIN))
}

/// Returns the number after `name`, in a text with one name and number per line.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().map(str::split_whitespace);
    lines.find_map(|mut words| (words.next() == Some(name)).then(|| words.next()))??.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tree(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in files {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    fn lowest_limit(cgroups: &[Cgroup]) -> Option<u64> {
        SystemMemory::of("", cgroups).cgroup_bytes
    }

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let root = tree(&[
            ("a/memory.max", "1000\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/c/memory.limit_in_bytes", "2000\n"),
        ]);
        let lines = ["0::/a/b\n", "4:memory:/c\n1:cpu:/a\n0::/\n", "4:memory:/\n", ""];
        let limits = lines.map(|lines| lowest_limit(&cgroups(lines, root.path())));
        assert_eq!(limits, [Some(1000), Some(2000), None, None]);
    }

    /// Regression: under cgroup v1, a limit on a parent outside the container was missed.
    #[test]
    fn limit_of_a_hidden_parent_applies() {
        let root = tree(&[
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.usage_in_bytes", "1048576\n"),
            ("memory/memory.stat", "cache 0\nhierarchical_memory_limit 536870912\n"),
        ]);
        let cgroups = cgroups("4:memory:/ecs/task/container\n", root.path());
        assert_eq!(lowest_limit(&cgroups), Some(512 << 20));
        assert_eq!(SystemMemory::of("", &cgroups).spare_bytes, 447 << 20);
    }

    /// Regression: a container's mount began at its own cgroup, so the path of a nested cgroup did
    /// not resolve, and the nested limit was missed.
    #[test]
    fn limit_below_the_root_of_the_mount_applies() {
        let root = tree(&[("memory.max", "2000\n"), ("node.service/memory.max", "1000\n")]);
        let cgroups = cgroups("0::/docker/1f2e/node.service\n", root.path());
        assert_eq!(lowest_limit(&cgroups), Some(1000));
    }

    /// Regression: only the caches obeyed `memory.high`, so the keys grew until the kernel
    /// throttled the node.
    #[test]
    fn throttling_limit_is_a_limit_and_the_page_cache_is_spare() {
        let root = tree(&[
            ("a/memory.max", "2147483648\n"),
            ("a/memory.high", "1073741824\n"),
            ("a/memory.current", "1073741824\n"),
            ("a/memory.stat", "anon 1\ninactive_file 1048576\nactive_file 3145728\n"),
        ]);
        let system = SystemMemory::of("", &cgroups("0::/a\n", root.path()));
        assert_eq!((system.cgroup_bytes, system.spare_bytes), (Some(1 << 30), -(60 << 20)));
    }

    #[test]
    fn spare_memory_of_the_machine_excludes_a_margin() {
        let meminfo = "MemTotal:  16777216 kB\nMemFree: 1 kB\nMemAvailable:  3145728 kB\n";
        assert_eq!([meminfo, ""].map(machine_spare_bytes), [Some(2 << 30), None]);
    }
}
