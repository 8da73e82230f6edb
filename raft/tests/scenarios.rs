//! Regression tests for known Raft failure modes, each with the rule that prevents it. The prefix
//! of a test's name is the rule's label in `docs/internals/raft.md`.

use bytes::Bytes;
use raft::simulated::id;
use raft::simulated::messages::{
    accepted, append, batch, granted, hard_state, heartbeat, matched, report, sent_messages, step,
    terms, world,
};
use raft::simulated::random::Random;
use raft::simulated::scripted;
use raft::simulated::world::{InFlight, World};
use raft::{
    AppendOutcome, Batch, Config, Event, InstallId, Kind, LoadId, LogIndex, Membership, Message,
    Micros, More, NodeId, PeerState, PeerStatus, ProposeError, Raft, ReadError, ReadToken, Ready,
    RecoverError, RoleKind, Round, SendId, SnapshotMeta, SnapshotOrder, StepDownCause, StepError,
    Stored, Term, WriteNumber,
};

fn status(world: &mut World, leader: u64, peer: u64) -> PeerStatus {
    let mut peers = world.raft(leader).peers();
    peers.find(|status| status.id.0 == peer).expect("a member")
}

/// A three-node cluster led by node 1, with both followers up to date.
fn with_leader() -> World {
    let mut world = world(3);
    world.elect(1);
    world
}

/// Like [`with_leader`], with a custom configuration.
fn with_leader_and(change: impl Fn(&mut Config)) -> World {
    let mut world = World::new(3, 7, |id| {
        let mut config = Config::new(id);
        change(&mut config);
        config
    });
    world.elect(1);
    world
}

fn propose_bytes(world: &mut World, bytes: usize) -> Result<raft::LogId, ProposeError> {
    world.raft(1).propose(Bytes::from(vec![7; bytes]))
}

/// The first and last index of each non-empty append in flight from the leader (node 1) to a peer.
fn entries_sent(world: &World, to: u64) -> Vec<(u64, u64)> {
    let span = |message: &Message| {
        let Message::Append { batches, .. } = message else { return None };
        Some((batches.first()?.first().0, batches.last()?.last().0))
    };
    sent_messages(world, 1, to).iter().filter_map(span).collect()
}

// Group A of the rules in `docs/internals/raft.md`: durability.

#[test]
fn a1_single_voter_commits_nothing_before_its_own_disk_has_it() {
    let mut world = world(1);
    world.elect(1);
    let proposed = world.propose(1).unwrap();
    world.ready(1);
    assert_eq!(world.raft(1).commit_index(), proposed.index.prev());
    world.sync(1, 1);
    assert_eq!(world.raft(1).commit_index(), proposed.index);
}

#[test]
fn a1_leader_counts_only_its_durable_entries() {
    let mut world = with_leader();
    let proposed = world.propose(1).unwrap();
    world.ready(1);
    step(&mut world, 2, 1, accepted(1, proposed.index.0)).unwrap();
    assert_eq!(world.raft(1).commit_index(), proposed.index.prev());
    world.sync(1, 1);
    assert_eq!(world.raft(1).commit_index(), proposed.index);
}

/// A deposed leader's entries are replaced while their write is still in flight. When that write
/// completes, it must not mark the new leader's entries at the same indices as durable.
#[test]
fn a2_completed_old_write_does_not_acknowledge_replacement_entries() {
    let mut world = world(5);
    for node in 1..=5 {
        world.restore(node, hard_state(1), &[1; 10]);
    }
    step(&mut world, 1, 2, append(2, id(1, 10), 0, vec![batch(2, 11, 4)])).unwrap();
    world.ready(2);
    step(&mut world, 3, 2, append(3, id(1, 10), 0, vec![batch(3, 11, 2)])).unwrap();
    world.ready(2);
    world.wire.clear();

    // Completes the write of entries 11 to 14 of term 2, which are no longer in the log.
    world.sync(2, 1);
    world.ready(2);
    assert_eq!(world.raft(2).durable_index(), LogIndex(10));
    assert!(world.wire.is_empty());

    world.sync(2, 1);
    world.ready(2);
    assert_eq!(sent_messages(&world, 2, 3).iter().filter_map(matched).collect::<Vec<_>>(), [12]);
}

/// If a candidate requested votes before its own was durable, it could be elected, replicate
/// entries, crash, forget the term, and be elected in that term again.
#[test]
fn a3_candidate_sends_nothing_before_its_vote_is_durable() {
    let mut world = world(3);
    world.campaign(1);
    step(&mut world, 2, 1, Message::PreVoteReply { term: Term(1), granted: true }).unwrap();
    world.wire.clear();
    world.ready(1);
    assert_eq!((world.raft(1).role(), world.raft(1).term()), (RoleKind::Candidate, Term(1)));
    assert!(world.wire.is_empty());
    world.crash(1, 0, 0);
    world.start(1);
    assert_eq!(world.raft(1).term(), Term(0));
}

/// Unsolicited votes must not count: a leader whose term is not durable could crash and lead that
/// term again.
#[test]
fn a3_unsolicited_votes_do_not_count() {
    let mut world = world(3);
    world.campaign(1);
    step(&mut world, 2, 1, Message::PreVoteReply { term: Term(1), granted: true }).unwrap();
    world.ready(1);
    for from in [2, 3] {
        step(&mut world, from, 1, Message::VoteReply { term: Term(1), granted: true }).unwrap();
    }
    world.ready(1);
    assert_eq!(world.raft(1).role(), RoleKind::Candidate);
}

#[test]
fn a3_vote_is_granted_only_when_it_is_durable() {
    let mut world = world(3);
    let vote = Message::Vote { term: Term(4), last: id(0, 0), transfer: false };
    step(&mut world, 2, 1, vote).unwrap();
    world.ready(1);
    assert!(world.wire.iter().all(|in_flight| !granted(&in_flight.envelope.message)));
    world.sync(1, 1);
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 2), [Message::VoteReply { term: Term(4), granted: true }]);
}

/// A follower's entries are durable, but the new leader's term is not yet. If the follower
/// acknowledged the entries now, a restart could lose the term and let a deposed leader overwrite
/// them.
#[test]
fn a4_acknowledgement_waits_for_its_term_to_be_durable() {
    let mut world = world(3);
    world.restore(1, hard_state(1), &[1, 1]);
    step(&mut world, 2, 1, append(2, id(1, 2), 0, vec![])).unwrap();
    world.ready(1);
    assert!(sent_messages(&world, 1, 2).is_empty());
    world.sync(1, 1);
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 2).iter().filter_map(matched).collect::<Vec<_>>(), [2]);
}

#[test]
fn a4_many_appends_covered_by_one_write_make_one_acknowledgement() {
    let mut world = world(3);
    for index in 1..=5 {
        let prev = id(u64::from(index > 1), index - 1);
        step(&mut world, 2, 1, append(1, prev, 0, vec![batch(1, index, 1)])).unwrap();
        world.ready(1);
        // Complete only the first write, which persists the new term.
        world.sync(1, usize::from(index == 1));
        world.ready(1);
    }
    world.wire.clear();
    world.sync(1, usize::MAX);
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 2).iter().filter_map(matched).collect::<Vec<_>>(), [5]);
}

#[test]
#[should_panic(expected = "oldest.number <= upto")]
fn a6_acknowledging_a_write_twice_panics() {
    let mut world = with_leader();
    world.raft(1).wrote(WriteNumber(1));
}

// Group B of the rules in `docs/internals/raft.md`: commit.

#[test]
fn b1_heartbeat_commits_nothing_that_was_not_compared() {
    let mut world = world(3);
    world.restore(1, hard_state(2), &[1, 2]);
    let beat = Message::Heartbeat {
        term: Term(3),
        commit: LogIndex(2),
        match_index: LogIndex(2),
        round: Round(0),
        sent_at: Micros(0),
    };
    step(&mut world, 2, 1, beat).unwrap();
    assert_eq!(world.raft(1).commit_index(), LogIndex(0));
    assert_eq!(terms(&mut world, 1), [1, 2]);
}

#[test]
fn b2_acknowledgement_of_another_term_does_not_count() {
    let mut world = world(3);
    world.restore(1, hard_state(4), &[]);
    world.elect_among(1, &[1, 2]);
    let proposed = world.propose(1).unwrap();
    assert_eq!(proposed.term, Term(5));
    step(&mut world, 3, 1, accepted(4, proposed.index.0)).unwrap();
    assert_eq!(status(&mut world, 1, 3).match_index, LogIndex(0));
}

