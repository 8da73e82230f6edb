//! Tests of the leader's decision about a join request. The simulator's `heal` profile tests whole
//! replacements.

use protocol::MemberChange;
use raft::{Quorums, VOTERS_MAX};

use super::super::changes::{next_membership, with_voter};
use super::super::member_table;
use super::*;
use crate::membership::{InitialMembership, KnownNodes, Member, MemberInfo};

const SECOND: u64 = 1_000_000;

/// Node 1, which has led since time 0 and replaces members after 60 s.
struct Leader {
    changes: AutomaticChanges,
    membership: Membership,
    connected: BTreeMap<NodeId, bool>,
    is_changing: bool,
    now: Micros,
}

impl Leader {
    /// A cluster of `count` voters, 60 s after the nodes `lost` were last connected.
    fn of(count: u64, lost: &[u64]) -> Leader {
        let members = (1..=count).map(|id| Member { id: NodeId(id), incarnation: 1 });
        let membership = InitialMembership::new(members.collect()).unwrap().membership();
        let add_address = Some("n{id}:1".to_owned());
        let policy =
            MemberPolicy { add_address, ..MemberPolicy::replacing_after(Micros(60 * SECOND)) };
        let mut changes = AutomaticChanges::new(Some(policy), LogIndex(0));
        changes.last_seen = (1..=count).map(|id| (NodeId(id), Micros(0))).collect();
        changes.observe_committed(&membership, Micros(0));
        let connected = (1..=count).filter(|id| !lost.contains(id)).map(|id| (NodeId(id), true));
        let (connected, now) = (connected.collect(), Micros(60 * SECOND));
        Leader { changes, membership, connected, is_changing: false, now }
    }

    /// Handles `request`, and commits the resulting change.
    fn handle(&mut self, request: &JoinRequest) -> Result<Option<Step>, Obstacle> {
        let situation = Situation {
            now: self.now,
            membership: &self.membership,
            is_changing: self.is_changing,
            has_other_copy: true,
            connected: self.connected.clone(),
        };
        let policy = self.changes.policy.as_ref().unwrap();
        let Some((step, next)) = self.changes.decide(policy, &situation, request)? else {
            return Ok(None);
        };
        self.changes.proposed(step, request, self.now);
        self.commit(next);
        Ok(Some(step))
    }

    fn commit(&mut self, next: Membership) {
        self.changes.observe_committed(&next, self.now);
        self.membership = next;
    }

    fn promote(&mut self, id: u64) {
        let table = MemberTable::from_membership(&self.membership).unwrap();
        self.commit(with_voter(&self.membership, &table, table.get(NodeId(id)).unwrap().clone()));
        self.connected.insert(NodeId(id), true);
    }

    fn operate(&mut self, change: MemberChange, joining: &[JoinRequest]) {
        let joining = joining.iter().map(|request| request.node.clone()).collect();
        let nodes = KnownNodes { joining, ..KnownNodes::default() };
        let table = member_table(&self.membership, LogIndex(0)).unwrap();
        let next = next_membership(&self.membership, &table, change, &nodes).unwrap().unwrap();
        self.commit(keep_removed(&self.membership, next));
    }

    fn voters(&self) -> Vec<u64> {
        self.membership.voters.ids.iter().map(|id| id.0).collect()
    }
}

fn request(id: u64, incarnation: u128) -> JoinRequest {
    let (member, address) = (Member { id: NodeId(id), incarnation }, format!("n{id}:1"));
    JoinRequest {
        known_addresses: vec![address.clone()],
        node: MemberInfo { member, address, becomes_voter: true },
        addresses: BTreeMap::new(),
    }
}

#[test]
fn wiped_voter_is_demoted_before_it_gets_its_new_incarnation() {
    let mut leader = Leader::of(3, &[2]);
    assert_eq!(leader.handle(&request(2, 7)), Ok(Some(Step::Demote)));
    assert_eq!((leader.voters(), &leader.membership.learners), (vec![1, 3], &vec![NodeId(2)]));
    assert_eq!(leader.handle(&request(2, 1)), Ok(None), "the old incarnation is still a member");
    assert_eq!(leader.handle(&request(2, 7)), Ok(Some(Step::Replace)));
    assert_eq!(leader.handle(&request(2, 7)), Ok(None));
    let table = MemberTable::from_membership(&leader.membership).unwrap();
    assert_eq!(table.get(NodeId(2)), Some(&request(2, 7).node));
    assert_eq!(leader.changes.report().replacements, 1);
}

