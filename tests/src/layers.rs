//! Checks the structure of the workspace: dependencies between crates, imports between modules, the
//! names of module files, and the size of the server's files.
//!
//! The packages come from `cargo metadata`, so a new crate is checked without a change here.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use self::modules::Crate;

mod cycles;
mod dependencies;
mod files;
mod modules;
mod sizes;
mod tokens;

/// A package of the workspace.
struct Package {
    /// The package's directory, relative to the workspace root.
    dir: PathBuf,
    /// The directories of the workspace packages that this package depends on, without
    /// dev-dependencies.
    dependencies: Vec<PathBuf>,
    /// The root source files of the package's library and binaries under `src/`.
    roots: Vec<PathBuf>,
}

impl Package {
    /// Parses the package's library and binaries.
    fn crates(&self) -> Vec<Crate> {
        let read = |file: &Path| {
            let text = fs::read_to_string(workspace_root().join(file));
            text.unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()))
        };
        self.roots.iter().map(|root| Crate::load(root, &read)).collect()
    }
}

fn workspace_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The output of `cargo metadata` for the workspace's own packages.
pub(crate) fn metadata() -> Value {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["metadata", "--no-deps", "--format-version", "1"]);
    let output = cargo.current_dir(workspace_root()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

fn packages() -> Vec<Package> {
    let metadata = metadata();
    let root = metadata["workspace_root"].as_str().unwrap();
    let relative = |path: &Value| Some(Path::new(path.as_str()?).strip_prefix(root).ok()?.into());
    let package = |package: &Value| {
        let mut dir: PathBuf = relative(&package["manifest_path"]).unwrap();
        dir.pop();
        let dependencies = package["dependencies"].as_array().unwrap().iter();
        let dependencies = dependencies
            .filter(|dependency| dependency["kind"] != "dev")
            .filter_map(|dependency| relative(&dependency["path"]))
            .collect();
        let targets = package["targets"].as_array().unwrap().iter();
        let roots = targets
            .filter_map(|target| relative(&target["src_path"]))
            .filter(|file| file.starts_with(dir.join("src")))
            .collect();
        Package { dir, dependencies, roots }
    };
    metadata["packages"].as_array().unwrap().iter().map(package).collect()
}

/// Fails with one line per violation, if there are any.
#[track_caller]
fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

/// Checks that package and module discovery works. If it found nothing, the other structure checks
/// would pass trivially.
#[test]
fn packages_and_their_modules_are_discovered() {
    let packages = packages();
    let replica = packages.iter().find(|package| package.dir == Path::new("server/core/replica"));
    let replica = replica.unwrap();
    assert!(replica.dependencies.contains(&"raft".into()));
    assert!(replica.crates()[0].modules.len() > 10);
}
