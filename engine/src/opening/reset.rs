//! Reads and modifies the `META` of a directory that is not open.

use std::path::Path;

use super::Opening;
use crate::disk::Disk;
use crate::disk::blocking::was_refused;
use crate::error::OpenError;
use crate::format::{CHECKPOINT_DIR, FEATURE_TAIL, SLOT_DIR};
use crate::meta;
use crate::names::{CheckpointName, checkpoint_name, is_tail, slot_number};
use crate::types::Meta;

/// Reads the directory's `META`, which is never encrypted.
///
/// Errors: `META` is missing, unreadable or invalid.
pub fn read_meta<D: Disk>(mut disk: D, dir_for_messages: &Path) -> Result<Meta, OpenError> {
    Ok(Opening::new(&mut disk, dir_for_messages).load_meta()?.meta)
}

/// Applies `change` to `META`, atomically and durably. The caller must hold the directory lock.
///
/// Changing the log ID invalidates and deletes all log files and checkpoints, even corrupt or
/// unreadable ones. The next open starts an empty log with the same node identity. If the deletion
/// is interrupted, the next open may reject the remaining files; change the log ID again in that
/// case.
///
/// Errors: `META` cannot be read or written, or a file cannot be deleted.
pub fn change_meta<D: Disk>(
    mut disk: D,
    dir_for_messages: &Path,
    change: impl FnOnce(&mut Meta),
) -> Result<(), OpenError> {
    let mut opening = Opening::new(&mut disk, dir_for_messages);
    let mut meta = opening.load_meta()?.meta;
    let log_id = meta.log_id;
    change(&mut meta);
    if meta.log_id == log_id {
        return meta::store(&mut opening.io, &meta);
    }
    // Write `META` with the new log ID, and with no required log files, before deleting any file.
    // If the deletion is interrupted, the remaining files then cannot be mistaken for the current
    // log.
    (meta.slots_min, meta.closed_seq) = (0, 0);
    meta::store(&mut opening.io, &meta.with_feature(FEATURE_TAIL, false))?;
    opening.remove_all()
}

/// Deletes all log files and checkpoints, which needs no free space. The caller must hold the
/// directory lock, and must [change the log ID](change_meta) before the next open, even after a
/// crash.
///
/// Errors: a file cannot be deleted.
pub fn remove_log<D: Disk>(mut disk: D, dir_for_messages: &Path) -> Result<(), OpenError> {
    Opening::new(&mut disk, dir_for_messages).remove_all()
}

impl Opening<'_> {
    /// Deletes all log files and checkpoints. Leaves unknown files, and corrupt checkpoints that
    /// recovery set aside for inspection.
    fn remove_all(&mut self) -> Result<(), OpenError> {
        let is_slot = |name: &str| slot_number(name).is_some() || is_tail(name);
        let is_checkpoint = |name: &str| {
            let name = checkpoint_name(name);
            name.is_some_and(|name| !matches!(name, CheckpointName::Quarantined))
        };
        // A full file system can refuse a removal until another one has freed some space.
        self.remove_matching(SLOT_DIR, is_slot, true)?;
        self.remove_matching(CHECKPOINT_DIR, is_checkpoint, true)?;
        self.remove_matching(SLOT_DIR, is_slot, false)?;
        self.remove_matching(CHECKPOINT_DIR, is_checkpoint, false)
    }

    fn remove_matching(
        &mut self,
        dir: &str,
        is_match: impl Fn(&str) -> bool,
        skips_refused: bool,
    ) -> Result<(), OpenError> {
        // The node's first startup may have crashed before it created this subdirectory.
        self.make_dir(dir)?;
        for name in self.io.list(dir)?.into_iter().filter(|name| is_match(name)) {
            let removed = self.io.remove_if_exists(&format!("{dir}/{name}"));
            if skips_refused { was_refused(removed).map(drop) } else { removed }?;
        }
        self.io.sync_dir(dir)
    }
}
