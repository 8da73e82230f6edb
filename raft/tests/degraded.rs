//! The cluster keeps committing while disks, links or processes stay slow
//! (`docs/internals/raft.md`, rules D7, D10 and D11).

use std::collections::BTreeSet;

use raft::simulated::timed::{SECOND, Timed};
use raft::{Config, Micros, ReadError, RoleKind};

const SEEDS: std::ops::Range<u64> = 0..4;
const TIMEOUT_MIN: Micros = Micros(250_000);

type Configure<'a> = &'a dyn Fn(&mut Config);

/// Regression: an election needs two durable writes in sequence, and the timer expired during them.
/// With 300 ms flushes, no leader was ever elected.
fn slow_disks_elect(configure: Configure<'_>) {
    for (count, flush) in [3, 5].into_iter().flat_map(|count| [30, 80, 200].map(|it| (count, it))) {
        for seed in SEEDS {
            let mut cluster = Timed::serving(count, seed, configure);
            let term = cluster.term();
            for (host, extra) in cluster.hosts.iter_mut().zip(0..) {
                host.flush = flush + (seed + extra) % 4;
            }
            assert!(cluster.run(5 * flush + seed * flush / 4) >= 2);
            assert_eq!(cluster.term(), term);
            cluster.world.crash(cluster.leader(), 0, 0);
            cluster.until_commit(SECOND + 6 * flush);
            assert_eq!(cluster.term(), term + 1, "{count} nodes, {flush} ticks, seed {seed}");
        }
    }
}

/// Regression: a leader resigned after a short stall, even if no other voter was healthier or
/// existed.
fn common_stalls_cause_no_election(configure: Configure<'_>) {
    for (count, stall) in
        [1, 2, 3, 5].into_iter().flat_map(|count| [60, 100, 400].map(|it| (count, it)))
    {
        let mut cluster = Timed::serving(count, 7, configure);
        let (leader, term) = (cluster.leader(), cluster.term());
        // The leader's stall begins earlier and ends later than those of its followers.
        for lead in [0, 1, 6, 12] {
            cluster.host(leader).stalled_until = cluster.now + stall + 2 * lead;
            cluster.run(lead);
            let end = cluster.now + stall;
            cluster
                .hosts
                .iter_mut()
                .for_each(|host| host.stalled_until = host.stalled_until.max(end));
            assert!(cluster.run(stall + 2 * SECOND) > 0);
            assert_eq!((cluster.world.leader(), cluster.term()), (Some(leader), term));
        }
    }
}

/// Regression: each pause of the leader caused an election.
fn repeated_pauses_stop_causing_elections(configure: Configure<'_>) {
    for (count, seed) in [(3, 1), (3, 2), (5, 3), (5, 4)] {
        let mut cluster = Timed::serving(count, seed, configure);
        cluster.proposal_interval = 90;
        let pause_each = |cluster: &mut Timed| {
            let mut commits = 0;
            for id in 1..=count {
                cluster.host(id).paused_until = cluster.now + 70;
                commits += cluster.run(SECOND);
            }
            assert!(commits > 0);
            cluster.term()
        };
        let (first, adapted) = (cluster.term(), pause_each(&mut cluster));
        assert!(adapted <= first + 2, "{first} to {adapted}");
        for _ in 0..70 / count {
            assert_eq!(pause_each(&mut cluster), adapted);
        }
    }
}

/// Regression: each outage of the links caused an election. After 0.3 s without packets, TCP's
/// retransmission backoff delays messages by about 0.65 s.
fn repeated_link_outages_stop_causing_elections(configure: Configure<'_>) {
    for (count, seed) in [(3, 1), (5, 2)] {
        let mut cluster = Timed::serving(count, seed, configure);
        cluster.proposal_interval = 90;
        let outage = |cluster: &mut Timed| {
            cluster.dropping_until = cluster.now + 65;
            assert!(cluster.run(2 * SECOND) > 0);
            cluster.term()
        };
        let (first, adapted) = (cluster.term(), outage(&mut cluster));
        assert!(adapted <= first + 2, "{first} to {adapted}");
        for _ in 0..35 {
            assert_eq!(outage(&mut cluster), adapted);
        }
    }
}

