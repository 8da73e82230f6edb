//! Benchmarks reading 1 KiB values by their location in the log.
//!
//! Two cases read from memory: from the recent writes, and from the segment cache. The others read
//! from disk, in batches of 1, 32 or 1,000 scattered values, or of 1,000 adjacent values as in a scan.

use std::hint::black_box;
use std::time::Duration;

use bytes::Bytes;
use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use engine::disk::open::Backend;
use engine::{CachePolicy, Options, ValueRequest};
use log_driver::{Driver, now};

const KEY_BYTES: usize = 32;
const VALUE_BYTES: usize = 1024;
/// Values per log entry. Each entry is written as one frame (one durable write).
const VALUES_PER_ENTRY: usize = 64;
/// Number of log entries to write. Their total size exceeds the engine's in-memory cache.
const ENTRIES: u64 = 2_000;
const CACHE_BYTES: usize = 1 << 30;

struct Store {
    log: Driver,
    values: Vec<ValueRequest>,
    _dir: tempfile::TempDir,
}

impl Store {
    fn filled(caches_segments: bool) -> Store {
        let dir =
            tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("the directory is writable");
        let options =
            Options { cache_bytes_max: CACHE_BYTES, caches_segments, ..Options::default() };
        let log = Driver::create(dir.path(), Backend::Auto, &options).expect("some backend works");
        let mut store = Store { log, values: Vec::new(), _dir: dir };
        (1..=ENTRIES).for_each(|index| store.append(index));
        store
    }

    fn append(&mut self, index: u64) {
        let mut payload = Vec::with_capacity(VALUES_PER_ENTRY * (KEY_BYTES + VALUE_BYTES));
        for number in 0..VALUES_PER_ENTRY {
            payload.extend_from_slice(format!("key {index:012} {number:015}").as_bytes());
            payload.resize(payload.len() + VALUE_BYTES, u8::try_from(number).expect("below 64"));
        }
        let payload = Bytes::from(payload);
        let place = self.log.store(&payload).expect("disk I/O succeeds");
        for number in 0..VALUES_PER_ENTRY {
            let start = number * (KEY_BYTES + VALUE_BYTES);
            let value = &payload[start + KEY_BYTES..][..VALUE_BYTES];
            self.values.push(ValueRequest {
                location: place.plus(start),
                key: payload.slice(start..start + KEY_BYTES),
                value_bytes: u32::try_from(VALUE_BYTES).expect("1,024"),
                checksum: crc32fast::hash(value),
            });
        }
    }

    /// Loads the sealed log files into the segment cache, and returns the older half of the values.
    fn cache_older_half(&mut self) -> Vec<ValueRequest> {
        let (old, reader) =
            (self.values[..self.values.len() / 2].to_vec(), self.log.engine.reader());
        let (slot_bytes, started) = (Options::default().slot_bytes, now());
        while !old.iter().all(|wanted| reader.has(wanted)) {
            assert!(started.elapsed() < Duration::from_mins(2), "the cache does not fill");
            self.log.engine.resize_caches(CACHE_BYTES as u64, &|_| slot_bytes);
            self.log.turn().expect("disk I/O succeeds");
            self.log.wait(Some(Duration::from_millis(10)));
        }
        old
    }

    fn read(&mut self, wanted: Vec<ValueRequest>) {
        self.log.engine.read_values(1, wanted, CachePolicy::Once);
        self.log.turn_until(|log| !log.values.is_empty()).expect("disk I/O succeeds");
        assert!(self.log.values.drain(..).flatten().all(|value| black_box(value).is_ok()));
    }
}

/// Picks `count` values scattered over the older half of the log.
fn scattered(values: &[ValueRequest], from: usize, count: usize) -> Vec<ValueRequest> {
    let half = values.len() / 2;
    (0..count).map(|n| values[(from + n * 7_919) % half].clone()).collect()
}

fn bench_values(criterion: &mut Criterion) {
    let mut store = Store::filled(false);
    let mut next = 0;
    let reader = store.log.engine.reader();
    let mut group = criterion.benchmark_group("value-read");
    group.throughput(Throughput::Elements(1));
    let recent = store.values[store.values.len() - 10_000..].to_vec();
    group.bench_function("memory", |bencher| {
        bencher.iter(|| {
            next = (next + 7_919) % recent.len();
            black_box(reader.recent(&recent[next])).expect("in memory")
        });
    });
    for count in [1, 32, 1_000] {
        group.throughput(Throughput::Elements(count as u64));
        group.bench_function(format!("disk-scattered-{count}"), |bencher| {
            bencher.iter(|| {
                next += 104_729;
                let wanted = scattered(&store.values, next, count);
                store.read(wanted);
            });
        });
    }
    group.bench_function("disk-neighbours-1000", |bencher| {
        bencher.iter(|| {
            next = (next + 104_729) % (store.values.len() / 2);
            let wanted = store.values[next..next + 1_000].to_vec();
            store.read(wanted);
        });
    });
    let mut store = Store::filled(true);
    let (old, reader) = (store.cache_older_half(), store.log.engine.reader());
    group.throughput(Throughput::Elements(1));
    group.bench_function("segment-cache", |bencher| {
        bencher.iter(|| {
            next = (next + 7_919) % old.len();
            assert!(reader.has(&old[next]));
        });
    });
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default()
        .sample_size(20)
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(3));
    targets = bench_values
}
criterion_main!(benches);
