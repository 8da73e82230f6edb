//! Responses to leadership transfer requests.

use protocol::{ErrorCode, Response};
use replica::{Answer, MembersRequest};

use crate::cluster::Cluster;

fn transfer(cluster: &mut Cluster, leader: u64, node: u64) -> Result<(), ErrorCode> {
    let request = cluster.ask(leader, MembersRequest::Transfer(Some(node)));
    let answer = cluster.answer(leader, request);
    if let Answer::Error(error) = answer {
        return Err(error.code);
    }
    let Answer::Reply(reply) = answer else { panic!("{answer:?}") };
    assert_eq!(*reply, Response::Transferring { node });
    Ok(())
}

#[test]
fn transfer_to_an_unreachable_voter_is_retryable() {
    let (mut cluster, leader) = Cluster::led();
    let target = leader % 3 + 1;
    cluster.isolate(target);
    cluster.advance(500);
    assert_eq!(transfer(&mut cluster, leader, target), Err(ErrorCode::Unavailable));
    cluster.reconnect(target);
    cluster.run_until(|cluster| transfer(cluster, leader, target).ok());
    cluster.run_until(|cluster| cluster.ready_leader().filter(|id| *id == target));
}

#[test]
fn transfer_to_a_non_voter_is_rejected_and_to_the_leader_succeeds() {
    let (mut cluster, leader) = Cluster::led();
    assert_eq!(transfer(&mut cluster, leader, 9), Err(ErrorCode::BadRequest));
    assert_eq!(transfer(&mut cluster, leader, leader), Ok(()));
}
