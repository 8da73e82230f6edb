//! Starts, monitors and stops the node processes of a development cluster.

use std::fs::{File, OpenOptions};
use std::future::{Future, poll_fn};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::task::{Context, Poll};
use std::time::Duration;

use ctl::exec;
use ctl::outcome::Failure;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::cluster_dir::ClusterDir;
use super::plan::{Api, Plan};

/// The total time that the nodes get for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The size of each write-ahead log file. It is small, because an empty node has seven such files
/// and a temporary directory may be in memory.
const SLOT_BYTES: &str = "8MiB";

/// The most bytes that an error report shows from the end of a node's log output. `TAIL_LINES`
/// limits the number of lines.
const TAIL_BYTES: u64 = 4096;
const TAIL_LINES: usize = 10;

/// All node processes. Dropping this value kills them.
pub(super) struct Nodes(Vec<Node>);

struct Node {
    id: usize,
    log: PathBuf,
    /// The offset in the log file at which the output of this run starts.
    log_start: u64,
    /// The node's process, or `None` once it has been reaped.
    process: Option<Child>,
}

/// The report of a node's exit.
pub(super) struct NodeExit {
    /// The node id, the exit status and the last log lines.
    pub(super) text: String,
    /// The number of nodes that are still running.
    pub(super) left: usize,
}

impl Nodes {
    /// Starts one `holdfast serve` process for each node of the cluster.
    pub(super) fn start(plan: &Plan, cluster_dir: &ClusterDir) -> Result<Nodes, Failure> {
        plan.ids().map(|id| Node::start(id, plan, cluster_dir)).collect::<Result<_, _>>().map(Nodes)
    }

    /// Lists the PID of each running node, as text.
    pub(super) fn processes(&self) -> String {
        let process = |node: &Node| Some((node.id, node.process.as_ref()?.id()?));
        let processes = self.0.iter().filter_map(process);
        let named: Vec<String> =
            processes.map(|(id, pid)| format!("node {id} is PID {pid}")).collect();
        named.join(", ")
    }

    /// Waits for the next node to exit.
    pub(super) async fn next_exit(&mut self) -> NodeExit {
        let (index, status) = poll_fn(|context| self.poll_exit(context)).await;
        let node = &mut self.0[index];
        node.process = None;
        let how = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        let text = format!("node {} exited ({how}); its last log lines:\n{}", node.id, node.tail());
        NodeExit { text, left: self.0.iter().filter(|node| node.process.is_some()).count() }
    }

    fn poll_exit(&mut self, context: &mut Context<'_>) -> Poll<(usize, io::Result<ExitStatus>)> {
        for (index, node) in self.0.iter_mut().enumerate() {
            let Some(process) = &mut node.process else { continue };
            if let Poll::Ready(status) = pin!(process.wait()).poll(context) {
                return Poll::Ready((index, status));
            }
        }
        Poll::Pending
    }

    /// The last log lines of every node.
    pub(super) fn tails(&self) -> String {
        let tail = |node: &Node| format!("last log lines of node {}:\n{}", node.id, node.tail());
        self.0.iter().map(tail).collect::<Vec<String>>().join("\n")
    }

    /// Sends SIGTERM to all nodes and waits for them. Kills any that exceed `STOP_TIMEOUT`.
    pub(super) async fn stop(mut self) {
        for node in &self.0 {
            node.terminate();
        }
        let all = async {
            while self.0.iter().any(|node| node.process.is_some()) {
                self.next_exit().await;
            }
        };
        if timeout(STOP_TIMEOUT, all).await.is_err() {
            for node in &mut self.0 {
                node.kill().await;
            }
        }
    }
}

