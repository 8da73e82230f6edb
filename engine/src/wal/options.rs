//! The options of a [`Wal`](super::Wal), and the engine's options that follow from them.

use std::path::Path;
use std::sync::Arc;

use super::Error;
use crate::OnDamage;
use crate::disk::offline::OfflineDisk;
use crate::disk::open::{Backend, capacity};
use crate::keyring::Keyring;

/// Options for [`Wal::open_with`](super::Wal::open_with).
///
/// ```
/// let mut options = engine::wal::Options::default();
/// options.space_bytes_max = 1 << 30;
/// ```
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The size of each log file: a multiple of 1 MiB, up to 1 GiB, and by default 64 MiB. It is
    /// fixed when the log is created. The default opens a log of any size, and creates files of at
    /// most a quarter of the file system.
    ///
    /// An entry or an atomic batch can take almost a quarter of a file. A new log has one sparse
    /// file, and preallocates up to three free ones as it grows. It needs space for two files in
    /// order to reuse them, and a third is its reserve for a full disk.
    pub slot_bytes: u64,
    /// The limit on the total size of the files, at least five times the sum of `slot_bytes` and
    /// `checkpoint_bytes`. The default, 0, means no limit.
    pub space_bytes_max: u64,
    /// The expected size of a checkpoint's state, by default 1 MiB. The log reserves space for it,
    /// or for the size of the newest checkpoint if that is more, so that a full log can be trimmed.
    pub checkpoint_bytes: u64,
    /// The memory of the entry index, by default 64 MiB. An entry that was read takes 12 bytes, and
    /// so do the others of its write. With those bytes, a read costs one `pread` of the payload,
    /// and otherwise of the whole write. The index grows in steps of 12 KiB, to at least 48 KiB.
    pub index_bytes_max: u64,
    /// Whether opening reads the log into the page cache and the entry index, with two threads, so
    /// that the first reads are as fast as later ones. It reads the newest entries that fit into
    /// `index_bytes_max`. By default, an entry is found when it is first read.
    pub preload: bool,
    /// The backend of the background I/O. By default, io_uring is used where it is available.
    pub backend: Backend,
    /// The keys of an encrypted log. A log is encrypted if it was created with a keyring; see
    /// [`keyring`](crate::keyring).
    pub keyring: Option<Arc<dyn Keyring>>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            slot_bytes: crate::Options::default().slot_bytes,
            space_bytes_max: 0,
            checkpoint_bytes: 1 << 20,
            index_bytes_max: 64 << 20,
            preload: false,
            backend: Backend::Auto,
            keyring: None,
        }
    }
}

impl Options {
    /// Replaces the default file size with that of the log in `dir`. Without a log, it lowers the
    /// size so that the file system can hold enough files to reuse them.
    pub(super) fn for_directory(&self, dir: &Path) -> Options {
        if self.slot_bytes != Options::default().slot_bytes {
            return self.clone();
        }
        // Opening reports a `META` that cannot be read.
        let disk = OfflineDisk::for_lookups(dir).ok();
        let stored = disk.and_then(|disk| crate::read_meta(disk, dir).ok()).map(|it| it.slot_bytes);
        let fitting = || {
            let parent = dir.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."));
            let quarter = capacity(parent).ok()?.total_bytes / 4;
            Some((1 << quarter.checked_ilog2()?).clamp(1 << 20, self.slot_bytes))
        };
        Options { slot_bytes: stored.or_else(fitting).unwrap_or(self.slot_bytes), ..self.clone() }
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        let bytes_min = self.slot_bytes.saturating_add(self.checkpoint_bytes).saturating_mul(5);
        if (1..bytes_min).contains(&self.space_bytes_max) {
            let what =
                format!("invalid options: space_bytes_max must be 0 or at least {bytes_min}");
            return Err(Error::Options { what });
        }
        Ok(self.for_engine().validate()?)
    }

    pub(crate) fn for_engine(&self) -> crate::Options {
        crate::Options {
            slot_bytes: self.slot_bytes,
            space_bytes_max: self.space_bytes_max,
            keyring: self.keyring.clone(),
            // On a full disk, one file takes the entries that were accepted before, and one the new
            // segment after a torn write.
            slots_ready: 1,
            slots_to_free: 1,
            slots_to_keep: 1,
            starts_small: true,
            open_slots_max: 16,
            // No value is stored outside the log.
            clean_below_percent: 0,
            cache_bytes_max: 0,
            // The first read of an entry reads its whole frame.
            frame_bytes_max: 256 << 10,
            tail_bytes_max: 4 << 20,
            keeps_marks: true,
            on_damage: OnDamage::HandUp,
            defers_verification: true,
            defers_replay: true,
            ..crate::Options::default()
        }
    }
}
