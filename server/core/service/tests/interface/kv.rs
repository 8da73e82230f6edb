//! Key-value operations at sizes that need several steps, and at the edges of the key space.

use bytes::Bytes;
use protocol::{
    Certainty, Consistency, Error, ErrorCode, Filter, KeyRange, Order, Origin, Property, Relation,
    Request, Response, Watch,
};
use service::budget::Pool;
use service::kv::{
    Condition, Content, Delete, Item, Keys, KvOp, KvResult, Operand, Put, Range, Ranking,
};
use service::simulated::{Cluster, Settings};
use service::{Op, OpResult, Output, WatchPolicy};
use state::{KEY_BYTES_MAX, Record};

use crate::client::{Client, execute, put, put_record};

/// Returns the ID and the result of a key-value operation.
#[expect(clippy::wildcard_enum_match_arm, reason = "any other output fails the test")]
pub(crate) fn result(output: Output) -> (u64, Result<KvResult, Error>) {
    match output {
        Output::Value { id, value: OpResult::Kv(result), .. } => (id, Ok(result)),
        Output::Reply { id, result: Err(error), .. } => (id, Err(error)),
        other => panic!("{other:?}"),
    }
}

pub(crate) fn call(cluster: &mut Cluster, op: KvOp) -> Result<KvResult, Error> {
    let mut client = Client::of(cluster, 1);
    client.submit(op);
    result(client.next(cluster)).1
}

fn all() -> Keys {
    Keys::Range(KeyRange::all())
}

fn items_and_count(result: Result<KvResult, Error>) -> (Vec<Item>, u64) {
    let Ok(KvResult::Range { items, count, .. }) = result else { panic!("{result:?}") };
    (items.into_vec(), count)
}

fn delete(key: String) -> Request {
    Request::Delete { origin: Origin::NONE, key: key.into() }
}

/// Starts one node with `count` keys whose values are on disk. Returns the cluster and its revision.
fn filled(count: u64) -> (Cluster, u64) {
    let mut cluster = Cluster::start(1);
    let revision = execute(&mut cluster, (0..count).map(|number| put(format!("{number:05}"), 100)));
    (cluster, revision)
}

/// Regression: a sorted read with a limit held all items of its range, with their values.
#[test]
fn ranked_read_holds_only_its_limit_and_reads_values_last() {
    let mut cluster = Cluster::start(1);
    let length = |number: usize| 500 + number * 7 % 400;
    execute(&mut cluster, (0..3_000).map(|it| put(format!("{:04}", it * 7 % 3_000), length(it))));
    execute(&mut cluster, [put("2000", 600), put("1000", 600)]);
    let (all_items, _) = items_and_count(call(&mut cluster, KvOp::Range(Range::new(all()))));
    let properties = [Property::Version, Property::CreateRevision, Property::ModRevision];
    for property in properties.map(Some).into_iter().chain([None]) {
        for order in [Order::Ascending, Order::Descending] {
            let mut client = Client::of(&cluster, 1);
            let ranking = Some(Ranking { property, order });
            client.submit(KvOp::Range(Range { ranking, limit: 5, ..Range::new(all()) }));
            let mut held_max = 0;
            let output = cluster.run_until(|cluster| {
                let output = client.dispatcher.poll();
                held_max = held_max.max(cluster.budget(1).pool_bytes(Pool::Requests));
                output
            });
            assert!(property.is_none() || held_max < 1 << 20, "{ranking:?} {held_max}");
            let rank = |item: &Item| match property {
                Some(Property::Version) => item.version,
                Some(Property::CreateRevision) => item.create_revision,
                Some(Property::ModRevision) => item.mod_revision,
                None => item.value.len() as u64,
            };
            let mut expected = all_items.clone();
            expected.sort_by_key(|it| if order == Order::Ascending { rank(it) } else { !rank(it) });
            let found = result(output).1;
            assert!(matches!(found, Ok(KvResult::Range { more: true, .. })));
            assert_eq!(items_and_count(found), (expected[..5].to_vec(), 3_000), "{ranking:?}");
        }
    }
}

/// Regression: pipelined scans that matched nothing ran without a break, because only the size of
/// their replies counted.
#[test]
fn reads_with_empty_results_share_one_budget() {
    let (mut cluster, _) = filled(3_000);
    for consistency in [Consistency::Linearizable, Consistency::Stale] {
        let mut client = Client::of(&cluster, 1);
        let filter = Filter { mod_revision_min: u64::MAX, ..Filter::default() };
        for _ in 0..20 {
            client.submit(KvOp::Range(Range { filter, consistency, ..Range::new(all()) }));
        }
        client.dispatcher.process();
        let answered = std::iter::from_fn(|| client.dispatcher.take_output()).count();
        assert!(client.dispatcher.is_unfinished() && answered <= 6, "{answered}");
        for _ in answered..20 {
            assert_eq!(items_and_count(result(client.next(&mut cluster)).1), (vec![], 3_000));
        }
    }
}

