//! Liveness under lasting partitions: whenever a quorum is mutually connected, a leader commits
//! within a bound and stays in office (`docs/internals/raft.md`, "Liveness").
//!
//! Only random waits end a series of split votes, so no fixed time covers every seed. Split votes
//! therefore have their own limits: on the duration of each, on their number and on their rate.
//!
//! The graphs of three and five voters are enumerated up to symmetry. A seed assigns the node IDs,
//! the lengths of the logs and the link delays. `RAFT_TOPOLOGY_ROUNDS=N` runs N seeds per case.

use std::collections::BTreeSet;

use raft::RoleKind;
use raft::simulated::random::Random;
use raft::simulated::timed::{SECOND, Timed};

/// The one-way delays that a link can have, in ticks.
const DELAYS: [u64; 6] = [0, 0, 1, 1, 4, 15];
/// The time in which a cluster must settle on its leader, excluding the terms with a split vote.
const SETTLE_TICKS: u64 = 4 * SECOND;
/// The time for which it must then keep that leader. Exceeds the longest wait of a candidate.
const STAY_TICKS: u64 = 5 * SECOND;
/// The limit on split votes in one case. From the fourth on, candidates wait between 2 and 4 s, and
/// collide again if their timers expire within one link delay: a chance of 15% at 150 ms.
const SPLIT_VOTES_MAX: u64 = 10;

/// The directions in which messages arrive, between vertices that are numbered from 0.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Graph {
    size: usize,
    arcs: BTreeSet<(usize, usize)>,
}

/// How the nodes learn of the partition.
#[derive(Clone, Copy, Debug)]
enum Onset {
    /// The links lose messages, and the connections stay open.
    Silent,
    /// The connections of the broken links close.
    Reset,
    /// All nodes restart within the partition.
    Restart,
}

const ONSETS: [Onset; 3] = [Onset::Silent, Onset::Reset, Onset::Restart];

impl Graph {
    fn undirected(size: usize, edges: impl IntoIterator<Item = (usize, usize)>) -> Graph {
        Graph { size, arcs: edges.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect() }
    }

    /// Returns one graph of each class that differs only in the numbering of the vertices. Vertex 0,
    /// the old leader, keeps its number.
    fn all(size: usize) -> Vec<Graph> {
        let orders = orders(size);
        let mut known = BTreeSet::new();
        let mut classes = Vec::new();
        for bits in 0..1_u32 << pairs(size).count() {
            let edges = pairs(size).zip(0..).filter(|(_, bit)| (bits >> bit) & 1 == 1);
            let graph = Graph::undirected(size, edges.map(|(edge, _)| edge));
            if !known.contains(&graph) {
                known.extend(orders.iter().map(|order| graph.renumbered(order)));
                classes.push(graph);
            }
        }
        classes
    }

    /// Returns a graph in which each link works, fails, or fails in one direction with a chance of
    /// `one_way_percent`.
    fn sampled(size: usize, one_way_percent: u64, random: &mut Random) -> Graph {
        let mut arcs = BTreeSet::new();
        for (a, b) in pairs(size) {
            if random.chance(one_way_percent) {
                arcs.insert(random.one_of(&[(a, b), (b, a)]));
            } else if random.chance(60) {
                arcs.extend([(a, b), (b, a)]);
            }
        }
        Graph { size, arcs }
    }

    fn renumbered(&self, order: &[usize]) -> Graph {
        Graph {
            size: self.size,
            arcs: self.arcs.iter().map(|&(a, b)| (order[a], order[b])).collect(),
        }
    }

    fn is_mutual(&self, a: usize, b: usize) -> bool {
        self.arcs.contains(&(a, b)) && self.arcs.contains(&(b, a))
    }

    fn has_connected_quorum(&self) -> bool {
        let is_connected = |set: u32| {
            let is_inside = |&(a, b): &(usize, usize)| (set >> a) & (set >> b) & 1 == 1;
            pairs(self.size).filter(is_inside).all(|(a, b)| self.is_mutual(a, b))
        };
        let is_quorum = |set: &u32| 2 * set.count_ones() as usize > self.size;
        (0..1_u32 << self.size).filter(is_quorum).any(is_connected)
    }
}

fn pairs(size: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..size).flat_map(move |a| (a + 1..size).map(move |b| (a, b)))
}

/// Returns all permutations of `0..size` that begin with 0.
fn orders(size: usize) -> Vec<Vec<usize>> {
    (1..size).fold(vec![vec![0]], |orders, vertex| {
        let extended = |order: &Vec<usize>, at| [&order[..at], &[vertex], &order[at..]].concat();
        orders.iter().flat_map(|order| (1..=vertex).map(move |at| extended(order, at))).collect()
    })
}

