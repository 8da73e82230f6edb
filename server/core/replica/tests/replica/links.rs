//! Tests of the changes that depend on links, in a cluster whose links fail.

use bytes::Bytes;
use protocol::{Certainty, ErrorCode, MemberChange, Response};
use raft::{Micros, NodeId};
use replica::membership::{JoinRequest, Member, MemberInfo};
use replica::peer_message::{MemoryReport, PeerMessage};
use replica::simulated::Recorder;
use replica::{Answer, Input, MemberPolicy, MembersRequest};
use state::{Command, RELEASE_0_2_LEVEL};
use support::cluster_report::ClusterReport;

use crate::cluster::Cluster;

/// Returns the name and the nodes of each warning in the statistics of a node.
pub(crate) fn warnings(cluster: &mut Cluster, id: u64) -> Vec<(&'static str, Vec<u64>)> {
    let reply_to = cluster.reply_to();
    cluster.push(id, Input::Figures(reply_to));
    let warnings = report_in(cluster.answer(id, reply_to.request)).warnings();
    warnings.into_iter().map(|it| (it.name, it.nodes)).collect()
}

fn report_in(answer: Answer) -> ClusterReport {
    let Answer::Reply(reply) = answer else { panic!("{answer:?}") };
    let Response::Figures(stats) = *reply else { panic!("the reply has no statistics") };
    ClusterReport::from_stats(&stats.into_iter().map(|it| (it.name, it.value)).collect())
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

/// Waits until the cluster is idle. Returns it, its leader, and the followers in the order of IDs.
fn settled(mut cluster: Cluster) -> (Cluster, u64, [u64; 2]) {
    let leader = cluster.leader();
    cluster.advance(2_000);
    let mut followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    followers.sort_unstable();
    (cluster, leader, followers)
}

/// Regression: a former leader's empty replies to requests for history postponed every election.
#[test]
fn only_bulk_replies_with_data_postpone_an_election() {
    for bytes in [Bytes::new(), Bytes::from_static(b"data")] {
        let page = PeerMessage::HistoryPage { id: 0, is_complete: false, bytes: bytes.clone() };
        let run = PeerMessage::FeedRun { id: 0, held_from: 1.into(), bytes: bytes.clone() };
        for reply in [page, run] {
            let (mut cluster, leader, followers) = settled(Cluster::led().0);
            for _ in 0..500 {
                // Only these replies reach the followers.
                cluster.end_isolation();
                for follower in followers {
                    cluster.deliver(leader, follower, reply.clone());
                }
                cluster.isolate(leader);
                cluster.advance(10);
            }
            assert_eq!(cluster.ready_leader().is_some(), bytes.is_empty(), "{reply:?}");
        }
    }
}

fn assert_refused(answer: &Answer, cause: &str) {
    let Answer::Error(error) = answer else { panic!("the change was accepted") };
    assert_eq!((error.code, error.certainty), (ErrorCode::Unavailable, Certainty::NotDone));
    assert!(error.message.contains(cause), "{}", error.message);
}

/// Regression: a link that had just begun to drop its traffic counted until its timeout, so the
/// leader left two voters that could not elect a successor.
#[test]
fn leader_is_removed_only_if_the_link_between_the_followers_answers_in_both_directions() {
    for is_reversed in [false, true] {
        let (mut cluster, leader, [one, other]) = settled(Cluster::led().0);
        // The answers to an earlier survey do not count.
        assert!(!survey(&mut cluster, leader).is_broken(one, other));
        let (from, to) = if is_reversed { (other, one) } else { (one, other) };
        cluster.drop_messages(from, to);
        let cause = format!("node {one} is not connected to node {other}");
        assert_refused(&remove_leader(&mut cluster, leader), &cause);

        cluster.end_isolation();
        let begun_us = cluster.now_us();
        assert!(matches!(remove_leader(&mut cluster, leader), Answer::Reply(_)));
        assert!(cluster.now_us() - begun_us <= 22_000, "two ticks suffice");
    }
}

/// Regression: a follower that had just fallen silent counted until its link timed out.
#[test]
fn follower_is_removed_only_if_the_other_one_answers() {
    let (mut cluster, leader, [one, other]) = settled(Cluster::led().0);
    cluster.isolate(other);
    let remove = |node| MemberChange::Remove { node };
    let cause = format!("node {other} is unreachable");
    for (id, request) in [
        (leader, MembersRequest::Change(remove(one))),
        (one, MembersRequest::ChangeViaLeader(remove(one))),
    ] {
        let request = cluster.ask(id, request);
        assert_refused(&cluster.answer(id, request), &cause);
    }
    let request = cluster.ask(leader, MembersRequest::Change(remove(other)));
    assert!(matches!(cluster.answer(leader, request), Answer::Reply(_)));
}

#[test]
fn node_of_an_earlier_release_gets_no_probe_but_must_answer() {
    let mut cluster = Cluster::stopped(1..=3);
    (1..=2).for_each(|id| cluster.start(id, Recorder::default()));
    cluster.reconnect_all();
    cluster.leader();
    cluster.settings.tuning.level_max = RELEASE_0_2_LEVEL - 1;
    cluster.start(3, Recorder::default());
    cluster.reconnect(3);
    let (mut cluster, leader, _) = settled(cluster);
    cluster.intercept(|message| matches!(message, PeerMessage::LinkProbe(_)));
    cluster.drop_messages(3, leader);
    assert_refused(&remove_leader(&mut cluster, leader), "node 3 is unreachable");
    cluster.end_isolation();
    assert!(matches!(remove_leader(&mut cluster, leader), Answer::Reply(_)));
    assert!(cluster.intercepted.iter().all(|(to, _)| *to != 3));
}

fn survey(cluster: &mut Cluster, leader: u64) -> ClusterReport {
    let request = cluster.ask(leader, MembersRequest::Survey);
    report_in(cluster.answer(leader, request))
}

#[test]
fn survey_reports_only_the_members_and_links_that_answer() {
    let (mut cluster, leader, [one, other]) = settled(Cluster::led().0);
    let begun_us = cluster.now_us();
    let report = survey(&mut cluster, leader);
    assert!(cluster.now_us() - begun_us <= 22_000, "two ticks suffice");
    assert!(report.has_leader && report.running.len() == 3 && report.unreachable.is_empty());

    cluster.drop_messages(other, one);
    assert_eq!(survey(&mut cluster, leader).unreachable, [(one, other)].into());
    cluster.isolate(other);
    assert_eq!(survey(&mut cluster, leader).running, [leader, one].into());
}

/// Regression: a recovering voter counted toward the leader's quorum, so `member rebuild` could put
/// a second node of three into recovery.
#[test]
fn survey_finds_no_quorum_that_needs_a_recovering_voter() {
    let (mut cluster, leader, [rebuilt, stopped]) = settled(Cluster::led().0);
    cluster.crash(stopped);
    cluster.close_links(stopped);
    cluster.rebuild(rebuilt);
    cluster.run_until(|cluster| {
        cluster.node(leader).raft().peers().any(|peer| peer.is_in_doubt).then_some(())
    });
    let report = survey(&mut cluster, leader);
    assert_eq!(report.running, [leader, rebuilt].into());
    assert!(!report.has_leader);
}

/// Returns a cluster with automatic replacement, its leader, a follower, and a follower whose links
/// are closed.
fn with_lost_member() -> (Cluster, u64, [u64; 2]) {
    let policy = Some(MemberPolicy::replacing_after(Micros(1_000)));
    let (mut cluster, leader, followers) =
        settled(Cluster::led_with(|settings| settings.member_policy = policy).0);
    cluster.close_links(followers[1]);
    cluster.advance(100);
    (cluster, leader, followers)
}

/// Lets an empty node ask for the place of the member `id`.
fn ask_to_join(cluster: &mut Cluster, leader: u64, id: u64) {
    let (member, address) = (Member { id: NodeId(id), incarnation: 99 }, "new:1".to_owned());
    let node = MemberInfo { member, address: address.clone(), becomes_voter: true };
    let request = JoinRequest { node, known_addresses: vec![address], addresses: [].into() };
    cluster.push(leader, Input::Join(Box::new(request)));
}

fn learners(cluster: &mut Cluster, id: u64) -> usize {
    cluster.node(id).raft().membership().learners.len()
}

/// Regression: a voter that had just fallen silent counted as healthy until its timeout.
#[test]
fn member_is_replaced_automatically_only_if_the_other_voters_answer() {
    let (mut cluster, leader, [other, lost]) = with_lost_member();
    cluster.isolate(other);
    ask_to_join(&mut cluster, leader, lost);
    cluster.advance(1_500);
    assert_eq!(learners(&mut cluster, leader), 0);
}

/// Regression: in an idle cluster, a learner completed its rounds without sending a message.
#[test]
fn learner_is_promoted_only_if_it_answers() {
    let (mut cluster, leader, [_, lost]) = with_lost_member();
    ask_to_join(&mut cluster, leader, lost);
    cluster.advance(500);
    assert_eq!(learners(&mut cluster, leader), 1);
    cluster.reconnect(lost);
    cluster.run_until(|cluster| {
        let raft = cluster.node(leader).raft();
        raft.peers().all(|peer| peer.match_index == raft.last_index()).then_some(())
    });
    cluster.isolate(lost);
    cluster.advance(3_000);
    assert_eq!(learners(&mut cluster, leader), 1);
    cluster.end_isolation();
    cluster.run_until(|cluster| (learners(cluster, leader) == 0).then_some(()));
}

/// Regression: a learner with too little memory made the cluster refuse new data.
#[test]
fn full_learner_does_not_stop_the_writes() {
    let (mut cluster, leader, [_, lost]) = with_lost_member();
    ask_to_join(&mut cluster, leader, lost);
    cluster.advance(500);
    cluster.reconnect(lost);
    cluster.drop_messages(leader, lost);
    cluster.advance(100);
    let report = MemoryReport { used_bytes: 1 << 30, bytes_max: 0 };
    cluster.deliver(lost, leader, PeerMessage::Memory(report));
    cluster.drop_messages(lost, leader);
    for key in ["first", "second"] {
        let put = Command::Put { key: key.into(), value: "value".into() };
        assert!(matches!(cluster.execute(leader, &put), Answer::Outcome(_)));
        cluster.advance(500);
    }
    assert_eq!(learners(&mut cluster, leader), 1);
}
