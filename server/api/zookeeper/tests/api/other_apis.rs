//! Native and etcd clients share the state with the tree, but can neither read nor change it.

use bytes::Bytes;
use protocol::{Consistency, ErrorCode, KeyRange, Operation, Origin, Response, Watch};
use service::authenticator::Caller;
use service::kv::{Delete, Keys, KvOp, KvResult, Put, Range};
use service::{Op, OpResult, Output, OutputQueue, WatchPolicy};
use state::{Grant, Record, ResourceKind, Verb, Verbs};
use znode::keys;

use crate::acls::certified;
use crate::harness::*;

type Native = protocol::Request;

const LINEARIZABLE: Consistency = Consistency::Linearizable;

/// Starts a node with one key and the znode `/a`. Returns the key of that znode's data, too.
fn start() -> (Ensemble, Client, Bytes) {
    let mut ensemble = Ensemble::start(1);
    ensemble.options.admits_anonymous = true;
    let mut client = ensemble.open(1);
    client.ok(&Request::create("/a", b"secret", PERSISTENT));
    ensemble.native(Caller::Nobody, put("key".into())).unwrap();
    (ensemble, client, Bytes::copy_from_slice(&keys::data(b"/a")))
}

fn put(key: Bytes) -> Native {
    Native::Put { origin: Origin::NONE, key, value: Bytes::new() }
}

#[test]
fn not_even_the_administrator_can_write_the_keys_of_the_tree() {
    let (ensemble, mut client, key) = start();
    let origin = Origin::NONE;
    let writes = [
        put(key.clone()),
        put(Bytes::copy_from_slice(&keys::node(b"/new"))),
        Native::Delete { origin, key: key.clone() },
        Native::DeleteRange { origin, range: KeyRange::from(keys::PREFIX) },
        Native::Transaction { origin, operations: vec![Operation::put(key.clone(), "")] },
        Native::Transaction { origin, operations: vec![Operation::delete(key)] },
    ];
    for write in writes {
        let error = ensemble.native(Caller::Administrator, write.clone()).unwrap_err();
        assert_eq!(error.code, ErrorCode::PermissionDenied, "{write:?}");
    }
    assert_eq!(client.data("/a"), "secret");
}

#[test]
fn native_ranges_end_before_the_tree() {
    let (ensemble, mut client, _) = start();
    let count = Native::Count { consistency: LINEARIZABLE, revision: 0, range: KeyRange::all() };
    let counted = ensemble.native(Caller::Nobody, count);
    assert!(matches!(counted, Ok(Response::Counted { count: 1, .. })), "{counted:?}");
    for (range, count) in [(KeyRange::from(state::RESERVED_KEYS), 0), (KeyRange::all(), 1)] {
        let reply =
            ensemble.native(Caller::Nobody, Native::DeleteRange { origin: Origin::NONE, range });
        assert!(matches!(reply, Ok(Response::Deleted { deleted, .. }) if deleted == count));
    }
    assert_eq!(client.data("/a"), "secret");
}

#[test]
fn user_who_may_read_all_keys_cannot_read_the_tree() {
    let (ensemble, client, key) = start();
    let verbs = Verbs::of([Verb::Read, Verb::Write, Verb::Watch]);
    let grant = Grant { verbs, over: ResourceKind::Keys, start: b"", end: None };
    ensemble.store(Record::Role("all"));
    ensemble.store(Record::Grant { role: "all", grant });
    ensemble.store(Record::Member { user: "ann", role: "all" });
    ensemble.store(Record::User("ann"));
    let get = |key| Native::Get { consistency: LINEARIZABLE, key };
    ensemble.native(certified("ann"), get("key".into())).unwrap();
    let range = KeyRange::from(keys::PREFIX);
    let requests = [
        get(key.clone()),
        Native::History { consistency: LINEARIZABLE, key, before: 0, limit: 1 },
        Native::Count { consistency: LINEARIZABLE, revision: 0, range: range.clone() },
        Native::Watch(Watch::after(range, client.seen - 1)),
        Native::SessionClose { session: client.session.id },
    ];
    for request in requests {
        let result = ensemble.native(certified("ann"), request.clone());
        assert_eq!(result.map_err(|it| it.code), Err(ErrorCode::PermissionDenied), "{request:?}");
    }
}

#[test]
#[expect(clippy::wildcard_enum_match_arm, reason = "any other output must be an error")]
fn etcd_operations_treat_the_tree_as_absent() {
    let (ensemble, mut client, key) = start();
    let run = |op| match ensemble.execute(Caller::Administrator, Op::Kv(op)) {
        Output::Value { value: OpResult::Kv(KvResult::Range { count, .. }), .. } => Some(count),
        Output::Value { value: OpResult::Kv(KvResult::Delete { deleted, .. }), .. } => {
            Some(deleted)
        }
        output => {
            assert!(matches!(output, Output::Reply { result: Err(_), .. }), "{output:?}");
            None
        }
    };
    let (tree, all) = (Keys::Range(KeyRange::from(keys::PREFIX)), Keys::Range(KeyRange::all()));
    for (keys, count) in [(Keys::One(key.clone()), 0), (tree, 0), (all, 1)] {
        assert_eq!(run(KvOp::Range(Range::new(keys.clone()))), Some(count));
        assert_eq!(run(KvOp::Delete(Delete { keys, returns_previous: true })), Some(count));
    }
    let put = Put { key, value: Some(Bytes::new()), lease: Some(0), returns_previous: true };
    assert_eq!(run(KvOp::Put(put)), None);
    assert_eq!(client.data("/a"), "secret");
}

#[test]
fn watches_of_all_keys_report_no_znode() {
    let (ensemble, mut client, _) = start();
    let watch = Watch { previous: true, ..Watch::after(KeyRange::all(), client.seen - 1) };
    client.set("/a", b"new");
    for policy in [WatchPolicy::Native, WatchPolicy::Local] {
        let service = ensemble.service(1);
        let mut watcher = service.open(Caller::Administrator, OutputQueue::default());
        watcher.submit(1, Op::Watch(watch.clone(), policy)).unwrap();
        let mut keys = Vec::new();
        for _ in 0..20 {
            ensemble.wait(1);
            if let Some(Output::Events { page, .. }) = watcher.poll() {
                keys.extend(page.events().iter().map(|event| event.key.clone()));
            }
        }
        assert_eq!(keys, ["key"]);
    }
}
