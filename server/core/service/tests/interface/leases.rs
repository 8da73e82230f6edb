//! Leases through followers, elections and expiry.

use protocol::{ErrorCode, Request, Response};
use service::authenticator::Caller;
use service::lease::{LeaseOp, LeaseResult};
use service::simulated::Cluster;
use service::{OpResult, Output};
use state::Record;
use state::mutant::Mutant;

use crate::client::{Client, put, put_record};

fn call(cluster: &mut Cluster, node: u64, op: LeaseOp) -> LeaseResult {
    let mut client = Client::of(cluster, node);
    client.submit(op);
    let output = client.next(cluster);
    let Output::Value { value: OpResult::Lease(reply), .. } = output else { panic!("{output:?}") };
    reply.result
}

fn call_follower(cluster: &mut Cluster, op: LeaseOp) -> LeaseResult {
    let follower = cluster.follower();
    call(cluster, follower, op)
}

fn with_lease(id: i64, ttl_s: u64) -> Cluster {
    let mut cluster = Cluster::start(3);
    let granted = call_follower(&mut cluster, LeaseOp::Grant { id, ttl_s });
    assert_eq!(granted, LeaseResult::Granted { id });
    cluster
}

/// Returns the whole seconds that a lease has left, or `None` if it has ended.
fn remaining_s(cluster: &mut Cluster, id: i64) -> Option<u64> {
    let result = call_follower(cluster, LeaseOp::TimeToLive { id, keys: true });
    let LeaseResult::TimeToLive { remaining_ms, .. } = result else { return None };
    Some(remaining_ms / 1_000)
}

fn wait(cluster: &mut Cluster, seconds: u64) {
    (0..seconds * 100).for_each(|_| cluster.step_by(10_000));
}

/// Replaces the leader within five seconds.
fn fail_over(cluster: &mut Cluster) {
    let former = cluster.leader();
    cluster.isolate(former);
    wait(cluster, 4);
    cluster.reconnect();
    wait(cluster, 1);
    assert_ne!(cluster.leader(), former);
}

#[test]
fn short_lease_lives_exactly_while_it_is_kept_alive() {
    let mut cluster = with_lease(-7, 2);
    for _ in 0..5 {
        wait(&mut cluster, 1);
        let renewed = call_follower(&mut cluster, LeaseOp::KeepAlive { id: -7 });
        assert_eq!(renewed, LeaseResult::Renewed { ttl_s: 2 });
    }
    wait(&mut cluster, 3);
    assert_eq!(call_follower(&mut cluster, LeaseOp::KeepAlive { id: -7 }), LeaseResult::NotFound);
    assert_eq!(call_follower(&mut cluster, LeaseOp::List), LeaseResult::List(Vec::new()));
}

#[test]
fn election_restarts_a_short_lease() {
    let mut cluster = with_lease(7, 30);
    wait(&mut cluster, 20);
    fail_over(&mut cluster);
    assert!(remaining_s(&mut cluster, 7) >= Some(25));
}

#[test]
fn long_lease_continues_from_its_last_renewal_after_an_election() {
    let mut cluster = with_lease(7, 70);
    wait(&mut cluster, 10);
    let renewed = call_follower(&mut cluster, LeaseOp::KeepAlive { id: 7 });
    assert_eq!(renewed, LeaseResult::Renewed { ttl_s: 70 });
    wait(&mut cluster, 20);
    fail_over(&mut cluster);
    assert_eq!(remaining_s(&mut cluster, 7), Some(44));
    wait(&mut cluster, 44);
    assert_eq!(remaining_s(&mut cluster, 7), Some(0));
    wait(&mut cluster, 2);
    assert_eq!(remaining_s(&mut cluster, 7), None);
}

/// Cuts off both followers for `seconds`, and waits two more seconds for a leader.
fn lose_quorum(cluster: &mut Cluster, seconds: u64) {
    let leader = cluster.leader();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.isolate(id));
    wait(cluster, seconds);
    cluster.reconnect();
    wait(cluster, 2);
}

/// Regression: an outage of 62 s ended a lease of 61 s, but not one of 60 s.
#[test]
fn outage_counts_against_no_lease_even_after_another_election() {
    let mut cluster = with_lease(60, 60);
    for id in [61, 90] {
        call_follower(&mut cluster, LeaseOp::Grant { id, ttl_s: id.cast_unsigned() });
    }
    lose_quorum(&mut cluster, 62);
    for _ in 0..2 {
        for id in [60, 61, 90] {
            let remaining_s = remaining_s(&mut cluster, id);
            assert!(remaining_s >= Some(id.cast_unsigned() - 10), "{id}: {remaining_s:?}");
        }
        fail_over(&mut cluster);
    }
}

