//! Checks of the local machine: disk writes, resource limits, free space and clock synchronization.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::process::Stdio;

use ctl::timing::RESPONSE_TIMEOUT;
use engine::disk::open::{Backend, Mount, capacity, durability_warning, lacks_inodes, mount};
use node::config::NodeConfig;
use node::descriptors::connections_allowed;
use rustix::process::{Resource, getrlimit};
use rustix::system::uname;
use tokio::process::Command;
use tokio::time::timeout;

use super::finding::Finding;
use super::write_latency::{Measurement, measure, nearest_existing_dir};

/// The threshold for a slow disk, in microseconds. A median durable write latency at or above this
/// value suggests a spinning disk or network storage.
const SLOW_US: u64 = 10_000;

/// The locked-memory limit in bytes that `io_uring` needs on kernels that charge rings to it.
const MEMLOCK_BYTES_MIN: u64 = 8 << 20;

/// The expected maximum size of the log, in checkpoint intervals. The log is retained across two
/// checkpoints, so it can grow to four intervals.
const LOG_CHECKPOINT_INTERVALS: u64 = 4;

/// Checks that the file system is durable, measures the write latency, and reports whether
/// `io_uring` is available.
pub(super) fn disk(config: &NodeConfig) -> Vec<Finding> {
    let dir = nearest_existing_dir(&config.data);
    let mut findings = vec![file_system(&dir)];
    match measure(&dir, config.io.backend()) {
        Ok(measured) => findings.extend([writes(config, &measured), ring(config, &measured)]),
        Err(error) => {
            let text = format!("cannot write in {}: {error}", dir.display());
            let advice = if lacks_inodes(&dir) {
                "no inodes are left (`df -i`): delete files on this file system"
            } else if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) {
                "free disk space, or raise the quota"
            } else if error.kind() == ErrorKind::ReadOnlyFilesystem {
                "mount the file system writable; if it has failed, read the kernel log"
            } else {
                "run this command as the node's user, and make sure that this user owns the \
                 directory"
            };
            findings.push(Finding::bad("writes", text, advice));
        }
    }
    findings
}

fn file_system(dir: &Path) -> Finding {
    let (kind, how) = mount(dir).map_or_else(
        || (String::new(), "unknown file system".to_owned()),
        |mount| (mount.kind.clone(), describe_mount(&mount)),
    );
    let text = format!("{}: {how}", dir.display());
    if let Some(warning) = durability_warning(dir) {
        let advice = "put the data directory on a local disk, mounted with its default options";
        return Finding::bad("medium", format!("{text}: {warning}"), advice);
    }
    let is_remote =
        ["nfs", "cifs", "smb", "fuse", "9p", "ceph"].iter().any(|it| kind.starts_with(it));
    if is_remote {
        let advice =
            "use ext4 or XFS on a local SSD, which is faster and does not depend on the network";
        return Finding::warning("medium", text, advice);
    }
    Finding::ok("medium", text)
}

/// Describes a mount for the `doctor` report. Omits user names and credentials, because users share
/// the report with other people. Network file systems can show both in the mount's source and
/// options.
fn describe_mount(mount: &Mount) -> String {
    let is_safe = |option: &&str| match option.split_once('=') {
        None => true,
        Some((name, _)) => ["barrier", "commit", "data", "errors", "fsync"].contains(&name),
    };
    let options: Vec<&str> = mount.options.split(',').filter(is_safe).collect();
    let source = mount.source.rsplit('@').next().unwrap_or("");
    format!("{} on {source} ({})", mount.kind, options.join(","))
}

fn writes(config: &NodeConfig, measured: &Measurement) -> Finding {
    let Measurement { backend, direct, p50_us, p99_us, count, .. } = measured;
    let way = if *direct { "direct I/O" } else { "buffered I/O" };
    let (p50, p99) = (ms(*p50_us), ms(*p99_us));
    let text = format!(
        "durable write latency p50 {p50} ms, p99 {p99} ms ({count} writes of 4 KiB; {backend}, \
         {way})"
    );
    let finding = if *p99_us / 1000 >= config.election_timeout_ms {
        let advice = "the disk stalls or is throttled; the cluster keeps serving, but a failover \
            takes up to eight such writes: provision more IOPS, or use a local SSD";
        Finding::warning("writes", text, advice)
    } else if *p50_us >= SLOW_US {
        Finding::warning("writes", text, "every client write incurs this latency: use a local SSD")
    } else {
        Finding::ok("writes", text)
    };
    finding.with_metric("p50_us", *p50_us).with_metric("p99_us", *p99_us)
}

