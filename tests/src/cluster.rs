//! Starts and controls a cluster of real processes, on loopback by default.
//!
//! Every loopback cluster gets its own address, so concurrent tests never collide and can use fixed
//! ports. Data is stored under the build directory, on a real disk (pitfall P53). Dropping a
//! `Cluster` kills its processes and removes its files.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use client::{Client, ClientOptions};
use kit::cluster::Site;
use protocol::{NodeStatus, Role};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// How long a test waits for a cluster to reach a condition before it fails.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval while waiting for a condition.
pub const POLL: Duration = Duration::from_millis(5);

const CLIENT_PORT: u64 = 7400;
const PEER_PORT: u64 = 7410;

/// Runs all nodes on one loopback address.
struct Loopback(Ipv4Addr);

impl Site for Loopback {
    fn address(&self, _id: u64) -> Ipv4Addr {
        self.0
    }
}

/// A set of node processes and their data directories.
pub struct Cluster {
    program: PathBuf,
    site: Arc<dyn Site>,
    dir: TempDir,
    data: PathBuf,
    flags: Vec<String>,
    nodes: Vec<Node>,
}

struct Node {
    id: u64,
    /// Whether the node joins an existing cluster instead of bootstrapping one.
    joins: bool,
    child: Option<Child>,
}

impl Cluster {
    /// Starts `count` nodes of `program` (`holdfast-node`) with additional `flags`, without waiting
    /// for them.
    pub fn start(program: impl Into<PathBuf>, count: u64, flags: &[&str]) -> Cluster {
        Cluster::start_with_data(None, program, count, flags)
    }

    /// Like [`Cluster::start`], but stores the nodes' data in the existing directory `data`, if
    /// given.
    pub fn start_with_data(
        data: Option<&Path>,
        program: impl Into<PathBuf>,
        count: u64,
        flags: &[&str],
    ) -> Cluster {
        let mut cluster = Cluster::at(Arc::new(Loopback(own_address())), program, count, flags);
        if let Some(data) = data {
            data.clone_into(&mut cluster.data);
        }
        cluster.start_all();
        cluster
    }

    /// Creates a cluster of `count` nodes in the environment `site`, without starting them.
    pub fn at(
        site: Arc<dyn Site>,
        program: impl Into<PathBuf>,
        count: u64,
        flags: &[&str],
    ) -> Cluster {
        let dir = kit::scratch::dir();
        Cluster {
            program: program.into(),
            site,
            data: dir.path().to_owned(),
            dir,
            flags: flags.iter().map(ToString::to_string).collect(),
            nodes: (1..=count).map(|id| Node { id, joins: false, child: None }).collect(),
        }
    }

    /// The client endpoints of all nodes, in order of node id.
    pub fn endpoints(&self) -> Vec<String> {
        self.nodes.iter().map(|node| self.endpoint(node.id)).collect()
    }

    /// The client endpoint of one node.
    pub fn endpoint(&self, id: u64) -> String {
        format!("{}:{}", self.site.address(id), CLIENT_PORT + id)
    }

    /// Where a node listens for its peers.
    pub fn peer_endpoint(&self, id: u64) -> String {
        format!("{}:{}", self.site.address(id), PEER_PORT + id)
    }

    /// The node ids.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// A node's data directory.
    pub fn data(&self, id: u64) -> PathBuf {
        self.site.data(id).unwrap_or_else(|| self.data.join(format!("node-{id}")))
    }

    /// The directory with the nodes' logs and, by default, their data.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A node's log output so far, across all restarts.
    pub fn log(&self, id: u64) -> String {
        fs::read_to_string(self.log_path(id)).unwrap_or_default()
    }

    fn log_path(&self, id: u64) -> PathBuf {
        self.dir.path().join(format!("node-{id}.log"))
    }

    /// The command that starts a node.
    pub fn command(&self, id: u64) -> Command {
        self.command_with(id, &[])
    }

