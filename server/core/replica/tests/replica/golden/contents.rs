//! Unpacks an archived set of data directories and the manifest of their contents.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use kit::{Capability, require};
use serde::Deserialize;
use tempfile::TempDir;

/// The expected contents of the data directories in one archive: the revision, the keys and the
/// locks.
#[derive(Deserialize)]
pub(crate) struct Contents {
    pub(crate) revision: u64,
    /// For each key: the key in hexadecimal, the SHA-256 of its value, `create_revision`,
    /// `mod_revision` and version.
    pub(crate) keys: Vec<(String, String, u64, u64, u64)>,
    /// For each lock: the holder's fencing token, if any, and the number of waiters.
    pub(crate) locks: BTreeMap<String, (Option<u64>, usize)>,
}

impl Contents {
    pub(crate) fn read(name: &str) -> Contents {
        let json = std::fs::read(golden(name, "json")).expect("the set has a manifest");
        serde_json::from_slice(&json).expect("the manifest is valid")
    }
}

/// The data directories that an earlier release wrote, one per node, unpacked from an archive.
pub(crate) struct Set {
    dir: TempDir,
}

impl Set {
    /// Returns `None` if the test must be skipped.
    pub(crate) fn unpack(name: &str) -> Option<Set> {
        ["tar", "xz"].map(Capability::Program).into_iter().all(require).then_some(())?;
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let mut tar = Command::new("tar");
        tar.arg("-xJf").arg(golden(name, "tar.xz")).arg("-C").arg(dir.path());
        let unpacked = tar.status().expect("`tar` can be run");
        assert!(unpacked.success(), "cannot unpack {name}");
        Some(Set { dir })
    }

    /// Returns the files of each node as (relative path, contents), by node ID.
    pub(crate) fn nodes(&self) -> BTreeMap<u64, Vec<(String, Vec<u8>)>> {
        let id = |path: &PathBuf| path.file_name()?.to_str()?.parse().ok();
        // Some archives have an encrypted node or backups beside the cluster.
        let plain = Some(self.dir.path().join("plain")).filter(|path| path.exists());
        let nodes = entries(plain.as_deref().unwrap_or(self.dir.path())).into_iter();
        nodes.filter_map(|path| Some((id(&path)?, files(&path)))).collect()
    }
}

fn golden(name: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../../tests/golden/{name}.{extension}"))
}

fn files(node: &Path) -> Vec<(String, Vec<u8>)> {
    let inner = |path: PathBuf| if path.is_dir() { entries(&path) } else { vec![path] };
    let paths = entries(node).into_iter().flat_map(inner);
    // Skip the directory's lock file, which is opened directly and not through the simulated disk.
    let paths = paths.filter(|path| !path.ends_with("LOCK"));
    let file = |path: PathBuf| {
        let name = path
            .strip_prefix(node)
            .expect("the file is in the node's directory")
            .display()
            .to_string();
        (name, std::fs::read(path).expect("the unpacked files are readable"))
    };
    paths.map(file).collect()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("the unpacked files are readable");
    entries.map(|entry| entry.expect("the unpacked files are readable").path()).collect()
}
