//! Starts etcd, ZooKeeper, Redis, Valkey and NATS, each configured to make a write durable before
//! acknowledging it.

use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::{Args, ValueEnum};
use kit::cluster::Site;
use kit::sandbox::Sandbox;

use super::placement::{Placement, host};
use super::{Harness, Servers, locate};
use crate::args::display_as_name;
use crate::error::Error;
use crate::targets::Target;

pub(super) mod nats;

/// Raises etcd's storage quota, because a long comparison would exceed the default of 2 GiB.
const ETCD_FLAGS: [&str; 1] = ["--quota-backend-bytes=8589934592"];
const JAVA: &str = "java";
const ZOOKEEPER_JAR: &str = "/usr/share/java/zookeeper.jar";
const ZOOKEEPER_HEAP: &str = "-Xmx2g";
/// ZooKeeper's configuration. `snapCount` is raised because ZooKeeper's guide advises fewer
/// snapshots when they share a device with the log. `globalOutstandingLimit` is raised because its
/// default of 1,000 would throttle workloads with more requests in flight.
const ZOOKEEPER_SETTINGS: [&str; 8] = [
    "tickTime=2000",
    "initLimit=10",
    "syncLimit=5",
    "forceSync=yes",
    "snapCount=1000000",
    "maxClientCnxns=0",
    "globalOutstandingLimit=1000000",
    "admin.enableServer=false",
];
const NATS: &str = "nats-server";
const REDIS: &str = "redis-server";
const VALKEY: &str = "valkey-server";
const REDIS_FLAGS: [&str; 6] = ["--appendonly", "yes", "--appendfsync", "always", "--save", ""];

/// A system that holdfast is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rival {
    /// etcd, with as many nodes as holdfast
    Etcd,
    /// ZooKeeper, with as many nodes as holdfast
    Zookeeper,
    /// Redis, always with one node
    Redis,
    /// Valkey, always with one node
    Valkey,
    /// A NATS stream, with as many replicas as holdfast has nodes; runs only appends
    Nats,
}

impl Rival {
    /// The [`Target`] that selects this system's client protocol.
    pub fn target(self) -> Target {
        match self {
            Rival::Etcd => Target::Etcd,
            Rival::Zookeeper => Target::Zookeeper,
            Rival::Redis | Rival::Valkey => Target::Redis,
            Rival::Nats => Target::Nats,
        }
    }

    /// Whether the system runs as one node, whatever the size of the other clusters.
    pub fn is_single_node(self) -> bool {
        self.target() == Target::Redis
    }
}

display_as_name!(Rival);

/// The paths of the other systems' servers. The defaults match Debian's packages.
#[derive(Debug, Clone, Args)]
pub struct Programs {
    /// The etcd server binary
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    etcd: PathBuf,

    /// ZooKeeper's jar, or a directory with all its jars; run with `java`
    #[arg(long, value_name = "PATH", default_value = ZOOKEEPER_JAR)]
    zookeeper: PathBuf,

    /// The Redis server binary
    #[arg(long, value_name = "PATH", default_value = REDIS)]
    redis: PathBuf,

    /// The Valkey server binary
    #[arg(long, value_name = "PATH", default_value = VALKEY)]
    valkey: PathBuf,

    /// The NATS server binary
    #[arg(long, value_name = "PATH", default_value = NATS)]
    nats: PathBuf,
}

impl Programs {
    /// Uses the etcd binary `etcd`, and the defaults for the other systems.
    pub fn with_etcd(etcd: PathBuf) -> Programs {
        Programs {
            etcd,
            zookeeper: ZOOKEEPER_JAR.into(),
            redis: REDIS.into(),
            valkey: VALKEY.into(),
            nats: NATS.into(),
        }
    }

    /// Uses the Redis binary `redis`, and the defaults for the other systems.
    pub fn with_redis(redis: PathBuf) -> Programs {
        Programs { redis, ..Programs::with_etcd("etcd".into()) }
    }

