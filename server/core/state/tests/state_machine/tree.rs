//! Runs random histories of the znode tree on a node, a replica and the [model](crate::tree_model).
//!
//! The node applies each command in its own entry. The replica applies several per entry, in small
//! steps, and is often restored from its own snapshot or checkpoint. All three must agree.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use state::fuzzing::budgets::relocate_random_value;
use state::fuzzing::generator::Random;
use state::fuzzing::harness::*;
use state::fuzzing::trial::reopen;
use state::{
    ApplyBudget, CheckStatus, Command, EntrySource, ItemRef, LoadedValues, Order, Origin, Outcome,
    Progress, TREE_LEVEL, TreeOutcome,
};
use znode::{
    AclEntry, Entry, EntryResults, Found, Identities, Mode, Permissions, Read, ReadTree, Reader,
    Scheme, Ticket, Tree, Write, Writer, Written, encode_acl, keys,
};

use crate::shorthands::node_at;
use crate::tree_model::Model;

const USERS: [&str; 2] = ["ann", "bob"];

struct Trial {
    random: Random,
    model: Model,
    node: Node,
    replica: Node,
    /// The next ticket of each live session. A session's password is its ID.
    tickets: BTreeMap<u64, Ticket>,
    last_session: u64,
    /// The model at each readable revision.
    past: BTreeMap<u64, Model>,
    /// The commands that the replica has yet to apply, with their outcomes on the node.
    batch: Vec<(Command, (Outcome, Vec<Written>))>,
    /// The hash of the node's keys before and after each of these commands.
    key_hashes: Vec<u128>,
    /// The kinds of outcomes so far.
    seen: BTreeSet<String>,
}

/// The tree of a node at a revision.
struct TreeAt<'a>(&'a Node, u64);

pub(crate) fn tree_command(command: znode::Command<'_, &[Write]>) -> Command {
    let mut encoded = Vec::new();
    command.encode(&mut encoded);
    Command::Tree { command: encoded.into() }
}

pub(crate) fn open_session(password: u64) -> Command {
    let password = password.into();
    tree_command(znode::Command::Open { password, timeout_ms: 10_000, label: b"test" })
}

pub(crate) fn write_as(user: &str, ticket: Ticket, writes: &[Write]) -> Command {
    let mut identities = Identities::default();
    identities.add(Scheme::Sasl, user.as_bytes());
    let sender = Writer { ticket, identities: identities.as_bytes(), is_anonymous: false };
    tree_command(znode::Command::Write(sender, writes))
}

fn results_of(entry: Option<&Arc<EntryResults>>, position: u32) -> Vec<Written> {
    entry.and_then(|it| it.of_command(position)).unwrap_or_default().to_vec()
}

impl Trial {
    fn new(seed: u64) -> Trial {
        let mut node = node_at(TREE_LEVEL);
        node.outcome(Origin::NONE, open_session(1));
        Trial {
            random: Random::new(seed),
            model: Model { now_ms: 10_000, ..Model::new(node.state.revision()) },
            replica: node.clone(),
            node,
            tickets: BTreeMap::from([(1, Ticket { session: 1, generation: 1, sequence: 1 })]),
            last_session: 1,
            past: BTreeMap::new(),
            batch: Vec::new(),
            key_hashes: Vec::new(),
            seen: BTreeSet::new(),
        }
    }

    fn step(&mut self) {
        self.model.now_ms += self.random.below(12);
        self.key_hashes = vec![self.node.state.hash_keys()];
        for _ in 0..=self.random.below(4) {
            let tickets: Vec<Ticket> = self.tickets.values().copied().collect();
            let ticket = tickets.get(self.random.below_usize(tickets.len().max(1))).copied();
            match (self.random.below(40), ticket) {
                (_, None) | (0 | 1, _) => self.open(),
                (2, Some(ticket)) => self.resume(ticket),
                (3 | 4, Some(ticket)) => self.end(ticket),
                (5, Some(ticket)) => self.write_with_wrong_ticket(ticket),
                (6..10, _) => self.expire(),
                (10, _) => self.compact(),
                (_, Some(ticket)) => self.write(ticket),
            }
        }
        self.replicate();
        self.past.insert(self.model.revision, self.model.clone());
        for node in [&self.node, &self.replica] {
            assert_same(node, &self.model);
            assert_eq!(node.state.next_expiry_ms(), self.model.deadlines().first().map(|it| it.0));
        }
        let past = self.past.values().nth(self.random.below_usize(self.past.len())).unwrap();
        assert_same(&self.replica, past);
    }

