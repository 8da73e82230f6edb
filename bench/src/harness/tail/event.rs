//! The events that `tail` triggers during a run, and the checks that detect their completion.

use std::time::Duration;

use clap::ValueEnum;
use client::{Client, Session};
use protocol::{KEY_TTL_MS_MIN, KeyRange, Operation};
use serde::Serialize;
use tokio::runtime::Runtime;

use crate::args::display_as_name;
use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::load::run::background_runtime;
use crate::load::workload::Concurrency;
use crate::report::rounds::Sample;

pub(super) const NODES: usize = 3;

/// Server flags that turn off checkpoints and garbage collection. The revision history keeps its
/// default, because it makes up most of a checkpoint and of a snapshot.
const QUIET_FLAGS: [&str; 3] =
    ["--slot-bytes=16MiB", "--checkpoint-interval-bytes=64GiB", "--clean-below-percent=0"];
/// Server flags for the run that measures compaction. The node keeps its whole revision history,
/// takes no checkpoints and collects no garbage.
const KEEP_HISTORY_FLAGS: [&str; 4] =
    [QUIET_FLAGS[0], QUIET_FLAGS[1], QUIET_FLAGS[2], "--history=keep"];
/// Flags for a node that takes checkpoints and collects garbage as often as possible.
const BUSY_FLAGS: [&str; 3] =
    ["--slot-bytes=16MiB", "--checkpoint-interval-bytes=32MiB", "--clean-below-percent=70"];

/// Number of checkpoints that a node must take before its old log entries are gone. A follower that
/// is down while its peers take this many checkpoints needs a snapshot.
const CHECKPOINTS_TO_TRUNCATE: u64 = 3;
/// Duration of one burst of puts, in nanoseconds. Bursts grow the log before a snapshot transfer is
/// measured, and warm up every cluster.
const BURST_NS: u64 = 500_000_000;
const BURSTS_MAX: u64 = 1_200;
/// Number of bursts that warm up a cluster. They also write the history that a compaction removes.
const WARM_UP_BURSTS: u64 = 4;

/// Number of idle sessions that must outlast the load and the event.
const SESSIONS: usize = 8;
const SESSION_TTL: Duration = Duration::from_secs(10);

const EXPIRING_PREFIX: &str = "bench/expiring/";
/// Number of additional keys written per transaction.
const BATCH_KEYS: u64 = 2_000;
const EXPIRING_US: u64 = 10;

const DELETED_PREFIX: &str = "bench/deleted/";
const DELETED_KEYS: u64 = 1_000_000;
const PURGE_POLL: Duration = Duration::from_millis(100);

/// The background work or failure that occurs during a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// Baseline without checkpoints or garbage collection
    Nothing,
    /// All nodes continuously take checkpoints and collect garbage
    Checkpoint,
    /// A follower rejoins with so much lag that it needs a snapshot
    Snapshot,
    /// The whole history is compacted
    Compaction,
    /// An additional --keys keys expire together
    Expiry,
    /// One request deletes a million additional keys
    Delete,
    /// The leader transfers leadership
    Transfer,
    /// The leader is killed
    Failover,
}

impl Event {
    /// The server flags for the cluster on which this event is measured.
    pub(super) fn flags(self) -> &'static [&'static str] {
        match self {
            Event::Checkpoint | Event::Snapshot => &BUSY_FLAGS,
            Event::Compaction => &KEEP_HISTORY_FLAGS,
            Event::Nothing | Event::Expiry | Event::Delete | Event::Transfer | Event::Failover => {
                &QUIET_FLAGS
            }
        }
    }

    /// Describes the event for the notes of a report.
    pub(super) fn describe(self) -> String {
        let action = match self {
            Event::Nothing => "no checkpoints or garbage collection",
            Event::Checkpoint => "all nodes run checkpoints and garbage collection continuously",
            Event::Snapshot => {
                "a follower rejoins after the log was compacted, and receives a snapshot"
            }
            Event::Compaction => "the entire history is compacted in one step",
            Event::Expiry => "additional keys, as many as the existing ones, expire simultaneously",
            Event::Delete => "one request deletes a million additional keys",
            Event::Transfer => "the leader transfers leadership to another node",
            Event::Failover => "the leader is killed",
        };
        if self == Event::Checkpoint {
            return format!(
                "{self}: {action}, using `{}`; nodes do not report how much garbage they \
                 collected.",
                BUSY_FLAGS.join(" ")
            );
        }
        format!("{self}: {action}.")
    }
}

