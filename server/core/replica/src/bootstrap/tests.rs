//! Tests of cluster bootstrap and peer admission, which pass hello messages between the
//! `MembershipGate`s of several nodes.

use super::*;

fn none_linked(_: NodeId) -> bool {
    false
}

fn member(id: u64) -> Member {
    Member { id: NodeId(id), incarnation: u128::from(id) * 100 }
}

fn local(me: Member, listed: impl IntoIterator<Item = u64>, joins: bool) -> LocalNode {
    let listed = listed.into_iter().map(|id| (NodeId(id), format!("n{id}:1"))).collect();
    LocalNode { me, address: format!("n{}:1", me.id), listed, joins }
}

fn gate(id: u64) -> MembershipGate {
    MembershipGate::new(local(member(id), 1..=3, false), None)
}

fn joiner(me: Member) -> MembershipGate {
    MembershipGate::new(local(me, [1, 2], true), None)
}

fn info(id: u64) -> MemberInfo {
    MemberInfo { member: member(id), address: format!("n{id}:1"), becomes_voter: true }
}

fn hear(gate: &mut MembershipGate, other: &MembershipGate) -> Result<HelloOutcome, Refusal> {
    let to = gate.me().id;
    gate.handle_hello(&other.hello(to, ""))
}

fn bootstrap(gate: &mut MembershipGate, others: &[&MembershipGate]) -> LocalMembership {
    let last = others.iter().map(|other| hear(gate, other).unwrap()).last();
    let Some(HelloOutcome::Found(record)) = last else { panic!("not bootstrapped: {last:?}") };
    gate.become_member(&record);
    record
}

/// Returns three nodes that have bootstrapped a cluster.
fn cluster() -> [MembershipGate; 3] {
    let mut all = [gate(1), gate(2), gate(3)];
    let fresh = all.clone();
    for gate in &mut all {
        let me = gate.me().id;
        let others: Vec<&MembershipGate> =
            fresh.iter().filter(|other| other.me().id != me).collect();
        bootstrap(gate, &others);
    }
    all
}

#[test]
fn plaintext_node_joins_an_encrypted_member_only_by_choice() {
    let [plain, encrypted, _] = cluster();
    let encrypted = encrypted.with_storage(Storage::Encrypted);
    let new = |storage| joiner(member(4)).with_storage(storage);
    let refusal = Refusal::Unencrypted { peer: NodeId(2), id: NodeId(4) };
    assert!(refusal.is_fatal_for(NodeId(4)) && !refusal.is_fatal_for(NodeId(2)));
    assert_eq!(hear(&mut new(Storage::Plaintext), &encrypted), Err(refusal));
    assert_eq!(hear(&mut new(Storage::Plaintext), &plain), Ok(HelloOutcome::Later));
    for storage in [Storage::PlaintextByChoice, Storage::Encrypted] {
        assert_eq!(hear(&mut new(storage), &encrypted), Ok(HelloOutcome::Later));
    }
    // Existing and initial members keep their place.
    assert_eq!(hear(&mut plain.clone(), &encrypted), Ok(HelloOutcome::Linked));
    assert!(matches!(hear(&mut gate(3), &encrypted), Ok(HelloOutcome::Found(_))));
}

#[test]
fn three_nodes_bootstrap_the_same_cluster() {
    let (mut a, mut b, mut c) = (gate(1), gate(2), gate(3));
    assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Later));
    assert_eq!(a.missing_peers(), [NodeId(3)]);
    let first = bootstrap(&mut a, &[&c]);
    let second = bootstrap(&mut b, &[&a]);
    let third = bootstrap(&mut c, &[&a]);
    assert!(first == second && second == third);
    assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Linked));
}

#[test]
fn wiped_member_is_rejected() {
    let [mut a, ..] = cluster();
    let fresh = Member { id: NodeId(2), incarnation: 7 };
    let mut wiped = MembershipGate::new(local(fresh, 1..=3, false), None);
    let refusal = hear(&mut wiped, &a).unwrap_err();
    assert_eq!(refusal, Refusal::Wiped { id: NodeId(2) });
    assert!(refusal.is_fatal_for(NodeId(2)));
    assert_eq!(hear(&mut a, &wiped), Err(Refusal::Wiped { id: NodeId(2) }));
}

