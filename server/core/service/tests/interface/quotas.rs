//! Quotas hold exactly, whatever is in flight and whichever node leads.

use protocol::{
    BulkRequest, BulkResponse, Condition, Error, ErrorCode, Expect, KeyRange, Lifetime, Operation,
    Origin, Property, Quota, QuotaScope, Relation, Request, Response, Wait,
};
use replica::simulated::Settings;
use service::authenticator::{Caller, Proof};
use service::kv::{self, Keys, KvOp, KvResult, Operand};
use service::simulated::Cluster;
use service::{Op, OpResult, Output};
use state::Record;
use state::mutant::Mutant;

use crate::client::{Client, catch_up, execute, put, put_record, transaction};

fn result_of(output: Output) -> Result<OpResult, Error> {
    if let Output::Value { value, .. } = output {
        return Ok(value);
    }
    let Output::Reply { result, .. } = output else { panic!("{output:?}") };
    result.map(OpResult::Response)
}

fn is_undecided(result: &Result<OpResult, Error>) -> bool {
    result.as_ref().is_err_and(|error| error.code == ErrorCode::TooManyRequests)
}

/// Calls through a follower, and retries as a client library does.
fn call(cluster: &mut Cluster, op: impl Into<Op>) -> Result<OpResult, Error> {
    call_as(cluster, Caller::Nobody, op)
}

fn call_as(cluster: &mut Cluster, caller: Caller, op: impl Into<Op>) -> Result<OpResult, Error> {
    let (mut client, op): (_, Op) = (Client::of(cluster, cluster.follower()), op.into());
    client.dispatcher.set_caller(caller);
    let mut attempts = (0..1_000).map(|_| {
        client.submit(op.clone());
        result_of(client.next(cluster))
    });
    attempts.find(|result| !is_undecided(result)).expect("the leader decides")
}

fn set(prefix: &'static str, keys_max: Option<u64>, bytes_max: Option<u64>) -> BulkRequest {
    BulkRequest::SetQuota(Quota { scope: QuotaScope::Prefix(prefix.into()), keys_max, bytes_max })
}

fn with_quota(keys_max: Option<u64>, bytes_max: Option<u64>) -> Cluster {
    let mut cluster = Cluster::start(3);
    call(&mut cluster, set("t/", keys_max, bytes_max)).unwrap();
    cluster
}

fn delete(key: &'static str) -> Request {
    Request::Delete { origin: Origin::NONE, key: key.into() }
}

/// Returns the keys and bytes that each quota uses.
fn usage(cluster: &mut Cluster) -> Vec<(u64, u64)> {
    let listed = call(cluster, BulkRequest::Quotas);
    let Ok(OpResult::Bulk(BulkResponse::Quotas(quotas))) = listed else { panic!("{listed:?}") };
    quotas.iter().map(|status| (status.keys, status.bytes)).collect()
}

fn stored_keys(cluster: &Cluster, node: u64) -> u64 {
    cluster.service(node).state().read().count(b"t/", Some(b"t0"))
}

#[track_caller]
fn assert_rejected(cluster: &mut Cluster, request: Request, details: &str) {
    let error = call(cluster, request).unwrap_err();
    assert!(error.is_quota_exceeded() && error.message.contains(details), "{error}");
}

/// Pipelines 200 new keys through `node` while it steps the cluster, until all are decided.
fn flood(cluster: &mut Cluster, node: u64, name: &str) {
    let mut client = Client::of(cluster, node);
    for _ in 0..100 {
        for number in 0..200 {
            client.submit(put(format!("t/{name}{number}"), 1));
            if number % 10 == 0 {
                client.dispatcher.process();
                cluster.step();
            }
        }
        let results: Vec<_> = (0..200).map(|_| result_of(client.next(cluster))).collect();
        if results.iter().all(|it| it.as_ref().err().is_none_or(Error::is_quota_exceeded)) {
            return;
        }
    }
    panic!("the leader does not decide");
}