fn rounds() -> u64 {
    std::env::var("RAFT_TOPOLOGY_ROUNDS").map_or(1, |text| text.parse().expect("a number"))
}

/// Returns a serving cluster and the node ID of each vertex. The follower at vertex `v` lacks the
/// leader's last `lags[v - 1]` entries.
fn with_lags(lags: &[u64], seed: u64, random: &mut Random) -> (Timed, Vec<u64>) {
    let mut cluster = Timed::new(lags.len() as u64 + 1, seed, &|_| {});
    cluster.until_commit(SECOND);
    cluster.proposal_interval = u64::MAX;
    cluster.run(6);
    let leader = cluster.leader();
    let mut ids = vec![leader];
    for follower in cluster.world.ids().into_iter().filter(|&id| id != leader) {
        ids.insert(1 + random.index(ids.len()), follower);
    }
    for left in (1..=lags.iter().copied().max().unwrap_or(0)).rev() {
        for (&follower, _) in ids[1..].iter().zip(lags).filter(|(_, lag)| **lag >= left) {
            cluster.routes.insert((leader, follower), None);
        }
        cluster.world.propose(leader).expect("the node leads");
        cluster.run(1);
    }
    (cluster, ids)
}

fn partition(cluster: &mut Timed, ids: &[u64], graph: &Graph, onset: Onset, random: &mut Random) {
    if matches!(onset, Onset::Restart) {
        for &id in ids {
            cluster.world.crash(id, 0, 0);
            cluster.world.start(id);
        }
        cluster.world.connect_all();
    }
    for (a, b) in pairs(graph.size) {
        let delay = random.one_of(&DELAYS);
        for (from, to) in [(a, b), (b, a)] {
            let route = graph.arcs.contains(&(from, to)).then_some(delay);
            cluster.routes.insert((ids[from], ids[to]), route);
        }
        if matches!(onset, Onset::Reset) && !graph.is_mutual(a, b) {
            cluster.world.cut(ids[a], ids[b]);
        }
    }
}

/// Runs `cluster` for [`SETTLE_TICKS`] plus the duration of its split votes, and returns their
/// number. A split vote is a term with several candidates and no leader.
fn settle(cluster: &mut Timed, case: &str) -> u64 {
    let (mut deadline, mut split_votes) = (cluster.now + SETTLE_TICKS, 0);
    loop {
        let (term, start) = (cluster.term(), cluster.now);
        let (mut candidates, mut has_leader, mut is_split) = (BTreeSet::new(), false, false);
        while cluster.term() == term {
            let nodes = cluster.world.nodes.iter().filter_map(|node| node.raft.as_ref());
            for raft in nodes.filter(|raft| raft.term().0 == term) {
                candidates.extend((raft.role() == RoleKind::Candidate).then(|| raft.id()));
                has_leader |= raft.role() == RoleKind::Leader;
            }
            is_split = candidates.len() > 1 && !has_leader;
            if cluster.now >= deadline && !is_split {
                return split_votes;
            }
            assert!(cluster.now - start < STAY_TICKS, "no election follows a split vote: {case}");
            cluster.run(1);
        }
        if is_split {
            deadline += cluster.now - start;
            split_votes += 1;
            assert!(split_votes <= SPLIT_VOTES_MAX, "the candidates keep colliding: {case}");
        }
    }
}

/// Checks that `cluster` settles on a leader, which then commits every second in the same term.
/// Returns the number of split votes.
fn expect_stable_leader(cluster: &mut Timed, case: &str) -> u64 {
    cluster.proposal_interval = 40;
    let split_votes = settle(cluster, case);
    let settled = (cluster.world.leader(), cluster.term());
    for _ in 0..STAY_TICKS / SECOND {
        assert!(cluster.run(SECOND) > 0, "no commit: {case}\n{}", cluster.world.describe());
        assert_eq!((cluster.world.leader(), cluster.term()), settled, "{case}");
    }
    split_votes
}

/// Checks the numbers of split votes of several cases. Fewer than 1% of the cases have any.
fn expect_rare(split_votes: &[u64]) {
    let (total, cases) = (split_votes.iter().sum::<u64>(), split_votes.len() as u64);
    assert!(total <= 2 + cases / 30, "{total} split votes in {cases} cases");
}

