//! Reads the memory limits and the available memory of the machine and of this process's cgroup.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use replica::{Input, MemorySample};
use service::budget::Budget;
use service::inbox::Inbox;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
/// The caches leave this fraction (1/N) of the machine's or a cgroup's memory free, and at least
/// [`MARGIN_BYTES_MIN`].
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

/// Returns the memory limit of this process's cgroup in bytes, or `None` if there is no limit.
pub fn cgroup_memory_limit() -> Option<u64> {
    lowest_limit(&own_cgroups())
}

/// Returns the size of the machine's memory in bytes, or `None` if `/proc` is not mounted.
pub(crate) fn machine_memory() -> Option<u64> {
    Some(field(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:")? << 10)
}

/// Regularly reports the clients' memory use and the system's spare memory to the replica.
pub(crate) async fn monitor(inbox: Arc<Inbox>, budget: Arc<Budget>) {
    let cgroups = own_cgroups();
    let mut interval = tokio::time::interval(SAMPLE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let machine = machine_spare_bytes(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
        let spare = cgroups.iter().filter_map(Cgroup::spare_bytes).chain(machine).min();
        let (client_bytes, spare_bytes) = (budget.held_bytes(), spare.unwrap_or(i64::MAX));
        inbox.push(Input::Memory(MemorySample { client_bytes, spare_bytes }));
    }
}

impl Cgroup {
    fn number(&self, file: &str) -> Option<u64> {
        let number = fs::read_to_string(self.dir.join(file)).ok()?.trim().parse().ok();
        number.filter(|number| *number < UNLIMITED)
    }

    fn stat(&self) -> String {
        fs::read_to_string(self.dir.join("memory.stat")).unwrap_or_default()
    }

    /// Returns the limit at which the kernel kills a process, if there is one.
    fn max(&self) -> Option<u64> {
        let inherited = self.controller.inherited_max.and_then(|name| field(&self.stat(), name));
        let inherited = inherited.filter(|number| *number < UNLIMITED);
        self.number(self.controller.max).into_iter().chain(inherited).min()
    }

    /// Returns `None` if the cgroup has no limit.
    fn spare_bytes(&self) -> Option<i64> {
        let Controller { high, usage, reclaimable, .. } = *self.controller;
        let limit = high.and_then(|file| self.number(file)).into_iter().chain(self.max()).min()?;
        let stat = self.stat();
        let reclaimable: u64 = reclaimable.iter().filter_map(|name| field(&stat, name)).sum();
        spare_bytes(limit, self.number(usage)?.saturating_sub(reclaimable))
    }
}

fn own_cgroups() -> Vec<Cgroup> {
    let lines = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroups(&lines, Path::new("/sys/fs/cgroup"))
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

fn lowest_limit(cgroups: &[Cgroup]) -> Option<u64> {
    cgroups.iter().filter_map(Cgroup::max).min()
}

fn machine_spare_bytes(meminfo: &str) -> Option<i64> {
    let (total, available) = (field(meminfo, "MemTotal:")?, field(meminfo, "MemAvailable:")?);
    spare_bytes(total << 10, total.saturating_sub(available) << 10)
}

fn spare_bytes(limit: u64, used: u64) -> Option<i64> {
    limit.checked_signed_diff(used + margin_bytes(limit))
}

/// Returns the part of a memory limit that should stay free.
pub(crate) fn margin_bytes(limit: u64) -> u64 {
    (limit / MARGIN_DIVISOR).max(MARGIN_BYTES_MIN)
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
        assert_eq!(cgroups.iter().filter_map(Cgroup::spare_bytes).min(), Some(447 << 20));
    }

    /// Regression: a container's mount began at its own cgroup, so the path of a nested cgroup did
    /// not resolve, and the nested limit was missed.
    #[test]
    fn limit_below_the_root_of_the_mount_applies() {
        let root = tree(&[("memory.max", "2000\n"), ("node.service/memory.max", "1000\n")]);
        let cgroups = cgroups("0::/docker/1f2e/node.service\n", root.path());
        assert_eq!(lowest_limit(&cgroups), Some(1000));
    }

    #[test]
    fn spare_memory_of_a_cgroup_includes_its_page_cache_and_ends_at_the_throttling_limit() {
        let root = tree(&[
            ("a/memory.max", "2147483648\n"),
            ("a/memory.high", "1073741824\n"),
            ("a/memory.current", "1073741824\n"),
            ("a/memory.stat", "anon 1\ninactive_file 1048576\nactive_file 3145728\n"),
        ]);
        let spare: Vec<_> =
            cgroups("0::/a\n", root.path()).iter().map(Cgroup::spare_bytes).collect();
        assert_eq!(spare, [Some(-(60 << 20)), None]);
    }

    #[test]
    fn spare_memory_of_the_machine_excludes_a_margin() {
        let meminfo = "MemTotal:  16777216 kB\nMemFree: 1 kB\nMemAvailable:  3145728 kB\n";
        assert_eq!([meminfo, ""].map(machine_spare_bytes), [Some(2 << 30), None]);
    }
}
