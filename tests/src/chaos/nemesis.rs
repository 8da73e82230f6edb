//! Injects and heals faults.
//!
//! An episode has one to three overlapping faults, each added after a random delay, and ends by
//! healing all of them. Killed or paused nodes may come back during an episode. The sequence of
//! faults depends only on the seed; half of the time the target is the current leader.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::process::ExitStatusExt;
use std::sync::Arc;
use std::time::Duration;

use kit::cluster::Cluster;
use kit::network::{Host, Network};
use rustix::process::Signal;

use super::fault::Fault;
use super::hosts::{Hosts, SKEWED_CLOCK, SMALL_DISK, TRACED};
use super::journal::Journal;
use super::strace::{Injection, Tracer};
use crate::cluster::{Observe, until};
use crate::sim::random::Random;

const FAULTS_PER_EPISODE_MAX: u64 = 3;
/// The delay after injecting a fault, before the next fault or the healing, in milliseconds. The
/// range extends well below and above the election timeout of 250 to 500 ms.
const HOLD_MS: std::ops::RangeInclusive<u64> = 10..=4_000;
/// Timeout for finding the current leader.
const LEADER_TIMEOUT: Duration = Duration::from_millis(300);
/// Timeout of a leadership transfer request.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(300);
/// Maximum number of failed writes and syncs before a node exits. Several may be in flight when the
/// first one fails, but a node that exceeds this limit has ignored the error.
const WRITES_IN_FLIGHT_MAX: usize = 16;
/// Exit code of a node that reports a fatal error.
const EXIT_FATAL: i32 = 1;

const CLOCKS: [&str; 5] = ["+3600", "-3600", "+86400", "-86400", "+0 x10"];

/// The fault injector, which owns the cluster.
pub struct Nemesis {
    /// The cluster under test.
    pub cluster: Cluster,
    hosts: Arc<Hosts>,
    network: Network,
    random: Random,
    journal: Arc<Journal>,
    paused: BTreeSet<u64>,
    /// The nodes that have `strace` attached, each with its injected disk fault.
    traced: BTreeMap<u64, (Tracer, Injection)>,
    counts: BTreeMap<Fault, u64>,
}