#[test]
fn large_read_shows_one_revision_and_delays_no_other_call() {
    let (mut cluster, revision) = filled(20_000);
    let mut client = Client::of(&cluster, 1);
    let large = client.submit(KvOp::Range(Range::new(all())));
    client.dispatcher.process();
    execute(&mut cluster, [delete("19999".into()), put("19998", 1), put("x", 1)]);
    assert!(client.dispatcher.poll().is_none());
    assert!(cluster.budget(1).held_bytes() > 100_000, "the partial result is accounted for");
    cluster.run_until(|_| {
        client.dispatcher.receive();
        client.dispatcher.has_capacity().then_some(())
    });
    let small = client.submit(KvOp::Range(Range::new(Keys::One("x".into()))));
    assert_eq!(result(client.next(&mut cluster)).0, small);
    let (id, found) = result(client.next(&mut cluster));
    assert!(matches!(found, Ok(KvResult::Range { revision: at, .. }) if at == revision));
    let (items, count) = items_and_count(found);
    assert_eq!((id, items.len(), count), (large, 20_000, 20_000));
    assert!(items.iter().all(|item| item.value == [7; 100][..]));
    client.dispatcher.account(0);
    assert_eq!(cluster.budget(1).pool_bytes(Pool::Requests), 0);
}

/// Regression test: a canceled list kept running, and held its memory until it was complete.
#[test]
fn abandoned_read_stops_and_frees_its_partial_result() {
    let (mut cluster, _) = filled(5_000);
    let mut client = Client::of(&cluster, 1);
    let large = client.submit(KvOp::Range(Range::new(all())));
    assert!(client.dispatcher.poll().is_none());
    client.dispatcher.abandon(large);
    let (id, found) = result(client.next(&mut cluster));
    assert_eq!((id, found.unwrap_err().code), (large, ErrorCode::Timeout));
    client.dispatcher.account(0);
    assert_eq!(cluster.budget(1).pool_bytes(Pool::Requests), 0);
}

/// Starts one node with distinct values of which some are in the index, the newest are in memory,
/// and more are on disk than one fetch reads. Returns the cluster and its keys and values.
fn mixed() -> (Cluster, Vec<(Bytes, Bytes)>) {
    let mut settings = Settings::default();
    settings.engine.tail_bytes_max = 256 << 10;
    let mut cluster = Cluster::with_settings(1, settings);
    let pair = |number: usize| {
        let key = format!("{number:05}");
        (key.clone().into(), key.repeat([0, 3, 20, 41, 97][number % 5]).into())
    };
    let pairs: Vec<(Bytes, Bytes)> = (0..3_500).map(pair).collect();
    for pairs in pairs.chunks(250) {
        let put = |(key, value)| Request::Put { origin: Origin::NONE, key, value };
        execute(&mut cluster, pairs.iter().cloned().map(put));
    }
    (cluster, pairs)
}

#[test]
fn list_joins_values_from_the_index_from_memory_and_from_disk() {
    let (mut cluster, pairs) = mixed();
    let read = |cluster: &mut Cluster, range| {
        let (items, _) = items_and_count(call(cluster, KvOp::Range(range)));
        items.into_iter().map(|item| (item.key, item.value)).collect::<Vec<_>>()
    };
    assert!(read(&mut cluster, Range::new(all())) == pairs);
    let last = Range { order: Order::Descending, limit: 3_000, ..Range::new(all()) };
    assert!(read(&mut cluster, last).iter().eq(pairs.iter().rev().take(3_000)));
    // The newest values need no step of the replica.
    let mut client = Client::of(&cluster, 1);
    client.submit(KvOp::Range(Range::new(Keys::Range(KeyRange::from("03300")))));
    let output = (0..10).find_map(|_| client.dispatcher.poll()).expect("the values are in memory");
    let (items, _) = items_and_count(result(output).1);
    assert!(items.into_iter().map(|item| (item.key, item.value)).eq(pairs[3_300..].to_vec()));
}

#[test]
fn events_of_one_revision_join_values_from_the_index_from_memory_and_from_disk() {
    let (mut cluster, pairs) = mixed();
    let mut client = Client::of(&cluster, 1);
    let watch = Watch::after(KeyRange::all(), cluster.service(1).revision());
    client.submit(Op::Watch(Watch { previous: true, ..watch }, WatchPolicy::Native));
    call(&mut cluster, KvOp::Delete(Delete { keys: all(), returns_previous: false })).unwrap();
    let mut deleted = Vec::new();
    while deleted.len() < pairs.len() {
        let events = client.page(&mut cluster).events().to_vec();
        deleted.extend(events.into_iter().map(|it| (it.key, it.previous.unwrap().value)));
    }
    assert!(deleted == pairs);
}