#[test]
fn full_quota_rejects_only_writes_that_grow_it() {
    let cluster = &mut with_quota(Some(2), Some(100));
    call(cluster, put("t/a", 47)).unwrap();
    assert_rejected(
        cluster,
        put("t/b", 48),
        "`t/` uses 50 of 100 bytes, and the write would add 51",
    );
    call(cluster, put("t/b", 47)).unwrap();
    assert_rejected(cluster, put("t/c", 0), "uses 2 of 2 keys");
    let write = |key: &'static str, bytes| Operation::put(key, vec![7; bytes]);
    let either = |then, otherwise| {
        let conditions = vec![Condition::exists("t/a")];
        transaction([Operation::If { conditions, then, otherwise }])
    };
    for request in [
        either(vec![write("t/c", 0)], vec![]),
        either(vec![write("t/c", 0)], vec![Operation::delete("t/a")]),
        transaction([Operation::delete("t/a"), write("t/a", 47), write("t/c", 0)]),
        transaction([
            Operation::delete("t/a"),
            Operation::delete("t/a"),
            write("t/c", 0),
            write("t/d", 0),
        ]),
        transaction([Operation::Add { key: "t/count".into(), amount: 1 }]),
    ] {
        assert_rejected(cluster, request, "keys");
    }
    for request in [
        put("other", 1_000),
        put("t/a", 47),
        transaction([write("t/a", 40), write("t/b", 54)]),
        transaction([Operation::delete("t/b"), write("t/c", 54)]),
        delete("t/c"),
        either(vec![write("t/d", 54)], vec![write("t/d", 54)]),
    ] {
        call(cluster, request.clone()).unwrap_or_else(|error| panic!("{request:?}: {error}"));
    }
    assert_eq!(usage(cluster), [(2, 100)]);

    call(cluster, set("t/", Some(1), None)).unwrap();
    call(cluster, put("t/a", 500)).unwrap();
    assert_rejected(cluster, put("t/e", 0), "uses 2 of 1 keys");
    call(cluster, BulkRequest::RemoveQuota(QuotaScope::Prefix("t/".into()))).unwrap();
    call(cluster, put("t/e", 0)).unwrap();
    assert_eq!(usage(cluster), []);
}

#[test]
fn write_must_fit_every_quota_that_covers_it() {
    let cluster = &mut with_quota(Some(3), None);
    for request in [set("t/a", Some(1), None), set("t/b", Some(9), None), set("", Some(4), None)] {
        call(cluster, request).unwrap();
    }
    call(cluster, put("t/a1", 0)).unwrap();
    assert_rejected(cluster, put("t/a2", 0), "`t/a` uses 1 of 1");
    for key in ["t/b1", "t/c", "u"] {
        call(cluster, put(key, 0)).unwrap();
    }
    assert_rejected(cluster, put("t/b2", 0), "`` uses 4 of 4");
    assert_eq!(usage(cluster), [(4, 12), (3, 11), (1, 4), (1, 4)]);
}

#[test]
fn invalid_quota_is_refused() {
    let cluster = &mut Cluster::start(3);
    let scopes = [
        QuotaScope::Znode("/a/".into()),
        QuotaScope::Prefix(vec![b'k'; 513].into()),
        QuotaScope::Prefix(state::RESERVED_KEYS.into()),
    ];
    let quota = |scope| BulkRequest::SetQuota(Quota { scope, keys_max: Some(1), bytes_max: None });
    for request in scopes.map(quota).into_iter().chain([set("t/", None, None)]) {
        assert_eq!(call(cluster, request).unwrap_err().code, ErrorCode::BadRequest);
    }
}

#[test]
fn pipelining_writer_gets_exactly_its_quota() {
    let cluster = &mut with_quota(Some(25), None);
    let follower = cluster.follower();
    flood(cluster, follower, "a");
    assert_eq!(usage(cluster)[0].0, 25);
}

/// A write of an existing key adds nothing when it is admitted, but creates the key again if a
/// delete precedes it in the log.
#[test]
fn space_that_an_unapplied_write_takes_back_is_not_given_away() {
    let swap = transaction([Operation::delete("t/a"), Operation::put("t/b", "")]);
    for (first, pause) in [delete("t/a"), swap].iter().flat_map(|it| [(it, 0), (it, 1), (it, 2)]) {
        let cluster = &mut with_quota(Some(1), None);
        call(cluster, put("t/a", 0)).unwrap();
        let leader = cluster.leader();
        let mut client = Client::of(cluster, leader);
        for (step, request) in (0..).zip([first.clone(), put("t/a", 0)]) {
            client.submit(request);
            client.dispatcher.process();
            (0..pause * (1 - step)).for_each(|_| cluster.step());
        }
        for _ in 0..30 {
            client.submit(put("t/c", 0));
            client.dispatcher.process();
            cluster.step();
            assert!(stored_keys(cluster, leader) <= 1, "{first:?}, {pause}");
        }
    }
}

