//! Checks that a module with children is the file `x.rs` next to the directory `x/`, never
//! `x/mod.rs`.

use std::fs;
use std::path::{Path, PathBuf};

use super::{assert_no_violations, packages, workspace_root};

/// Returns every `mod.rs` under `dir`, which need not exist.
fn mod_files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(mod_files(&path));
        } else if path.ends_with("mod.rs") {
            found.push(path);
        }
    }
    found
}

#[test]
fn no_source_directory_contains_a_mod_file() {
    let violations: Vec<String> = packages()
        .iter()
        .flat_map(|package| mod_files(&workspace_root().join(&package.dir).join("src")))
        .map(|file| format!("{}: name the file after its directory", file.display()))
        .collect();
    assert_no_violations(&violations);
}

#[test]
fn nested_mod_file_is_found() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir_all(dir.path().join("a/b")).unwrap();
    for file in ["a.rs", "a/chmod.rs", "a/b/mod.rs"] {
        fs::write(dir.path().join(file), "").unwrap();
    }
    assert_eq!(mod_files(dir.path()), [dir.path().join("a/b/mod.rs")]);
}
