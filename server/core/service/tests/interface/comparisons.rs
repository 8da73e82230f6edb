//! Writing transactions that compare large values by order.

use protocol::{Relation, Request, Response};
use service::kv::{Condition, Delete, Keys, KvOp, KvResult, Operand, Put};
use service::simulated::{Cluster, Settings};

use crate::client::{Client, catch_up, execute, get, put};
use crate::kv::result;

const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn large_puts() -> [Request; 4] {
    KEYS.map(|key| put(key, 100_000))
}

/// Starts three nodes with large values, all of whose bytes are 7. Returns a client of a follower.
fn start() -> (Cluster, Client) {
    let mut settings = Settings { checkpoint_interval_bytes: 1 << 30, ..Settings::default() };
    settings.engine.slot_bytes = 8 << 20;
    let mut cluster = Cluster::with_settings(3, settings);
    let revision = execute(&mut cluster, large_puts());
    let follower = cluster.follower();
    catch_up(&mut cluster, follower, revision);
    let client = Client::of(&cluster, follower);
    (cluster, client)
}

/// Returns comparisons of all values with `[7, 7]`.
fn conditions(relation: Relation) -> Vec<Condition> {
    let operand = || Operand::Value(vec![7, 7].into());
    let condition =
        |key: &'static str| Condition { keys: Keys::One(key.into()), relation, operand: operand() };
    KEYS.map(condition).into()
}

/// Returns a transaction that compares all values, and stores its branch in `branch`.
fn compare(relation: Relation) -> KvOp {
    let store = |name: &'static str| {
        let (key, value) = ("branch".into(), Some(name.into()));
        vec![KvOp::Put(Put { key, value, lease: Some(0), returns_previous: false })]
    };
    KvOp::transaction(conditions(relation), store("then"), store("otherwise"))
}

/// Returns the revision of the client's transaction, and whether its conditions held.
fn outcome(cluster: &mut Cluster, client: &mut Client) -> (u64, bool) {
    let found = result(client.next(cluster)).1;
    let Ok(KvResult::Transaction { revision, succeeded, .. }) = found else { panic!("{found:?}") };
    for node in 1..=3 {
        let reply = Client::of(cluster, node).call(cluster, get("branch"));
        let Ok(Response::Get { item: Some(item), .. }) = reply else { panic!("{reply:?}") };
        assert_eq!(item.value, if succeeded { "then" } else { "otherwise" });
        assert_eq!(item.mod_revision, revision);
    }
    (revision, succeeded)
}

#[test]
fn every_replica_compares_the_values_as_of_the_transaction() {
    let delete = Request::Delete { origin: protocol::Origin::NONE, key: "c".into() };
    for (change, holds) in [(put("c", 2), false), (put("c", 3), true), (delete, false)] {
        let (mut cluster, mut client) = start();
        client.submit(compare(Relation::Less));
        assert!(!outcome(&mut cluster, &mut client).1);
        let changed = execute(&mut cluster, [change]);
        client.submit(compare(Relation::Greater));
        assert_eq!(outcome(&mut cluster, &mut client), (changed + 1, holds));
    }
}

/// Regression test: a delete failed because the node had no memory for the compared values.
#[test]
fn delete_needs_no_memory_for_compared_values() {
    let (mut cluster, mut client) = start();
    let follower = cluster.follower();
    let hold = |_| {
        let mut reservation = cluster.service(follower).reservation();
        reservation.hold(128 << 10);
        reservation
    };
    let _held: Vec<_> = (0..cluster.budget(follower).bytes_max() >> 17).map(hold).collect();
    let delete = KvOp::Delete(Delete { keys: Keys::One("a".into()), returns_previous: false });
    client.submit(KvOp::transaction(conditions(Relation::Greater), vec![delete], Vec::new()));
    let found = result(client.next(&mut cluster)).1;
    assert!(matches!(found, Ok(KvResult::Transaction { succeeded: true, .. })), "{found:?}");
}
