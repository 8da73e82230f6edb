//! Tests the Raft paper's statements one by one: fixed membership, elections, replication, commit,
//! snapshots and read index.
//!
//! "Section" refers to Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm
//! (extended version)". "Thesis" is Ongaro, "Consensus: Bridging Theory and Practice".

use std::collections::BTreeSet;

use raft::simulated::id;
use raft::simulated::messages::{
    append, batch, granted, hard_state, heartbeat, matched, report, sent_messages, step, terms,
    world,
};
use raft::simulated::world::{InFlight, World};
use raft::{
    AppendOutcome, Config, Event, HardState, Kind, LogIndex, Message, NodeId, ProposeError,
    RoleKind, StepDownCause, Term,
};

// Raft paper, section 5.1: terms.

/// A node that sees a higher term adopts it.
#[test]
fn smaller_term_is_updated_by_any_message_that_carries_a_larger_one() {
    let vote = Message::Vote { term: Term(5), last: id(0, 0), transfer: false };
    for message in [heartbeat(5), append(5, id(0, 0), 0, vec![]), vote] {
        let mut world = world(3);
        step(&mut world, 2, 1, message).unwrap();
        assert_eq!(world.raft(1).term(), Term(5));
    }
}

/// A candidate or leader that learns of a newer term becomes a follower.
#[test]
fn candidate_and_leader_of_an_older_term_become_followers() {
    let mut world = world(3);
    world.elect(1);
    step(&mut world, 2, 1, heartbeat(9)).unwrap();
    assert_eq!(world.raft(1).role(), RoleKind::Follower);

    world.elect(2);
    let refused = Message::VoteReply { term: Term(30), granted: false };
    step(&mut world, 1, 2, refused).unwrap();
    assert_eq!((world.raft(2).role(), world.raft(2).term()), (RoleKind::Follower, Term(30)));
}

/// A request from an older term is rejected.
#[test]
fn stale_request_is_rejected_with_the_current_term() {
    let mut world = world(3);
    world.restore(1, hard_state(4), &[1, 4]);
    let vote = Message::Vote { term: Term(3), last: id(3, 9), transfer: false };
    for message in [heartbeat(3), append(3, id(4, 2), 0, vec![batch(3, 3, 1)]), vote] {
        step(&mut world, 2, 1, message).unwrap();
    }
    assert_eq!(terms(&mut world, 1), [1, 4]);
    let replies = sent_messages(&world, 1, 2);
    assert_eq!(replies.len(), 3);
    assert!(replies.iter().all(|reply| reply.term() == Term(4) && matched(reply).is_none()));
    assert!(!replies.iter().any(granted));
}

// Raft paper, section 5.2: leader election.

/// A node always starts as a follower, whatever its previous role.
#[test]
fn node_starts_as_a_follower() {
    let mut world = world(3);
    world.elect(1);
    world.crash(1, 0, 0);
    world.start(1);
    assert!(world.ids().into_iter().all(|id| world.raft(id).role() == RoleKind::Follower));
}

/// A leader maintains its authority with periodic heartbeats.
#[test]
fn leader_sends_a_heartbeat_to_each_follower_every_interval() {
    let mut world = world(3);
    world.elect(1);
    let interval = u64::from(world.node(1).config.heartbeat_ticks);
    let mut beats = 0;
    for _ in 0..4 * interval {
        world.tick(1);
        world.ready(1);
        for to in [2, 3] {
            let here = sent_messages(&world, 1, to);
            beats += here.iter().filter(|m| matches!(m, Message::Heartbeat { .. })).count();
        }
        world.settle();
    }
    assert_eq!(beats, 8);
}

/// A node remains a follower as long as it hears from a leader.
#[test]
fn follower_that_hears_its_leader_never_campaigns() {
    let mut world = world(3);
    world.elect(1);
    for _ in 0..300 {
        for id in 1..=3 {
            world.tick(id);
        }
        world.settle();
    }
    assert_eq!(world.leader(), Some(1));
    assert!([2, 3].into_iter().all(|id| world.raft(id).term() == Term(1)));
}

