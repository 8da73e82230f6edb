//! Native ranges, counts and transactions, which share their evaluator with the etcd API.

use proptest::prelude::*;
use protocol::{
    Certainty, Condition, ErrorCode, Item, KeyRange, Operation, OperationResult, Origin, Property,
    RangeItem, Relation, Request, Response, Scan, TRANSACTION_RANGE_VALUES_MAX, Wait, Watch,
};
use service::kv::{self, Content, KvOp, KvResult, Operand};
use service::simulated::Cluster;
use service::{Op, Output, WatchPolicy};

use crate::client::{Client, execute, put, transaction};
use crate::kv::call;
use crate::kv_model::{nested, range, write};

mod whole;

fn scan_of(range: &kv::Range) -> Scan {
    let kv::Range { revision, order, filter, .. } = *range;
    let (limit, keys_only) = (range.limit.try_into().unwrap(), range.content == Content::Keys);
    Scan { revision, order, filter, limit, keys_only, ..Scan::new(range.keys.to_range()) }
}

/// Removes from `op` what a native transaction cannot express, and returns the native equivalent.
fn to_native(op: &mut KvOp) -> Operation {
    match op {
        KvOp::Range(range) => {
            range.revision = 0;
            if range.content == Content::Count {
                range.content = Content::Keys;
            }
            Operation::Read(scan_of(range))
        }
        KvOp::Put(put) => {
            put.lease = Some(0);
            Operation::put(put.key.clone(), put.value.get_or_insert_default().clone())
        }
        KvOp::Delete(delete) => Operation::Delete(delete.keys.to_range()),
        KvOp::Transaction(transaction) => {
            let kv::Transaction { conditions, then, otherwise, .. } = &mut **transaction;
            let mut native = Vec::new();
            conditions.retain(|kv::Condition { keys, relation, operand }| {
                native.push(match operand.clone() {
                    Operand::Value(value) => {
                        Condition::every_value(keys.to_range(), *relation, value)
                    }
                    Operand::Number(property, number) => {
                        Condition::every(keys.to_range(), property, *relation, number)
                    }
                    Operand::Lease(_) => return false,
                });
                true
            });
            let [then, otherwise] =
                [then, otherwise].map(|ops| ops.iter_mut().map(to_native).collect());
            Operation::If { conditions: native, then, otherwise }
        }
    }
}

fn native_items(items: kv::List<kv::Item>) -> Vec<RangeItem> {
    let convert = |kv::Item { key, value, create_revision, mod_revision, version, .. }| RangeItem {
        key,
        item: Item { value, create_revision, mod_revision, version, session: 0 },
    };
    items.into_iter().map(convert).collect()
}

fn native_result(result: KvResult) -> OperationResult {
    match result {
        KvResult::Range { items, more, .. } => {
            OperationResult::Read { items: native_items(items), more }
        }
        KvResult::Put { .. } => OperationResult::Done,
        KvResult::Delete { deleted, .. } => OperationResult::Deleted(deleted),
        KvResult::Transaction { succeeded, results, .. } => OperationResult::If {
            held: succeeded,
            results: results.into_iter().map(native_result).collect(),
        },
    }
}

/// Returns the revision, key and item of every event so far, as a watch with `policy` delivers them.
fn events(cluster: &mut Cluster, policy: WatchPolicy) -> Vec<(u64, Vec<u8>, Option<Item>)> {
    let last = execute(cluster, [put("last", 1)]);
    let mut client = Client::of(cluster, 1);
    client.submit(Op::Watch(Watch::after(KeyRange::all(), 0), policy));
    let mut events: Vec<(u64, _, _)> = Vec::new();
    while events.last().is_none_or(|(revision, ..)| *revision < last) {
        if let Output::Events { page, .. } = client.next(cluster) {
            let page = page.events().iter();
            events.extend(page.map(|it| (it.revision, it.key.to_vec(), it.item.clone())));
        }
    }
    events
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    #[test]
    fn native_and_etcd_style_requests_give_the_same_results(
        rounds in prop::collection::vec(
            (write(), nested(prop_oneof![range(), write()]), nested(range()), range()),
            30,
        ),
    ) {
        let (native, etcd) = (&mut Cluster::start(1), &mut Cluster::start(1));
        let mut client = Client::of(native, 1);
        for (write, mixed, read_only, past) in rounds {
            for mut op in [write, mixed, read_only] {
                let reply = client.call(native, transaction([to_native(&mut op)]));
                // Only the etcd API allows a condition on a key that was already written.
                if reply.as_ref().is_err_and(|error| error.message.contains("old values")) {
                    continue;
                }
                let results = vec![native_result(call(etcd, op).unwrap())];
                let revision = etcd.service(1).view().revision;
                prop_assert_eq!(reply, Ok(Response::Transaction { revision, results }));
            }
            let KvOp::Range(past) = past else { unreachable!() };
            let (scan, newest) = (scan_of(&past), etcd.service(1).view().revision);
            let Scan { consistency, revision, range, .. } = scan.clone();
            let replies = [Request::Scan(scan), Request::Count { consistency, revision, range }]
                .map(|request| client.call(native, request).map_err(|error| error.code));
            let (revision, content) = (if revision == 0 { newest } else { revision }, past.content);
            let content = if content == Content::Count { Content::Values } else { content };
            let expected = match call(etcd, KvOp::Range(kv::Range { content, ..past })) {
                Ok(KvResult::Range { items, more, count, .. }) => [
                    Ok(Response::Range { revision, items: native_items(items), more }),
                    Ok(Response::Counted { revision, count }),
                ],
                other => [other.unwrap_err().code; 2].map(Err),
            };
            prop_assert_eq!(replies, expected);
        }
        prop_assert_eq!(events(native, WatchPolicy::Native), events(etcd, WatchPolicy::Local));
    }
}

