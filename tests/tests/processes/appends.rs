//! Appends and readers of records, tested through the client API.

use client::{Condition, ErrorCode, KeyRange, Lifetime, Operation, OperationResult, Records};

use super::{one_node, ready, run};

/// Reads `count` records, and returns their values.
async fn values(records: &mut Records, count: usize) -> Vec<String> {
    let mut values = Vec::new();
    while values.len() < count {
        let batch = records.next().await.expect("the node is up");
        values.extend(batch.iter().map(|it| String::from_utf8_lossy(&it.value).trim().to_owned()));
    }
    values
}

#[test]
fn reader_pages_through_stored_records_and_then_follows() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let skipped = client.append("log/", "skipped").await.unwrap();
        for value in ["a", "b", "c"] {
            client.append("log/", value.to_owned() + &" ".repeat(600_000)).await.unwrap();
        }
        client.put("log/00000000000000000003/note", "no record").await.unwrap();
        let mut records = client.records("log/", skipped + 1);
        assert_eq!(values(&mut records, 1).await, ["a"]);
        // The revision of the first page is gone, and a record arrives between two pages.
        client.compact(client.put("other", "").await.unwrap()).await.unwrap();
        client.append("log/", "d").await.unwrap();
        assert_eq!(values(&mut records, 3).await, ["b", "c", "d"]);
        client.put("log/00000000000000000003", "overwritten").await.unwrap();
        client.append("other/", "elsewhere").await.unwrap();
        let positions = client.append_batch("log/", ["e", "f"]).await.unwrap();
        assert_eq!(values(&mut records, 2).await, ["e", "f"]);
        assert_eq!(records.position(), positions.end);
    });
}

#[test]
fn reader_that_falls_behind_the_history_misses_nothing() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        client.append("log/", "a").await.unwrap();
        let mut records = client.records("log/", 0);
        assert_eq!(values(&mut records, 1).await, ["a"]);
        for value in ["b", "c"] {
            client.append("log/", value).await.unwrap();
        }
        client.compact(client.put("other", "").await.unwrap()).await.unwrap();
        assert_eq!(values(&mut records, 2).await, ["b", "c"]);
    });
}

#[test]
fn record_follows_the_sequential_keys_of_its_prefix() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        for value in ["a", "b"] {
            let put = Operation::put_sequential(Lifetime::Endless, "log/", value);
            client.transaction([put]).await.unwrap();
        }
        client.append("log/", "c").await.unwrap();
        assert_eq!(values(&mut client.records("log/", 0), 3).await, ["a", "b", "c"]);
    });
}

#[test]
fn append_is_atomic_with_the_other_operations_of_its_transaction() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let record = || Operation::put_sequential(Lifetime::Endless, "log/", "x");
        let once = || {
            let absent = Operation::Require(Condition::absent("count"));
            [record(), absent, Operation::add("count", 2), record()]
        };
        let reply = client.append_transaction(once()).await.unwrap();
        let created = |position| OperationResult::Created(format!("log/{position:020}").into());
        let results = [created(2), OperationResult::Done, OperationResult::Added(2), created(3)];
        assert_eq!(reply.results, results);
        let error = client.append_transaction(once()).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::ConditionFailed, "{error}");
        let error = client.append_batch("log/", [""; 0]).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::BadRequest, "{error}");
        assert_eq!(client.count(0, KeyRange::prefix("log/")).await.unwrap().count, 2);
    });
}
