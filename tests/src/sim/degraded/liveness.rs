//! Measures the service that clients get during a fault, and checks it against the bounds.

use std::collections::BTreeMap;
use std::fmt;

use crate::sim::profile::degraded::Bounds;

/// A client protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Api {
    Native,
    Etcd,
    ZooKeeper,
}

/// Something that must keep happening.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Progress {
    Write(Api),
    Lock(Api),
}

/// What the clients have observed. Nothing counts as a violation before [`Liveness::begin`].
#[derive(Debug)]
pub(super) struct Liveness {
    bounds: Bounds,
    now_us: u64,
    /// The time and the term at which the condition began.
    begin: Option<(u64, u64)>,
    term: u64,
    /// When each kind of progress last happened.
    progress_us: BTreeMap<Progress, u64>,
    /// The acknowledged writes to the key that an API's watchers watch, by revision, with the time
    /// of the acknowledgement.
    writes_us: BTreeMap<(Api, u64), u64>,
    /// The revision up to which each watcher has received its events.
    watchers: BTreeMap<(Api, usize), u64>,
    /// The end of the last outage that does not count.
    excused_us: u64,
    /// Whether such an outage has happened during the condition. Sessions need not survive it.
    had_outage: bool,
    longest_pause_us: u64,
    longest_delivery_us: u64,
    violation: Option<String>,
}

impl Liveness {
    pub(super) fn new(bounds: Bounds) -> Liveness {
        let writes = [Api::Native, Api::Etcd, Api::ZooKeeper].map(Progress::Write);
        let locks = [Api::Native, Api::ZooKeeper].map(Progress::Lock);
        Liveness {
            bounds,
            now_us: 0,
            begin: None,
            term: 0,
            progress_us: writes.into_iter().chain(locks).map(|kind| (kind, 0)).collect(),
            writes_us: BTreeMap::new(),
            watchers: BTreeMap::new(),
            excused_us: 0,
            had_outage: false,
            longest_pause_us: 0,
            longest_delivery_us: 0,
            violation: None,
        }
    }

    pub(super) fn advance(&mut self, now_us: u64) {
        self.now_us = now_us;
    }

    /// Starts to enforce the bounds. Further calls have no effect.
    pub(super) fn begin(&mut self) {
        if self.begin.is_none() {
            self.begin = Some((self.now_us, self.term));
            self.restart_pauses();
        }
    }

    /// Measures the current pauses from now, because the bounds count from a fault.
    pub(super) fn restart_pauses(&mut self) {
        self.progress_us.values_mut().for_each(|at_us| *at_us = self.now_us);
    }

    /// Records that no node is running.
    pub(super) fn excuse_outage(&mut self) {
        (self.excused_us, self.had_outage) = (self.now_us, self.begin.is_some());
        self.restart_pauses();
    }

    pub(super) fn write_acknowledged(&mut self, api: Api, revision: u64) {
        self.progress_us.insert(Progress::Write(api), self.now_us);
        self.writes_us.insert((api, revision), self.now_us);
    }

    pub(super) fn lock_granted(&mut self, api: Api) {
        self.progress_us.insert(Progress::Lock(api), self.now_us);
    }

    /// Records that a watcher has all events up to `revision`. The first call registers it.
    pub(super) fn delivered(&mut self, api: Api, watcher: usize, revision: u64) {
        self.watchers.insert((api, watcher), revision);
    }

    /// Records a failed request, or the end of a connection or a watch.
    pub(super) fn error(&mut self, api: Api, what: impl fmt::Display) {
        if !self.bounds.allows_errors {
            self.violate(format!("a client of the {api:?} API gets an error: {what}"));
        }
    }

    pub(super) fn session_lost(&mut self, api: Api, why: impl fmt::Display) {
        if !self.had_outage {
            self.violate(format!("a client of the {api:?} API loses its session: {why}"));
        }
    }

