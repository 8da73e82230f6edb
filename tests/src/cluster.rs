//! Observes a [`Cluster`] of real processes through the client library.

use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::Duration;
use std::{fs, io};

use client::{Client, ClientOptions, Members};
use kit::cluster::Cluster;
use kit::tool::clear_settings;
use kit::wait::{Deadline, POLL};
use protocol::{NodeStatus, Role};

/// How long a cluster may take to reach a condition, or to make progress.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// What a client can learn about a cluster. Requires: the caller runs inside a Tokio runtime.
#[expect(async_fn_in_trait, reason = "no caller sends these futures to another thread")]
pub trait Observe {
    /// Creates a client with the endpoints of all nodes.
    fn client(&self) -> Client;

    /// A `holdfast` command that connects to all nodes.
    fn cli(&self, arguments: &[&str]) -> Command;

    /// Runs [`Observe::cli`] to completion.
    fn run(&self, arguments: &[&str]) -> Output {
        let _deadline = Deadline::start();
        self.cli(arguments).output().expect("the binary can be started")
    }

    /// A node's status, or `None` if it does not respond within a second.
    async fn status(&self, id: u64) -> Option<NodeStatus>;

    /// The id of the leader, if it is running and a majority agrees on it.
    async fn current_leader(&self) -> Option<u64>;

    /// Waits until a majority of the nodes agrees on a running leader, and returns its id.
    async fn leader(&self) -> u64 {
        eventually("there is a leader", async || self.current_leader().await).await
    }

    /// Waits until all running nodes have applied the same entries, and at least one.
    async fn converged(&self);

    /// Waits until every node has applied the log, and returns the leader. Waiting only for a
    /// leader is not enough, because a majority can elect one while the last node is still starting.
    async fn formed(&self) -> u64 {
        self.converged().await;
        self.leader().await
    }

    /// Waits until the membership satisfies `is_done`, and returns it.
    async fn members_until(&self, is_done: impl Fn(&Members) -> bool) -> Members {
        let client = self.client();
        eventually("the members change", async || client.members().await.ok().filter(&is_done))
            .await
    }
}

impl Observe for Cluster {
    fn client(&self) -> Client {
        connect(&self.endpoints())
    }

    fn cli(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.program());
        command.args(arguments).env("HOLDFAST_ENDPOINTS", self.endpoints().join(","));
        clear_settings(command.stdin(Stdio::null()));
        command
    }

    async fn status(&self, id: u64) -> Option<NodeStatus> {
        let endpoints = [self.endpoint(id)];
        connect(&endpoints).with_timeout(Duration::from_secs(1)).status(&endpoints[0]).await.ok()
    }

    async fn current_leader(&self) -> Option<u64> {
        let statuses: Vec<NodeStatus> = statuses(self).await.into_iter().flatten().collect();
        let leader = statuses.iter().filter(|status| status.role == Role::Leader);
        let leader = leader.max_by_key(|status| status.term)?;
        let follows = |status: &&NodeStatus| {
            let named = status.leader.as_ref().map(|hint| hint.node);
            status.term == leader.term && named == Some(leader.node)
        };
        let agreeing = statuses.iter().filter(follows).count();
        (agreeing > self.ids().len() / 2).then_some(leader.node)
    }

    async fn converged(&self) {
        let agreed = async || {
            let statuses: Vec<NodeStatus> =
                statuses(self).await.into_iter().collect::<Option<_>>()?;
            let applied = |status: &NodeStatus| (status.applied_index, status.revision);
            let first = statuses.first().filter(|status| status.applied_index > 0)?;
            statuses.iter().all(|status| applied(status) == applied(first)).then_some(())
        };
        eventually("the nodes have applied the same entries", agreed).await;
    }
}

/// The status of each running node.
async fn statuses(cluster: &Cluster) -> Vec<Option<NodeStatus>> {
    let mut statuses = Vec::new();
    for id in cluster.ids().into_iter().filter(|id| cluster.is_running(*id)) {
        statuses.push(cluster.status(id).await);
    }
    statuses
}

/// Creates a client with default options.
pub fn connect(endpoints: &[String]) -> Client {
    Client::connect(endpoints, ClientOptions::default()).expect("the endpoints are well-formed")
}

/// Calls `poll` until it returns a value. Fails after [`WAIT_TIMEOUT`].
pub async fn poll_for<T>(
    what: &str,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let polling = async {
        loop {
            match poll().await {
                Some(found) => return found,
                None => tokio::time::sleep(POLL).await,
            }
        }
    };
    let found = tokio::time::timeout(WAIT_TIMEOUT, polling).await;
    found.map_err(|_| format!("expected within {WAIT_TIMEOUT:?}: {what}"))
}

/// Like [`poll_for`], but panics on a timeout.
pub async fn eventually<T>(what: &str, poll: impl AsyncFnMut() -> Option<T>) -> T {
    poll_for(what, poll).await.unwrap_or_else(|timeout| panic!("{timeout}"))
}

/// Waits until `condition` holds. Panics after [`WAIT_TIMEOUT`].
pub async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    eventually(what, async || condition().await.then_some(())).await;
}

/// The total size of the files below a directory.
pub fn bytes_below(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { bytes_below(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}