display_as_name!(Event);

/// A cluster under test, with the client and state needed to trigger a disruptive event such as a
/// failover.
pub(super) struct Scenario {
    pub(super) cluster: Holdfast,
    sessions: Vec<Session>,
    client: Client,
    runtime: Runtime,
    leader: usize,
    /// The follower that is made to lag so that it needs a snapshot.
    lagging_follower: usize,
    /// Number of keys that the load uses.
    keys: u64,
}

impl Scenario {
    pub(super) fn new(mut cluster: Holdfast, keys: u64) -> Result<Scenario, Error> {
        let (runtime, leader) = (background_runtime()?, cluster.servers.leader()?);
        let client = runtime.block_on(async { cluster.client() })?;
        Ok(Scenario {
            cluster,
            sessions: Vec::new(),
            client,
            runtime,
            leader,
            lagging_follower: (leader + 1) % NODES,
            keys,
        })
    }

    /// Prepares the cluster for `event`, before the load starts. For `Event::Expiry`, writes keys
    /// that expire when the duration `lead` has passed after this call returns.
    pub(super) fn prepare(&mut self, event: Event, lead: Duration) -> Result<(), Error> {
        if event == Event::Snapshot {
            self.cluster.servers.sandbox.kill(self.lagging_follower);
            self.truncate_logs(&[1, 2].map(|step| (self.lagging_follower + step) % NODES))?;
        }
        self.warm_up()?;
        match event {
            Event::Nothing
            | Event::Checkpoint
            | Event::Snapshot
            | Event::Compaction
            | Event::Transfer
            | Event::Failover => Ok(()),
            Event::Expiry => self.write_expiring(lead),
            Event::Delete => self.write_keys_to_delete(),
        }
    }

    /// Prepares the cluster as for `Event::Snapshot`, but keeps all nodes running.
    pub(super) fn prepare_snapshot_baseline(&mut self) -> Result<(), Error> {
        self.truncate_logs(&[0, 1, 2])?;
        self.warm_up()
    }

