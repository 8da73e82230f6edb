//! The record of what the clients of one cluster observed, and the figures that follow from it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::targets::resilient::Observation;
use crate::targets::{Role, Target};

/// One observation. Times count from the start of the load.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) at: Duration,
    pub(super) api: Target,
    /// The node at which the client started.
    pub(super) node: usize,
    pub(super) kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Write { begun: Duration, has_succeeded: bool },
    Observed(Observation),
}

/// The period in which a condition held.
#[derive(Debug, Clone, Copy)]
pub(super) struct Window {
    pub(super) from: Duration,
    pub(super) until: Duration,
    /// The time at which the leader was killed or stopped, if it was.
    pub(super) leader_failed: Option<Duration>,
}

/// What the clients of one API experienced.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApiFigures {
    /// `holdfast` for the native protocol, `etcd` or `zookeeper`.
    pub api: String,
    /// Writes that succeeded during the condition.
    pub completed: u64,
    /// Writes that began during the condition, and returned an error or timed out.
    pub failed: u64,
    /// The longest time in which no client completed a write.
    pub pause_ms: u64,
    /// The time from the leader's failure until a write that began after it succeeded. If none did,
    /// this is the time until the end of the condition.
    pub resume_ms: Option<u64>,
    /// The longest time in which one of the contenders did not get the lock.
    pub lock_pause_ms: Option<u64>,
    /// The longest time in which one of the watchers saw no change.
    pub watch_pause_ms: Option<u64>,
    /// Connections and watch streams that ended, including in the recovery after the condition.
    pub disconnects: u64,
    /// Sessions and leases that ended, including in the recovery after the condition.
    pub lost_sessions: u64,
}

/// How the cluster's leadership changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elections {
    /// The increase of the Raft term, or of ZooKeeper's epoch.
    pub terms: u64,
    /// The number of times that a different node became the leader.
    pub leader_changes: u64,
    /// The time from the last new term to the end of the condition.
    pub stable_ms: u64,
}

/// Events in the order of their times.
#[derive(Debug, Default)]
pub(super) struct Journal(pub(super) Vec<Event>);

impl Journal {
    /// The node that has claimed the leadership of the highest term.
    pub(super) fn leader(&self) -> Option<usize> {
        let claims = self.roles().filter(|(_, role)| role.is_leader);
        claims.max_by_key(|(_, role)| role.term).map(|(event, _)| event.node)
    }

    /// The time at which the first write that began after `since` succeeded.
    pub(super) fn first_write(&self, api: Target, since: Duration) -> Option<Duration> {
        let is_new = |event: &&Event| matches!(event.kind, Kind::Write { begun, has_succeeded: true } if begun >= since);
        self.since(api, since).find(is_new).map(|event| event.at)
    }

    /// The number of nodes whose clients have made `observation` after `since`.
    pub(super) fn observers(
        &self,
        api: Target,
        observation: Observation,
        since: Duration,
    ) -> usize {
        let events =
            self.since(api, since).filter(|event| event.kind == Kind::Observed(observation));
        events.map(|event| event.node).collect::<BTreeSet<_>>().len()
    }

    pub(super) fn elections(&self, Window { from, until, .. }: Window) -> Elections {
        let (mut term, mut leader, mut stable_since) = (0, None, from);
        let mut elections = Elections::default();
        for (event, role) in self.roles().take_while(|(event, _)| event.at <= until) {
            let is_counted = event.at >= from;
            if is_counted && role.term > term {
                elections.terms += role.term - term;
                stable_since = event.at;
            }
            term = term.max(role.term);
            // A deposed leader may not know of its successor yet.
            if role.is_leader && leader.is_none_or(|(_, led)| role.term > led) {
                let is_other = leader.is_some_and(|(node, _)| node != event.node);
                elections.leader_changes += u64::from(is_counted && is_other);
                leader = Some((event.node, role.term));
            }
        }
        Elections { stable_ms: millis_between(stable_since, until), ..elections }
    }

