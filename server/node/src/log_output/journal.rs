//! Priorities for the systemd journal, which treats a line without a `<N>` prefix as `info`.

use std::os::fd::AsFd;

use tracing::Level;

/// Whether `file` is the systemd journal. Its device and inode must match `JOURNAL_STREAM`, because
/// a child process inherits that variable even if its stderr is redirected.
pub(super) fn is_journal(file: impl AsFd) -> bool {
    let (Ok(stream), Ok(stat)) = (std::env::var("JOURNAL_STREAM"), rustix::fs::fstat(file)) else {
        return false;
    };
    stream == format!("{}:{}", stat.st_dev, stat.st_ino)
}

/// Prefixes every line with the syslog priority of `level`.
pub(super) fn with_priority(level: Level, text: &[u8]) -> Vec<u8> {
    let prefix: &[u8] = match level {
        Level::ERROR => b"<3>",
        Level::WARN => b"<4>",
        Level::INFO => b"<6>",
        _ => b"<7>",
    };
    let lines = text.split_inclusive(|byte| *byte == b'\n');
    lines.flat_map(|line| [prefix, line]).flatten().copied().collect()
}