#[test]
fn retry_of_an_applied_write_gets_its_result_at_a_full_quota() {
    let cluster = &mut with_quota(Some(1), None);
    let session = Client::of(cluster, cluster.leader()).open_session(cluster, "tenant");
    let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
    let write = Request::Put { origin, key: "t/a".into(), value: "".into() };
    let mut client = Client::of(cluster, cluster.follower());
    let first = client.call(cluster, write.clone()).unwrap();
    call(cluster, transaction([Operation::delete("t/a"), Operation::put("t/b", "")])).unwrap();
    assert_eq!(client.call(cluster, write), Ok(first));
    assert_rejected(cluster, put("t/a", 0), "1 of 1");
}

#[test]
fn new_leader_counts_the_writes_that_it_inherits() {
    for steps in 1..6 {
        let cluster = &mut with_quota(Some(25), None);
        let old = cluster.leader();
        let mut clients = [1, 2, 3].map(|node| (node, Client::of(cluster, node)));
        call(cluster, put("t/first", 0)).unwrap();
        let mut writer = Client::of(cluster, old);
        for number in 0..24 {
            writer.submit(put(format!("t/old{number}"), 1));
        }
        writer.dispatcher.process();
        (0..steps).for_each(|_| cluster.step());
        cluster.disconnect(old);
        let mut number = 0;
        cluster.run_until(|cluster| {
            let mut is_full = false;
            for (node, client) in clients.iter_mut().filter(|(node, _)| *node != old) {
                assert!(stored_keys(cluster, *node) <= 25, "after {steps} steps");
                while let Some(output) = client.dispatcher.poll() {
                    is_full |= result_of(output).is_err_and(|error| error.is_quota_exceeded());
                }
                if cluster.service(*node).view().leader.is_some_and(|it| it.node == *node) {
                    number += 1;
                    client.submit(put(format!("t/new{number}"), 1));
                    client.dispatcher.process();
                }
            }
            is_full.then_some(())
        });
    }
}

/// Regression: a new leader admitted writes before it had applied the entry that defines their quota.
#[test]
fn leader_enforces_a_quota_that_is_only_in_its_log() {
    let cluster = &mut with_quota(Some(1), None);
    call(cluster, put("t/first", 0)).unwrap();
    (1..=3).for_each(|node| cluster.restart(node));
    cluster.reconnect();
    let mut clients = [1, 2, 3].map(|node| Client::of(cluster, node));
    cluster.run_until(|_| {
        let mut is_rejected = false;
        for client in &mut clients {
            while let Some(output) = client.dispatcher.poll() {
                is_rejected |= result_of(output).unwrap_err().is_quota_exceeded();
            }
            client.submit(put("t/second", 0));
            client.dispatcher.process();
        }
        is_rejected.then_some(())
    });
    assert_eq!(usage(cluster), [(1, 7)]);
}

#[test]
fn usage_is_counted_again_after_a_snapshot_and_a_restart() {
    // More keys than one turn counts.
    const KEYS: u64 = 5_000;
    let settings = Settings { checkpoint_interval_bytes: 64 << 10, ..Settings::default() };
    let cluster = &mut Cluster::with_settings(3, settings);
    let lagging = cluster.follower();
    cluster.isolate(lagging);
    execute(cluster, (0..KEYS).map(|number| put(format!("t/{number:04}"), 1)));
    let mut client = Client::of(cluster, cluster.leader());
    client.submit(set("t/", None, Some(7 * KEYS + 20)));
    result_of(client.next(cluster)).unwrap();
    let revision = execute(cluster, (0..8).map(|_| put("filler", 200_000)));
    cluster.reconnect();
    catch_up(cluster, lagging, revision);
    assert!(cluster.snapshots_sent() > 0);
    let used = |cluster: &mut Cluster| {
        let quota = cluster.service(lagging).state().read().quotas().next()?.to_status();
        (!quota.is_counting).then_some((quota.keys, quota.bytes))
    };
    assert_eq!(cluster.run_until(used), (KEYS, 7 * KEYS));

    (1..=3).for_each(|node| cluster.restart(node));
    cluster.reconnect();
    let leader = cluster.run_until(|it| it.service(lagging).view().leader).node;
    flood(cluster, leader, "a");
    let (keys, bytes) = usage(cluster)[0];
    assert!(keys > KEYS && bytes <= 7 * KEYS + 20, "{keys} keys, {bytes} bytes");

    call(cluster, Request::DeleteRange { origin: Origin::NONE, range: KeyRange::prefix("t/") })
        .unwrap();
    call(cluster, put("t/next", 100)).unwrap();
    cluster.run_until(|it| (used(it) == Some((1, 106))).then_some(()));
}

