//! Backups of a cluster under load.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::process::Stdio;

use bytes::Bytes;
use client::{Client, KeyRange, Scan};
use kit::cluster::Cluster;
use tests::cluster::{Observe, until};
use tests::workload::Workload;

use super::{STABLE, nodes, one_node, run};

/// Number of large values, enough for a backup of several megabytes. That exceeds both one page of
/// a scan and a pipe buffer.
const VALUES: u8 = 200;
const VALUE_BYTES: usize = 32 << 10;

/// The size of a backup file's header, in bytes.
const HEADER_BYTES: usize = 56;
const REVISION_AT: usize = 28;

async fn all_keys(client: &Client, revision: u64) -> BTreeMap<Bytes, Bytes> {
    let mut pages = client.pages(Scan { revision, ..Scan::new(KeyRange::all()) });
    let mut keys = BTreeMap::new();
    while let Some(page) = pages.next().await.expect("the revision can be read") {
        keys.extend(page.items.into_iter().map(|item| (item.key, item.item.value)));
    }
    keys
}

/// Waits until the leader retains 3 s of revision history, three times the configured limit. That
/// happens only because a backup in progress holds back compaction.
async fn wait_for_extended_history(client: &Client, endpoint: &str) {
    let figures = async || client.figures(endpoint).await.expect("the leader responds");
    until("history is retained", async || figures().await["history_ms"] >= 3_000).await;
}

/// The test reads the backup slowly, for longer than the history limit. The leader must therefore
/// protect the backup's revision from compaction.
#[test]
fn backup_under_load_restores_the_keys_at_its_revision() {
    run(async {
        let cluster = Cluster::start(nodes(3).flags(STABLE).flags(["--history", "1s"]));
        let leader = cluster.endpoint(cluster.leader().await);
        let client = cluster.client();
        for number in 0..VALUES {
            let value = vec![number; VALUE_BYTES];
            client
                .put(format!("large-{number:03}"), value)
                .await
                .expect("the cluster is available");
        }
        let load = Workload { keys: 50, ..Workload::default() }.start(&client);
        load.progress(200).await;

        let save = cluster.cli(&["backup", "save", "-"]).stdout(Stdio::piped()).spawn();
        let mut save = save.expect("the binary can be started");
        let mut stdout = save.stdout.take().expect("stdout is piped");
        let mut backup = vec![0; HEADER_BYTES];
        stdout.read_exact(&mut backup).expect("a backup has a header");
        wait_for_extended_history(&client, &leader).await;
        stdout.read_to_end(&mut backup).expect("the pipe can be read");
        assert!(save.wait().expect("a child can be waited for").success());

        let revision = backup[REVISION_AT..][..8].try_into().expect("8 bytes are a number");
        let revision = u64::from_le_bytes(revision);
        let expected = all_keys(&client, revision).await;
        load.progress(200).await;
        load.finish().await;
        assert_ne!(all_keys(&client, 0).await, expected, "the workload has continued");
        drop(cluster);

        let cluster = one_node();
        cluster.leader().await;
        let file = cluster.dir().join("backup");
        fs::write(&file, &backup).expect("the cluster's directory is writable");
        let file = file.to_str().expect("the build directory's path is UTF-8");
        let restore = ["backup", "restore", file];
        let output = cluster.run(&restore);
        assert!(output.status.success(), "{output:?}");
        let client = cluster.client();
        assert!(all_keys(&client, 0).await == expected, "every key is restored");
        let next = client.put("next", "1").await.expect("the cluster is available");
        assert!(next > revision + (1 << 40), "{next} may have been seen before");
        assert_eq!(
            cluster.run(&restore).status.code(),
            Some(4),
            "a restore needs an empty cluster"
        );
    });
}
