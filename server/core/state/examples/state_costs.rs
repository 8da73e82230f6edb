//! Measures the memory and time that keys, history, sessions and locks cost. Values are stored in
//! the log.
//!
//! Run `cargo run --release -p holdfast-state --example state_costs -- 1000000 60`. The arguments
//! are the number of keys and their length in bytes (default 24, at least 14). A third argument
//! limits how many long keys have a common prefix (default: all). The program creates
//! the keys and overwrites each in random order, first without history and then with it. It then
//! deletes all keys with one command. It opens as many sessions, acquires one lock in each, and
//! expires them all. Finally, it puts the keys with a TTL and expires them in batches. Each
//! resident size is followed by the state's own estimate.

use std::{env, fs};

use bytes::BytesMut;
use engine::Location;
use mimalloc::MiMalloc;
use protocol::{Lifetime, Operation};
use state::{
    ApplyBudget, CheckStatus, CommandRef, EXPIRY_BATCH_LEVEL, EntryBuilder, EntrySource,
    HISTORY_LEVEL, LoadedValues, LockTerms, Origin, Progress, State, Wait, encode_command_ref,
    encode_operations, encode_raise,
};
use support::clock::Clock;

/// The allocator that a node uses.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Commands per entry, typical of a loaded node.
const ENTRY_COMMANDS: usize = 256;

/// The number of keys that a node deletes or visits per event-loop iteration while applying
/// entries.
const BUDGET_KEYS: u64 = 4_096;

/// The length of the key prefix and the longest key number.
const KEY_BYTES_MIN: usize = 14;

fn main() {
    let count = env::args()
        .nth(1)
        .map_or(1_000_000, |n| n.parse().expect("the first argument is the number of keys"));
    let length = env::args()
        .nth(2)
        .map_or(24, |n| n.parse().expect("the second argument is the key length in bytes"));
    let group = env::args().nth(3).map_or(count, |n| n.parse().expect("the third is a count"));
    assert!(length >= KEY_BYTES_MIN, "keys need at least {KEY_BYTES_MIN} bytes, not {length}");
    // Nothing large is freed before the measurement, because the allocator would reuse its pages.
    let numbers = shuffled(count);
    let mut keys = Vec::with_capacity(numbers.len() * length);
    keys.extend(numbers.iter().flat_map(|number| grouped_key(*number, length, group)));
    let mut state = State::new();
    let before = resident_bytes();
    let put_ns = put_all(&mut state, &keys, length);
    let key_bytes = (resident_bytes() - before).div_ceil(count.into());
    let estimate = state.memory_bytes().keys.div_ceil(count.into());
    eprintln!("new key: {key_bytes} bytes (estimate {estimate}), {put_ns} ns");
    let started = Clock::start();
    while state.check(512) == CheckStatus::More {}
    eprintln!("self-check, per key: {} ns", per(started, count));
    eprintln!("update without history: {} ns", put_all(&mut state, &keys, length));
    let raise = encode_raise(1, HISTORY_LEVEL);
    apply(&mut state, &raise);
    let (before, revision) = (resident_bytes(), state.revision() + 1);
    let put_ns = put_all(&mut state, &keys, length);
    let change_bytes = resident_bytes().saturating_sub(before).div_ceil(count.into());
    let estimate = state.memory_bytes().history.div_ceil(count.into());
    eprintln!("update with history: {change_bytes} bytes (estimate {estimate}), {put_ns} ns");
    let started = Clock::start();
    for key in keys.chunks(length) {
        state.get_at(key, revision).expect("the key existed at that revision");
    }
    eprintln!("historical read: {} ns", per(started, count));
    let started = Clock::start();
    let all = state::Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    let floor = state.compactable(&all).expect("history is enabled");
    let compact = CommandRef::Compact { revision: floor, by_leader: true };
    apply(&mut state, &entry(&[compact]));
    state.trim(u64::MAX);
    eprintln!("compaction, per change: {} ns", per(started, count));
    delete_all(&mut state, count);
    hold_locks(&mut state, count.into(), length);
    expire_keys(&mut state, &keys, length);
}

/// Puts `keys` with a TTL that has already passed, and expires them in batches, as a leader does.
fn expire_keys(state: &mut State, keys: &[u8], length: usize) {
    apply(state, &encode_raise(1, EXPIRY_BATCH_LEVEL));
    for some in keys.chunks(64 * length) {
        let put = |key: &[u8]| Operation::put_for(Lifetime::Millis(0), key.to_vec(), "");
        let operations = encode_operations(&some.chunks(length).map(put).collect::<Vec<_>>());
        apply(state, &entry(&[CommandRef::Transaction { operations: &operations }]));
    }
    let batch = entry(&[CommandRef::ExpireBatch { keys_max: BUDGET_KEYS / 2 }]);
    let (count, started, mut longest_us) = (state.keys() as u64, Clock::start(), 0);
    while state.keys() > 0 {
        let step = Clock::start();
        apply(state, &batch);
        longest_us = longest_us.max(step.now().0);
    }
    let ns = started.now().0 * 1_000 / count;
    eprintln!("key expiry, per key: {ns} ns; longest batch {longest_us} us");
}