/// Returns a cluster whose quota on `t/` is full with the key `t/a`.
fn with_full_quota() -> Cluster {
    let mut cluster = with_quota(Some(1), Some(10));
    call(&mut cluster, put("t/a", 7)).unwrap();
    cluster
}

fn compare_and_set(key: &'static str, expect: Expect) -> Request {
    let value = Some(vec![7; 50].into());
    Request::CompareAndSet { origin: Origin::NONE, key: key.into(), expect, value }
}

fn is_unswapped(result: &Result<OpResult, Error>) -> bool {
    matches!(result, Ok(OpResult::Response(Response::CompareAndSet { swapped: false, .. })))
}

/// Regression: the quota error hid the failure of a condition.
#[test]
fn native_write_whose_condition_fails_gets_that_result_at_a_full_quota() {
    let cluster = &mut with_full_quota();
    for expect in [Expect::Absent, Expect::Revision(1), Expect::Value("other".into())] {
        let result = call(cluster, compare_and_set("t/a", expect));
        assert!(is_unswapped(&result), "{result:?}");
    }
    assert_rejected(cluster, compare_and_set("t/b", Expect::Absent), "1 of");
    call(cluster, transaction([Operation::advance("fence", 5), Operation::put("text", "x")]))
        .unwrap();
    let mut owner = Client::of(cluster, cluster.leader());
    let session = owner.open_session(cluster, "owner");
    let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
    owner
        .call(cluster, Request::LockAcquire { origin, name: "lock".into(), wait: Wait::Try })
        .unwrap();
    owner.call(cluster, Request::SessionClose { session }).unwrap();
    let write = || Operation::put("t/b", "");
    for failing in [
        Operation::Require(Condition::absent("t/a")),
        Operation::Require(Condition::every_value(KeyRange::prefix("t/"), Relation::Equal, "x")),
        Operation::Require(Condition::holds("lock", 1)),
        Operation::advance("fence", 4),
        Operation::add("text", 1),
        Operation::put_for(Lifetime::Session(session), "ephemeral", ""),
    ] {
        let expected = call(cluster, transaction([failing.clone(), Operation::put("free", "")]));
        let result = call(cluster, transaction([failing, write()]));
        assert_eq!(result.unwrap_err(), expected.unwrap_err());
    }
    // A requirement sees the earlier operations of its transaction.
    assert_rejected(
        cluster,
        transaction([write(), Operation::Require(Condition::exists("t/b"))]),
        "1 of",
    );
}

/// Regression: a transaction was charged for a branch that it did not take.
#[test]
fn etcd_transaction_is_charged_only_for_the_branch_that_it_takes() {
    let cluster = &mut with_full_quota();
    let write = |key: &'static str, bytes, lease| {
        let (key, value) = (key.into(), Some(vec![8; bytes].into()));
        KvOp::Put(kv::Put { key, value, lease: Some(lease), returns_previous: false })
    };
    let create = |key: &'static str, otherwise| {
        let operand = Operand::Number(Property::ModRevision, 0);
        let absent =
            kv::Condition { keys: Keys::One(key.into()), relation: Relation::Equal, operand };
        KvOp::transaction(vec![absent], vec![write(key, 50, 0)], vec![otherwise])
    };
    let get = KvOp::Range(kv::Range::new(Keys::One("t/a".into())));
    for otherwise in [get.clone(), write("t/a", 3, 0)] {
        let result = call(cluster, create("t/a", otherwise));
        let Ok(OpResult::Kv(KvResult::Transaction { succeeded: false, .. })) = result else {
            panic!("{result:?}")
        };
    }
    assert_eq!(usage(cluster), [(1, 6)]);
    for op in [create("t/b", get), create("t/a", write("t/b", 0, 0))] {
        assert!(call(cluster, op).unwrap_err().is_quota_exceeded());
    }
    assert_eq!(call(cluster, write("t/b", 0, 77)).unwrap_err().code, ErrorCode::SessionUnknown);
}

