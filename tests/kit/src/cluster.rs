//! Starts and controls clusters of real `holdfast` processes.
//!
//! A [`Layout`] has the addresses and command lines, and a [`Sandbox`] has the processes and files.
//! The load generator uses these two directly. Tests use a [`Cluster`], which joins them and panics
//! on every error.

use std::fs;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

pub use self::layout::{Layout, Port, Site};
use crate::limit::{self, Permit};
use crate::sandbox::Sandbox;
use crate::wait::Deadline;
use crate::{http, scratch, wait};

mod layout;

/// How long a test may use one cluster.
const LIFETIME: Duration = Duration::from_mins(10);

/// The nodes of one test. Dropping it kills the processes and removes their files. If the test has
/// failed, it first prints the nodes' logs.
pub struct Cluster {
    /// Declared first, so that the processes end before their site and their permit.
    sandbox: Sandbox,
    layout: Layout,
    _permit: Permit,
    /// Ends a test that waits forever for its nodes.
    deadline: Option<Deadline>,
}

impl Cluster {
    /// Starts all nodes, without waiting for them.
    pub fn start(layout: Layout) -> Cluster {
        let mut cluster = Cluster::new(layout);
        cluster.start_all();
        cluster
    }

    /// Waits until the [`limit`] allows the nodes, and creates their directory. Starts no node.
    pub fn new(layout: Layout) -> Cluster {
        Cluster::in_dir(&scratch::root(), layout)
    }

    /// Like [`Cluster::new`], but creates the directory in `parent`.
    pub fn in_dir(parent: &Path, layout: Layout) -> Cluster {
        let permit = limit::acquire(layout.ids().len() as u64);
        let sandbox = Sandbox::create(parent, "node").expect("the directory is writable");
        Cluster { sandbox, layout, _permit: permit, deadline: Some(Deadline::after(LIFETIME)) }
    }

    /// Lets the cluster run for longer than a test may.
    #[must_use]
    pub fn without_deadline(mut self) -> Cluster {
        self.deadline = None;
        self
    }

    /// The layout, for changes that apply from each node's next start.
    pub fn layout_mut(&mut self) -> &mut Layout {
        &mut self.layout
    }

    /// The directory with the nodes' logs and, by default, their data.
    pub fn dir(&self) -> &Path {
        self.sandbox.dir()
    }

    /// A node's data directory.
    pub fn data(&self, id: u64) -> PathBuf {
        self.layout.data(self.dir(), id)
    }

    /// A node's output so far, across all restarts.
    pub fn log(&self, id: u64) -> String {
        self.sandbox.whole_log(number(id))
    }

    /// The command that runs a node with additional `flags`.
    pub fn serve(&self, id: u64, flags: &[&str]) -> Command {
        self.layout.command(self.dir(), id, flags)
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
        self.start_with(id, &[]);
    }

    /// Starts a node with additional `flags`, for this start only.
    pub fn start_with(&mut self, id: u64, flags: &[&str]) {
        self.spawn(id, &mut self.serve(id, flags));
    }

    /// Starts a node with `--join`: either a new node or a member that has lost its data.
    pub fn start_joining(&mut self, id: u64) {
        self.layout.add_joining(id);
        self.start_node(id);
    }

    /// Starts `command` as node `id`. Its output goes to the node's log.
    pub fn spawn(&mut self, id: u64, command: &mut Command) {
        assert!(!self.is_running(id), "node {id} is already running");
        self.sandbox.start(number(id), command).expect("the node's binary can be started");
    }

    /// A page of a node's metrics port, or `None` if the node does not answer.
    pub fn page(&self, id: u64, path: &str) -> Option<String> {
        http::get(self.address(id, Port::Metrics), path).ok().map(|(_, body)| body)
    }

    /// Waits until a node can serve linearizable requests.
    #[track_caller]
    pub fn wait_until_ready(&mut self, id: u64) {
        wait::until(&format!("node {id} is ready"), || {
            assert_eq!(self.try_exit_status(id), None, "node {id} has exited");
            self.page(id, "/readyz").is_some_and(|page| page == "ok\n")
        });
    }

    /// Whether a node was started, and has not been killed or seen to exit since.
    pub fn is_running(&self, id: u64) -> bool {
        self.pid(id).is_some()
    }

    /// The process id of a running node.
    pub fn pid(&self, id: u64) -> Option<u32> {
        self.sandbox.pids().find_map(|(other, pid)| (other == number(id)).then_some(pid))
    }

    /// Sends a signal to a running node.
    pub fn signal(&self, id: u64, signal: Signal) {
        let pid = self.pid(id).and_then(|pid| Pid::from_raw(pid.cast_signed()));
        kill_process(pid.expect("the node is running"), signal).expect("a child can be signalled");
    }

    /// Kills a running node with SIGKILL and reaps it.
    pub fn kill(&mut self, id: u64) {
        assert!(self.is_running(id), "node {id} is not running");
        self.sandbox.kill(number(id));
    }

    /// Kills all nodes with SIGKILL, as close to simultaneously as possible.
    pub fn kill_all(&mut self) {
        self.sandbox.kill_all();
    }

    /// Sends SIGSTOP: the node's connections stay open but it does not respond.
    pub fn pause(&self, id: u64) {
        self.signal(id, Signal::STOP);
    }

    /// Resumes a paused node with SIGCONT.
    pub fn resume(&self, id: u64) {
        self.signal(id, Signal::CONT);
    }

    /// Sends SIGTERM to a node without waiting for it to exit.
    pub fn request_stop(&self, id: u64) {
        self.signal(id, Signal::TERM);
    }

    /// Sends SIGTERM to a node and returns its exit status.
    #[track_caller]
    pub fn stop(&mut self, id: u64) -> ExitStatus {
        self.request_stop(id);
        self.wait_for_exit(id)
    }

    /// Waits for a running node to exit.
    #[track_caller]
    pub fn wait_for_exit(&mut self, id: u64) -> ExitStatus {
        assert!(self.is_running(id), "node {id} is not running");
        wait::until_some(&format!("node {id} exits"), || self.try_exit_status(id))
    }

    /// The exit status of a node that has exited, without blocking. It is returned only once.
    pub fn try_exit_status(&mut self, id: u64) -> Option<ExitStatus> {
        self.sandbox.reap(number(id))
    }

    /// Removes the data of a stopped node.
    pub fn wipe(&self, id: u64) {
        assert!(!self.is_running(id), "node {id} is running");
        fs::remove_dir_all(self.data(id)).expect("the data can be removed");
    }
}

impl Deref for Cluster {
    type Target = Layout;

    fn deref(&self) -> &Layout {
        &self.layout
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for id in self.ids() {
                eprintln!("--- log of node {id}\n{}", self.log(id));
            }
        }
    }
}

/// A node's process number in the sandbox.
fn number(id: u64) -> usize {
    usize::try_from(id).expect("node ids are small")
}
