//! A message from an earlier term has no effect in any role (`docs/internals/raft.md`, rule B2).

use bytes::Bytes;
use raft::simulated::id;
use raft::simulated::scripted::{self, begin_election};
use raft::simulated::world::World;
use raft::{
    AppendOutcome, Batch, Kind, Link, LogIndex, Message, Micros, NodeId, PeerReport, Raft,
    ReadToken, Ready, RoleKind, Round, SendId, SnapshotMeta, Term,
};

const STALE: Term = Term(1);

/// One message of each kind from term 1, with contents that would have an effect in their term.
fn stale_messages(raft: &Raft) -> Vec<Message> {
    let (term, last, far) = (STALE, raft.last_index(), id(1, 99));
    let report = PeerReport { last_index: last, credit_bytes: 0, doubt: None };
    let batches = vec![Batch::new(term, LogIndex(2), Kind::Normal, &[Bytes::from("stale")])];
    let (round, sent_at) = (Round(99), Micros(99));
    let meta = SnapshotMeta { last: far, membership: raft.membership().clone() };
    let rejected = AppendOutcome::Rejected { prev: id(1, 1), hint: id(0, 0) };
    let mut messages = vec![
        Message::Append { term, prev: id(1, 1), commit: LogIndex(2), batches },
        Message::AppendReply {
            term,
            outcome: AppendOutcome::Accepted { match_index: last },
            report,
        },
        Message::AppendReply { term, outcome: rejected, report },
        Message::Heartbeat { term, commit: last, match_index: LogIndex(99), round, sent_at },
        Message::HeartbeatReply { term, round, sent_at, report },
        Message::PreVote { term, last: far },
        Message::Snapshot { term, meta, send: SendId(1) },
        Message::TimeoutNow { term },
        Message::Read { term, request: 1 },
    ];
    for flag in [false, true] {
        messages.push(Message::PreVoteReply { term, granted: flag });
        messages.push(Message::Vote { term, last: far, transfer: flag });
        messages.push(Message::VoteReply { term, granted: flag });
    }
    messages.extend((1..5).map(|request| Message::ReadReply { term, request, index: Some(last) }));
    messages
}

/// Checks that each stale message causes nothing but a reply with the current term.
fn expect_no_effect(world: &mut World, role: RoleKind) {
    world.raft(2).read(ReadToken(u64::MAX)).ok();
    let mut before = world.raft(2).clone();
    before.ready(&mut Ready::default());
    assert!(before.role() == role && before.term() > STALE, "{}", world.describe());
    let view = |raft: &Raft| {
        let peers: Vec<_> = raft.peers().collect();
        let log = (raft.commit_index(), raft.last_index(), raft.recovery_id());
        (raft.role(), raft.term(), raft.leader(), log, peers, raft.quorum_credit_bytes())
    };
    for from in [1, 3].map(NodeId) {
        let link: Link = world.node(2).links[&from];
        for message in stale_messages(&before) {
            let (mut raft, mut out) = (before.clone(), Ready::default());
            raft.step(from, link, message.clone()).expect("a stale message is no error");
            raft.ready(&mut out);
            assert_eq!(view(&raft), view(&before), "{role:?}: {message:?}");
            for reply in std::mem::take(&mut out.messages) {
                assert_eq!((reply.to, reply.message.term()), (from, before.term()));
                assert!(!raft::simulated::messages::granted(&reply.message), "{message:?}");
            }
            assert_eq!(out, Ready::default(), "{role:?}: {message:?}");
        }
    }
}

fn after_term_1() -> World {
    let mut world = World::new(3, 7, raft::Config::new);
    world.elect(1);
    world
}

#[test]
fn follower_ignores_messages_of_an_earlier_term() {
    let mut world = after_term_1();
    world.elect(3);
    expect_no_effect(&mut world, RoleKind::Follower);
}

#[test]
fn candidate_ignores_messages_of_an_earlier_term() {
    let mut world = after_term_1();
    begin_election(&mut world, 2, 3);
    expect_no_effect(&mut world, RoleKind::Candidate);
}

#[test]
fn pre_candidate_ignores_messages_of_an_earlier_term() {
    let mut world = after_term_1();
    begin_election(&mut world, 2, 3);
    world.campaign(2);
    world.ticks(2, 50);
    expect_no_effect(&mut world, RoleKind::PreCandidate);
}

#[test]
fn leader_ignores_messages_of_an_earlier_term() {
    let mut world = after_term_1();
    world.elect(2);
    world.propose(2).unwrap();
    world.settle_among(&[2]);
    expect_no_effect(&mut world, RoleKind::Leader);
}

#[test]
fn vote_that_is_delayed_until_the_next_election_does_not_count() {
    scripted::delayed_vote_does_not_count_in_the_next_election(&|_| {});
}

#[test]
fn follower_with_a_shorter_timeout_grants_no_lease() {
    scripted::lease_is_granted_only_within_the_followers_timeout(&|_| {});
}
