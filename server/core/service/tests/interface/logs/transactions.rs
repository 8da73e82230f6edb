//! Appends as operations of transactions.

use protocol::{Condition, NewMessage, Operation, OperationResult};

use super::*;

fn transact(
    cluster: &mut Cluster,
    operations: impl Into<Vec<Operation>>,
) -> Result<Vec<OperationResult>, ErrorCode> {
    let request = Request::Transaction { origin: Origin::NONE, operations: operations.into() };
    let result = call(cluster, request)?;
    let OpResult::Response(Response::Transaction { results, .. }) = result else {
        panic!("{result:?}")
    };
    Ok(results)
}

fn branch(holds: bool, then: Vec<Operation>, otherwise: Vec<Operation>) -> Operation {
    let condition = if holds { Condition::absent("none") } else { Condition::exists("none") };
    Operation::If { conditions: vec![condition], then, otherwise }
}

/// Returns the result that an append of all messages in `log` has.
fn stored(cluster: &mut Cluster, log: &'static str) -> Option<OperationResult> {
    let page = page_of(call(cluster, reading(log, 0, LogStart::Beginning, false)).unwrap());
    let found = messages(&page);
    Some(OperationResult::Appended { first: found.first()?.0, last: found.last()?.0 })
}

#[test]
fn results_have_the_positions_of_the_appends_in_the_taken_branches() {
    let cluster = &mut Cluster::start(3);
    let append = |log, count| Operation::log_append(log, vec!["m"; count]);
    let skipped = vec![branch(true, vec![append("no", 3)], vec![])];
    let taken = vec![append("b", 1), branch(true, vec![append("c", 4)], vec![append("no", 7)])];
    let operations = [
        branch(false, vec![append("no", 2)], vec![append("a", 2), Operation::add("n", 5)]),
        branch(false, skipped, taken),
        Operation::add("n", 1),
        append("d", 1),
        Operation::Delete(KeyRange::all()),
        Operation::Read(Scan::new(KeyRange::all())),
    ];
    let results = transact(cluster, operations).unwrap();

    let [a, b, c, d] = ["a", "b", "c", "d"].map(|log| stored(cluster, log).unwrap());
    let chose = |held, results| OperationResult::If { held, results };
    let expected = [
        chose(false, vec![a, OperationResult::Added(5)]),
        chose(false, vec![b, chose(true, vec![c])]),
        OperationResult::Added(6),
        d,
        OperationResult::Deleted(1),
        OperationResult::Read { items: Vec::new(), more: false },
    ];
    assert_eq!(results, expected);
    assert_eq!(stored(cluster, "no"), None);
    let untaken = transact(cluster, [branch(false, vec![append("no", 1)], vec![])]);
    assert_eq!(untaken, Ok(vec![chose(false, vec![])]));
}

#[test]
fn wrong_last_position_rolls_back_the_whole_transaction() {
    let cluster = &mut Cluster::start(3);
    let last = append(cluster, "b", &["opened"]);
    let transfer = |last| {
        let [a, b] =
            [("a", 0), ("b", last)].map(|it| Operation::log_append_after(it.0, it.1, ["m"]));
        [Operation::put("k", "v"), a, b]
    };
    assert_eq!(transact(cluster, transfer(last + 1)), Err(ErrorCode::ConditionFailed));
    assert_eq!(list(cluster, KeyRange::all()).iter().map(|it| it.messages).sum::<u64>(), 1);
    transact(cluster, [Operation::Require(Condition::absent("k"))]).unwrap();
    assert_eq!(transact(cluster, transfer(last)).unwrap().get(1), stored(cluster, "a").as_ref());
}

#[test]
fn malformed_batch_too_many_branches_and_numbered_puts_are_refused() {
    let cluster = &mut Cluster::start(3);
    let append = || Operation::log_append("a", ["m"]);
    let branches = |count: usize| {
        let mut operations = vec![branch(true, vec![], vec![]); count - 1];
        operations.push(branch(true, vec![append()], vec![]));
        operations
    };
    let malformed = Operation::LogAppend { log: "a".into(), batch: "junk".into(), last: None };
    for operations in [
        branches(17),
        vec![branch(false, vec![malformed.clone()], vec![])],
        vec![branch(false, vec![], vec![malformed])],
        vec![Operation::log_append("a", [""; 0])],
        vec![append(), Operation::put_numbered(protocol::Lifetime::Endless, "n/", "")],
        vec![append(), Operation::put_sequential(protocol::Lifetime::Endless, "n/", "")],
    ] {
        assert_eq!(transact(cluster, operations), Err(ErrorCode::BadRequest));
    }
    let results = transact(cluster, branches(16)).unwrap();
    let expected =
        OperationResult::If { held: true, results: Vec::from_iter(stored(cluster, "a")) };
    assert_eq!(results.last(), Some(&expected));
}

/// A member that still runs release 0.1.6 would stop at such an entry.
#[test]
fn keys_headers_and_appends_beside_other_operations_wait_for_the_upgrade() {
    let mut settings = Settings::default();
    settings.tuning.level_max = LEVEL_MIN;
    let cluster = &mut Cluster::with_settings(3, settings);
    let append = || Operation::log_append("a", ["m"]);
    let transactions = [
        vec![Operation::log_append("a", [NewMessage::new("m").key("k")])],
        vec![Operation::put("k", "v"), append()],
        vec![append(), append()],
        vec![append(), branch(true, vec![], vec![])],
    ];
    for operations in &transactions {
        let mut client = Client::of(cluster, cluster.leader());
        client
            .submit(Request::Transaction { origin: Origin::NONE, operations: operations.clone() });
        assert_eq!(result_of(client.next(cluster)).unwrap_err().code, ErrorCode::UpgradePending);
    }
    let Operation::LogAppend { batch, .. } = transactions[0][0].clone() else { unreachable!() };
    let second = [LogAction::Trim { before: 0 }, LogAction::Append { batch, last: None }];
    let mut client = Client::of(cluster, cluster.leader());
    client.submit(Op::Log(LogRequest::Write(LogWrite::new("a", second))));
    assert_eq!(result_of(client.next(cluster)).unwrap_err().code, ErrorCode::UpgradePending);
    cluster.upgrade();
    for operations in transactions {
        transact(cluster, operations).unwrap();
    }
}
