//! Quotas on znodes.

use protocol::{BulkRequest, Quota, QuotaScope};
use service::authenticator::Caller;

use crate::harness::*;

const QUOTA_EXCEEDED: i32 = -125;

#[test]
fn quota_limits_a_znode_and_its_descendants_through_a_follower() {
    let ensemble = Ensemble::start(3);
    let follower = ensemble.cluster().follower();
    let mut client = ensemble.open(follower);
    client.ok(&Request::create("/app", &[7; 10], PERSISTENT));
    let scope = QuotaScope::Znode("/app".into());
    let quota = Quota { scope, keys_max: Some(3), bytes_max: Some(200) };
    ensemble.execute(Caller::Administrator, BulkRequest::SetQuota(quota));
    let create = |path, bytes, flags| Request::create(path, &vec![7; bytes], flags);

    client.ok(&create("/app/a", 0, PERSISTENT));
    // The data of a sequential znode is stored outside its path.
    client.ok(&create("/app/a/item-", 190, SEQUENTIAL));
    assert_eq!(client.code(&create("/app/b", 0, EPHEMERAL)), QUOTA_EXCEEDED);
    assert_eq!(client.code(&Request::set_data("/app", &[7; 11], -1)), QUOTA_EXCEEDED);
    let multi = Request::multi(&[create("/other", 0, PERSISTENT), create("/app/b", 0, PERSISTENT)]);
    assert_eq!((client.code(&multi), client.stat("/other")), (QUOTA_EXCEEDED, None));

    assert_eq!(client.code(&create("/app/a", 0, PERSISTENT)), NODE_EXISTS);
    client.ok(&create("/apple", 500, PERSISTENT));
    client.set("/app", &[8; 10]);
    let item = Request::delete("/app/a/item-0000000000", -1);
    client.ok(&Request::multi(&[item, create("/app/b", 190, PERSISTENT)]));
    client.ok(&Request::delete("/app/b", -1));
    client.ok(&create("/app/c", 190, PERSISTENT));
}
