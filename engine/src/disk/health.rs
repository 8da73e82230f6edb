//! The conditions of a data directory that no completion reports.

/// The current condition of a disk. Reading it makes no system call.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Health {
    /// Whether the next start would not find a file that it needs. The engine then writes nothing,
    /// and so acknowledges nothing, until the file is back.
    pub is_missing_files: bool,
    /// Whether the space for overwriting shared blocks is running out, which counts as a full disk.
    pub is_low_for_overwrites: bool,
    /// What the last attempt to create a file lacked, if that was not disk space.
    pub shortage: Option<Shortage>,
}

/// A resource other than disk space that a new file needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shortage {
    /// The file system has free blocks, but no free inode.
    Inodes,
    /// The process or the system is at its limit on open files.
    Descriptors,
}
