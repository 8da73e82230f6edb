//! The version string of the binary.

use std::sync::LazyLock;

use state::SUPPORTED_LEVEL;

/// Returns the text that `--version` prints after the program's name. The text starts with the
/// release, which scripts read as the first word. The Git commit follows if it was known at build
/// time. The last part is the highest feature level that this binary supports; a feature level is
/// the cluster-wide version of the replicated features.
pub(crate) fn version() -> &'static str {
    static VERSION: LazyLock<String> = LazyLock::new(|| {
        // `server/build.rs` sets this variable to the Git commit.
        let commit = option_env!("BUILD_COMMIT").filter(|commit| !commit.is_empty());
        let commit = commit.map_or_default(|commit| format!("commit {commit}, "));
        format!("{} ({commit}feature level {SUPPORTED_LEVEL})", env!("CARGO_PKG_VERSION"))
    });
    &VERSION
}
