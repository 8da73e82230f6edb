//! The retention belongs to the cluster: no member's flags or file layout shortens it.

use bytes::Bytes;
use protocol::MemberChange;
use replica::{HistoryLimits, MembersRequest};
use state::{Command, State};

use super::{KEYS, VALUE_BYTES, led_with_history, put_small, replay, with_feed, write};
use crate::cluster::Cluster;
use crate::history_copies::report;
use crate::space::{Logged, put};

const BRIEF: HistoryLimits = HistoryLimits { age_ms: 1_000, ..HistoryLimits::UNLIMITED };

pub(super) fn figure(cluster: &mut Cluster, node: u64, name: &str) -> u64 {
    let figures = report(cluster, node).figures;
    figures.iter().find(|figure| figure.name == name).map_or(0, |figure| figure.value)
}

fn first_revision(state: &State) -> u64 {
    state.feed().first_revision().min(state.feed().window_from())
}

fn restart_with(cluster: &mut Cluster, node: u64, history: HistoryLimits) {
    cluster.settings.history = history;
    cluster.restart(node);
    cluster.advance_seconds(3);
}

fn make_leader(cluster: &mut Cluster, node: u64) {
    let leader = cluster.leader();
    if leader != node {
        let request = cluster.ask(leader, MembersRequest::Transfer(Some(node)));
        cluster.answer(leader, request);
        cluster.run_until(|cluster| cluster.ready_leader().filter(|leader| *leader == node));
    }
}

/// Returns a cluster with some history, in which only node 3 has no brief retention. Node 1 leads.
fn with_one_generous_member() -> Cluster {
    let (mut cluster, leader) = led_with_history(HistoryLimits::UNLIMITED);
    put_small(&mut cluster, leader, 10);
    for node in [1, 2] {
        restart_with(&mut cluster, node, BRIEF);
    }
    make_leader(&mut cluster, 1);
    cluster.advance_seconds(8);
    assert_eq!(cluster.read(1, first_revision), 1);
    cluster
}

/// Regression: a leader that was started without `--history` compacted the history of the others.
#[test]
fn retention_shrinks_only_once_every_member_has_the_shorter_one() {
    let mut cluster = with_one_generous_member();
    cluster.close_links(3);
    cluster.advance_seconds(8);
    assert_eq!(cluster.read(1, first_revision), 1, "a member that is down still counts");
    restart_with(&mut cluster, 3, BRIEF);
    cluster.await_state(1, |state| first_revision(state) > 10);
}

#[test]
fn largest_size_limits_among_the_members_apply() {
    let (mut cluster, leader) = led_with_history(HistoryLimits::UNLIMITED);
    put_small(&mut cluster, leader, 1);
    let small = HistoryLimits {
        revisions: 1,
        changes: 1,
        value_bytes: 1,
        feed_bytes: 1,
        ..HistoryLimits::UNLIMITED
    };
    for node in [1, 2] {
        restart_with(&mut cluster, node, small);
    }
    make_leader(&mut cluster, 1);
    crate::catch_up::overwrite(&mut cluster, 1, 20);
    cluster.advance_seconds(8);
    let floors = |state: &State| (state.feed().first_revision(), state.feed().window_from());
    assert_eq!(cluster.read(1, floors), (1, 1));
    restart_with(&mut cluster, 3, small);
    cluster.await_state(1, |state| first_revision(state) > 10);
}

#[test]
fn removed_member_no_longer_extends_the_retention() {
    let mut cluster = with_one_generous_member();
    cluster.crash(3);
    cluster.ask(1, MembersRequest::Change(MemberChange::Remove { node: 3 }));
    cluster.await_state(1, |state| first_revision(state) > 10);
}

/// Regression: the leader's own log files decided how much of the feed all members kept.
#[test]
fn size_limit_does_not_depend_on_the_files_of_the_leader() {
    let history = HistoryLimits { changes: 10, feed_bytes: 8 << 20, ..HistoryLimits::UNLIMITED };
    let (mut cluster, leader) = led_with_history(history);
    let rebuilt = leader % 3 + 1;
    (0..150).for_each(|_| assert!(put(&mut cluster, leader, 0)));
    let joined = cluster.read(leader, State::revision);
    cluster.rebuild(rebuilt);
    // The node writes its own runs between those that it fetches.
    cluster.await_state(rebuilt, |state| state.revision() >= joined);
    while cluster.read(rebuilt, |state| state.feed().gap().is_some()) {
        put_small(&mut cluster, leader, 2);
        super::compact_window(&mut cluster, leader);
    }
    cluster.advance_seconds(3);
    make_leader(&mut cluster, rebuilt);
    (0..75).for_each(|_| assert!(put(&mut cluster, rebuilt, 0)));
    cluster.await_state(rebuilt, |state| first_revision(state) > 1);
    cluster.advance_seconds(3);
    let kept = joined.saturating_sub(cluster.read(rebuilt, first_revision));
    assert!(kept >= 50, "{kept} of the 150 older changes are kept");
}