/// Opens `count` sessions, acquires one lock in each, and then expires all sessions.
fn hold_locks(state: &mut State, count: u64, name_bytes: usize) {
    let label = b"worker-0123456789";
    let ttl_ms = 30_000;
    let before = resident_bytes();
    let open =
        |nonce: u64| (Origin::NONE, CommandRef::SessionOpen { ttl_ms, nonce: nonce.into(), label });
    let ns = run_all(state, count, |number, take| take(open(number)));
    let opened = resident_bytes();
    let sessions = state.memory_bytes().other;
    let estimate = sessions.div_ceil(count);
    eprintln!(
        "session: {} bytes (estimate {estimate}), {ns} ns",
        opened.saturating_sub(before).div_ceil(count)
    );
    let ns = run_all(state, count, |session, take| {
        let (name, terms) = (
            key(u32::try_from(session).expect("the count fits in a u32"), name_bytes),
            LockTerms::PLAIN,
        );
        let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
        take((
            origin,
            CommandRef::LockAcquire { name: &name, others: b"", terms, wait: Wait::Try },
        ));
    });
    let lock_bytes = resident_bytes().saturating_sub(opened).div_ceil(count);
    let estimate = (state.memory_bytes().other - sessions).div_ceil(count);
    eprintln!("lock: {lock_bytes} bytes (estimate {estimate}), {ns} ns");
    assert_eq!(state.locks_count() as u64, count);
    let expire = |session| (Origin::NONE, CommandRef::SessionExpire { session, generation: 1 });
    let ns = run_all(state, count, |session, take| take(expire(session)));
    eprintln!("expiry of a session with a lock: {ns} ns");
}

/// Applies one command for each number in `1..=count`. Returns the mean time per command in
/// nanoseconds.
fn run_all(
    state: &mut State,
    count: u64,
    command: impl Fn(u64, &mut dyn FnMut((Origin, CommandRef<'_>))),
) -> u64 {
    let (mut ns, mut first) = (0, 1);
    while first <= count {
        let next = (first + ENTRY_COMMANDS as u64).min(count + 1);
        let mut builder = EntryBuilder::new();
        builder.begin(1);
        for number in first..next {
            command(number, &mut |(origin, command)| {
                let mut encoded = BytesMut::new();
                encode_command_ref(origin, &command, &mut encoded);
                builder.push(&encoded);
            });
        }
        let payload = builder.finish();
        let started = Clock::start();
        apply(state, &payload);
        ns += started.now().0 * 1_000;
        first = next;
    }
    ns / count
}

/// Deletes all keys with one command, and purges them.
fn delete_all(state: &mut State, count: u32) {
    let payload = entry(&[CommandRef::DeleteRange { start: b"", end: None }]);
    let index = state.applied_index() + 1;
    let source =
        EntrySource { payload: &payload, place: Location::new(0, 0), loaded: &LoadedValues::new() };
    let (started, mut budget) = (Clock::start(), ApplyBudget::new(BUDGET_KEYS));
    let progress = state.apply_step(index, &source, &mut budget, &mut Vec::new());
    assert_eq!(progress, Ok(Progress::Whole));
    let (commit_us, started) = (started.now().0, Clock::start());
    state.purge(u64::MAX);
    eprintln!("range delete: {commit_us} us; purge, per key: {} ns", per(started, count));
}

/// Puts `keys`, which are concatenated and have `length` bytes each. Returns the mean time per put
/// in nanoseconds.
fn put_all(state: &mut State, keys: &[u8], length: usize) -> u64 {
    let mut ns = 0;
    for some in keys.chunks(ENTRY_COMMANDS * length) {
        let puts = some.chunks(length).map(|key| CommandRef::Put { key, value: &[7; 100] });
        let payload = entry(&puts.collect::<Vec<_>>());
        let started = Clock::start();
        apply(state, &payload);
        ns += started.now().0 * 1_000;
    }
    ns / (keys.len() / length) as u64
}

fn apply(state: &mut State, payload: &[u8]) {
    let index = state.applied_index() + 1;
    let slot = u32::try_from(index / 1_000).expect("the slot fits in a u32");
    let (place, nothing) = (Location::new(slot, 1 << 16), LoadedValues::new());
    state.apply(index, payload, place, &nothing, &mut Vec::new()).expect("the entry is valid");
}

fn entry(commands: &[CommandRef<'_>]) -> bytes::Bytes {
    let mut builder = EntryBuilder::new();
    builder.begin(1);
    for command in commands {
        let mut encoded = BytesMut::new();
        encode_command_ref(Origin::NONE, command, &mut encoded);
        builder.push(&encoded);
    }
    builder.finish()
}

fn per(started: Clock, count: u32) -> u64 {
    started.now().0 * 1_000 / u64::from(count)
}

/// Returns a deterministic pseudo-random permutation of `0..count`.
fn shuffled(count: u32) -> Vec<u32> {
    let mut numbers = (0..count).collect::<Vec<_>>();
    let mut random = 0x9e37_79b9_7f4a_7c15_u64;
    for at in (1..numbers.len()).rev() {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        let other = random % (at as u64 + 1);
        numbers.swap(at, usize::try_from(other).expect("the index fits in a usize"));
    }
    numbers
}

fn key(number: u32, length: usize) -> Vec<u8> {
    format!("key-{number:0digits$}", digits = length - "key-".len()).into_bytes()
}

/// Like [`key`], but a long key starts with the number of its group of `group` keys.
fn grouped_key(number: u32, length: usize, group: u32) -> Vec<u8> {
    match length.checked_sub(KEY_BYTES_MIN).filter(|rest| *rest >= KEY_BYTES_MIN) {
        Some(rest) => [key(number / group, KEY_BYTES_MIN), key(number, rest)].concat(),
        None => key(number, length),
    }
}

fn resident_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("procfs is available");
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .expect("the status has a VmRSS line");
    let kib = line.split_whitespace().nth(1).and_then(|n| n.parse::<u64>().ok());
    kib.expect("VmRSS is a number") * 1024
}
