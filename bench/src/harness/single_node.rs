//! A single node that a benchmark stops and starts, and what a start costs.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kit::cluster::Site;
use kit::wait;
use rustix::fs::{major, minor};
use rustix::process::{Pid, Signal, kill_process};

use crate::clock::{Clock, pause};
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::harness::placement::{Placement, host};
use crate::harness::rivals::{Programs, Rival};
use crate::harness::{Harness, Servers, machine};
use crate::load::data::key;
use crate::load::run::runtime;
use crate::targets::etcd::storage::Storage;

pub(super) const NODE: usize = 0;
/// The time limit for reaching a checkpoint, for stopping and for starting.
pub(super) const TIMEOUT: Duration = Duration::from_mins(20);

/// A node that holds the benchmark's keys.
pub(super) enum Node {
    Holdfast(Holdfast),
    Etcd { servers: Servers, placement: Placement, program: PathBuf, arguments: Vec<String> },
}

/// The cost of a start, up to the first linearizable read.
pub(super) struct Start {
    pub(super) seconds: f64,
    /// The bytes that the process has read from storage, if the kernel counts them.
    pub(super) read_bytes: Option<u64>,
    /// The reads of all processes from the data directory's block device, if it has one.
    pub(super) device_reads: Option<u64>,
}

impl Node {
    pub(super) fn etcd(harness: &Harness, program: &Path) -> Result<Node, Error> {
        let servers = Programs::with_etcd(program.to_owned()).start(Rival::Etcd, harness, 1)?;
        let pid = pid_of(&servers);
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline"));
        let line = line.map_err(|source| Error::Process { pid, source })?;
        let arguments = line.split_terminator('\0').skip_while(|word| *word != "--data-dir");
        let arguments = arguments.map(str::to_owned).collect();
        let (placement, program) = (harness.placement.clone(), program.to_owned());
        Ok(Node::Etcd { servers, placement, program, arguments })
    }

    pub(super) fn servers(&mut self) -> &mut Servers {
        match self {
            Node::Holdfast(Holdfast { servers, .. }) | Node::Etcd { servers, .. } => servers,
        }
    }

    pub(super) fn terminate(&mut self) -> Result<(), Error> {
        let sandbox = &mut self.servers().sandbox;
        sandbox.require_alive()?;
        for pid in sandbox.pids().filter_map(|(_, pid)| Pid::from_raw(pid.cast_signed())) {
            kill_process(pid, Signal::TERM).map_err(Error::program("SIGTERM"))?;
        }
        let status = wait::within(TIMEOUT, || sandbox.reap(NODE));
        status.map(drop).ok_or_else(|| stuck("stopping", "the node is still running".to_owned()))
    }

    /// Starts the stopped node, and waits until it has served a read.
    pub(super) fn start(&mut self) -> Result<Start, Error> {
        let dir = self.servers().sandbox.dir().to_owned();
        let (reads_before, clock) = (device_reads(&dir), Clock::start());
        match self {
            Node::Holdfast(node) => node.restart(NODE, &[])?,
            Node::Etcd { servers, placement, program, arguments } => {
                let mut command = placement.command(host(NODE), program);
                servers.sandbox.start(NODE, command.args(arguments))?;
            }
        }
        while let Err(error) = self.read() {
            self.servers().sandbox.require_alive()?;
            if clock.elapsed() > TIMEOUT {
                return Err(stuck("starting", error.to_string()));
            }
            pause(wait::POLL);
        }
        Ok(Start {
            seconds: clock.elapsed().as_secs_f64(),
            read_bytes: read_bytes(pid_of(self.servers())),
            device_reads: device_reads(&dir).zip(reads_before).map(|(now, before)| now - before),
        })
    }

    fn read(&mut self) -> Result<(), Error> {
        let endpoint = self.servers().endpoints()[NODE].clone();
        // A client backs off after a refused connection, which would add to the measured time.
        TcpStream::connect(&endpoint).map_err(Error::program("the node"))?;
        runtime(1)?.block_on(async {
            match self {
                Node::Holdfast(node) => Ok(node.client()?.get(key(0).to_vec()).await.map(drop)?),
                Node::Etcd { .. } => {
                    let storage = Storage::connect(&endpoint).await.map_err(Error::Etcd)?;
                    storage.revision("bench/").await.map(drop).map_err(Error::Etcd)
                }
            }
        })
    }
}

/// The peak resident memory of the running node, in MiB.
pub(super) fn resident_mib_max(servers: &Servers) -> Result<u64, Error> {
    machine::resident_mib(pid_of(servers)).map(|[_, peak]| peak)
}

pub(super) fn stuck(what: &'static str, problem: String) -> Error {
    Error::Stuck { what, seconds: TIMEOUT.as_secs(), problem }
}

fn pid_of(servers: &Servers) -> u32 {
    servers.sandbox.pids().find(|(node, _)| *node == NODE).expect("the node is running").1
}

fn read_bytes(pid: u32) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    text.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok())
}

fn device_reads(dir: &Path) -> Option<u64> {
    let device = fs::metadata(dir).ok()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    fs::read_to_string(path).ok()?.split_whitespace().next()?.parse().ok()
}
