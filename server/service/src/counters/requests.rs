//! Request counts and latencies, recorded by the connections.
//!
//! The counters are sharded by client to avoid contention, and summed when read. Recording reads no
//! clock: a latency runs from the start of the replica turn in which the request arrived to the
//! start of the turn that answered it.

use std::sync::atomic::{AtomicU64, Ordering};

use engine::Latencies;
use protocol::{ErrorCode, kind};
use raft::Micros;

use crate::budget::Work;

/// Number of counter shards; usually more than the number of I/O threads.
const SETS: usize = 8;

/// Exclusive upper bound of the request kinds on the wire.
const KINDS_MAX: usize = 128;

/// A group of request kinds that share a latency histogram.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Reads of keys and locks.
    Read,
    /// Writes of keys.
    Write,
    /// Lock acquires, including the time spent waiting for the holder, and releases.
    Lock,
}

impl Class {
    /// Every class, in discriminant order.
    pub const ALL: [Class; 3] = [Class::Read, Class::Write, Class::Lock];

    /// Returns the name used in metrics and statistics.
    pub fn name(self) -> &'static str {
        match self {
            Class::Read => "read",
            Class::Write => "write",
            Class::Lock => "lock",
        }
    }
}

/// Name of a request kind that this release does not know.
const UNKNOWN: &str = "unknown";

/// Every request kind: its wire code, its name and its latency class.
const KINDS: [(u8, &str, Option<Class>); 34] = [
    (kind::PING, "ping", None),
    (kind::STATUS, "status", None),
    (kind::MEMBERS, "members", None),
    (kind::CHANGE_MEMBERS, "change_members", None),
    (kind::TRANSFER, "transfer", None),
    (kind::FIGURES, "figures", None),
    (kind::PUT, "put", Some(Class::Write)),
    (kind::DELETE, "delete", Some(Class::Write)),
    (kind::DELETE_RANGE, "delete_range", Some(Class::Write)),
    (kind::COMPARE_AND_SET, "compare_and_set", Some(Class::Write)),
    (kind::COMPACT, "compact", None),
    (kind::JUMP_AHEAD, "jump_ahead", None),
    (kind::TRANSACTION, "transaction", Some(Class::Write)),
    (kind::KEEP_PLACE, "keep_place", None),
    (kind::GET, "get", Some(Class::Read)),
    (kind::RANGE, "range", Some(Class::Read)),
    (kind::GET_AT, "get_at", Some(Class::Read)),
    (kind::SCAN, "scan", Some(Class::Read)),
    (kind::COUNT, "count", Some(Class::Read)),
    (kind::HISTORY, "history", Some(Class::Read)),
    (kind::WATCH, "watch", None),
    (kind::WATCH_OPEN, "watch_open", None),
    (kind::WATCH_CANCEL, "watch_cancel", None),
    (kind::WATCH_PROGRESS, "watch_progress", None),
    (kind::READERS, "readers", None),
    (kind::SESSION_OPEN, "session_open", None),
    (kind::SESSION_KEEP_ALIVE, "session_keep_alive", None),
    (kind::SESSION_CLOSE, "session_close", None),
    (kind::LOCK_ACQUIRE, "lock_acquire", Some(Class::Lock)),
    (kind::LOCK_RELEASE, "lock_release", Some(Class::Lock)),
    (kind::LOCK_QUERY, "lock_query", Some(Class::Read)),
    (kind::LOCK_CLAIM, "lock_claim", Some(Class::Lock)),
    (kind::LOCKS, "locks", Some(Class::Read)),
    (0, UNKNOWN, None),
];

/// Marks a request kind whose latency is not recorded.
const NO_CLASS: u8 = u8::MAX;

/// The latency class of each request kind, indexed by wire code.
const CLASSES: [u8; KINDS_MAX] = {
    let mut classes = [NO_CLASS; KINDS_MAX];
    let mut at = 0;
    while at < KINDS.len() {
        if let (kind, _, Some(class)) = KINDS[at] {
            classes[kind as usize] = class as u8;
        }
        at += 1;
    }
    classes
};

