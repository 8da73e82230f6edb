//! An archive in a directory, and the `backup follow` agents that write it.

use std::fs::{self, File};

use kit::{ports, wait};
use rustix::process::Signal;

use super::command::{Run, holdfast, run};
use super::dir::Dir;
use super::node::Node;
use super::process::Process;

/// A directory with an archive and the logs of its agents.
pub(crate) struct Archive(pub(crate) Dir);

pub(crate) struct Agent {
    pub(crate) process: Process,
    pub(crate) http: String,
    log: String,
}

impl Archive {
    pub(crate) fn new() -> Archive {
        Archive(Dir::new())
    }

    pub(crate) fn url(&self) -> String {
        self.0.path("archive")
    }

    /// Starts an agent for `node`, and waits until it listens.
    pub(crate) fn follow(&self, node: &Node, flags: &[&str]) -> Agent {
        self.follow_at(&self.url(), node, flags)
    }

    /// Like [`Archive::follow`], with a URL that may be relative to this directory.
    pub(crate) fn follow_at(&self, url: &str, node: &Node, flags: &[&str]) -> Agent {
        let http = ports::address();
        let log = self.0.path(&http);
        let mut command = node.client(&["backup", "follow", url, "--http", &http]);
        if !url.starts_with('/') {
            command.current_dir(self.0.path(""));
        }
        if !flags.contains(&"--every") {
            command.args(["--every", "100ms"]);
        }
        let process = Process::spawn(command.args(flags).stderr(File::create(&log).unwrap()));
        let agent = Agent { process, http, log };
        wait::until("the agent listens", || kit::http::get(&agent.http, "/livez").is_ok());
        agent
    }

    /// Runs a `backup` command that needs no cluster on this archive.
    pub(crate) fn run(&self, command: &str, flags: &[&str]) -> Run {
        run(holdfast(&["backup", command, &format!("file://{}", self.url())]).args(flags))
    }

    /// Begins an outage of the store.
    #[expect(clippy::disallowed_methods, reason = "the rename stands for an unmount")]
    pub(crate) fn unmount(&self) {
        fs::rename(self.url(), self.0.path("away")).unwrap();
        fs::write(self.url(), "not a directory").unwrap();
    }

    #[expect(clippy::disallowed_methods, reason = "the rename stands for a mount")]
    pub(crate) fn mount(&self) {
        fs::remove_file(self.url()).unwrap();
        fs::rename(self.0.path("away"), self.url()).unwrap();
    }
}

impl Agent {
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub(crate) fn metric(&self, name: &str) -> Option<u64> {
        let (_, text) = kit::http::get(&self.http, "/metrics").unwrap();
        let prefix = format!("holdfast_backup_{name} ");
        text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    pub(crate) fn wait_for_log(&self, text: &str) {
        wait::until(text, || self.log().contains(text));
    }

    /// Waits until a change that the store has not taken is in the spool.
    pub(crate) fn wait_for_spool(&self) {
        wait::until("the agent spools", || self.metric("spool_bytes") > Some(0));
    }

    /// Waits until `revision` is restorable.
    pub(crate) fn wait_for(&self, revision: u64) {
        wait::until("the agent catches up", || {
            self.metric("restorable_revision") >= Some(revision)
        });
    }

    pub(crate) fn stop(mut self) -> String {
        self.process.signal(Signal::TERM);
        assert!(self.process.wait().success(), "{}", self.log());
        self.log()
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- log of an agent\n{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}