/// Checks one case, and returns its number of split votes.
fn check(graph: &Graph, onset: Onset, seed: u64) -> u64 {
    let mut random = Random::new(seed);
    let lags: Vec<u64> = (1..graph.size).map(|_| random.below(4)).collect();
    let (mut cluster, ids) = with_lags(&lags, seed, &mut random);
    partition(&mut cluster, &ids, graph, onset, &mut random);
    let case = format!("seed {seed}, {onset:?}, IDs {ids:?}, lags {lags:?}, {graph:?}");
    expect_stable_leader(&mut cluster, &case)
}

/// Checks each graph with a connected quorum after each onset, and returns their number.
fn check_all(graphs: &[Graph]) -> usize {
    let live: Vec<&Graph> = graphs.iter().filter(|graph| graph.has_connected_quorum()).collect();
    let cases = live.iter().flat_map(|graph| ONSETS.map(|onset| (graph, onset)));
    let mut split_votes = Vec::new();
    for ((graph, onset), number) in cases.zip(0..) {
        split_votes.extend((0..rounds()).map(|round| check(graph, onset, (round << 32) | number)));
    }
    expect_rare(&split_votes);
    live.len()
}

fn check_samples(size: usize, one_way_percent: u64, count: u64) {
    let mut random = Random::new(size as u64 + one_way_percent);
    let graphs = std::iter::repeat_with(|| Graph::sampled(size, one_way_percent, &mut random));
    let mut split_votes = Vec::new();
    for (graph, seed) in graphs.filter(Graph::has_connected_quorum).zip(0..count * rounds()) {
        split_votes.push(check(&graph, Random::new(seed).one_of(&ONSETS), seed));
    }
    expect_rare(&split_votes);
}

#[test]
fn connected_quorum_of_three_voters_has_a_stable_leader_in_every_graph() {
    let graphs = Graph::all(3);
    assert_eq!((graphs.len(), check_all(&graphs)), (6, 5));
}

#[test]
fn connected_quorum_of_five_voters_has_a_stable_leader_in_every_graph() {
    let graphs = Graph::all(5);
    assert_eq!((graphs.len(), check_all(&graphs)), (90, 55));
}

#[test]
fn connected_quorum_has_a_stable_leader_beside_one_way_links() {
    check_samples(3, 50, 20);
    check_samples(5, 40, 40);
}

#[test]
fn connected_quorum_of_seven_voters_has_a_stable_leader() {
    check_samples(7, 0, 15);
    check_samples(7, 30, 15);
}

/// Regression: the only electable node discarded its pre-votes whenever the old leader, which had a
/// longer log but reached no other node, answered with a request of its own.
#[test]
fn longer_log_that_cannot_win_does_not_block_its_only_neighbor() {
    let graph = Graph::undirected(5, [(0, 1), (1, 2), (1, 3), (2, 3)]);
    for (onset, seed) in ONSETS.into_iter().zip(0..) {
        let mut random = Random::new(seed);
        let (mut cluster, ids) = with_lags(&[1, 2, 2, 2], seed, &mut random);
        partition(&mut cluster, &ids, &graph, onset, &mut random);
        cluster.delay = 1;
        cluster.routes.extend([((ids[0], ids[1]), Some(0)), ((ids[1], ids[0]), Some(0))]);
        expect_stable_leader(&mut cluster, &format!("{onset:?}"));
    }
}

/// Regression: a fixed deadline rejected this case, which commits after 5.4 s. Vertices 3 and 4
/// cannot reach each other, and each needs the votes of 1 and 2. Each is next to one of these voters
/// and 150 ms from the other, so they split the vote until their waits differ by more than that.
#[test]
fn candidates_that_cannot_reach_each_other_stop_splitting_the_vote() {
    let graph = Graph::undirected(5, [(0, 1), (1, 2), (1, 3), (1, 4), (2, 3), (2, 4)]);
    assert_eq!(check(&graph, Onset::Reset, 68_719_476_863), 3);
}

/// No quorum is mutually connected, but one node reaches all others and may have the highest ID.
#[test]
fn center_of_a_star_leads_if_its_log_is_up_to_date() {
    let graph = Graph::undirected(5, [(0, 1), (1, 2), (1, 3), (1, 4)]);
    for seed in 0..12 {
        let mut random = Random::new(seed);
        let (mut cluster, ids) = with_lags(&[0; 4], seed, &mut random);
        partition(&mut cluster, &ids, &graph, Onset::Restart, &mut random);
        expect_stable_leader(&mut cluster, &format!("seed {seed}"));
        assert_eq!(cluster.leader(), ids[1]);
    }
}