/// One shard of counters, aligned to avoid false sharing.
#[derive(Debug)]
#[repr(align(128))]
struct Set {
    /// Successful requests, indexed by wire code.
    done: [AtomicU64; KINDS_MAX],
    latencies: [Shared; Class::ALL.len()],
}

/// A latency histogram that several threads update.
#[derive(Debug)]
struct Shared {
    counts: [AtomicU64; Latencies::BUCKETS],
    sum_us: AtomicU64,
}

impl Shared {
    fn note(&self, us: u64) {
        self.counts[Latencies::bucket_of(us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }
}

/// Request counters for all clients of a process.
#[derive(Debug)]
pub struct Requests {
    /// Start of the replica's latest turn, on the replica's clock.
    turn_us: AtomicU64,
    sets: [Set; SETS],
    /// Failed requests: one row per entry of [`KINDS`], one column per error code.
    failed: Box<[AtomicU64]>,
}

/// The number of requests with one kind and one result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ended {
    /// The name of the request kind.
    pub kind: &'static str,
    /// `ok`, or the name of an error code.
    pub result: &'static str,
    /// The number of requests.
    pub count: u64,
}

/// Returns the column of an error code in [`Requests::failed`]. Unknown codes share the last
/// column.
fn place_of(code: ErrorCode) -> usize {
    ErrorCode::all().position(|known| known == code).unwrap_or_else(|| ErrorCode::all().count())
}

impl Default for Requests {
    fn default() -> Requests {
        let zero = |_| AtomicU64::new(0);
        let latencies = |_| Shared { counts: std::array::from_fn(zero), sum_us: AtomicU64::new(0) };
        let set =
            |_| Set { done: std::array::from_fn(zero), latencies: std::array::from_fn(latencies) };
        let cells = KINDS.len() * (ErrorCode::all().count() + 1);
        Requests {
            turn_us: AtomicU64::new(0),
            sets: std::array::from_fn(set),
            failed: (0..cells).map(zero).collect(),
        }
    }
}

impl Requests {
    /// Records the start of a replica turn.
    pub fn turn(&self, now: Micros) {
        self.turn_us.store(now.0, Ordering::Relaxed);
    }

    /// Returns the start time of the replica's latest turn.
    pub fn last_turn(&self) -> Micros {
        Micros(self.turn_us.load(Ordering::Relaxed))
    }

    /// Counts a successful request that arrived at `since`. A `since` of 0 marks a request that did
    /// not involve the replica; its latency is recorded as 0.
    pub(crate) fn done(&self, client: u64, kind: u8, since: Micros) {
        let set = &self.sets[usize::try_from(client).unwrap_or(0) % SETS];
        let kind = usize::from(kind) % KINDS_MAX;
        set.done[kind].fetch_add(1, Ordering::Relaxed);
        if let Some(latencies) = set.latencies.get(usize::from(CLASSES[kind])) {
            let since_us = if since.0 == 0 { u64::MAX } else { since.0 };
            latencies.note(self.last_turn().0.saturating_sub(since_us));
        }
    }

    /// Counts a failed request.
    pub(crate) fn failed(&self, kind: u8, code: ErrorCode) {
        let kind = KINDS.iter().position(|(known, ..)| *known == kind).unwrap_or(KINDS.len() - 1);
        let cell = kind * (ErrorCode::all().count() + 1) + place_of(code);
        self.failed[cell].fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the name of a request kind.
    pub(crate) fn name_of(kind: u8) -> &'static str {
        KINDS.iter().find(|(known, ..)| *known == kind).map_or(UNKNOWN, |(_, name, _)| name)
    }

