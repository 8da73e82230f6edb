//! A native transaction that writes returns its reads without a limit whole, or changes nothing.

use protocol::{
    Certainty, Condition, ErrorCode, Filter, KeyRange, Lifetime, Operation, OperationResult, Order,
    RANGE_PAGE_BYTES_MAX, RangeItem, RangeReply, Response, Scan,
};
use service::simulated::Cluster;

use crate::client::{Client, execute, put, transaction};

fn inbox() -> Scan {
    Scan::new(KeyRange::prefix("inbox/"))
}

fn clear() -> Operation {
    Operation::Delete(inbox().range)
}

/// Runs a transaction through `node`. An error must leave the keys unchanged.
fn transact(
    cluster: &mut Cluster,
    node: u64,
    operations: &[Operation],
) -> Result<Vec<OperationResult>, ErrorCode> {
    let revision = |it: &Cluster| it.service(it.leader()).view().revision;
    let before = revision(cluster);
    match Client::of(cluster, node).call(cluster, transaction(operations.to_vec())) {
        Ok(Response::Transaction { results, .. }) => Ok(results),
        Ok(other) => panic!("{other:?}"),
        Err(error) => {
            assert_eq!((error.certainty, revision(cluster)), (Certainty::NotDone, before));
            Err(error.code)
        }
    }
}

/// Returns the items of a read, and whether more follow.
fn read(result: &OperationResult) -> (&[RangeItem], bool) {
    let OperationResult::Read { items, more } = result else { panic!("{result:?}") };
    (items, *more)
}

/// Regression: a read and a delete of one range returned 104 keys, and deleted 300.
#[test]
fn write_fails_if_a_read_without_a_limit_does_not_fit() {
    let cluster = &mut Cluster::start(3);
    execute(cluster, (0..12).map(|number| put(format!("inbox/{number:02}"), 100_000)));
    let (node, all) = (cluster.follower(), || Operation::Read(inbox()));
    let gets = (0..12).map(|number| Operation::get(format!("inbox/{number:02}")));
    let choose = |key: &'static str| Operation::If {
        conditions: vec![Condition::exists(key)],
        then: vec![all(), clear()],
        otherwise: vec![all()],
    };
    let first_ten = Operation::Read(Scan { limit: 10, ..inbox() });
    for operations in [
        vec![all(), clear()],
        vec![Operation::put("other", ""), all()],
        vec![choose("inbox/00")],
        gets.chain([clear()]).collect(),
        vec![first_ten, Operation::get("inbox/11"), clear()],
    ] {
        assert_eq!(
            transact(cluster, node, &operations),
            Err(ErrorCode::TooLarge),
            "{operations:?}"
        );
    }
    let numbered = Operation::put_numbered(Lifetime::Endless, "jobs/", "");
    assert_eq!(transact(cluster, node, &[all(), numbered]), Err(ErrorCode::TooLarge));

    // A transaction that changes nothing, and a read with a limit, return a part.
    let results = transact(cluster, node, &[choose("absent")]).unwrap();
    let OperationResult::If { results, .. } = &results[0] else { panic!("{results:?}") };
    assert!(read(&results[0]).1);
    let keys = Operation::Read(Scan { keys_only: true, ..inbox() });
    let limited = Operation::Read(Scan { limit: 100, order: Order::Descending, ..inbox() });
    let results = transact(cluster, node, &[limited, keys, Operation::put("other", "")]).unwrap();
    let lengths =
        [0, 1].map(|index| read(&results[index])).map(|(items, more)| (items.len(), more));
    assert_eq!(lengths, [(10, true), (12, false)]);

    // The read sees the earlier operations.
    let delete_two = Operation::Delete(KeyRange::between("inbox/00", "inbox/02"));
    let results = transact(cluster, node, &[delete_two, all(), clear()]).unwrap();
    assert_eq!((read(&results[1]).0.len(), &results[2]), (10, &OperationResult::Deleted(10)));
}

#[test]
fn check_and_reply_agree_on_the_last_byte() {
    let cluster = &mut Cluster::start(1);
    execute(cluster, (0..10).map(|number| put(format!("inbox/{number}"), 100_000)));
    // Each of the two results has 9 bytes of fixed fields.
    let overhead_bytes = 2 * 9 + 11 * RangeReply::item_bytes(b"inbox/b", 0);
    let free_bytes = RANGE_PAGE_BYTES_MAX - overhead_bytes - 10 * 100_000;
    let drain = [Operation::Read(inbox()), clear()];
    execute(cluster, [put("inbox/b", free_bytes + 1)]);
    assert_eq!(transact(cluster, 1, &drain), Err(ErrorCode::TooLarge));
    execute(cluster, [put("inbox/b", free_bytes)]);
    let results = transact(cluster, 1, &drain).unwrap();
    let (items, more) = read(&results[0]);
    assert_eq!((items.len(), more), (11, false));
}

/// Regression: a read also ended after 1,024 values from disk, far below the size limit.
#[test]
fn read_of_many_values_on_disk_is_whole() {
    let cluster = &mut Cluster::start(1);
    let key = |number: usize| format!("inbox/{number:04}");
    let value_bytes = |number: usize| 65 + number % 7;
    execute(cluster, (0..2_500).map(|number| put(key(number), value_bytes(number))));
    let some = Operation::Read(Scan { limit: 1_100, ..inbox() });
    let backwards = Operation::Read(Scan { order: Order::Descending, ..inbox() });
    let then = vec![Operation::get(key(3)), backwards, clear()];
    let nested = Operation::If { conditions: Vec::new(), then, otherwise: Vec::new() };
    let operations = [Operation::add("count", 1), some, nested, Operation::add("count", 1)];
    let results = transact(cluster, 1, &operations).unwrap();
    let OperationResult::If { results: inner, .. } = &results[2] else { panic!("{results:?}") };
    let check = |result, numbers: Vec<usize>, is_partial| {
        let (items, more) = read(result);
        assert_eq!((items.len(), more), (numbers.len(), is_partial));
        for (RangeItem { key: found, item }, number) in items.iter().zip(numbers) {
            assert!(
                *found == key(number) && item.value == vec![7; value_bytes(number)],
                "{number}"
            );
        }
    };
    check(&results[1], (0..1_100).collect(), true);
    check(&inner[0], vec![3], false);
    check(&inner[1], (0..2_500).rev().collect(), false);
    assert_eq!(
        [&inner[2], &results[3]],
        [&OperationResult::Deleted(2_500), &OperationResult::Added(2)]
    );
}

/// Regression: a read also ended once it had passed 8,192 deleted or filtered keys.
#[test]
fn read_past_many_skipped_keys_is_whole() {
    let cluster = &mut Cluster::start(1);
    let revision = execute(cluster, (0..10_000).map(|number| put(format!("inbox/{number:05}"), 1)));
    execute(cluster, [put("inbox/0", 1), put("inbox/new", 1)]);
    let filter = Filter { mod_revision_min: revision + 1, ..Filter::default() };
    let operations = [Operation::Read(Scan { filter, ..inbox() }), clear()];
    let results = transact(cluster, 1, &operations).unwrap();
    assert!(matches!(read(&results[0]), ([_, _], false)), "{results:?}");
}
