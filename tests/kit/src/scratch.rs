//! Temporary directories on a real disk. The system's temporary directory may be in memory, where a
//! sync does nothing (pitfall P53).

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// The parent of all scratch directories, inside the build directory.
pub fn root() -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/clusters");
    fs::create_dir_all(&dir).expect("the build directory is writable");
    dir
}

/// Creates a directory that is removed on drop.
pub fn dir() -> TempDir {
    tempfile::tempdir_in(root()).expect("the build directory is writable")
}
