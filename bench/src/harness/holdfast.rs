//! Starts and restarts holdfast nodes.

use std::io::{self, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use client::{Client, Tls};

use super::sandbox::{Sandbox, own_host};
use super::{Harness, Servers};
use crate::error::{Error, usage};
use crate::targets::{Target, library};

const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// A running holdfast cluster that has elected a leader and holds the benchmark's keys.
#[derive(Debug)]
pub struct Holdfast {
    /// The cluster's nodes.
    pub servers: Servers,
    launcher: Launcher,
}

/// The binary, options and addresses needed to start a node.
#[derive(Debug)]
struct Launcher {
    program: PathBuf,
    harness: Harness,
    clients: Vec<SocketAddrV4>,
    peers: Vec<SocketAddrV4>,
    metrics: Vec<SocketAddrV4>,
    /// The API that gets the load.
    target: Target,
    /// The addresses of the etcd API; empty if it is off.
    etcd: Vec<SocketAddrV4>,
    /// The addresses of the ZooKeeper API; empty if it is off.
    zookeeper: Vec<SocketAddrV4>,
}

impl Holdfast {
    /// Starts a cluster of `nodes` nodes. `program` is the server binary, by default `holdfast`
    /// next to this executable. Each node gets `flags` and the `--serve-flag` arguments.
    pub fn start(
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Holdfast, Error> {
        Holdfast::launch(harness, program, nodes, flags, &[Target::Holdfast])
    }

    /// Like [`Holdfast::start`], but all load goes to the nodes' ports for the API of `target`.
    /// Requires: `harness` does not enable TLS.
    pub fn start_with_api(
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
        target: Target,
    ) -> Result<Servers, Error> {
        Ok(Holdfast::launch(harness, program, nodes, &[], &[target])?.servers)
    }

    /// Like [`Holdfast::start`], but the nodes also serve the etcd and ZooKeeper APIs.
    /// Requires: `harness` does not enable TLS.
    pub fn start_with_all_apis(
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Holdfast, Error> {
        let apis = [Target::Holdfast, Target::Etcd, Target::Zookeeper];
        Holdfast::launch(harness, program, nodes, flags, &apis)
    }

    /// Starts nodes that serve the native protocol and `apis`. The first of `apis` gets the load.
    fn launch(
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
        flags: &[&str],
        apis: &[Target],
    ) -> Result<Holdfast, Error> {
        let program = program.map_or_else(default_program, |path| Ok(path.to_owned()))?;
        let mut sandbox = Sandbox::create(&harness.dir, &program.display().to_string())?;
        let version = sandbox.first_line(Command::new(&program).arg("--version"))?;
        let tls = harness.tls.then(|| make_certificates(&mut sandbox, &program)).transpose()?;
        let (target, placement) = (apis[0], &harness.placement);
        let addresses_of = |api| placement.addresses(if apis.contains(&api) { nodes } else { 0 });
        let launcher = Launcher {
            program,
            harness: harness.clone(),
            clients: placement.addresses(nodes)?,
            peers: placement.addresses(nodes)?,
            metrics: placement.addresses(nodes)?,
            target,
            etcd: addresses_of(Target::Etcd)?,
            zookeeper: addresses_of(Target::Zookeeper)?,
        };
        (0..nodes).try_for_each(|node| launcher.start(&mut sandbox, node, flags))?;
        let plan = harness.plan(target, launcher.endpoints(target), tls)?;
        Ok(Holdfast {
            servers: Servers::fill(sandbox, launcher.describe(&version, flags), plan)?
                .aged(harness)?,
            launcher,
        })
    }

    /// Starts node number `node` with `flags`. Kills the node first if it is running.
    pub fn restart(&mut self, node: usize, flags: &[&str]) -> Result<(), Error> {
        self.launcher.start(&mut self.servers.sandbox, node, flags)
    }

    /// The client address of a node.
    pub fn endpoint(&self, node: usize) -> String {
        self.launcher.clients[node].to_string()
    }

    /// The nodes' addresses for the API of `target`; empty if that API is off.
    pub fn endpoints(&self, target: Target) -> Vec<String> {
        self.launcher.endpoints(target)
    }

    /// Creates a client for the cluster. Requires: the caller runs within a Tokio runtime.
    pub fn client(&self) -> Result<Client, Error> {
        Ok(library::holdfast(&self.servers.common.endpoints, self.servers.common.tls.as_ref())?)
    }

    /// Number of checkpoints that a node has completed since it started.
    pub fn checkpoints(&self, node: usize) -> Result<u64, Error> {
        self.metric(node, r#"holdfast_checkpoints_total{result="ok"}"#)
    }

    /// The current value of one series of a node's metrics.
    pub fn metric(&self, node: usize, series: &str) -> Result<u64, Error> {
        let name = self.launcher.program.display().to_string();
        read_metric(self.launcher.metrics[node], series).map_err(|error| Error::Program {
            name,
            problem: format!("cannot read metrics: {error}"),
        })
    }
}

impl Launcher {
    fn endpoints(&self, target: Target) -> Vec<String> {
        let addresses: &[SocketAddrV4] = match target {
            Target::Holdfast => &self.clients,
            Target::Etcd => &self.etcd,
            Target::Zookeeper => &self.zookeeper,
            Target::Redis => &[],
        };
        addresses.iter().map(ToString::to_string).collect()
    }

    fn start(&self, sandbox: &mut Sandbox, node: usize, flags: &[&str]) -> Result<(), Error> {
        let peers: Vec<String> =
            (1..).zip(&self.peers).map(|(id, addr)| format!("{id}={addr}")).collect();
        let placement = &self.harness.placement;
        let mut command = placement.command(node, &self.program);
        command.args(["serve", "--data"]).arg(placement.data(sandbox, node)).args([
            format!("--id={}", node + 1),
            format!("--listen={}", self.clients[node]),
            format!("--metrics-listen={}", self.metrics[node]),
            format!("--peers={}", peers.join(",")),
        ]);
        command.args(self.etcd.get(node).map(|addr| format!("--etcd-listen={addr}")));
        command.args(self.zookeeper.get(node).map(|addr| format!("--zookeeper-listen={addr}")));
        if self.harness.tls {
            command.arg("--tls-ca").arg(sandbox.dir().join("ca.crt"));
            command.arg("--tls-cert").arg(sandbox.dir().join(format!("{}.crt", own_host())));
            command.arg("--tls-key").arg(sandbox.dir().join(format!("{}.key", own_host())));
        }
        sandbox.start(node, command.args(flags).args(&self.harness.serve_flag))
    }

    fn describe(&self, version: &str, flags: &[&str]) -> String {
        let given = self.harness.serve_flag.iter().map(String::as_str);
        let flags: Vec<&str> = flags.iter().copied().chain(given).collect();
        let other =
            if flags.is_empty() { String::new() } else { format!(" except `{}`", flags.join(" ")) };
        let tls = if self.harness.tls { ", TLS to clients and peers" } else { "" };
        let api = match self.target {
            Target::Etcd => ", etcd's gRPC API without TLS",
            Target::Zookeeper => ", ZooKeeper's protocol without TLS",
            Target::Holdfast | Target::Redis => "",
        };
        format!("`{version}`, default settings{other}{tls}{api}; linearizable reads.")
    }
}

/// The `holdfast` binary next to this executable.
pub(super) fn default_program() -> Result<PathBuf, Error> {
    let beside = std::env::current_exe().ok().map(|this| this.with_file_name("holdfast"));
    let missing =
        || usage("cannot find `holdfast` next to this binary; build it, or pass --holdfast");
    beside.filter(|path| path.is_file()).ok_or_else(missing)
}

/// Creates a CA, one certificate for all nodes, and a client certificate. Returns the client's TLS
/// configuration.
fn make_certificates(sandbox: &mut Sandbox, program: &Path) -> Result<Tls, Error> {
    let dir = sandbox.dir().to_owned();
    for words in [&["authority"][..], &["node", &own_host().to_string()], &["user", "admin"]] {
        sandbox.run(
            Command::new(program).arg("cert").args(words).arg("--dir").arg(&dir),
            Duration::ZERO,
        )?;
    }
    Ok(Tls::new(dir.join("ca.crt")).with_identity(dir.join("admin.crt"), dir.join("admin.key")))
}

fn read_metric(addr: SocketAddrV4, name: &str) -> io::Result<u64> {
    let (mut stream, mut page) = (TcpStream::connect(addr)?, String::new());
    stream.set_read_timeout(Some(METRICS_TIMEOUT))?;
    stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {addr}\r\n\r\n").as_bytes())?;
    stream.read_to_string(&mut page)?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value
        .map(crate::report::stats::round_to_u64)
        .ok_or_else(|| io::Error::other(format!("{name} is missing")))
}