#[test]
fn bootstrap_uses_the_latest_incarnation_of_a_peer() {
    let (mut a, b, c) = (gate(1), gate(2), gate(3));
    assert_eq!(hear(&mut a, &b), Ok(HelloOutcome::Later));
    let restarted = Member { id: NodeId(2), incarnation: 8 };
    let b2 = MembershipGate::new(local(restarted, 1..=3, false), None);
    assert_eq!(hear(&mut a, &b2), Ok(HelloOutcome::Later));
    let record = bootstrap(&mut a, &[&c]);
    assert_eq!(record.founding.incarnation_of(NodeId(2)), Some(8));
}

#[test]
fn node_of_another_cluster_is_rejected() {
    let mut a = MembershipGate::new(local(member(1), [1, 2], false), None);
    let mut b = gate(2);
    bootstrap(&mut a, &[&b.clone()]);
    bootstrap(&mut b, &[&gate(1), &gate(3)]);
    let refusal = hear(&mut a, &b).unwrap_err();
    assert!(matches!(refusal, Refusal::WrongCluster { .. }), "{refusal}");
}

#[test]
fn wrong_address_and_unlisted_caller_are_refused() {
    let (mut a, b) = (gate(1), gate(2));
    let lost = a.handle_hello(&b.hello(NodeId(3), ""));
    assert!(matches!(lost, Err(Refusal::WrongAddress { .. })));
    let stranger = MembershipGate::new(local(member(9), [1], false), None);
    assert!(matches!(hear(&mut a, &stranger), Err(Refusal::NotListed { .. })));
    let [mut a, ..] = cluster();
    assert!(matches!(hear(&mut a, &stranger), Err(Refusal::NotListed { .. })));
}

#[test]
fn single_node_bootstraps_without_peers() {
    let alone = MembershipGate::new(local(member(1), [1], false), None);
    assert_eq!(alone.bootstrap_alone().unwrap().founding.members(), [member(1)]);
    assert!(gate(1).bootstrap_alone().is_none());
    assert!(MembershipGate::new(local(member(1), [], true), None).bootstrap_alone().is_none());
}

#[test]
fn joining_node_waits_until_a_membership_includes_it() {
    let [mut a, mut b, _] = cluster();
    let mut four = joiner(member(4));
    assert_eq!(four.dial_targets(DialScope::Nobody, none_linked), [NodeId(1), NodeId(2)]);
    assert_eq!(hear(&mut four, &gate(1)), Ok(HelloOutcome::Later));
    assert_eq!(hear(&mut a, &four), Ok(HelloOutcome::Later));
    assert_eq!(hear(&mut four, &a), Ok(HelloOutcome::Later));
    let info = a.joining(NodeId(4)).unwrap().clone();
    assert_eq!((info.member, info.address.as_str()), (member(4), "n4:1"));

    let roster = a.view().unwrap().roster.with(info);
    a.members(LogIndex(9), &roster, MemberTable::default());
    assert_eq!(a.joining(NodeId(4)), None);
    assert_eq!(
        (a.dial_targets(DialScope::Nobody, none_linked), a.address(NodeId(4))),
        (vec![NodeId(2), NodeId(3), NodeId(4)], Some("n4:1"))
    );
    let Ok(HelloOutcome::Found(record)) = hear(&mut four, &a) else {
        panic!("the node should be admitted")
    };
    assert_eq!(record.admitted, LogIndex(9));
    assert!(record.doubt.is_some());
    four.become_member(&record);
    assert_eq!(hear(&mut a, &four), Ok(HelloOutcome::Linked));
    // Node 2 does not know yet that node 4 was admitted, and node 4 has applied nothing. They still
    // link.
    assert_eq!(hear(&mut b, &four), Ok(HelloOutcome::Linked));
    assert_eq!(hear(&mut four, &b), Ok(HelloOutcome::Linked));
}