    /// Applies a command on the node. The model must already reflect it.
    fn apply(&mut self, command: Command) -> Outcome {
        let commands = [(Origin::NONE, command.clone())];
        let outcome = self.node.apply_at(self.model.now_ms, &commands)[0].outcome;
        assert_eq!(self.node.state.revision(), self.model.revision, "{outcome:?}");
        let results = results_of(self.node.state.take_tree_results().as_ref(), 0);
        self.batch.push((command, (outcome, results)));
        self.key_hashes.push(self.node.state.hash_keys());
        outcome
    }

    fn open(&mut self) {
        self.last_session += 1;
        let (session, generation) = (self.last_session, 1);
        let opened = Outcome::SessionOpened { session, generation, ttl_ms: 10_000 };
        assert_eq!(self.apply(open_session(session)), opened);
        self.tickets.insert(session, Ticket { session, generation, sequence: 1 });
    }

    fn resume(&mut self, Ticket { session, generation, .. }: Ticket) {
        let resume = |password: u64| {
            let password = password.into();
            tree_command(znode::Command::Resume { session, password, timeout_ms: 5_000 })
        };
        assert_eq!(self.apply(resume(session + 1)), Outcome::SessionUnknown);
        let generation = generation + 1;
        let resumed = Outcome::SessionOpened { session, generation, ttl_ms: 5_000 };
        assert_eq!(self.apply(resume(session)), resumed);
        self.tickets.insert(session, Ticket { session, generation, sequence: 1 });
        self.apply(Command::SessionExpire { session, generation: generation - 1 });
    }

    fn end(&mut self, ticket @ Ticket { session, generation, .. }: Ticket) {
        let ephemerals = self.model.ephemerals(session);
        let mut indexed: Vec<_> = self.node.state.lease_keys(session).map(keys::path_of).collect();
        indexed.sort();
        let expected = ephemerals.iter().map(|path| Some(path.as_bytes()));
        assert!(indexed.iter().map(Option::as_deref).eq(expected));
        self.seen.insert(format!("ephemerals {}", ephemerals.len().min(3)));
        self.model.remove_all(&ephemerals);
        self.tickets.remove(&session);
        self.apply(Command::SessionExpire { session, generation });
        assert_eq!(self.apply(write_as("ann", ticket, &[])), Outcome::SessionUnknown);
    }

    fn write_with_wrong_ticket(&mut self, ticket: Ticket) {
        let writes = [self.random_write()];
        let wrong = [
            (Ticket { generation: ticket.generation - 1, ..ticket }, TreeOutcome::SessionMoved),
            (Ticket { sequence: ticket.sequence - 1, ..ticket }, TreeOutcome::OutOfSequence),
            (Ticket { sequence: ticket.sequence + 1, ..ticket }, TreeOutcome::OutOfSequence),
        ];
        let (ticket, outcome) = self.pick(&wrong);
        assert_eq!(self.apply(write_as("ann", ticket, &writes)), Outcome::Tree(outcome));
    }

    fn expire(&mut self) {
        let keys_max = self.pick(&[1, 2, u64::MAX]);
        let due = self.model.deadlines().into_iter().filter(|it| it.0 <= self.model.now_ms);
        let due: Vec<_> = due.zip(0..keys_max).map(|((_, path), _)| path).collect();
        self.seen.insert(format!("expired {}", due.len().min(3)));
        self.model.remove_all(&due);
        let is_all = keys_max == u64::MAX;
        self.apply(if is_all { Command::Expire } else { Command::ExpireBatch { keys_max } });
    }

    fn compact(&mut self) {
        let revision = self.model.revision.saturating_sub(self.random.below(10));
        self.past = self.past.split_off(&revision);
        self.apply(Command::Compact { revision, by_leader: false });
    }

    fn write(&mut self, ticket: Ticket) {
        let count = self.pick(&[1, 1, 1, 1, 0, 2, 3, 5]);
        let writes: Vec<Write> = (0..count).map(|_| self.random_write()).collect();
        let user = self.pick(&USERS);
        let expected = self.model.write((ticket.session, user), &writes);
        self.tickets.insert(ticket.session, Ticket { sequence: ticket.sequence + 1, ..ticket });
        let (outcome, revision) =
            (self.apply(write_as(user, ticket, &writes)), self.model.revision);
        if let Err(failure) = expected {
            self.seen.insert(format!("{:?}", failure.error));
            return assert_eq!(outcome, Outcome::Tree(TreeOutcome::Failed { revision, failure }));
        }
        assert_eq!(outcome, Outcome::Tree(TreeOutcome::Done { revision }), "{writes:?}");
        self.seen.insert(format!("written {}", count.min(3)));
        assert_eq!(self.batch.last().map(|(_, (_, results))| results), expected.as_ref().ok());
    }

