//! Tests of a cluster whose followers cannot reach each other.

use protocol::{Certainty, ErrorCode, MemberChange, Response};
use replica::{Answer, Input, MembersRequest};
use support::cluster_report::ClusterReport;

use crate::cluster::Cluster;

/// Returns the name and the nodes of each warning in the statistics of a node.
pub(crate) fn warnings(cluster: &mut Cluster, id: u64) -> Vec<(&'static str, Vec<u64>)> {
    let reply_to = cluster.reply_to();
    cluster.push(id, Input::Figures(reply_to));
    let answer = cluster.answer(id, reply_to.request);
    let Answer::Reply(reply) = answer else { panic!("{answer:?}") };
    let Response::Figures(stats) = *reply else { panic!("the reply has no statistics") };
    let stats = stats.into_iter().map(|it| (it.name, it.value)).collect();
    ClusterReport::from_stats(&stats).warnings().into_iter().map(|it| (it.name, it.nodes)).collect()
}

fn await_warnings(cluster: &mut Cluster, expected: &[(&'static str, Vec<u64>)]) {
    for id in 1..=3 {
        cluster.run_until(|cluster| (warnings(cluster, id) == expected).then_some(()));
    }
}

fn remove_leader(cluster: &mut Cluster, leader: u64) -> Answer {
    let change = MembersRequest::Change(MemberChange::Remove { node: leader });
    let request = cluster.ask(leader, change);
    cluster.answer(leader, request)
}

/// Regression: the leader counted only its own links, and left two voters that could not elect a
/// successor.
#[test]
fn broken_link_between_followers_is_reported_and_prevents_the_removal_of_the_leader() {
    let (mut cluster, leader) = Cluster::led();
    let followers: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (one, other) = (followers[0], followers[1]);
    cluster.assert_converges();
    await_warnings(&mut cluster, &[]);

    cluster.break_link(one, other);
    await_warnings(&mut cluster, &[("quorum_at_risk", vec![leader]), ("broken_link", followers)]);
    let cause = format!("node {one} is not connected to node {other}");
    for code in [ErrorCode::Unavailable, ErrorCode::BadRequest] {
        let Answer::Error(error) = remove_leader(&mut cluster, leader) else {
            panic!("the removal was accepted")
        };
        assert_eq!((error.code, error.certainty), (code, Certainty::NotDone));
        assert!(error.message.contains(&cause), "{}", error.message);
        cluster.advance(3_000);
    }

    cluster.repair_link(one, other);
    await_warnings(&mut cluster, &[]);
    let answer = remove_leader(&mut cluster, leader);
    assert!(matches!(answer, Answer::Reply(_)), "{answer:?}");
    cluster.run_until(|cluster| cluster.ready_leader().filter(|id| *id != leader));
}
