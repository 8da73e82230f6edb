//! Counts the device's flushes for the calls of a Raft log and of a queue on `Wal`. The counter
//! includes the flushes of other processes.

use std::path::Path;

use bench_report::stats::to_f64;
use engine::disk::open::Backend;
use log_driver::noise;

use crate::Result;
use crate::files::Device;
use crate::logs::{ENTRY_BYTES, open_wal};

const CALLS: u64 = 128;

/// The result of one round. A figure is absent if the device counts no flushes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flushes {
    pub(crate) per_vote: Option<f64>,
    /// A job is appended, synced, read and trimmed.
    pub(crate) per_job: Option<f64>,
}

pub(crate) fn measure(dir: &Path, backend: Backend, rounds: usize) -> Result<Vec<Flushes>> {
    let (wal, device, payload) = (open_wal(dir, backend)?, Device::of(dir)?, noise(ENTRY_BYTES));
    let vote = |term: u64| Ok(wal.set_metadata(term.to_le_bytes())?);
    let job = |_| {
        let index = wal.append(&payload)?;
        wal.sync()?;
        wal.read(index)?;
        Ok(wal.trim_before(index + 1)?)
    };
    let count = |call: &dyn Fn(u64) -> Result<()>| -> Result<Option<f64>> {
        let before = device.flushes();
        (0..CALLS).try_for_each(call)?;
        let flushes = device.flushes().zip(before).map(|(after, before)| after - before);
        Ok(flushes.filter(|&it| it > 0).map(|it| to_f64(it) / to_f64(CALLS)))
    };
    // The first writes of a log also create and extend its files.
    count(&job)?;
    (0..rounds).map(|_| Ok(Flushes { per_vote: count(&vote)?, per_job: count(&job)? })).collect()
}
