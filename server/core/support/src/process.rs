//! Resource usage of this process.

use std::fs;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// A sample of this process's resource usage. Values that cannot be determined are 0.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Process {
    /// CPU time of all threads.
    pub cpu_seconds: f64,
    /// Resident set size.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub open_files: u64,
    /// The soft limit on file descriptors.
    pub open_files_max: u64,
}

impl Process {
    /// Samples the process.
    pub fn sample() -> Process {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        Process {
            cpu_seconds: std::time::Duration::try_from(cpu).unwrap_or_default().as_secs_f64(),
            resident_bytes: resident_bytes(),
            // Subtract the descriptor that `read_dir` itself holds.
            open_files: fs::read_dir("/proc/self/fd").map_or(0, |open| open.count() as u64 - 1),
            open_files_max: getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX),
        }
    }
}

/// The resident set size of this process, or 0 if it is unknown.
pub fn resident_bytes() -> u64 {
    parse_resident(&fs::read_to_string("/proc/self/status").unwrap_or_default())
}

fn parse_resident(status: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.trim().parse().ok());
    kib.unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_size_is_parsed_from_proc_status() {
        assert_eq!(
            parse_resident("VmHWM:\t  9 kB\nVmRSS:\t    2048 kB\nRssAnon:\t 1 kB\n"),
            2 << 20
        );
        assert_eq!(parse_resident(""), 0);
    }

    #[test]
    fn sample_reports_cpu_memory_and_open_files() {
        let process = Process::sample();
        assert!(process.cpu_seconds > 0.0 && process.resident_bytes > 0);
        assert!(process.open_files > 0 && process.open_files <= process.open_files_max);
    }
}