#[test]
fn each_unmet_condition_prevents_a_replacement() {
    let obstacle = |spoil: fn(&mut Leader, &mut JoinRequest)| {
        let (mut leader, mut request) = (Leader::of(3, &[2]), request(2, 7));
        spoil(&mut leader, &mut request);
        leader.handle(&request).unwrap_err()
    };
    assert_eq!(obstacle(|_, it| it.node.address = "other:1".to_owned()), Obstacle::Address);
    assert_eq!(obstacle(|it, _| it.now.0 -= 1), Obstacle::Delay);
    assert_eq!(obstacle(|it, _| _ = it.connected.insert(NodeId(2), true)), Obstacle::Delay);
    assert_eq!(obstacle(|it, _| it.changes.link_changed(NodeId(2), Micros(1))), Obstacle::Delay);
    assert_eq!(obstacle(|it, _| it.changes.last_seen.clear()), Obstacle::Delay);
    assert_eq!(obstacle(|it, _| it.is_changing = true), Obstacle::Change);
    assert_eq!(obstacle(|it, _| _ = it.connected.remove(&NodeId(3))), Obstacle::Quorum);
    assert_eq!(obstacle(|it, _| _ = it.connected.insert(NodeId(3), false)), Obstacle::Unhealthy);
    assert_eq!(obstacle(|it, _| _ = it.connected.insert(NodeId(1), false)), Obstacle::Unhealthy);
    assert_eq!(
        obstacle(|it, _| it.membership.voters.quorums = Quorums::with_election(3, 3)),
        Obstacle::CustomQuorum
    );
}

#[test]
fn one_id_is_replaced_at_most_once_per_hour() {
    let mut leader = Leader::of(3, &[2]);
    leader.handle(&request(2, 7)).unwrap();
    leader.handle(&request(2, 7)).unwrap();
    leader.promote(2);
    leader.connected.remove(&NodeId(2));
    leader.now.0 += 3_599 * SECOND;
    assert_eq!(leader.handle(&request(2, 8)), Err(Obstacle::RateLimit));
    leader.now.0 += SECOND;
    assert_eq!(leader.handle(&request(2, 8)), Ok(Some(Step::Demote)));
}

#[test]
fn second_replacement_waits_until_the_first_is_promoted_or_has_gone_silent() {
    for is_promoted in [true, false] {
        let mut leader = Leader::of(5, &[4, 5]);
        for step in [Step::Demote, Step::Replace] {
            assert_eq!(leader.handle(&request(4, 7)), Ok(Some(step)));
            assert_eq!(leader.handle(&request(5, 7)), Err(Obstacle::Change));
        }
        if is_promoted {
            leader.promote(4);
        } else {
            leader.now.0 += 60 * SECOND;
        }
        assert_eq!(leader.handle(&request(5, 7)), Ok(Some(Step::Demote)));
    }
}

#[test]
fn wiped_learner_stays_a_learner() {
    let mut leader = Leader::of(3, &[]);
    leader.operate(MemberChange::Add { node: 4, votes: false }, &[request(4, 1)]);
    leader.changes.last_seen.insert(NodeId(4), Micros(0));
    assert_eq!(leader.handle(&request(4, 7)), Ok(Some(Step::Replace)));
    let table = MemberTable::from_membership(&leader.membership).unwrap();
    assert!(!table.get(NodeId(4)).unwrap().becomes_voter);
}

#[test]
fn new_id_is_added_only_at_the_address_of_the_pattern() {
    let mut leader = Leader::of(3, &[]);
    let unknown = JoinRequest { known_addresses: Vec::new(), ..request(4, 7) };
    let mut stranger = unknown.clone();
    stranger.node.address = "n5:1".to_owned();
    assert_eq!(leader.handle(&stranger), Err(Obstacle::Address));
    // The certificate was verified for another host than the one that the node claims.
    let elsewhere = JoinRequest { known_addresses: vec!["other:1".to_owned()], ..request(4, 7) };
    assert_eq!(leader.handle(&elsewhere), Err(Obstacle::Address));
    assert_eq!(leader.handle(&unknown), Ok(Some(Step::Add)));
    assert_eq!(leader.handle(&request(5, 7)), Err(Obstacle::Change));

    let mut leader = Leader::of(3, &[]);
    leader.changes.policy.as_mut().unwrap().add_address = None;
    assert_eq!(leader.handle(&unknown), Err(Obstacle::Address));
    assert_eq!(Leader::of(VOTERS_MAX as u64, &[]).handle(&request(10, 7)), Err(Obstacle::Full));
}

#[test]
fn removed_member_stays_removed_across_later_changes_until_the_operator_adds_it() {
    let mut leader = Leader::of(5, &[2]);
    leader.operate(MemberChange::Remove { node: 5 }, &[]);
    leader.operate(MemberChange::Remove { node: 4 }, &[]);
    leader.handle(&request(2, 7)).unwrap();
    leader.handle(&request(2, 7)).unwrap();
    leader.promote(2);
    assert_eq!(leader.handle(&request(4, 7)), Err(Obstacle::Removed));
    leader.operate(MemberChange::Add { node: 4, votes: true }, &[request(4, 7)]);
    leader.promote(4);
    assert_eq!(leader.voters(), [1, 2, 3, 4]);
    assert_eq!(leader.handle(&request(5, 7)), Err(Obstacle::Removed));
    assert_eq!(leader.handle(&request(5, 1)), Err(Obstacle::Removed));
}

#[test]
fn removed_members_never_overflow_the_member_table() {
    let mut leader = Leader::of(3, &[]);
    for node in (4..50).rev() {
        leader.operate(MemberChange::Add { node, votes: false }, &[request(node, 1)]);
        leader.operate(MemberChange::Remove { node }, &[]);
    }
    let table = MemberTable::from_membership(&leader.membership).unwrap();
    let ids: Vec<u64> = table.members().iter().map(|info| info.member.id.0).collect();
    assert_eq!(ids, (1..=13).collect::<Vec<_>>());
}