impl Nemesis {
    /// Creates a fault injector with no active faults.
    pub fn new(
        cluster: Cluster,
        hosts: Arc<Hosts>,
        network: Network,
        random: Random,
        journal: Arc<Journal>,
    ) -> Nemesis {
        Nemesis {
            cluster,
            hosts,
            network,
            random,
            journal,
            paused: BTreeSet::new(),
            traced: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Number of injected faults, by type.
    pub fn counts(&self) -> &BTreeMap<Fault, u64> {
        &self.counts
    }

    /// Runs one fault episode: injects up to three overlapping faults, then heals them.
    pub async fn episode(&mut self) {
        for _ in 0..=self.random.below(FAULTS_PER_EPISODE_MAX) {
            self.inject().await;
            let hold = Duration::from_millis(self.random.skewed(&HOLD_MS));
            tokio::time::sleep(hold).await;
            self.check_exits();
            if self.random.chance(500_000) {
                self.revive();
            }
        }
        self.heal().await;
    }

    async fn inject(&mut self) {
        let fault = self.random.weighted(&Fault::ALL);
        let mut random = self.random.split();
        let Some(node) = self.victim(fault, &mut random).await else { return };
        *self.counts.entry(fault).or_default() += 1;
        self.journal.note(format!("{fault:?}, node {node}"));
        match fault {
            Fault::Kill => self.cluster.kill(node),
            Fault::KillAll => {
                self.cluster.kill_all();
                self.paused.clear();
            }
            Fault::Stop => {
                let status = self.cluster.stop(node);
                // A node that has just started may not have installed its signal handler yet.
                let is_clean = status.success() || status.signal() == Some(Signal::TERM.as_raw());
                assert!(is_clean, "node {node} exited with {status} after SIGTERM");
            }
            Fault::Pause => {
                self.cluster.pause(node);
                self.paused.insert(node);
            }
            Fault::Isolate
            | Fault::Mute
            | Fault::Deafen
            | Fault::CutPair
            | Fault::Halves
            | Fault::Bridge
            | Fault::CutClients => self.cut(fault, node, &mut random),
            Fault::SlowLink => self.network.slow_down(node),
            Fault::WallClock => {
                let offset = random.pick(&CLOCKS);
                self.hosts.clock.iter().for_each(|clock| clock.set(offset));
            }
            Fault::FullDisk => {
                let disk = self.hosts.disk.iter();
                disk.for_each(|disk| disk.fill().expect("the small disk can be filled"));
            }
            Fault::SlowDisk => self.trace(node, Injection::SlowWrites).await,
            Fault::FailingWrites => self.trace(node, Injection::FailingWrites).await,
            Fault::FailingReads => self.trace(node, Injection::FailingReads).await,
            Fault::Transfer => {
                let client = self.cluster.client().with_timeout(TRANSFER_TIMEOUT);
                // The leadership transfer may be rejected, which is not a failure; only the client
                // history is checked.
                client.transfer(Some(node)).await.ok();
            }
        }
    }

    /// Picks the node that `fault` targets. `None` if the fault is impossible now or unsupported on
    /// this machine.
    async fn victim(&self, fault: Fault, random: &mut Random) -> Option<u64> {
        let is_traced =
            matches!(fault, Fault::SlowDisk | Fault::FailingWrites | Fault::FailingReads);
        let is_signal = matches!(fault, Fault::Kill | Fault::Stop | Fault::Pause);
        let node = if is_traced {
            // Inject disk faults only once the node serves requests. Before that, an injected error
            // could hit the loading of the node's executable.
            let serves = self.hosts.has_tracer && self.cluster.status(TRACED).await.is_some();
            serves.then_some(TRACED)?
        } else if fault == Fault::FullDisk {
            self.hosts.disk.as_ref().map(|_| SMALL_DISK)?
        } else if fault == Fault::WallClock {
            self.hosts.clock.as_ref().map(|_| SKEWED_CLOCK)?
        } else {
            self.pick_node(random).await
        };
        let is_untouched = self.cluster.is_running(node)
            && !self.paused.contains(&node)
            && !self.traced.contains_key(&node);
        (is_untouched || !(is_traced || is_signal)).then_some(node)
    }

    async fn pick_node(&self, random: &mut Random) -> u64 {
        let node = *random.pick(&self.cluster.ids());
        if random.chance(500_000) {
            return node;
        }
        let leader = tokio::time::timeout(LEADER_TIMEOUT, self.cluster.current_leader()).await;
        leader.ok().flatten().unwrap_or(node)
    }

    /// Cuts the fault's links in addition to the links that are already cut.
    fn cut(&mut self, fault: Fault, node: Host, random: &mut Random) {
        let more = fault.cuts(node, &self.cluster.ids(), random);
        self.network.cut(self.network.cut_links() | &more);
    }

    async fn trace(&mut self, node: u64, injection: Injection) {
        let pid = self.cluster.pid(node).expect("the victim is running");
        let tracer = Tracer::attach(pid, injection).await;
        let tracer = tracer.expect("strace passed its probe and can attach to a node");
        self.traced.insert(node, (tracer, injection));
    }

    /// Asserts that no node has exited unexpectedly. A node may exit only with a fatal error, and
    /// only while disk errors are injected into it.
    fn check_exits(&mut self) {
        for node in self.cluster.ids() {
            let Some(status) = self.cluster.try_exit_status(node) else { continue };
            let (tracer, injection) = self.traced.remove(&node).unzip();
            let may_end =
                matches!(injection, Some(Injection::FailingWrites | Injection::FailingReads));
            assert!(
                may_end && status.code() == Some(EXIT_FATAL),
                "node {node} exited unexpectedly with {status}; injected disk fault: {injection:?}"
            );
            if let (Some(tracer), Some(Injection::FailingWrites)) = (tracer, injection) {
                let failed = tracer.injected_count();
                assert!(
                    (1..=WRITES_IN_FLIGHT_MAX).contains(&failed),
                    "node {node} exited after {failed} failed writes, but must exit after the first"
                );
            }
            self.journal.note(format!("node {node} exited as expected"));
        }
    }

    /// Restarts stopped nodes and resumes paused ones. Other faults stay active.
    fn revive(&mut self) {
        self.traced.retain(|node, _| self.cluster.is_running(*node));
        for node in self.cluster.ids() {
            if self.paused.remove(&node) {
                self.cluster.resume(node);
                self.journal.note(format!("node {node} resumed"));
            } else if !self.cluster.is_running(node) {
                self.cluster.start_node(node);
                self.journal.note(format!("node {node} started"));
            }
        }
    }

    /// Heals all active faults.
    pub async fn heal(&mut self) {
        self.check_exits();
        self.network.heal();
        self.hosts.clock.iter().for_each(|clock| clock.set("+0"));
        self.hosts.disk.iter().for_each(|disk| disk.free().expect("a file can be removed"));
        self.revive();
        self.wait_for_failing_node().await;
        for (node, (tracer, injection)) in std::mem::take(&mut self.traced) {
            drop(tracer);
            // The node may have hit an injected disk error and be about to exit, so kill it now for
            // a clean restart.
            if injection != Injection::SlowWrites && self.cluster.is_running(node) {
                self.cluster.kill(node);
            }
        }
        self.revive();
        self.journal.note("all faults healed");
    }

    /// If write errors are being injected into a node, waits until that node has exited.
    ///
    /// Requires: all other faults are healed. While partitioned, the node may have had nothing to
    /// write. Now it must write either new entries or a vote, and its first write must make it
    /// exit.
    async fn wait_for_failing_node(&mut self) {
        let mut traced = self.traced.iter();
        let fails = traced.find(|(_, (_, injection))| *injection == Injection::FailingWrites);
        let Some(node) = fails.map(|(node, _)| *node) else { return };
        let has_exited = async || {
            self.check_exits();
            !self.cluster.is_running(node)
        };
        until(&format!("node {node} exits after failed writes and syncs"), has_exited).await;
    }
}
