//! Backups of a cluster under load.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::process::{Command, Output, Stdio};

use bytes::Bytes;
use client::{Client, KeyRange, Scan};
use tests::cluster::{Cluster, POLL, WAIT_TIMEOUT};
use tests::workload::Workload;

use super::{PROGRAM, run, three_nodes};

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
    let outlasted = async {
        while client.figures(endpoint).await.expect("the leader responds")["history_ms"] < 3_000 {
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, outlasted)
        .await
        .expect("history is retained for an open reader");
}

fn expect_done(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// The test reads the backup slowly, for longer than the history limit. The leader must therefore
/// protect the backup's revision from compaction.
#[test]
fn backup_under_load_restores_the_keys_at_its_revision() {
    run(async {
        let cluster = Cluster::start(PROGRAM, 3, &["--slot-bytes", "8MiB", "--history", "1s"]);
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
        load.progress(200, WAIT_TIMEOUT).await;

        let endpoints = cluster.endpoints().join(",");
        let mut save = Command::new(PROGRAM);
        save.args(["backup", "save", "-", "--endpoints", &endpoints]).stdout(Stdio::piped());
        let mut save = save.spawn().expect("the binary can be started");
        let mut stdout = save.stdout.take().expect("stdout is piped");
        let mut backup = vec![0; HEADER_BYTES];
        stdout.read_exact(&mut backup).expect("a backup has a header");
        wait_for_extended_history(&client, &leader).await;
        stdout.read_to_end(&mut backup).expect("the pipe can be read");
        assert!(save.wait().expect("a child can be waited for").success());

        let revision = backup[REVISION_AT..][..8].try_into().expect("8 bytes are a number");
        let revision = u64::from_le_bytes(revision);
        let expected = all_keys(&client, revision).await;
        load.progress(200, WAIT_TIMEOUT).await;
        load.finish().await;
        assert_ne!(all_keys(&client, 0).await, expected, "the workload has continued");
        drop(cluster);

        let cluster = three_nodes();
        cluster.leader().await;
        let file = cluster.dir().join("backup");
        fs::write(&file, &backup).expect("the cluster's directory is writable");
        let file = file.to_str().expect("the build directory's path is UTF-8");
        let endpoints = cluster.endpoints().join(",");
        let restore = ["backup", "restore", file, "--endpoints", &endpoints];
        expect_done(&cluster.run(&restore));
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
