//! Starts nodes of this release on the data directories of older releases. The nodes must have the
//! recorded contents, agree with each other, and accept writes.

use std::fmt::Write;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use state::{Command, Origin, Outcome, SESSION_WINDOW, State};

use crate::contents::{Contents, Set};
use crate::nodes::Nodes;

#[test]
fn opens_three_initial_members_of_6152b35_after_a_crash() {
    check("6152b35/plain");
}

/// The directories contain garbage-collected values, a repaired entry, a removed member, and a
/// member that joined through a snapshot.
#[test]
fn changed_members_of_6152b35() {
    check("6152b35/changed");
}

/// The scenario of `changed_members_of_6152b35`, recorded with the first release that keeps MVCC
/// history.
#[test]
fn changed_members_with_history() {
    check("d982105/changed");
}

fn check(name: &str) {
    let set = Set::unpack(name);
    let mut nodes = Nodes::of(&set);
    nodes.start_all();
    let leader = nodes.leader();
    nodes.catch_up();
    for id in nodes.ids() {
        check_contents(&mut nodes, id, &set.contents);
    }
    check_hashes(&nodes);
    check_lock_handoff(&mut nodes, leader, &set.contents);
    let (key, value) = (Bytes::from("new"), Bytes::from(vec![7; 1000]));
    let put = nodes.propose(leader, Origin::NONE, &Command::Put { key, value });
    assert_eq!(put, Outcome::Put { revision: set.contents.revision + 1 });
    nodes.catch_up();
    check_hashes(&nodes);
}

fn check_contents(nodes: &mut Nodes, id: u64, contents: &Contents) {
    let items = nodes.items(id).into_iter().map(|(key, value, [created, changed, version])| {
        (hex(&key), hex(digest(&SHA256, &value).as_ref()), created, changed, version)
    });
    let items: Vec<_> = items.collect();
    assert!(items == contents.keys, "node {id} has different keys or values");
    assert_eq!(nodes.read(id, State::revision), contents.revision);
    for (name, (token, waiters)) in &contents.locks {
        let lock = nodes.read(id, |state| state.lock(name.as_bytes()));
        let found = lock.map(|lock| (Some(lock.token), lock.waiters)).unwrap_or_default();
        assert_eq!(found, (*token, *waiters), "lock {name} on node {id}");
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a string cannot fail");
        text
    })
}

fn check_hashes(nodes: &Nodes) {
    let hashes = nodes.ids().into_iter().map(|id| nodes.read(id, State::hash));
    let hashes: Vec<u128> = hashes.collect();
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:x?}");
    let past = nodes.ids().into_iter().map(|id| nodes.read(id, State::hash_history));
    let past: Vec<u128> = past.collect();
    assert!(past.iter().all(|hash| *hash == past[0]), "{past:x?}");
    let recomputed = nodes.ids().into_iter().map(|id| nodes.read(id, State::recompute_hash));
    assert!(recomputed.eq(hashes));
}

/// Checks that the holding sessions can release their locks, and that each lock passes to its
/// oldest waiter.
fn check_lock_handoff(nodes: &mut Nodes, leader: u64, contents: &Contents) {
    for (name, (token, waiters)) in &contents.locks {
        let Some(token) = *token else { continue };
        let name = Bytes::copy_from_slice(name.as_bytes());
        let lock = nodes.read(leader, |state| state.lock(&name)).expect("the lock is held");
        // Choose a sequence number well above those that the session has used.
        let sequence = lock.sequence + SESSION_WINDOW / 2;
        let origin = Origin { session: lock.session, sequence, lowest_unanswered: 1 };
        let release = Command::LockRelease { name: name.clone(), token };
        assert_eq!(nodes.propose(leader, origin, &release), Outcome::Released);
        let next = nodes.read(leader, |state| state.lock(&name));
        assert_eq!(next.as_ref().map(|next| next.waiters), waiters.checked_sub(1));
        assert!(next.is_none_or(|next| next.token > token && next.session != lock.session));
    }
}
