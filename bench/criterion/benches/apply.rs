//! Benchmarks the state machine: applying entries of 64 puts over 100,000 keys, streaming a view (a
//! frozen copy of the state), and restoring a snapshot. Entries are applied with and without
//! sessions or an open view. A delete of all keys is measured in two parts: its commit and its purge.
//! The `kubernetes` group has conditional updates, and a list at a past revision.

use bytes::{Bytes, BytesMut};
use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use engine::Location;
use protocol::{Condition, Operation};
use state::{
    ApplyBudget, Command, EntryBuilder, EntrySource, LoadedValues, Order, Origin, Progress,
    Restorer, SUPPORTED_LEVEL, State, ViewProgress, encode_command, encode_operations,
    encode_raise,
};
use std::hint::black_box;

const KEYS: u64 = 100_000;
const VALUE_BYTES: usize = 256;
const COMMANDS_PER_ENTRY: u64 = 64;
const PIECE_BYTES: usize = 256 << 10;

/// Maps consecutive numbers to keys scattered over the key space.
fn key(number: u64) -> Bytes {
    Bytes::from(format!("key-{:020}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % KEYS))
}

fn entry(first: u64, origin: impl Fn(u64) -> Origin) -> Bytes {
    entry_of((first..first + COMMANDS_PER_ENTRY).map(|number| {
        let byte = u8::try_from(number % 251).expect("less than 251");
        (origin(number), Command::Put { key: key(number), value: vec![byte; VALUE_BYTES].into() })
    }))
}

fn entry_of(commands: impl Iterator<Item = (Origin, Command)>) -> Bytes {
    let (mut builder, mut encoded) = (EntryBuilder::new(), BytesMut::new());
    builder.begin(1);
    for (origin, command) in commands {
        encoded.clear();
        encode_command(origin, &command, &mut encoded);
        builder.push(&encoded);
    }
    builder.finish()
}

fn apply(state: &mut State, payload: &Bytes) {
    let mut out = Vec::with_capacity(64);
    let (place, loaded) = (Location::new(0, 4096), LoadedValues::new());
    let index = state.applied_index() + 1;
    state.apply(index, payload, place, &loaded, &mut out).expect("the entry is valid");
    black_box(&out);
}

/// Builds a state in which every key in `0..KEYS` has been written once.
fn full_state() -> State {
    let mut state = State::new();
    let mut builder = EntryBuilder::new();
    let mut encoded = BytesMut::new();
    for number in 0..KEYS {
        let key = Bytes::from(format!("key-{number:020}"));
        let command = Command::Put { key, value: vec![7; VALUE_BYTES].into() };
        encoded.clear();
        encode_command(Origin::NONE, &command, &mut encoded);
        builder.begin(1);
        builder.push(&encoded);
        apply(&mut state, &builder.finish());
    }
    state
}

fn entries(origin: impl Fn(u64) -> Origin + Copy) -> Vec<Bytes> {
    (0..2_000).map(|number| entry(number * COMMANDS_PER_ENTRY, origin)).collect()
}

fn applying(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(COMMANDS_PER_ENTRY));
    let plain = entries(|_| Origin::NONE);

    let mut state = full_state();
    let mut next = plain.iter().cycle();
    group.bench_function("overwrite", |bencher| {
        bencher.iter(|| apply(&mut state, next.next().expect("a cycle never ends")));
    });

    state.view_begin();
    group.bench_function("overwrite_under_a_view", |bencher| {
        bencher.iter(|| apply(&mut state, next.next().expect("a cycle never ends")));
    });
    state.view_end();

    group.bench_function("decode_only", |bencher| {
        bencher.iter(|| {
            let reader = state::EntryReader::open(next.next().expect("a cycle never ends"));
            reader.expect("the entry is valid").commands().count()
        });
    });

    // Open 64 sessions for the next benchmark. Each session keeps 32 requests unacknowledged, and
    // its sequence numbers continue across iterations.
    open_sessions(&mut state);
    let mut number = 0;
    group.bench_function("overwrite_in_sessions", |bencher| {
        bencher.iter_batched(
            || {
                number += COMMANDS_PER_ENTRY;
                entry(number, session_origin)
            },
            |payload| apply(&mut state, &payload),
            BatchSize::SmallInput,
        );
    });
    assert_eq!(state.hash(), state.recompute_hash());
    group.finish();
}

fn open_sessions(state: &mut State) {
    let mut builder = EntryBuilder::new();
    builder.begin(1);
    for nonce in 1..=COMMANDS_PER_ENTRY {
        let mut encoded = BytesMut::new();
        let nonce = u128::from(nonce);
        let open = Command::SessionOpen { ttl_ms: 10_000, nonce, label: Bytes::new() };
        encode_command(Origin::NONE, &open, &mut encoded);
        builder.push(&encoded);
    }
    apply(state, &builder.finish());
}

fn session_origin(number: u64) -> Origin {
    let sequence = number / COMMANDS_PER_ENTRY;
    Origin {
        session: 1 + number % COMMANDS_PER_ENTRY,
        sequence,
        lowest_unanswered: sequence.saturating_sub(31).max(1),
    }
}

fn deleting(criterion: &mut Criterion) {
    let mut full = full_state();
    apply(&mut full, &encode_raise(1, SUPPORTED_LEVEL));
    let (mut builder, mut encoded) = (EntryBuilder::new(), BytesMut::new());
    let delete = Command::DeleteRange { start: Bytes::new(), end: None };
    encode_command(Origin::NONE, &delete, &mut encoded);
    builder.begin(1);
    builder.push(&encoded);
    let (payload, loaded) = (builder.finish(), LoadedValues::new());
    let source = EntrySource { payload: &payload, place: Location::new(0, 0), loaded: &loaded };
    let commit = |mut state: State| {
        let (index, mut budget) = (state.applied_index() + 1, ApplyBudget::new(4_096));
        let progress = state.apply_step(index, &source, &mut budget, &mut Vec::new());
        assert_eq!(progress, Ok(Progress::Whole));
        state
    };
    let mut group = criterion.benchmark_group("large_delete");
    group.throughput(Throughput::Elements(KEYS)).sample_size(10);
    group.bench_function("commit", |bencher| {
        bencher.iter_batched(|| full.clone(), commit, BatchSize::PerIteration);
    });
    group.bench_function("purge", |bencher| {
        let purge = |state: &mut State| state.purge(KEYS);
        bencher.iter_batched_ref(|| commit(full.clone()), purge, BatchSize::PerIteration);
    });
    group.finish();
}

fn kubernetes(criterion: &mut Criterion) {
    let mut state = full_state();
    apply(&mut state, &encode_raise(1, SUPPORTED_LEVEL));
    let updates = entry_of((0..COMMANDS_PER_ENTRY).map(|number| {
        let operations = encode_operations(&[Operation::If {
            conditions: vec![Condition::exists(key(number))],
            then: vec![Operation::put(key(number), vec![7; VALUE_BYTES])],
            otherwise: Vec::new(),
        }]);
        (Origin::NONE, Command::Transaction { operations })
    }));
    let mut group = criterion.benchmark_group("kubernetes");
    let revision = state.revision();
    group.throughput(Throughput::Elements(COMMANDS_PER_ENTRY));
    group.bench_function("conditional_update", |bencher| {
        let mut state = state.clone();
        bencher.iter(|| apply(&mut state, &updates));
    });
    apply(&mut state, &updates);
    group.throughput(Throughput::Elements(KEYS));
    group.bench_function("list_at_past_revision", |bencher| {
        bencher.iter(|| state.scan_at((b"", None), Order::Ascending, revision.into()).count());
    });
    group.finish();
}

fn encoding(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("encode");
    group.throughput(Throughput::Elements(1));
    let command = Command::Put { key: key(1), value: vec![7; VALUE_BYTES].into() };
    let mut encoded = BytesMut::new();
    group.bench_function("put", |bencher| {
        bencher.iter(|| {
            encoded.clear();
            encode_command(Origin::NONE, &command, &mut encoded);
            black_box(&encoded);
        });
    });
    group.finish();
}

fn stream(state: &mut State, mut piece: impl FnMut(&[u8])) {
    let mut out = Vec::with_capacity(PIECE_BYTES);
    state.view_begin();
    loop {
        out.clear();
        let progress = state.view_next(PIECE_BYTES, &mut out);
        piece(&out);
        if progress == ViewProgress::Done {
            break;
        }
    }
    state.view_end();
}

fn snapshots(criterion: &mut Criterion) {
    let mut state = full_state();
    let mut snapshot = Vec::new();
    stream(&mut state, |piece| snapshot.extend_from_slice(piece));
    let mut group = criterion.benchmark_group("snapshot");
    group.throughput(Throughput::Bytes(snapshot.len() as u64));
    group.sample_size(20);
    group.bench_function("view", |bencher| {
        bencher.iter(|| stream(&mut state, |piece| assert!(black_box(piece).len() <= PIECE_BYTES)));
    });
    group.bench_function("restore", |bencher| {
        bencher.iter(|| {
            let mut restorer = Restorer::new();
            for piece in snapshot.chunks(PIECE_BYTES) {
                restorer.push(piece).expect("the snapshot is valid");
            }
            restorer.finish().expect("the snapshot is valid")
        });
    });
    group.finish();
}

criterion_group!(benches, applying, deleting, kubernetes, encoding, snapshots);
criterion_main!(benches);
