//! Puts a running cluster through a fault, and removes the fault afterward.

use std::time::Duration;

use kit::network::address;
use rustix::process::{Pid, Signal, kill_process};

use super::clients::Clients;
use super::condition::{DiskFault, Fault, NetworkFault, Victim};
use super::disk::{Disk, HUNG};
use super::goal::{STABLE_MS, TERMS_MAX};
use super::journal::Window;
use super::links::{Impairment, Link, Links};
use crate::clock::pause;
use crate::error::Error;
use crate::harness::placement::host;

/// The duration of a fault that does not change. It exceeds the session timeout, and the 10 s after
/// which ZooKeeper gives up on a silent peer.
pub(super) const STEADY: Duration = Duration::from_secs(15);
/// The time in which the clients of a full disk write more than any system allocates in advance.
const FILLING: Duration = Duration::from_secs(25);
/// The time for which a cluster may have elections while it adapts.
const ADAPTING: Duration = Duration::from_secs(30);
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time that a signal may take to reach all threads of a node.
const SIGNAL_DELAY: Duration = Duration::from_millis(10);

/// The means to inject faults into one cluster.
pub(super) struct Injector<'a> {
    pub(super) clients: &'a Clients,
    /// The process ID of each node.
    pub(super) pids: Vec<u32>,
    /// The disk of each node. Requires: present for a disk fault.
    pub(super) disks: &'a [Disk],
    /// Requires: present for a network fault.
    pub(super) links: Option<&'a Links>,
}

impl Injector<'_> {
    /// Returns at the end of the fault's duration, with the fault still in effect.
    pub(super) fn inject(&self, fault: Fault) -> Result<Window, Error> {
        let (from, mut leader_failed) = (self.clients.now(), None);
        match fault {
            Fault::Disk(fault) => leader_failed = self.degrade_disks(fault)?,
            Fault::Network(fault) => self.degrade_links(fault)?,
            Fault::PausesInTurn => self.repeat_until_stable(|turn| {
                self.suspend(&[turn % self.pids.len()], ms(700));
                pause(ms(300));
                Ok(())
            })?,
            Fault::CpuThrottle => {
                let all: Vec<usize> = (0..self.pids.len()).collect();
                while self.clients.now() < from + STEADY {
                    self.suspend(&all, ms(350));
                    pause(ms(50));
                }
            }
            Fault::Failover { is_crash } => {
                let signal = if is_crash { Signal::KILL } else { Signal::STOP };
                leader_failed = Some(self.fail_leader(signal, FAILOVER_TIMEOUT));
            }
        }
        Ok(Window { from, until: self.clients.now(), leader_failed })
    }

    /// Removes all faults, except that a killed node stays down.
    pub(super) fn heal(&self) -> Result<(), Error> {
        (0..self.pids.len()).for_each(|node| self.signal(node, Signal::CONT));
        self.delay_flushes(Duration::ZERO)?;
        self.disks.iter().try_for_each(Disk::free)?;
        self.links.map_or(Ok(()), |links| links.set(Impairment::default()))
    }

    /// Returns the time at which the leader was killed, if it was.
    fn degrade_disks(&self, fault: DiskFault) -> Result<Option<Duration>, Error> {
        match fault {
            DiskFault::SlowAndCrash { flush } => {
                self.delay_flushes(flush)?;
                pause(ms(2000) + 2 * flush);
                let failed = self.fail_leader(Signal::KILL, ms(10_000) + 10 * flush);
                // The new leader must also last.
                pause(ms(2000) + 2 * flush);
                return Ok(Some(failed));
            }
            DiskFault::Stalls { length, count } => {
                for _ in 0..count {
                    self.delay_flushes(HUNG)?;
                    pause(length);
                    self.delay_flushes(Duration::ZERO)?;
                    pause(ms(2000));
                }
            }
            DiskFault::Slow { victim, flush } => {
                self.disks[self.node(victim)].delay_flushes(flush)?;
                pause(STEADY);
            }
            DiskFault::Full(victim) => {
                self.disks[self.node(victim)].fill()?;
                pause(FILLING);
            }
        }
        Ok(None)
    }

    fn degrade_links(&self, fault: NetworkFault) -> Result<(), Error> {
        let links = self.links.expect("a network fault intercepts the links");
        let (leader, follower) = (self.node(Victim::Leader), self.node(Victim::Follower));
        let mut impairment = Impairment::default();
        match fault {
            NetworkFault::Drops => {
                return self.repeat_until_stable(|_| {
                    links.set(Impairment { loss_percent: 100, ..Impairment::default() })?;
                    pause(ms(300));
                    links.set(Impairment::default())?;
                    pause(ms(1700));
                    Ok(())
                });
            }
            NetworkFault::Latency => impairment.delay = ms(150),
            NetworkFault::Narrow => impairment.bits_per_second = Some(2_000_000),
            NetworkFault::Loss => impairment.loss_percent = 10,
            NetworkFault::PartialPartition => {
                impairment.cut = [link(leader, follower), link(follower, leader)].into();
            }
            NetworkFault::OneWayPartition => {
                impairment.cut = (0..self.pids.len()).map(|node| link(node, leader)).collect();
            }
        }
        links.set(impairment)?;
        pause(STEADY);
        Ok(())
    }

    /// Repeats a disturbance until the term has been stable for long enough, or until it is clear
    /// that the cluster does not adapt. `disturb` receives the number of the repetition.
    fn repeat_until_stable(
        &self,
        disturb: impl Fn(usize) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let from = self.clients.now();
        for turn in 0.. {
            disturb(turn)?;
            let until = self.clients.now();
            let elections =
                self.clients.journal().elections(Window { from, until, leader_failed: None });
            let has_failed =
                elections.terms > TERMS_MAX || until > from + ADAPTING + ms(elections.stable_ms);
            if elections.stable_ms >= STABLE_MS || (has_failed && until >= from + STEADY) {
                break;
            }
        }
        Ok(())
    }

    /// Signals the leader, and waits for at most `limit` until another node leads and all APIs write
    /// again. Returns the time of the signal.
    fn fail_leader(&self, signal: Signal, limit: Duration) -> Duration {
        let leader = self.node(Victim::Leader);
        self.signal(leader, signal);
        let failed = self.clients.now();
        wait(limit, || {
            self.clients.have_written(failed + SIGNAL_DELAY) && self.node(Victim::Leader) != leader
        });
        failed
    }

    fn node(&self, victim: Victim) -> usize {
        let leader = self.clients.journal().leader().expect("a fault starts after an election");
        if victim == Victim::Leader { leader } else { (leader + 1) % self.pids.len() }
    }

    fn delay_flushes(&self, delay: Duration) -> Result<(), Error> {
        self.disks.iter().try_for_each(|disk| disk.delay_flushes(delay))
    }

    fn suspend(&self, nodes: &[usize], time: Duration) {
        for node in nodes {
            self.signal(*node, Signal::STOP);
        }
        pause(time);
        for node in nodes {
            self.signal(*node, Signal::CONT);
        }
    }

    fn signal(&self, node: usize, signal: Signal) {
        let pid = Pid::from_raw(self.pids[node].cast_signed()).expect("a child has a process ID");
        kill_process(pid, signal).expect("no node is reaped while faults are injected");
    }
}

/// Waits until `condition` holds, for at most `limit`. Returns whether it holds.
pub(super) fn wait(limit: Duration, mut condition: impl FnMut() -> bool) -> bool {
    kit::wait::within(limit, || condition().then_some(())).is_some()
}

fn link(from: usize, to: usize) -> Link {
    (address(host(from)), address(host(to)))
}

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}