/// A follower that hears nothing for an election timeout starts an election. It begins with a
/// pre-vote (thesis, section 9.6), which does not change its term.
#[test]
fn silence_makes_a_follower_ask_for_pre_votes_in_the_next_term() {
    let mut world = world(3);
    world.restore(1, hard_state(3), &[1, 3]);
    world.campaign(1);
    for peer in [2, 3] {
        let asked = Message::PreVote { term: Term(4), last: id(3, 2) };
        assert_eq!(sent_messages(&world, 1, peer), [asked]);
    }
    assert_eq!((world.raft(1).term(), world.raft(1).role()), (Term(3), RoleKind::PreCandidate));
}

/// A candidate increments its term, votes for itself, and requests votes from all members in
/// parallel. Its own vote is durable before it sends any request.
#[test]
fn candidate_persists_its_own_vote_before_requesting_votes() {
    let mut world = world(5);
    world.campaign(1);
    for from in [2, 3] {
        let granted = Message::PreVoteReply { term: Term(1), granted: true };
        step(&mut world, from, 1, granted).unwrap();
    }
    world.wire.clear();
    world.ready(1);
    assert_eq!((world.raft(1).term(), world.raft(1).role()), (Term(1), RoleKind::Candidate));
    assert!(world.wire.is_empty());
    let vote = HardState { term: Term(1), vote: Some(NodeId(1)) };
    assert_eq!(world.node(1).disk.volatile.hard_state, vote);

    world.sync(1, 1);
    world.ready(1);
    for peer in 2..=5 {
        let asked = Message::Vote { term: Term(1), last: id(0, 0), transfer: false };
        assert_eq!(sent_messages(&world, 1, peer), [asked]);
    }
}

/// A candidate wins with the votes of a majority of the whole cluster in one term.
#[test]
fn candidate_wins_with_a_majority_and_not_with_less() {
    for (count, votes, wins) in
        [(1, 0, true), (2, 0, false), (2, 1, true), (3, 1, true), (5, 1, false), (5, 2, true)]
    {
        let mut world = world(count);
        world.campaign(1);
        for from in 2..=count {
            let granted = Message::PreVoteReply { term: Term(1), granted: true };
            step(&mut world, from, 1, granted).unwrap();
        }
        world.ready(1);
        world.sync(1, 1);
        for from in 2..2 + votes {
            let vote = Message::VoteReply { term: Term(1), granted: true };
            step(&mut world, from, 1, vote.clone()).unwrap();
            step(&mut world, from, 1, vote).unwrap(); // A duplicate vote counts once.
        }
        let is_leader = world.raft(1).role() == RoleKind::Leader;
        assert_eq!(is_leader, wins, "{votes} votes of {count}");
    }
}

/// A node grants one vote per term, first come, first served.
#[test]
fn vote_goes_to_the_first_candidate_and_survives_a_restart() {
    let mut world = world(3);
    let ask = || Message::Vote { term: Term(2), last: id(0, 0), transfer: false };
    step(&mut world, 2, 1, ask()).unwrap();
    step(&mut world, 3, 1, ask()).unwrap();
    world.ready(1);
    world.sync(1, 1);
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 2), [Message::VoteReply { term: Term(2), granted: true }]);
    assert_eq!(sent_messages(&world, 1, 3), [Message::VoteReply { term: Term(2), granted: false }]);

    world.crash(1, 0, 0);
    world.wire.clear();
    world.start(1);
    world.connect_all();
    step(&mut world, 3, 1, ask()).unwrap();
    step(&mut world, 2, 1, ask()).unwrap();
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 3), [Message::VoteReply { term: Term(2), granted: false }]);
    assert_eq!(sent_messages(&world, 1, 2), [Message::VoteReply { term: Term(2), granted: true }]);
}

/// A candidate accepts a leader of its own term.
#[test]
fn candidate_returns_to_follower_when_it_hears_a_leader_of_its_term() {
    for message in [heartbeat(1), append(1, id(0, 0), 0, vec![])] {
        let mut world = world(3);
        world.campaign(1);
        let granted = Message::PreVoteReply { term: Term(1), granted: true };
        step(&mut world, 2, 1, granted).unwrap();
        assert_eq!(world.raft(1).role(), RoleKind::Candidate);
        step(&mut world, 3, 1, message).unwrap();
        assert_eq!(world.raft(1).role(), RoleKind::Follower);
        assert_eq!(world.raft(1).leader(), Some(NodeId(3)));
    }
}

