//! Measures write amplification: bytes written per byte of keys and values.

use std::fmt::Write as _;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use engine::Status;

use crate::driver::{Driver, LiveSlots, entry};

const KEYS: u64 = 100_000;
const KEY_BYTES: u64 = 24;
const VALUE_BYTES: usize = 1024;
const COMMANDS: [u64; 4] = [1, 8, 64, 256];
/// Log bytes between two checkpoints.
const INTERVAL_BYTES: u64 = 256 << 20;
const CHECKPOINT_BYTES: u64 = KEYS * 80;

/// Cumulative counts of bytes written, by purpose.
#[derive(Clone, Copy)]
struct Written {
    frames: u64,
    padding: u64,
    prewritten: u64,
    checkpoints: u64,
    /// Bytes that the block device has written, including other processes' writes.
    device: u64,
}

impl Written {
    fn read(driver: &Driver) -> io::Result<Written> {
        let Status { frame_bytes, padding_bytes, prewrite_bytes, checkpoint_bytes, .. } =
            driver.status();
        Ok(Written {
            frames: frame_bytes,
            padding: padding_bytes,
            prewritten: prewrite_bytes,
            checkpoints: checkpoint_bytes,
            device: device_bytes(driver.dir())?,
        })
    }
}

/// Measures write amplification for several sizes of durable write (frame), and returns a table
/// with one row per size. The workload overwrites keys sequentially, with one entry per frame.
pub(crate) fn measure(dir: &Path, user_bytes: u64) -> io::Result<String> {
    let mut driver = Driver::new(dir)?;
    let mut live = LiveSlots::default();
    let mut next = 0;
    // Warm up until the engine reuses its log files.
    run(&mut driver, &mut live, &mut next, 64, 8 * INTERVAL_BYTES)?;
    let mut table = String::from(
        "commands per frame | log / user | padding / log | pre-written / log | checkpoints / log \
         | counters / device\n",
    );
    for commands in COMMANDS {
        // Before measuring, rewrite every key with `commands` commands per entry. The padding
        // between live values depends on the entry size, and also takes space in the log files.
        rewrite_all_keys(&mut driver, &mut live, &mut next, commands)?;
        let before = Written::read(&driver)?;
        let user = run(&mut driver, &mut live, &mut next, commands, user_bytes)?;
        let after = Written::read(&driver)?;
        line(&mut table, commands, user, &before, &after);
    }
    Ok(table)
}

#[expect(clippy::cast_precision_loss, reason = "ratios are approximate")]
fn line(table: &mut String, commands: u64, user: u64, before: &Written, after: &Written) {
    let log = (after.frames - before.frames) as f64;
    let padding = (after.padding - before.padding) as f64;
    let prewritten = (after.prewritten - before.prewritten) as f64;
    let checkpoints = (after.checkpoints - before.checkpoints) as f64;
    let device = (after.device - before.device) as f64;
    let ratios = [
        log / user as f64,
        padding / log,
        prewritten / log,
        checkpoints / log,
        (log + prewritten + checkpoints) / device,
    ];
    let ratios: Vec<String> = ratios.iter().map(|ratio| format!("{ratio:.3}")).collect();
    writeln!(table, "{commands} | {}", ratios.join(" | "))
        .expect("writing to a String cannot fail");
}

/// Overwrites every key four times.
fn rewrite_all_keys(
    driver: &mut Driver,
    live: &mut LiveSlots,
    next: &mut u64,
    commands: u64,
) -> io::Result<()> {
    let end = *next + 4 * KEYS;
    while *next < end {
        step(driver, live, next, commands)?;
    }
    Ok(())
}

/// Writes at least `user_bytes` of keys and values, in entries of `commands` puts. If `commands` is
/// below 64, the target is only a tenth of `user_bytes`. Returns the bytes written.
fn run(
    driver: &mut Driver,
    live: &mut LiveSlots,
    next: &mut u64,
    commands: u64,
    user_bytes: u64,
) -> io::Result<u64> {
    let mut user = 0;
    // Entries with few commands are slow to write, and a tenth of the bytes is enough to measure
    // their write amplification.
    let wanted = if commands < 64 { user_bytes / 10 } else { user_bytes };
    while user < wanted {
        step(driver, live, next, commands)?;
        user += commands * (KEY_BYTES + VALUE_BYTES as u64);
    }
    while driver.is_checkpointing() {
        driver.wait(std::time::Duration::from_millis(100));
        driver.turn()?;
    }
    Ok(user)
}

/// Appends one entry, waits until it is durable, and begins a checkpoint if one is due.
fn step(
    driver: &mut Driver,
    live: &mut LiveSlots,
    next: &mut u64,
    commands: u64,
) -> io::Result<()> {
    let payload = entry(*next, commands, KEYS, VALUE_BYTES);
    let write = driver.append(&payload);
    driver.wait_for(write)?;
    let place = driver.engine.location(driver.last.index).expect("the entry is durable");
    (*next..*next + commands).for_each(|number| live.put(number % KEYS, place.slot()));
    driver.engine.forget_locations_upto(driver.last.index);
    *next += commands;
    if driver.engine.log_bytes_since_checkpoint() > INTERVAL_BYTES {
        driver.begin_checkpoint(CHECKPOINT_BYTES, live.slots());
    }
    Ok(())
}

/// Returns the total bytes written to the block device that holds `dir`, from its sector count in
/// sysfs.
fn device_bytes(dir: &Path) -> io::Result<u64> {
    let device = std::fs::metadata(dir)?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))?;
    let sectors = stat.split_whitespace().nth(6).and_then(|field| field.parse::<u64>().ok());
    let sectors = sectors.ok_or_else(|| io::Error::other("the device reports no sector count"))?;
    Ok(sectors * 512)
}