/// Regression: a size below two log files turned the feed off.
#[test]
fn tiny_size_limit_still_keeps_a_feed() {
    let history = HistoryLimits { changes: KEYS as u64, feed_bytes: 1, ..HistoryLimits::default() };
    let (mut cluster, leader) = led_with_history(history);
    write(&mut cluster, leader, 3);
    cluster.advance_seconds(2);
    assert_eq!(replay(&mut cluster, leader).unwrap().len(), 2 * KEYS);
}

/// Regression: one run pointed to most of the feed, which then shrank far below its size limit.
#[test]
fn run_of_large_values_keeps_few_log_files() {
    let (mut cluster, leader) = Cluster::led_with(|settings| {
        let limits = HistoryLimits::UNLIMITED;
        settings.history = HistoryLimits { changes: 1, feed_bytes: 8 << 20, ..limits };
    });
    cluster.await_state(leader, |state| state.level() >= state::FEED_LEVEL);
    crate::catch_up::overwrite(&mut cluster, leader, 50);
    cluster.await_state(leader, |state| first_revision(state) > 1);
    cluster.advance_seconds(2);
    let kept = replay(&mut cluster, leader).unwrap().len() * VALUE_BYTES;
    assert!(kept > 4 << 20, "{kept} bytes");
}

/// Regression: nothing showed that a size limit had cut the configured age, or passed a reader.
#[test]
fn size_limit_is_reported_if_it_cuts_the_age_or_passes_a_reader() {
    for (age_ms, warnings) in [(3_600_000, 1), (u64::MAX, 0)] {
        let (logged, _guard) = Logged::warnings();
        let sized = HistoryLimits { changes: KEYS as u64, feed_bytes: 3 << 20, ..BRIEF };
        let (mut cluster, leader) = led_with_history(HistoryLimits { age_ms, ..sized });
        put_small(&mut cluster, leader, 1);
        let reader = Bytes::from_static(b"indexer");
        cluster.execute(leader, &Command::KeepPlace { reader, revision: 2 });
        assert_eq!(figure(&mut cluster, leader, "history_readers_overtaken"), 0);
        for _ in 0..2 {
            write(&mut cluster, leader, 25);
            cluster.advance_seconds(3);
        }
        assert_eq!(logged.count("raise --history-bytes-max"), warnings);
        assert_eq!(figure(&mut cluster, leader, "history_cuts") > 0, warnings > 0);
        assert_eq!(logged.count("before a named reader had read it"), 3, "one warning per node");
        assert_eq!(figure(&mut cluster, leader, "history_readers_overtaken"), 1);
    }
}

/// Regression: a member fetched nothing after a corrupt value that no peer could supply.
#[test]
fn new_member_fetches_all_that_follows_a_corrupt_value() {
    let (mut cluster, leader) = with_feed(30);
    let follower = leader % 3 + 1;
    for node in (1..=3).filter(|node| *node != follower) {
        for round in [3, 9] {
            crate::corruption::corrupt(&mut cluster, node, &[round; VALUE_BYTES]);
        }
    }
    cluster.rebuild(follower);
    cluster.run_until(|it| (figure(it, follower, "feed_exhausted") == 1).then_some(()));
    cluster.restart(follower);
    let lacking = |state: &State| (2..500).filter(|it| state.feed().lacks(*it)).collect::<Vec<_>>();
    let lacking = cluster.read(follower, lacking);
    let round_of = |revision: &u64| (revision - 2) / KEYS as u64;
    assert!(lacking.iter().all(|it| [3, 9].contains(&round_of(it))), "{lacking:?}");
    assert_eq!(
        Some(figure(&mut cluster, follower, "feed_missing_below") - 1),
        lacking.last().copied()
    );
    assert_eq!(cluster.read(leader, first_revision), 1, "only an operator gives up corrupt runs");
}