    /// Like [`Cluster::command`], but overrides the values of the flags in `other`.
    pub fn command_with(&self, id: u64, other: &[(&str, &str)]) -> Command {
        let joins = |node: &&Node| node.joins && node.id == id;
        let listed = self.nodes.iter().filter(|node| !node.joins || node.id == id);
        let peers: Vec<String> =
            listed.map(|node| format!("{}={}", node.id, self.peer_endpoint(node.id))).collect();
        let flags = [
            ("--id", id.to_string()),
            ("--listen", self.endpoint(id)),
            ("--peer-listen", self.peer_endpoint(id)),
            ("--peers", peers.join(",")),
            ("--data", self.data(id).display().to_string()),
        ];
        let mut command = self.site.command(id, &self.program);
        // The node would warn that this variable is not a setting.
        command.arg("serve").env_remove(kit::NO_SKIPS);
        for (flag, value) in &flags {
            let replaced = other.iter().find(|(name, _)| name == flag);
            command.arg(flag).arg(replaced.map_or(value.as_str(), |(_, value)| value));
        }
        if self.nodes.iter().any(|node| joins(&node)) {
            command.arg("--join");
        }
        command.args(&self.flags).args(self.site.flags(id)).stdin(Stdio::null());
        command
    }

    /// Starts a node with `--join`: either a new node or a member that has lost its data.
    pub fn start_joining(&mut self, id: u64) {
        match self.nodes.iter_mut().find(|node| node.id == id) {
            Some(node) => node.joins = true,
            None => self.nodes.push(Node { id, joins: true, child: None }),
        }
        self.start_node(id);
    }

    /// Runs the node binary with `arguments` to completion.
    pub fn run(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(&self.program);
        command.args(arguments).stdin(Stdio::null()).output().expect("the binary can be started")
    }

    /// Starts every node that is not running.
    pub fn start_all(&mut self) {
        for id in self.ids() {
            if !self.is_running(id) {
                self.start_node(id);
            }
        }
    }

    /// Starts a node, which must not be running.
    pub fn start_node(&mut self, id: u64) {
        let log = File::options().create(true).append(true).open(self.log_path(id));
        let log = log.expect("the cluster's directory is writable");
        let out = log.try_clone().expect("the file handle can be cloned");
        let child = self.command(id).stdout(out).stderr(log).spawn();
        let node = self.node(id);
        assert!(node.child.is_none(), "node {id} is already running");
        node.child = Some(child.expect("the node's binary can be started"));
    }

    /// Whether a node is believed to be running: it was started, and has not been killed or seen to
    /// exit since.
    pub fn is_running(&self, id: u64) -> bool {
        self.pid(id).is_some()
    }

