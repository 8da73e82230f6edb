//! Checks that the cgroup memory limit covers the most memory that a node can use with its
//! settings.

use node::config::{NodeConfig, cgroup_memory_limit};

use super::finding::Finding;

/// A node's fixed memory need, excluding its configurable buffers and its keys. The sizing guide in
/// the documentation gives 768 MiB. This value is that figure minus the default sizes of the node's
/// two caches.
const BASE_BYTES: u64 = 480 << 20;

/// Checks the cgroup memory limit of this process. A node that runs as a service may have a
/// different limit.
pub(super) fn memory(config: &NodeConfig) -> Finding {
    grade_limit(config, cgroup_memory_limit())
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

#[cfg(test)]
mod tests {
    use super::super::finding::Grade;
    use super::*;

    #[test]
    fn limit_below_what_the_settings_need_is_a_warning() {
        let config = NodeConfig::load(None, |_| None, &[]).unwrap();
        let grades =
            [None, Some(2 << 30), Some(1 << 30)].map(|limit| grade_limit(&config, limit).grade);
        assert_eq!(grades, [Grade::Ok, Grade::Ok, Grade::Warning]);
    }
}
