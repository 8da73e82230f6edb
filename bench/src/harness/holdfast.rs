//! Starts and restarts holdfast nodes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use client::{Client, Tls};
use kit::cluster::{Layout, Port};
use kit::sandbox::Sandbox;

use super::placement::host;
use super::{Harness, Servers};
use crate::error::{Error, usage};
use crate::report::stats::round_to_u64;
use crate::targets::Target;

/// One of holdfast's client APIs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Api {
    /// The native protocol
    Native,
    /// etcd's gRPC API, always without TLS; `compare` reports it as holdfast-etcd
    Etcd,
    /// ZooKeeper's client protocol, always without TLS; `compare` reports it as holdfast-zookeeper
    Zookeeper,
}

impl Api {
    /// Starts a cluster that gets its load through this API.
    pub(super) fn start(
        self,
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
    ) -> Result<Servers, Error> {
        let target = match self {
            Api::Native => Target::Holdfast,
            Api::Etcd => Target::Etcd,
            Api::Zookeeper => Target::Zookeeper,
        };
        let harness = Harness { tls: harness.tls && self == Api::Native, ..harness.clone() };
        Ok(Holdfast::start_with_apis(&harness, program, nodes, &[], &[target])?.servers)
    }
}

/// A running holdfast cluster that has elected a leader and holds the benchmark's keys.
#[derive(Debug)]
pub struct Holdfast {
    /// The cluster's nodes.
    pub servers: Servers,
    layout: Layout,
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
        Holdfast::start_with_apis(harness, program, nodes, flags, &[Target::Holdfast])
    }

    /// Like [`Holdfast::start`], but the nodes also serve `apis`, of which the first gets the load.
    /// Requires: `harness` enables TLS only for the native protocol.
    pub fn start_with_apis(
        harness: &Harness,
        program: Option<&Path>,
        nodes: usize,
        flags: &[&str],
        apis: &[Target],
    ) -> Result<Holdfast, Error> {
        let program = program.map_or_else(default_program, |path| Ok(path.to_owned()))?;
        let mut sandbox = Sandbox::create(&harness.dir, &program.display().to_string())?;
        let version = sandbox.first_line(Command::new(&program).arg("--version"))?;
        let mut layout = Layout::new(program, nodes as u64)?
            .at(Arc::new(harness.placement.clone()))
            .flags(&harness.serve_flag);
        for api in apis {
            layout = layout.listen(port(*api));
        }
        let mut tls = None;
        if harness.tls {
            let (flags, client) = make_certificates(&mut sandbox, &layout)?;
            (layout, tls) = (layout.flags(flags), Some(client));
        }
        for node in 0..nodes {
            sandbox.start(node, &mut layout.command(sandbox.dir(), host(node), flags))?;
        }
        let plan = harness.plan(apis[0], endpoints(&layout, apis[0]), tls)?;
        let setup = describe(harness, &version, flags, apis[0]);
        Ok(Holdfast { servers: Servers::fill(sandbox, setup, plan)?.aged(harness)?, layout })
    }

    /// Starts node number `node` with `flags`. Kills the node first if it is running.
    pub fn restart(&mut self, node: usize, flags: &[&str]) -> Result<(), Error> {
        let sandbox = &mut self.servers.sandbox;
        Ok(sandbox.start(node, &mut self.layout.command(sandbox.dir(), host(node), flags))?)
    }

    /// The client address of a node.
    pub fn endpoint(&self, node: usize) -> String {
        self.layout.endpoint(host(node))
    }

    /// The nodes' addresses for the API of `target`. Requires: the nodes serve that API.
    pub fn endpoints(&self, target: Target) -> Vec<String> {
        endpoints(&self.layout, target)
    }

    /// Creates a client for the cluster. Requires: the caller runs within a Tokio runtime.
    pub fn client(&self) -> Result<Client, Error> {
        self.servers.client()
    }

    /// Number of checkpoints that a node has completed since it started.
    pub fn checkpoints(&self, node: usize) -> Result<u64, Error> {
        self.metric(node, r#"holdfast_checkpoints_total{result="ok"}"#)
    }

    /// The current value of one series of a node's metrics.
    pub fn metric(&self, node: usize, series: &str) -> Result<u64, Error> {
        let name = format!("the metrics of node {}", host(node));
        let page = kit::http::get(self.layout.address(host(node), Port::Metrics), "/metrics");
        let (_, page) = page.map_err(Error::program(&name))?;
        let value = page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse().ok());
        value.map(round_to_u64).ok_or_else(|| Error::program(&name)(format!("{series} is missing")))
    }
}

fn port(api: Target) -> Port {
    match api {
        Target::Holdfast => Port::Client,
        Target::Etcd => Port::Etcd,
        Target::Zookeeper => Port::Zookeeper,
        Target::Redis | Target::Nats => unreachable!("holdfast does not serve the API of {api}"),
    }
}

fn endpoints(layout: &Layout, api: Target) -> Vec<String> {
    layout.ids().into_iter().map(|id| layout.address(id, port(api)).to_string()).collect()
}

fn describe(harness: &Harness, version: &str, flags: &[&str], api: Target) -> String {
    let given = harness.serve_flag.iter().map(String::as_str);
    let flags: Vec<&str> = flags.iter().copied().chain(given).collect();
    let other =
        if flags.is_empty() { String::new() } else { format!(" except `{}`", flags.join(" ")) };
    let tls = if harness.tls { ", TLS to clients and peers" } else { "" };
    let api = match api {
        Target::Etcd => ", etcd's gRPC API without TLS",
        Target::Zookeeper => ", ZooKeeper's protocol without TLS",
        Target::Holdfast | Target::Redis | Target::Nats => "",
    };
    format!("`{version}`, default settings{other}{tls}{api}; linearizable reads.")
}

/// The `holdfast` binary next to this executable.
pub(super) fn default_program() -> Result<PathBuf, Error> {
    let beside = std::env::current_exe().ok().map(|this| this.with_file_name("holdfast"));
    let missing =
        || usage("cannot find `holdfast` next to this binary; build it, or pass --holdfast");
    beside.filter(|path| path.is_file()).ok_or_else(missing)
}

/// Creates a CA, one certificate for all nodes, and a client certificate. Returns the nodes' flags
/// and the client's TLS configuration.
fn make_certificates(sandbox: &mut Sandbox, layout: &Layout) -> Result<([String; 3], Tls), Error> {
    let address = |id| layout.address(id, Port::Client).ip().to_string();
    let hosts: Vec<String> = layout.ids().into_iter().map(address).collect();
    let dir = sandbox.dir().to_owned();
    for words in ["ca", &format!("node {}", hosts.join(" ")), "user admin"] {
        let mut command = Command::new(layout.program());
        command.arg("cert").args(words.split(' ')).arg("--dir").arg(&dir);
        sandbox.run(&mut command, Duration::ZERO)?;
    }
    let (ca, node) = (dir.join("ca.crt"), dir.join(&hosts[0]));
    let flags = [
        format!("--tls-ca={}", ca.display()),
        format!("--tls-cert={}.crt", node.display()),
        format!("--tls-key={}.key", node.display()),
    ];
    Ok((flags, Tls::new(ca).with_identity(dir.join("admin.crt"), dir.join("admin.key"))))
}
