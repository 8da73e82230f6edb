//! Probes the host: measures the disk's baseline write rate, detects when the machine is idle, and
//! reads a process's memory.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use kit::sandbox::Sandbox;
use rustix::fs::OFlags;

use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::load::data::value_of;
use crate::report::stats::to_f64;

const BLOCK_BYTES: usize = 4096;
const FILE_BYTES: usize = 8 << 20;
const PROBE_TIME: Duration = Duration::from_millis(200);

/// The most CPU time that an idle machine may use within `IDLE_TIME`, in 10 ms ticks summed over
/// all CPUs. `IDLE_KIB_MAX` is the corresponding limit for disk writes.
const IDLE_TICKS_MAX: u64 = 2;
const IDLE_KIB_MAX: u64 = 256;
const IDLE_TIME: Duration = Duration::from_millis(80);

/// Measures the disk's baseline speed, as sequential durable 4 KiB writes per second. The test
/// writes to a pre-written file in `dir`.
pub fn disk_write_rate(dir: &Path) -> Result<f64, Error> {
    let sandbox = Sandbox::create(dir, "the disk")?;
    let path = sandbox.data(0);
    write_durably(&path).map_err(Error::file(&path))
}

fn write_durably(path: &Path) -> io::Result<f64> {
    let mut noise = Vec::new();
    value_of(0, 0, FILE_BYTES, &mut noise);
    fs::write(path, &noise)?;
    let open = |flags: OFlags| {
        File::options().write(true).custom_flags(flags.bits().cast_signed()).open(path)
    };
    // Try `O_DIRECT` first, and fall back to buffered I/O on a file system that does not support
    // it.
    let file = open(OFlags::DIRECT).or_else(|_| open(OFlags::empty()))?;
    file.sync_all()?;
    let block = &noise[noise.as_ptr().align_offset(BLOCK_BYTES)..][..BLOCK_BYTES];
    let (clock, mut count) = (Clock::start(), 0);
    while clock.elapsed() < PROBE_TIME {
        file.write_all_at(block, count * BLOCK_BYTES as u64 % FILE_BYTES as u64)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(to_f64(count) / clock.elapsed().as_secs_f64())
}

/// Waits until CPUs and disks are idle, or until `timeout` has elapsed.
pub fn wait_until_idle(timeout: Duration) {
    let clock = Clock::start();
    while clock.elapsed() < timeout {
        let (ticks, kib) = (busy_ticks(), written_kib());
        pause(IDLE_TIME);
        if busy_ticks() <= ticks + IDLE_TICKS_MAX && written_kib() <= kib + IDLE_KIB_MAX {
            return;
        }
    }
}

/// The current and the peak resident memory of a process, in MiB.
pub fn resident_mib(pid: u32) -> Result<[u64; 2], Error> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"));
    let status = status.map_err(|source| Error::Process { pid, source })?;
    let kib = |line: &str, name| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok();
    let find = |name| status.lines().find_map(|line| kib(line, name)).unwrap_or(0_u64);
    Ok(["VmRSS:", "VmHWM:"].map(|name| find(name) >> 10))
}

/// Total user, nice and system CPU time in ticks, or 0 if `/proc/stat` is unavailable.
fn busy_ticks() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    text.split_whitespace().skip(1).take(3).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// Total KiB written to all disks, or 0 if `/proc/vmstat` is unavailable.
fn written_kib() -> u64 {
    let text = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("pgpgout ")?.parse().ok()).unwrap_or(0)
}
