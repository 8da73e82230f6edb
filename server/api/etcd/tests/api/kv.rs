//! The KV service: etcd's validation, sorting, headers and streaming.

use std::time::Duration;

use etcd::{Code, Options, Status, errors};
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::range_request::{SortOrder, SortTarget};
use etcd_api::response_op::Response;
use etcd_api::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RangeStreamResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};

use crate::client::Client;
use crate::harness::{Cluster, single_node, single_node_with};

fn all() -> RangeRequest {
    RangeRequest::new("\0", "\0")
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: true }
}

fn then(requests: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
    TxnRequest { success: requests.into_iter().collect(), ..TxnRequest::default() }
}

fn put_op(key: &'static str) -> RequestOp {
    PutRequest::new(key, "1").into()
}

fn delete_op(key: &'static str, range_end: &'static str) -> RequestOp {
    delete(key, range_end).into()
}

fn nested(requests: impl IntoIterator<Item = RequestOp>) -> RequestOp {
    then(requests).into()
}

async fn txn(client: &Client, request: TxnRequest) -> Result<TxnResponse, Status> {
    client.call("KV/Txn", request).await
}

/// Returns the keys of a response as one string, with `more` and `count`.
fn summary(response: &RangeResponse) -> (String, bool, i64) {
    let keys = response.kvs.iter().map(|kv| str::from_utf8(&kv.key).unwrap());
    (keys.collect(), response.more, response.count)
}

#[tokio::test]
async fn follower_serves_puts_ranges_and_deletes_with_etcds_revisions() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    assert_eq!(client.range(all()).await.unwrap().header.unwrap().revision, 1);
    assert_eq!(client.put("a", "1").await.unwrap(), 2);
    let replaced =
        client.write(PutRequest { prev_kv: true, ..PutRequest::new("a", "2") }).await.unwrap();
    assert_eq!(replaced.prev_kv.unwrap().value, "1");
    let past =
        client.range(RangeRequest { revision: 2, ..RangeRequest::new("a", "") }).await.unwrap();
    assert_eq!((past.header.unwrap().revision, past.count, past.kvs[0].version), (3, 1, 1));
    for (deleted, revision) in [(1, 4), (0, 4)] {
        let response = client.delete_range(delete("\0", "\0")).await.unwrap();
        assert_eq!((response.deleted, response.header.unwrap().revision), (deleted, revision));
        assert!(response.prev_kvs.iter().all(|kv| kv.value == "2"));
    }
}

#[tokio::test]
async fn invalid_requests_get_etcds_errors() {
    let (_cluster, client) = single_node().await;
    let puts = [
        (PutRequest::new("", "1"), errors::EMPTY_KEY),
        (PutRequest { ignore_value: true, ..PutRequest::new("a", "1") }, errors::VALUE_PROVIDED),
        (
            PutRequest { ignore_lease: true, lease: 1, ..PutRequest::new("a", "1") },
            errors::LEASE_PROVIDED,
        ),
        (PutRequest { ignore_value: true, ..PutRequest::new("a", "") }, errors::KEY_NOT_FOUND),
        (PutRequest { lease: 1, ..PutRequest::new("a", "1") }, errors::LEASE_NOT_FOUND),
        (
            PutRequest::new("a", vec![0; Options::default().request_bytes_max]),
            errors::REQUEST_TOO_LARGE,
        ),
    ];
    for (request, error) in puts {
        assert_eq!(client.write(request.clone()).await, Err(error.clone()));
        assert_eq!(txn(&client, then([put_op("b"), request.into()])).await, Err(error));
    }
    let ranges = [
        (RangeRequest::new("", ""), errors::EMPTY_KEY),
        (RangeRequest { sort_order: 3, ..all() }, errors::INVALID_SORT_OPTION),
        (RangeRequest { revision: 2, ..all() }, errors::FUTURE_REV),
    ];
    for (request, error) in ranges {
        assert_eq!(client.range(request.clone()).await, Err(error.clone()));
        assert_eq!(txn(&client, then([put_op("b"), request.into()])).await, Err(error));
    }
    assert_eq!(client.range(all()).await.unwrap().header.unwrap().revision, 1);
}

