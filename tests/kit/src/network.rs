//! A virtual network: one namespace per host, and a switch namespace that forwards between them.
//!
//! ```text
//! host-1 ── port-1 ┐          ┌ port-0 ── this process, with the clients: host 0
//! host-2 ── port-2 ┤  switch  │
//! host-3 ── port-3 ┴──────────┘
//! ```
//!
//! A cut link is a blackhole: the switch silently drops all packets from one host to the other.
//! Each direction is cut independently, and established connections stay open at both ends.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use crate::tool::{run, tool};

/// A host number. Each node runs on the host whose number equals its node id.
pub type Host = u64;

/// The host of the clients: the namespace of this process.
pub const CLIENTS: Host = 0;

/// A directed link: `(from, to)`.
pub type Link = (Host, Host);

/// The `tc` traffic shaping for a slow host: 400 kbit/s, with packets dropped after 400 ms in the
/// queue.
const SLOW: &str = "tbf rate 400kbit burst 4kb latency 400ms";

const FORWARD: &str = "echo 1 > /proc/sys/net/ipv4/ip_forward";

/// The state of the virtual switch between the hosts: cut links and throttled hosts.
pub struct Network {
    cut: BTreeSet<Link>,
    slow: BTreeSet<Host>,
}

impl Network {
    /// Creates the hosts `1..=count` and the client host.
    ///
    /// Requires: this process runs in private namespaces.
    pub fn new(count: u64) -> Result<Network, String> {
        // A private mount on `/run/netns` keeps the network namespace names from colliding with
        // those of other runs.
        tool("mkdir", "-p /run/netns")?;
        tool("mount", "-t tmpfs tmpfs /run/netns")?;
        tool("ip", "netns add switch")?;
        run(Command::new("ip").args(["netns", "exec", "switch", "sh", "-c", FORWARD]))?;
        for host in 1..=count {
            tool("ip", &format!("netns add host-{host}"))?;
            plug_in(host, &format!("host-{host}"))?;
        }
        plug_in(CLIENTS, &std::process::id().to_string())?;
        Ok(Network { cut: BTreeSet::new(), slow: BTreeSet::new() })
    }

    /// Replaces the set of cut links.
    pub fn cut(&mut self, links: BTreeSet<Link>) {
        for link in links.difference(&self.cut) {
            rule("add", *link);
        }
        for link in self.cut.difference(&links) {
            rule("del", *link);
        }
        self.cut = links;
    }

    /// The links that are cut.
    pub fn cut_links(&self) -> &BTreeSet<Link> {
        &self.cut
    }

    /// Throttles traffic to a host.
    pub fn slow_down(&mut self, host: Host) {
        if self.slow.insert(host) {
            must("tc", &format!("-n switch qdisc add dev port-{host} root {SLOW}"));
        }
    }

    /// Restores all links and removes all throttling.
    pub fn heal(&mut self) {
        self.cut(BTreeSet::new());
        for host in std::mem::take(&mut self.slow) {
            must("tc", &format!("-n switch qdisc del dev port-{host} root"));
        }
    }
}

/// The address of a host.
pub fn address(host: Host) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, number(host), 2)
}

/// A command that runs `program` on a host. The spawned process becomes `program` through `exec`.
pub fn command(host: Host, program: &Path) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec"]).arg(format!("host-{host}")).arg(program);
    command
}

fn number(host: Host) -> u8 {
    u8::try_from(host).expect("the host count is small")
}

/// Connects a namespace to the switch.
fn plug_in(host: Host, namespace: &str) -> Result<(), String> {
    let (port, gateway) = (format!("port-{host}"), Ipv4Addr::new(10, 77, number(host), 1));
    let on_host = if host == CLIENTS { String::new() } else { format!("-n {namespace} ") };
    for line in [
        format!("link add {port} netns switch type veth peer name eth0 netns {namespace}"),
        format!("-n switch addr add {gateway}/24 dev {port}"),
        format!("-n switch link set {port} up"),
        format!("{on_host}addr add {}/24 dev eth0", address(host)),
        format!("{on_host}link set eth0 up"),
        format!("{on_host}link set lo up"),
        format!("{on_host}route add default via {gateway}"),
    ] {
        tool("ip", &line)?;
    }
    Ok(())
}

fn rule(verb: &str, (from, to): Link) {
    let (from, to) = (address(from), address(to));
    must("ip", &format!("-n switch rule {verb} pref 10 from {from} to {to} blackhole"));
}

/// Runs a network tool and panics on failure, since the tool already worked during setup.
fn must(program: &str, arguments: &str) {
    if let Err(reason) = tool(program, arguments) {
        panic!("cannot reconfigure the network: {reason}");
    }
}
