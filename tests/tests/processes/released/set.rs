//! A set of golden files that has a plain cluster of three nodes with its backup and its archive,
//! and one encrypted node.

use std::fs;
use std::os::unix::fs::symlink;

use kit::cluster::{Cluster, Layout};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tests::cluster::Observe;

use super::contents::stdout;
use super::{golden, unpack};
use crate::processes::{STABLE, nodes};

/// The backup and the archive of the plain cluster.
pub(super) const BACKUPS: [&str; 2] = ["plain/backup.hfb", "plain/archive"];

/// The unpacked files of a set. `Sample` describes the expected contents of one cluster.
pub(super) struct Set<Sample> {
    dir: TempDir,
    contents: Contents<Sample>,
}

/// Unknown fields are errors, so that nothing in the file goes unchecked.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents<Sample> {
    #[serde(rename = "about")]
    _about: String,
    flags: Vec<String>,
    data_test_key: String,
    plain: Sample,
    encrypted: Sample,
}

impl<Sample: DeserializeOwned> Set<Sample> {
    /// Returns `None` if the test must be skipped.
    pub(super) fn unpack(name: &str) -> Option<Set<Sample>> {
        let (dir, set) = (kit::scratch::dir(), golden(name));
        unpack(&set.join("data.tar.xz"), dir.path())?;
        let json = fs::read(set.join("contents.json")).unwrap();
        Some(Set { dir, contents: serde_json::from_slice(&json).unwrap() })
    }

    pub(super) async fn start_plain(&self) -> (Cluster, &Sample) {
        (self.start("plain", nodes(3).flags(STABLE)).await, &self.contents.plain)
    }

    pub(super) async fn start_encrypted(&self) -> (Cluster, &Sample) {
        let key = self.dir.path().join("key");
        fs::write(&key, &self.contents.data_test_key).unwrap();
        let layout = nodes(1).flags(["--data-key-file", key.to_str().unwrap()]);
        (self.start("encrypted", layout).await, &self.contents.encrypted)
    }

    /// Restores one of the [`BACKUPS`] into a new node.
    pub(super) async fn restore(&self, source: &str) -> (Cluster, &Sample) {
        let cluster = Cluster::start(nodes(1).flags(&self.contents.flags));
        cluster.leader().await;
        let path = self.dir.path().join(source);
        // The files were written on a machine whose clock may have been later than this one's.
        stdout(&cluster, &["backup", "restore", path.to_str().unwrap(), "--skip-clock-check"]);
        (cluster, &self.contents.plain)
    }

    async fn start(&self, name: &str, layout: Layout) -> Cluster {
        let mut cluster = Cluster::new(layout.flags(&self.contents.flags));
        for id in cluster.ids() {
            symlink(self.dir.path().join(name).join(id.to_string()), cluster.data(id)).unwrap();
        }
        cluster.start_all();
        cluster.leader().await;
        cluster
    }
}