/// Regression: adding a member stored all addresses in the membership. After all nodes moved,
/// they ignored their new `--peers` and could not elect a leader.
#[test]
fn configured_address_is_a_fallback_for_the_membership_address() {
    let [mut a, two, _] = cluster();
    let moved = MemberInfo { address: "old:1".to_owned(), ..info(2) };
    a.members(LogIndex(9), &a.view().unwrap().roster.with(moved.clone()), MemberTable::default());
    assert_eq!(a.addresses(NodeId(2)), ["old:1", "n2:1"]);
    assert_eq!(a.addresses(NodeId(3)), ["n3:1"]);
    let mut b = a.clone();
    assert_eq!(a.record_address(NodeId(2), "n2:1").as_deref(), Some("old:1"));
    assert_eq!(a.record_address(NodeId(2), "n2:1"), None);
    assert_eq!(a.addresses(NodeId(2)), ["n2:1", "old:1"]);
    assert_eq!(a.nodes().addresses[&NodeId(2)], "n2:1");
    assert_eq!(a.record_address(NodeId(3), "n3:1"), None);
    assert_eq!(a.record_address(NodeId(2), "old:1"), None);
    // When node 2 connects, the address that it advertises is preferred from then on, because that
    // address matches the configuration.
    assert_eq!(hear(&mut b, &two), Ok(HelloOutcome::Linked));
    assert_eq!(b.address(NodeId(2)), Some("n2:1"));
}

/// Regression: a new node with an empty log knew only the initial members, so it did not dial its
/// leader. The leader had a larger ID and did not dial either, so the node never caught up.
#[test]
fn new_member_dials_members_that_are_not_in_its_log_yet() {
    let [mut a, b, _] = cluster();
    a.members(
        LogIndex(9),
        &MemberTable::default().with(info(4)).with(info(5)),
        MemberTable::default(),
    );
    let mut four = joiner(member(4));
    let Ok(HelloOutcome::Found(record)) = hear(&mut four, &a) else {
        panic!("the node should be admitted")
    };
    // Create a member of another cluster. Both it and node 2, which has not seen the admission,
    // then connect while the new node is still persisting its membership record.
    let mut foreign = MembershipGate::new(local(member(7), [7], false), None);
    foreign.become_member(&foreign.bootstrap_alone().unwrap());
    for other in [b, foreign] {
        assert_eq!(hear(&mut four, &other), Ok(HelloOutcome::Later));
    }
    four.become_member(&record);
    // The new node's log is empty, so the log yields only the initial members, without their
    // addresses.
    let initial = MemberTable::initial(&record.founding);
    four.members(
        LogIndex(0),
        &initial,
        initial.with(MemberInfo { address: String::new(), ..info(5) }),
    );
    assert_eq!(four.dial_targets(DialScope::Nobody, none_linked), [NodeId(5)]);
    assert_eq!(four.address(NodeId(5)), Some("n5:1"));
}

#[test]
fn removed_node_is_rejected_only_by_peers_that_know_of_the_removal() {
    let [mut a, mut b, mut c] = cluster();
    let roster = a.view().unwrap().roster.without(NodeId(3));
    a.members(LogIndex(9), &roster, MemberTable::default());
    let removed = Refusal::Removed { id: NodeId(3) };
    assert!(removed.is_fatal_for(NodeId(3)));
    assert_eq!(hear(&mut a, &c), Err(removed.clone()));
    assert_eq!(hear(&mut c, &a), Err(removed));
    assert_eq!(hear(&mut b, &c), Ok(HelloOutcome::Linked));
}

