//! Measures the disk space of a new log, and of a writer that pauses after each sync. Every log has
//! its default configuration, because the larger files of the other workloads would count against
//! the rivals.

use std::path::Path;
use std::thread;
use std::time::Duration;

use bench_report::stats::to_f64;
use engine::disk::open::Backend;
use log_driver::noise;

use crate::Result;
use crate::files::{allocated_bytes, evict, used_bytes};
use crate::logs::{Mode, System, Writer};

const ENTRY_BYTES: usize = 100;
/// The number of entries that the pausing writer appends.
const ENTRIES: u64 = 200;
const PAUSE: Duration = Duration::from_millis(10);
/// The time that a new log gets to preallocate files in the background.
const SETTLE: Duration = Duration::from_secs(3);

/// The result for one log.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// The allocated bytes of an open log with one entry.
    pub(crate) new_bytes: f64,
    /// The bytes of its files that the log uses up for each entry of the pausing writer.
    pub(crate) paused_bytes: f64,
}

/// Measures all `systems` at the same time, because they mostly wait and nothing is timed.
pub(crate) fn measure(dir: &Path, backend: Backend, systems: &[System]) -> Result<Vec<Space>> {
    thread::scope(|scope| {
        let spawn = |&system| scope.spawn(move || measure_one(dir, backend, system));
        let threads: Vec<_> = systems.iter().map(spawn).collect();
        threads.into_iter().map(|it| it.join().expect("a writer does not panic")).collect()
    })
}

#[expect(clippy::disallowed_methods, reason = "the pauses are the workload")]
fn measure_one(dir: &Path, backend: Backend, system: System) -> Result<Space> {
    let (log, files) = (system.open(dir, backend, Mode::Defaults)?, system.directory(dir));
    let (mut writer, payloads) = (Writer::new(0), [noise(ENTRY_BYTES)]);
    log.append(&mut writer, &payloads)?;
    thread::sleep(SETTLE);
    let (new_bytes, before) = (allocated_bytes(&files)?, used_bytes(&files)?);
    // Direct writes would otherwise have to invalidate the pages that were just read.
    evict(&files)?;
    for _ in 0..ENTRIES {
        log.append(&mut writer, &payloads)?;
        thread::sleep(PAUSE);
    }
    let paused_bytes = to_f64(used_bytes(&files)? - before) / to_f64(ENTRIES);
    Ok(Space { new_bytes: to_f64(new_bytes), paused_bytes })
}