#[test]
fn b1_follower_answers_entries_and_probes_but_no_commit_notice() {
    let mut world = with_leader();
    let proposed = world.propose(1).unwrap();
    world.settle();
    world.wire.clear();
    let notice = append(1, proposed, proposed.index.0, vec![]);
    // Use a second cluster, whose follower has not learned of the commit yet. An empty append is a
    // commit notice if it advances the commit index, and a probe otherwise.
    let mut fresh = self::world(3);
    step(&mut fresh, 2, 1, append(1, id(0, 0), 0, vec![batch(1, 1, 2)])).unwrap();
    fresh.ready(1);
    fresh.sync(1, 1);
    fresh.ready(1);
    fresh.wire.clear();
    step(&mut fresh, 2, 1, append(1, id(1, 2), 2, vec![])).unwrap();
    fresh.ready(1);
    assert_eq!(fresh.raft(1).commit_index(), LogIndex(2));
    assert!(fresh.wire.is_empty());
    step(&mut world, 1, 2, notice).unwrap();
    world.ready(2);
    assert_eq!(sent_messages(&world, 2, 1).len(), 1);
}

#[test]
fn b1_idle_leader_sends_one_commit_notice_per_peer() {
    let mut world = with_leader();
    let proposed = world.propose(1).unwrap();
    world.ready(1);
    world.wire.clear();
    step(&mut world, 2, 1, accepted(1, proposed.index.0)).unwrap();
    world.sync(1, 1);
    world.ready(1);
    world.ready(1);
    for peer in [2, 3] {
        let told = sent_messages(&world, 1, peer);
        let [Message::Append { commit, batches, .. }] = &told[..] else { panic!("{told:?}") };
        assert_eq!((*commit, batches.len()), (proposed.index, 0));
    }
}

// Group C of the rules in `docs/internals/raft.md`: reads.

#[test]
fn c1_read_waits_until_an_entry_of_the_leaders_own_term_has_committed() {
    let mut world = world(3);
    world.restore(1, hard_state(2), &[1, 2]);
    world.restore(2, hard_state(2), &[1, 2]);
    world.campaign(1);
    for from in [2, 3] {
        let reply = Message::PreVoteReply { term: Term(3), granted: true };
        step(&mut world, from, 1, reply).unwrap();
    }
    world.ready(1);
    world.sync(1, 1);
    step(&mut world, 2, 1, Message::VoteReply { term: Term(3), granted: true }).unwrap();
    world.read(1).unwrap();
    world.ready(1);
    world.wire.clear();
    for _ in 0..20 {
        world.tick(1);
        world.ready(1);
        let answer = |round| Message::HeartbeatReply {
            term: Term(3),
            round: Round(round),
            sent_at: Micros(0),
            report: report(2),
        };
        step(&mut world, 2, 1, answer(0)).unwrap();
    }
    world.ready(1);
    assert!(world.node(1).read.is_empty());
    world.settle();
    assert_eq!(world.node(1).read[0].outcome, Ok(LogIndex(3)));
}

/// A reply to a heartbeat that was sent before a read arrived must not confirm that read, because
/// the follower may have elected another leader since.
#[test]
fn c2_answer_to_an_earlier_round_confirms_no_later_read() {
    let mut world = with_leader();
    world.read(1).unwrap();
    world.ready(1);
    let first: Vec<InFlight> = std::mem::take(&mut world.wire);
    world.read(1).unwrap();
    world.ready(1);
    world.wire.clear();
    for beat in first {
        let to = beat.envelope.to.0;
        world.deliver(beat);
        world.ready(to);
    }
    while !world.wire.is_empty() {
        world.deliver_at(0);
    }
    world.ready(1);
    let answered: Vec<ReadToken> = world.node(1).read.iter().map(|read| read.token).collect();
    assert_eq!(answered, [ReadToken(1)]);
}

#[test]
fn c2_one_round_serves_all_pending_reads() {
    let mut world = with_leader();
    (0..50).for_each(|_| assert!(world.read(1).is_some()));
    world.ready(1);
    assert_eq!(sent_messages(&world, 1, 2).len(), 1);
    world.settle();
    assert_eq!(world.node(1).read.len(), 50);
}

#[test]
fn c3_every_read_of_a_leader_that_steps_down_is_answered_with_an_error() {
    let mut world = with_leader();
    world.read(1).unwrap();
    world.ready(1);
    world.read(1).unwrap();
    step(&mut world, 2, 1, heartbeat(2)).unwrap();
    world.ready(1);
    let outcomes: Vec<_> = world.node(1).read.iter().map(|read| read.outcome).collect();
    assert_eq!(outcomes, [Err(ReadError::NotLeader { leader: None }); 2]);
}

/// Regression: the request was dropped for lack of a link, and the read then waited for 40 election
/// timeouts, because the leader was alive.
#[test]
fn c3_read_between_two_links_to_the_leader_is_served_on_the_second() {
    let mut world = with_leader();
    world.cut(1, 2);
    world.read(2).unwrap();
    world.ready(2);
    world.connect(1, 2);
    world.settle();
    let outcomes: Vec<_> = world.node(2).read.iter().map(|read| read.outcome.is_ok()).collect();
    assert_eq!(outcomes, [true]);
}

#[test]
fn c3_reads_above_the_limit_are_refused_at_once() {
    let mut world = with_leader_and(|config| config.reads_max = 2);
    for node in [1, 2] {
        assert_eq!(world.raft(node).read(ReadToken(1)), Ok(()));
        assert_eq!(world.raft(node).read(ReadToken(2)), Ok(()));
        assert_eq!(world.raft(node).read(ReadToken(3)), Err(ReadError::Full));
    }
    world.campaign(3);
    let no_leader = Err(ReadError::NotLeader { leader: None });
    assert_eq!(world.raft(3).read(ReadToken(1)), no_leader);
}

#[test]
fn c4_slow_entry_is_not_visible_before_the_leader_applies_it() {
    scripted::slow_entry_is_not_visible_before_the_leader_applies_it(&|_| {});
}

#[test]
fn c5_leadership_transfer_revokes_the_lease() {
    scripted::leadership_transfer_revokes_the_lease(&|_| {});
}

/// Regression: the leader's lease depended on a follower's heartbeat reply. A late vote rejection
/// then raised that follower's term. The follower forgot the leader and immediately voted for
/// another node, while the leader still served reads under its lease.
#[test]
fn c5_follower_honours_a_lease_across_a_term_change() {
    let mut world = with_leader_and(|config| config.lease = Some(config.lease_max()));
    world.ticks(1, 10);
    world.settle();
    let refusal = Message::VoteReply { term: Term(2), granted: false };
    step(&mut world, 3, 2, refusal).unwrap();
    assert_eq!(world.raft(2).term(), Term(2));
    let asks = |world: &mut World| {
        let vote = Message::Vote { term: Term(2), last: id(2, 50), transfer: false };
        step(world, 3, 2, vote).unwrap();
        world.ready(2);
        world.sync(2, usize::MAX);
        world.ready(2);
        sent_messages(world, 2, 3).iter().any(granted)
    };
    assert!(!asks(&mut world));
    let timeout = u64::from(world.node(2).config.election_ticks);
    world.ticks(2, timeout);
    assert!(asks(&mut world));
}

/// A sole voter restarts. Just before that, the cluster may have had a second voter that was the
/// leader and held a lease. With leases enabled, the node must wait for that lease to expire before
/// it campaigns.
#[test]
fn c5_restarted_sole_voter_waits_for_leases_to_expire() {
    for lease in [None, Some(Config::new(NodeId(1)).lease_max())] {
        let stored = Stored::bootstrap(Membership::of_voters([NodeId(1)]));
        let config = Config { lease, ..Config::new(NodeId(1)) };
        let mut raft = Raft::recover(config, stored, 1).unwrap();
        raft.tick(Micros(1));
        assert_eq!(raft.role() == RoleKind::Follower, lease.is_some());
    }
}

/// Regression: node 1 bootstrapped a cluster alone, and node 2 joined. Node 1 was rebuilt with an
/// empty log, and was allowed to vote because node 2 could not be elected without it. Node 1
/// started with the initial membership, elected itself, and served an empty database.
#[test]
fn a11_rebuilt_node_does_not_lead_with_an_empty_log() {
    for (stands_from, role) in [(0, RoleKind::Leader), (1, RoleKind::Follower)] {
        let stored = Stored::bootstrap(Membership::of_voters([NodeId(1)]));
        let config = Config { stands_from: LogIndex(stands_from), ..Config::new(NodeId(1)) };
        let mut raft = Raft::recover(config, stored, 1).unwrap();
        (1..1_000).for_each(|at| {
            raft.tick(Micros(at));
            let mut ready = Ready::default();
            raft.ready(&mut ready);
            ready.write.into_iter().for_each(|write| raft.wrote(write.number));
        });
        assert_eq!(raft.role(), role);
    }
}

