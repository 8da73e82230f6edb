//! Transactions, tested through the client API.

use bytes::Bytes;
use client::{
    Client, Condition, ErrorCode, KeyRange, Lifetime, Operation, OperationResult, Relation, Scan,
};

use super::{one_node, ready, run};

fn values(results: &[OperationResult]) -> Vec<Vec<(Bytes, Bytes)>> {
    let items = results.iter().filter_map(|result| {
        let OperationResult::Read { items, .. } = result else { return None };
        Some(items)
    });
    items
        .map(|items| items.iter().map(|i| (i.key.clone(), i.item.value.clone())).collect())
        .collect()
}

/// Each read in a transaction sees the writes before it and none after it, including for values
/// stored on disk.
#[test]
fn reads_of_a_transaction_see_the_writes_before_them() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let large = Bytes::from(vec![b'x'; 100_000]);
        client.put("a", large.clone()).await.unwrap();
        let reply = client
            .transaction([
                Operation::get("a"),
                Operation::put("a", "small"),
                Operation::get("a"),
                Operation::Delete(KeyRange::all()),
                Operation::Read(Scan::new(KeyRange::all())),
                Operation::put("a", large.clone()),
                Operation::add("count", 7),
                Operation::Read(Scan { keys_only: true, ..Scan::new(KeyRange::all()) }),
            ])
            .await
            .unwrap();
        assert_eq!(reply.revision, 3);
        let pair = |key: &'static str, value: &Bytes| (Bytes::from(key), value.clone());
        let (small, empty) = (Bytes::from("small"), Bytes::new());
        let keys = vec![pair("a", &empty), pair("count", &empty)];
        let expected = [vec![pair("a", &large)], vec![pair("a", &small)], vec![], keys];
        assert_eq!(values(&reply.results), expected);
        assert_eq!(reply.results[3], OperationResult::Deleted(1));
        assert_eq!(reply.results[6], OperationResult::Added(7));
    });
}

/// Moves one unit from the key `purse` to the key `name` in an optimistic transaction.
async fn spend(client: &Client, name: &str) -> Result<(), client::Error> {
    let number = |value: Option<Bytes>| {
        let digits = value.unwrap_or("0".into());
        digits.iter().fold(0, |number, digit| 10 * number + u32::from(digit - b'0'))
    };
    let mut draft = client.draft();
    loop {
        let purse = number(draft.get("purse").await?);
        let own = number(draft.get(name.to_owned()).await?);
        draft.put("purse", (purse - 1).to_string());
        draft.put(name.to_owned(), (own + 1).to_string());
        if draft.commit().await? {
            return Ok(());
        }
    }
}

/// Regression test: two clients that concurrently moved units between keys in optimistic
/// transactions duplicated or lost units.
#[test]
fn concurrent_optimistic_transactions_apply_exactly_once() {
    const CLIENTS: u32 = 8;
    const EDITS: u32 = 20;
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        client.put("purse", "1000").await.unwrap();
        let tasks = (0..CLIENTS).map(|number| {
            let (client, name) = (client.clone(), format!("own/{number}"));
            tokio::spawn(async move {
                for _ in 0..EDITS {
                    spend(&client, &name).await.unwrap();
                }
            })
        });
        for task in tasks.collect::<Vec<_>>() {
            task.await.unwrap();
        }
        let spent = CLIENTS * EDITS;
        let purse = client.get("purse").await.unwrap().item.unwrap().value;
        assert_eq!(purse, (1000 - spent).to_string());
        for found in client.range(KeyRange::prefix("own/"), 0).await.unwrap().items {
            assert_eq!(found.item.value, EDITS.to_string());
        }
    });
}

/// Adding or removing a key in a range that was read is a conflict, even if the other keys are
/// unchanged.
#[test]
fn optimistic_transaction_conflicts_when_a_read_range_gains_or_loses_a_key() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        client.put("seat/1", "alice").await.unwrap();
        for other in [Operation::put("seat/2", "bob"), Operation::delete("seat/1")] {
            let mut draft = client.draft();
            let mut taken = draft.range(KeyRange::prefix("seat/")).await.unwrap().len();
            client.transaction([other]).await.unwrap();
            draft.put("taken", taken.to_string());
            assert!(!draft.commit().await.unwrap());
            taken = draft.range(KeyRange::prefix("seat/")).await.unwrap().len();
            draft.put("taken", taken.to_string());
            assert!(draft.commit().await.unwrap());
            let seats = client.count(0, KeyRange::prefix("seat/")).await.unwrap().count;
            assert_eq!(taken as u64, seats);
        }
    });
}

#[test]
fn invalid_transactions_are_rejected_with_a_code_and_a_reason() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        client.put("word", "many").await.unwrap();
        let past = Scan { revision: 1, ..Scan::new(KeyRange::all()) };
        let many: Vec<_> = (0..20_000).map(|_| Operation::put("key", vec![7; 20])).collect();
        let made = |value: Vec<u8>| Operation::put_sequential(Lifetime::Endless, "jobs/", value);
        for (operations, code, reason) in [
            (vec![made(vec![0; 65])], ErrorCode::TooLarge, "the limit of 64 bytes"),
            (
                vec![made(vec![]), made(vec![])],
                ErrorCode::ConditionFailed,
                "that name and sequence number",
            ),
            (
                vec![Operation::advance("r", 5), Operation::advance("r", 4)],
                ErrorCode::TokenPassed,
                "operation 1",
            ),
            (
                vec![Operation::advance("r", u64::MAX)],
                ErrorCode::BadRequest,
                "invalid fencing token",
            ),
            (vec![Operation::Read(past)], ErrorCode::BadRequest, "cannot specify a revision"),
            (many, ErrorCode::TooLarge, "1048576"),
        ] {
            let error = client.transaction(operations).await.unwrap_err();
            assert_eq!(error.code(), code, "{error}");
            assert!(error.to_string().contains(reason), "{error}");
        }
        assert_eq!(client.count(0, KeyRange::all()).await.unwrap().count, 1, "nothing was done");
        let jobs = (0..1_000).map(|job| Operation::put(format!("jobs/{job}"), vec![7; 100]));
        client.transaction(jobs).await.unwrap();
        let all_of = |range| {
            [Operation::Require(Condition::every_value(range, Relation::Equal, vec![7; 100]))]
        };
        client.transaction(all_of(KeyRange::prefix("jobs/"))).await.unwrap();
        let error = client.transaction(all_of(KeyRange::all())).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::TooLarge, "{error}");
        assert!(error.to_string().contains("more than 1000 keys"), "{error}");
    });
}
