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
fn voter_that_is_not_heard_is_unavailable_until_it_is() {
    let (mut cluster, leader) = Cluster::led();
    let target = leader % 3 + 1;
    cluster.cut_off(target);
    (0..500).for_each(|_| cluster.step());
    assert_eq!(transfer(&mut cluster, leader, target), Err(ErrorCode::Unavailable));
    cluster.reconnect(target);
    cluster.run_until(|cluster| transfer(cluster, leader, target).ok());
    cluster.run_until(|cluster| cluster.ready_leader().filter(|id| *id == target));
}

#[test]
fn node_without_a_vote_is_a_bad_request_and_the_leader_itself_is_not() {
    let (mut cluster, leader) = Cluster::led();
    assert_eq!(transfer(&mut cluster, leader, 9), Err(ErrorCode::BadRequest));
    assert_eq!(transfer(&mut cluster, leader, leader), Ok(()));
}