/// Regression: a cluster grew from three members to five, and one of the original three could not
/// read the membership entry. After a long time without a leader, that node campaigned and won with
/// two votes out of three. Meanwhile a majority of the five had another leader.
#[test]
fn a12_node_with_an_unreadable_membership_does_not_campaign() {
    for told_at in [None, Some(1), Some(999)] {
        let stored = Stored {
            hard_state: hard_state(1),
            terms: vec![(Term(1), LogIndex(1))],
            last_index: LogIndex(3),
            faulty: vec![(LogIndex(2), LogIndex(2))],
            ..Stored::bootstrap(Membership::of_voters([1, 2, 3].map(NodeId)))
        };
        let mut raft = Raft::recover(Config::new(NodeId(1)), stored, 1).unwrap();
        raft.peer_up(NodeId(2), raft::Link(1));
        let mut asks = false;
        for at in 1..1_000 {
            raft.tick(Micros(at));
            let mut ready = Ready::default();
            raft.ready(&mut ready);
            asks |=
                ready.messages.iter().any(|sent| matches!(sent.message, Message::PreVote { .. }));
            if told_at == Some(at) {
                raft.set_lacks_members(true);
            }
        }
        assert_eq!(asks, told_at != Some(1));
        let granted = Message::PreVoteReply { term: raft.term().next(), granted: true };
        raft.step(NodeId(2), raft::Link(1), granted).unwrap();
        assert_eq!(raft.role() == RoleKind::Candidate, told_at.is_none());
    }
}

/// Regression: a follower numbers its read requests from 1 after each restart, and mistook the
/// reply to an old request for the reply to a new one.
#[test]
fn c2_read_reply_is_sent_only_on_the_requests_connection() {
    for is_cut in [false, true] {
        let mut world = with_leader();
        step(&mut world, 2, 1, Message::Read { term: Term(1), request: 3 }).unwrap();
        world.ready(1);
        if is_cut {
            world.cut(1, 2);
            world.connect(1, 2);
        }
        let beats = sent_messages(&world, 1, 3).into_iter().filter_map(|message| {
            let Message::Heartbeat { round, sent_at, .. } = message else { return None };
            Some((round, sent_at))
        });
        let (round, sent_at) = beats.last().expect("the leader starts a read round");
        let reply = Message::HeartbeatReply { term: Term(1), round, sent_at, report: report(1) };
        step(&mut world, 3, 1, reply).unwrap();
        world.ready(1);
        let answers = sent_messages(&world, 1, 2);
        let is_answered = answers.iter().any(|sent| matches!(sent, Message::ReadReply { .. }));
        assert_eq!(is_answered, !is_cut);
    }
}

/// Regression: a follower acknowledged all entries, missed a few heartbeats and became a
/// pre-candidate. It thereby forgot how far its log matched the leader's, and ignored the commit
/// index in the next heartbeat. The leader considered that commit index delivered, and sent nothing
/// more until the next proposal.
#[test]
fn b_follower_that_had_lost_its_leader_learns_of_a_commit_while_nothing_is_proposed() {
    let mut world = with_leader();
    world.cut(1, 2);
    world.propose(1).unwrap();
    world.ready(1);
    world.sync(1, usize::MAX);
    let to_follower = |f: &InFlight| f.envelope.to == NodeId(3);
    while let Some(at) = world.wire.iter().position(to_follower) {
        world.deliver_at(at);
    }
    world.settle_among(&[3]);
    world.campaign(3);
    let is_reply = |f: &InFlight| matches!(f.envelope.message, Message::AppendReply { .. });
    while let Some(at) = world.wire.iter().position(is_reply) {
        world.deliver_at(at);
    }
    world.wire.clear();
    // Tick the leader until a heartbeat is due, so that the heartbeat is its first message to node
    // 3.
    let now = world.now;
    (0..10).for_each(|_| world.raft(1).tick(now));
    world.settle_among(&[1, 3]);
    let committed = world.raft(1).commit_index();
    assert_eq!(committed, world.raft(1).last_index());
    assert_eq!(world.raft(3).commit_index(), committed);
}

#[test]
fn offer_for_an_unknown_snapshot_send_is_ignored() {
    let mut world = with_leader();
    let membership = Membership::of_voters((1..=3).map(NodeId));
    for leader in [1, 2] {
        let meta = SnapshotMeta { last: id(1, 1_000), membership: membership.clone() };
        world.raft(leader).snapshot_offered(SendId(99), meta);
    }
}

// Group D of the rules in `docs/internals/raft.md`: elections.

/// One node has the more up-to-date log but a low term. Another has an older log but a higher term,
/// and the third is down. The two would reject each other forever if rejections did not carry a
/// term to adopt.
#[test]
fn d1_better_log_in_a_low_term_wins_over_a_higher_term() {
    let mut world = world(3);
    world.restore(1, hard_state(9), &[1]);
    world.restore(2, hard_state(3), &[1, 3, 3]);
    world.crash(3, 0, 0);
    for _ in 0..400 {
        world.tick(1);
        world.tick(2);
        world.settle();
    }
    assert_eq!(world.leader(), Some(2));
    assert_eq!(terms(&mut world, 1)[..3], [1, 3, 3]);
}

#[test]
fn d2_granting_a_pre_vote_promises_nothing() {
    let mut world = world(3);
    step(&mut world, 2, 1, Message::PreVote { term: Term(1), last: id(0, 0) }).unwrap();
    world.ready(1);
    assert!(world.node(1).disk.unacknowledged.is_empty());
    let vote = Message::Vote { term: Term(1), last: id(0, 0), transfer: false };
    step(&mut world, 3, 1, vote).unwrap();
    world.ready(1);
    world.sync(1, 1);
    world.ready(1);
    assert!(sent_messages(&world, 1, 3).iter().any(granted));
}

#[test]
fn d2_pre_candidate_knows_no_leader_and_helps_others() {
    let mut world = with_leader();
    world.campaign(3);
    assert_eq!(world.raft(3).leader(), None);
    let last = id(1, 1);
    step(&mut world, 2, 3, Message::PreVote { term: Term(2), last }).unwrap();
    world.ready(3);
    assert!(sent_messages(&world, 3, 2).iter().any(granted));
}

#[test]
fn d4_member_returning_from_isolation_does_not_unseat_the_leader() {
    let mut world = with_leader();
    world.cut(1, 3);
    world.cut(2, 3);
    for _ in 0..500 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    world.connect_all();
    for _ in 0..100 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    assert_eq!(world.leader(), Some(1));
    assert!((1..=3).all(|id| world.raft(id).term() == Term(1)));
}

/// The link between the leader and one follower is broken. That follower must not unseat the leader
/// by getting the other follower's vote.
#[test]
fn d4_one_broken_link_does_not_unseat_the_leader() {
    let mut world = with_leader();
    world.cut(1, 3);
    for _ in 0..500 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    assert_eq!(world.leader(), Some(1));
    assert_eq!(world.raft(2).term(), Term(1));
}

#[test]
fn d7_leader_whose_disk_hangs_steps_down_and_stays_down_until_a_write_completes() {
    let mut world = with_leader();
    let timeout = u64::from(world.node(1).config.election_ticks);
    world.node(1).disk_hangs = true;
    world.propose(1).unwrap();
    world.settle();
    // Both followers store each entry at once, but the transfer request never reaches them.
    for tick in 1..=3 * timeout + 1 {
        assert_eq!(world.raft(1).role(), RoleKind::Leader, "tick {tick}");
        let is_transferring = world.raft(1).transfer_target().is_some();
        assert_eq!(is_transferring, tick > 2 * timeout + 1, "two timeouts and a probe pass first");
        world.tick(1);
        world.ready(1);
        world.wire.retain(|sent| !matches!(sent.envelope.message, Message::TimeoutNow { .. }));
        world.settle();
    }
    assert_eq!(world.raft(1).role(), RoleKind::Follower);
    world.ready(1);
    let cause = StepDownCause::DiskStalled;
    assert!(world.node(1).events.contains(&Event::SteppedDown { term: Term(1), cause }));
    world.ticks(1, 10 * timeout);
    assert_eq!(world.raft(1).role(), RoleKind::Follower);
    world.node(1).disk_hangs = false;
    world.sync(1, 1);
    world.campaign(1);
}

/// Regression: the leader rejected proposals for a whole election timeout, although the target had
/// lost the request and was back at once.
#[test]
fn transfer_request_is_repeated_on_a_new_link() {
    let mut world = with_leader();
    world.raft(1).transfer(Some(NodeId(2))).unwrap();
    world.ready(1);
    world.wire.clear();
    world.cut(1, 2);
    world.connect(1, 2);
    world.settle();
    assert_eq!(world.leader(), Some(2));
}

/// Regression: the leader wrongly considered its disk stalled during a burst of large values. Each
/// write completed soon after the previous one, but the last writes had been queued for a long
/// time.
#[test]
fn d7_backlogged_disk_that_makes_progress_is_not_stalled() {
    let mut world = with_leader();
    let timeout = u64::from(world.node(1).config.election_ticks);
    world.node(1).disk_hangs = true;
    for _ in 0..10 {
        world.propose(1).unwrap();
        world.settle();
    }
    for at in 0..10 {
        for _ in 0..2 * timeout - 1 {
            world.tick(1);
            world.settle();
        }
        // Alternate between a completed write and partial progress on a large one.
        if at % 2 == 0 {
            world.node(1).disk_hangs = false;
            world.sync(1, 1);
            world.node(1).disk_hangs = true;
        } else {
            world.move_disk(1);
        }
        assert_eq!(world.raft(1).transfer_target(), None);
    }
    assert_eq!(world.raft(1).role(), RoleKind::Leader);
}