fn ms(us: u64) -> String {
    format!("{}.{:02}", us / 1000, us % 1000 / 10)
}

fn ring(config: &NodeConfig, measured: &Measurement) -> Finding {
    let kernel = uname().release().to_string_lossy().into_owned();
    let Some(why) = &measured.fallback else {
        let text = match config.io.backend() {
            Backend::Syscall => format!("not used (--io syscall); Linux {kernel}"),
            Backend::Auto | Backend::Uring => format!("available; Linux {kernel}"),
        };
        return Finding::ok("io_uring", text);
    };
    let switch = fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    let advice = if matches!(switch.trim(), "1" | "2") {
        "enable io_uring with `sysctl kernel.io_uring_disabled=0`; otherwise the node falls back \
         to plain system calls, which are slightly slower"
    } else {
        "in a container, check whether the seccomp profile allows io_uring; the node falls back to \
         plain system calls, which are slightly slower"
    };
    Finding::warning("io_uring", format!("unavailable: {why}; Linux {kernel}"), advice)
}

/// Checks the resource limits of this process. A node that runs as a service may have different
/// limits.
pub(super) fn limits(config: &NodeConfig) -> Vec<Finding> {
    let wanted = config.connections_max;
    let files = match connections_allowed(wanted) {
        (allowed, Some(limit)) if allowed < wanted => Finding::warning(
            "files",
            format!(
                "the open file limit of {limit} allows only {allowed} of {wanted} client \
                 connections"
            ),
            "raise `ulimit -Hn`, or LimitNOFILE in the systemd unit",
        ),
        (_, Some(limit)) => Finding::ok("files", format!("the open file limit is {limit}")),
        (_, None) => Finding::ok("files", "no limit"),
    };
    let memlock = match getrlimit(Resource::Memlock).maximum {
        Some(limit) if limit < MEMLOCK_BYTES_MIN => Finding::warning(
            "memlock",
            format!("the locked memory limit is {} KiB", limit >> 10),
            "some kernels charge io_uring to this limit, and the node then falls back to plain \
             system calls: raise `ulimit -l` to 8 MiB, or LimitMEMLOCK in the systemd unit",
        ),
        Some(limit) => {
            Finding::ok("memlock", format!("the locked memory limit is {} MiB", limit >> 20))
        }
        None => Finding::ok("memlock", "no limit"),
    };
    vec![files, memlock]
}

/// Checks that the disk has enough space for this configuration. The space that the node already
/// uses counts as available.
pub(super) fn space(config: &NodeConfig) -> Finding {
    let dir = nearest_existing_dir(&config.data);
    let free = match capacity(&dir) {
        Ok(storage) => storage.free_bytes,
        Err(error) => {
            let text = format!("cannot determine the free space in {}: {error}", dir.display());
            return Finding::warning("space", text, "check it with `df`");
        }
    };
    let taken = ["seg", "ckpt"].iter().map(|part| bytes_in(&config.data.join(part))).sum();
    grade_space(config, free, taken).with_metric("free_bytes", free)
}

fn grade_space(config: &NodeConfig, free: u64, taken: u64) -> Finding {
    let options = engine::Options { slot_bytes: config.slot_bytes, ..engine::Options::default() };
    let least = options.space_bytes_min();
    let log = config.checkpoint_interval_bytes.saturating_mul(LOG_CHECKPOINT_INTERVALS);
    let wanted = if config.space_bytes_max > 0 { config.space_bytes_max } else { log.max(least) };
    let text = format!("{} free, {} used by the node", mib(free), mib(taken));
    let room = free.saturating_add(taken);
    if room < least {
        let advice = format!(
            "an empty node needs {}: free up disk space, or set a smaller --space-max",
            mib(least)
        );
        Finding::bad("space", text, advice)
    } else if room < wanted {
        let whose = if config.space_bytes_max > 0 {
            "--space-max allows the node to use"
        } else {
            "the log alone can grow to"
        };
        let advice =
            format!("{whose} {}: free up disk space, or set a smaller --space-max", mib(wanted));
        Finding::warning("space", text, advice)
    } else {
        Finding::ok("space", text)
    }
}