    /// Returns the request counts: successes for every kind, and failures where the count is not
    /// zero.
    pub fn ended(&self) -> Vec<Ended> {
        let codes = ErrorCode::all().map(ErrorCode::name).chain(["other"]);
        let codes: Vec<&str> = codes.collect();
        let known = KINDS.iter().filter(|(_, name, _)| *name != UNKNOWN);
        let done = known.map(|&(number, kind, _)| {
            let counts =
                self.sets.iter().map(|set| set.done[usize::from(number)].load(Ordering::Relaxed));
            Ended { kind, result: "ok", count: counts.sum() }
        });
        let failed = self.failed.iter().enumerate().filter_map(|(cell, count)| {
            let count = count.load(Ordering::Relaxed);
            let (_, kind, _) = KINDS[cell / codes.len()];
            (count > 0).then(|| Ended { kind, result: codes[cell % codes.len()], count })
        });
        done.chain(failed).collect()
    }

    /// Returns how many requests of `work` have completed, successfully or not. Requests rejected
    /// for overload do not count.
    pub(crate) fn answered(&self, work: Work) -> u64 {
        let codes = ErrorCode::all().count() + 1;
        let away = place_of(ErrorCode::TooManyRequests);
        let of_work = |(_, (_, _, class)): &(usize, &(u8, &str, Option<Class>))| {
            (*class == Some(Class::Read)) == (work == Work::Read)
        };
        let counts = KINDS.iter().enumerate().filter(of_work).flat_map(|(at, (kind, ..))| {
            let failed = self.failed.iter().skip(at * codes).take(codes).enumerate();
            let failed = failed.filter_map(move |(code, count)| (code != away).then_some(count));
            failed.chain(self.sets.iter().map(|set| &set.done[usize::from(*kind)]))
        });
        counts.map(|count| count.load(Ordering::Relaxed)).sum()
    }

    /// Returns the latency histogram of the successful requests in `class`.
    pub fn latencies(&self, class: Class) -> Latencies {
        let (mut counts, mut sum_us) = ([0; Latencies::BUCKETS], 0);
        for set in &self.sets {
            let shared = &set.latencies[class as usize];
            for (count, more) in counts.iter_mut().zip(&shared.counts) {
                *count += more.load(Ordering::Relaxed);
            }
            sum_us += shared.sum_us.load(Ordering::Relaxed);
        }
        Latencies::from_counts(counts, sum_us)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use protocol::{DecodeError, Request};

    use super::*;

    #[test]
    fn every_request_of_the_protocol_has_a_name_and_nothing_else_has() {
        for number in 1..=127 {
            let decoded = Request::decode(number, Bytes::new());
            let is_request = !matches!(decoded, Err(DecodeError::UnknownKind { .. }))
                || protocol::StreamRequest::has_kind(number);
            let is_named = KINDS.iter().any(|(known, ..)| *known == number);
            assert_eq!(is_request, is_named, "{number:#x}");
        }
    }

    #[test]
    fn requests_are_counted_by_type_and_result_over_all_connections() {
        let requests = Requests::default();
        requests.turn(Micros(1_100));
        (1..=20).for_each(|client| requests.done(client, kind::PUT, Micros(100)));
        requests.done(1, kind::PING, Micros(0));
        requests.failed(kind::PUT, ErrorCode::NotLeader);
        requests.failed(0x7f, ErrorCode::Other(9));
        let ended: Vec<_> = requests.ended().into_iter().filter(|ended| ended.count > 0).collect();
        let ended: Vec<_> =
            ended.iter().map(|ended| (ended.kind, ended.result, ended.count)).collect();
        assert_eq!(
            ended,
            [
                ("ping", "ok", 1),
                ("put", "ok", 20),
                ("put", "not_leader", 1),
                ("unknown", "other", 1)
            ]
        );
        requests.done(1, kind::GET, Micros(0));
        requests.failed(kind::PUT, ErrorCode::TooManyRequests);
        assert_eq!((requests.answered(Work::Read), requests.answered(Work::Write)), (1, 23));
        let latencies = requests.latencies(Class::Write);
        assert_eq!((latencies.count(), latencies.sum_us()), (20, 20_000));
    }
}
