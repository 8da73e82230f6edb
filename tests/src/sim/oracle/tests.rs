use raft::{LogId, LogIndex, Micros, PeerReport, Round, Term};

use super::*;

fn view(node: u64, term: u64, leads: bool, applied_index: u64, state_hash: u128) -> NodeView {
    let node = NodeId(node);
    NodeView {
        node,
        start: 1,
        term,
        leads,
        is_recovering: false,
        commit_index: applied_index,
        applied_index,
        last_index: applied_index,
        durable_index: applied_index,
        durable_term: term,
        state_hash: Some(state_hash),
        revision: 1,
    }
}

fn failure(act: impl FnOnce(&mut Oracle)) -> String {
    let mut oracle = Oracle::default();
    act(&mut oracle);
    oracle.failure().expect("the oracle must report a violation").to_owned()
}

#[test]
fn two_leaders_in_one_term_are_detected() {
    let reason = failure(|oracle| {
        oracle.observe(view(1, 3, true, 1, 1));
        oracle.observe(view(2, 3, true, 1, 1));
    });
    assert!(reason.contains("both led term 3"), "{reason}");
}

#[test]
fn divergent_states_at_one_index_are_detected() {
    let reason = failure(|oracle| {
        oracle.observe(view(1, 3, false, 5, 1));
        oracle.observe(view(2, 3, false, 5, 2));
    });
    assert!(reason.contains("at index 5"), "{reason}");
}

#[test]
fn decreasing_applied_index_is_detected() {
    let reason = failure(|oracle| {
        oracle.observe(view(1, 3, false, 5, 1));
        oracle.observe(view(1, 3, false, 4, 2));
    });
    assert!(reason.contains("went backwards"), "{reason}");
}

#[test]
fn commit_without_a_durable_majority_is_detected() {
    let mut oracle = Oracle::new(3);
    oracle.observe(view(1, 3, true, 0, 1));
    oracle.observe(view(2, 3, false, 0, 1));
    oracle.observe(view(1, 3, true, 5, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("durable on only 1")));
}

/// Node 2's log is long enough to cover the commit index, but its entries are from an older
/// term, as in a deposed leader's log.
#[test]
fn commit_that_counts_entries_of_an_older_term_is_detected() {
    let mut oracle = Oracle::new(3);
    oracle.observe(view(1, 4, true, 0, 1));
    oracle.observe(NodeView { durable_index: 7, durable_term: 3, ..view(2, 3, false, 0, 1) });
    oracle.observe(view(1, 4, true, 5, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("durable on only 1")));
}

/// A leader counts itself towards the commit quorum without sending an acknowledgement, so the
/// checker must also track what the leader has stored.
#[test]
fn leader_that_loses_committed_entries_is_detected_at_restart() {
    let reason = failure(|oracle| {
        oracle.observe(NodeView { durable_index: 5, ..view(2, 3, false, 0, 1) });
        oracle.observe(view(1, 3, true, 5, 1));
        oracle.started(NodeId(1), (9, 0), 4);
    });
    assert!(reason.contains("held 5, which is committed"), "{reason}");
}

fn heartbeat(term: u64) -> PeerMessage {
    let (term, commit, match_index) = (Term(term), LogIndex(0), LogIndex(0));
    let (round, sent_at) = (Round(1), Micros(0));
    PeerMessage::Raft(Message::Heartbeat { term, commit, match_index, round, sent_at })
}

#[test]
fn leader_without_quorum_contact_is_detected() {
    let mut oracle = Oracle::new(3);
    oracle.advance(1_000_000);
    oracle.received(NodeId(1), NodeId(2), &heartbeat(3));
    oracle.advance(2_000_000);
    oracle.observe(view(1, 3, true, 0, 1));
    assert_eq!(oracle.failure(), None);
    oracle.advance(1_000_001 + STEP_DOWN_US_MAX);
    oracle.observe(view(1, 3, true, 0, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("only 1 nodes")));
}