#[tokio::test]
async fn nested_transactions_share_the_operation_limit() {
    let options = Options { txn_ops_max: 4, ..Options::default() };
    let (_cluster, client) = single_node_with(options).await;
    let gets = |count| vec![RequestOp::from(RangeRequest::new("a", "")); count];
    assert!(txn(&client, then(gets(4))).await.is_ok());
    assert_eq!(txn(&client, then(gets(5))).await, Err(errors::TOO_MANY_OPS));
    assert!(txn(&client, then([nested(gets(2)), nested(gets(2))])).await.is_ok());
    let request = then([nested(gets(2)), nested(gets(3))]);
    assert_eq!(txn(&client, request).await, Err(errors::TOO_MANY_OPS));
}

#[tokio::test]
async fn duplicate_keys_are_rejected_exactly_as_in_etcd() {
    let (_cluster, client) = single_node().await;
    let both = TxnRequest { failure: then([put_op("a")]).success, ..then([put_op("a")]) };
    let cases = [
        (vec![put_op("a"), put_op("a")], true),
        (vec![put_op("a"), delete_op("a", "")], true),
        (vec![delete_op("a", "d"), delete_op("b", "c"), nested([put_op("c")])], true),
        (vec![nested([delete_op("a", "")]), nested([put_op("a")])], true),
        (vec![nested([put_op("a"), put_op("a")])], true),
        (vec![nested([put_op("a")]), nested([delete_op("a", "")])], false),
        (vec![delete_op("a", "b"), delete_op("a", "b"), put_op("b")], false),
        (vec![delete_op("a", "\0"), put_op("b")], false),
        (vec![both.into()], false),
    ];
    for (requests, is_duplicate) in cases {
        let error = txn(&client, then(requests.clone())).await.err();
        assert_eq!(error, is_duplicate.then_some(errors::DUPLICATE_KEY), "{requests:?}");
    }
}

#[tokio::test]
async fn limit_applies_after_sorting_and_filtering_but_not_to_the_count() {
    let (_cluster, client) = single_node().await;
    for (key, value) in [("c", "2"), ("b", "3"), ("a", "2"), ("d", "1")] {
        client.put(key, value).await.unwrap();
    }
    let sorted = |target: SortTarget, order: SortOrder, limit| RangeRequest {
        sort_target: target.into(),
        sort_order: order.into(),
        limit,
        ..all()
    };
    let cases = [
        (sorted(SortTarget::Key, SortOrder::Descend, 3), "dcb", true),
        (sorted(SortTarget::Create, SortOrder::Ascend, 1), "c", true),
        (sorted(SortTarget::Create, SortOrder::None, 1), "b", true),
        (sorted(SortTarget::Mod, SortOrder::Descend, 4), "dabc", false),
        (
            RangeRequest { keys_only: true, ..sorted(SortTarget::Value, SortOrder::Descend, 0) },
            "bacd",
            false,
        ),
        (RangeRequest { max_mod_revision: 3, limit: 2, ..all() }, "bc", false),
        (RangeRequest { max_create_revision: -1, ..all() }, "", false),
        (RangeRequest { count_only: true, limit: 1, ..all() }, "", false),
    ];
    for (request, keys, more) in cases {
        let response = client.range(request.clone()).await.unwrap();
        assert_eq!(summary(&response), (keys.to_owned(), more, 4), "{request:?}");
        assert!(response.kvs.iter().all(|kv| kv.value.is_empty() == request.keys_only));
    }
}

#[tokio::test]
async fn comparisons_with_unusual_operands_follow_etcd() {
    let (_cluster, client) = single_node().await;
    client.put("a", "").await.unwrap();
    let compare = |key: &'static str, target: CompareTarget, result: i32, operand| Compare {
        key: key.into(),
        target: target.into(),
        result,
        target_union: Some(operand),
        ..Compare::default()
    };
    let (equal, greater) = (CompareResult::Equal.into(), CompareResult::Greater.into());
    let cases = [
        (compare("absent", CompareTarget::Mod, greater, TargetUnion::ModRevision(-1)), true),
        (compare("a", CompareTarget::Version, equal, TargetUnion::Version(-1)), false),
        (compare("a", CompareTarget::Value, equal, TargetUnion::Version(7)), true),
        (compare("a", CompareTarget::Lease, greater, TargetUnion::Lease(-1)), true),
        (compare("a", CompareTarget::Value, 9, TargetUnion::Version(7)), true),
        (compare("absent", CompareTarget::Value, 9, TargetUnion::Version(7)), false),
    ];
    for (compare, holds) in cases {
        for requests in [vec![], vec![put_op("b")]] {
            let request = TxnRequest { compare: vec![compare.clone()], ..then(requests) };
            assert_eq!(txn(&client, request).await.unwrap().succeeded, holds, "{compare:?}");
        }
    }
}

