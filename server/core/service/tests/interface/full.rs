//! Full memory and a full disk refuse only growth, and leave headroom for sessions and locks. All
//! requests go through a follower, which forwards them.

use std::sync::Arc;

use bytes::Bytes;
use protocol::{
    Error, ErrorCode, KeyRange, Lifetime, Operation, Origin, Property, Relation, Request, Response,
    Wait,
};
use replica::MemoryLimits;
use service::authenticator::Caller;
use service::kv::{self, Keys, KvOp, Operand};
use service::lease::LeaseOp;
use service::simulated::{Cluster, Settings};
use service::znodes::{ZnodeOp, ZnodeReply};
use service::{Op, OpResult, Output, Source, ZnodeConnection};
use support::readiness_probe;
use znode::{Mode, Write};

use crate::client::{Client, execute, put, transaction};

#[derive(Clone, Copy, Debug)]
enum Resource {
    Memory,
    Disk,
}

const RESOURCES: [Resource; 2] = [Resource::Memory, Resource::Disk];

fn result_of(output: Output) -> Result<OpResult, Error> {
    if let Output::Value { value, .. } = output {
        return Ok(value);
    }
    let Output::Reply { result, .. } = output else { panic!("{output:?}") };
    result.map(OpResult::Response)
}

/// Repeats `attempt` while its error is retryable, as a client library does.
fn retried<T>(mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let is_retryable = |error: &Error| error.code == ErrorCode::TooManyRequests;
    let mut results = (0..2_000).map(|_| attempt());
    results.find(|it| !it.as_ref().is_err_and(is_retryable)).expect("the leader decides")
}

fn call(cluster: &mut Cluster, op: impl Into<Op>) -> Result<OpResult, Error> {
    let (mut client, op): (_, Op) = (Client::of(cluster, cluster.follower()), op.into());
    retried(|| {
        client.submit(op.clone());
        result_of(client.next(cluster))
    })
}

#[track_caller]
fn is_refused<T>(result: Result<T, Error>) -> bool {
    result.inspect_err(|it| assert_eq!(it.code, ErrorCode::ResourceExhausted, "{it}")).is_err()
}

/// Returns a cluster with 2,000 records under `log/`.
fn with_records(resource: Resource) -> Cluster {
    let memory = match resource {
        Resource::Memory => MemoryLimits::new(8 << 20),
        Resource::Disk => MemoryLimits::NONE,
    };
    let mut cluster = Cluster::with_settings(3, Settings { memory, ..Settings::default() });
    let batch = |first| (first..first + 100).map(|at| Operation::put(format!("log/{at:04}"), ""));
    execute(&mut cluster, (0..20).map(|it| transaction(batch(it * 100))));
    cluster
}

/// Adds keys until the cluster keeps refusing them.
fn fill(cluster: &mut Cluster, resource: Resource) {
    let request = |number: u32| match resource {
        Resource::Memory => {
            let key = |at| format!("filler/{number}/{at}/{:1000}", "");
            transaction((0..100).map(|at| Operation::put(key(at), "")))
        }
        Resource::Disk => put(format!("filler/{number}"), 40_000),
    };
    if let Resource::Disk = resource {
        (1..=3).for_each(|id| cluster.disk(id).set_capacity(Some(24 << 20)));
    }
    let mut refusals = 0;
    for number in 0..5_000 {
        refusals = if is_refused(call(cluster, request(number))) { refusals + 1 } else { 0 };
        match refusals {
            0 => {}
            // Checkpoints and compactions may still free some space.
            1 => (0..400).for_each(|_| cluster.step_by(10_000)),
            _ => return,
        }
    }
    panic!("{resource:?} never fills");
}

fn full(resource: Resource, prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = with_records(resource);
    prepare(&mut cluster);
    fill(&mut cluster, resource);
    cluster
}

fn trim(start: &'static str, end: &'static str) -> Operation {
    Operation::Delete(KeyRange { start: start.into(), end: Some(end.into()) })
}

fn open_session(cluster: &mut Cluster, nonce: u128, label: &str) -> Result<u64, Error> {
    let label = Bytes::copy_from_slice(label.as_bytes());
    let opened = call(cluster, Request::SessionOpen { nonce, ttl_ms: 600_000, label })?;
    let OpResult::Response(Response::SessionOpened { session, .. }) = opened else {
        panic!("{opened:?}")
    };
    Ok(session)
}

