//! The stored ACLs of the znode tree: colliding IDs, and the cost of checking them.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::Expiry;
use state::Command;
use state::fuzzing::harness::bytes;
use znode::{
    AclEntry, Entry, Error, Mode, Permissions, Scheme, Sender, Ticket, Tree, TreeMut, Write,
    encode_acl,
};

use crate::tree::write_as;

/// Two names of equal length with the same CRC-32, so that their ACLs start at the same ID.
const COLLIDING: [&str; 2] = ["plumless", "buckeroo"];

/// A tree that counts its scans, and does not roll back.
#[derive(Default)]
struct CountingTree {
    keys: BTreeMap<Vec<u8>, (Vec<u8>, Expiry)>,
    scans: Cell<usize>,
}

impl CountingTree {
    fn new() -> CountingTree {
        let mut tree = CountingTree::default();
        znode::initialize(&mut tree);
        tree
    }

    fn write(&mut self, user: &str, writes: &[Write]) -> Result<(), Error> {
        let Command::Tree { command } = write_as(user, Ticket::default(), writes) else { panic!() };
        let Some(znode::Command::Write(client, operations)) = znode::Command::decode(&command)
        else {
            panic!()
        };
        let sender = Sender { session: 1, identities: client.identities };
        let results = &mut znode::EntryResults::default();
        znode::execute(self, sender, operations, results).map_err(|failure| failure.error)
    }
}

impl Tree for CountingTree {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.keys.get(key).map(|(value, expiry)| Entry { value, expiry: *expiry })
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.scans.set(self.scans.get() + 1);
        self.keys.range(start.to_vec()..end.to_vec()).all(|(key, _)| visit(key));
    }
}

impl TreeMut for CountingTree {
    fn revision(&self) -> u64 {
        1
    }

    fn time_ms(&self) -> u64 {
        1
    }

    fn put(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        self.keys.insert(key.to_vec(), (value.to_vec(), expiry));
    }

    fn put_stored(&mut self, _: &[u8], _: &[u8], _: u32, _: usize) {
        unreachable!("these tests write no data");
    }

    fn delete(&mut self, key: &[u8]) {
        self.keys.remove(key);
    }
}

fn acl_of(user: &str) -> Bytes {
    let entry = AclEntry { permissions: Permissions::ALL, scheme: Scheme::Sasl, id: user.into() };
    encode_acl(&[entry]).unwrap()
}

/// Creates a znode that only `user` may use.
fn create(path: &str, user: &str) -> Write {
    let (path, acl) = (bytes(path), acl_of(user));
    Write::Create { path, data: None, acl, mode: Mode::Persistent, is_sequential: false }
}

fn check(path: &str) -> Write {
    Write::Check { path: bytes(path), version: -1 }
}

fn delete(path: &str) -> Write {
    Write::Delete { path: bytes(path), version: -1 }
}

#[test]
fn acls_with_the_same_checksum_stay_apart_and_leave_no_keys() {
    let ([one, other], mut tree) = (COLLIDING, CountingTree::new());
    assert_eq!(crc32fast::hash(&acl_of(one)), crc32fast::hash(&acl_of(other)));
    let keys = tree.keys.len();
    tree.write(one, &[create("/a", one), create("/b", other)]).unwrap();
    let results = ["/a", "/b"].map(|path| tree.write(one, &[check(path)]));
    assert_eq!(results, [Ok(()), Err(Error::NoAuth)]);
    tree.write(other, &[delete("/a"), create("/c", other), check("/b"), check("/c")]).unwrap();
    tree.write(other, &[delete("/b"), check("/c"), delete("/c")]).unwrap();
    assert_eq!(tree.keys.len(), keys);
}

#[test]
fn permission_does_not_pass_to_the_next_acl_with_the_same_id() {
    let [one, other] = COLLIDING;
    let writes = [create("/a", one), check("/a"), delete("/a"), create("/a", other), check("/a")];
    assert_eq!(CountingTree::new().write(one, &writes), Err(Error::NoAuth));
}

/// Returns every client operation with the permission that it needs on `parent`. The operations
/// keep `acl` as the parent's ACL, and delete its child `child`.
fn operations(parent: &str, child: &str, acl: &Bytes) -> [(Write, Permissions); 5] {
    let (path, child) = (bytes(parent), format!("{parent}/{child}"));
    [
        (check(parent), Permissions::READ),
        (Write::SetData { path: path.clone(), data: None, version: -1 }, Permissions::WRITE),
        (create(&format!("{child}-new"), "ann"), Permissions::CREATE),
        (delete(&child), Permissions::DELETE),
        (Write::SetAcl { path, acl: acl.clone(), version: -1 }, Permissions::ADMIN),
    ]
}

#[test]
fn operation_needs_its_own_permission_alone_and_after_any_other() {
    for granted in 0..=Permissions::ALL.0 {
        let entries = [("ann", Permissions(granted)), ("bob", Permissions::ALL)]
            .map(|(id, permissions)| AclEntry { permissions, scheme: Scheme::Sasl, id: id.into() });
        let acl = encode_acl(&entries).unwrap();
        // The user has only `granted` on `/a`, and every permission on the other znodes.
        let mut setup =
            ["/a", "/a/1", "/a/2", "/b", "/b/1"].map(|path| create(path, "ann")).to_vec();
        setup.push(Write::SetAcl { path: bytes("/a"), acl: acl.clone(), version: -1 });
        let is_granted = |needed: Permissions| granted & needed.0 != 0;
        let mut prefixes = vec![(vec![], true)];
        prefixes
            .extend(operations("/a", "1", &acl).map(|(it, needed)| (vec![it], is_granted(needed))));
        prefixes.extend(operations("/b", "1", &acl_of("ann")).map(|(it, _)| (vec![it], true)));
        for (prefix, is_prefix_allowed) in prefixes {
            for (last, needed) in operations("/a", "2", &acl) {
                let (mut tree, writes) =
                    (CountingTree::new(), [prefix.clone(), vec![last]].concat());
                tree.write("ann", &setup).unwrap();
                let expected =
                    (is_prefix_allowed && is_granted(needed)).then_some(()).ok_or(Error::NoAuth);
                assert_eq!(tree.write("ann", &writes), expected, "{granted:05b} {writes:?}");
            }
        }
    }
}

#[test]
fn permission_that_a_multi_revokes_is_missing_for_its_later_operations() {
    for (last, _) in operations("/a", "2", &acl_of("ann")) {
        let mut writes = ["/a", "/a/1", "/a/2"].map(|path| create(path, "ann")).to_vec();
        writes.extend(operations("/a", "1", &acl_of("bob")).map(|(write, _)| write));
        CountingTree::new().write("ann", &writes).unwrap();
        writes.push(last);
        assert_eq!(CountingTree::new().write("ann", &writes), Err(Error::NoAuth), "{writes:?}");
    }
}

/// Regression test: every operation of a `multi` searched the ACL again, so one request with a
/// large ACL could stall all nodes.
#[test]
fn multi_searches_an_acl_once_per_permission() {
    let mut tree = CountingTree::new();
    tree.write("ann", &[create("/a", "ann")]).unwrap();
    tree.scans.set(0);
    tree.write("ann", &vec![check("/a"); 100]).unwrap();
    assert_eq!(tree.scans.get(), 1);
}
