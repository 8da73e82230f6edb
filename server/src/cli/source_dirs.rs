//! Finds the source of the server's crates, for tests that search it. The integration tests include
//! this file too.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns `server/src` and every `server/*/src`, relative to the repository's root.
pub(super) fn server_source_dirs() -> Vec<PathBuf> {
    let mut dirs = vec![PathBuf::from("server/src")];
    for entry in fs::read_dir(env!("CARGO_MANIFEST_DIR")).unwrap().map(Result::unwrap) {
        if entry.path().join("Cargo.toml").exists() {
            dirs.push(Path::new("server").join(entry.file_name()).join("src"));
        }
    }
    assert!(dirs.len() >= 8, "only {dirs:?} were found");
    dirs
}