/// Regression: with a round trip longer than the election timeout, votes arrived too late.
fn slow_links_elect(configure: Configure<'_>) {
    for (count, delay) in [(3, 20), (3, 50), (5, 50), (3, 150)] {
        for seed in SEEDS {
            let mut cluster = Timed::new(count, seed, configure);
            cluster.delay = delay;
            cluster.until_commit(2 * SECOND + 20 * delay);
            let term = cluster.term();
            assert!(term <= 6, "{count} nodes, {delay} ticks, seed {seed}: term {term}");
            assert!(cluster.run(20 * delay) >= 5);
            assert_eq!(cluster.term(), term);
        }
    }
}

/// Regression: a follower failed its reads after one election timeout, although its leader was only
/// far away.
fn follower_reads_over_slow_links(configure: Configure<'_>) {
    let mut cluster = Timed::serving(3, 7, configure);
    let follower = cluster.leader() % 3 + 1;
    for delay in 1..=20 {
        cluster.delay = delay;
        cluster.run(5);
    }
    cluster.world.read(follower).expect("the follower knows its leader");
    cluster.run(5 * cluster.delay);
    let outcomes = cluster.world.node(follower).read.iter().map(|read| read.outcome.err());
    assert_eq!(outcomes.collect::<Vec<Option<ReadError>>>(), [None]);
}

/// Regression: a transfer timed out before a slow target had stored the last entries.
fn transfer_waits_for_slow_disks(configure: Configure<'_>) {
    let mut cluster = Timed::serving(3, 7, configure);
    cluster.hosts.iter_mut().for_each(|host| host.flush = 45);
    cluster.run(2 * SECOND + 10);
    let (leader, term) = (cluster.leader(), cluster.term());
    let target = cluster.world.raft(leader).transfer(None).expect("a follower can take over");
    cluster.run(3 * SECOND);
    assert_eq!((cluster.world.leader(), cluster.term()), (Some(target.0), term + 1));
}

macro_rules! fail_with_fixed_timeouts {
    ($($case:ident)+) => {
        mod holds {
            $(#[test]
            fn $case() {
                super::$case(&|_| {});
            })+
        }

        #[cfg(feature = "mutants")]
        #[test]
        fn every_case_fails_with_fixed_timeouts() {
            let inject = |config: &mut Config| config.mutant = Some(raft::Mutant::FixedTimeouts);
            $(assert!(std::panic::catch_unwind(|| $case(&inject)).is_err(), stringify!($case));)+
        }
    };
}

fail_with_fixed_timeouts! {
    slow_disks_elect
    common_stalls_cause_no_election
    repeated_pauses_stop_causing_elections
    repeated_link_outages_stop_causing_elections
    slow_links_elect
    follower_reads_over_slow_links
    transfer_waits_for_slow_disks
}

#[test]
fn leader_with_a_hung_disk_hands_over_within_a_second() {
    for count in [3, 4, 5] {
        let mut cluster = Timed::serving(count, 7, &|_| {});
        let (leader, term) = (cluster.leader(), cluster.term());
        cluster.host(leader).stalled_until = u64::MAX;
        cluster.run(SECOND);
        assert_ne!(cluster.leader(), leader);
        assert!(cluster.run(5 * SECOND) > 0);
        assert_eq!(cluster.term(), term + 1);
    }
}