#[test]
fn d7_leader_that_steps_down_reports_uncommitted_proposals() {
    let mut world = with_leader();
    let proposed = world.propose(1).unwrap();
    world.ready(1);
    step(&mut world, 2, 1, heartbeat(2)).unwrap();
    world.ready(1);
    let lost = Event::ProposalsLost { first: proposed.index };
    assert!(world.node(1).events.contains(&lost));
}

/// Regression: a 1 MB value took one second to cross a slow network. Heartbeats queued behind it,
/// the followers elected another leader, and the new leader sent the value again.
#[test]
fn d8_leader_survives_the_slow_transfer_of_a_large_entry() {
    let mut world = with_leader();
    world.propose(1).unwrap();
    world.ready(1);
    let timeout = u64::from(world.node(1).config.election_ticks);
    for _ in 0..10 * timeout {
        for id in 1..=3 {
            world.tick(id);
            world.sync(id, usize::MAX);
            world.ready(id);
        }
        for peer in [2, 3] {
            world.deliver_part(1, peer);
            world.ready(peer);
        }
        // Deliver all messages to the leader. The followers' replies are small and travel in the
        // opposite direction to the large entry, so they are not delayed.
        while let Some(at) = world.wire.iter().position(|in_flight| in_flight.envelope.to.0 == 1) {
            world.deliver_at(at);
        }
    }
    assert_eq!(world.leader(), Some(1));
    world.settle();
    assert_eq!(world.raft(3).commit_index(), world.raft(1).last_index());
    assert!((1..=3).all(|id| world.raft(id).term() == Term(1)));
}

/// The leader has died, but bytes that it sent earlier still trickle in at node 2. Node 2 must not
/// stop node 3 from being elected.
#[test]
fn d8_partial_message_from_a_dead_leader_does_not_block_an_election() {
    let mut world = with_leader();
    world.cut(1, 3);
    let timeout = u64::from(world.node(1).config.election_ticks);
    for _ in 0..3 * timeout {
        for id in [2, 3] {
            world.tick(id);
            world.deliver_part(1, 2);
        }
        world.settle_among(&[2, 3]);
    }
    assert_eq!(world.leader(), Some(3));
}

/// Regression: a restarted leader sent other data to the only node that could win an election. That
/// node took the data for its leader's, and never campaigned.
#[test]
fn d8_partial_message_from_a_leader_that_campaigns_does_not_block_an_election() {
    let mut world = with_leader();
    world.crash(3, 0, 0);
    world.propose(1).unwrap();
    world.ready(1);
    while let Some(at) = world.wire.iter().position(|in_flight| in_flight.envelope.to.0 == 2) {
        world.deliver_at(at);
    }
    world.crash(1, 0, 0);
    world.start(1);
    world.connect(1, 2);
    assert!(world.raft(2).last_index() > world.raft(1).last_index());
    for _ in 0..10 * world.node(1).config.election_ticks {
        world.deliver_part(1, 2);
        world.tick(1);
        world.tick(2);
        world.settle_among(&[1, 2]);
    }
    assert_eq!(world.leader(), Some(2));
}

#[test]
fn d8_partial_message_confirms_neither_reads_nor_leases() {
    let mut world = with_leader_and(|config| config.lease = Some(config.lease_max()));
    let timeout = u64::from(world.node(1).config.election_ticks);
    for _ in 0..timeout {
        world.now = Micros(world.now.0 + 10_000);
        (1..=3).for_each(|id| world.tick(id));
        world.wire.clear();
        for peer in [2, 3] {
            world.deliver_part(1, peer);
            world.ready(peer);
        }
        while !world.wire.is_empty() {
            world.deliver_at(0);
        }
        world.ready(1);
    }
    assert_eq!(world.leader(), Some(1));
    assert!(!world.raft(1).has_lease());
    world.read(1).unwrap();
    world.ready(1);
    world.wire.clear();
    world.deliver_part(1, 2);
    world.ready(2);
    world.settle_among(&[1, 2]);
    assert_eq!(world.node(1).open_reads(), 1);
}

#[test]
fn a10_node_restored_from_an_old_copy_recovers_and_catches_up() {
    scripted::node_restored_from_an_old_copy_recovers_and_catches_up(&|_| {});
}

#[test]
fn a10_loss_of_an_acknowledged_uncommitted_entry_is_detected() {
    scripted::loss_of_an_acknowledged_uncommitted_entry_is_detected(&|_| {});
}

#[test]
fn a10_recovering_member_does_not_vote() {
    scripted::recovering_member_does_not_vote(&|_| {});
}

#[test]
fn a10_recovery_waits_for_its_barrier() {
    recovery_waits_for_its_barrier(&|_| {});
}

/// Node 2 loses its log, and then hears a leader that reaches no other voter. That leader may have
/// been deposed with a vote that node 2 has forgotten, so only a new commit ends the recovery.
pub(crate) fn recovery_waits_for_its_barrier(configure: &dyn Fn(&mut Config)) {
    let mut world = with_leader_and(configure);
    world.cut(1, 3);
    world.crash(2, usize::MAX, 0);
    world.lose_from(2, LogIndex(1));
    world.start(2);
    for (peer, is_recovering) in [(2, true), (3, false)] {
        world.connect(1, peer);
        for _ in 0..10 {
            world.tick(1);
            world.settle();
        }
        assert_eq!(world.raft(2).leader(), Some(NodeId(1)));
        assert_eq!(world.raft(2).recovery_id().is_some(), is_recovering);
    }
}

// Group E of the rules in `docs/internals/raft.md`: flow control.

#[test]
fn e1_window_is_empty_after_a_lost_connection_and_entries_are_sent_again() {
    let mut world = with_leader();
    world.propose(1).unwrap();
    world.ready(1);
    assert!(status(&mut world, 1, 2).inflight_bytes > 0);
    world.cut(1, 2);
    world.wire.clear();
    let after = status(&mut world, 1, 2);
    assert_eq!((after.inflight_bytes, after.state), (0, PeerState::Probe));
    assert!(!after.active);
    world.connect(1, 2);
    world.settle();
    assert_eq!(world.raft(2).applied_index(), world.nodes[0].raft.as_ref().unwrap().last_index());
}

#[test]
fn e1_replication_recovers_from_messages_lost_on_a_live_connection() {
    for lose_answers in [false, true] {
        let mut world = with_leader();
        world.propose(1).unwrap();
        world.ready(1);
        if lose_answers {
            for id in [2, 3] {
                while let Some(at) = world.wire.iter().position(|f| f.envelope.to.0 == id) {
                    world.deliver_at(at);
                }
                world.ready(id);
                world.sync(id, 9);
                world.ready(id);
            }
        }
        world.wire.clear();
        for _ in 0..100 {
            (1..=3).for_each(|id| world.tick(id));
            world.settle();
        }
        assert_eq!(world.leader(), Some(1));
        let last = world.raft(1).last_index();
        assert!((1..=3).all(|id| world.raft(id).applied_index() == last));
    }
}

#[test]
fn e1_message_of_an_earlier_connection_is_dropped() {
    let mut world = with_leader();
    world.propose(1).unwrap();
    world.ready(1);
    let old: Vec<InFlight> = std::mem::take(&mut world.wire);
    world.cut(1, 2);
    world.connect(1, 2);
    for in_flight in old.into_iter().filter(|in_flight| in_flight.envelope.to.0 == 2) {
        world.deliver(in_flight);
    }
    assert_eq!(world.raft(2).last_index(), LogIndex(1));
}

/// Only the rejection of the latest probe may lower the next index; acting on an earlier one would
/// make probing loop.
#[test]
fn e3_stale_rejection_does_not_lower_next_index() {
    scripted::stale_rejection_does_not_lower_next_index(&|_| {});
}

#[test]
fn e5_peer_gets_entries_only_while_it_has_credit() {
    let mut world = with_leader();
    world.raft(2).set_credit(0);
    for _ in 0..10 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    let proposed = world.propose(1).unwrap();
    world.settle();
    assert_eq!(world.raft(2).last_index(), proposed.index.prev());
    assert_eq!(world.raft(3).last_index(), proposed.index);
    world.raft(2).set_credit(1);
    world.settle();
    assert_eq!(world.raft(2).last_index(), proposed.index, "without waiting for a heartbeat");
}