fn acquire(cluster: &mut Cluster, session: u64) {
    let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
    let acquired =
        call(cluster, Request::LockAcquire { origin, name: "l".into(), wait: Wait::Try });
    assert!(
        matches!(acquired, Ok(OpResult::Response(Response::LockGranted { .. }))),
        "{acquired:?}"
    );
}

fn etcd_put(key: String, value_bytes: usize, lease: i64) -> KvOp {
    let (key, value) = (key.into(), Some(vec![7; value_bytes].into()));
    KvOp::Put(kv::Put { key, value, lease: Some(lease), returns_previous: false })
}

/// The transaction with which an etcd client joins the queue of a lock.
fn etcd_lock(lease: i64) -> KvOp {
    let key = format!("lock/{lease:x}");
    let (keys, operand) = (Keys::One(key.clone().into()), Operand::Number(Property::Version, 0));
    KvOp::Transaction(Box::new(kv::Transaction {
        conditions: [kv::Condition { keys, relation: Relation::Equal, operand }].into(),
        then: [etcd_put(key, 0, lease)].into(),
        otherwise: kv::List::new(),
        consistency: protocol::Consistency::Linearizable,
    }))
}

/// Regression: a full cluster refused every write that stored anything, so a consumer could not
/// delete its records together with storing its position.
#[test]
fn writes_that_do_not_grow_the_state_pass() {
    for resource in RESOURCES {
        let cluster = &mut full(resource, |it| {
            execute(it, [put("config", 200)]);
        });
        let reader = Request::KeepPlace { reader: "reader".into(), revision: 2 };
        for request in [
            put("config", 200),
            put("config", 4),
            transaction([Operation::advance("fence", 7), Operation::put("config", "long")]),
            transaction([Operation::advance("fence", 1_000)]),
            transaction([trim("log/0000", "log/0001"), Operation::put("position", "")]),
            reader,
        ] {
            let result = call(cluster, request.clone());
            result.unwrap_or_else(|error| panic!("{resource:?}: {request:?}: {error}"));
        }
        call(cluster, etcd_put("config".into(), 3, 0)).unwrap();
        for request in [
            put("new", 0),
            put("config", 4),
            transaction([trim("absent/", "absent0"), Operation::put("new", "")]),
            transaction([Operation::advance("other-fence", 1), Operation::put("new", "")]),
            readiness_probe::request(),
        ] {
            assert!(is_refused(call(cluster, request.clone())), "{resource:?}: {request:?}");
        }
        let first_position = Operation::put("position/billing", "1001");
        call(cluster, transaction([trim("log/0001", "log/1001"), first_position])).unwrap();
    }
}

#[test]
fn error_names_the_resource_with_its_use_and_its_limit() {
    let parts = [
        ["no memory", "locks use ", "may use 4096 KiB of the memory limit of 8192 KiB"],
        ["no disk space", "checkpoints use 2", "the disk is full"],
    ];
    for (resource, parts) in RESOURCES.into_iter().zip(parts) {
        let error = call(&mut full(resource, |_| ()), put("new", 0)).unwrap_err();
        assert!(parts.iter().all(|part| error.message.contains(part)), "{error}");
    }
}

/// Each transaction deletes the same key, so only one of them makes room for its new key.
#[test]
fn concurrent_writes_do_not_share_the_room_of_one_delete() {
    let cluster = &mut full(Resource::Memory, |_| ());
    let mut client = Client::of(cluster, cluster.leader());
    for number in 0..50 {
        let new = Operation::put(format!("new/{number}"), "");
        client.submit(transaction([Operation::delete("log/0000"), new]));
    }
    assert_eq!((0..50).filter(|_| client.reply(cluster).is_ok()).count(), 1);
}

