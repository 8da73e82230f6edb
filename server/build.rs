//! Finds the commit that `holdfast --version` prints, and passes it on as `BUILD_COMMIT`.
//!
//! The sources are, in order: `HOLDFAST_COMMIT`, the `.cargo_vcs_info.json` of a published package,
//! and git. Only release builds ask git: a build that prints the commit must be redone after every
//! commit, which would slow down development. No commit is better than a stale one.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

/// Number of leading digits of the commit id that `--version` prints.
const DIGITS: usize = 12;

/// The source paths of the binary, relative to this package, apart from the crates below it.
const SOURCES: [&str; 10] = [
    "build.rs",
    "Cargo.toml",
    "src",
    "../Cargo.lock",
    "../Cargo.toml",
    "../clients/rust/src",
    "../engine/src",
    "../protocol/src",
    "../raft/src",
    "../tls/src",
];

fn main() {
    println!("cargo::rerun-if-env-changed=HOLDFAST_COMMIT");
    let commit = from_environment().or_else(from_package).or_else(from_git);
    println!("cargo::rustc-env=BUILD_COMMIT={}", commit.unwrap_or_default());
}

fn from_environment() -> Option<String> {
    let value = env::var("HOLDFAST_COMMIT").ok()?;
    value.split_whitespace().next().map(|commit| label(commit, false))
}

fn from_package() -> Option<String> {
    let path = ".cargo_vcs_info.json";
    let info: String = fs::read_to_string(path).ok()?.split_whitespace().collect();
    watch(path);
    let (_, rest) = info.split_once(r#""sha1":""#)?;
    let (commit, _) = rest.split_once('"')?;
    Some(label(commit, info.contains(r#""dirty":true"#)))
}

fn from_git() -> Option<String> {
    if env::var("PROFILE").ok()? != "release" {
        return None;
    }
    // A copy of the sources inside another repository must not report that repository's commit.
    if git(&["ls-files", "--full-name", "build.rs"])? != "server/build.rs" {
        return None;
    }
    for name in ["HEAD", "refs/heads", "packed-refs", "reftable"] {
        watch(&git(&["rev-parse", "--git-path", name])?);
    }
    let nested = nested_sources()?;
    let mut status = vec!["status", "--porcelain", "--"];
    for source in SOURCES.into_iter().chain(nested.iter().map(String::as_str)) {
        watch(source);
        status.push(source);
    }
    let changes = git(&status)?;
    Some(label(&git(&["rev-parse", "HEAD"])?, !changes.is_empty()))
}

/// The manifests and source directories of the crates below this package.
fn nested_sources() -> Option<Vec<String>> {
    let manifests = git(&["ls-files", "*/Cargo.toml"])?;
    let sources = |manifest: &str| [manifest.to_owned(), manifest.replace("Cargo.toml", "src")];
    Some(manifests.lines().flat_map(sources).collect())
}

/// Abbreviates a commit id, and marks sources that differ from the commit.
fn label(commit: &str, is_dirty: bool) -> String {
    let is_id = commit.bytes().all(|digit| digit.is_ascii_hexdigit());
    let short = commit.get(..DIGITS).filter(|_| is_id).unwrap_or(commit);
    if is_dirty { format!("{short}-dirty") } else { short.to_owned() }
}

/// Reruns this script when the path changes. Cargo would rerun it on every build for a missing
/// path.
fn watch(path: &str) {
    if Path::new(path).exists() {
        println!("cargo::rerun-if-changed={path}");
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("--no-optional-locks").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