    /// Checks all bounds. `term` is the highest term of any running node.
    pub(super) fn check(&mut self, term: u64) -> Result<(), String> {
        let is_new_term = term > self.term;
        self.term = self.term.max(term);
        let Some((begin_us, first_term)) = self.begin else { return Ok(()) };
        let Bounds { terms_max, adapting_us_max, pause_us_max, delivery_us_max, .. } = self.bounds;
        let (terms, elapsed_us) = (self.term - first_term, self.now_us - begin_us);
        if terms > terms_max {
            return Err(format!("{terms} new terms, but at most {terms_max} are allowed"));
        }
        if is_new_term && elapsed_us > adapting_us_max {
            return Err(format!("a new term begins {} ms into the condition", elapsed_us / 1_000));
        }
        for (kind, at_us) in &self.progress_us {
            let (longest_us, us_max) = match kind {
                Progress::Write(_) => (&mut self.longest_pause_us, pause_us_max),
                Progress::Lock(_) => (&mut self.longest_delivery_us, delivery_us_max),
            };
            *longest_us = (*longest_us).max(self.now_us - at_us);
            if *longest_us > us_max {
                return Err(format!("no {kind:?} succeeds for more than {} ms", us_max / 1_000));
            }
        }
        for (&(api, watcher), &revision) in &self.watchers {
            let mut missing = self.writes_us.range((api, revision + 1)..=(api, u64::MAX));
            let Some(((_, missing), at_us)) = missing.next() else { continue };
            let late_us = self.now_us - self.excused_us.max(*at_us);
            self.longest_delivery_us = self.longest_delivery_us.max(late_us);
            if late_us > delivery_us_max {
                return Err(format!(
                    "watcher {watcher} of the {api:?} API lacks revision {missing} for more than \
                     {} ms",
                    delivery_us_max / 1_000
                ));
            }
        }
        self.violation.take().map_or(Ok(()), Err)
    }

    fn violate(&mut self, reason: String) {
        if self.begin.is_some() {
            self.violation.get_or_insert(reason);
        }
    }
}

impl fmt::Display for Liveness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} new terms, longest pause {} ms, slowest event or lock {} ms, {} watchers",
            self.begin.map_or(0, |(_, first_term)| self.term - first_term),
            self.longest_pause_us / 1_000,
            self.longest_delivery_us / 1_000,
            self.watchers.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        terms_max: 2,
        adapting_us_max: 500,
        pause_us_max: 1_000,
        delivery_us_max: 2_000,
        allows_errors: false,
    };

    /// Returns the violation after `act`, in a condition that began at time 0 in term 1.
    fn violation(term: u64, act: impl FnOnce(&mut Liveness)) -> String {
        let mut liveness = Liveness::new(BOUNDS);
        liveness.check(1).unwrap();
        liveness.begin();
        act(&mut liveness);
        liveness.check(term).err().unwrap_or_default()
    }

    #[test]
    fn each_bound_is_enforced() {
        assert_eq!(violation(3, |it| it.advance(500)), "");
        assert!(violation(4, |_| ()).contains("3 new terms"));
        assert!(violation(2, |it| it.advance(501)).contains("a new term begins"));
        assert!(violation(1, |it| it.advance(1_001)).contains("no Write(Native)"));
        assert!(violation(1, |it| it.error(Api::Etcd, "timeout")).contains("gets an error"));
        assert!(violation(1, |it| it.session_lost(Api::Etcd, "")).contains("loses its session"));
        let stuck_lock = violation(1, |it| {
            it.advance(2_001);
            for api in [Api::Native, Api::Etcd, Api::ZooKeeper] {
                it.write_acknowledged(api, 5);
            }
            it.lock_granted(Api::Native);
        });
        assert!(stuck_lock.contains("no Lock(ZooKeeper)"), "{stuck_lock}");
    }

    #[test]
    fn one_watcher_that_lags_is_a_violation() {
        let lagging = violation(1, |it| {
            it.write_acknowledged(Api::Etcd, 5);
            it.delivered(Api::Etcd, 0, 5);
            it.delivered(Api::Etcd, 1, 4);
            it.advance(2_001);
            it.restart_pauses();
        });
        assert!(lagging.contains("watcher 1 of the Etcd API lacks revision 5"), "{lagging}");
    }
}