/// Election timeouts are random, from a fixed interval.
#[test]
fn election_timeouts_spread_over_the_whole_interval_and_stay_in_it() {
    let timeout = u64::from(Config::new(NodeId(1)).election_ticks);
    let mut seen = BTreeSet::new();
    for seed in 0..400 {
        let mut world = World::new(3, seed, Config::new);
        world.campaign(1);
        seen.insert(world.node(1).ticks);
    }
    assert!(seen.iter().all(|ticks| (timeout..2 * timeout).contains(ticks)));
    assert!(seen.len() as u64 > timeout * 3 / 4);
}

/// Each election draws a new timeout, so two nodes do not split the vote forever.
#[test]
fn split_votes_end() {
    let mut world = world(2);
    world.campaign(1);
    world.campaign(2);
    for _ in 0..400 {
        world.settle();
        if world.leader().is_some() {
            return;
        }
        world.tick(1);
        world.tick(2);
    }
    panic!("no leader");
}

// Raft paper, section 5.3: log replication.

/// The leader sends a new entry to all followers before it is durable locally (thesis, section
/// 10.2.1).
#[test]
fn leader_replicates_an_entry_before_it_is_durable_locally() {
    let mut world = world(3);
    world.elect(1);
    let proposed = world.propose(1).unwrap();
    world.ready(1);
    assert!(world.raft(1).durable_index() < proposed.index);
    for peer in [2, 3] {
        let messages = sent_messages(&world, 1, peer);
        let [Message::Append { prev, batches, .. }] = &messages[..] else {
            panic!("{messages:?}");
        };
        assert_eq!(prev.index.next(), proposed.index);
        assert_eq!((batches.len(), batches[0].last()), (1, proposed.index));
    }
}

/// An entry is committed when it is durable on a majority, whether or not that includes the leader.
#[test]
fn entry_commits_with_a_majority_of_durable_copies_even_without_the_leaders_own() {
    for (count, copies, commits) in [(3, 1, false), (3, 2, true), (5, 2, false), (5, 3, true)] {
        let mut world = world(count);
        world.elect(1);
        let proposed = world.propose(1).unwrap();
        world.ready(1);
        world.wire.clear();
        for from in 2..2 + copies {
            let outcome = AppendOutcome::Accepted { match_index: proposed.index };
            let reply =
                Message::AppendReply { term: Term(1), outcome, report: report(proposed.index.0) };
            step(&mut world, from, 1, reply).unwrap();
        }
        let committed = world.raft(1).commit_index() >= proposed.index;
        assert_eq!(committed, commits, "{copies} copies of {count}");
    }
}

/// Committing an entry commits all earlier entries in the leader's log, including those of earlier
/// leaders.
#[test]
fn commit_of_a_new_entry_commits_those_of_earlier_leaders() {
    for log in [vec![], vec![2], vec![1, 2], vec![1]] {
        let mut world = world(3);
        world.restore(1, hard_state(2), &log);
        world.elect(1);
        let proposed = world.propose(1).unwrap();
        world.settle();
        assert_eq!(proposed.index.0, log.len() as u64 + 2);
        assert_eq!(world.raft(1).applied_index(), proposed.index);
    }
}

/// Followers apply committed entries in log order.
#[test]
fn followers_learn_of_commits_at_once_and_apply_in_order() {
    let mut world = world(3);
    world.elect(1);
    let last = (0..5).map(|_| world.propose(1).unwrap()).last().unwrap();
    world.settle();
    for id in 1..=3 {
        assert_eq!(world.raft(id).applied_index(), last.index, "without a heartbeat");
        let leaders = world.nodes[0].state;
        assert_eq!(world.node(id).state, leaders);
    }
}

