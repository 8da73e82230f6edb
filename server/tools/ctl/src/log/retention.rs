//! Formats the retention limits of a log.

use protocol::LogRetention;
use support::units::format_bytes;

const UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Returns the age limit and the size limit as text, where the log has them.
pub(super) fn limit_texts(retention: LogRetention) -> [Option<String>; 2] {
    let LogRetention { age_ms, bytes } = retention;
    [(age_ms > 0).then(|| format_age(age_ms)), (bytes > 0).then(|| format_bytes(bytes))]
}

/// Formats a duration exactly, as in `1d12h`.
pub(super) fn format_age(mut ms: u64) -> String {
    let mut parts = Vec::new();
    for (unit, unit_ms) in UNITS_MS {
        if ms >= unit_ms {
            parts.push(format!("{}{unit}", ms / unit_ms));
            ms %= unit_ms;
        }
    }
    parts.concat()
}