/// Regression: a user without the permission got the quota error, which shows the usage.
#[test]
fn write_without_permission_is_denied_at_a_full_quota() {
    let cluster = &mut with_full_quota();
    let revision = execute(cluster, [put_record(Record::User("guest"))]);
    let follower = cluster.follower();
    catch_up(cluster, follower, revision);
    let guest = Caller::User { name: "guest".to_owned(), proof: Proof::Password { revision } };
    let error = call_as(cluster, guest, put("t/b", 0)).unwrap_err();
    assert_eq!(error.code, ErrorCode::PermissionDenied);
}

/// A compare-and-set that fails on the applied state succeeds after an unapplied removal.
#[test]
fn condition_that_an_unapplied_entry_may_change_does_not_exceed_the_quota() {
    let range = KeyRange::prefix("t/");
    let removals = [
        Some(delete("t/a")),
        Some(Request::DeleteRange { origin: Origin::NONE, range }),
        Some(transaction([Operation::delete("t/a")])),
        Some(Request::SessionClose { session: 1 }),
        // The leader itself ends the session.
        None,
    ];
    for (removal, is_tracked) in removals.iter().flat_map(|it| [(it, false), (it, true)]) {
        let cluster = &mut with_quota(Some(1), Some(10));
        let leader = cluster.leader();
        let mut client = Client::of(cluster, leader);
        let open = Request::SessionOpen { nonce: 1, ttl_ms: 1_000, label: "".into() };
        client.call(cluster, open).unwrap();
        call(cluster, transaction([Operation::put_for(Lifetime::Session(1), "t/a", "")])).unwrap();
        if is_tracked {
            assert!(is_unswapped(&call(cluster, compare_and_set("t/a", Expect::Absent))));
        }
        if let Some(removal) = removal {
            client.submit(removal.clone());
        }
        cluster.run_until(|_| {
            client.submit(compare_and_set("t/a", Expect::Absent));
            let mut results = std::iter::from_fn(|| client.dispatcher.poll()).map(result_of);
            results.any(|it| it.is_err_and(|error| error.is_quota_exceeded())).then_some(())
        });
        assert_eq!(usage(cluster), [(0, 0)], "{removal:?}");
    }
}

#[test]
fn mutant_that_ignores_unapplied_entries_in_a_forecast_is_caught() {
    Mutant::ForecastIgnoresUnapplied.assert_caught_by(
        "quotas::condition_that_an_unapplied_entry_may_change_does_not_exceed_the_quota",
    );
}

#[test]
fn failing_condition_is_decided_while_other_keys_are_written_without_a_pause() {
    let cluster = &mut with_full_quota();
    let [mut busy, mut client] = [(); 2].map(|()| Client::of(cluster, cluster.leader()));
    client.submit(compare_and_set("t/a", Expect::Absent));
    let result = cluster.run_until(|_| {
        busy.submit(put("other", 1));
        while busy.dispatcher.poll().is_some() {}
        let result = result_of(client.dispatcher.poll()?);
        client.submit(compare_and_set("t/a", Expect::Absent));
        (!is_undecided(&result)).then_some(result)
    });
    assert!(is_unswapped(&result), "{result:?}");
}

/// Regression: a sequential key was checked under the next revision, which another write took.
#[test]
fn sequential_key_obeys_the_quota_on_the_name_that_it_gets() {
    let cluster = &mut Cluster::start(3);
    // While a new leader's own entries are unapplied, it cannot predict the next revision.
    (0..100).for_each(|_| cluster.step());
    let revision = execute(cluster, [put("start", 0)]);
    let closed = state::sequential_key(b"t/", revision + 3);
    let scope = QuotaScope::Prefix(closed.into());
    call(cluster, BulkRequest::SetQuota(Quota { scope, keys_max: Some(0), bytes_max: None }))
        .unwrap();
    let append = || transaction([Operation::put_sequential(Lifetime::Endless, "t/", "")]);
    let mut client = Client::of(cluster, cluster.leader());
    client.submit(append());
    client.submit(append());
    let results = [(); 2].map(|()| result_of(client.next(cluster)));
    assert_eq!(results.iter().filter(|it| it.is_ok()).count(), 1, "{results:?}");
    assert_rejected(cluster, append(), "0 of 0");
    call(cluster, put("skip", 0)).unwrap();
    call(cluster, append()).unwrap();
    assert_eq!(usage(cluster), [(0, 0)]);
}
