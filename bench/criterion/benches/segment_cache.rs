//! Benchmarks the segment cache: appends that encode their frames in it, and reads of 256-byte
//! values with one lock per value or per batch, alone and beside another reading thread.

use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine::disk::open::Backend;
use engine::{Location, Options, Reader};
use log_driver::{Driver, noise};

const VALUE_BYTES: u32 = 256;
const ENTRY_BYTES: usize = 256 << 10;
const CACHE_BYTES: usize = 256 << 20;

fn create(caches_segments: bool) -> (Driver, tempfile::TempDir) {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the directory is writable");
    let options = Options { cache_bytes_max: CACHE_BYTES, caches_segments, ..Options::default() };
    (Driver::create(dir.path(), Backend::Auto, &options).expect("some backend works"), dir)
}

fn appending(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("segment-cache/append");
    group.throughput(Throughput::Bytes(ENTRY_BYTES as u64));
    for (name, caches_segments) in [("uncached", false), ("cached", true)] {
        let ((mut log, _dir), payload) = (create(caches_segments), noise(ENTRY_BYTES));
        group.bench_function(name, |bencher| {
            bencher.iter(|| {
                log.store(&payload).expect("disk I/O succeeds");
                log.recycle(&[]);
                log.engine.resize_caches(CACHE_BYTES as u64, &|_| 0);
            });
        });
    }
    group.finish();
}

fn read_all(reader: &Reader, values: &[(Location, u32)]) {
    for &(location, checksum) in values {
        let found = reader.with_recent(location, &[], (VALUE_BYTES, checksum), |value| value[0]);
        black_box(found.expect("the value is cached"));
    }
}

fn reading(criterion: &mut Criterion) {
    let ((mut log, _dir), payload) = (create(true), noise(64 * VALUE_BYTES as usize));
    let first = log.store(&payload).expect("disk I/O succeeds");
    let locate =
        |(at, value): (usize, &[u8])| (first.plus(at * value.len()), crc32fast::hash(value));
    let values: Vec<_> = payload.chunks(VALUE_BYTES as usize).enumerate().map(locate).collect();
    let reader = log.engine.reader();
    let mut group = criterion.benchmark_group("segment-cache/read");
    group.throughput(Throughput::Elements(values.len() as u64));
    for (name, is_batch) in [("lock-per-value", false), ("lock-per-batch", true)] {
        let read =
            || read_all(&if is_batch { reader.for_batch() } else { reader.clone() }, &values);
        group.bench_function(name, |bencher| bencher.iter(read));
        group.bench_function(format!("{name}-two-threads"), |bencher| {
            let is_done = AtomicBool::new(false);
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    while !is_done.load(Ordering::Relaxed) {
                        read();
                    }
                });
                bencher.iter(read);
                is_done.store(true, Ordering::Relaxed);
            });
        });
    }
    group.finish();
}

criterion_group!(benches, appending, reading);
criterion_main!(benches);
