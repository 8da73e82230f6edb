//! The version string of the binary.

use std::sync::LazyLock;

use state::SUPPORTED_LEVEL;

/// What `--version` prints after the program's name: the release, the commit if the build knew it,
/// and the highest feature level (the cluster-wide version of the replicated features) that this
/// binary supports. Scripts take the first word as the release.
pub fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        // `server/build.rs` sets this variable to the Git commit.
        let commit = option_env!("BUILD_COMMIT").filter(|commit| !commit.is_empty());
        let commit = commit.map(|commit| format!("commit {commit}, ")).unwrap_or_default();
        format!("{} ({commit}feature level {SUPPORTED_LEVEL})", env!("CARGO_PKG_VERSION"))
    });
    &VERSION
}