fn mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

/// The total size of the files in a directory. Unreadable entries count as zero.
fn bytes_in(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|metadata| metadata.len()).sum()
}

/// Checks whether the system clock is synchronized.
pub(super) async fn clock() -> Finding {
    let mut command = Command::new("timedatectl");
    command.args(["show", "--property=NTPSynchronized", "--value"]);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let answer = match timeout(RESPONSE_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        Ok(Err(_)) | Err(_) => String::new(),
    };
    grade_clock(&answer)
}

fn grade_clock(answer: &str) -> Finding {
    match answer {
        "yes" => Finding::ok("clock", "synchronized"),
        "no" => Finding::warning(
            "clock",
            "not synchronized",
            "run chrony or systemd-timesyncd: keys with a TTL expire according to the leader's \
             clock",
        ),
        _ => Finding::ok(
            "clock",
            "timedatectl does not report whether the clock is synchronized; in a container, check \
             the host",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::finding::Grade;
    use super::*;

    fn config(flags: &[(&str, &str)]) -> NodeConfig {
        let flags: Vec<(&str, String)> =
            flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect();
        NodeConfig::load(None, |_| None, &flags).unwrap()
    }

    #[test]
    fn free_space_is_compared_with_the_configured_need() {
        let grade = |flags: &[_], free: u64, taken: u64| {
            grade_space(&config(flags), free << 20, taken << 20).grade
        };
        assert_eq!(grade(&[], 300, 0), Grade::Bad);
        assert_eq!(grade(&[], 800, 0), Grade::Warning);
        assert_eq!(grade(&[], 800, 400), Grade::Ok);
        assert_eq!(grade(&[("space-max", "1GiB")], 1000, 0), Grade::Warning);
        assert_eq!(grade(&[("space-max", "1GiB")], 1024, 0), Grade::Ok);
    }

    #[test]
    fn mount_description_omits_credentials() {
        let mount = Mount {
            kind: "fuse.sshfs".to_owned(),
            source: "alice@10.0.0.9:/data".to_owned(),
            options: "rw,nobarrier,username=alice,secret=x,data=ordered".to_owned(),
        };
        let expected = "fuse.sshfs on 10.0.0.9:/data (rw,nobarrier,data=ordered)";
        assert_eq!(describe_mount(&mount), expected);
    }

    #[test]
    fn write_latency_is_reported_and_slow_writes_warn() {
        let measured = |p50_us, p99_us| Measurement {
            backend: "uring",
            direct: true,
            fallback: None,
            p50_us,
            p99_us,
            count: 400,
        };
        let fast = writes(&config(&[]), &measured(52, 1_234));
        assert_eq!(
            fast.text,
            "durable write latency p50 0.05 ms, p99 1.23 ms (400 writes of 4 KiB; uring, direct \
             I/O)"
        );
        assert_eq!((fast.grade, &fast.metrics["p99_us"]), (Grade::Ok, &1_234.into()));
        assert_eq!(writes(&config(&[]), &measured(12_000, 20_000)).grade, Grade::Warning);
        let stalls = writes(&config(&[]), &measured(52, 300_000));
        assert!(stalls.advice.unwrap().contains("provision more IOPS"));
        let refused = Measurement { fallback: Some("EPERM".to_owned()), ..measured(1, 1) };
        assert_eq!(ring(&config(&[]), &refused).grade, Grade::Warning);
    }

    #[test]
    fn unsynchronized_clock_is_a_warning() {
        let grades = ["yes", "no", ""].map(|answer| grade_clock(answer).grade);
        assert_eq!(grades, [Grade::Ok, Grade::Warning, Grade::Ok]);
    }
}