/// Regression: members stayed disconnected because neither side dialed. Examples:
///
/// - Node 3 restarted after nodes 4 and 5 had replaced nodes 1 and 2.
/// - Two removed nodes were linked only to each other.
/// - A new node 1 restarted before it had received any entries.
#[test]
fn member_without_a_leader_dials_all_known_nodes() {
    let [mut a, _, c] = cluster();
    let is_two = |id| id == NodeId(2);
    assert_eq!(c.dial_targets(DialScope::Nobody, none_linked), []);
    assert_eq!(c.dial_targets(DialScope::Everybody, none_linked), [NodeId(1), NodeId(2)]);
    assert_eq!(c.dial_targets(DialScope::Members, is_two), [NodeId(1)]);
    let info_of =
        |id| MemberInfo { member: member(id), address: format!("n{id}:1"), becomes_voter: false };
    a.members(LogIndex(9), &MemberTable::default().with(info_of(4)), MemberTable::default());
    assert_eq!(a.dial_targets(DialScope::Everybody, is_two), [NodeId(2), NodeId(3), NodeId(4)]);
    // Make node 5 a member of a cluster that no longer has its configured peers, nodes 1 and 2. It
    // dials those nodes only if it has no leader, not if it leads.
    let mut five = joiner(member(5));
    let roster = MemberTable::default().with(info_of(5)).with(info_of(4));
    let known = ClusterView { roster, ..a.view().unwrap().clone() };
    five.become_member(&LocalMembership::initial(known.founding.clone()));
    five.members(known.index, &known.roster, known.roster.clone());
    assert_eq!(five.dial_targets(DialScope::Members, none_linked), [NodeId(4)]);
    assert_eq!(
        five.dial_targets(DialScope::Everybody, none_linked),
        [NodeId(1), NodeId(2), NodeId(4)]
    );
}

#[test]
fn duplicate_node_id_is_rejected() {
    let [mut a, ..] = cluster();
    let duplicate =
        MembershipGate::new(local(Member { id: NodeId(1), incarnation: 5 }, 1..=3, false), None);
    assert_eq!(hear(&mut a, &duplicate), Err(Refusal::Namesake { id: NodeId(1) }));
}

/// Regression: node 1 bootstrapped a single-node cluster and was replaced. Its replacement had
/// an empty log, used the initial membership, and elected itself.
#[test]
fn replacement_of_an_initial_member_starts_in_recovery() {
    let mut a = gate(2);
    bootstrap(&mut a, &[&gate(1), &gate(3)]);
    let mut fresh = joiner(Member { id: NodeId(1), incarnation: 7 << 64 });
    assert_eq!(hear(&mut a, &fresh), Ok(HelloOutcome::Later));
    let info = a.joining(NodeId(1)).unwrap().clone();
    a.members(LogIndex(9), &a.view().unwrap().roster.with(info), MemberTable::default());
    let Ok(HelloOutcome::Found(record)) = hear(&mut fresh, &a) else {
        panic!("the node should be admitted")
    };
    assert_eq!(record.doubt, Some(RecoveryId(7)));
    // An initial member has no earlier votes or acknowledgements, so it may vote without going
    // through recovery.
    let Ok(HelloOutcome::Found(record)) = hear(&mut gate(3), &a) else {
        panic!("the node should be admitted")
    };
    assert_eq!(record.doubt, None);
}

/// Regression: an added learner was still listed as waiting to join, as if another node had its ID.
#[test]
fn admitted_learner_is_no_longer_waiting() {
    let [mut a, ..] = cluster();
    assert_eq!(hear(&mut a, &joiner(member(4))), Ok(HelloOutcome::Later));
    let info = MemberInfo { becomes_voter: false, ..a.joining(NodeId(4)).unwrap().clone() };
    a.members(LogIndex(9), &a.view().unwrap().roster.with(info), MemberTable::default());
    assert_eq!(a.joining(NodeId(4)), None);
}

#[test]
fn wiped_node_that_joins_waits_for_its_replacement() {
    let [mut a, ..] = cluster();
    let fresh = Member { id: NodeId(2), incarnation: 7 };
    let mut wiped = joiner(fresh);
    assert_eq!(hear(&mut a, &wiped), Ok(HelloOutcome::Later));
    assert_eq!(hear(&mut wiped, &a), Ok(HelloOutcome::Later));
    let info = a.joining(NodeId(2)).unwrap().clone();
    let roster = a.view().unwrap().roster.with(info);
    a.members(LogIndex(9), &roster, MemberTable::default());
    assert!(matches!(hear(&mut wiped, &a), Ok(HelloOutcome::Found(_))));
}

const AUTOMATIC: BootstrapPolicy = BootstrapPolicy { is_automatic: true, cluster_id: None };

