//! The size limit for the files under `server/`. Lines include comments and blank lines, but not
//! `#[cfg(test)]` items or test files.

use super::modules::Crate;
use super::{Package, assert_no_violations, packages};

/// Maximum lines in one file. A longer file usually has several jobs.
const FILE_LINES_MAX: usize = 800;

fn violations(parsed: &Crate) -> Vec<String> {
    let mut violations = Vec::new();
    for (file, lines) in parsed.lines.iter().filter(|(_, lines)| **lines > FILE_LINES_MAX) {
        let file = file.display();
        violations.push(format!("{file}: file has {lines} lines; the limit is {FILE_LINES_MAX}"));
    }
    violations
}

#[test]
fn server_files_are_within_the_line_limit() {
    let mut packages = packages();
    packages.retain(|package| package.dir.starts_with("server"));
    let crates: Vec<Crate> = packages.iter().flat_map(Package::crates).collect();
    assert_no_violations(&crates.iter().flat_map(violations).collect::<Vec<_>>());
}

/// Checks a crate with one module file, which contains `code`.
fn check(code: &str) -> Vec<String> {
    violations(&Crate::from_files(&[("lib.rs", "mod m;"), ("m.rs", code)]))
}

#[test]
fn long_file_is_reported_but_its_tests_do_not_count() {
    let full = "\n".repeat(FILE_LINES_MAX);
    assert_no_violations(&check(&format!("{full}#[cfg(test)]\nmod tests {{\n{full}}}\n")));
    assert_eq!(check(&format!("{full}\n")), ["m.rs: file has 801 lines; the limit is 800"]);
}
