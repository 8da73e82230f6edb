//! Adjusts the wall clock of a running process with `libfaketime`. Monotonic time is unaffected.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The fake wall clock of one process.
pub struct WallClock {
    library: String,
    file: PathBuf,
}

impl WallClock {
    /// Creates a clock with zero offset, stored in `dir`. Requires: `faketime` is installed.
    pub fn new(dir: &Path) -> WallClock {
        let mut faketime = Command::new("faketime");
        let output = faketime.args(["-m", "now", "printenv", "LD_PRELOAD"]).output();
        let output = output.expect("faketime is installed");
        assert!(output.status.success(), "faketime failed: {output:?}");
        let library = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        let clock = WallClock { library, file: dir.join("clock") };
        clock.set("+0");
        clock
    }

    /// Makes `command` use this clock and reload its offset every second.
    pub fn apply_to(&self, command: &mut Command) {
        command.env("LD_PRELOAD", &self.library);
        command.env("FAKETIME_TIMESTAMP_FILE", &self.file);
        command.env("FAKETIME_CACHE_DURATION", "1");
        command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
    }

    /// Sets the offset in seconds and, optionally, the speed, as in `-3600 x10`.
    #[expect(clippy::disallowed_methods, reason = "this file need not be durable")]
    pub fn set(&self, offset: &str) {
        let new = self.file.with_extension("new");
        // Replace the file atomically, so that the node never reads a partial line.
        let set = fs::write(&new, offset).and_then(|()| fs::rename(&new, &self.file));
        set.expect("the run's directory is writable");
    }
}