/// Regression: a full cluster refused every new session, lease and lock.
#[test]
fn sessions_and_locks_have_bounded_headroom_that_keys_cannot_take() {
    for resource in RESOURCES {
        let cluster = &mut full(resource, |_| ());
        for id in 1..=3 {
            call(cluster, LeaseOp::Grant { id, ttl_s: 600 }).unwrap();
        }
        assert!(is_refused(call(cluster, etcd_put("large".into(), 2_000, 1))), "{resource:?}");
        // The data of one lease does not stop the locks of another.
        let leased = (0..200).find(|it| is_refused(call(cluster, etcd_put(format!("{it}"), 0, 1))));
        assert_eq!(leased, Some(100), "{resource:?}");
        call(cluster, etcd_lock(2)).unwrap();

        // Lock keys leave headroom for sessions.
        let register = |it| transaction([Operation::advance(format!("{it:900}"), 1)]);
        assert!((0..200).any(|it| is_refused(call(cluster, register(it)))), "{resource:?}");
        let session = open_session(cluster, 1, "consumer").unwrap();
        acquire(cluster, session);
        assert!(is_refused(open_session(cluster, 2, readiness_probe::SESSION_LABEL)));

        let label = "x".repeat(250);
        let error = (3..500).find_map(|nonce| open_session(cluster, nonce, &label).err()).unwrap();
        assert!(error.message.contains("the headroom of"), "{error}");
        call(cluster, put("log/0000", 0)).unwrap();
    }
}

/// An expiry needs a second copy of the key, although the write is no larger.
#[test]
fn overwrites_that_take_more_memory_leave_headroom_for_locks() {
    let cluster = &mut full(Resource::Memory, |_| ());
    let expiring = |at| {
        let (key, life) = (format!("log/{at:04}").into(), Lifetime::Millis(600_000));
        transaction([Operation::Put { key, value: Bytes::new(), life }])
    };
    let accepted = (0..2_000).find(|at| is_refused(call(cluster, expiring(*at))));
    assert!(accepted.is_some_and(|count| count > 100), "{accepted:?}");
    call(cluster, LeaseOp::Grant { id: 1, ttl_s: 600 }).unwrap();
    call(cluster, etcd_lock(1)).unwrap();
}

/// A ZooKeeper session on a follower.
struct Znodes {
    connection: ZnodeConnection,
    written: u64,
}

impl Znodes {
    fn open(cluster: &mut Cluster, password: u128) -> Znodes {
        let service = cluster.service(cluster.follower());
        let connection = ZnodeConnection::open(service, Caller::Nobody, Source::default());
        let mut znodes = Znodes { connection, written: 0 };
        znodes.call(cluster, &ZnodeOp::Open { password, timeout_ms: 600_000 }).unwrap();
        znodes
    }

    fn call(&mut self, cluster: &mut Cluster, op: &ZnodeOp) -> Result<ZnodeReply, Error> {
        retried(|| {
            self.connection.submit(1, op.clone());
            let (_, result) = cluster.run_until(|_| {
                self.connection.process();
                self.connection.take_result().unwrap()
            });
            result
        })
    }

    fn write(&mut self, cluster: &mut Cluster, writes: &[Write]) -> Result<(), Error> {
        let write = ZnodeOp::Write { sequence: self.written + 1, writes: Arc::from(writes) };
        let reply = self.call(cluster, &write)?;
        assert!(matches!(reply, ZnodeReply::Written { results: Ok(_), .. }), "{reply:?}");
        self.written += 1;
        Ok(())
    }
}

/// Regression: a full cluster refused the znodes of every lock, and smaller data.
#[test]
fn zookeeper_clients_lock_and_overwrite() {
    let create = |path: &'static str, mode, is_sequential| {
        let (path, data) = (path.into(), Some("data".into()));
        Write::Create { path, data, acl: Bytes::new(), mode, is_sequential }
    };
    let persistent = |path| create(path, Mode::Persistent, false);
    let set = |data: &'static str| Write::SetData {
        path: "/a".into(),
        data: Some(data.into()),
        version: -1,
    };
    for resource in RESOURCES {
        let cluster = &mut full(resource, |cluster| {
            Znodes::open(cluster, 1).write(cluster, &[persistent("/a"), persistent("/b")]).unwrap();
        });
        let mut znodes = Znodes::open(cluster, 2);
        for writes in [
            &[create("/lock", Mode::Container { grace_ms: 60_000 }, false)][..],
            &[create("/lock/n-", Mode::Ephemeral, true)],
            &[set("abc")],
            &[Write::Delete { path: "/b".into(), version: -1 }, persistent("/c")],
        ] {
            let result = znodes.write(cluster, writes);
            result.unwrap_or_else(|error| panic!("{resource:?}: {writes:?}: {error}"));
        }
        let set_acl = Write::SetAcl { path: "/a".into(), acl: Bytes::new(), version: -1 };
        for write in [persistent("/d"), set("abcd"), set_acl] {
            assert!(is_refused(znodes.write(cluster, &[write])), "{resource:?}");
        }
    }
}
