//! Starts nodes of this release on the data directories of older releases. The nodes must have the
//! recorded contents, agree with each other, and accept writes.

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use data_encoding::HEXLOWER;
use state::{Command, Origin, Outcome, SESSION_WINDOW, State};

use super::contents::{Contents, Set};
use crate::cluster::Cluster;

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
    let Some(set) = Set::unpack(name) else { return };
    let (mut nodes, contents) = (Cluster::of(&set), Contents::read(name));
    nodes.start_all();
    let leader = nodes.leader();
    nodes.catch_up();
    for id in nodes.ids() {
        check_contents(&mut nodes, id, &contents);
    }
    check_lock_handoff(&mut nodes, leader, &contents);
    let (key, value) = (Bytes::from("new"), Bytes::from(vec![7; 1000]));
    let put = nodes.outcome(leader, Origin::NONE, &Command::Put { key, value });
    assert_eq!(put, Outcome::Put { revision: contents.revision + 1 });
    nodes.catch_up();
}

fn check_contents(nodes: &mut Cluster, id: u64, contents: &Contents) {
    let items = nodes.items(id).into_iter().map(|(key, value, [created, changed, version])| {
        (
            HEXLOWER.encode(&key),
            HEXLOWER.encode(digest(&SHA256, &value).as_ref()),
            created,
            changed,
            version,
        )
    });
    let items: Vec<_> = items.collect();
    assert!(items == contents.keys, "node {id} has different keys or values");
    assert_eq!(nodes.read(id, State::revision), contents.revision);
    for (name, (token, waiters)) in &contents.locks {
        let lock = nodes.read(id, |state| state.lock(name.as_bytes()));
        let found = lock.map_or_default(|lock| (Some(lock.token), lock.waiters));
        assert_eq!(found, (*token, *waiters), "lock {name} on node {id}");
    }
}

/// Checks that the holding sessions can release their locks, and that each lock passes to its
/// oldest waiter.
fn check_lock_handoff(nodes: &mut Cluster, leader: u64, contents: &Contents) {
    for (name, (token, waiters)) in &contents.locks {
        let Some(token) = *token else { continue };
        let name = Bytes::copy_from_slice(name.as_bytes());
        let lock = nodes.read(leader, |state| state.lock(&name)).expect("the lock is held");
        // Choose a sequence number well above those that the session has used.
        let sequence = lock.sequence + SESSION_WINDOW / 2;
        let origin = Origin { session: lock.session, sequence, lowest_unanswered: 1 };
        let release = Command::LockRelease { name: name.clone(), token };
        assert_eq!(nodes.outcome(leader, origin, &release), Outcome::Released);
        let next = nodes.read(leader, |state| state.lock(&name));
        assert_eq!(next.as_ref().map(|next| next.waiters), waiters.checked_sub(1));
        assert!(next.is_none_or(|next| next.token > token && next.session != lock.session));
    }
}
