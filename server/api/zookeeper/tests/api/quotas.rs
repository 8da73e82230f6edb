//! Quotas on znodes.

use protocol::{BulkRequest, Quota, QuotaScope};
use service::authenticator::Caller;

use crate::harness::*;
use crate::nodes::multi_errors;

const QUOTA_EXCEEDED: i32 = -125;

fn set_quota(ensemble: &Ensemble, path: &'static str, keys_max: u64, bytes_max: u64) {
    let scope = QuotaScope::Znode(path.into());
    let quota = Quota { scope, keys_max: Some(keys_max), bytes_max: Some(bytes_max) };
    ensemble.execute(Caller::Administrator, BulkRequest::SetQuota(quota));
}

fn create(path: &str, bytes: usize, flags: i32) -> Request {
    Request::create(path, &vec![7; bytes], flags)
}

/// Returns an ensemble whose quota on `/app` is full, and a client of a follower.
fn with_full_quota() -> (Ensemble, Client) {
    let ensemble = Ensemble::start(3);
    let mut client = ensemble.open(ensemble.roles()[1]);
    client.create("/app", PERSISTENT);
    client.ok(&create("/app/leader", 6, EPHEMERAL));
    client.ok(&Request::create_with_acl("/app/closed", &[(31, "digest", "a:b")]));
    set_quota(&ensemble, "/app", 3, 6);
    (ensemble, client)
}

#[test]
fn quota_limits_a_znode_and_its_descendants_through_a_follower() {
    let ensemble = Ensemble::start(3);
    let follower = ensemble.cluster().follower();
    let mut client = ensemble.open(follower);
    client.ok(&Request::create("/app", &[7; 10], PERSISTENT));
    set_quota(&ensemble, "/app", 3, 200);

    client.ok(&create("/app/a", 0, PERSISTENT));
    // The data of a sequential znode is stored outside its path.
    client.ok(&create("/app/a/item-", 190, SEQUENTIAL));
    assert_eq!(client.code(&create("/app/b", 0, EPHEMERAL)), QUOTA_EXCEEDED);
    assert_eq!(client.code(&Request::set_data("/app", &[7; 11], -1)), QUOTA_EXCEEDED);

    assert_eq!(client.code(&create("/app/a", 0, PERSISTENT)), NODE_EXISTS);
    client.ok(&create("/apple", 500, PERSISTENT));
    client.set("/app", &[8; 10]);
    let item = Request::delete("/app/a/item-0000000000", -1);
    client.ok(&Request::multi(&[item, create("/app/b", 190, PERSISTENT)]));
    client.ok(&Request::delete("/app/b", -1));
    client.ok(&create("/app/c", 190, PERSISTENT));
}

/// Regression: the quota error hid every other error, on which election recipes depend.
#[test]
fn write_that_fails_anyway_gets_its_own_error_at_a_full_quota() {
    let (_ensemble, mut client) = with_full_quota();
    let set = |path, version| Request::set_data(path, &[7; 9], version);
    let (requests, expected): (Vec<_>, Vec<_>) = [
        (create("/app/new", 0, PERSISTENT), QUOTA_EXCEEDED),
        (create("/app/leader", 9, EPHEMERAL), NODE_EXISTS),
        (create("/app/none/child", 0, PERSISTENT), NO_NODE),
        (create("/app/leader/child", 0, PERSISTENT), NO_CHILDREN_FOR_EPHEMERALS),
        (create("/app/closed/child", 0, SEQUENTIAL), NO_AUTH),
        (set("/app/none", -1), NO_NODE),
        (set("/app/closed", -1), NO_AUTH),
        (set("/app/leader", 5), BAD_VERSION),
        (set("/app/leader", 0), QUOTA_EXCEEDED),
    ]
    .into_iter()
    .unzip();
    assert_eq!(requests.iter().map(|it| client.code(it)).collect::<Vec<_>>(), expected);
}

/// Regression: a `multi` that a quota rejected had no results of its operations.
#[test]
fn multi_names_the_first_operation_that_fails_or_exceeds_a_quota() {
    let (_ensemble, mut client) = with_full_quota();
    let [other, first, second] = ["/other", "/app/a", "/app/b"].map(|it| create(it, 0, PERSISTENT));
    let (stale, delete) = (Request::check("/app", 7), Request::delete("/app/leader", -1));
    let overwrite = Request::set_data("/app/leader", &[8; 6], -1);
    let skipped = RUNTIME_INCONSISTENCY;
    for (operations, expected) in [
        ([&other, &first, &second], [OK, QUOTA_EXCEEDED, skipped]),
        ([&other, &stale, &first], [OK, BAD_VERSION, skipped]),
        ([&first, &stale, &other], [QUOTA_EXCEEDED, skipped, skipped]),
        ([&overwrite, &first, &second], [OK, QUOTA_EXCEEDED, skipped]),
        ([&delete, &first, &second], [OK, OK, QUOTA_EXCEEDED]),
    ] {
        assert_eq!(multi_errors(&mut client, &operations.map(Request::clone)), expected);
    }
    assert_eq!((client.stat("/other"), client.children("/app").len()), (None, 2));
}

#[test]
fn create_that_an_unapplied_delete_lets_succeed_does_not_exceed_the_quota() {
    for request in [Request::delete("/app/leader", -1), Request::close()] {
        let (ensemble, mut owner) = with_full_quota();
        let mut rival = ensemble.open(ensemble.roles()[1]);
        assert_eq!(rival.code(&create("/app/leader", 9, EPHEMERAL)), NODE_EXISTS);
        owner.send(&request);
        let code = rival.code(&create("/app/leader", 9, EPHEMERAL));
        assert!([NODE_EXISTS, QUOTA_EXCEEDED].contains(&code), "{code}");
    }
}

/// Regression: a sequential create was checked under the sequence number 0.
#[test]
fn sequential_create_obeys_the_quota_on_the_name_that_it_gets() {
    let ensemble = Ensemble::start(3);
    let mut client = ensemble.open(ensemble.roles()[1]);
    client.create("/jobs", PERSISTENT);
    set_quota(&ensemble, "/jobs/run-0000000001", 1, 10);
    set_quota(&ensemble, "/jobs/run-0000000004", 1, 10);
    let [small, large] = [5, 50].map(|bytes| create("/jobs/run-", bytes, SEQUENTIAL));
    let codes = [&large, &large, &small, &large].map(|it| client.code(it));
    assert_eq!(codes, [OK, QUOTA_EXCEEDED, OK, OK]);
    assert_eq!(multi_errors(&mut client, &[large.clone(), large.clone()]), [OK, QUOTA_EXCEEDED]);

    // The second create gets its number only from the unapplied first one.
    client.raw.send(&large);
    client.raw.send(&large);
    assert_eq!([(); 2].map(|()| client.reply().unwrap().code), [OK, QUOTA_EXCEEDED]);
}
