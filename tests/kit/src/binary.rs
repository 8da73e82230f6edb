//! Finds the `holdfast` binary for the tests of other packages.

use std::env;
use std::path::PathBuf;

/// The `holdfast` binary of the build that contains this executable, or `$HOLDFAST` if that is set.
///
/// `cargo test --workspace` builds the binary before it runs any test. A command that selects only
/// other packages or targets does not, so run `cargo build` before it.
pub fn server_binary() -> PathBuf {
    if let Some(path) = env::var_os("HOLDFAST") {
        return path.into();
    }
    let this = env::current_exe().expect("the running executable has a path");
    // Test executables are in `build/PACKAGE/HASH/out`, four levels below the binaries.
    let mut candidates = this.ancestors().skip(1).take(5).map(|dir| dir.join("holdfast"));
    let found = candidates.find(|path| path.is_file());
    found.expect("`holdfast` is not built; run `cargo build` first, or test the whole workspace")
}
