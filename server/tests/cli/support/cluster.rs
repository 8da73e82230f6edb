//! Clusters of real nodes, and the client commands that connect to them.

use std::ops::{Deref, DerefMut};
use std::process::Command;

use kit::cluster::Layout;
use kit::wait;
use support::condition::Condition;

use super::command::{BINARY, Run, holdfast, run};
use super::dir::Dir;

/// The contents of the file `password` in the working directory of a cluster's clients.
pub(crate) const PASSWORD: &str = "correct horse";

/// The flags that log in as a user whose password is [`PASSWORD`].
pub(crate) fn login(user: &str) -> [&str; 4] {
    ["--user", user, "--password-file", "password"]
}

/// The settings of `count` nodes. Their log files are small, so that they start quickly. Their
/// election timeout is long, so that a leader keeps its role on a busy machine.
pub(crate) fn layout(count: u64) -> Layout {
    let layout = Layout::new(BINARY, count).unwrap();
    layout.env("HOLDFAST_SLOT_BYTES", "8MiB").env("HOLDFAST_ELECTION_TIMEOUT_MS", "1000")
}

/// The nodes of a cluster, and the working directory of its clients.
pub(crate) struct Cluster {
    nodes: kit::cluster::Cluster,
    pub(crate) files: Dir,
}

impl Cluster {
    /// Creates a cluster without starting any node.
    pub(crate) fn new(layout: Layout) -> Cluster {
        let files = Dir::with(&[("password", &format!("{PASSWORD}\n"))]);
        Cluster { nodes: kit::cluster::Cluster::new(layout), files }
    }

    /// Starts all nodes, and waits until they serve requests.
    pub(crate) fn start(layout: Layout) -> Cluster {
        let mut cluster = Cluster::new(layout);
        cluster.start_all();
        cluster.ids().into_iter().for_each(|id| cluster.wait_until_serving(id));
        cluster
    }

    /// Waits until a node is ready and has all features. A new cluster enables transactions and
    /// the history of keys only shortly after it has become ready.
    pub(crate) fn wait_until_serving(&mut self, id: u64) {
        self.wait_until_ready(id);
        self.wait_for_metric(id, &format!("holdfast_feature_level {}", state::SUPPORTED_LEVEL));
    }

    /// Waits until the metrics of a node include `line`.
    pub(crate) fn wait_for_metric(&self, id: u64, line: &str) {
        wait::until(line, || self.has_metric(id, line));
    }

    pub(crate) fn has_metric(&self, id: u64, line: &str) -> bool {
        self.page(id, "/metrics").is_some_and(|page| page.lines().any(|known| known == line))
    }

    /// Whether `status` warns of `condition`, and node `id` exports it to the alert rules.
    pub(crate) fn shows(&self, id: u64, condition: Condition) -> bool {
        let text = condition.describe();
        let warning = format!("{}; {}\n", text.cause, text.remedy);
        self.run(id, &["status"]).text().contains(&warning)
            && self.has_metric(id, &format!("holdfast_condition{{condition=\"{}\"}} 1", text.name))
            && (!condition.refuses_writes() || self.has_metric(id, "holdfast_writes_refused 1"))
    }

    /// The value of the first series of a node that starts with `prefix`.
    pub(crate) fn metric(&self, id: u64, prefix: &str) -> Option<f64> {
        let page = self.page(id, "/metrics")?;
        page.lines().find(|line| line.starts_with(prefix))?.rsplit_once(' ')?.1.parse().ok()
    }

    /// Waits until the log of a node contains `part`, and returns the log.
    pub(crate) fn wait_for_log(&self, id: u64, part: &str) -> String {
        wait::until_some(part, || Some(self.log(id)).filter(|log| log.contains(part)))
    }

    /// Builds a `holdfast` command with only node `id` as its endpoint.
    pub(crate) fn client(&self, id: u64, arguments: &[&str]) -> Command {
        let mut command = holdfast(arguments);
        self.connect(id, &mut command);
        command
    }

    /// Sets the endpoint and the working directory of a command.
    pub(crate) fn connect<'a>(&self, id: u64, command: &'a mut Command) -> &'a mut Command {
        command.env("HOLDFAST_ENDPOINTS", self.endpoint(id)).current_dir(self.files.root())
    }

    pub(crate) fn run(&self, id: u64, arguments: &[&str]) -> Run {
        run(&mut self.client(id, arguments))
    }

    /// Transfers the leadership to node 1, and returns whether that succeeded. On a busy machine,
    /// node 1 can lose the leadership again at any time.
    pub(crate) fn elect_first(&self) -> bool {
        self.run(1, &["member", "transfer", "1"]).code == Some(0)
    }

    /// Kills a node, and starts it again with `--join` and without its data.
    pub(crate) fn rejoin(&mut self, id: u64) {
        if self.is_running(id) {
            self.kill(id);
        }
        self.wipe(id);
        self.start_with(id, &["--join"]);
    }

    /// Runs a `member` command through node 1. Retries, because the leader rejects a membership
    /// change until it has heard from the affected nodes.
    pub(crate) fn change_members(&self, arguments: &[&str]) -> Run {
        let attempt = || run(self.client(1, arguments).args(["--timeout", "60s"]));
        let accepted = || Some(attempt()).filter(|ended| ended.code != Some(1));
        wait::until_some("the leader accepts the change", accepted).expect(0, &[])
    }
}

impl Deref for Cluster {
    type Target = kit::cluster::Cluster;

    fn deref(&self) -> &kit::cluster::Cluster {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut kit::cluster::Cluster {
        &mut self.nodes
    }
}