/// A follower rejects an append unless its log contains the preceding entry.
#[test]
fn append_is_rejected_if_the_previous_entry_is_missing_or_conflicts() {
    for (prev, accepted) in
        [(id(0, 0), true), (id(1, 1), true), (id(2, 2), true), (id(1, 2), false), (id(3, 3), false)]
    {
        let mut world = world(3);
        world.restore(1, hard_state(3), &[1, 2]);
        step(&mut world, 2, 1, append(3, prev, 0, vec![])).unwrap();
        world.ready(1);
        world.sync(1, 1);
        world.ready(1);
        let replies = sent_messages(&world, 1, 2);
        assert_eq!(matched(&replies[0]), accepted.then_some(prev.index.0), "{prev:?}");
    }
}

/// A conflicting entry is removed with all entries after it, and missing entries are appended
/// (figure 2).
#[test]
fn conflicting_entries_are_replaced_and_others_stay() {
    for (prev, batches, result) in [
        (id(2, 2), vec![batch(3, 3, 1)], vec![1, 2, 3]),
        (id(1, 1), vec![batch(3, 2, 1), batch(4, 3, 1)], vec![1, 3, 4]),
        (id(0, 0), vec![batch(1, 1, 1)], vec![1, 2]),
        (id(0, 0), vec![batch(3, 1, 1)], vec![3]),
        (id(1, 1), vec![], vec![1, 2]),
    ] {
        let mut world = world(3);
        world.restore(1, hard_state(2), &[1, 2]);
        step(&mut world, 2, 1, append(4, prev, 0, batches)).unwrap();
        assert_eq!(terms(&mut world, 1), result);
    }
}

