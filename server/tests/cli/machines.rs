//! A three-node test cluster whose nodes are started individually, each with its own flags.

use std::process::Stdio;

use tempfile::TempDir;

use crate::support::{Process, Run, free_port, holdfast, run};

/// The id, client address and data directory of one node.
pub(crate) struct Machine {
    id: usize,
    clients: String,
    pub(crate) data: TempDir,
}

/// The addresses and data directories of the three initial members.
pub(crate) struct Machines {
    pub(crate) machines: Vec<Machine>,
    peers: String,
}

impl Machines {
    pub(crate) fn three() -> Machines {
        let address = || format!("127.0.0.1:{}", free_port());
        let machine = |id| Machine { id, clients: address(), data: tempfile::tempdir().unwrap() };
        let peers: Vec<String> = (1..=3).map(|id| format!("{id}={}", address())).collect();
        Machines { machines: (1..=3).map(machine).collect(), peers: peers.join(",") }
    }

    /// Starts a node, without waiting for it.
    pub(crate) fn start(&self, index: usize, flags: &[&str]) -> Process {
        let Machine { id, clients, data } = &self.machines[index];
        let mut command = holdfast(&["serve", "--id", &id.to_string(), "--listen", clients]);
        if !flags.contains(&"--slot-bytes") {
            command.args(["--slot-bytes", "8MiB", "--checkpoint-interval-bytes", "64MiB"]);
        }
        command.args(["--peers", &self.peers, "--data"]).arg(data.path()).args(flags);
        Process::spawn(command.env("HOLDFAST_LOG", "warn").stderr(Stdio::null()))
    }

    /// Runs a client command with only the node at `index` as its endpoint.
    pub(crate) fn run(&self, index: usize, arguments: &[&str]) -> Run {
        run(holdfast(arguments).env("HOLDFAST_ENDPOINTS", &self.machines[index].clients))
    }
}