    /// Applies the batch on the replica, whose reads must never see a part of a command.
    fn replicate(&mut self) {
        let Trial { replica, random, .. } = self;
        let (commands, outcomes): (Vec<_>, Vec<_>) =
            self.batch.drain(..).map(|(command, it)| ((Origin::NONE, command), it)).unzip();
        let (index, payload) =
            (replica.state.applied_index() + 1, entry(self.model.now_ms, &commands));
        let (place, loaded) = (replica.log.put(&payload), LoadedValues::default());
        let (source, mut out) =
            (EntrySource { payload: &payload, place, loaded: &loaded }, Vec::new());
        loop {
            let mut budget = ApplyBudget::new(1 + random.below(4));
            let progress = replica.state.apply_step(index, &source, &mut budget, &mut out).unwrap();
            replica.state.take_deferred_drop();
            assert!(self.key_hashes.contains(&replica.state.hash_keys()));
            relocate_random_value(replica, random);
            if progress == Progress::Whole {
                break;
            }
        }
        let results = replica.state.take_tree_results();
        let found = out.iter().map(|it| (it.outcome, results_of(results.as_ref(), it.position)));
        assert_eq!(found.collect::<Vec<_>>(), outcomes);
        assert_ne!(replica.state.check(20), CheckStatus::Rotten);
        match random.below(12) {
            0 => *replica = restore(&snapshot(replica)),
            1 => *replica = reopen(replica),
            _ => {}
        }
        assert_eq!(replica.state.hash(), self.node.state.hash());
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.random.below_usize(choices.len())].clone()
    }

    fn random_write(&mut self) -> Write {
        let znodes = &self.model.znodes;
        let known = znodes.keys().nth(self.random.below_usize(znodes.len())).unwrap().clone();
        // These names sort before and after a slash, and one is a prefix of the others.
        let child = format!("{}/{}", known.trim_end_matches('/'), self.pick(&["a", "a b", "ab"]));
        let path = Bytes::from(self.pick(&[&known, &known, &known, &child]).clone());
        let length = self.pick(&[None, Some(0), Some(1), Some(64), Some(65), Some(300)]);
        let data = length.map(|length| vec![self.random.draw().to_le_bytes()[0]; length].into());
        let grant = |user: &str, bits| AclEntry {
            permissions: Permissions(bits),
            scheme: Scheme::Sasl,
            id: user.to_owned(),
        };
        let acl = match self.random.below(8) {
            0 => vec![grant("ann", 31)],
            1 => vec![grant("bob", 31), grant("ann", 1 << self.random.below(5))],
            _ => vec![AclEntry::anyone(Permissions::ALL)],
        };
        let (acl, version) = (encode_acl(&acl).unwrap(), self.pick(&[-1, -1, -1, 0, 1]));
        let ms = 1 + self.random.below(60);
        let timed = [Mode::Container { grace_ms: ms - 1 }, Mode::Ttl { ttl_ms: ms }];
        let mode =
            self.pick(&[Mode::Persistent, Mode::Ephemeral, Mode::Ephemeral, timed[0], timed[1]]);
        match self.random.below(40) {
            0..18 => {
                let is_sequential = self.random.below(3) == 0;
                Write::Create { path: child.into(), data, acl, mode, is_sequential }
            }
            18..26 => Write::Delete { path, version },
            26..33 => Write::SetData { path, data, version },
            33..36 => Write::SetAcl { path, acl, version },
            36..39 => Write::Check { path, version },
            _ => Write::Fail,
        }
    }
}

impl Tree for TreeAt<'_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.0.state.get_at(key, self.1).map(ItemRef::to_tree_entry)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        let keys = self.0.state.scan_at((start, Some(end)), Order::Ascending, self.1.into());
        keys.filter(|it| it.item.is_some()).all(|it| visit(&it.key.bytes()));
    }
}

impl ReadTree for TreeAt<'_> {
    fn count(&self, start: &[u8], end: &[u8]) -> u64 {
        let mut count = 0;
        self.scan(start, end, &mut |_| {
            count += 1;
            true
        });
        count
    }

    fn session_keys(&self, _: u64, _: &[u8], _: &mut dyn FnMut(&[u8]) -> bool) {
        unreachable!("the state indexes only the current keys by session");
    }

    fn load(&mut self, key: &[u8]) -> Bytes {
        self.0.value_in(key, &self.0.state.get_at(key, self.1).unwrap())
    }
}