    /// Checks that the programs needed to start `rival` are installed. Returns a message that names
    /// the missing program, or `None` if nothing is missing.
    pub fn missing(&self, rival: Rival) -> Option<String> {
        let lacks = |path: &Path, package| {
            format!("cannot find `{}` (Debian package: {package})", path.display())
        };
        let (program, package) = match rival {
            Rival::Etcd => (&*self.etcd, "etcd-server"),
            Rival::Zookeeper if !self.zookeeper.exists() => {
                return Some(lacks(&self.zookeeper, "zookeeper"));
            }
            Rival::Zookeeper => (Path::new(JAVA), "default-jre-headless"),
            Rival::Redis => (&*self.redis, "redis-server"),
            Rival::Valkey => (&*self.valkey, "valkey-server"),
            Rival::Nats => (&*self.nats, "nats-server"),
        };
        locate(program).is_none().then(|| lacks(program, package))
    }

    /// Starts the nodes of `rival` and writes the benchmark's keys.
    pub fn start(&self, rival: Rival, harness: &Harness, nodes: usize) -> Result<Servers, Error> {
        let mut sandbox = Sandbox::create(&harness.dir, &rival.to_string())?;
        let placement = &harness.placement;
        let clients = placement.addresses(if rival.is_single_node() { 1 } else { nodes })?;
        let setup = match rival {
            Rival::Etcd => self.start_etcd(&mut sandbox, placement, &clients)?,
            Rival::Zookeeper => self.start_zookeeper(&mut sandbox, placement, &clients)?,
            Rival::Redis => Self::start_redis(&self.redis, &mut sandbox, placement, clients[0])?,
            Rival::Valkey => Self::start_redis(&self.valkey, &mut sandbox, placement, clients[0])?,
            Rival::Nats => nats::start(&self.nats, &mut sandbox, placement, &clients)?,
        };
        let endpoints = clients.iter().map(ToString::to_string).collect();
        let servers =
            Servers::fill(sandbox, setup, harness.plan(rival.target(), endpoints, None)?)?;
        Servers { compacted: (rival == Rival::Etcd).then_some(0), ..servers }.aged(harness)
    }

    fn start_etcd(
        &self,
        sandbox: &mut Sandbox,
        placement: &Placement,
        clients: &[SocketAddrV4],
    ) -> Result<String, Error> {
        let version = sandbox.first_line(Command::new(&self.etcd).arg("--version"))?;
        let peers = placement.addresses(clients.len())?;
        let members: Vec<String> =
            (0..).zip(&peers).map(|(node, peer)| format!("n{node}=http://{peer}")).collect();
        for (node, (client, peer)) in clients.iter().zip(&peers).enumerate() {
            let mut command = placement.command(host(node), &self.etcd);
            command.arg("--data-dir").arg(data(placement, sandbox, node)).args([
                format!("--name=n{node}"),
                format!("--listen-client-urls=http://{client}"),
                format!("--advertise-client-urls=http://{client}"),
                format!("--listen-peer-urls=http://{peer}"),
                format!("--initial-advertise-peer-urls=http://{peer}"),
                format!("--initial-cluster={}", members.join(",")),
            ]);
            // Log only errors, because etcd under load would spend its time on warnings about slow
            // requests.
            sandbox.start(
                node,
                command.args(["--logger=zap", "--log-level=error"]).args(ETCD_FLAGS),
            )?;
        }
        Ok(format!(
            "`{version}`, default settings except `{}` and error-level logging; gRPC without TLS, \
             linearizable reads, etcd's lock service with one lease per client. That service \
             queues waiters and creates a client session on the server for every call, so it does \
             more work than the lock recipes used for ZooKeeper and Redis.",
            ETCD_FLAGS.join(" ")
        ))
    }

