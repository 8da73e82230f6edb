//! Writes znodes with given metadata, as part of an import.
//!
//! A batch of znodes requires the import marker to have the value that the importer has just given
//! it. A delayed retry therefore cannot undo a later batch, and an import that was replaced can no
//! longer write. A batch holds only one kind of operation, which makes it safe to apply twice.

use std::mem;

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use ctl::tree::Tree;
use protocol::{BulkRequest, ImportStep, KEY_BYTES_MAX};
use znode::{BUILT_IN_PATHS, Command, Write, path};

use super::{BATCH_BYTES, ImportTarget, Importer, explain, marker_key};

/// An upper bound on the size of an encoded operation without its paths, data and ACL. It includes
/// the operation that checks the import marker.
const OVERHEAD_BYTES: usize = 192;

/// The operations that have not been sent yet.
#[derive(Default)]
pub(super) struct TreeBatch {
    writes: Vec<Write>,
    bytes: usize,
}

/// Returns the reason why an import operation does not fit a cluster with this size limit for
/// values, if there is one.
pub fn znode_problem(write: &Write, value_bytes_max: usize) -> Option<String> {
    let bytes = write.bytes();
    (encoded_bytes_max(write) > value_bytes_max + 2 * KEY_BYTES_MAX).then(|| {
        format!(
            "its path, data and ACL have {bytes} bytes, and the cluster's --value-bytes-max is \
             {value_bytes_max}"
        )
    })
}

impl ImportTarget {
    /// Opens the cluster's current znode tree, if it has one.
    pub async fn tree(&self) -> Result<Option<Tree>, Failure> {
        Ok(Tree::open(&self.client, 0).await?)
    }

    /// Counts the znodes, except the built-in ones.
    pub async fn count_znodes(&self) -> Result<u64, Failure> {
        ctl::tree::count_znodes(&self.client).await
    }
}

impl Importer {
    /// Applies an import operation to the znode tree. A parent must be written before its children,
    /// and removed after them.
    pub async fn write_znode(&mut self, write: Write) -> Result<(), Failure> {
        let value_bytes_max = self.target.value_bytes_max;
        if let Some(problem) = znode_problem(&write, value_bytes_max) {
            let path = escaped(write.to_ref().path());
            return Err(Failure::failed(format!("znode `{path}` does not fit: {problem}")));
        }
        if matches!(write, Write::Put { .. }) {
            self.interrupts.count_znode();
        }
        let bytes = encoded_bytes_max(&write);
        let is_other_kind = |last: &Write| mem::discriminant(last) != mem::discriminant(&write);
        if self.tree.writes.last().is_some_and(is_other_kind)
            || self.tree.bytes + bytes > BATCH_BYTES.min(value_bytes_max)
        {
            self.flush_tree().await?;
        }
        self.tree.bytes += bytes;
        self.tree.writes.push(write);
        Ok(())
    }

    /// Deletes all znodes except the built-in ones.
    pub async fn clear_tree(&mut self) -> Result<(), Failure> {
        let Some(tree) = self.target.tree().await? else { return Ok(()) };
        // List all paths first, because each batch compacts the revision that is being scanned.
        let (mut nodes, mut paths) = (tree.descendants(path::ROOT), Vec::new());
        while let Some((path, _)) = nodes.next().await? {
            paths.push(path);
        }
        for path in paths.into_iter().rev().filter(|path| !BUILT_IN_PATHS.contains(&&path[..])) {
            self.write_znode(Write::Remove { path }).await?;
        }
        self.flush_tree().await
    }

    pub(super) async fn flush_tree(&mut self) -> Result<(), Failure> {
        let TreeBatch { mut writes, .. } = mem::take(&mut self.tree);
        if writes.is_empty() {
            return Ok(());
        }
        self.send(ImportStep::Continue).await?;
        let marker = Bytes::copy_from_slice(&self.marker.to_bytes());
        writes.insert(0, Write::Require { key: marker_key(), value: marker });
        let mut command = Vec::new();
        Command::Import(&writes[..]).encode(&mut command);
        let request = BulkRequest::ImportTree { command: command.into() };
        self.target.bulk.call_all(&[request]).await.map(drop).map_err(explain)
    }
}

/// The path counts twice, because long data follows a key that contains the path.
fn encoded_bytes_max(write: &Write) -> usize {
    OVERHEAD_BYTES + write.bytes() + write.to_ref().path().len()
}

#[cfg(test)]
mod tests {
    use state::ImportMarker;
    use znode::Record;

    use super::*;

    #[test]
    fn longest_path_with_the_largest_data_fits_a_command() {
        let value_bytes_max = 1_000;
        let put = Write::Put {
            path: vec![b'/'; path::BYTES_MAX].into(),
            data: Some(vec![0; value_bytes_max].into()),
            acl: Bytes::new(),
            record: Record::default(),
        };
        assert_eq!(znode_problem(&put, value_bytes_max), None);
        assert!(znode_problem(&put, value_bytes_max - 1).is_some());

        let guard =
            Write::Require { key: marker_key(), value: vec![0; ImportMarker::BYTES].into() };
        let (bytes_max, mut command) = (encoded_bytes_max(&put), Vec::new());
        Command::Import(&[guard, put][..]).encode(&mut command);
        assert!(command.len() <= bytes_max && Command::is_valid(&command));
    }
}
