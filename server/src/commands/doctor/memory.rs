//! Reports the memory budget, and checks it against the memory of the machine and the cgroup.

use node::config::{NodeConfig, cgroup_memory_limit, default_memory_limits};

use super::finding::Finding;

/// The memory that a node under load needs besides its clients, its log tail and its state.
const BASE_BYTES: u64 = 160 << 20;

/// Checks the memory of this process. A node that runs as a service may have a different limit.
pub(super) fn memory(config: &NodeConfig) -> Finding {
    let finding = grade(config, default_memory_limits().limit_bytes);
    match cgroup_memory_limit() {
        Some(limit) => finding.with_metric("limit_bytes", limit),
        None => finding,
    }
}

/// `system_bytes` is the memory of the machine or the cgroup, whichever is less.
fn grade(config: &NodeConfig, system_bytes: u64) -> Finding {
    let (budget, limit) = (config.memory.budget_bytes, config.memory.limit_bytes);
    let needed = BASE_BYTES + config.recent_bytes_max as u64 + config.client_bytes_max;
    let text = format!(
        "the budget is {} MiB of {} MiB; clients may use {} MiB, and the caches get what is left; \
         the state may grow to {} MiB before new data is rejected",
        budget >> 20,
        system_bytes >> 20,
        config.client_bytes_max >> 20,
        config.memory.state_bytes_max() >> 20,
    );
    let finding = if limit > system_bytes {
        let advice = "the kernel may kill the node before it rejects data: lower --memory-max";
        Finding::warning("memory", text, advice)
    } else if limit < needed {
        let advice = "the node may exceed its memory under load: raise the limit, or lower \
                      --client-bytes-max";
        Finding::warning("memory", text, advice)
    } else {
        Finding::ok("memory", text)
    };
    finding.with_metric("needed_bytes", needed).with_metric("budget_bytes", budget)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Grade;
    use super::*;

    #[test]
    fn budget_beyond_the_system_or_below_the_buffers_is_a_warning() {
        let grade_of = |client_bytes_max: &str, system_bytes| {
            let flags = [("memory-max", "1GiB"), ("client-bytes-max", client_bytes_max)];
            let flags = flags.map(|(flag, value)| (flag, value.to_owned()));
            grade(&NodeConfig::load(None, |_| None, &flags).unwrap(), system_bytes).grade
        };
        assert_eq!(grade_of("256MiB", 1 << 30), Grade::Ok);
        assert_eq!(grade_of("256MiB", 1 << 29), Grade::Warning);
        assert_eq!(grade_of("1GiB", 1 << 30), Grade::Warning);
    }
}
