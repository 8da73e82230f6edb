//! Measures write amplification: bytes written per byte of keys and values.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bench_report::stats::to_f64;
use bench_report::table::Table;
use engine::disk::open::Backend;
use engine::{Options, Status};
use log_driver::Driver;

use crate::store::{Order, Store};

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 1024;
const COMMANDS: [u64; 4] = [1, 8, 64, 256];
/// The writes after which the engine reuses its log files.
const WARM_UP_BYTES: u64 = 2 << 30;

/// Measures write amplification for several sizes of durable write (frame), and returns a table
/// with one row per size. The workload overwrites keys sequentially, with one entry per frame.
pub(crate) fn measure(dir: &Path, user_bytes: u64) -> io::Result<Table> {
    let mut driver = Driver::create(dir, Backend::Auto, &Options::default())?;
    let mut store = Store::new(KEYS, VALUE_BYTES, Order::Sequential);
    let all_keys_bytes = KEYS * store.put_bytes();
    write(&mut driver, &mut store, 64, WARM_UP_BYTES)?;
    let columns =
        ["log ÷ user", "padding ÷ log", "pre-written ÷ log", "checkpoints ÷ log", "all ÷ device"];
    let mut table = Table::new(&["commands per frame"], &columns);
    for commands in COMMANDS {
        // Before measuring, rewrite every key with `commands` commands per entry. The padding
        // between live values depends on the entry size, and also takes space in the log files.
        write(&mut driver, &mut store, commands, 4 * all_keys_bytes)?;
        let (before, device_before) = (driver.engine.status(), device_bytes(dir)?);
        // Entries with few commands are slow to write, and a tenth of the bytes is enough.
        let wanted = if commands < 64 { user_bytes / 10 } else { user_bytes };
        let user = to_f64(write(&mut driver, &mut store, commands, wanted)?);
        let (after, device) = (driver.engine.status(), to_f64(device_bytes(dir)? - device_before));
        let grown = |counter: fn(&Status) -> u64| to_f64(counter(&after) - counter(&before));
        let (log, padding) = (grown(|it| it.frame_bytes), grown(|it| it.padding_bytes));
        let (zeros, checkpoints) = (grown(|it| it.prewrite_bytes), grown(|it| it.checkpoint_bytes));
        let all = log + zeros + checkpoints;
        let ratios = [log / user, padding / log, zeros / log, checkpoints / log, all / device];
        table.push([commands.to_string()].into_iter().chain(ratios.map(|it| format!("{it:.3}"))));
    }
    Ok(table)
}

/// Writes at least `bytes` of keys and values, in frames of `commands` puts. Returns the bytes
/// written.
fn write(driver: &mut Driver, store: &mut Store, commands: u64, bytes: u64) -> io::Result<u64> {
    let mut written = 0;
    while written < bytes {
        store.append(driver, commands);
        driver.flush()?;
        store.apply(driver)?;
        written += commands * store.put_bytes();
    }
    driver.finish_checkpoint()?;
    Ok(written)
}

/// Returns the total bytes written to the block device that holds `dir`, including the writes of
/// other processes.
fn device_bytes(dir: &Path) -> io::Result<u64> {
    let device = std::fs::metadata(dir)?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))?;
    let sectors = stat.split_whitespace().nth(6).and_then(|field| field.parse::<u64>().ok());
    let sectors = sectors.ok_or_else(|| io::Error::other("the device reports no sector count"))?;
    Ok(sectors * 512)
}