#[test]
fn e5_leader_tracks_the_credit_of_a_quorum() {
    let mut world = with_leader();
    let majority_has = |world: &mut World, credits: [u32; 3]| {
        (1..=3).zip(credits).for_each(|(id, credit)| world.raft(id).set_credit(credit));
        for _ in 0..10 {
            (1..=3).for_each(|id| world.tick(id));
            world.settle();
        }
        assert_eq!(world.raft(2).quorum_credit_bytes(), None, "node 2 is a follower");
        world.raft(1).quorum_credit_bytes()
    };
    assert_eq!(majority_has(&mut world, [9, 7, 0]), Some(7), "two of three have this much credit");
    assert_eq!(majority_has(&mut world, [0, 7, 8]), Some(7), "the leader counts itself");
    assert_eq!(majority_has(&mut world, [9, 0, 0]), Some(0));
}

/// Regression: the last report of a stopped follower hid that the other follower was full.
#[test]
fn e5_credit_of_a_silent_follower_does_not_count() {
    let mut world = with_leader();
    (1..=3).zip([9, 8, 0]).for_each(|(id, credit)| world.raft(id).set_credit(credit));
    for (running, credit) in [(&[1, 2, 3][..], 8), (&[1, 3], 0)] {
        for _ in 0..100 {
            for id in running {
                world.tick(*id);
            }
            world.settle();
        }
        assert_eq!(world.raft(1).quorum_credit_bytes(), Some(credit));
        world.cut(1, 2);
    }
}

#[test]
fn e5_empty_entry_of_a_leader_commits_like_any_other() {
    let mut world = with_leader();
    let before = world.raft(1).commit_index();
    let proposed = world.raft(1).propose_noop().unwrap();
    assert!(world.raft(2).propose_noop().is_err());
    world.settle();
    assert_eq!(proposed.index, before.next());
    assert_eq!(world.raft(1).commit_index(), proposed.index);
    assert_eq!(world.raft(3).last_index(), proposed.index);
}

#[test]
fn e5_window_holds_its_limits_in_bytes_and_in_messages() {
    let mut world = with_leader_and(|config| {
        config.append_bytes_max = 100;
        config.window_bytes_max = 1_000;
        config.window_count_max = 4;
    });
    for _ in 0..50 {
        propose_bytes(&mut world, 50).unwrap();
    }
    world.ready(1);
    assert_eq!(entries_sent(&world, 2), [(2, 3), (4, 5), (6, 7), (8, 9)]);
    step(&mut world, 2, 1, accepted(1, 5)).unwrap();
    world.wire.clear();
    world.ready(1);
    assert_eq!(entries_sent(&world, 2), [(10, 11), (12, 13)]);
}

#[test]
fn e5_single_entry_above_the_window_travels_alone() {
    let mut world = with_leader_and(|config| {
        config.append_bytes_max = 100;
        config.window_bytes_max = 100;
    });
    for bytes in [10, 5_000, 10] {
        propose_bytes(&mut world, bytes).unwrap();
    }
    world.ready(1);
    assert_eq!(entries_sent(&world, 2), [(2, 2)]);
    let mut sent = Vec::new();
    while world.raft(2).last_index() < LogIndex(4) {
        world.settle_among(&[2]);
        sent.append(&mut entries_sent(&world, 2));
        let to_or_from = |f: &InFlight| f.from.0 != 3 && f.envelope.to.0 != 3;
        let at = world.wire.iter().position(to_or_from).unwrap();
        world.deliver_at(at);
        world.ready(1);
    }
    sent.dedup();
    assert_eq!(sent, [(2, 2), (3, 3), (4, 4)]);
}

#[test]
fn e5_proposals_above_the_limit_of_uncommitted_bytes_are_refused_until_some_commit() {
    let mut world = with_leader_and(|config| config.uncommitted_bytes_max = 10_000);
    let taken = (0..100).take_while(|_| propose_bytes(&mut world, 1_000).is_ok()).count();
    assert!((5..10).contains(&taken));
    let refused = propose_bytes(&mut world, 1_000);
    assert!(matches!(refused, Err(ProposeError::Full { .. })), "{refused:?}");
    world.settle();
    assert!(propose_bytes(&mut world, 1_000).is_ok());
}

#[test]
fn e5_oversized_payload_is_rejected() {
    let mut world = with_leader_and(|config| config.entry_bytes_max = 10);
    assert!(propose_bytes(&mut world, 10).is_ok());
    let refused = ProposeError::TooLarge { bytes: 11, bytes_max: 10 };
    assert_eq!(propose_bytes(&mut world, 11), Err(refused));
}

/// A cluster whose leader caches no entries and whose third member lags.
fn lagging() -> World {
    let mut world = with_leader_and(|config| config.cache_bytes_max = 0);
    world.cut(1, 3);
    world.cut(2, 3);
    (0..10).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle();
    world.applies_immediately = false;
    world.connect_all();
    world
}

#[test]
fn e6_entries_that_are_not_in_memory_are_read_back_one_request_at_a_time() {
    let mut world = lagging();
    world.settle();
    world.propose(1).unwrap();
    world.settle();
    assert_eq!(world.node(1).loads.len(), 1);
    assert_eq!(world.node(1).loads[0].first, LogIndex(2));
    world.answer_load(1);
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.raft(3).applied_index(), LogIndex(12));
}

/// Regression: the caller had purged the log further than the core knew. The leader asked to read
/// the same purged entries again in every event-loop iteration.
#[test]
fn e6_peer_whose_entries_are_gone_from_the_log_is_sent_a_snapshot() {
    let mut world = lagging();
    world.settle();
    world.apply(1, usize::MAX);
    world.snapshot(1, 99);
    let load = world.node(1).loads.remove(0);
    world.raft(1).loaded(load.id, None);
    assert_eq!(status(&mut world, 1, 3).state, PeerState::Snapshot);
    world.ready(1);
    assert!(world.node(1).loads.is_empty());
    assert_eq!(world.node(1).snapshot_sends.len(), 1);
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.node(3).installs, 1);
    assert_eq!(world.raft(3).applied_index(), LogIndex(11));
}

#[test]
fn e6_load_for_an_earlier_connection_is_ignored() {
    let mut world = lagging();
    world.settle();
    let load = world.node(1).loads.remove(0);
    world.cut(1, 3);
    let batches = world.node(1).disk.read(load.first, load.last, 1 << 20);
    world.raft(1).loaded(load.id, batches);
    world.connect_all();
    world.ready(1);
    assert!(entries_sent(&world, 3).is_empty());
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.raft(3).applied_index(), LogIndex(11));
}

#[test]
fn e6_committed_entries_of_an_earlier_run_are_read_back_for_applying() {
    let mut world = with_leader();
    (0..10).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle();
    world.crash(2, 9, 0);
    world.start(2);
    assert_eq!(world.raft(2).commit_index(), LogIndex(0), "the commit index is not persisted");
    world.applies_immediately = false;
    world.connect_all();
    world.settle();
    assert_eq!(world.node(2).loads.len(), 1);
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.raft(2).applied_index(), LogIndex(11));
}

#[test]
fn e6_committed_entries_come_in_bounded_chunks() {
    let mut world = with_leader_and(|config| config.committed_bytes_per_ready = 100);
    for _ in 0..10 {
        propose_bytes(&mut world, 40).unwrap();
    }
    for from in [2, 3] {
        world.ready(1);
        step(&mut world, from, 1, accepted(1, 11)).unwrap();
    }
    let mut out = Ready::default();
    let mut portions = Vec::new();
    loop {
        let more = world.raft(1).ready(&mut out);
        let Some(last) = out.committed.last().map(raft::Batch::last) else { break };
        portions.push(out.committed.iter().map(raft::Batch::len).sum::<usize>());
        assert_eq!(more, if last == LogIndex(11) { More::No } else { More::Yes });
        assert_eq!(world.raft(1).ready(&mut out), More::No);
        assert_eq!(out.committed, [], "the previous chunk is not applied yet");
        world.raft(1).applied(last);
    }
    assert_eq!(portions.iter().sum::<usize>(), 10);
    assert!(portions.iter().all(|&count| count <= 2), "{portions:?}");
}

#[test]
fn e6_apply_backlog_is_not_kept_in_memory() {
    scripted::apply_backlog_is_not_kept_in_memory(&|_| {});
}

/// A follower that lags far behind receives many entries before it learns that any of them is
/// committed.
#[test]
fn e6_follower_evicts_uncommitted_entries() {
    let mut world = World::new(5, 7, |id| {
        let mut config = Config::new(id);
        config.cache_bytes_max = 1_000;
        config
    });
    world.elect(1);
    (3..=5).for_each(|id| (1..=2).for_each(|other| world.cut(other, id)));
    for _ in 0..50 {
        propose_bytes(&mut world, 400).unwrap();
        world.settle();
    }
    assert_eq!(
        (world.raft(2).last_index(), world.raft(2).commit_index()),
        (LogIndex(51), LogIndex(1))
    );
    assert!(world.raft(2).cached_bytes() <= 1_000);
    assert!(world.raft(1).cached_bytes() > 50 * 400, "a leader keeps uncommitted entries");
    world.connect_all();
    world.settle();
    assert!((1..=5).all(|id| world.raft(id).applied_index() == LogIndex(51)));
}