/// Executes a request on an idle cluster. Also returns whether it added an entry to the log.
fn call_idle(
    cluster: &mut Cluster,
    client: &mut Client,
    request: Request,
) -> (Result<Response, protocol::Error>, bool) {
    let applied = |it: &Cluster| it.service(it.leader()).state().read().applied_index();
    let before = applied(cluster);
    let reply = client.call(cluster, request);
    (reply, applied(cluster) > before)
}

#[test]
fn read_only_transaction_needs_no_entry_and_gets_the_logs_reply() {
    let cluster = &mut Cluster::start(3);
    let mut client = Client::of(cluster, cluster.follower());
    let session = client.open_session(cluster, "test");
    let origin = |sequence| Origin { session, sequence, lowest_unanswered: sequence };
    let acquire = Request::LockAcquire { origin: origin(1), name: "lock".into(), wait: Wait::Try };
    let Ok(Response::LockGranted { token }) = client.call(cluster, acquire) else { panic!() };
    let many = (0..=TRANSACTION_RANGE_VALUES_MAX).map(|number| put(format!("many/{number}"), 1));
    execute(cluster, many.chain([put("disk", 100)]));
    let if_absent = |key: &'static str, then| Operation::If {
        conditions: vec![Condition::absent(key)],
        then: vec![then],
        otherwise: vec![Operation::get("disk")],
    };
    let (all, require) = (KeyRange::prefix("many/"), Operation::Require);
    let cases = [
        (require(Condition::holds("lock", token)), None),
        (require(Condition::holds("lock", token + 1)), Some(ErrorCode::NotHolder)),
        (require(Condition::every(all.clone(), Property::Version, Relation::Equal, 1)), None),
        (require(Condition::every_value(all, Relation::Equal, "")), Some(ErrorCode::TooLarge)),
        (if_absent("disk", require(Condition::exists("none"))), None),
        (if_absent("none", require(Condition::exists("none"))), Some(ErrorCode::ConditionFailed)),
        // The length decides this comparison, so the value need not be in memory.
        (require(Condition::value("disk", "short")), Some(ErrorCode::ConditionFailed)),
    ];
    for (sequence, (operation, code)) in (2..).zip(cases) {
        let operations = vec![Operation::get("many/0"), operation];
        let (local, is_logged) = call_idle(cluster, &mut client, transaction(operations.clone()));
        assert_eq!((local.as_ref().err().map(|it| it.code), is_logged), (code, false));
        let in_session = Request::Transaction { origin: origin(sequence), operations };
        assert_eq!(call_idle(cluster, &mut client, in_session), (local, true));
    }
}

#[test]
fn read_only_transaction_that_compares_a_value_on_disk_goes_through_the_log() {
    let cluster = &mut Cluster::start(1);
    let revision = execute(cluster, [put("disk", 100)]);
    let request = transaction([Operation::Require(Condition::value("disk", vec![7; 100]))]);
    let expected = Response::Transaction { revision, results: vec![OperationResult::Done] };
    assert_eq!(call_idle(cluster, &mut Client::of(cluster, 1), request), (Ok(expected), true));
}

#[test]
fn read_only_transaction_sees_the_unanswered_writes_of_its_connection() {
    for (nodes, node) in [(1, 1), (3, 1), (3, 2)] {
        let cluster = &mut Cluster::start(nodes);
        let mut client = Client::of(cluster, node);
        client.submit(put("a", 1));
        client.submit(transaction([Operation::Require(Condition::exists("a"))]));
        client.reply(cluster).unwrap();
        client.reply(cluster).unwrap();
    }
}

#[test]
fn isolated_node_answers_no_read_only_transaction_from_its_old_state() {
    for is_leader in [true, false] {
        let cluster = &mut Cluster::start(3);
        let node = if is_leader { cluster.leader() } else { cluster.follower() };
        cluster.isolate(node);
        let reply = Client::of(cluster, node).call(cluster, transaction([Operation::get("a")]));
        assert_eq!(reply.unwrap_err().certainty, Certainty::NotDone);
    }
}

#[test]
fn costly_read_only_transactions_yield_to_other_tasks() {
    let cluster = &mut Cluster::start(1);
    execute(cluster, (0..1_000).map(|number| put(format!("{number}"), 1)));
    let mut client = Client::of(cluster, 1);
    let all = Condition::every(KeyRange::all(), Property::Version, Relation::Equal, 1);
    for _ in 0..20 {
        client.submit(transaction([Operation::Require(all.clone())]));
    }
    client.dispatcher.process();
    assert!(client.dispatcher.is_unfinished() && client.dispatcher.requests() > 10);
    (0..20).for_each(|_| assert!(client.reply(cluster).is_ok()));
}