#[tokio::test]
async fn headers_inside_a_transaction_hold_only_the_revision_so_far() {
    let (_cluster, client) = single_node().await;
    let range = || RequestOp::from(all());
    let request = then([range(), delete_op("x", ""), put_op("a"), range(), nested([])]);
    let response = txn(&client, request).await.unwrap();
    let headers = response.responses.into_iter().map(|op| match op.response.unwrap() {
        Response::ResponseRange(response) => response.header,
        Response::ResponsePut(response) => response.header,
        Response::ResponseDeleteRange(response) => response.header,
        Response::ResponseTxn(response) => response.header,
    });
    let expected = [1, 1, 2, 2, 0]
        .map(|revision| Some(ResponseHeader { revision, ..ResponseHeader::default() }));
    assert_eq!(headers.collect::<Vec<_>>(), expected);
    assert_eq!(response.header.unwrap().revision, 2);
}

#[tokio::test]
async fn range_stream_sends_pages_of_one_revision_and_a_final_summary() {
    let (cluster, client) = single_node().await;
    for key in b'a'..=b'k' {
        // Give the small simulated disk time to prepare another log file.
        cluster.advance(Duration::from_millis(200)).await;
        client.put(vec![key], vec![7; 200 << 10]).await.unwrap();
    }
    for (limit, pages, more) in
        [(6, &["abcde", "f"][..], true), (0, &["abcde", "fghij", "k"], false)]
    {
        let request = RangeRequest { limit, ..all() };
        let mut stream =
            client.server_stream::<RangeStreamResponse>("KV/RangeStream", request).await;
        for (number, keys) in (1..).zip(pages) {
            let (page, is_last) =
                (stream.message().await.range_response.unwrap(), number == pages.len());
            assert_eq!(
                summary(&page),
                ((*keys).to_owned(), is_last && more, if is_last { 11 } else { 0 })
            );
            assert_eq!(page.header.map(|header| header.revision), is_last.then_some(12));
            if limit == 0 {
                client.put("z", "1").await.unwrap();
            }
        }
        assert_eq!(stream.next().await, Ok(None));
    }
    // Without an order, a sort target is accepted and sorts the whole range.
    let request = RangeRequest { sort_target: SortTarget::Value.into(), ..all() };
    client.put("z", "\0").await.unwrap();
    let mut stream = client.server_stream::<RangeStreamResponse>("KV/RangeStream", request).await;
    for (keys, count) in [("zabcde", 0), ("fghij", 0), ("k", 12)] {
        let page = stream.message().await.range_response.unwrap();
        assert_eq!(summary(&page), (keys.to_owned(), false, count));
    }
    let request = RangeRequest { min_mod_revision: 1, ..all() };
    let mut stream = client.server_stream::<RangeStreamResponse>("KV/RangeStream", request).await;
    assert_eq!(stream.next().await.unwrap_err().code(), Code::Unimplemented);
}

/// Regression: a read-only transaction was rejected for comparing with a value above the limit for
/// stored values.
#[tokio::test]
async fn read_only_transaction_may_compare_with_a_value_above_the_limit() {
    let (_cluster, client) = single_node().await;
    let compare = vec![Compare {
        key: "key".into(),
        target: CompareTarget::Value as i32,
        target_union: Some(TargetUnion::Value(vec![0; 1_600 << 10].into())),
        ..Default::default()
    }];
    let request = TxnRequest { compare, ..TxnRequest::default() };
    assert!(!txn(&client, request).await.unwrap().succeeded);
}