/// Regression: with an unlimited cache size, the leader added its uncommitted bytes to the limit.
/// The sum overflowed to a tiny limit.
#[test]
fn e6_cache_without_a_limit_keeps_everything() {
    let mut world = with_leader_and(|config| config.cache_bytes_max = u64::MAX);
    (0..10).for_each(|_| assert!(propose_bytes(&mut world, 400).is_ok()));
    world.settle();
    assert!(world.raft(1).cached_bytes() > 10 * 400);
}

#[test]
fn e6_applied_entries_leave_the_cache_once_all_peers_have_them() {
    let mut world = with_leader_and(|config| config.retained_bytes_max = 1_000);
    (1..=2).for_each(|id| world.cut(id, 3));
    (0..10).for_each(|_| assert!(propose_bytes(&mut world, 400).is_ok()));
    world.settle();
    (1..=2).for_each(|id| world.ready(id));
    assert!(world.raft(1).cached_bytes() > 10 * 400, "node 3 still needs the entries");
    assert!(world.raft(2).cached_bytes() <= 1_000);
    world.connect_all();
    world.settle();
    assert_eq!(world.raft(3).applied_index(), LogIndex(11));
    assert!(world.raft(1).cached_bytes() <= 1_000);
}

/// Regression: entries read back from disk slightly exceeded the per-`Ready` limit, so they were
/// handed out in two parts. The next disk read did not start in the meantime.
#[test]
fn e6_next_entries_are_read_back_while_others_are_applied() {
    let mut world = with_leader_and(|config| {
        config.committed_bytes_per_ready = 100;
        config.load_bytes_max = 130;
    });
    (0..10).for_each(|_| assert!(propose_bytes(&mut world, 40).is_ok()));
    world.settle();
    world.crash(2, 9, 0);
    world.start(2);
    world.applies_immediately = false;
    world.connect_all();
    world.settle();
    world.answer_load(2);
    world.ready(2);
    let given = world.node(2).to_apply.back().expect("the load was handed out").last();
    let next: Vec<LogIndex> = world.node(2).loads.iter().map(|load| load.first).collect();
    assert_eq!(next, [given.next()]);
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.raft(2).applied_index(), LogIndex(11));
}

// Group F of the rules in `docs/internals/raft.md`: snapshots.

fn meta(term: u64, index: u64) -> SnapshotMeta {
    let membership = Membership::of_voters((1..=3).map(NodeId));
    SnapshotMeta { last: id(term, index), membership }
}

fn offer(term: u64, meta: SnapshotMeta) -> Message {
    Message::Snapshot { term: Term(term), meta, send: SendId(1) }
}

/// Creates a node with one log entry per term in `log`. Node 2 then offers it the snapshot `meta`.
/// Returns the node, the ID of the resulting install, and the node's output.
fn offered(log: &[u64], meta: &SnapshotMeta) -> (Raft, InstallId, Ready) {
    let terms = (1..).zip(log).fold(Vec::new(), |mut runs: Vec<(Term, LogIndex)>, (at, &term)| {
        if runs.last().is_none_or(|run| run.0.0 < term) {
            runs.push((Term(term), LogIndex(at)));
        }
        runs
    });
    let stored = Stored {
        hard_state: hard_state(6),
        terms,
        last_index: LogIndex(log.len() as u64),
        ..Stored::bootstrap(meta.membership.clone())
    };
    let mut raft = Raft::recover(Config::new(NodeId(1)), stored, 1).expect("a valid log");
    raft.peer_up(NodeId(2), raft::Link(1));
    raft.step(NodeId(2), raft::Link(1), offer(6, meta.clone())).expect("a valid offer");
    let mut out = Ready::default();
    raft.ready(&mut out);
    let [SnapshotOrder::Install { id, .. }] = out.snapshots[..] else { panic!("{out:?}") };
    (raft, id, out)
}

#[test]
fn f1_install_keeps_what_follows_the_snapshot_in_a_log_that_holds_its_last_entry() {
    let (mut raft, install, mut out) = offered(&[1, 1, 5, 5, 5], &meta(5, 3));
    raft.snapshot_received(install, true);
    raft.ready(&mut out);
    assert_eq!(out.write, None);
    assert_eq!((raft.commit_index(), raft.applied_index()), (LogIndex(3), LogIndex(3)));
    assert_eq!(raft.last_index(), LogIndex(5));
}

#[test]
fn f1_install_drops_a_log_that_contradicts_the_snapshot_or_ends_before_it() {
    for log in [&[1, 1, 2, 2, 2][..], &[1, 1], &[]] {
        let (mut raft, install, mut out) = offered(log, &meta(5, 3));
        raft.snapshot_received(install, true);
        raft.ready(&mut out);
        let write = out.write.take().unwrap();
        assert_eq!(write.reset, Some(meta(5, 3)));
        assert_eq!((raft.log_start(), raft.last_index()), (id(5, 3), LogIndex(3)));
        assert!(!out.messages.iter().any(|e| matched(&e.message).is_some()));
        raft.wrote(write.number);
        raft.ready(&mut out);
        let acknowledged = out.messages.iter().find_map(|e| matched(&e.message));
        assert_eq!(acknowledged, Some(3), "as soon as the reset is durable");
    }
}

#[test]
fn f1_failed_install_is_refused_and_offered_again() {
    let (mut raft, install, mut out) = offered(&[1], &meta(5, 3));
    raft.snapshot_received(install, false);
    raft.ready(&mut out);
    let [refusal] = &out.messages[..] else { panic!("{out:?}") };
    let Message::AppendReply { outcome, .. } = &refusal.message else { panic!("{refusal:?}") };
    let AppendOutcome::Rejected { prev, .. } = outcome else { panic!("{outcome:?}") };
    assert_eq!(*prev, id(5, 3));
    raft.step(NodeId(2), raft::Link(1), offer(6, meta(5, 3))).unwrap();
    raft.ready(&mut out);
    assert!(matches!(out.snapshots[..], [SnapshotOrder::Install { .. }]));
}

/// Starts a snapshot install like [`offered`], then lets time pass without leader messages until
/// the node becomes a pre-candidate.
fn offered_then_leader_silent() -> (Raft, InstallId, Ready) {
    let (mut raft, install, mut out) = offered(&[1], &meta(5, 3));
    for now in 1..=50 {
        raft.tick(Micros(now * 10_000));
    }
    raft.ready(&mut out);
    assert_eq!((raft.role(), raft.leader()), (RoleKind::PreCandidate, None));
    assert!(out.snapshots.is_empty(), "the install continues within its term");
    (raft, install, out)
}

/// Regression: a follower failed to install a snapshot, but withheld its rejection because it knew
/// no leader at that moment. The leader sends no probes during a snapshot transfer, so it waited
/// forever.
#[test]
fn f1_failed_install_is_reported_while_the_leader_is_silent() {
    let (mut raft, install, mut out) = offered_then_leader_silent();
    raft.snapshot_received(install, false);
    raft.ready(&mut out);
    let refused = out.messages.iter().find_map(|envelope| {
        let Message::AppendReply { outcome, .. } = &envelope.message else { return None };
        let AppendOutcome::Rejected { prev, .. } = outcome else { return None };
        Some(*prev)
    });
    assert_eq!(refused, Some(id(5, 3)));
}

#[test]
fn f1_install_is_acknowledged_when_a_silent_leader_returns() {
    let (mut raft, install, mut out) = offered_then_leader_silent();
    raft.snapshot_received(install, true);
    raft.ready(&mut out);
    raft.wrote(out.write.take().expect("the log is reset").number);
    raft.step(NodeId(2), raft::Link(1), heartbeat(6)).unwrap();
    raft.ready(&mut out);
    assert_eq!(out.messages.iter().find_map(|e| matched(&e.message)), Some(3));
}

#[test]
fn f1_append_that_contradicts_an_incoming_snapshot_is_an_error() {
    let (mut raft, install, mut out) = offered(&[1], &meta(5, 3));
    let append = |term| append(6, id(1, 1), 0, vec![batch(term, 2, 3)]);
    let error = raft.step(NodeId(2), raft::Link(1), append(6));
    assert_eq!(error, Err(StepError::ContradictsMatched { index: LogIndex(3) }));
    raft.step(NodeId(2), raft::Link(1), append(5)).unwrap();
    raft.snapshot_received(install, true);
    raft.ready(&mut out);
    assert_eq!((raft.last_index(), raft.commit_index()), (LogIndex(4), LogIndex(3)));
}

#[test]
fn f6_install_ends_with_its_term_and_a_late_success_is_ignored() {
    let (mut raft, install, mut out) = offered(&[1], &meta(5, 3));
    raft.step(NodeId(2), raft::Link(1), heartbeat(7)).unwrap();
    raft.ready(&mut out);
    assert_eq!(out.snapshots, [SnapshotOrder::StopInstalling { id: install }]);
    raft.snapshot_received(install, true);
    assert_eq!(raft.commit_index(), LogIndex(0));
}

