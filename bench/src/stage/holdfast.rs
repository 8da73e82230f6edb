//! Starts and restarts holdfast nodes.

use std::io::{self, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use client::{Client, ClientOptions, Tls};

use super::site::{Site, free_addresses, own_host};
use super::{Servers, Stage};
use crate::error::Error;
use crate::options::{Target, usage};

const METRICS_TIMEOUT: Duration = Duration::from_secs(10);

/// A running holdfast cluster that has elected a leader and holds the benchmark's keys.
#[derive(Debug)]
pub struct Holdfast {
    /// The cluster's nodes.
    pub servers: Servers,
    recipe: Recipe,
}

/// The binary, options and addresses needed to start a node.
#[derive(Debug)]
struct Recipe {
    program: PathBuf,
    stage: Stage,
    clients: Vec<SocketAddrV4>,
    peers: Vec<SocketAddrV4>,
    metrics: Vec<SocketAddrV4>,
}

impl Holdfast {
    /// Starts `nodes` nodes of `program`, which defaults to the `holdfast` next to this executable.
    /// Each node gets `flags` and the `--serve-flag` arguments.
    pub fn start(
        stage: &Stage,
        program: Option<&Path>,
        nodes: usize,
        flags: &[&str],
    ) -> Result<Holdfast, Error> {
        let program = program.map_or_else(program_beside_this, |path| Ok(path.to_owned()))?;
        let mut site = Site::create(&stage.dir, &program.display().to_string())?;
        let version = site.first_line(Command::new(&program).arg("--version"))?;
        let tls = stage.tls.then(|| make_certificates(&mut site, &program)).transpose()?;
        let recipe = Recipe {
            program,
            stage: stage.clone(),
            clients: free_addresses(nodes)?,
            peers: free_addresses(nodes)?,
            metrics: free_addresses(nodes)?,
        };
        (0..nodes).try_for_each(|node| recipe.start(&mut site, node, flags))?;
        let plan = stage.plan(
            Target::Holdfast,
            recipe.clients.iter().map(ToString::to_string).collect(),
            tls,
        )?;
        Ok(Holdfast {
            servers: Servers::fill(site, recipe.describe(&version, flags), plan)?.aged(stage)?,
            recipe,
        })
    }

    /// Kills a node if it is running, and starts it with `flags`.
    pub fn restart(&mut self, node: usize, flags: &[&str]) -> Result<(), Error> {
        self.recipe.start(&mut self.servers.site, node, flags)
    }

    /// The client address of a node.
    pub fn endpoint(&self, node: usize) -> String {
        self.recipe.clients[node].to_string()
    }

    /// Creates a client for the cluster. Requires: the caller runs within a Tokio runtime.
    pub fn client(&self) -> Result<Client, Error> {
        let mut options = ClientOptions::default();
        options.tls.clone_from(&self.servers.common.tls);
        Ok(Client::connect(&self.servers.common.endpoints, options)?)
    }

    /// Number of checkpoints that a node has completed since it started.
    pub fn checkpoints(&self, node: usize) -> Result<u64, Error> {
        let count =
            read_metric(self.recipe.metrics[node], r#"holdfast_checkpoints_total{result="ok"}"#);
        let name = self.recipe.program.display().to_string();
        count.map_err(|error| Error::Program { name, problem: format!("its metrics: {error}") })
    }
}

impl Recipe {
    fn start(&self, site: &mut Site, node: usize, flags: &[&str]) -> Result<(), Error> {
        let peers: Vec<String> =
            (1..).zip(&self.peers).map(|(id, addr)| format!("{id}={addr}")).collect();
        let mut command = Command::new(&self.program);
        command.args(["serve", "--data"]).arg(site.data(node)).args([
            format!("--id={}", node + 1),
            format!("--listen={}", self.clients[node]),
            format!("--metrics-listen={}", self.metrics[node]),
            format!("--peers={}", peers.join(",")),
        ]);
        if self.stage.tls {
            command.arg("--tls-ca").arg(site.dir().join("ca.crt"));
            command.arg("--tls-cert").arg(site.dir().join(format!("{}.crt", own_host())));
            command.arg("--tls-key").arg(site.dir().join(format!("{}.key", own_host())));
        }
        site.start(node, command.args(flags).args(&self.stage.serve_flag))
    }

    fn describe(&self, version: &str, flags: &[&str]) -> String {
        let given = self.stage.serve_flag.iter().map(String::as_str);
        let flags: Vec<&str> = flags.iter().copied().chain(given).collect();
        let other = if flags.is_empty() {
            String::new()
        } else {
            format!(" but for `{}`", flags.join(" "))
        };
        let tls = if self.stage.tls { ", TLS to clients and peers" } else { "" };
        format!("`{version}`, its defaults{other}{tls}; linearizable reads.")
    }
}

fn program_beside_this() -> Result<PathBuf, Error> {
    let beside = std::env::current_exe().ok().map(|this| this.with_file_name("holdfast"));
    let missing =
        || usage("there is no `holdfast` beside this program; build it, or give --holdfast");
    beside.filter(|path| path.is_file()).ok_or_else(missing)
}

/// Creates a CA, one certificate for all nodes, and a client certificate. Returns the client's TLS
/// configuration.
fn make_certificates(site: &mut Site, program: &Path) -> Result<Tls, Error> {
    let dir = site.dir().to_owned();
    for words in [&["authority"][..], &["node", &own_host().to_string()], &["user", "admin"]] {
        site.run(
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
    value.map(crate::figures::whole).ok_or_else(|| io::Error::other(format!("{name} is missing")))
}
