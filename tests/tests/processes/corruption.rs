//! Disk corruption on running nodes and at startup.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use client::Client;
use kit::cluster::Cluster;
use protocol::{Certainty, ErrorCode};
use tests::cluster::{Observe, until};

use super::{STABLE, check_history, loaded, nodes, run, three_nodes};

/// Finds `bytes` in the log file `slot` and flips a bit in their middle.
fn corrupt(slot: &Path, bytes: &[u8]) {
    let file = std::fs::read(slot).expect("the slot exists");
    let at = file
        .windows(bytes.len())
        .position(|window| window == bytes)
        .expect("the slot contains the bytes");
    let at = at + bytes.len() / 2;
    let file = File::options().write(true).open(slot).expect("the slot can be written");
    file.write_all_at(&[bytes[bytes.len() / 2] ^ 1], at as u64).expect("the slot can be written");
    file.sync_all().expect("the slot can be written");
}

/// Disables the caches of values, which would hide corruption on the disk.
const UNCACHED: [&str; 2] = ["--cache-bytes-max", "0"];

/// Writes enough data to evict earlier values from the cache of recent log writes.
async fn evict_caches(client: &Client) {
    for number in 0..48 {
        client
            .put(number.to_string(), vec![b'v'; 1 << 20])
            .await
            .expect("the cluster is available");
    }
}

fn value_of(seed: u32) -> Vec<u8> {
    (seed..seed + 4_000).flat_map(u32::to_le_bytes).collect()
}

/// The path of a node's first log file, which holds the first values written.
fn first_slot(cluster: &Cluster, id: u64) -> PathBuf {
    cluster.data(id).join("seg/00000000.seg")
}

#[test]
fn corrupt_value_on_the_leader_is_read_from_a_peer() {
    run(async {
        let mut cluster = Cluster::start(nodes(3).flags(UNCACHED).flags(STABLE));
        let leader = cluster.formed().await;
        let client = cluster.client();
        let (read, lost) = (value_of(0), value_of(10_000));
        let values = [("read", &read), ("lost", &lost)];
        for (key, value) in values {
            client.put(key, value.clone()).await.unwrap();
        }
        cluster.converged().await;
        evict_caches(&client).await;
        for (_, value) in values {
            corrupt(&first_slot(&cluster, leader), value);
        }
        assert_eq!(client.get("read").await.unwrap().item.unwrap().value, read);
        // Corrupt the value on the followers too, so that no intact copy remains.
        cluster.ids().into_iter().filter(|id| *id != leader).for_each(|id| {
            corrupt(&first_slot(&cluster, id), &lost);
        });
        let error = client.get("lost").await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Corrupt, "{error}");
        assert!(
            cluster.log(leader).contains("unreadable value from a peer"),
            "{}",
            cluster.log(leader)
        );
        assert!(cluster.ids().into_iter().all(|id| cluster.stop(id).success()));
    });
}

#[test]
fn corrupt_value_fails_only_reads_of_its_key() {
    run(async {
        let mut cluster = Cluster::start(nodes(1).flags(UNCACHED));
        cluster.leader().await;
        let client = cluster.client();
        let value = value_of(0);
        client.put("corrupt", value.clone()).await.unwrap();
        client.put("sound", "sound").await.unwrap();
        evict_caches(&client).await;
        corrupt(&first_slot(&cluster, 1), &value);
        let error = client.get("corrupt").await.unwrap_err();
        assert_eq!(error.code(), ErrorCode::Corrupt, "{error}");
        assert!(
            error.to_string().contains("a stored value cannot be read on this node"),
            "{error}"
        );
        assert_eq!(client.get("sound").await.unwrap().item.unwrap().value, "sound");
        client.put("corrupt", "rewritten").await.unwrap();
        assert_eq!(client.get("corrupt").await.unwrap().item.unwrap().value, "rewritten");
        assert!(cluster.stop(1).success());
    });
}

/// Waits until a node has logged `text`.
async fn logged(cluster: &Cluster, id: u64, text: &str) {
    until(&format!("node {id} logs `{text}`"), async || cluster.log(id).contains(text)).await;
}

/// A node starts with a corrupt entry in the middle of its log. Its peers have intact copies.
#[test]
fn corrupt_entry_is_repaired_from_a_peer_despite_crashes() {
    run(async {
        let mut cluster = three_nodes();
        let value = value_of(0);
        cluster.leader().await;
        cluster.client().put("corrupt", value.clone()).await.unwrap();
        let load = loaded(&cluster).await;
        let node = cluster.leader().await % 3 + 1;
        cluster.kill(node);
        corrupt(&first_slot(&cluster, node), &value);
        for start in 1..=3 {
            cluster.start_node(node);
            logged(&cluster, node, "damaged entries of the log are repaired").await;
            if start < 3 {
                cluster.kill(node);
            }
        }
        assert!(
            cluster.log(node).contains("entries are corrupt and need repair"),
            "{}",
            cluster.log(node)
        );
        load.progress(300).await;
        check_history(load).await;
        cluster.converged().await;
        let read = cluster.client().get("corrupt").await.unwrap();
        assert_eq!(read.item.unwrap().value, value);
    });
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn entry_corrupt_on_all_nodes_is_reported_and_blocks_requests() {
    run(async {
        let mut cluster = three_nodes();
        let value = value_of(0);
        cluster.leader().await;
        let client = cluster.client();
        client.put("corrupt", value.clone()).await.unwrap();
        client.put("after", "it").await.unwrap();
        cluster.converged().await;
        cluster.kill_all();
        for id in cluster.ids() {
            corrupt(&first_slot(&cluster, id), &value);
            cluster.start_node(id);
        }
        let client = cluster.client();
        let error = client.get("after").await.unwrap_err();
        assert!(error.to_string().contains("are corrupt on this node"), "{error}");
        assert_eq!(error.certainty(), Certainty::NotDone);
        assert!(client.put("another", "value").await.is_err());
    });
}

/// One node's whole log is unusable. After `member rebuild` the node keeps its identity, discards
/// its data, and cannot vote until it has caught up.
#[test]
fn node_whose_log_is_beyond_repair_is_rebuilt_from_the_others() {
    run(async {
        let mut cluster = three_nodes();
        let load = loaded(&cluster).await;
        let node = cluster.leader().await % 3 + 1;
        cluster.kill(node);
        let slot = first_slot(&cluster, node);
        let file = File::options().write(true).open(&slot).expect("the slot can be written");
        file.write_all_at(&[7; 4096], 0).expect("the slot can be written");
        cluster.start_node(node);
        assert!(!cluster.wait_for_exit(node).success());
        assert!(cluster.log(node).contains("member rebuild"), "{}", cluster.log(node));

        let data = cluster.data(node);
        let output = cluster.run(&["member", "rebuild", "--yes", &data.display().to_string()]);
        assert!(output.status.success(), "{output:?}");
        assert!(
            data.join("before-rebuild-1").is_dir(),
            "the old log is kept as a possible last copy"
        );
        cluster.start_node(node);
        logged(&cluster, node, "has caught up and can vote").await;
        let other = cluster.ids().into_iter().find(|id| *id != node && *id != 1).unwrap_or(1);
        cluster.kill(other);
        load.progress(300).await;
        check_history(load).await;
        cluster.start_node(other);
        cluster.converged().await;
    });
}