    /// Triggers `event` and waits until it has completed.
    pub(super) fn trigger(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Nothing | Event::Checkpoint => Ok(()),
            Event::Snapshot => self.restart_lagging_follower(),
            Event::Compaction => self.compact(),
            Event::Expiry => self.wait_for_expiry(),
            Event::Delete => self.delete(),
            Event::Transfer => {
                self.runtime.block_on(self.client.transfer(None))?;
                self.wait_for_another_leader()
            }
            Event::Failover => {
                self.cluster.servers.sandbox.kill(self.leader);
                self.wait_for_another_leader()
            }
        }
    }

    /// Number of checkpoints that the leader has completed.
    pub(super) fn checkpoints(&self) -> Result<u64, Error> {
        self.cluster.checkpoints(self.leader)
    }

    /// The leader's Raft term.
    pub(super) fn term(&self) -> Result<u64, Error> {
        self.cluster.metric(self.leader, "holdfast_raft_term")
    }

    /// Opens sessions that only send keep-alives.
    pub(super) fn open_sessions(&mut self) -> Result<(), Error> {
        let open = |_| self.runtime.block_on(self.client.session(SESSION_TTL, "holdfast-bench"));
        self.sessions = (0..SESSIONS).map(open).collect::<Result<_, _>>()?;
        Ok(())
    }

    pub(super) fn lost_sessions(&self) -> usize {
        self.sessions.iter().filter(|session| session.is_lost()).count()
    }

    fn burst(&mut self) -> Result<(), Error> {
        let shape = Concurrency { connections: 4, inflight: 512 };
        Sample::of(self.cluster.servers.put_for(shape, BURST_NS)).map(drop)
    }

    /// A new or restarted node first replays its log and allocates its memory. An open loop would
    /// carry that backlog into the measurement.
    fn warm_up(&mut self) -> Result<(), Error> {
        (0..WARM_UP_BURSTS).try_for_each(|_| self.burst())
    }

    /// Writes until `nodes` have dropped their old log entries, and restarts them.
    fn truncate_logs(&mut self, nodes: &[usize]) -> Result<(), Error> {
        let before = nodes.iter().map(|node| self.cluster.checkpoints(*node));
        let before = before.collect::<Result<Vec<_>, _>>()?;
        for (node, before) in nodes.iter().zip(before) {
            self.put_until_checkpoint(*node, before + CHECKPOINTS_TO_TRUNCATE)?;
        }
        // Restart the nodes without checkpoints or garbage collection, so that the run measures
        // only the snapshot transfer.
        nodes.iter().try_for_each(|node| self.cluster.restart(*node, &QUIET_FLAGS))?;
        self.leader = self.cluster.servers.leader()?;
        Ok(())
    }

    fn put_until_checkpoint(&mut self, node: usize, count: u64) -> Result<(), Error> {
        for _ in 0..BURSTS_MAX {
            if self.cluster.checkpoints(node)? >= count {
                return Ok(());
            }
            self.burst()?;
        }
        let seconds = Duration::from_nanos(BURSTS_MAX * BURST_NS).as_secs();
        Err(Error::Stuck {
            what: "truncating the log",
            seconds,
            problem: "too few checkpoints".to_owned(),
        })
    }

    fn restart_lagging_follower(&mut self) -> Result<(), Error> {
        self.cluster.restart(self.lagging_follower, &QUIET_FLAGS)?;
        self.cluster.servers.sandbox.wait_for("a snapshot to be installed", |sandbox| {
            Ok(sandbox.log(self.lagging_follower).contains("snapshot installed").then_some(()))
        })
    }

    fn compact(&self) -> Result<(), Error> {
        let status =
            self.runtime.block_on(self.client.status(&self.cluster.endpoint(self.leader)))?;
        self.runtime.block_on(self.client.compact(status.revision))?;
        Ok(())
    }

    fn write_expiring(&self, lead: Duration) -> Result<(), Error> {
        let (clock, ttl_min) = (Clock::start(), Duration::from_millis(KEY_TTL_MS_MIN));
        let due = Duration::from_micros(self.keys * EXPIRING_US) + lead.max(ttl_min);
        for batch in 0..self.keys.div_ceil(BATCH_KEYS) {
            let ttl = due.saturating_sub(clock.elapsed()).max(ttl_min);
            let indices = batch * BATCH_KEYS..self.keys.min((batch + 1) * BATCH_KEYS);
            let put =
                |index| Operation::put_for(ttl.into(), format!("{EXPIRING_PREFIX}{index}"), "");
            self.runtime.block_on(self.client.transaction(indices.map(put)))?;
        }
        pause(due.saturating_sub(clock.elapsed() + lead));
        Ok(())
    }

    fn write_keys_to_delete(&self) -> Result<(), Error> {
        for batch in 0..DELETED_KEYS / BATCH_KEYS {
            let indices = batch * BATCH_KEYS..(batch + 1) * BATCH_KEYS;
            let put = |index| Operation::put(format!("{DELETED_PREFIX}{index}"), "");
            self.runtime.block_on(self.client.transaction(indices.map(put)))?;
        }
        Ok(())
    }

    /// Deletes the keys, and waits until the leader has purged them.
    fn delete(&self) -> Result<(), Error> {
        self.runtime.block_on(self.client.delete_range(KeyRange::prefix(DELETED_PREFIX)))?;
        while self.cluster.metric(self.leader, "holdfast_unpurged_keys")? > 0 {
            pause(PURGE_POLL);
        }
        Ok(())
    }

    fn wait_for_expiry(&mut self) -> Result<(), Error> {
        let (leader, keys) = (self.cluster.endpoint(self.leader), self.keys);
        self.cluster.servers.sandbox.wait_for("keys to expire", |_| {
            Ok((self.runtime.block_on(self.client.status(&leader))?.keys <= keys).then_some(()))
        })
    }

    fn wait_for_another_leader(&mut self) -> Result<(), Error> {
        self.leader = self.cluster.servers.leader_other_than(Some(self.leader))?;
        Ok(())
    }
}
