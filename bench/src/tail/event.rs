//! What a cluster is made to do beside its load, and how it is seen to be done.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use client::Client;
use protocol::{KEY_TTL_MS_MIN, Operation};
use serde::Serialize;
use tokio::runtime::Runtime;

use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::options::write_name;
use crate::rounds::Sample;
use crate::run::runtime;
use crate::stage::holdfast::Holdfast;
use crate::work::Shape;

pub(super) const NODES: usize = 3;

/// A node that takes no checkpoint and does not clean. Its history is as short as that of a busy one, or it alone would
/// wait for fresh memory all the time.
const CALM: [&str; 4] = [
    "--slot-bytes=16MiB",
    "--checkpoint-interval-bytes=64GiB",
    "--clean-below-percent=0",
    "--history=1s",
];
/// The same with a history to be dropped.
const KEEPING: [&str; 4] = [CALM[0], CALM[1], CALM[2], "--history=keep"];
/// One that takes checkpoints and cleans as often as it will.
const BUSY: [&str; 4] = [
    "--slot-bytes=16MiB",
    "--checkpoint-interval-bytes=32MiB",
    "--clean-below-percent=70",
    "--history=1s",
];

/// After so many checkpoints the log no longer reaches back to before the first.
const CHECKPOINTS_TO_FORGET: u64 = 3;
/// Puts that prepare an event come in bursts of this length, and of this number at most.
const BURST_NS: u64 = 500_000_000;
const BURSTS_MAX: u64 = 1_200;

const EXPIRING_PREFIX: &str = "bench/expiring/";
/// Keys that are to expire are written so many at a time, and each is allowed so long, in microseconds.
const EXPIRING_BATCH: u64 = 2_000;
const EXPIRING_US: u64 = 10;

/// What happens beside the load.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    /// No checkpoint and no cleaning
    Nothing,
    /// All nodes take checkpoints and clean all the time
    Checkpoint,
    /// A follower comes back that the log no longer reaches, and is sent a snapshot
    Snapshot,
    /// The whole history is dropped at once
    Compaction,
    /// As many further keys as there are expire at the same moment
    Expiry,
    /// The leader hands over to another node
    Transfer,
    /// The leader is killed
    Failover,
}

impl Event {
    /// What its cluster is started with.
    pub(super) fn flags(self) -> &'static [&'static str] {
        match self {
            Event::Checkpoint | Event::Snapshot => &BUSY,
            Event::Compaction => &KEEPING,
            Event::Nothing | Event::Expiry | Event::Transfer | Event::Failover => &CALM,
        }
    }

    pub(super) fn describe(self) -> String {
        let value = self.to_possible_value().expect("no event is hidden");
        let help = value.get_help().expect("each has its comment").to_string().to_lowercase();
        if self == Event::Checkpoint {
            return format!(
                "{self}: {help}, by `{}`; a node does not tell how much it has cleaned.",
                BUSY.join(" ")
            );
        }
        format!("{self}: {help}.")
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

/// A cluster, and a hand on it.
pub(super) struct Scene {
    pub(super) cluster: Holdfast,
    client: Client,
    runtime: Runtime,
    leader: usize,
    /// The follower that is left behind for a snapshot.
    laggard: usize,
    /// The keys of the load.
    keys: u64,
}

impl Scene {
    pub(super) fn new(mut cluster: Holdfast, keys: u64) -> Result<Scene, Error> {
        let (runtime, leader) = (runtime(1)?, cluster.servers.leader()?);
        let client = runtime.block_on(async { cluster.client() })?;
        Ok(Scene { cluster, client, runtime, leader, laggard: (leader + 1) % NODES, keys })
    }

    /// Does what must be done before the load. Keys expire `lead` after this returns.
    pub(super) fn prepare(&mut self, event: Event, lead: Duration) -> Result<(), Error> {
        match event {
            Event::Nothing | Event::Checkpoint | Event::Transfer | Event::Failover => Ok(()),
            Event::Snapshot => self.leave_laggard_behind(),
            Event::Compaction => self.burst(),
            Event::Expiry => self.write_expiring(lead),
        }
    }

    /// Makes the event happen, and waits until it is done.
    pub(super) fn cause(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Nothing | Event::Checkpoint => Ok(()),
            Event::Snapshot => self.bring_laggard_back(),
            Event::Compaction => self.compact(),
            Event::Expiry => self.wait_for_expiry(),
            Event::Transfer => {
                self.runtime.block_on(self.client.transfer(None))?;
                self.wait_for_another_leader()
            }
            Event::Failover => {
                self.cluster.servers.site.kill(self.leader);
                self.wait_for_another_leader()
            }
        }
    }

    /// How many checkpoints the leader has taken.
    pub(super) fn checkpoints(&self) -> Result<u64, Error> {
        self.cluster.checkpoints(self.leader)
    }

    fn burst(&mut self) -> Result<(), Error> {
        let shape = Shape { connections: 4, inflight: 512 };
        Sample::of(self.cluster.servers.put_for(shape, BURST_NS)).map(drop)
    }

    fn leave_laggard_behind(&mut self) -> Result<(), Error> {
        self.cluster.servers.site.kill(self.laggard);
        let others = [1, 2].map(|step| (self.laggard + step) % NODES);
        let before = [self.cluster.checkpoints(others[0])?, self.cluster.checkpoints(others[1])?];
        for (node, before) in others.into_iter().zip(before) {
            self.put_until_checkpoint(node, before + CHECKPOINTS_TO_FORGET)?;
        }
        // The snapshot is to be all that happens.
        others.iter().try_for_each(|node| self.cluster.restart(*node, &CALM))?;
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
            what: "leaving a node behind",
            seconds,
            problem: "too few checkpoints".to_owned(),
        })
    }

    fn bring_laggard_back(&mut self) -> Result<(), Error> {
        self.cluster.restart(self.laggard, &CALM)?;
        self.cluster.servers.site.wait_for("a snapshot to be installed", |site| {
            Ok(site.log(self.laggard).contains("snapshot installed").then_some(()))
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
        for batch in 0..self.keys.div_ceil(EXPIRING_BATCH) {
            let ttl = due.saturating_sub(clock.elapsed()).max(ttl_min);
            let indices = batch * EXPIRING_BATCH..self.keys.min((batch + 1) * EXPIRING_BATCH);
            let put =
                |index| Operation::put_for(ttl.into(), format!("{EXPIRING_PREFIX}{index}"), "");
            self.runtime.block_on(self.client.transaction(indices.map(put)))?;
        }
        pause(due.saturating_sub(clock.elapsed() + lead));
        Ok(())
    }

    fn wait_for_expiry(&mut self) -> Result<(), Error> {
        let (leader, keys) = (self.cluster.endpoint(self.leader), self.keys);
        self.cluster.servers.site.wait_for("keys to expire", |_| {
            Ok((self.runtime.block_on(self.client.status(&leader))?.keys <= keys).then_some(()))
        })
    }

    fn wait_for_another_leader(&mut self) -> Result<(), Error> {
        self.leader = self.cluster.servers.leader_but(Some(self.leader))?;
        Ok(())
    }
}
