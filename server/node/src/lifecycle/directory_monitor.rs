//! Runs the engine's checks of the data directory on their own thread, and logs what they find.

use std::io;
use std::thread;

use engine::disk::monitor::{Monitor, Notice};

/// Starts the checks, which end after the disk is dropped. Nothing waits for the thread, because a
/// hung file system can block it.
pub(super) fn start(mut monitor: Monitor) -> io::Result<()> {
    let run = move || {
        while let Some(pause) = monitor.check(&mut log) {
            thread::park_timeout(pause);
        }
    };
    thread::Builder::new().name("holdfast-files".to_owned()).spawn(run).map(drop)
}

fn log(notice: Notice) {
    match notice {
        Notice::Missing(path) => tracing::error!(
            path = %path.display(),
            "a file of the data directory was deleted, moved, replaced or hidden by a mount, so a \
             restart would not find it: this node acknowledges no writes until the file is back; \
             if it is gone and no other node has the data, run `holdfast backup save` before you \
             stop this node"
        ),
        Notice::Restored => tracing::info!("the files of the data directory are back"),
        Notice::Unchecked(error) => tracing::warn!(%error, "cannot check the data directory"),
        Notice::ManyFiles { count, count_max } => tracing::warn!(
            "the log has {count} files, and the limit on open files allows {count_max}, after \
             which new data is rejected: raise `ulimit -n`, or LimitNOFILE= in systemd"
        ),
    }
}
