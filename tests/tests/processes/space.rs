//! Running out of disk space, on a small file system and with `--space-max`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::Client;
use kit::cluster::Cluster;
use kit::small_disk::SmallDisk;
use protocol::ErrorCode;
use tests::cluster::{Observe, bytes_below};

use super::{Shell, nodes, run};

/// Flags for small log files, so that many fit on a small disk.
const FLAGS: [&str; 4] = ["--slot-bytes", "1MiB", "--value-bytes-max", "64KiB"];
const VALUE_BYTES: usize = 40_000;

/// The acknowledged keys, each with the byte that fills its value.
#[derive(Default)]
struct Acknowledged {
    keys: BTreeMap<u64, u8>,
    next: u64,
}

/// Which half of the keys to delete.
#[derive(Clone, Copy)]
enum Half {
    /// The older half of the keys, whose deletion empties whole log files.
    Older,
    /// Every other key, whose deletion frees no log file until the garbage collector has run.
    EveryOther,
}

impl Half {
    fn of(self, keys: &BTreeMap<u64, u8>) -> Vec<u64> {
        let keys_in_order = keys.keys().copied();
        match self {
            Half::Older => keys_in_order.take(keys.len() / 2).collect(),
            Half::EveryOther => keys_in_order.step_by(2).collect(),
        }
    }
}

fn key(number: u64) -> String {
    format!("key-{number:08}")
}

impl Acknowledged {
    async fn put(&mut self, client: &Client) -> Result<(), client::Error> {
        let (number, byte) = (self.next, self.next.to_le_bytes()[0]);
        client.put(key(number), vec![byte; VALUE_BYTES]).await?;
        self.keys.insert(number, byte);
        self.next += 1;
        Ok(())
    }

    /// Puts keys until the disk is full, and returns how many were accepted.
    async fn fill(&mut self, client: &Client) -> u64 {
        let first = self.next;
        loop {
            match self.put(client).await {
                Err(error) if error.code() == ErrorCode::ResourceExhausted => {
                    return self.next - first;
                }
                // Any other error is transient, for example when a long disk stall makes the leader
                // step down. The next iteration retries the same key.
                Ok(()) | Err(_) => {}
            }
        }
    }

    async fn delete(&mut self, client: &Client, half: Half) {
        for number in half.of(&self.keys) {
            self.keys.remove(&number);
            client.delete(key(number)).await.expect("deletes still succeed");
        }
    }

    /// Retries until `puts` more puts have succeeded. The cluster must free the space without any
    /// other requests.
    async fn resumed(&mut self, client: &Client, puts: u64) {
        let until = self.next + puts;
        while self.next < until {
            if self.put(client).await.is_err() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    async fn check(&self, client: &Client) {
        for (number, byte) in &self.keys {
            let found = client.get(key(*number)).await.expect("reads still succeed");
            let value = found.item.unwrap_or_else(|| panic!("{} is lost", key(*number))).value;
            assert!(value.len() == VALUE_BYTES && value.iter().all(|found| found == byte));
        }
    }
}

/// Repeatedly fills the disk, kills and restarts all nodes, deletes half of the keys, and checks
/// that writes resume.
async fn fill_and_resume(mut cluster: Cluster, limit_bytes: u64) {
    let mut acknowledged = Acknowledged::default();
    cluster.leader().await;
    for (round, half) in (0..).zip([Half::Older, Half::EveryOther, Half::EveryOther, Half::Older]) {
        let client = cluster.client();
        let filled = acknowledged.fill(&client).await;
        assert!(round > 0 || filled > 500, "{filled} keys fit");
        cluster.kill_all();
        // Measure the data directory. It may exceed the space limit by 8 KiB, because the limit
        // does not count the identity file `META` and the lock file.
        let bytes = bytes_below(&cluster.data(1)).expect("the data directory is readable");
        assert!(bytes <= limit_bytes + 8192, "{bytes} in round {round}");
        cluster.start_all();
        cluster.leader().await;
        let client = cluster.client();
        acknowledged.check(&client).await;
        acknowledged.delete(&client, half).await;
        acknowledged.resumed(&client, 100).await;
        acknowledged.check(&client).await;
    }
    assert!(cluster.ids().into_iter().all(|id| cluster.stop(id).success()));
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn writes_resume_on_a_full_file_system_after_deletes() {
    let Some(disk) = SmallDisk::mount(64 << 20) else { return };
    let cluster = Cluster::start(nodes(1).at(Arc::new(disk)).flags(FLAGS));
    run(fill_and_resume(cluster, 64 << 20));
}

/// Regression test: on completely full nodes, deletes hung forever in half of the runs. Old
/// revisions counted as live data, and the nodes had no space for the compaction that would free
/// them.
#[test]
#[ignore = "long: scripts/soak runs it"]
fn writes_resume_at_the_space_limit_after_deletes() {
    let cluster = Cluster::start(nodes(3).flags(FLAGS).flags(["--space-max", "40MiB"]));
    run(fill_and_resume(cluster, 40 << 20));
}

/// Regression test: a node that could not write to standard error, as on a full disk, crashed while
/// reporting the failed write.
#[test]
fn node_keeps_running_when_stderr_is_unwritable() {
    run(async {
        let unwritable = Shell(r#"exec "$0" "$@" 2>/dev/full"#);
        let mut cluster = Cluster::start(nodes(1).at(Arc::new(unwritable)));
        cluster.leader().await;
        cluster.client().put("key", "value").await.unwrap();
        assert!(cluster.stop(1).success());
    });
}
