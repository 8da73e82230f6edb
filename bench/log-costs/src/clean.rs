//! Measures the write amplification of garbage collection under random overwrites of values stored
//! in the log.

use std::io;
use std::path::Path;
use std::time::Duration;

use bench_report::stats::to_f64;
use bench_report::table::Table;
use clap::{Args, value_parser};
use engine::Options;
use engine::disk::open::Backend;
use log_driver::Driver;

use crate::store::{Order, Store};

/// Total size of the live values.
pub(crate) const LIVE_BYTES: u64 = 2 << 30;
/// Maximum number of entries in flight.
const INFLIGHT: u64 = 8;

#[derive(Debug, Args)]
pub(crate) struct CleanOptions {
    /// The garbage collector's target utilization, in percent
    #[arg(long, default_value_t = 50)]
    below_percent: u8,
    /// Send 80% of the writes to 20% of the keys, instead of uniformly
    #[arg(long)]
    skewed: bool,
    /// Value size in bytes
    #[arg(long, default_value_t = 4096, value_parser = value_parser!(u32).range(1..=1 << 20))]
    value_bytes: u32,
    /// Value bytes per entry; 8 entries are in flight
    #[arg(long, default_value_t = 256 << 10)]
    entry_bytes: u32,
    /// MiB of keys and values to write during the measurement
    #[arg(long, default_value_t = 4096, value_parser = value_parser!(u64).range(1..))]
    mib: u64,
    /// Write rate in MB/s of keys and values
    #[arg(long, default_value_t = 150, value_parser = value_parser!(u64).range(1..))]
    mb_per_second: u64,
}

/// Measures write amplification in the steady state, which the store reaches after its keys have
/// been written once and overwritten twice.
pub(crate) fn measure(dir: &Path, options: &CleanOptions) -> io::Result<Table> {
    let CleanOptions { below_percent, skewed, value_bytes, entry_bytes, mib, .. } = *options;
    let settings = Options { clean_below_percent: below_percent, ..Options::default() };
    let mut driver = Driver::create(dir, Backend::Auto, &settings)?;
    let (keys, batch) = (LIVE_BYTES / u64::from(value_bytes), (entry_bytes / value_bytes).max(1));
    let order = if skewed { Order::Skewed } else { Order::Uniform };
    let mut store = Store::new(keys, value_bytes as usize, order);
    let (put_bytes, batch) = (store.put_bytes(), u64::from(batch));
    let rate = Some(options.mb_per_second * 1_000_000 / put_bytes);
    write(&mut driver, &mut store, keys, batch, None)?;
    write(&mut driver, &mut store, 2 * keys, batch, rate)?;

    let (before, puts_before, from_us) = (driver.engine.status(), store.puts, driver.now_us());
    let slots = write(&mut driver, &mut store, (mib << 20).div_ceil(put_bytes), batch, rate)?;
    let (after, user) = (driver.engine.status(), to_f64((store.puts - puts_before) * put_bytes));
    let log = to_f64(after.frame_bytes - before.frame_bytes) / user;
    let moved = to_f64(after.value_bytes - before.value_bytes) / user;
    let mut table = Table::new(&["measure"], &["result"]);
    for (name, value) in [
        (
            "live ÷ slots with live values",
            to_f64(keys * put_bytes) / to_f64(settings.slot_bytes) / slots,
        ),
        ("(log + values) ÷ user", log + moved),
        ("log ÷ user", log),
        ("values ÷ user", moved),
        ("user MB/s", user / to_f64(driver.now_us() - from_us)),
        ("slots with live values", slots),
        ("all slots", to_f64(after.slots as u64)),
    ] {
        table.push([name.to_owned(), format!("{value:.3}")]);
    }
    Ok(table)
}

/// Writes at least `puts` values in entries of `batch`, at up to `rate` values per second, and
/// collects garbage meanwhile. Returns the mean number of slots with live values.
pub(crate) fn write(
    driver: &mut Driver,
    store: &mut Store,
    puts: u64,
    batch: u64,
    rate: Option<u64>,
) -> io::Result<f64> {
    let (first, from_us) = (store.puts, driver.now_us());
    let (mut slots, mut turns) = (0, 0);
    while store.puts < first + puts {
        let due = rate.map_or(u64::MAX, |rate| (driver.now_us() - from_us) * rate / 1_000_000);
        while driver.outstanding() < INFLIGHT && store.puts - first <= due {
            store.append(driver, batch);
        }
        driver.turn()?;
        store.apply(driver)?;
        store.clean(driver);
        let is_busy = driver.engine.is_cleaning_busy();
        driver.wait(Some(if is_busy { Duration::ZERO } else { Duration::from_millis(1) }));
        slots += store.slots(driver).len() as u64;
        turns += 1;
    }
    Ok(to_f64(slots) / to_f64(turns))
}
