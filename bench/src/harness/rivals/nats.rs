//! Starts NATS with one durable stream, and checks what the stream has stored.

use std::fs;
use std::io;
use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;

use kit::cluster::Site;
use kit::sandbox::Sandbox;
use serde_json::{Value, json};

use crate::error::Error;
use crate::harness::placement::{Placement, host};
use crate::harness::{PROBE_TIMEOUT, Servers};
use crate::load::plan::Plan;
use crate::load::run::runtime;
use crate::report::Report;
use crate::targets::nats::{create_stream, stored_records};

/// Starts a server on each address of `clients`, and creates a stream with a replica on each.
/// Returns a description of the setup.
pub(super) fn start(
    program: &Path,
    sandbox: &mut Sandbox,
    placement: &Placement,
    clients: &[SocketAddrV4],
) -> Result<String, Error> {
    let version = sandbox.first_line(Command::new(program).arg("--version"))?;
    let nodes = clients.len();
    let (peers, monitors) = (placement.addresses(nodes)?, placement.addresses(nodes)?);
    let routes: Vec<String> = peers.iter().map(|peer| format!("nats://{peer}")).collect();
    for node in 0..nodes {
        let mut settings = json!({
            "server_name": format!("n{node}"),
            "listen": clients[node],
            "http": monitors[node],
            // The load generator does not answer pings.
            "ping_max": 1_000_000,
            "jetstream": {"store_dir": super::data(placement, sandbox, node), "sync_interval": "always"},
        });
        if nodes > 1 {
            settings["cluster"] = json!({"name": "bench", "listen": peers[node], "routes": routes});
        }
        let path = sandbox.dir().join(format!("{node}.conf"));
        fs::write(&path, format!("{settings:#}\n")).map_err(Error::file(&path))?;
        sandbox.start(node, placement.command(host(node), program).arg("--config").arg(path))?;
    }
    let addr = clients[0].to_string();
    sandbox.wait_for("the stream", |_| Ok::<_, Error>(call(create_stream(&addr, nodes)).ok()))?;
    monitors.into_iter().try_for_each(require_sync)?;
    Ok(format!(
        "`{version}`, one stream with file storage and {nodes} replicas, `sync_interval: always`, \
         no TLS; raw connections publish records, and the stream acknowledges each."
    ))
}

/// Like [`Servers::run`], but fails unless the stream has stored every acknowledged record once.
pub(in crate::harness) fn run_verified(servers: &mut Servers, plan: Plan) -> Result<Report, Error> {
    let addr = servers.leader_endpoint()?;
    let before = call(stored_records(&addr))?;
    let report = servers.run(plan)?;
    let (stored, acknowledged) =
        (call(stored_records(&addr))?.saturating_sub(before), report.ops_in_all);
    // A publish that was interrupted may have been stored.
    let is_exact = report.errors == 0 && report.reconnects == 0;
    if stored < acknowledged || (is_exact && stored > acknowledged) {
        let problem = format!("acknowledged {acknowledged} records, but stored {stored}");
        return Err(Error::program("nats")(problem));
    }
    Ok(report)
}

/// Fails unless a server's monitoring port reports that it syncs every write.
fn require_sync(monitor: SocketAddrV4) -> Result<(), Error> {
    let (_, page) = kit::http::get(monitor, "/jsz").map_err(Error::program("nats"))?;
    let state: Value = serde_json::from_str(&page).map_err(Error::program("nats"))?;
    if state["config"]["sync_always"] != true {
        return Err(Error::program("nats")(format!("`sync_always` is not in effect: {state}")));
    }
    Ok(())
}

/// Runs a call with a time limit, because a server without a leader does not answer.
fn call<T>(call: impl Future<Output = io::Result<T>>) -> Result<T, Error> {
    let limited = async { tokio::time::timeout(PROBE_TIMEOUT, call).await? };
    runtime(1)?.block_on(limited).map_err(Error::program("nats"))
}
