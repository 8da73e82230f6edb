//! Checks that the build context of the container image contains every file that the build reads.

use std::fs;
use std::path::{Component, Path, PathBuf};

use super::packages;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().unwrap()
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Whether a pattern of a dockerignore file matches the path or one of its parent directories.
fn matches(pattern: &[&str], path: &[&str]) -> bool {
    match (pattern, path) {
        ([], _) => true,
        (["**", rest @ ..], _) => (0..path.len()).any(|skip| matches(rest, &path[skip..])),
        ([first, rest @ ..], [name, below @ ..]) => {
            assert!(*first == "*" || !first.contains(['*', '?', '[']), "unsupported: {first}");
            (*first == "*" || first == name) && matches(rest, below)
        }
        (_, []) => false,
    }
}

/// Whether `path` is in the build context. The last matching pattern decides.
fn is_in_context(dockerignore: &str, path: &Path) -> bool {
    let path: Vec<&str> = path.iter().map(|name| name.to_str().unwrap()).collect();
    let mut lines = dockerignore.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let last = lines
        .rfind(|line| matches(&line.trim_start_matches('!').split('/').collect::<Vec<_>>(), &path));
    last.is_none_or(|line| line.starts_with('!'))
}

/// The path relative to the repository, without `..`.
fn relative(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            plain.pop();
        } else {
            plain.push(component);
        }
    }
    plain.strip_prefix(root()).unwrap().to_owned()
}

fn rust_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The files that a source file pulls into the build.
fn included_by(source: &Path) -> Vec<PathBuf> {
    let text = read(source);
    let openings = ["include_str!(\"", "include_bytes!(\"", "include!(\"", "#[path = \""];
    let names = openings.into_iter().flat_map(|opening| text.split(opening).skip(1));
    names.map(|rest| source.with_file_name(rest.split('"').next().unwrap())).collect()
}

/// Returns the files that the container image build reads. Cargo needs the manifest and the target
/// root files of every workspace member, build scripts included. It needs all sources only for the
/// server and its dependencies, which are the published crates.
fn build_inputs() -> Vec<PathBuf> {
    let mut inputs = Vec::new();
    for package in packages() {
        let manifest = PathBuf::from(package["manifest_path"].as_str().unwrap());
        let targets = package["targets"].as_array().unwrap().iter();
        inputs.extend(targets.map(|target| PathBuf::from(target["src_path"].as_str().unwrap())));
        if package["publish"].is_null() {
            let mut sources = Vec::new();
            rust_files(&manifest.with_file_name("src"), &mut sources);
            sources.extend(Some(manifest.with_file_name("build.rs")).filter(|it| it.exists()));
            inputs.extend(sources.iter().flat_map(|source| included_by(source)));
            inputs.extend(sources);
        }
        inputs.push(manifest);
    }
    let dockerfile = read("deploy/docker/Dockerfile");
    let instructions = dockerfile.lines().filter(|line| !line.starts_with('#'));
    let copied =
        instructions.flat_map(str::split_whitespace).filter(|it| it.starts_with("deploy/"));
    let named =
        copied.chain(["Cargo.toml", "Cargo.lock", ".cargo/config.toml", ".cargo/rustc-wrapper"]);
    inputs.extend(named.map(|name| root().join(name)));
    inputs.iter().map(|path| relative(path)).collect()
}

/// Regression test: the Docker build context lacked the workspace member `tls`, so the image did
/// not build.
#[test]
fn build_context_contains_every_input_of_the_build() {
    let dockerignore = read("deploy/docker/Dockerfile.dockerignore");
    let mut missing = build_inputs();
    missing.retain(|path| !is_in_context(&dockerignore, path));
    assert!(missing.is_empty(), "add to deploy/docker/Dockerfile.dockerignore: {missing:#?}");
}

#[test]
fn build_context_excludes_build_output_and_stray_files() {
    let dockerignore = read("deploy/docker/Dockerfile.dockerignore");
    for path in ["target/release/holdfast", "fuzz/target/debug/a", ".git/HEAD", "ca.key"] {
        assert!(!is_in_context(&dockerignore, Path::new(path)), "{path}");
    }
}

/// The Docker build context has no `.git`, so the commit in `--version` has to come from a build
/// argument.
#[test]
fn dockerfile_passes_the_commit_to_the_build() {
    let dockerfile = read("deploy/docker/Dockerfile");
    let (before_build, _) = dockerfile.split_once("cargo build").unwrap();
    assert!(before_build.lines().any(|line| line == "ARG HOLDFAST_COMMIT"));
}