#[test]
fn new_leader_may_wait_for_its_first_replies_as_long_as_for_its_votes() {
    let mut oracle = Oracle::new(3);
    let vote = Message::Vote { term: Term(3), last: LogId::default(), transfer: false };
    oracle.sent(NodeId(1), NodeId(2), &vote);
    for at_us in [4_000_000, 8_000_000 + STEP_DOWN_US_MAX] {
        oracle.advance(at_us);
        oracle.observe(view(1, 3, true, 0, 1));
        assert_eq!(oracle.failure(), None);
    }
    oracle.advance(8_000_001 + STEP_DOWN_US_MAX);
    oracle.observe(view(1, 3, true, 0, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("only 1 nodes")));
}

/// A leader with a frozen clock cannot notice that its peers are silent, so it is exempt from
/// the step-down check. A second, shorter exemption must not end the first one early.
#[test]
fn leader_with_a_frozen_clock_is_exempt_until_it_resumes() {
    let mut oracle = Oracle::new(3);
    oracle.record_running(NodeId(1), 2 * STEP_DOWN_US_MAX);
    oracle.record_running(NodeId(1), 1_000);
    oracle.advance(3 * STEP_DOWN_US_MAX);
    oracle.observe(view(1, 3, true, 0, 1));
    assert_eq!(oracle.failure(), None);
    oracle.advance(3 * STEP_DOWN_US_MAX + 1);
    oracle.observe(view(1, 3, true, 0, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("only 1 nodes")));
}

#[test]
fn leader_with_a_hung_disk_is_detected_only_if_healthy_voters_could_replace_it() {
    let is_detected = |healthy: u64, is_recovering: bool| {
        let mut oracle = Oracle::new(3);
        for at_us in [0, STEP_DOWN_US_MAX + 1] {
            oracle.advance(at_us);
            for peer in [2, 3] {
                let durable_index = if peer - 1 <= healthy { 9 } else { 5 };
                oracle.observe(NodeView {
                    last_index: 9,
                    durable_index,
                    is_recovering: is_recovering && peer == 2,
                    ..view(peer, 3, false, 0, 1)
                });
                oracle.received(NodeId(1), NodeId(peer), &heartbeat(3));
            }
            oracle.observe(NodeView { last_index: 9, ..view(1, 3, true, 0, 1) });
        }
        oracle.failure().is_some_and(|reason| reason.contains("has been stalled"))
    };
    assert_eq!([0, 1, 2].map(|healthy| is_detected(healthy, false)), [false, false, true]);
    assert!(!is_detected(2, true), "a recovering node cannot vote");
}

#[test]
fn vote_despite_recent_leader_contact_is_detected() {
    let granted = Message::VoteReply { term: Term(4), granted: true };
    let reason = failure(|oracle| {
        oracle.observe(view(1, 3, false, 0, 1));
        oracle.received(NodeId(1), NodeId(2), &heartbeat(3));
        oracle.advance(1_000);
        let (term, last, transfer) = (Term(4), LogId::default(), false);
        let ask = PeerMessage::Raft(Message::Vote { term, last, transfer });
        oracle.received(NodeId(1), NodeId(3), &ask);
        oracle.sent(NodeId(1), NodeId(3), &granted);
    });
    assert!(reason.contains("requested 1000 us after"), "{reason}");
}

#[test]
fn only_the_pre_vote_of_the_leader_itself_allows_an_early_vote() {
    let is_allowed = |pre_candidate| {
        let (mut oracle, term, last) = (Oracle::new(3), Term(4), LogId::default());
        oracle.observe(view(2, 3, true, 0, 1));
        oracle.observe(view(1, 3, false, 0, 1));
        oracle.received(NodeId(1), NodeId(2), &heartbeat(3));
        for message in
            [Message::PreVote { term, last }, Message::Vote { term, last, transfer: false }]
        {
            oracle.received(NodeId(1), pre_candidate, &PeerMessage::Raft(message));
        }
        oracle.sent(NodeId(1), pre_candidate, &Message::VoteReply { term, granted: true });
        oracle.failure().is_none()
    };
    assert_eq!([2, 3].map(NodeId).map(is_allowed), [true, false]);
}

