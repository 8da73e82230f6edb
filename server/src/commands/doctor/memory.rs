//! Checks that the cgroup memory limit covers the most memory that a node can use with its
//! settings.

use std::fs;
use std::path::Path;

use node::config::NodeConfig;

use super::finding::Finding;

/// A node's fixed memory need, excluding its configurable buffers and its keys. The sizing guide in
/// the documentation gives 768 MiB. This value is that figure minus the default sizes of the node's
/// two caches.
const BASE_BYTES: u64 = 480 << 20;

/// Checks the cgroup memory limit of this process. A node that runs as a service may have a
/// different limit.
pub(super) fn memory(config: &NodeConfig) -> Finding {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    grade_limit(config, limit(&cgroups, Path::new("/sys/fs/cgroup")))
}

fn grade_limit(config: &NodeConfig, limit: Option<u64>) -> Finding {
    let caches = (config.cache_bytes_max + config.recent_bytes_max) as u64;
    let needed = BASE_BYTES + caches + config.client_bytes_max;
    let needs = format!("the settings need up to {} MiB, plus 100 bytes per key", needed >> 20);
    let Some(limit) = limit else {
        return Finding::ok("memory", format!("no cgroup limit; {needs}"))
            .with_metric("needed_bytes", needed);
    };
    let text = format!("the cgroup limit is {} MiB; {needs}", limit >> 20);
    let finding = if limit < needed {
        let advice = "the kernel may kill the node under load: raise the limit, or lower --client-bytes-max and --cache-bytes-max";
        Finding::warning("memory", text, advice)
    } else {
        Finding::ok("memory", text)
    };
    finding.with_metric("needed_bytes", needed).with_metric("limit_bytes", limit)
}

/// Returns the lowest memory limit in bytes of this process's cgroup and its ancestors, or `None`
/// if there is no limit. Supports cgroup v1 and v2.
fn limit(cgroups: &str, root: &Path) -> Option<u64> {
    /// cgroup v1 reports a number near `i64::MAX` for no limit.
    const UNLIMITED: u64 = 1 << 62;
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            list if list.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let read = |dir: &Path| fs::read_to_string(mount.join(dir).join(file)).ok();
        let texts = Path::new(path.trim_start_matches('/')).ancestors().filter_map(read);
        texts.filter_map(|text| text.trim().parse::<u64>().ok()).min()
    };
    cgroups.lines().filter_map(of_hierarchy).min().filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Grade;
    use super::*;

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("a/memory.max", "1000\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/c/memory.limit_in_bytes", "2000\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let cgroups = ["0::/a/b\n", "4:memory:/c\n1:cpu:/a\n0::/\n", "4:memory:/\n", ""];
        let limits = cgroups.map(|cgroups| limit(cgroups, root.path()));
        assert_eq!(limits, [Some(1000), Some(2000), None, None]);
    }

    #[test]
    fn limit_below_what_the_settings_need_is_a_warning() {
        let config = NodeConfig::load(None, |_| None, &[]).unwrap();
        let grades =
            [None, Some(2 << 30), Some(1 << 30)].map(|limit| grade_limit(&config, limit).grade);
        assert_eq!(grades, [Grade::Ok, Grade::Ok, Grade::Warning]);
    }
}