    fn start_zookeeper(
        &self,
        sandbox: &mut Sandbox,
        placement: &Placement,
        clients: &[SocketAddrV4],
    ) -> Result<String, Error> {
        let version =
            sandbox.first_line(&mut self.java(Command::new(JAVA), "version.VersionInfoMain"))?;
        let mut common = ZOOKEEPER_SETTINGS.map(String::from).to_vec();
        let (peers, elections) =
            (placement.addresses(clients.len())?, placement.addresses(clients.len())?);
        for (id, (peer, election)) in (1..).zip(peers.iter().zip(elections)) {
            common.push(format!("server.{id}={peer}:{}", election.port()));
        }
        for (node, client) in clients.iter().enumerate() {
            let (data, common) = (data(placement, sandbox, node), common.join("\n"));
            let (ip, port) = (client.ip(), client.port());
            // ZooKeeper rejects a relative path that does not start with `./`.
            let settings =
                format!("{common}\ndataDir=./.\nclientPortAddress={ip}\nclientPort={port}\n");
            fs::create_dir(&data)
                .and_then(|()| fs::write(data.join("myid"), (node + 1).to_string()))
                .and_then(|()| fs::write(data.join("zoo.cfg"), settings))
                .map_err(Error::file(&data))?;
            let mut command = self.java(
                placement.command(host(node), Path::new(JAVA)),
                "server.quorum.QuorumPeerMain",
            );
            command.arg(data.join("zoo.cfg")).current_dir(&data);
            sandbox.start(node, &mut command)?;
        }
        Ok(format!(
            "`{version}`, `{ZOOKEEPER_HEAP}`, `{}`, log and snapshots on the same disk, no TLS; \
             reads do not contact a quorum and are not linearizable; a lock is one ephemeral \
             znode, without a queue.",
            ZOOKEEPER_SETTINGS.join(" ")
        ))
    }

    /// Appends the arguments that run a ZooKeeper class to the command that starts a JVM.
    fn java(&self, mut command: Command, class: &str) -> Command {
        let jars = self.zookeeper.canonicalize().unwrap_or_else(|_| self.zookeeper.clone());
        let class_path = if jars.is_dir() {
            jars.join("*").into_os_string()
        } else {
            // The manifest of Debian's jar lists every dependency except a logger, without which
            // ZooKeeper fails silently.
            [jars.as_os_str(), jars.with_file_name("slf4j-simple.jar").as_os_str()]
                .join(":".as_ref())
        };
        // Without `-XX:-UsePerfData`, a killed JVM would leave its performance counter file behind.
        command.args([ZOOKEEPER_HEAP, "-XX:-UsePerfData", "-cp"]).arg(class_path);
        command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
        // ZooKeeper looks up the names of its peers' addresses, which must not wait for DNS.
        command.arg("-Djdk.net.hosts.file=/etc/hosts");
        command.arg(format!("org.apache.zookeeper.{class}"));
        command
    }

    /// Starts Redis or Valkey, which accept the same flags.
    fn start_redis(
        program: &Path,
        sandbox: &mut Sandbox,
        placement: &Placement,
        addr: SocketAddrV4,
    ) -> Result<String, Error> {
        let line = sandbox.first_line(Command::new(program).arg("--version"))?;
        let version = line.split(" sha=").next().unwrap_or_default();
        let mut command = placement.command(host(0), program);
        command.args(["--bind", &addr.ip().to_string(), "--port", &addr.port().to_string()]);
        command.arg("--dir").arg(sandbox.dir()).args(REDIS_FLAGS);
        sandbox.start(0, &mut command)?;
        Ok(format!(
            "`{version}`, always one node, without replication or TLS, `{}''`; a lock is `SET NX \
             PX` and a script that deletes it, without a queue.",
            REDIS_FLAGS.join(" ")
        ))
    }
}

/// A node's data directory.
fn data(placement: &Placement, sandbox: &Sandbox, node: usize) -> PathBuf {
    placement.data(host(node)).unwrap_or_else(|| sandbox.data(node))
}
