//! Numbered keys, tested through the client API.

use client::{Condition, ErrorCode, KeyRange, Lifetime, Operation, OperationResult, numbered_key};

use super::{one_node, ready, run};

#[test]
fn numbered_key_follows_the_sequential_keys_of_its_prefix() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        for value in ["a", "b"] {
            let put = Operation::put_sequential(Lifetime::Endless, "log/", value);
            client.transaction([put]).await.unwrap();
        }
        client.put_numbered("log/", "c").await.unwrap();
        let page = client.range(KeyRange::prefix("log/"), 0).await.unwrap();
        let values: Vec<_> = page.items.into_iter().map(|it| it.item.value).collect();
        assert_eq!(values, ["a", "b", "c"]);
    });
}

/// Regression: drafts and pipelines had only sequential puts, whose keys sorted too early.
#[test]
fn drafts_and_pipelines_put_after_the_last_numbered_key() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let value = "larger than a sequential put allows ".repeat(3);
        let end = client.put_numbered_batch("other/", ["a"; 100]).await.unwrap().end;
        let mut draft = client.draft();
        draft.put_numbered("log/", value.clone());
        assert_eq!(draft.get("key").await, Ok(None));
        assert_eq!(draft.commit().await, Ok(true));
        let mut pipeline = client.pipeline();
        pipeline
            .put("key", "")
            .put_numbered("log/", &value)
            .transaction([Operation::add("count", 1)]);
        assert!(pipeline.run().await.iter().all(Result::is_ok));
        let later = KeyRange::between(numbered_key(b"log/", end), "log0");
        assert_eq!(client.count(0, later).await.unwrap().count, 2);
    });
}

#[test]
fn numbered_put_is_atomic_with_the_other_operations_of_its_transaction() {
    run(async {
        let cluster = one_node();
        let client = ready(&cluster).await;
        let put = || Operation::put_numbered(Lifetime::Endless, "log/", "x");
        let once = || {
            let absent = Operation::Require(Condition::absent("count"));
            [put(), absent, Operation::add("count", 2), put()]
        };
        let reply = client.transaction(once()).await.unwrap();
        let created = |number| OperationResult::Created(format!("log/{number:020}").into());
        let results = [created(2), OperationResult::Done, OperationResult::Added(2), created(3)];
        assert_eq!(reply.results, results);
        let error = client.transaction(once()).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::ConditionFailed, "{error}");
        let error = client.put_numbered_batch("log/", [""; 0]).await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::BadRequest, "{error}");
        assert_eq!(client.count(0, KeyRange::prefix("log/")).await.unwrap().count, 2);
    });
}