/// An empty node with automatic replacement that lists the nodes `1..=count`.
fn automatic(id: u64, count: u64) -> MembershipGate {
    let me = Member { id: NodeId(id), incarnation: 7 };
    MembershipGate::new(local(me, 1..=count, false), None).with_policy(AUTOMATIC)
}

#[test]
fn empty_node_that_hears_of_a_cluster_asks_to_join() {
    let mut first = cluster()[0].clone().with_policy(AUTOMATIC);
    for (id, expected) in [(2, "replace member 2"), (4, "member add 4")] {
        let mut empty = automatic(id, 5);
        assert_eq!(hear(&mut first, &empty), Ok(HelloOutcome::Later));
        assert_eq!(first.join_request(&empty.hello(NodeId(1), "")), None);
        assert_eq!(hear(&mut empty, &first), Ok(HelloOutcome::Later));
        let hello = empty.hello(NodeId(1), "");
        assert_eq!(first.join_request(&hello).unwrap().node.member, empty.me());
        assert_eq!(cluster()[0].join_request(&hello), None, "the policy is off by default");
        assert!(empty.waiting_for().unwrap().contains(expected), "{:?}", empty.waiting_for());
    }
}

#[test]
fn wiped_majority_does_not_bootstrap_whether_or_not_the_survivor_answers() {
    let (mut first, second) = (automatic(1, 3), automatic(2, 3));
    assert_eq!(hear(&mut first, &second), Ok(HelloOutcome::Later));
    assert!(first.waiting_for().unwrap().ends_with("waiting for nodes 3"));
    assert_eq!(hear(&mut first, &cluster()[2]), Ok(HelloOutcome::Later));
    assert!(first.waiting_for().unwrap().contains("node 2 has no data either"));
    assert_eq!(hear(&mut first, &automatic(3, 3)), Ok(HelloOutcome::Later));
}

/// If node 3 bootstrapped too, nodes 1 and 2 and nodes 3 to 5 would each be a majority.
#[test]
fn only_the_lowest_id_bootstraps_so_that_lists_of_two_lengths_form_one_cluster() {
    let [mut first, second, mut third] = [automatic(1, 3), automatic(2, 3), automatic(3, 5)];
    for other in [&first, &second, &automatic(4, 5), &automatic(5, 5)] {
        assert_eq!(hear(&mut third, other), Ok(HelloOutcome::Later));
    }
    let record = bootstrap(&mut first, &[&second, &third]);
    assert_eq!(hear(&mut third, &first), Ok(HelloOutcome::Found(record)));
}

/// Regression test: after the loss of all disks, the advice was to ask the lost cluster for
/// admission.
#[test]
fn joining_node_that_finds_only_empty_peers_recommends_a_restore() {
    let mut first = joiner(member(1));
    assert!(first.waiting_for().unwrap().contains("holdfast member add 1"));
    assert_eq!(hear(&mut first, &joiner(member(2))), Ok(HelloOutcome::Later));
    let advice = "node 2 has no data either; check that the members are reachable; only if all \
                  data is lost, restart";
    assert!(first.waiting_for().unwrap().contains(advice));
}

#[test]
fn node_with_a_cluster_id_never_bootstraps_and_rejects_other_clusters() {
    let member = cluster()[2].clone();
    let pinned = |id, cluster_id| {
        automatic(id, 3).with_policy(BootstrapPolicy { cluster_id: Some(cluster_id), ..AUTOMATIC })
    };
    let id = member.view().unwrap().founding.cluster_id();
    let (mut with_id, mut without_id) = (pinned(1, id), automatic(1, 3));
    for other in [2, 3] {
        assert_eq!(hear(&mut with_id, &automatic(other, 3)), Ok(HelloOutcome::Later));
        assert_eq!(hear(&mut without_id, &pinned(other, id)), Ok(HelloOutcome::Later));
    }
    assert!(with_id.waiting_for().unwrap().contains("nodes 2, 3 have no data either"));
    assert_eq!(hear(&mut with_id, &member), Ok(HelloOutcome::Later));
    assert!(hear(&mut pinned(1, ClusterId(1)), &member).unwrap_err().is_fatal_for(NodeId(1)));
}
