//! Generates random commands from a seed. They use few keys, sessions and locks, so that they
//! conflict often.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use protocol::{Condition, KeyRange, Lifetime, LockMode, Operation, Property, Relation};

use crate::{
    APPEND_LEVEL, Command, EXPIRY_BATCH_LEVEL, EntryBuilder, Expect, HISTORY_LEVEL, LEASE_LEVEL,
    LeaseCommand, LockTerms, MetadataChange, MetadataKey, MetadataKind, OperationWriter, Origin,
    State, Wait, encode_command, encode_lock_names, encode_operations,
};

mod append;
mod import;

/// A `SplitMix64` generator, implemented here so that a seed always yields the same sequence.
pub struct Random {
    state: u64,
    /// Fuzzer input. Each random choice consumes one byte, and the generator takes over when none
    /// is left.
    bytes: VecDeque<u8>,
}

impl Random {
    pub fn new(seed: u64) -> Random {
        Random { state: seed, bytes: VecDeque::new() }
    }

    pub fn of_bytes(bytes: &[u8]) -> Random {
        Random { state: 0, bytes: bytes.iter().copied().collect() }
    }

    /// Returns whether the fuzzer input is used up.
    pub fn is_over(&self) -> bool {
        self.bytes.is_empty()
    }

    pub fn draw(&mut self) -> u64 {
        if let Some(byte) = self.bytes.pop_front() {
            return u64::from(byte);
        }
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut word = self.state;
        word = (word ^ (word >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        word ^ (word >> 31)
    }

    /// Returns a number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw() % bound
    }

    pub fn below_usize(&mut self, bound: usize) -> usize {
        usize::try_from(self.below(bound as u64)).unwrap()
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// The number of distinct keys, sessions, locks and tokens that commands use.
#[derive(Clone, Copy)]
pub struct Spread {
    pub keys: u64,
    pub sessions: u64,
    pub locks: u64,
    pub tokens: u64,
}

/// Simulated clients, which sometimes retry or reorder their commands.
pub struct Clients {
    pub random: Random,
    spread: Spread,
    /// For each session ID: the next sequence number and the lowest unanswered one.
    sequences: Vec<(u64, u64)>,
    sent: Vec<(Origin, Command)>,
    /// The held locks as (session, name, token), so that releases succeed more often than by
    /// chance.
    held: Vec<(u64, Bytes, u64)>,
    /// The store's revision, for commands that name a revision.
    revision: u64,
    /// Whether the cluster has reached `HISTORY_LEVEL`, which allows transactions and other newer
    /// commands.
    has_history: bool,
    /// Whether the cluster has reached `LEASE_LEVEL`.
    has_leases: bool,
    /// Whether the cluster has reached `EXPIRY_BATCH_LEVEL`.
    has_expiry_batches: bool,
    /// The last position of a record; `None` until the cluster has reached `APPEND_LEVEL`.
    position: Option<u64>,
    /// The session number and stored deadline of each lease that the state knows.
    deadlines: Vec<(u64, u64)>,
}

impl Clients {
    pub fn new(seed: u64, spread: Spread) -> Clients {
        Clients::choosing(Random::new(seed), spread)
    }

    pub fn choosing(random: Random, spread: Spread) -> Clients {
        let sequences = vec![(1, 1); usize::try_from(spread.sessions).unwrap() + 1];
        Clients {
            random,
            spread,
            sequences,
            sent: Vec::new(),
            held: Vec::new(),
            revision: 1,
            has_history: false,
            has_leases: false,
            has_expiry_batches: false,
            position: None,
            deadlines: Vec::new(),
        }
    }

    /// Reads the revision, the feature level and the lock holders before generating the next entry.
    pub fn observe(&mut self, state: &State) {
        self.held.clear();
        self.revision = state.revision();
        self.has_history = state.level() >= HISTORY_LEVEL;
        self.has_leases = state.level() >= LEASE_LEVEL;
        self.has_expiry_batches = state.level() >= EXPIRY_BATCH_LEVEL;
        let position = state.grants().max(state.revision());
        self.position = (state.level() >= APPEND_LEVEL).then_some(position);
        self.deadlines =
            state.leases_from(0).map(|(session, lease)| (session, lease.deadline_ms)).collect();
        for number in 0..self.spread.locks {
            let name = Bytes::from(format!("lock-{number}"));
            if let Some(lock) = state.lock(&name) {
                self.held.push((lock.session, name, lock.token));
            }
        }
    }

    pub fn entry(&mut self, count_max: u64) -> Vec<(Origin, Command)> {
        let mut builder = EntryBuilder::new();
        builder.begin(0);
        // This filter accepts a command only if it may join the entry being built. It drops the
        // commands that a leader would defer to its next entry.
        let is_taken = |(origin, command): &(Origin, Command)| {
            let mut encoded = BytesMut::new();
            encode_command(*origin, command, &mut encoded);
            let is_taken = builder.count() == 0 || builder.accepts(&encoded);
            if is_taken {
                builder.push(&encoded);
            }
            is_taken
        };
        (0..=self.random.below(count_max)).map(|_| self.command()).filter(is_taken).collect()
    }

    fn command(&mut self) -> (Origin, Command) {
        if !self.sent.is_empty() && self.random.one_in(6) {
            let recent = self.random.below_usize(self.sent.len().min(40));
            let (origin, command) = self.sent[self.sent.len() - 1 - recent].clone();
            return (origin, self.with_positions(command));
        }
        if !self.held.is_empty() && self.random.one_in(12) {
            let held = self.random.below_usize(self.held.len());
            let (session, name, token) = self.held[held].clone();
            if self.has_history && self.random.one_in(8) {
                return (Origin::NONE, Command::LockRevoke { name, token });
            }
            let command = Command::LockRelease { name, token };
            let origin = self.origin_in(session);
            self.sent.push((origin, command.clone()));
            return (origin, command);
        }
        let command = self.fresh();
        let locks = matches!(command, Command::LockAcquire { .. } | Command::LockRelease { .. });
        let outside = !locks && self.random.one_in(3);
        let origin = if outside { Origin::NONE } else { self.origin() };
        self.sent.push((origin, command.clone()));
        (origin, command)
    }

    fn origin(&mut self) -> Origin {
        let session = 1 + self.random.below(self.spread.sessions);
        self.origin_in(session)
    }

    /// Returns the session and sequence numbers for a session's next command. Sessions with IDs
    /// above `spread.sessions` share one counter, which just yields more irregular sequence
    /// numbers.
    fn origin_in(&mut self, session: u64) -> Origin {
        let counted = usize::try_from(session.min(self.spread.sessions)).unwrap();
        let (next, lowest) = &mut self.sequences[counted];
        let mut sequence = *next;
        *next += 1;
        match self.random.below(30) {
            0 => sequence += 1_024,
            1 => sequence = sequence.saturating_sub(3),
            2 => sequence += 7,
            3 | 4 => *lowest = sequence,
            5..14 => *lowest = (*lowest + 1).min(sequence),
            _ => {}
        }
        Origin { session, sequence, lowest_unanswered: *lowest }
    }

    fn fresh(&mut self) -> Command {
        if self.position.is_some() && self.random.one_in(8) {
            return self.append();
        }
        if self.has_leases && self.random.one_in(10) {
            return Command::Lease(self.lease_command());
        }
        if self.has_leases && self.random.one_in(16) {
            return self.import();
        }
        if self.has_leases && self.random.one_in(8) {
            let mut writer = OperationWriter::default();
            self.write_kv_operations(&mut writer, 0);
            return Command::Transaction { operations: writer.finish() };
        }
        if self.has_history && self.random.one_in(6) {
            let operations = self.operations(0);
            return Command::Transaction { operations: encode_operations(&operations) };
        }
        let random = &mut self.random;
        let session = 1 + random.below(self.spread.sessions);
        match random.below(40) {
            _ if self.revision == 1 && random.one_in(6) => {
                Command::JumpAhead { number: random.below(4) }
            }
            0 if self.has_leases => Command::HideHistory {
                revision: (self.revision + 2).saturating_sub(random.below(40)),
            },
            0..13 => Command::Put { key: self.key(), value: self.value() },
            13..17 => Command::Delete { key: self.key() },
            17 if random.one_in(3) => {
                let by_leader = random.one_in(2);
                let revision = self.revision.saturating_sub(random.below(40)) + 1;
                Command::Compact { revision, by_leader }
            }
            17 if self.has_history && random.one_in(4) => {
                let reader = Bytes::from(format!("reader {}", random.below(4)));
                Command::KeepPlace { reader, revision: random.below(self.revision + 2) }
            }
            17 if self.has_expiry_batches && random.one_in(3) => {
                Command::ExpireBatch { keys_max: random.below(4) }
            }
            17 if self.has_history && random.one_in(3) => Command::Expire,
            17 if random.one_in(4) => {
                Command::JumpAhead { number: self.revision + random.below(4) }
            }
            17 => Command::DeleteRange {
                start: self.key(),
                end: (!self.random.one_in(4)).then(|| self.key()),
            },
            18 if self.has_leases => metadata_command(random),
            18..23 => Command::CompareAndSet {
                key: self.key(),
                expect: self.expect(),
                value: (!self.random.one_in(3)).then(|| self.value()),
            },
            23..26 => Command::SessionOpen {
                ttl_ms: random.below(40_000),
                nonce: u128::from(random.below(self.spread.sessions)),
                label: Bytes::from_static(b"somebody"),
            },
            26 => Command::SessionClose { session },
            27 => Command::SessionExpire { session, generation: 1 + random.below(3) },
            28..34 => self.acquire(),
            34 if self.has_history && random.one_in(4) => {
                Command::LockRevoke { name: self.name(), token: self.token() }
            }
            34..38 => Command::LockRelease { name: self.name(), token: self.token() },
            _ => {
                let sequence = 1 + self.random.below(self.spread.tokens);
                Command::LockCancel { name: self.name(), session, sequence }
            }
        }
    }

    fn acquire(&mut self) -> Command {
        let wait = if self.random.one_in(4) { Wait::Try } else { Wait::Queue };
        if !self.has_history || self.random.one_in(2) {
            return Command::acquire(self.name(), wait);
        }
        let mut names =
            [self.name(), self.name(), self.name()][self.random.below_usize(3)..].to_vec();
        names.sort_unstable();
        names.dedup();
        let name = names.remove(0);
        let others = encode_lock_names(names.iter().map(|name| &name[..]));
        // Choose between only two semaphore limits, so that they often match.
        let mode = match self.random.below(12) {
            0..5 => LockMode::Exclusive,
            5..10 => LockMode::Shared,
            limit => LockMode::Limited(u32::try_from(limit - 8).unwrap()),
        };
        let delay_ms = if self.random.one_in(3) { 20 } else { 0 };
        Command::LockAcquire { name, others, terms: LockTerms { mode, delay_ms }, wait }
    }

    fn key(&mut self) -> Bytes {
        let number = self.random.below(self.spread.keys);
        // Mix keys that fit inline in the tree's nodes with keys that do not.
        let width = if number.is_multiple_of(3) { 40 } else { 4 };
        Bytes::from(format!("{number:0width$}"))
    }

    fn value(&mut self) -> Bytes {
        let length = self.random.below_usize(40);
        let byte = b'a' + u8::try_from(self.random.below(4)).unwrap();
        // Make half of the values the same length, so that they are often equal. The next line
        // lengthens a third of the values, so that most of those are stored in the log instead of
        // inline.
        let length = if self.random.one_in(2) { 8 } else { length };
        Bytes::from(vec![byte; if self.random.one_in(3) { length + 60 } else { length }])
    }

    fn operations(&mut self, depth: u32) -> Vec<Operation> {
        (0..self.random.below(5)).map(|_| self.operation(depth)).collect()
    }

    fn operation(&mut self, depth: u32) -> Operation {
        match self.random.below(14) {
            0 | 1 if depth < 3 => Operation::If {
                conditions: (0..self.random.below(3)).map(|_| self.condition()).collect(),
                then: self.operations(depth + 1),
                otherwise: self.operations(depth + 1),
            },
            2 => Operation::Require(self.condition()),
            3 => Operation::delete(self.key()),
            4 => Operation::Delete(KeyRange::between(self.key(), self.key())),
            5 => Operation::get(self.key()),
            6 | 7 => {
                let amount = self.random.below(9).cast_signed() - 4;
                Operation::add(format!("count-{}", self.random.below(3)), amount)
            }
            8 => Operation::add(self.key(), 1),
            9 => Operation::put_for(self.life(), self.key(), self.value()),
            10 => Operation::put_sequential(
                self.life(),
                format!("queue-{}/", self.random.below(2)),
                "job",
            ),
            11 => Operation::advance(
                format!("register-{}", self.random.below(3)),
                self.random.below(9),
            ),
            _ => Operation::put(self.key(), self.value()),
        }
    }

    /// Writes operations that need `LEASE_LEVEL`.
    fn write_kv_operations(&mut self, writer: &mut OperationWriter, depth: u32) {
        for _ in 0..self.random.below(5) {
            let (key, other, value) = (self.key(), self.key(), self.value());
            let (start, end) = (&key[..], (!self.random.one_in(8)).then_some(&other[..]));
            let (number, lease) = (writer.next_number(), self.lease_id());
            match self.random.below(10) {
                0..3 if depth < 3 => {
                    let relation = self.relation();
                    let condition =
                        crate::Operation::LeaseCondition { start, end, relation, lease };
                    let clients = RefCell::new(&mut *self);
                    let branch = |writer: &mut _| {
                        clients.borrow_mut().write_kv_operations(writer, depth + 1);
                    };
                    writer.write_if(|writer| writer.write(&condition), branch, branch);
                }
                3 => writer.write(&crate::Operation::DeleteUnlimited { start, end }),
                4 => {
                    let revision = (self.revision + 1).saturating_sub(self.random.below(20));
                    writer.write(&crate::Operation::CheckRead {
                        start,
                        end,
                        revision,
                        page: None,
                        number,
                    });
                }
                _ => {
                    let value = (!self.random.one_in(3)).then_some(&value[..]);
                    let lease = (!self.random.one_in(4)).then_some(lease);
                    writer.write(&crate::Operation::PutWithLease {
                        key: &key,
                        value,
                        lease,
                        number,
                    });
                }
            }
        }
    }

    fn lease_command(&mut self) -> LeaseCommand {
        let random = &mut self.random;
        let id = [-1, 1, 2][random.below_usize(3)];
        // Sometimes name a session that may be native, or a deadline that may be outdated.
        let known = self.deadlines.iter().rev().nth(random.below_usize(4)).copied();
        let (session, deadline_ms) = known.unwrap_or((1 + random.below(self.spread.sessions), 0));
        let deadline_ms = deadline_ms.saturating_sub(u64::from(random.one_in(5)));
        match random.below(8) {
            0..4 => {
                let ttl_s = [60, 61, 61][random.below_usize(3)];
                let remaining_ms = [0, 5, u64::MAX][random.below_usize(3)];
                LeaseCommand::Grant { id, ttl_s, remaining_ms }
            }
            4 => LeaseCommand::Revoke { id },
            5 => LeaseCommand::Renew { session },
            _ => LeaseCommand::Expire { session, deadline_ms },
        }
    }

    /// Returns one of a few lease IDs, or 0 for no lease.
    fn lease_id(&mut self) -> i64 {
        [0, 0, 0, -1, 1, 2][self.random.below_usize(6)]
    }

    fn relation(&mut self) -> Relation {
        match self.random.below(6) {
            0 => Relation::Equal,
            1 => Relation::Less,
            2 => Relation::Greater,
            _ => Relation::NotEqual,
        }
    }

    fn life(&mut self) -> Lifetime {
        match self.random.below(4) {
            0 => Lifetime::Millis(self.random.below(40)),
            _ => Lifetime::Session(1 + self.random.below(self.spread.sessions)),
        }
    }

    /// Generates a condition that usually holds, so that most transactions run to completion.
    fn condition(&mut self) -> Condition {
        let relation = self.relation();
        let property = match self.random.below(3) {
            0 => Property::Version,
            1 => Property::CreateRevision,
            _ => Property::ModRevision,
        };
        let number = self.random.below(self.revision.min(40) + 1);
        match self.random.below(7) {
            0 => Condition::Holds { lock: self.name(), token: self.token() },
            1 => Condition::every(KeyRange::from(self.key()), property, relation, number),
            2 | 3 => Condition::Value { key: self.key(), relation, value: self.value() },
            4 => {
                let range = KeyRange::between(self.key(), self.key());
                Condition::every_value(range, relation, self.value())
            }
            _ => Condition::number(self.key(), property, relation, number),
        }
    }

    fn expect(&mut self) -> Expect {
        match self.random.below(4) {
            0 => Expect::Absent,
            1 => Expect::Revision(self.random.below(self.spread.keys * 4)),
            _ => Expect::Value(self.value()),
        }
    }

    fn name(&mut self) -> Bytes {
        Bytes::from(format!("lock-{}", self.random.below(self.spread.locks)))
    }

    fn token(&mut self) -> u64 {
        self.random.below(self.spread.tokens)
    }
}

fn metadata_command(random: &mut Random) -> Command {
    let kinds = MetadataKind::ALL.into_iter().filter(|kind| kind.level() == LEASE_LEVEL);
    let kinds: Vec<MetadataKind> = kinds.collect();
    let kind = kinds[random.below_usize(kinds.len())];
    let value = Bytes::from("v".repeat(random.below_usize(4)));
    let change = match random.below(3) {
        0 => MetadataChange::Put(value),
        1 => MetadataChange::Create(value),
        _ => MetadataChange::Delete,
    };
    let key = MetadataKey { kind, node: random.below(2) };
    Command::SetMetadata { key, change, by_node: random.below(2) == 0 }
}
