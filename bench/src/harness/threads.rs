//! Reads per-thread counters from `/proc`, which needs no tracing.

use std::collections::BTreeMap;
use std::fs;

use crate::error::Error;

/// A kernel thread ID.
pub(super) type Tid = u32;

/// A thread's cumulative counters. A counter is `None` if the kernel does not provide it.
#[derive(Debug, PartialEq)]
pub(super) struct Thread {
    pub(super) pid: u32,
    pub(super) name: String,
    pub(super) processor_ns: Option<u64>,
    pub(super) switches: Option<u64>,
    pub(super) device_bytes: Option<u64>,
}

/// Reads the counters of every thread of the given processes.
pub(super) fn read<'a>(
    pids: impl Iterator<Item = &'a u32>,
) -> Result<BTreeMap<Tid, Thread>, Error> {
    let mut threads = BTreeMap::new();
    for &pid in pids {
        let tasks = fs::read_dir(format!("/proc/{pid}/task"));
        // A thread can exit at any time, so unreadable entries are skipped.
        for task in tasks.map_err(|source| Error::Process { pid, source })?.flatten() {
            let tid = task.file_name().to_string_lossy().parse::<Tid>().ok();
            let thread = Thread::parse(pid, |file| {
                fs::read_to_string(task.path().join(file)).unwrap_or_default()
            });
            threads.extend(tid.zip(thread));
        }
    }
    Ok(threads)
}

impl Thread {
    fn parse(pid: u32, file: impl Fn(&str) -> String) -> Option<Thread> {
        let (times, lines) = (file("schedstat"), [file("io"), file("status")].concat());
        let field = |name| lines.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let number = |name| field(name)?.parse::<u64>().ok();
        let switches = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"];
        Some(Thread {
            pid,
            name: field("Name:")?.to_owned(),
            processor_ns: times.split(' ').next().and_then(|ns| ns.parse().ok()),
            switches: switches.into_iter().map(number).sum(),
            device_bytes: number("write_bytes:"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_kernel_counter_is_none() {
        let status = "Name:\ta b\nvoluntary_ctxt_switches:\t3\nnonvoluntary_ctxt_switches:\t4\n";
        let files = BTreeMap::from([("status", status), ("schedstat", "900 5 7\n"), ("io", "")]);
        let thread = Thread::parse(1, |file| files[file].to_owned()).unwrap();
        assert_eq!(thread.name, "a b");
        assert_eq!(
            [thread.processor_ns, thread.switches, thread.device_bytes],
            [Some(900), Some(7), None]
        );
        assert_eq!(Thread::parse(1, |_| String::new()), None);
    }
}