#[test]
fn f6_install_ends_when_the_log_has_caught_up() {
    let (mut raft, install, mut out) = offered(&[1], &meta(1, 3));
    let message = append(6, id(1, 1), 4, vec![batch(1, 2, 3)]);
    raft.step(NodeId(2), raft::Link(1), message).unwrap();
    raft.ready(&mut out);
    assert_eq!(out.snapshots, [SnapshotOrder::StopInstalling { id: install }]);
}

#[test]
fn f6_offer_of_an_already_committed_snapshot_is_acknowledged() {
    let mut world = with_leader();
    world.propose(1).unwrap();
    world.settle();
    step(&mut world, 1, 2, offer(1, meta(1, 1))).unwrap();
    world.ready(2);
    assert!(world.node(2).installing.is_none());
    assert_eq!(sent_messages(&world, 2, 1).iter().filter_map(matched).collect::<Vec<_>>(), [2]);
}

/// A cluster whose leader (node 1) has ordered a snapshot transfer to the lagging node 3.
fn with_snapshot_send() -> World {
    let mut world = with_leader();
    world.cut(1, 3);
    world.cut(2, 3);
    (0..5).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle();
    world.crash(3, 0, 0);
    world.start(3);
    world.snapshot(1, 0);
    world.applies_immediately = false;
    world.connect_all();
    while world.node(1).snapshot_sends.is_empty() {
        world.ready(1);
        world.sync(3, 9);
        world.ready(3);
        assert!(!world.wire.is_empty());
        world.deliver_at(0);
        world.ready(1);
    }
    world
}

#[test]
fn f4_purge_floor_is_no_higher_than_a_snapshot_that_is_being_sent() {
    let mut world = with_snapshot_send();
    assert_eq!(status(&mut world, 1, 3).state, PeerState::Snapshot);
    world.offer_snapshots(1);
    let offered = world.node(1).disk.snapshot.meta.last.index;
    (0..5).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle_among(&[1, 2]);
    world.apply(1, 99);
    assert!(world.raft(1).applied_index() > offered);
    assert_eq!(world.raft(1).purge_floor(), offered);
    world.cut(1, 3);
    assert_eq!(world.raft(1).purge_floor(), world.nodes[0].raft.as_ref().unwrap().applied_index());
}

#[test]
fn f4_snapshot_that_falls_behind_the_log_is_followed_by_another() {
    let mut world = with_snapshot_send();
    world.offer_snapshots(1);
    (0..5).for_each(|_| assert!(world.propose(1).is_some()));
    world.settle_among(&[1, 2]);
    world.apply(1, 99);
    world.snapshot(1, 0);
    assert!(world.raft(1).log_start().index > LogIndex(6));
    world.applies_immediately = true;
    for _ in 0..20 {
        (1..=3).for_each(|id| world.tick(id));
        world.settle();
    }
    assert_eq!(world.node(3).installs, 2);
    assert_eq!(world.raft(3).applied_index(), LogIndex(11));
}

#[test]
fn f4_transfer_that_fails_or_loses_its_connection_is_tried_again() {
    for lose_connection in [false, true] {
        let mut world = with_snapshot_send();
        world.offer_snapshots(1);
        if lose_connection {
            world.cut(1, 3);
            world.ready(1);
            assert!(world.node(1).snapshot_sends.is_empty(), "the transfer was stopped");
            world.connect_all();
        } else {
            let send = world.node(1).snapshot_sends.remove(0).id;
            world.raft(1).snapshot_sent(NodeId(3), send, false);
            assert_eq!(status(&mut world, 1, 3).state, PeerState::Probe);
        }
        world.applies_immediately = true;
        for _ in 0..20 {
            (1..=3).for_each(|id| world.tick(id));
            world.settle();
        }
        assert_eq!(world.raft(3).applied_index(), LogIndex(6));
    }
}

/// The snapshot ends exactly at the leader's last entry. Nothing is left to send, but the peer must
/// still move to the replicate state.
#[test]
fn f5_snapshot_up_to_the_last_entry_ends_in_replication() {
    let mut world = with_snapshot_send();
    world.offer_snapshots(1);
    assert_eq!(world.raft(1).last_index(), world.nodes[0].disk.snapshot.meta.last.index);
    world.applies_immediately = true;
    world.settle();
    assert_eq!(world.node(3).installs, 1);
    assert_eq!(status(&mut world, 1, 3).state, PeerState::Replicate);
    assert!(world.node(1).snapshot_sends.is_empty());
}

#[test]
fn f5_any_acknowledgement_that_reaches_the_log_ends_a_transfer() {
    let mut world = with_snapshot_send();
    world.offer_snapshots(1);
    step(&mut world, 3, 1, accepted(1, 6)).unwrap();
    world.ready(1);
    assert_eq!(status(&mut world, 1, 3).state, PeerState::Replicate);
    assert!(world.node(1).snapshot_sends.is_empty(), "the transfer was stopped");
}

// Invalid input from callers and peers.

#[test]
fn message_that_breaks_a_rule_is_an_error_and_changes_no_log() {
    let follower = || {
        let mut world = world(3);
        world.restore(1, hard_state(2), &[1, 2]);
        step(&mut world, 2, 1, append(3, id(2, 2), 2, vec![batch(3, 3, 2)])).unwrap();
        world
    };
    let huge = u64::MAX / 2;
    let other = Membership::of_voters([NodeId(1)]);
    let other = SnapshotMeta { last: id(3, 4), membership: other };
    let no_voters = SnapshotMeta { last: id(3, 9), membership: Membership::default() };
    let garbage = |kind| {
        let garbage = Batch::new(Term(3), LogIndex(5), kind, &[Bytes::from_static(b"garbage")]);
        append(3, id(3, 4), 0, vec![garbage])
    };
    let cases = [
        (append(3, id(3, 4), 0, vec![batch(3, 6, 1)]), "not contiguous"),
        (append(3, id(3, 4), 0, vec![batch(2, 5, 1)]), "not contiguous"),
        (append(3, id(3, 4), 0, vec![batch(4, 5, 1)]), "not contiguous"),
        (append(3, id(0, 0), 0, vec![batch(3, 1, 1)]), "replaces committed entry 1"),
        (append(3, id(2, 2), 0, vec![batch(2, 3, 1)]), "replaces entry 3"),
        (append(3, id(0, 4), 0, vec![batch(1, 5, 1)]), "previous entry 4 conflicts"),
        (append(3, id(1, 4), 0, vec![]), "previous entry 4 conflicts"),
        (append(3, id(2, 0), 0, vec![]), "previous entry 0 conflicts"),
        (offer(3, meta(4, 9)), "out of range"),
        (offer(3, meta(2, 4)), "previous entry 4 conflicts"),
        (append(huge, id(0, 0), 0, vec![]), "out of range"),
        (append(3, id(0, huge), 0, vec![]), "out of range"),
        (offer(3, other), "differs from the membership"),
        (offer(3, no_voters), "entry 9 is invalid"),
        (garbage(Kind::Membership), "entry 5 is invalid"),
        (garbage(Kind::Noop), "entry 5 is invalid"),
        (garbage(Kind::Barrier), "entry 5 is invalid"),
    ];
    for (message, expected) in cases {
        let mut world = follower();
        let error = step(&mut world, 2, 1, message.clone()).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error} for {message:?}");
        assert_eq!(terms(&mut world, 1), [1, 2, 3, 3]);
    }
    let mut world = follower();
    let error = step(&mut world, 3, 1, heartbeat(3)).expect_err("two leaders");
    let (from, leader, term) = (NodeId(3), NodeId(2), Term(3));
    assert_eq!(error, StepError::TwoLeaders { from, leader, term });
}

/// Regression: a member with larger log files accepts larger entries. A follower that could not
/// store such an entry exited, and did so again after every restart.
#[test]
fn oversized_entry_is_an_error_and_is_not_appended() {
    let mut world = with_leader_and(|config| config.entry_bytes_max = 10);
    let payloads = |sizes: &[usize]| -> Vec<Bytes> {
        sizes.iter().map(|&bytes| Bytes::from(vec![7; bytes])).collect()
    };
    let batch = |sizes| Batch::new(Term(1), LogIndex(2), Kind::Normal, &payloads(sizes));
    let error = step(&mut world, 1, 2, append(1, id(1, 1), 0, vec![batch(&[9, 11, 3])]));
    assert_eq!(error, Err(StepError::TooLarge { bytes: 11, bytes_max: 10 }));
    assert_eq!(world.raft(2).last_index(), LogIndex(1));
    step(&mut world, 1, 2, append(1, id(1, 1), 0, vec![batch(&[10, 10])])).unwrap();
    assert_eq!(world.raft(2).last_index(), LogIndex(3));
}