/// Checks every znode at the model's revision, and that the tree has no further key.
fn assert_same(node: &Node, model: &Model) {
    let mut superuser = Identities::default();
    superuser.add(Scheme::Super, b"");
    let mut reader = Reader::new(TreeAt(node, model.revision), 0, superuser.as_bytes(), None);
    let mut read = |read: Read| reader.read(&read, usize::MAX).unwrap().unwrap();
    let (mut key_count, mut acls) = (0, Vec::new());
    for (name, znode) in &model.znodes {
        let (path, watch, stat) = (|| bytes(name), false, znode.stat);
        assert_eq!(
            read(Read::Data { path: path(), watch }),
            Found::Data(znode.data.clone(), stat),
            "{name}"
        );
        assert_eq!(read(Read::Acl { path: path() }), Found::Acl(znode.acl.clone(), stat), "{name}");
        let Found::Children(names, _) = read(Read::Children { path: path(), watch }) else {
            panic!()
        };
        assert!(names.iter().eq(model.children(name).map(str::as_bytes)), "{name}");
        let is_staged = znode.is_sequential && stat.data_length > 64;
        key_count += 1 + usize::from(stat.data_length > 0) + usize::from(is_staged);
        if znode.acl != [AclEntry::anyone(Permissions::ALL)] && !acls.contains(&&znode.acl) {
            key_count += 1 + znode.acl.len();
            acls.push(&znode.acl);
        }
    }
    assert_eq!(reader.into_tree().count(b"", &[0xff; 34]), key_count as u64);
}

#[test]
fn random_histories_of_the_tree_match_the_model_and_survive_snapshots() {
    let mut seen = BTreeSet::new();
    for seed in 0..30 {
        eprintln!("seed {seed}");
        let mut trial = Trial::new(seed);
        (0..80).for_each(|_| trial.step());
        seen.append(&mut trial.seen);
    }
    let errors = ["BadArguments", "BadVersion", "NoAuth", "NoChildrenForEphemerals", "NoNode"];
    let others = ["NodeExists", "NotEmpty", "Rejected", "ephemerals 3", "expired 3", "written 3"];
    for outcome in errors.into_iter().chain(others) {
        assert!(seen.contains(outcome), "no history has {outcome}: {seen:?}");
    }
}

#[test]
fn keys_of_an_application_in_the_range_of_the_tree_are_never_overwritten() {
    let mut node = Node::new();
    let key = Bytes::from([keys::PREFIX, b"mine"].concat());
    node.outcome(Origin::NONE, Command::Put { key: key.clone(), value: bytes("kept") });
    node.raise(TREE_LEVEL);
    let outcome = node.outcome(Origin::NONE, open_session(1));
    assert_eq!((outcome, node.state.keys()), (Outcome::Tree(TreeOutcome::RangeInUse), 1));
    node.outcome(Origin::NONE, Command::Delete { key });
    assert!(matches!(node.outcome(Origin::NONE, open_session(1)), Outcome::SessionOpened { .. }));
}

/// The service shortens such a range, but only once it knows that the tree exists.
#[test]
fn range_delete_that_reaches_the_tree_is_denied() {
    let mut node = Trial::new(0).node;
    let keys = node.state.keys();
    let outcome = node.outcome(Origin::NONE, Command::DeleteRange { start: bytes(""), end: None });
    assert_eq!((outcome, node.state.keys()), (Outcome::Forbidden(state::Denial::Tree), keys));
}

/// Regression test: a put of the root's key made a tree whose root was not a record, and that
/// no client could delete.
#[test]
fn key_of_the_root_cannot_be_written_before_the_tree_exists() {
    let mut node = node_at(TREE_LEVEL);
    let put = Command::Put { key: keys::ROOT.into(), value: bytes("no record") };
    assert_eq!(node.outcome(Origin::NONE, put), Outcome::Forbidden(state::Denial::Tree));
}

/// Regression test: a client reconnected during a restore, which then overwrote its znodes.
#[test]
fn session_opens_only_after_an_import_has_finished() {
    let mut node = node_at(TREE_LEVEL);
    let key = Bytes::from(state::Record::Import.to_key());
    node.outcome(Origin::NONE, Command::Put { key: key.clone(), value: bytes("marker") });
    let outcome = node.outcome(Origin::NONE, open_session(1));
    assert_eq!(outcome, Outcome::Tree(TreeOutcome::ImportUnfinished));
    node.outcome(Origin::NONE, Command::Delete { key });
    assert!(matches!(node.outcome(Origin::NONE, open_session(1)), Outcome::SessionOpened { .. }));
}
