//! The machine itself: what its disk can do at all, and whether it is idle.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::OFlags;

use super::site::Site;
use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::figures::real;
use crate::material::value_of;

const BLOCK_BYTES: usize = 4096;
const FILE_BYTES: usize = 8 << 20;
const FLOOR_TIME: Duration = Duration::from_millis(200);

/// The machine is idle when all its processors have worked for at most so many hundredths of a second in this time, and
/// so little was written.
const IDLE_TICKS_MAX: u64 = 2;
const IDLE_KIB_MAX: u64 = 256;
const IDLE_TIME: Duration = Duration::from_millis(80);

/// Durable writes of 4 KiB a second in `dir`: one at a time, over a file that has been written before.
pub fn disk_floor(dir: &Path) -> Result<f64, Error> {
    let site = Site::create(dir, "the disk")?;
    let path = site.data(0);
    write_durably(&path).map_err(Error::file(&path))
}

fn write_durably(path: &Path) -> io::Result<f64> {
    let mut noise = Vec::new();
    value_of(0, 0, FILE_BYTES, &mut noise);
    fs::write(path, &noise)?;
    let open = |flags: OFlags| {
        File::options().write(true).custom_flags(flags.bits().cast_signed()).open(path)
    };
    // Not every file system takes direct writes.
    let file = open(OFlags::DIRECT).or_else(|_| open(OFlags::empty()))?;
    file.sync_all()?;
    let block = &noise[noise.as_ptr().align_offset(BLOCK_BYTES)..][..BLOCK_BYTES];
    let (clock, mut count) = (Clock::start(), 0);
    while clock.elapsed() < FLOOR_TIME {
        file.write_all_at(block, count * BLOCK_BYTES as u64 % FILE_BYTES as u64)?;
        file.sync_data()?;
        count += 1;
    }
    Ok(real(count) / clock.elapsed().as_secs_f64())
}

/// Waits until processors and disks are idle, or `patience` is over.
pub fn wait_until_idle(patience: Duration) {
    let clock = Clock::start();
    while clock.elapsed() < patience {
        let (ticks, kib) = (busy_ticks(), written_kib());
        pause(IDLE_TIME);
        if busy_ticks() <= ticks + IDLE_TICKS_MAX && written_kib() <= kib + IDLE_KIB_MAX {
            return;
        }
    }
}

/// The time of programs, of nice ones and of the kernel; 0 where that is not told.
fn busy_ticks() -> u64 {
    let text = fs::read_to_string("/proc/stat").unwrap_or_default();
    text.split_whitespace().skip(1).take(3).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// What has gone to all disks; 0 where that is not told.
fn written_kib() -> u64 {
    let text = fs::read_to_string("/proc/vmstat").unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix("pgpgout ")?.parse().ok()).unwrap_or(0)
}