impl Node {
    fn start(id: usize, plan: &Plan, cluster_dir: &ClusterDir) -> Result<Node, Failure> {
        let failed = |error| Failure::failed(format!("cannot start node {id}: {error}"));
        let log = cluster_dir.log(id);
        let log_file = OpenOptions::new().create(true).append(true).open(&log).map_err(failed)?;
        let log_start = log_file.metadata().map_err(failed)?.len();
        let mut command = Command::from(exec::own_program()?);
        command
            .arg("serve")
            .args(["--id", &id.to_string()])
            .args(["--listen", &plan.client_address(id), "--advertise", &plan.client_address(id)])
            .args(["--peer-listen", &plan.peer_address(id), "--peers", &plan.peers()])
            .args(["--admin-listen", &plan.admin_address(id)])
            .arg("--data")
            .arg(cluster_dir.data(id))
            .args(["--io", &plan.io.to_string()])
            .args(exec::parent_flag())
            .env_remove("HOLDFAST_CONFIG")
            // Remove these addresses from the environment, because all nodes would otherwise use
            // the same ports.
            .env_remove("HOLDFAST_METRICS_LISTEN")
            .env_remove("HOLDFAST_ETCD_LISTEN")
            .env_remove("HOLDFAST_ETCD_ADVERTISE")
            .env_remove("HOLDFAST_ZOOKEEPER_LISTEN")
            .env_remove("HOLDFAST_KAFKA_LISTEN")
            .env_remove("HOLDFAST_KAFKA_ADVERTISE")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log_file)
            // Use a separate process group, so that ctrl-C reaches only `dev`, which then stops the
            // nodes.
            .process_group(0)
            .kill_on_drop(true);
        for api in Api::ALL {
            if let Some(address) = plan.api_address(api, id) {
                command.args([api.flag(), &address]);
            }
        }
        if !is_set("HOLDFAST_CHECKPOINT_INTERVAL_BYTES") {
            command.args(["--checkpoint-interval-bytes", "256MiB"]);
        }
        if !is_set("HOLDFAST_MEMORY_MAX") {
            command.args(["--memory-max", &format!("{}%", plan.memory_percent())]);
        }
        // Use small log files only for a new data directory without custom size settings. An
        // existing directory keeps its file size, and a custom value size limit may need larger
        // files.
        let others = [
            "HOLDFAST_SLOT_BYTES",
            "HOLDFAST_VALUE_BYTES_MAX",
            "HOLDFAST_ETCD_REQUEST_BYTES_MAX",
            "HOLDFAST_ZOOKEEPER_PACKET_BYTES_MAX",
        ];
        if !cluster_dir.has_data(id) && !others.into_iter().any(is_set) {
            command.args(["--slot-bytes", SLOT_BYTES]);
        }
        Ok(Node { id, log, log_start, process: Some(command.spawn().map_err(failed)?) })
    }

    fn terminate(&self) {
        let id = self.process.as_ref().and_then(Child::id);
        let pid = id.and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        // Ignore errors: the node may have just exited.
        pid.and_then(|pid| kill_process(pid, Signal::TERM).ok());
    }

    async fn kill(&mut self) {
        if let Some(process) = &mut self.process {
            // Ignore an error, which means that the process has already exited.
            process.kill().await.ok();
        }
    }

    fn tail(&self) -> String {
        tail_of(&self.log, self.log_start)
            .unwrap_or_else(|error| format!("  {}: {error}", self.log.display()))
    }
}

/// Whether the environment variable `variable` is set, so that the nodes inherit it. An empty value
/// counts as unset.
fn is_set(variable: &str) -> bool {
    std::env::var_os(variable).is_some_and(|value| !value.is_empty())
}

/// The last lines of a file after offset `start`, indented.
fn tail_of(path: &Path, start: u64) -> io::Result<String> {
    let mut file = File::open(path)?;
    let bytes = file.metadata()?.len();
    file.seek(SeekFrom::Start(bytes.saturating_sub(TAIL_BYTES).max(start)))?;
    let mut end = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut end)?;
    let text = String::from_utf8_lossy(&end);
    let lines: Vec<&str> = text.lines().collect();
    let last = &lines[lines.len().saturating_sub(TAIL_LINES)..];
    Ok(last.iter().map(|line| format!("  {line}")).collect::<Vec<String>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tail_is_the_last_lines_only() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        let lines: Vec<String> = (1..=1000).map(|line| format!("line {line}")).collect();
        std::fs::write(&path, lines.join("\n")).unwrap();
        let tail = tail_of(&path, 0).unwrap();
        assert!(tail.starts_with("  line 991\n") && tail.ends_with("\n  line 1000"), "{tail}");
    }

    #[test]
    fn tail_excludes_earlier_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, "before\nnow\n").unwrap();
        assert_eq!(tail_of(&path, 7).unwrap(), "  now");
    }

    #[test]
    fn tail_of_an_empty_log_is_empty() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("log");
        std::fs::write(&path, "").unwrap();
        assert_eq!(tail_of(&path, 0).unwrap(), "");
    }
}