#[test]
fn transaction_that_only_puts_is_answered_without_a_read() {
    let (mut cluster, revision) = filled(1);
    let mut client = Client::of(&cluster, 1);
    let (key, value) = (Bytes::from("00000"), Some(Bytes::from("new")));
    let keys = Keys::One(key.clone());
    let operand = Operand::Number(Property::ModRevision, revision);
    client.submit(KvOp::transaction(
        vec![Condition { keys: keys.clone(), relation: Relation::Equal, operand }],
        vec![KvOp::Put(Put { key, value, lease: Some(0), returns_previous: false })],
        vec![KvOp::Range(Range::new(keys))],
    ));
    client.dispatcher.process();
    // Only `process` runs reads.
    let output = cluster.run_until(|_| {
        client.dispatcher.receive();
        client.dispatcher.take_output()
    });
    let revision = revision + 1;
    let results = vec![KvResult::Put { revision, previous: None }];
    assert_eq!(result(output).1, Ok(KvResult::Transaction { revision, succeeded: true, results }));
}

#[test]
fn rejected_transaction_leaves_nothing_in_the_next_command() {
    let mut cluster = Cluster::start(1);
    let mut client = Client::of(&cluster, 1);
    let put = |key: &'static str, bytes| {
        let (key, value) = (key.into(), Some(vec![7; bytes].into()));
        KvOp::Put(Put { key, value, lease: Some(0), returns_previous: false })
    };
    let bytes = protocol::Limits::default().value_bytes_max as usize;
    client.submit(KvOp::transaction(vec![], vec![put("a", bytes), put("b", bytes)], vec![]));
    assert_eq!(result(client.next(&mut cluster)).1.unwrap_err().code, ErrorCode::TooLarge);
    client.submit(KvOp::transaction(vec![], vec![put("c", 1)], vec![]));
    result(client.next(&mut cluster)).1.unwrap();
    assert_eq!(items_and_count(call(&mut cluster, KvOp::Range(Range::new(all())))).1, 1);
}

#[test]
fn count_at_an_old_revision_takes_one_step_for_a_large_range() {
    let (mut cluster, revision) = filled(20_000);
    execute(
        &mut cluster,
        [delete("00007".into()), put("00007", 1), delete("00008".into()), put("x", 1), put("y", 1)],
    );
    let mut client = Client::of(&cluster, 1);
    client.submit(KvOp::Range(Range {
        revision,
        limit: 2,
        content: Content::Keys,
        ..Range::new(all())
    }));
    let (items, count) = items_and_count(result(client.dispatcher.poll().unwrap()).1);
    assert_eq!((items.len(), count), (2, 20_000));
    let (consistency, range) = (Consistency::Linearizable, KeyRange::all());
    client.submit(Request::Count { consistency, revision, range });
    let Some(Output::Reply { result, .. }) = client.dispatcher.poll() else { panic!("no reply") };
    assert_eq!(result, Ok(Response::Counted { revision, count: 20_000 }));
}

#[test]
fn condition_compares_values_from_disk_over_several_steps() {
    let (mut cluster, _) = filled(2_500);
    let holds = |cluster: &mut Cluster| {
        let operand = Operand::Value(vec![8].into());
        let conditions = vec![Condition { keys: all(), relation: Relation::Less, operand }];
        let result = call(cluster, KvOp::transaction(conditions, vec![], vec![])).unwrap();
        matches!(result, KvResult::Transaction { succeeded: true, .. })
    };
    assert!(holds(&mut cluster));
    // The first key of the second page.
    let (key, value) = ("01024".into(), vec![9; 100].into());
    execute(&mut cluster, [Request::Put { origin: Origin::NONE, key, value }]);
    assert!(!holds(&mut cluster));
}