/// Returns a member whose log is purged up to entry 10 (term 5). It still has entry 11 (term 5) and
/// entry 12 (term 6).
fn purged_member() -> Raft {
    let stored = Stored {
        hard_state: hard_state(7),
        snapshot: meta(5, 10),
        log_start: id(5, 10),
        terms: vec![(Term(5), LogIndex(11)), (Term(6), LogIndex(12))],
        last_index: LogIndex(12),
        applied: LogIndex(10),
        ..Stored::default()
    };
    let mut raft = Raft::recover(Config::new(NodeId(1)), stored, 1).expect("a valid log");
    raft.peer_up(NodeId(2), raft::Link(1));
    raft
}

#[test]
fn append_across_the_start_of_the_log_must_agree_with_it() {
    let error = purged_member()
        .step(NodeId(2), raft::Link(1), append(7, id(1, 9), 0, vec![batch(1, 10, 4)]))
        .expect_err("entry 10 has term 5");
    assert_eq!(error, StepError::ReplacesCommitted { index: LogIndex(10) });
    let mut raft = purged_member();
    let message = append(7, id(1, 9), 0, vec![batch(5, 10, 2), batch(7, 12, 1)]);
    raft.step(NodeId(2), raft::Link(1), message).unwrap();
    assert_eq!((raft.last_index(), raft.log_start()), (LogIndex(12), id(5, 10)));
}

/// A peer's message is either handled or rejected with an error. It never triggers an assertion.
#[test]
fn appends_and_offers_of_a_faulty_leader_reach_no_assertion() {
    let mut random = Random::new(11);
    let mut refused = 0;
    for _ in 0..20_000 {
        let (mut raft, mut out, mut installing) = (purged_member(), Ready::default(), None);
        for _ in 0..6 {
            let message = faulty(&mut random);
            refused += u32::from(raft.step(NodeId(2), raft::Link(1), message).is_err());
            raft.ready(&mut out);
            if let Some(write) = out.write.take() {
                raft.wrote(write.number);
            }
            for order in &out.snapshots {
                installing = match order {
                    SnapshotOrder::Install { id, .. } => Some(*id),
                    SnapshotOrder::StopInstalling { .. } => None,
                    SnapshotOrder::Send { .. } | SnapshotOrder::StopSending { .. } => {
                        panic!("a follower sends nothing")
                    }
                };
            }
            if let Some(id) = installing.take_if(|_| random.chance(40)) {
                raft.snapshot_received(id, random.chance(70));
            }
        }
    }
    assert!(refused > 1_000, "{refused}");
}

fn faulty(random: &mut Random) -> Message {
    let term = 7 + random.below(2);
    let mut prev = id(random.below(9), 7 + random.below(8));
    if random.chance(20) {
        return Message::Snapshot {
            term: Term(term),
            meta: meta(prev.term.0, prev.index.0),
            send: SendId(random.below(3)),
        };
    }
    let (first, commit) = (prev, 7 + random.below(9));
    let batches = (0..random.below(3)).map(|_| {
        let term = prev.term.0 + random.below(3);
        let batch = batch(term, prev.index.0 + 1, 1 + random.below(3));
        prev = id(term, batch.last().0);
        batch
    });
    let batches = batches.collect();
    append(term, first, commit, batches)
}

#[test]
fn unsolicited_reply_is_an_error_for_a_leader() {
    let mut world = with_leader();
    let (from, index) = (NodeId(2), LogIndex(9));
    let error = step(&mut world, 2, 1, accepted(1, 9)).expect_err("beyond the log");
    assert_eq!(error, StepError::AcknowledgesUnknown { from, index });
    let reply = Message::HeartbeatReply {
        term: Term(1),
        round: Round(99),
        sent_at: Micros(0),
        report: report(1),
    };
    assert_eq!(step(&mut world, 2, 1, reply), Err(StepError::UnknownRound { from }));
}

#[test]
fn message_from_disconnected_peer_is_dropped() {
    let mut world = with_leader();
    let before = world.raft(1).clone();
    for unconnected in [NodeId(1), NodeId(4)] {
        world.raft(1).step(unconnected, raft::Link(1), heartbeat(9)).unwrap();
    }
    assert_eq!(format!("{before:?}"), format!("{:?}", world.raft(1)));
}

#[test]
fn stale_completions_are_ignored() {
    let mut world = with_leader();
    let before = world.raft(1).clone();
    world.raft(1).loaded(LoadId(99), Some(vec![batch(1, 1, 1)]));
    world.raft(1).snapshot_received(InstallId(99), true);
    world.raft(1).snapshot_offered(SendId(99), meta(1, 1));
    world.raft(1).snapshot_sent(NodeId(2), SendId(99), false);
    world.raft(1).peer_lost(NodeId(2), raft::Link(99));
    world.raft(1).applied(LogIndex(0));
    world.raft(1).purged(id(0, 0));
    assert_eq!(format!("{before:?}"), format!("{:?}", world.raft(1)));
}

/// The expected error text, and the corruption to apply to a valid stored state.
type Damage = (&'static str, fn(&mut Stored));

#[test]
fn invalid_stored_state_is_rejected() {
    let membership = meta(0, 0).membership;
    let good = || Stored {
        hard_state: hard_state(5),
        snapshot: SnapshotMeta { last: id(2, 4), membership: membership.clone() },
        log_start: id(1, 2),
        terms: vec![(Term(2), LogIndex(3)), (Term(5), LogIndex(6))],
        last_index: LogIndex(8),
        applied: LogIndex(4),
        memberships: vec![(LogIndex(7), membership.clone())],
        faulty: vec![(LogIndex(3), LogIndex(3)), (LogIndex(5), LogIndex(8))],
        ..Stored::default()
    };
    let recover = |change: &dyn Fn(&mut Stored)| {
        let mut stored = good();
        change(&mut stored);
        Raft::recover(Config::new(NodeId(1)), stored, 1).map(|_| ())
    };
    assert_eq!(recover(&|_| {}), Ok(()));
    let cases: [Damage; 21] = [
        ("no voters", |s| s.snapshot.membership.voters.ids.clear()),
        ("voter IDs must be sorted", |s| s.snapshot.membership.voters.ids.reverse()),
        ("too many voters", |s| {
            s.snapshot.membership.voters.ids = (1..=10).map(NodeId).collect();
        }),
        ("no voters", |s| s.memberships[0].1 = Membership::default()),
        ("out of order or beyond the end", |s| s.memberships[0].0 = LogIndex(9)),
        ("out of order or beyond the end", |s| s.memberships.push(s.memberships[0].clone())),
        ("corrupt entries", |s| s.faulty[0] = (LogIndex(2), LogIndex(2))),
        ("corrupt entries", |s| s.faulty[0] = (LogIndex(4), LogIndex(3))),
        ("corrupt entries", |s| s.faulty[0] = (LogIndex(3), LogIndex(5))),
        ("corrupt entries", |s| s.faulty[1].1 = LogIndex(9)),
        ("log starts at index 3", |s| s.snapshot.last = id(1, 1)),
        ("log ends at index 3", |s| {
            s.terms.truncate(1);
            s.last_index = LogIndex(3);
        }),
        ("contradicts", |s| s.snapshot.last = id(3, 4)),
        ("entry 3 is applied", |s| s.applied = LogIndex(3)),
        ("entry 9 is applied", |s| s.applied = LogIndex(9)),
        ("entry 6 has term 5", |s| s.hard_state.term = Term(4)),
        ("entry 6 has term 2", |s| s.terms[1].0 = Term(2)),
        ("entry 3 has term 0", |s| s.terms[0].0 = Term(0)),
        ("wrong index", |s| s.terms[0].1 = LogIndex(4)),
        ("do not end at", |s| s.terms.clear()),
        ("out of range", |s| s.hard_state.term = Term(u64::MAX)),
    ];
    for (expected, change) in cases {
        let error = recover(&change).expect_err(expected);
        assert!(error.to_string().contains(expected), "{error} instead of {expected}");
    }
    let config = Config { reads_max: 0, ..Config::new(NodeId(1)) };
    let error = Raft::recover(config, good(), 1).err();
    assert!(matches!(error, Some(RecoverError::Config(_))));
}

/// A received snapshot may become durable before the node has persisted the sender's term. After a
/// restart, the node must adopt that term without a vote.
#[test]
fn snapshot_of_a_term_that_is_not_yet_durable_is_recovered_without_a_vote() {
    let stored = Stored {
        hard_state: raft::HardState { term: Term(3), vote: Some(NodeId(2)) },
        snapshot: meta(5, 9),
        log_start: id(5, 9),
        last_index: LogIndex(9),
        applied: LogIndex(9),
        ..Stored::default()
    };
    let mut raft = Raft::recover(Config::new(NodeId(1)), stored, 1).unwrap();
    let mut out = Ready::default();
    raft.ready(&mut out);
    let written = out.write.and_then(|write| write.hard_state);
    assert_eq!(written, Some(raft::HardState { term: Term(5), vote: None }));
}
