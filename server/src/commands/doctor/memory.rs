//! Reports how the node divides its memory limit.

use node::config::{NodeConfig, SystemMemory};

use super::finding::Finding;

/// The memory that a node under load needs besides its clients, its log tail and its state.
const BASE_BYTES: u64 = 160 << 20;

/// Checks the memory of this process. A node that runs as a service may have a different limit.
pub(super) fn memory(config: &NodeConfig) -> Finding {
    let (memory, finding) = (config.memory, grade(config));
    let finding = finding.with_metric("budget_bytes", memory.budget_bytes);
    match SystemMemory::read().cgroup_bytes {
        Some(limit) => finding.with_metric("limit_bytes", limit),
        None => finding,
    }
}

fn grade(config: &NodeConfig) -> Finding {
    let memory = config.memory;
    let needed = BASE_BYTES + config.recent_bytes_max as u64 + memory.request_bytes_max;
    let text = format!(
        "the budget is {} MiB of {} MiB; clients may use {} MiB, and the caches get what is left; \
         the process may grow to {} MiB before new data is rejected",
        memory.budget_bytes >> 20,
        memory.limit_bytes >> 20,
        memory.request_bytes_max >> 20,
        memory.state_bytes_max() >> 20,
    );
    let finding = if config.memory_settings.bytes_max() > Some(memory.limit_bytes) {
        let advice = "the machine or the cgroup has less than --memory-max, so its limit applies";
        Finding::warning("memory", text, advice)
    } else if memory.limit_bytes < needed {
        let advice = "clients get less than --client-bytes-max under load: raise the limit";
        Finding::warning("memory", text, advice)
    } else {
        Finding::ok("memory", text)
    };
    finding.with_metric("needed_bytes", needed)
}

#[cfg(test)]
mod tests {
    use super::super::finding::Grade;
    use super::*;

    #[test]
    fn limit_beyond_the_system_or_below_the_buffers_is_a_warning() {
        let grade_of = |memory_max: &str, client_bytes_max: &str| {
            let flags = [("memory-max", memory_max), ("client-bytes-max", client_bytes_max)];
            let flags = flags.map(|(flag, value)| (flag, value.to_owned()));
            grade(&NodeConfig::load(None, |_| None, &flags).unwrap()).grade
        };
        assert_eq!(grade_of("1GiB", "256MiB"), Grade::Ok);
        assert_eq!(grade_of("1000000GiB", "256MiB"), Grade::Warning);
        assert_eq!(grade_of("1GiB", "1GiB"), Grade::Warning);
    }
}