#[test]
fn transaction_reads_and_deletes_more_keys_than_a_native_one_may() {
    let keys = protocol::TRANSACTION_KEYS_MAX * 5 / 2;
    let mut cluster = Cluster::start(1);
    execute(&mut cluster, (0..keys).map(|number| put(format!("{number:05}"), 1)));
    let count = KvOp::Range(Range { content: Content::Count, ..Range::new(all()) });
    let then =
        vec![count.clone(), KvOp::Delete(Delete { keys: all(), returns_previous: true }), count];
    let Ok(KvResult::Transaction { results, .. }) =
        call(&mut cluster, KvOp::transaction(vec![], then, vec![]))
    else {
        panic!("the transaction commits")
    };
    let sizes = results.iter().map(|result| match result {
        KvResult::Range { count, .. } => (*count, 0),
        KvResult::Delete { deleted, previous, .. } => (*deleted, previous.len() as u64),
        KvResult::Put { .. } | KvResult::Transaction { .. } => panic!("{result:?}"),
    });
    assert_eq!(sizes.collect::<Vec<_>>(), [(keys, 0), (keys, keys), (0, 0)]);
}

#[test]
fn write_whose_result_is_compacted_reports_that_it_took_effect() {
    let (mut cluster, _) = filled(1);
    let mut client = Client::of(&cluster, 1);
    client.submit(KvOp::Delete(Delete { keys: all(), returns_previous: true }));
    client.dispatcher.process();
    let revision = execute(&mut cluster, [put("x", 1)]);
    execute(&mut cluster, [Request::Compact { revision }]);
    assert_eq!(result(client.next(&mut cluster)).1.unwrap_err().certainty, Certainty::Done);
}

#[test]
fn reserved_keys_are_never_read_deleted_or_written() {
    let (mut cluster, _) = filled(1);
    let role = Bytes::from(Record::Role("reader").to_key());
    execute(&mut cluster, [put_record(Record::Role("reader"))]);
    for (keys, count) in
        [(Keys::One(role.clone()), 0), (Keys::Range(KeyRange::from(role.clone())), 0), (all(), 1)]
    {
        assert_eq!(
            items_and_count(call(&mut cluster, KvOp::Range(Range::new(keys.clone())))).1,
            count
        );
        let deleted = call(&mut cluster, KvOp::Delete(Delete { keys, returns_previous: false }));
        assert!(matches!(deleted, Ok(KvResult::Delete { deleted, .. }) if deleted == count));
    }
    let put = Put {
        key: role.clone(),
        value: Some(Bytes::new()),
        lease: Some(0),
        returns_previous: true,
    };
    assert_eq!(call(&mut cluster, KvOp::Put(put)).unwrap_err().code, ErrorCode::BadRequest);
    assert!(cluster.service(1).state().read().get(&role).is_some());
}

#[test]
fn bounds_longer_than_any_key_select_the_right_keys() {
    let mut cluster = Cluster::start(1);
    let (longest, longer) = ("a".repeat(KEY_BYTES_MAX), Bytes::from("a".repeat(70_000)));
    execute(&mut cluster, [put(longest, 1), put("b", 1), put("c", 1)]);
    let ranges =
        [KeyRange::between("a", longer.clone()), KeyRange::from(longer.clone())].map(Keys::Range);
    for (keys, count) in [Keys::One(longer)].into_iter().chain(ranges).zip([0, 1, 2]) {
        let deleted = call(&mut cluster, KvOp::Delete(Delete { keys, returns_previous: false }));
        assert!(matches!(deleted, Ok(KvResult::Delete { deleted, .. }) if deleted == count));
    }
}

/// A put that keeps the value shares the value's log location with the previous version. The test
/// uses a single node without caches, which can read the old versions only from that location.
#[test]
fn kept_value_stays_readable_at_old_revisions_after_garbage_collection() {
    let (mut cluster, _) = filled(1);
    let churn =
        |cluster: &mut Cluster, puts| execute(cluster, (0..puts).map(|_| put("churn", 100_000)));
    let location = |cluster: &Cluster| {
        cluster
            .service(1)
            .state()
            .read()
            .get(b"00000")
            .unwrap()
            .value_request(b"")
            .unwrap()
            .location
    };
    let first = location(&cluster);
    // Fill the value's log file with versions of another key and compact them, so that no other
    // data keeps the file in use.
    let revision = churn(&mut cluster, 13);
    execute(&mut cluster, [Request::Compact { revision }]);
    let keep = Put { key: "00000".into(), value: None, lease: Some(0), returns_previous: false };
    call(&mut cluster, KvOp::Put(keep)).unwrap();
    assert_eq!(location(&cluster), first);
    churn(&mut cluster, 120);
    assert_ne!(location(&cluster), first, "the garbage collector has moved the current version");
    assert!(cluster.service(1).state().read().superseded_bytes(first.slot()) < 1_000);
    for (revision, version) in [(revision, 1), (revision + 1, 2)] {
        let read = KvOp::Range(Range { revision, ..Range::new(Keys::One("00000".into())) });
        let (items, _) = items_and_count(call(&mut cluster, read));
        assert_eq!((items[0].version, &items[0].value[..]), (version, &[7; 100][..]));
    }
}