/// The old leader's heartbeat arrives together with its `TimeoutNow`, or with the vote request of
/// the transfer's target. That heartbeat must not count as leader contact that forbids a vote.
#[test]
fn participant_of_a_transfer_may_vote_despite_recent_leader_contact() {
    let (term, last) = (Term(5), LogId::default());
    let offer = Message::TimeoutNow { term: Term(3) };
    for transfer in [offer, Message::Vote { term: Term(4), last, transfer: true }] {
        let mut oracle = Oracle::new(3);
        oracle.advance(1_000);
        oracle.observe(view(1, 3, false, 0, 1));
        let ask = PeerMessage::Raft(Message::Vote { term, last, transfer: false });
        for message in [heartbeat(3), PeerMessage::Raft(transfer), heartbeat(3), ask] {
            oracle.received(NodeId(1), NodeId(2), &message);
        }
        oracle.sent(NodeId(1), NodeId(2), &Message::VoteReply { term, granted: true });
        assert_eq!(oracle.failure(), None);
    }
}

#[test]
fn second_vote_in_a_term_is_detected() {
    let granted = Message::VoteReply { term: Term(4), granted: true };
    let reason = failure(|oracle| {
        oracle.sent(NodeId(1), NodeId(2), &granted);
        oracle.sent(NodeId(1), NodeId(3), &granted);
    });
    assert!(reason.contains("voted for 2 and for 3"), "{reason}");
}

#[test]
fn lost_term_is_detected_at_restart() {
    let granted = Message::VoteReply { term: Term(4), granted: true };
    let reason = failure(|oracle| {
        oracle.sent(NodeId(1), NodeId(2), &granted);
        oracle.started(NodeId(1), (3, 0), 0);
    });
    assert!(reason.contains("starts in term 3"), "{reason}");
}

#[test]
fn lost_vote_is_detected_at_restart() {
    let granted = Message::VoteReply { term: Term(4), granted: true };
    let reason = failure(|oracle| {
        oracle.sent(NodeId(1), NodeId(2), &granted);
        oracle.started(NodeId(1), (4, 0), 0);
    });
    assert!(reason.contains("vote for 0 in term 4"), "{reason}");
}

/// Covers three cases. A committed entry is missing from a disk, differs between two disks, or
/// has a different payload than the leader sent.
#[test]
fn missing_or_wrong_committed_entry_on_disk_is_detected() {
    let reason = failure(|oracle| oracle.holds(NodeId(1), 5, None));
    assert!(reason.contains("holds None as committed entry 5"), "{reason}");
    let reason = failure(|oracle| {
        oracle.holds(NodeId(1), 5, Some((3, 7)));
        assert_eq!(oracle.failure(), None);
        oracle.holds(NodeId(2), 5, Some((4, 7)));
    });
    assert!(reason.contains("another disk holds Some((3, 7))"), "{reason}");
    let reason = failure(|oracle| {
        oracle.entry(3, 5, 8, NodeId(2));
        oracle.holds(NodeId(1), 5, Some((3, 7)));
    });
    assert!(reason.contains("Some(8) was sent"), "{reason}");
}

#[test]
fn lost_entries_are_detected_at_restart_unless_the_term_changed() {
    let outcome = AppendOutcome::Accepted { match_index: LogIndex(9) };
    let report = PeerReport { last_index: LogIndex(9), credit_bytes: 0, doubt: None };
    let accepted = Message::AppendReply { term: Term(4), outcome, report };
    let reason = failure(|oracle| {
        oracle.sent(NodeId(1), NodeId(2), &accepted);
        oracle.started(NodeId(1), (5, 0), 8);
        assert_eq!(oracle.failure(), None);
        oracle.started(NodeId(1), (4, 0), 8);
    });
    assert!(reason.contains("entries up to 8"), "{reason}");
}

/// A node that returns with an empty disk is not bound by its earlier votes. The checker must
/// also treat it as a second leader if it leads the same term again.
#[test]
fn node_with_a_new_disk_is_a_new_incarnation() {
    let mut oracle = Oracle::new(3);
    let granted = Message::VoteReply { term: Term(4), granted: true };
    oracle.sent(NodeId(1), NodeId(2), &granted);
    oracle.observe(view(2, 4, true, 0, 1));
    oracle.lost(NodeId(1));
    oracle.started(NodeId(1), (0, 0), 0);
    oracle.sent(NodeId(1), NodeId(3), &granted);
    assert_eq!(oracle.failure(), None);
    oracle.lost(NodeId(2));
    oracle.observe(view(2, 4, true, 0, 1));
    assert!(oracle.failure().is_some_and(|reason| reason.contains("nodes 2 and 2 both led")));
}
