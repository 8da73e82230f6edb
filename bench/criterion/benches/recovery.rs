//! Benchmarks recovery, with raw reads of the same files as the baseline. The baseline reads the
//! log files or a checkpoint sequentially, using direct I/O with eight 1 MiB requests in flight.
//!
//! The log holds 1 GiB in entries of 64 commands of 256 bytes, and has no checkpoint. The
//! checkpoint benchmark uses 512 MiB.

use std::path::Path;
use std::time::Duration;

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine::Options;
use engine::disk::open::Backend;
use log_driver::{Driver, RawReader, noise, open_engine};

const ENTRY_BYTES: usize = 64 * 256;
const LOG_BYTES: u64 = 1 << 30;
const BODY_BYTES: u64 = 512 << 20;
const BACKENDS: [(Backend, &str); 2] = [(Backend::Uring, "uring"), (Backend::Syscall, "syscall")];

fn dir() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the target directory is writable")
}

fn bench_raw(criterion: &mut Criterion, group: &str, dir: &Path, part: &str, backend: Backend) {
    let Ok(mut raw) = RawReader::open(dir, part, backend) else { return };
    let mut group = criterion.benchmark_group(group);
    group.throughput(Throughput::Bytes(raw.bytes()));
    group.bench_function("raw-read", |bencher| {
        bencher.iter(|| raw.read().expect("disk I/O succeeds"));
    });
    group.finish();
}

/// Fills a log with one entry per durable write, as a lightly loaded node does.
fn fill_log(dir: &Path) -> std::io::Result<()> {
    let mut log = Driver::create(dir, Backend::Auto, &Options::default())?;
    let payload = noise(ENTRY_BYTES);
    for _ in 0..LOG_BYTES / ENTRY_BYTES as u64 {
        log.append(&payload, 1);
        log.turn_until(|log| log.outstanding() < 4)?;
    }
    log.turn_until(|log| log.engine.is_idle())
}

fn bench_log(criterion: &mut Criterion) {
    let dir = dir();
    fill_log(dir.path()).expect("disk I/O succeeds");
    for (backend, name) in BACKENDS {
        bench_raw(criterion, &format!("{name}/log"), dir.path(), "seg", backend);
        let open = || open_engine(dir.path(), backend, &Options::default());
        let Ok(bytes) = open().map(|opened| opened.recovered.report.bytes_scanned) else {
            continue;
        };
        let mut group = criterion.benchmark_group(format!("{name}/log"));
        group.throughput(Throughput::Bytes(bytes));
        group.bench_function("open", |bencher| bencher.iter(|| open().expect("the log is intact")));
        group.finish();
    }
}

fn bench_checkpoint(criterion: &mut Criterion) {
    let write = |log: &mut Driver| log.install_checkpoint(BODY_BYTES).expect("disk I/O succeeds");
    for (backend, name) in BACKENDS {
        let dir = dir();
        let Ok(mut log) = Driver::create(dir.path(), backend, &Options::default()) else {
            continue;
        };
        write(&mut log);
        let mut group = criterion.benchmark_group(format!("{name}/checkpoint"));
        group.throughput(Throughput::Bytes(BODY_BYTES));
        group.bench_function("write", |bencher| bencher.iter(|| write(&mut log)));
        let info = log.engine.checkpoints()[0];
        group.bench_function("load", |bencher| {
            bencher.iter(|| log.engine.load_checkpoint(&info, &mut |_| Ok(())));
        });
        group.finish();
        drop(log);
        bench_raw(criterion, &format!("{name}/checkpoint"), dir.path(), "ckpt", backend);
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(5));
    targets = bench_log, bench_checkpoint
}
criterion_main!(benches);
