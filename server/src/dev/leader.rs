//! Polls the nodes of a development cluster for readiness and leader changes.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, CompareAndSetReply, Error, ErrorCode, Expect, NodeStatus};
use ctl::timing::POLL_INTERVAL;
use protocol::Role;
use tokio::time::{Interval, MissedTickBehavior, interval};

/// A local node that does not respond within this time counts as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The key of the test write that checks readiness. The write's condition is never true, so the key
/// is never set.
const PROBE_KEY: &str = "holdfast/dev/probe";

/// How many consecutive disk-full errors the readiness check tolerates. A node that has just
/// started rejects writes while it is still creating its log files.
const FULL_ROUNDS_MAX: usize = 50;

/// A leader and its term.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Leader {
    term: u64,
    node: u64,
    address: String,
}

impl fmt::Display for Leader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leader: node {} at {}, term {}", self.node, self.address, self.term)
    }
}

/// Polls the nodes of a cluster to find the leader.
pub(super) struct LeaderPoller {
    client: Client,
    addresses: Vec<String>,
    rounds: Interval,
    problem: String,
}

impl LeaderPoller {
    pub(super) fn new(client: &Client, addresses: Vec<String>) -> LeaderPoller {
        let mut rounds = interval(POLL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let client = client.with_timeout(RESPONSE_TIMEOUT);
        LeaderPoller {
            client,
            addresses,
            rounds,
            problem: "no node has been queried yet".to_owned(),
        }
    }

    /// Waits until every node responds, a leader exists, and a test write commits.
    ///
    /// Fails if the cluster keeps rejecting the write for lack of disk space.
    pub(super) async fn ready(&mut self) -> Result<Leader, Error> {
        let mut full_rounds = 0;
        loop {
            self.rounds.tick().await;
            let Some(leader) = self.round(Required::All).await else { continue };
            match self.probe().await {
                Ok(_) => return Ok(leader),
                Err(error) if error.code() == ErrorCode::ResourceExhausted => {
                    full_rounds += 1;
                    if full_rounds > FULL_ROUNDS_MAX {
                        return Err(error);
                    }
                    self.problem = error.to_string();
                }
                Err(error) => {
                    full_rounds = 0;
                    self.problem = error.to_string();
                }
            }
        }
    }

    /// Tests the write path with a compare-and-set whose condition is never true. The request is
    /// committed like any write, but changes nothing.
    async fn probe(&self) -> Result<CompareAndSetReply, Error> {
        let (never, value) = (Expect::Revision(u64::MAX), Bytes::from_static(b"ready"));
        self.client.compare_and_set(PROBE_KEY, never, Some(value)).await
    }

    /// Waits for a leader whose term is higher than that of `known`.
    pub(super) async fn change_from(&mut self, known: &Leader) -> Leader {
        loop {
            self.rounds.tick().await;
            let leader = self.round(Required::Leader).await;
            if let Some(leader) = leader.filter(|leader| leader.term > known.term) {
                return leader;
            }
        }
    }

    /// The most recent reason why the cluster was not ready.
    pub(super) fn problem(&self) -> &str {
        &self.problem
    }

    /// Polls every node once, and returns the leader with the highest term.
    async fn round(&mut self, wanted: Required) -> Option<Leader> {
        let mut leader = None;
        for address in &self.addresses {
            match self.client.status(address).await {
                Ok(status) => leader = later(leader, leading(&status, address)),
                Err(error) => {
                    self.problem = error.to_string();
                    if wanted == Required::All {
                        return None;
                    }
                }
            }
        }
        if leader.is_none() {
            "there is no leader".clone_into(&mut self.problem);
        }
        leader
    }
}

/// Which nodes must respond for a polling round to succeed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Required {
    All,
    Leader,
}

fn leading(status: &NodeStatus, address: &str) -> Option<Leader> {
    let leader = Leader { term: status.term, node: status.node, address: address.to_owned() };
    (status.role == Role::Leader).then_some(leader)
}

fn later(one: Option<Leader>, other: Option<Leader>) -> Option<Leader> {
    one.into_iter().chain(other).max_by_key(|leader| leader.term)
}
