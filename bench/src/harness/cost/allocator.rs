//! Finds the allocator's entry points in a running server, so that breakpoints can count the
//! allocations of an unmodified binary.

use std::process::Command;
use std::{fs, io};

use super::perf::stdout_of;

/// The functions through which Rust's `alloc`, `alloc_zeroed` and `realloc` enter mimalloc. A build
/// may have only some of them.
const FUNCTIONS: [&str; 8] = [
    "mi_wmalloc_small",
    "mi_malloc",
    "mi_malloc_aligned",
    "mi_wzalloc_small",
    "mi_zalloc",
    "mi_zalloc_aligned",
    "mi_realloc",
    "mi_realloc_aligned",
];

/// Returns the addresses of the allocator's entry points in process `pid`.
pub(super) fn entry_points(pid: u32) -> io::Result<Vec<u64>> {
    let exe = format!("/proc/{pid}/exe");
    let output = Command::new("nm").args(["--defined-only", &exe]).output();
    let symbols = stdout_of(&output.map_err(|error| io::Error::other(format!("nm: {error}")))?)?;
    let (maps, path) = (fs::read_to_string(format!("/proc/{pid}/maps"))?, fs::read_link(exe)?);
    addresses(&symbols, &maps, &path.to_string_lossy())
}

/// Adds the load address of the position-independent executable `path` to its symbols' values.
fn addresses(symbols: &str, maps: &str, path: &str) -> io::Result<Vec<u64>> {
    let first_number = |text: &str, suffix: &str| {
        let line =
            text.lines().find(|line| line.strip_suffix(suffix).is_some_and(|it| it.ends_with(' ')));
        u64::from_str_radix(line?.split([' ', '-']).next()?, 16).ok()
    };
    let missing = |what: &str| io::Error::other(format!("cannot find {what} in the server"));
    let base = first_number(maps, path).ok_or_else(|| missing(path))?;
    let found: Vec<_> =
        FUNCTIONS.iter().filter_map(|name| Some(base + first_number(symbols, name)?)).collect();
    if found.is_empty() { Err(missing("mimalloc")) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_points_are_relative_to_the_first_mapping() {
        let maps = "100-200 rw-p 0 0:0 0\n5000-6000 r--p 0 8:1 7  /a\n6000-7000 r-xp 0 8:1 7  /a\n";
        let symbols = "01 t _mi_malloc_aligned\n02 t mi_malloc_aligned.cold\n\
                       10 T mi_malloc_aligned\n30 T mi_realloc_aligned\n20 T mi_zalloc_aligned\n";
        assert_eq!(addresses(symbols, maps, "/a").unwrap(), [0x5010, 0x5020, 0x5030]);
        let stripped = addresses("", maps, "/a").unwrap_err();
        assert_eq!(stripped.to_string(), "cannot find mimalloc in the server");
    }
}