#[test]
fn renewal_after_an_outage_needs_no_user() {
    let mut cluster = with_lease(7, 61);
    let mut admin = Client::of(&cluster, cluster.leader());
    admin.dispatcher.set_caller(Caller::Administrator);
    admin.call(&mut cluster, put_record(Record::User("ann"))).unwrap();
    let deadline_ms = |it: &Cluster| it.service(1).state().read().lease(7).unwrap().deadline_ms;
    let before_ms = deadline_ms(&cluster);
    lose_quorum(&mut cluster, 25);
    assert!(deadline_ms(&cluster) >= before_ms + 25_000);
}

#[test]
fn short_outage_postpones_a_long_lease_without_restarting_it() {
    let mut cluster = with_lease(7, 100);
    wait(&mut cluster, 45);
    lose_quorum(&mut cluster, 12);
    wait(&mut cluster, 51);
    assert_eq!(remaining_s(&mut cluster, 7), Some(0));
    wait(&mut cluster, 7);
    assert_eq!(remaining_s(&mut cluster, 7), None);
}

/// Regression: the leader reported an extension that only it knew, so the next election took up to
/// 20 s from a lease.
#[test]
fn reported_time_of_a_long_lease_survives_an_election() {
    let stall_disks = |cluster: &mut Cluster| {
        (1..=3).for_each(|id| cluster.disk(id).stall(4_000_000));
        let mut writer = Client::of(cluster, cluster.leader());
        writer.call(cluster, put("a", 1)).unwrap();
    };
    let outages: [fn(&mut Cluster); 2] = [|cluster| lose_quorum(cluster, 12), stall_disks];
    for outage in outages {
        let mut cluster = with_lease(7, 90);
        outage(&mut cluster);
        let reported_s = remaining_s(&mut cluster, 7).unwrap();
        fail_over(&mut cluster);
        let later_s = remaining_s(&mut cluster, 7).unwrap();
        assert!(later_s + 6 >= reported_s, "{reported_s} s, and 5 s later {later_s} s");
    }
}

#[test]
fn long_lease_expires_under_repeated_leader_changes() {
    let mut cluster = with_lease(7, 61);
    (0..14).for_each(|_| fail_over(&mut cluster));
    assert_eq!(remaining_s(&mut cluster, 7), None);
}

#[test]
fn stall_of_all_disks_counts_against_no_lease() {
    let mut cluster = with_lease(7, 2);
    (1..=3).for_each(|id| cluster.disk(id).stall(4_000_000));
    let mut writer = Client::of(&cluster, cluster.leader());
    writer.call(&mut cluster, put("a", 1)).unwrap();
    wait(&mut cluster, 1);
    assert_eq!(remaining_s(&mut cluster, 7), Some(0));
    wait(&mut cluster, 2);
    assert_eq!(remaining_s(&mut cluster, 7), None);
}

#[test]
fn lease_operations_and_session_requests_do_not_reach_each_other() {
    // The lease has session number 1, and the native session has number 2.
    let mut cluster = with_lease(1, 30);
    let mut client = Client::of(&cluster, cluster.follower());
    assert_eq!(client.open_session(&mut cluster, "test"), 2);
    client.submit(Request::SessionKeepAlive { session: 1 });
    assert_eq!(client.reply(&mut cluster).unwrap_err().code, ErrorCode::SessionUnknown);
    client.submit(Request::SessionClose { session: 1 });
    assert_eq!(client.reply(&mut cluster), Ok(Response::SessionClosed { existed: false }));
    let id = 2;
    for op in
        [LeaseOp::KeepAlive { id }, LeaseOp::TimeToLive { id, keys: false }, LeaseOp::Revoke { id }]
    {
        assert_eq!(call_follower(&mut cluster, op), LeaseResult::NotFound);
    }
    let LeaseResult::List(leases) = call_follower(&mut cluster, LeaseOp::List) else { panic!() };
    assert!(leases.iter().map(|lease| lease.id).eq([1]));
}

#[test]
fn isolated_leader_renews_no_lease() {
    let mut cluster = with_lease(7, 30);
    let leader = cluster.leader();
    cluster.isolate(leader);
    let mut client = Client::of(&cluster, leader);
    client.submit(LeaseOp::KeepAlive { id: 7 });
    assert!(client.reply(&mut cluster).is_err());
}

#[test]
fn deliberate_lease_bugs_are_caught() {
    let short = "leases::short_lease_lives_exactly_while_it_is_kept_alive";
    Mutant::LeaseRenewalNotCounted.assert_caught_by(short);
    let long = "leases::long_lease_continues_from_its_last_renewal_after_an_election";
    Mutant::LeaseRenewalNotLogged.assert_caught_by(long);
}