/// Regression: a follower's earlier stall kept a leader with a hung disk in office for longer than
/// that stall had lasted.
#[test]
fn leader_with_a_hung_disk_hands_over_to_a_follower_that_has_recovered() {
    let mut cluster = Timed::serving(3, 7, &|_| {});
    let leader = cluster.leader();
    cluster.host(leader % 3 + 1).stalled_until = cluster.now + 6 * SECOND;
    cluster.run(6 * SECOND);
    cluster.host(leader).stalled_until = u64::MAX;
    cluster.run(3 * SECOND);
    assert_ne!(cluster.leader(), leader);
}

/// A lagging follower cannot store the probe, because it waits for entries from the hung disk.
#[test]
fn leader_with_a_hung_disk_resigns_although_a_follower_cannot_catch_up() {
    let mut cluster = Timed::serving(3, 7, &|config| config.cache_bytes_max = 0);
    let leader = cluster.leader();
    let lagging = leader % 3 + 1;
    cluster.world.crash(lagging, 0, 0);
    cluster.run(SECOND);
    // Without this, the harness would complete the leader's disk reads.
    cluster.world.applies_immediately = false;
    cluster.host(leader).stalled_until = u64::MAX;
    cluster.world.start(lagging);
    cluster.world.connect_all();
    cluster.run(2 * SECOND);
    assert!(!cluster.world.node(leader).loads.is_empty());
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn leader_with_a_slow_disk_stays_if_the_others_need_its_vote() {
    let mut cluster = Timed::serving(3, 7, &|_| {});
    let leader = cluster.leader();
    cluster.world.crash(leader % 3 + 1, 0, 0);
    cluster.host(leader).flush = 2 * SECOND;
    assert!(cluster.run(10 * SECOND) >= 4);
    assert_eq!((cluster.leader(), cluster.term()), (leader, 1));
}

#[test]
fn candidate_with_a_fast_disk_waits_for_a_voter_with_a_slow_one() {
    for slow in [2, 3] {
        let mut cluster = Timed::new(3, 7, &|_| {});
        cluster.world.crash(1, 0, 0);
        cluster.host(slow).flush = 2 * SECOND;
        cluster.until_commit(8 * SECOND);
        assert_eq!(cluster.term(), 1);
    }
}

#[test]
fn timeout_returns_to_its_minimum_after_the_pauses_end() {
    let mut cluster = Timed::serving(3, 7, &|_| {});
    cluster.dropping_until = cluster.now + 65;
    cluster.proposal_interval = 10 * SECOND;
    cluster.run(50 * SECOND);
    assert!(cluster.election_timeout() >= Micros(1_000_000));
    cluster.run(140 * SECOND);
    assert_eq!(cluster.election_timeout(), TIMEOUT_MIN);
}

#[test]
fn crashes_and_transfers_do_not_raise_the_timeout() {
    let mut cluster = Timed::serving(3, 7, &|_| {});
    for _ in 0..5 {
        let leader = cluster.leader();
        cluster.world.raft(leader).transfer(None).unwrap();
        cluster.run(SECOND);
        let leader = cluster.leader();
        cluster.world.crash(leader, 0, 0);
        cluster.until_commit(15);
        cluster.world.start(leader);
        cluster.world.connect_all();
        cluster.run(SECOND);
    }
    assert_eq!(cluster.election_timeout(), TIMEOUT_MIN);
}

/// Followers whose timers expire in the same tick must not split the vote, and a follower with an
/// older log must not delay the election.
#[test]
fn hung_leader_is_replaced_by_one_election_within_one_and_a_half_timeouts() {
    for seed in 0..50 {
        let mut cluster = Timed::serving(3, seed, &|_| {});
        let (leader, term) = (cluster.leader(), cluster.term());
        if seed % 2 == 1 {
            cluster.world.propose(leader).unwrap();
            cluster.world.ready(leader);
            cluster.world.wire.retain(|message| message.envelope.to.0 != leader % 3 + 1);
        }
        cluster.host(leader).paused_until = u64::MAX;
        cluster.run(40);
        let successor = cluster.leader();
        assert_ne!(successor, leader, "seed {seed}");
        assert_eq!(
            (cluster.world.node(successor).role(), cluster.term()),
            (RoleKind::Leader, term + 1)
        );
    }
}

#[test]
fn wait_doubles_after_each_failed_election_up_to_a_limit() {
    let mut world = Timed::new(3, 7, &|_| {}).world;
    world.crash(3, 0, 0);
    for wait in [25, 50, 100, 200, 200] {
        raft::simulated::scripted::begin_election(&mut world, 1, 2);
        world.ticks(1, wait - 1);
        assert_eq!(world.node(1).role(), RoleKind::Candidate);
        world.ticks(1, wait + 1);
        assert_eq!(world.node(1).role(), RoleKind::PreCandidate);
    }
}

/// Regression: the survivors' pre-votes crossed on slow links. Both granted, and both campaigned.
#[test]
fn crash_on_slow_links_needs_one_election() {
    for (count, delay) in [3, 5].into_iter().flat_map(|count| [4, 10, 30, 50].map(|it| (count, it)))
    {
        for seed in SEEDS {
            let mut cluster = Timed::serving(count, seed, &|_| {});
            for step in 1..=delay {
                cluster.delay = step;
                cluster.run(5);
            }
            cluster.run(seed);
            let term = cluster.term();
            cluster.world.crash(cluster.leader(), 0, 0);
            cluster.until_commit(SECOND / 2 + 8 * delay);
            assert_eq!(cluster.term(), term + 1, "{count} nodes, {delay} ticks, seed {seed}");
        }
    }
}

/// Regression: the leader stepped down before the first replies over the slower links arrived.
#[test]
fn sudden_rise_in_latency_causes_no_election() {
    for (count, delay) in [3, 5].into_iter().flat_map(|count| [15, 25, 33].map(|it| (count, it))) {
        for seed in SEEDS {
            let mut cluster = Timed::serving(count, seed, &|_| {});
            cluster.run(seed);
            let leader = (cluster.leader(), cluster.term());
            cluster.delay = delay;
            cluster.until_commit(4 * delay + 10);
            cluster.run(3 * SECOND);
            let case = format!("{count} nodes, {delay} ticks, seed {seed}");
            assert_eq!((cluster.leader(), cluster.term()), leader, "{case}");
        }
    }
}

/// A leader that waits for late replies must not keep its followers from replacing it.
#[test]
fn leader_that_receives_nothing_is_replaced_within_three_timeouts() {
    for seed in 0..20 {
        let mut cluster = Timed::serving(3, seed, &|_| {});
        let leader = cluster.leader();
        cluster.routes.extend((1..=3).map(|from| ((from, leader), None)));
        cluster.run(65);
        assert_ne!(cluster.leader(), leader, "seed {seed}");
    }
}

/// Regression: a voter that had granted a pre-vote campaigned while the candidate stored its vote.
/// Group commit then completed both writes together, and the two candidates split the vote.
#[test]
fn no_second_node_campaigns_while_a_candidate_stores_its_vote() {
    for seed in SEEDS {
        let mut cluster = Timed::serving(5, seed, &|_| {});
        cluster.hosts.iter_mut().for_each(|host| host.flush = 2 * SECOND);
        cluster.until_commit(5 * SECOND);
        let leader = cluster.leader();
        // The first candidate's rejections arrive after the other voters' grants.
        let first = if leader == 1 { 2 } else { 1 };
        cluster.routes.extend((1..=5).map(|to| ((first, to), Some(1))));
        cluster.world.crash(leader, 0, 0);
        let mut candidates = BTreeSet::new();
        while cluster.world.leader().is_none() {
            cluster.run(1);
            let nodes = cluster.world.nodes.iter();
            candidates.extend(nodes.filter(|it| it.role() == RoleKind::Candidate).map(|it| it.id));
            assert!(cluster.now < 30 * SECOND);
        }
        assert_eq!(candidates.len(), 1, "seed {seed}");
    }
}
