//! A cluster of one node, which is all that most tests need.

use std::path::PathBuf;
use std::process::Command;

use client::{Client, ClientOptions};
use kit::cluster::{Layout, Port};
use kit::terminal::Terminal;
use kit::wait;
use rustix::process::Signal;
use state::ImportMarker;

use super::cluster::{Cluster, layout, login};
use super::command::{Run, block_on, program, run, run_with_input};
use super::dir::Dir;
use super::process::Process;

pub(crate) struct Node {
    pub(crate) cluster: Cluster,
    pub(crate) endpoint: String,
}

impl Node {
    /// Starts a node and waits until it serves requests.
    pub(crate) fn start() -> Node {
        Node::start_with(&[])
    }

    /// Starts a node with extra `serve` flags.
    pub(crate) fn start_with(flags: &[&str]) -> Node {
        Node::of(layout(1).flags(flags))
    }

    /// Starts a node that also listens on `port`, and returns it with that address.
    pub(crate) fn listening(port: Port, flags: &[&str]) -> (Node, String) {
        let node = Node::of(layout(1).listen(port).flags(flags));
        let address = node.address(port);
        (node, address)
    }

    pub(crate) fn of(layout: Layout) -> Node {
        let cluster = Cluster::start(layout);
        Node { endpoint: cluster.endpoint(1), cluster }
    }

    /// Starts a node that sets `city` at revisions 2 and 3, deletes it at 4, and sets `town` at 5.
    pub(crate) fn with_history() -> Node {
        let node = Node::start();
        node.put("city", "Bonn");
        node.put("city", "Berlin");
        node.run(&["del", "city"]).expect(0, &[]);
        node.put("town", "Ulm");
        node
    }

    pub(crate) fn address(&self, port: Port) -> String {
        self.cluster.address(1, port).to_string()
    }

    /// The data directory.
    pub(crate) fn directory(&self) -> PathBuf {
        self.cluster.data(1)
    }

    /// The working directory of the client commands.
    pub(crate) fn files(&self) -> &Dir {
        &self.cluster.files
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.cluster.signal(1, signal);
    }

    /// Stops the node gracefully, and returns its log.
    pub(crate) fn stop(&mut self) -> String {
        assert!(self.cluster.stop(1).success());
        self.cluster.log(1)
    }

    pub(crate) fn kill(&mut self) {
        self.cluster.kill(1);
    }

    /// Restarts a stopped node without waiting until it serves requests.
    pub(crate) fn start_without_waiting(&mut self) {
        self.cluster.start_node(1);
    }

    /// Restarts a stopped node with the same directory and addresses.
    pub(crate) fn start_again(&mut self) {
        self.start_without_waiting();
        self.cluster.wait_until_serving(1);
    }

    pub(crate) fn restart(&mut self) {
        self.stop();
        self.start_again();
    }

    /// Builds a `holdfast` command that connects to this node.
    pub(crate) fn client(&self, arguments: &[&str]) -> Command {
        self.cluster.client(1, arguments)
    }

    /// Builds a command for another program. In its environment, `$H` connects to this node.
    pub(crate) fn program(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = program(name, arguments);
        self.cluster.connect(1, &mut command);
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        self.cluster.run(1, arguments)
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn text(&self, arguments: &[&str]) -> String {
        self.run(arguments).expect(0, &[]).text().to_owned()
    }

    /// Starts a command in the background, with pipes.
    pub(crate) fn spawn(&self, arguments: &[&str]) -> Process {
        Process::piped(&mut self.client(arguments))
    }

    /// Runs a bash script in which `$H` connects to this node.
    pub(crate) fn shell(&self, script: &str) -> Run {
        run(&mut self.program("bash", &["-c", script]))
    }

    /// Runs the shell command `line` on a new terminal. In it, `$H` connects to this node.
    pub(crate) fn on_terminal(
        &self,
        variables: &[(&str, &str)],
        line: &str,
    ) -> (Process, Terminal) {
        let (terminal, mut shell) = Terminal::with_shell(line).unwrap();
        for (name, value) in self.client(&[]).get_envs() {
            match value {
                Some(value) => shell.env(name, value),
                None => shell.env_remove(name),
            };
        }
        shell.envs(variables.iter().copied()).current_dir(self.files().root());
        (Process::spawn(&mut shell), terminal)
    }

    /// Builds the input of `holdfast txn` that puts `count` numbered keys.
    pub(crate) fn numbered_puts(prefix: &str, value: &str, count: usize) -> Vec<u8> {
        let put = serde_json::json!({ "put_numbered": { "prefix": prefix, "value": value } });
        serde_json::Value::from(vec![put; count]).to_string().into()
    }

    /// Puts `count` numbered keys in one transaction, and returns the last number.
    #[track_caller]
    pub(crate) fn put_numbered(&self, prefix: &str, value: &str, count: usize) -> u64 {
        let input = Node::numbered_puts(prefix, value, count);
        let keys = run_with_input(&mut self.client(&["txn"]), &input).expect(0, &[]);
        keys.text().lines().last().unwrap().strip_prefix(prefix).unwrap().parse().unwrap()
    }

    /// Runs `work` with a client of the library.
    pub(crate) fn with_client<T>(
        &self,
        mut options: ClientOptions,
        work: impl AsyncFnOnce(Client) -> T,
    ) -> T {
        options.timeout = wait::TIMEOUT;
        let endpoints = std::slice::from_ref(&self.endpoint);
        block_on(async { work(Client::connect(endpoints, options).unwrap()).await })
    }

    /// Runs `work` with a client that an unfinished import lets through.
    pub(crate) fn as_importer<T>(&self, work: impl AsyncFnOnce(Client) -> T) -> T {
        let mut options = ClientOptions::default();
        ImportMarker::IMPORTER_NAME.clone_into(&mut options.name);
        self.with_client(options, work)
    }

    /// Writes a key, and returns the revision.
    #[track_caller]
    pub(crate) fn put(&self, key: &str, value: &str) -> u64 {
        let put = self.run(&["put", key, value, "-o", "json"]).expect(0, &[]);
        put.json()["revision"].as_u64().unwrap()
    }

    /// Acquires and releases a lock, and returns its fencing token.
    pub(crate) fn fencing_token(&self) -> u64 {
        self.text(&["lock", "job", "--", "sh", "-c", "echo $HOLDFAST_FENCE"])
            .trim()
            .parse()
            .unwrap()
    }

    /// Returns a backup.
    #[track_caller]
    pub(crate) fn save(&self) -> Vec<u8> {
        self.run(&["backup", "save", "-"]).expect(0, &[]).stdout
    }

    /// Restores a backup from stdin.
    pub(crate) fn restore(&self, backup: &[u8], flags: &[&str]) -> Run {
        run_with_input(self.client(&["backup", "restore", "-"]).args(flags), backup)
    }

    /// Enables authentication by adding the administrator `root`.
    #[track_caller]
    pub(crate) fn add_root(&self) {
        self.run(&["user", "add", "root", "--role", "admin", "--new-password-file", "password"])
            .expect(0, &["authentication is now enabled"]);
    }

    /// Adds a user with the same password as `root`, who must exist.
    #[track_caller]
    pub(crate) fn add_user(&self, user: &str, role: &str) {
        let add = ["user", "add", user, "--role", role, "--new-password-file", "password"];
        self.run_as("root", &add).expect(0, &[]);
    }

    pub(crate) fn run_as(&self, user: &str, arguments: &[&str]) -> Run {
        // Put the login flags first, because `put -- KEY VALUE` accepts no options at the end.
        self.run(&[&login(user), arguments].concat())
    }
}
