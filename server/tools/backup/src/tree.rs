//! Saves and restores the znode tree.
//!
//! A backup omits ephemeral znodes. It stores no child counts either: the cluster counts the
//! children as they are restored, so a parent looks as if its ephemeral children had been deleted.

use std::collections::BTreeMap;

use bytes::Bytes;
use ctl::outcome::Failure;
use ctl::tree::{Tree, Znode};
use protocol::VALUE_BYTES_MAX;
use znode::{Mode, Write};

use crate::format::{AclRecord, Record, Writer, ZnodeRecord};
use crate::import::Importer;
use crate::progress::Progress;

/// The state of a restore between two records of the tree.
#[derive(Default)]
pub(crate) struct TreeRestorer {
    acls: BTreeMap<u32, Bytes>,
    /// The operations that turn znodes into containers and TTL znodes. They run last, so that the
    /// cluster does not delete a znode whose children are still to be restored.
    modes: Vec<Write>,
}

/// Writes the ACLs and the znodes of `tree`. `cannot_write` converts the errors of `writer`.
pub(crate) async fn save(
    tree: &Tree,
    writer: &mut Writer<impl std::io::Write>,
    cannot_write: &impl Fn(std::io::Error) -> Failure,
    progress: &Progress,
) -> Result<(), Failure> {
    let mut acls: Vec<_> = tree.acls().await?.into_iter().collect();
    acls.sort_unstable_by_key(|(id, _)| id.to_le_bytes());
    for (id, acl) in acls {
        if acl.len() > VALUE_BYTES_MAX {
            let message = format!("an ACL has {} bytes, but a backup allows 8 MiB", acl.len());
            return Err(Failure::failed(message));
        }
        writer.push(&Record::Acl(AclRecord { id, acl })).map_err(cannot_write)?;
    }
    let mut znodes = tree.znodes();
    while let Some(batch) = znodes.next().await? {
        for Znode { path, node, data } in batch {
            if node.record.mode != Mode::Ephemeral {
                let record = ZnodeRecord::new(path, &node.record, data);
                writer.push(&Record::Znode(record)).map_err(cannot_write)?;
            }
        }
        progress.show(writer.totals());
    }
    Ok(())
}

impl TreeRestorer {
    pub(crate) fn add_acl(&mut self, AclRecord { id, acl }: &AclRecord) {
        // Copy the ACL, because a slice would keep the whole block alive.
        self.acls.insert(*id, Bytes::copy_from_slice(acl));
    }

    /// Returns the operation that creates a znode.
    ///
    /// Requires: the znode's ACL is the open one, or has been added. The backup's reader checks
    /// this.
    pub(crate) fn operation(&self, ZnodeRecord { path, record, data }: ZnodeRecord) -> Write {
        let acl = if record.acl == 0 { Bytes::new() } else { self.acls[&record.acl].clone() };
        Write::Put { path, data, acl, record }
    }

    pub(crate) async fn put(
        &mut self,
        znode: ZnodeRecord,
        importer: &mut Importer,
    ) -> Result<(), Failure> {
        if znode.record.mode != Mode::Persistent {
            let (path, mode) = (Bytes::copy_from_slice(&znode.path), znode.record.mode);
            self.modes.push(Write::SetMode { path, mode });
        }
        importer.write_znode(self.operation(znode)).await
    }

    pub(crate) async fn finish(self, importer: &mut Importer) -> Result<(), Failure> {
        for write in self.modes {
            importer.write_znode(write).await?;
        }
        importer.flush().await
    }
}