    /// The process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.and_then(|node| node.child.as_ref()).map(Child::id)
    }

    /// The exit status of a node that has exited, without blocking.
    pub fn try_exit_status(&mut self, id: u64) -> Option<ExitStatus> {
        let child = self.node(id).child.as_mut()?;
        let status = child.try_wait().expect("a child can be waited for")?;
        self.node(id).child = None;
        Some(status)
    }

    fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("the id belongs to the cluster")
    }

    fn signal(&mut self, id: u64, signal: Signal) {
        let child = self.node(id).child.as_ref().expect("the node is running");
        let pid = Pid::from_raw(child.id().cast_signed()).expect("a child has a process id");
        kill_process(pid, signal).expect("a child can be signalled");
    }

    /// Kills a node with SIGKILL and reaps it.
    pub fn kill(&mut self, id: u64) {
        let mut child = self.node(id).child.take().expect("the node is running");
        child.kill().expect("a child can be killed");
        child.wait().expect("a child can be waited for");
    }

    /// Kills all nodes with SIGKILL, as close to simultaneously as possible.
    pub fn kill_all(&mut self) {
        for id in self.ids() {
            if self.is_running(id) {
                self.signal(id, Signal::KILL);
            }
        }
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                child.wait().expect("a child can be waited for");
            }
        }
    }

    /// Sends SIGSTOP: the node's connections stay open but it does not respond.
    pub fn pause(&mut self, id: u64) {
        self.signal(id, Signal::STOP);
    }

    /// Resumes a paused node with SIGCONT.
    pub fn resume(&mut self, id: u64) {
        self.signal(id, Signal::CONT);
    }

    /// Sends SIGTERM to a node without waiting for it to exit.
    pub fn request_stop(&mut self, id: u64) {
        self.signal(id, Signal::TERM);
    }

    /// Sends SIGTERM to a node and returns its exit status.
    pub fn stop(&mut self, id: u64) -> ExitStatus {
        self.request_stop(id);
        self.wait_for_exit(id)
    }

    /// Waits for a node to exit.
    pub fn wait_for_exit(&mut self, id: u64) -> ExitStatus {
        let deadline = deadline();
        assert!(self.is_running(id), "node {id} is not running");
        loop {
            if let Some(status) = self.try_exit_status(id) {
                return status;
            }
            assert!(!passed(deadline), "node {id} has not exited\n{}", self.log(id));
            pause();
        }
    }

    /// Removes the data of a stopped node.
    pub fn wipe(&mut self, id: u64) {
        assert!(self.node(id).child.is_none(), "node {id} is running");
        fs::remove_dir_all(self.data(id)).expect("the data can be removed");
    }

    /// Creates a client with the endpoints of all nodes.
    ///
    /// Requires: the caller runs inside a Tokio runtime.
    pub fn client(&self) -> Client {
        let client = Client::connect(&self.endpoints(), ClientOptions::default());
        client.expect("the endpoints are well-formed")
    }

    /// A node's status, or `None` if it does not respond within a second.
    pub async fn status(&self, id: u64) -> Option<NodeStatus> {
        let endpoint = self.endpoint(id);
        let endpoints = std::slice::from_ref(&endpoint);
        let client = Client::connect(endpoints, ClientOptions::default()).ok()?;
        client.with_timeout(Duration::from_secs(1)).status(&endpoint).await.ok()
    }

    /// Waits until a majority of the nodes agrees on a running leader, and returns its id.
    pub async fn leader(&self) -> u64 {
        let deadline = deadline();
        loop {
            if let Some(leader) = self.current_leader().await {
                return leader;
            }
            let logs: Vec<String> = self.ids().iter().map(|id| self.log(*id)).collect();
            assert!(
                !passed(deadline),
                "no leader within {WAIT_TIMEOUT:?}\n{}",
                logs.join("\n---\n")
            );
            tokio::time::sleep(POLL).await;
        }
    }

    /// The id of the leader, if it is running and a majority agrees on it.
    pub async fn current_leader(&self) -> Option<u64> {
        let mut statuses = Vec::new();
        for node in self.nodes.iter().filter(|node| node.child.is_some()) {
            statuses.extend(self.status(node.id).await);
        }
        let leader = statuses.iter().filter(|status| status.role == Role::Leader);
        let leader = leader.max_by_key(|status| status.term)?;
        let follows = |status: &&NodeStatus| {
            let named = status.leader.as_ref().map(|hint| hint.node);
            status.term == leader.term && named == Some(leader.node)
        };
        let agreeing = statuses.iter().filter(follows).count();
        (agreeing > self.nodes.len() / 2).then_some(leader.node)
    }

    /// Waits until all running nodes have applied the same index, and returns it.
    pub async fn converged(&self) -> u64 {
        let deadline = deadline();
        loop {
            let mut applied = Vec::new();
            for node in self.nodes.iter().filter(|node| node.child.is_some()) {
                let status = self.status(node.id).await;
                applied.push(status.map(|status| (status.applied_index, status.revision)));
            }
            let first = applied.first().copied().flatten();
            if applied.iter().all(|one| one.is_some() && *one == first)
                && let Some((index, _)) = first
            {
                return index;
            }
            assert!(!passed(deadline), "no convergence within {WAIT_TIMEOUT:?}: {applied:?}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// Total size of a node's data directory in bytes.
    pub fn data_bytes(&self, id: u64) -> io::Result<u64> {
        bytes_below(&self.data(id))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(child) = &mut node.child {
                // Killing a child that has already exited may fail, which is harmless.
                child.kill().ok();
                child.wait().ok();
            }
        }
        if std::thread::panicking() {
            for node in &self.nodes {
                eprintln!("--- log of node {}\n{}", node.id, self.log(node.id));
            }
        }
    }
}

/// Whether a process was terminated by SIGKILL.
pub fn was_killed(status: ExitStatus) -> bool {
    status.signal() == Some(Signal::KILL.as_raw())
}

/// A loopback address 127.a.b.c that is unique across processes and across this process's clusters.
pub fn own_address() -> Ipv4Addr {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    // Process ids are below 2^22, so concurrent processes rarely share the low 16 bits.
    let [low, high, ..] = std::process::id().to_le_bytes();
    let [number, ..] = (number % 250 + 1).to_le_bytes();
    Ipv4Addr::new(127, high.max(1), low, number)
}

fn bytes_below(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let metadata = entry.metadata()?;
        bytes += if metadata.is_dir() { bytes_below(&entry.path())? } else { metadata.len() };
    }
    Ok(bytes)
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
fn deadline() -> Instant {
    Instant::now() + WAIT_TIMEOUT
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
fn passed(deadline: Instant) -> bool {
    Instant::now() > deadline
}

#[expect(clippy::disallowed_methods, reason = "another process can only be polled")]
fn pause() {
    std::thread::sleep(POLL);
}