/// The leader's log overwrites every follower's (figure 7: missing entries, extra entries, or
/// both).
#[test]
fn leader_brings_every_follower_of_figure_7_to_its_own_log() {
    let leader = [1, 1, 1, 4, 4, 5, 5, 6, 6, 6];
    let followers: [&[u64]; 6] = [
        &[1, 1, 1, 4, 4, 5, 5, 6, 6],
        &[1, 1, 1, 4],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
        &[1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
        &[1, 1, 1, 4, 4, 4, 4],
        &[1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
    ];
    for log in followers {
        let mut world = world(3);
        world.restore(1, hard_state(7), &leader);
        world.restore(2, hard_state(7), log);
        world.elect_among(1, &[1, 3]);
        world.settle();
        let expected = terms(&mut world, 1);
        assert_eq!(expected[..10], leader);
        assert_eq!(terms(&mut world, 2), expected, "{log:?}");
    }
}

/// Leader and follower both use term information to skip conflicting entries. Finding where their
/// logs agree therefore takes at most one rejection per conflicting term.
#[test]
fn search_for_the_common_point_takes_a_round_trip_per_term_not_per_entry() {
    let long: Vec<u64> = std::iter::repeat_n(1, 40).chain(std::iter::repeat_n(2, 400)).collect();
    let other: Vec<u64> = std::iter::repeat_n(1, 40).chain(std::iter::repeat_n(3, 300)).collect();
    let mut world = world(3);
    world.restore(1, hard_state(4), &other);
    world.restore(2, hard_state(4), &long);
    world.elect_among(1, &[1, 3]);
    let mut refusals = 0;
    loop {
        let between = |f: &InFlight| f.from.0 != 3 && f.envelope.to.0 != 3;
        for id in [1, 2] {
            world.ready(id);
            world.sync(id, 9);
            world.ready(id);
        }
        let Some(at) = world.wire.iter().position(between) else { break };
        let message = &world.wire[at].envelope.message;
        refusals += usize::from(matches!(
            message,
            Message::AppendReply { outcome: AppendOutcome::Rejected { .. }, .. }
        ));
        world.deliver_at(at);
    }
    assert_eq!(terms(&mut world, 2), terms(&mut world, 1));
    assert!((1..=2).contains(&refusals), "{refusals} rejections");
}

// Raft paper, section 5.4: safety.

/// A candidate with an older log gets no vote. The higher last term wins; with equal terms, the
/// longer log does.
#[test]
fn vote_is_denied_to_a_candidate_with_an_older_log() {
    for (log, last, votes) in [
        (vec![1], id(1, 1), true),
        (vec![1], id(1, 2), true),
        (vec![1, 1], id(1, 1), false),
        (vec![1], id(2, 1), true),
        (vec![1, 1], id(2, 1), true),
        (vec![2], id(1, 1), false),
        (vec![2], id(1, 2), false),
    ] {
        let mut world = world(3);
        world.restore(1, hard_state(2), &log);
        step(&mut world, 2, 1, Message::PreVote { term: Term(3), last }).unwrap();
        let vote = Message::Vote { term: Term(3), last, transfer: false };
        step(&mut world, 2, 1, vote).unwrap();
        world.ready(1);
        world.sync(1, 1);
        world.ready(1);
        let grants = sent_messages(&world, 1, 2).iter().filter(|message| granted(message)).count();
        assert_eq!(grants, if votes { 2 } else { 0 }, "{log:?} {last:?}");
    }
}

/// An entry of an earlier term is not committed by counting replicas (figure 8).
#[test]
fn entry_of_an_earlier_term_is_not_committed_by_counting() {
    // Set up node 1 as the leader of term 3, with two entries from earlier terms. Its no-op becomes
    // entry 3. At first, both followers acknowledge only the earlier entries.
    let mut world = world(3);
    world.restore(1, hard_state(2), &[1, 2]);
    world.campaign(1);
    step(&mut world, 2, 1, Message::PreVoteReply { term: Term(3), granted: true }).unwrap();
    world.ready(1);
    world.sync(1, 1);
    step(&mut world, 2, 1, Message::VoteReply { term: Term(3), granted: true }).unwrap();
    world.ready(1);
    world.sync(1, 1);
    let reply = |match_index| Message::AppendReply {
        term: Term(3),
        outcome: AppendOutcome::Accepted { match_index: LogIndex(match_index) },
        report: report(match_index),
    };
    for from in [2, 3] {
        step(&mut world, from, 1, reply(2)).unwrap();
    }
    assert_eq!(world.raft(1).commit_index(), LogIndex(0));
    step(&mut world, 2, 1, reply(3)).unwrap();
    assert_eq!(world.raft(1).commit_index(), LogIndex(3));
}

/// A follower adopts the leader's commit index only as far as its log is known to match (figure 2).
#[test]
fn follower_commits_only_matching_entries() {
    for (prev, batches, leader_commit, commit) in [
        (id(1, 1), vec![], 1, 1),
        (id(1, 1), vec![], 2, 1),
        (id(1, 1), vec![batch(2, 2, 1)], 1, 1),
        (id(1, 1), vec![batch(2, 2, 1)], 3, 2),
        (id(2, 3), vec![], 3, 3),
    ] {
        let mut world = world(3);
        world.restore(1, hard_state(2), &[1, 2, 2]);
        step(&mut world, 2, 1, append(3, prev, leader_commit, batches)).unwrap();
        assert_eq!(world.raft(1).commit_index(), LogIndex(commit));
    }
}

// Raft paper, sections 5.5 and 6: crashes and unreachable leaders.

/// Appends are idempotent: a late or duplicate append changes nothing and never shortens a log.
#[test]
fn late_and_duplicated_appends_change_nothing() {
    let mut world = world(3);
    let appends = [
        append(1, id(0, 0), 0, vec![batch(1, 1, 2)]),
        append(1, id(1, 2), 0, vec![batch(1, 3, 3)]),
    ];
    for message in appends.iter().chain(&appends).cloned() {
        step(&mut world, 2, 1, message).unwrap();
    }
    assert_eq!(terms(&mut world, 1), [1; 5]);
    assert!(world.node(1).events.iter().all(|e| !matches!(e, Event::Truncated { .. })));
}

/// A node ignores vote requests if it has heard from a leader within the minimum election timeout
/// (section 6).
#[test]
fn vote_and_pre_vote_are_not_considered_while_a_leader_is_heard() {
    let mut world = world(3);
    world.elect(1);
    for node in [1, 2] {
        let last = id(9, 9);
        step(&mut world, 3, node, Message::PreVote { term: Term(2), last }).unwrap();
        let vote = Message::Vote { term: Term(2), last, transfer: false };
        step(&mut world, 3, node, vote).unwrap();
        world.ready(node);
        assert_eq!(world.raft(node).term(), Term(1));
        assert_eq!(
            sent_messages(&world, node, 3),
            [Message::PreVoteReply { term: Term(1), granted: false }]
        );
    }
}

/// A vote request for a leadership transfer is considered even while the leader is alive (thesis,
/// section 4.2.3).
#[test]
fn transfer_vote_is_considered_while_the_leader_is_alive() {
    let mut world = world(3);
    world.elect(1);
    let last = id(9, 9);
    let link = world.node(2).links[&NodeId(3)];
    let vote = Message::Vote { term: Term(2), last, transfer: true };
    world.raft(2).step(NodeId(3), link, vote).unwrap();
    assert_eq!(world.raft(2).term(), Term(2));
}

/// A leader falls silent if no majority replies for an election timeout (thesis, section 6.2), and
/// steps down after three.
#[test]
fn leader_without_a_quorum_falls_silent_and_steps_down() {
    let mut world = world(3);
    world.elect(1);
    let timeout = u64::from(world.node(1).config.election_ticks);
    world.ticks(1, timeout - 1);
    world.ready(1);
    assert!(world.raft(1).hears_a_leader() && !world.wire.is_empty());
    world.wire.clear();
    for _ in 0..2 * timeout {
        world.tick(1);
        world.propose(1).expect("the node still leads");
        world.read(1).expect("the node still leads");
        world.ready(1);
        world.sync(1, usize::MAX);
        assert!(!world.raft(1).hears_a_leader() && world.wire.is_empty());
    }
    world.tick(1);
    assert_eq!(world.raft(1).role(), RoleKind::Follower);
    world.ready(1);
    let cause = StepDownCause::QuorumSilent;
    assert!(world.node(1).events.contains(&Event::SteppedDown { term: Term(1), cause }));
    assert!(world.wire.is_empty());
}

// Raft paper, section 7: snapshots.

/// A follower that needs purged entries gets a snapshot instead, and replication continues from
/// there.
#[test]
fn snapshot_reaches_a_follower_whose_entries_are_gone_from_the_leaders_log() {
    let mut world = world(3);
    world.elect(1);
    world.cut(1, 3);
    world.cut(2, 3);
    (0..10).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle();
    world.snapshot(1, 0);
    assert_eq!(world.raft(1).log_start().index, LogIndex(11));
    world.connect_all();
    world.propose(1).unwrap();
    world.settle();
    assert_eq!(world.node(3).installs, 1);
    assert_eq!(world.raft(3).log_start().index, LogIndex(11));
    assert_eq!(world.raft(3).applied_index(), LogIndex(12));
    let leaders = world.nodes[0].state;
    assert_eq!(world.node(3).state, leaders);
}

// Raft paper, section 8, and thesis, section 6.4: clients.

/// A new leader learns the commit index by committing a no-op entry.
#[test]
fn leader_begins_its_term_with_a_noop() {
    let mut world = world(3);
    world.elect(2);
    let entry = &world.node(2).disk.volatile.entries[0];
    assert_eq!((entry.kind, entry.payload.len()), (Kind::Noop, 0));
    assert!(world.raft(2).is_leader_ready());
}

/// Before serving a read, the leader confirms its leadership with a round of heartbeats sent after
/// the read arrived.
#[test]
fn read_waits_for_a_majority_to_confirm_leadership() {
    let mut world = world(5);
    world.elect(1);
    world.read(1).unwrap();
    world.ready(1);
    assert!(world.node(1).read.is_empty());
    let heartbeats: Vec<InFlight> = std::mem::take(&mut world.wire);
    let mut answers = Vec::new();
    for beat in heartbeats {
        let to = beat.envelope.to.0;
        world.deliver(beat);
        world.ready(to);
        answers.append(&mut world.wire);
    }
    world.deliver(answers.remove(0));
    world.ready(1);
    assert!(world.node(1).read.is_empty(), "two of five are not a majority");
    world.deliver(answers.remove(0));
    world.ready(1);
    let commit = world.raft(1).commit_index();
    assert_eq!(world.node(1).read[0].outcome, Ok(commit));
}

/// A follower rejects a proposal and returns the leader that it knows.
#[test]
fn follower_refuses_a_proposal_and_names_the_leader() {
    let mut world = world(3);
    world.elect(2);
    let refused = world.raft(1).propose(bytes::Bytes::new());
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: Some(NodeId(2)) }));
}
