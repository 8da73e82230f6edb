//! Finds the source of the server's crates, for tests that search it. The integration tests include
//! this file too.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the `src` directory of every crate in `server/`, relative to the repository's root.
pub(super) fn server_source_dirs() -> Vec<PathBuf> {
    let mut dirs = vec![PathBuf::from("server/src"), PathBuf::from("server/node/src")];
    for layer in ["api", "core", "tools"] {
        let crates = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(layer)).unwrap();
        for name in crates.map(|entry| entry.unwrap().file_name()) {
            dirs.push(Path::new("server").join(layer).join(name).join("src"));
        }
    }
    assert!(dirs.len() >= 18, "only {dirs:?} were found");
    dirs
}