    pub(super) fn figures(&self, api: Target, window: Window) -> ApiFigures {
        let Window { from, until, leader_failed } = window;
        let mut figures = ApiFigures { api: api.to_string(), ..ApiFigures::default() };
        let mut writes = Vec::new();
        for event in self.since(api, from) {
            match event.kind {
                Kind::Write { has_succeeded: true, .. } if event.at <= until => {
                    writes.push(event.at);
                }
                Kind::Write { has_succeeded: false, begun } if begun <= until => {
                    figures.failed += 1;
                }
                Kind::Observed(Observation::Disconnected) => figures.disconnects += 1,
                Kind::Observed(Observation::SessionLost) => figures.lost_sessions += 1,
                Kind::Write { .. } | Kind::Observed(_) => {}
            }
        }
        let resume = |failed| {
            millis_between(failed, self.first_write(api, failed).unwrap_or(until).min(until))
        };
        ApiFigures {
            completed: writes.len() as u64,
            pause_ms: longest_gap_ms(&writes, window),
            resume_ms: leader_failed.map(resume),
            lock_pause_ms: self.longest_wait_ms(api, Observation::Acquired, window),
            watch_pause_ms: self.longest_wait_ms(api, Observation::Changed, window),
            ..figures
        }
    }

    /// The longest time in which one client did not make `observation`. `None` if no client has
    /// ever made it.
    fn longest_wait_ms(
        &self,
        api: Target,
        observation: Observation,
        window: Window,
    ) -> Option<u64> {
        let mut times = BTreeMap::<usize, Vec<Duration>>::new();
        for event in self.since(api, Duration::ZERO) {
            if event.kind == Kind::Observed(observation) {
                times.entry(event.node).or_default().push(event.at);
            }
        }
        times.values().map(|times| longest_gap_ms(times, window)).max()
    }

    fn since(&self, api: Target, since: Duration) -> impl Iterator<Item = &Event> {
        let first = self.0.partition_point(|event| event.at < since);
        self.0[first..].iter().filter(move |event| event.api == api)
    }

    fn roles(&self) -> impl Iterator<Item = (&Event, Role)> {
        self.0.iter().filter_map(|event| {
            let Kind::Observed(Observation::Role(role)) = event.kind else { return None };
            Some((event, role))
        })
    }
}

/// The longest part of the window that contains none of the ascending `times`.
fn longest_gap_ms(times: &[Duration], Window { from, until, .. }: Window) -> u64 {
    let inside = times.iter().copied().filter(|at| (from..until).contains(at));
    let starts = [from].into_iter().chain(inside.clone());
    starts
        .zip(inside.chain([until]))
        .map(|(start, end)| millis_between(start, end))
        .max()
        .unwrap_or(0)
}

fn millis_between(start: Duration, end: Duration) -> u64 {
    u64::try_from(end.saturating_sub(start).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Window = Window { from: ms(100), until: ms(1000), leader_failed: Some(ms(200)) };

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn journal(events: &[(u64, usize, Kind)]) -> Journal {
        let event = |&(at, node, kind)| Event { at: ms(at), api: Target::Etcd, node, kind };
        Journal(events.iter().map(event).collect())
    }

    fn write(begun: u64, has_succeeded: bool) -> Kind {
        Kind::Write { begun: ms(begun), has_succeeded }
    }

    #[test]
    fn write_from_before_the_failure_does_not_count_as_resumed() {
        let events =
            [(210, 0, write(190, true)), (500, 1, write(300, true)), (1500, 1, write(900, false))];
        let figures = journal(&events).figures(Target::Etcd, WINDOW);
        assert_eq!((figures.completed, figures.failed, figures.resume_ms), (2, 1, Some(300)));
        assert_eq!(figures.pause_ms, 500, "the time after the last write is a pause");
    }

    #[test]
    fn cluster_that_recovers_only_afterward_pauses_for_the_whole_window() {
        let figures = journal(&[(1200, 0, write(900, true))]).figures(Target::Etcd, WINDOW);
        assert_eq!((figures.completed, figures.pause_ms, figures.resume_ms), (0, 900, Some(800)));
    }

    #[test]
    fn one_starved_watcher_is_not_hidden_by_the_others() {
        let changed = Kind::Observed(Observation::Changed);
        let events = [(50, 1, changed), (400, 0, changed), (700, 0, changed)];
        let figures = journal(&events).figures(Target::Etcd, WINDOW);
        assert_eq!((figures.watch_pause_ms, figures.lock_pause_ms), (Some(900), None));
    }

    #[test]
    fn claim_of_a_deposed_leader_is_not_a_leader_change() {
        let leads = |term| Kind::Observed(Observation::Role(Role { is_leader: true, term }));
        let journal = journal(&[
            (50, 0, leads(2)),
            (300, 1, leads(5)),
            (350, 0, leads(2)),
            (600, 1, leads(6)),
        ]);
        assert_eq!(
            journal.elections(WINDOW),
            Elections { terms: 4, leader_changes: 1, stable_ms: 400 }
        );
        assert_eq!(journal.leader(), Some(1));
    }
}
