//! The directory of a development cluster: data in `node-1/`, `node-2/`, …, and logs in
//! `node-1.log`, ….

use std::fs;
use std::path::{Path, PathBuf};

use ctl::outcome::Failure;
use node::config::NODES_MAX;
use support::text::counted;
use tempfile::TempDir;

/// The default number of nodes.
const NODES_DEFAULT: usize = 3;

/// The directory that holds the data and logs of all nodes.
pub(super) struct ClusterDir {
    path: PathBuf,
    /// Set for a temporary directory, which is removed on drop.
    temporary: Option<TempDir>,
}

impl ClusterDir {
    /// Opens `dir`, creating it if necessary. Without `dir`, creates a temporary directory.
    pub(super) fn open(dir: Option<PathBuf>) -> Result<ClusterDir, Failure> {
        let Some(dir) = dir else { return ClusterDir::temporary() };
        let failed = |error| Failure::failed(format!("--dir {}: {error}", dir.display()));
        fs::create_dir_all(&dir).map_err(failed)?;
        let path = fs::canonicalize(&dir).map_err(failed)?;
        Ok(ClusterDir { path, temporary: None })
    }

    fn temporary() -> Result<ClusterDir, Failure> {
        let dir = tempfile::Builder::new().prefix("holdfast-dev-").tempdir().map_err(|error| {
            Failure::failed(format!("cannot create a temporary directory: {error}"))
                .hint("use --dir or TMPDIR to choose another directory")
        })?;
        Ok(ClusterDir { path: dir.path().to_owned(), temporary: Some(dir) })
    }

    /// Returns the number of nodes to start. An existing cluster in this directory keeps its size,
    /// and a different `wanted` is an error. A new cluster gets `wanted` nodes, or 3 by default.
    pub(super) fn nodes_count(&self, wanted: Option<usize>) -> Result<usize, Failure> {
        let existing = (1..=NODES_MAX).take_while(|id| self.data(*id).is_dir()).count();
        if existing == 0 {
            return Ok(wanted.unwrap_or(NODES_DEFAULT));
        }
        match wanted {
            Some(wanted) if wanted != existing => {
                let path = self.path.display();
                let existing = counted(existing, "node");
                let message = format!("--nodes {wanted}: {path} contains a cluster of {existing}");
                Err(Failure::usage(message).hint("omit --nodes, or choose another --dir"))
            }
            _ => Ok(existing),
        }
    }

    /// A node's data directory.
    pub(super) fn data(&self, id: usize) -> PathBuf {
        self.path.join(format!("node-{id}"))
    }

    /// Whether the node's data directory has already been initialized.
    pub(super) fn has_data(&self, id: usize) -> bool {
        self.data(id).join(engine::format::META_PATH).exists()
    }

    /// The path of a node's log file.
    pub(super) fn log(&self, id: usize) -> PathBuf {
        self.path.join(format!("node-{id}.log"))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.temporary.is_some()
    }

    /// Removes the directory if it is temporary. All nodes must have exited.
    pub(super) fn remove(self) -> Result<(), Failure> {
        let failed =
            |error| Failure::failed(format!("cannot remove {}: {error}", self.path.display()));
        self.temporary.map_or(Ok(()), TempDir::close).map_err(failed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_directory_determines_the_node_count() {
        let dir = tempfile::tempdir().unwrap();
        let cluster_dir = ClusterDir::open(Some(dir.path().join("new/cluster"))).unwrap();
        assert_eq!(cluster_dir.nodes_count(None), Ok(3));
        assert_eq!(cluster_dir.nodes_count(Some(5)), Ok(5));
        for id in 1..=5 {
            fs::create_dir(cluster_dir.data(id)).unwrap();
        }
        assert_eq!(cluster_dir.nodes_count(None), Ok(5));
        assert_eq!(cluster_dir.nodes_count(Some(5)), Ok(5));
        let refused = cluster_dir.nodes_count(Some(3)).unwrap_err();
        assert!(refused.message.contains("contains a cluster of 5 nodes"), "{refused}");
    }

    #[test]
    fn temporary_directory_is_removed_and_a_given_one_is_kept() {
        let temporary = ClusterDir::open(None).unwrap();
        let path = temporary.path().to_owned();
        fs::write(temporary.log(1), "said").unwrap();
        temporary.remove().unwrap();
        assert!(!path.exists());

        let dir = tempfile::tempdir().unwrap();
        ClusterDir::open(Some(dir.path().to_owned())).unwrap().remove().unwrap();
        assert!(dir.path().exists());
    }
}
