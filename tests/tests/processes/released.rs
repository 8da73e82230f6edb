//! The stored data of earlier releases, and the refusal of their peers.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use kit::cluster::{Cluster, Layout};
use kit::{Capability, require};
use tests::cluster::{Observe, WAIT_TIMEOUT};

use self::contents::stdout;
use super::{STABLE, nodes, one_node, run};

mod contents;
mod logs;
mod named_logs;
mod set;

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(name)
}

/// Extracts `archive` into `dir`. Returns `None` if the test must be skipped.
fn unpack(archive: &Path, dir: &Path) -> Option<()> {
    ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
    let mut tar = Command::new("tar");
    kit::tool::run(tar.arg("-xJf").arg(archive).arg("-C").arg(dir)).expect("`xz` works");
    Some(())
}

/// Starts nodes from the data directories in `archive`. Returns `None` if the test must be skipped.
fn unpacked(archive: &Path, layout: Layout) -> Option<Cluster> {
    let mut cluster = Cluster::new(layout);
    unpack(archive, cluster.dir())?;
    cluster.start_all();
    Some(cluster)
}

/// Release 0.1.0 had no feature levels, so a TTL needs the raise.
#[test]
fn two_of_three_nodes_of_6152b35_serve_every_request() {
    run(async {
        let flags = ["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB"];
        let mut cluster = Cluster::new(nodes(3).flags(flags).flags(STABLE));
        let Some(()) = unpack(&golden("6152b35/plain.tar.xz"), cluster.dir()) else { return };
        (1..=2).for_each(|id| cluster.start_node(id));
        cluster.leader().await;
        stdout(&cluster, &["put", "key", "value", "--ttl=1h"]);
        stdout(&cluster, &["log", "append", "events", "first"]);
        stdout(&cluster, &["lock", "name", "--", "true"]);
        cluster.start_node(3);
        cluster.converged().await;
    });
}

/// An upgrade from a release before 0.1.6 requires stopping all nodes. The refusal tells the old
/// peer that.
#[test]
fn peer_of_da75c5be_is_rejected_with_a_reason() {
    run(async {
        let cluster = one_node();
        cluster.leader().await;
        let mut peer = TcpStream::connect(cluster.peer_endpoint(1)).unwrap();
        peer.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        // The header of a hello that offers the peer protocol versions 5 and 6.
        let fields = [1, 5, 5, 6, 0, 0, 0, 0];
        let header = [&[0; 4], &crc32fast::hash(&fields).to_le_bytes(), &fields[..]].concat();
        peer.write_all(&header).unwrap();
        let mut refusal = Vec::new();
        peer.read_to_end(&mut refusal).unwrap();
        assert_eq!(refusal[8..10], [2, 5], "a refusal of version 5");
        let message = String::from_utf8_lossy(&refusal[18..]);
        assert!(
            message.contains("stop all nodes, then start them all with the same release"),
            "{message}"
        );
    });
}
