//! Size limits for the files and types under `server/`. Lines include comments and blank lines,
//! but not `#[cfg(test)]` items or test files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::modules::{Crate, Segments, is_exempt};
use super::{Package, assert_no_violations, packages};

/// Maximum lines in one file. A longer file usually has several jobs.
const FILE_LINES_MAX: usize = 800;

/// Maximum number of files with `impl` blocks for one type. The limit keeps the code that can
/// change a type's fields easy to find.
const IMPL_FILES_MAX: usize = 8;

fn violations(parsed: &Crate) -> Vec<String> {
    let root = parsed.modules[&Segments::new()].file.display();
    let mut violations = Vec::new();
    for (file, lines) in parsed.lines.iter().filter(|(_, lines)| **lines > FILE_LINES_MAX) {
        let file = file.display();
        violations.push(format!("{file}: file has {lines} lines; the limit is {FILE_LINES_MAX}"));
    }
    for (name, files) in impl_files(parsed) {
        let (name, files) = (name.join("::"), files.len());
        if files > IMPL_FILES_MAX {
            violations.push(format!(
                "{root}: {name} has impl blocks in {files} files; the limit is {IMPL_FILES_MAX}"
            ));
        }
    }
    violations
}

/// Returns the files that contain `impl` blocks, for each type that the crate defines.
fn impl_files(parsed: &Crate) -> BTreeMap<Segments, BTreeSet<&Path>> {
    let mut files: BTreeMap<Segments, BTreeSet<&Path>> = BTreeMap::new();
    for (id, module) in parsed.modules.iter().filter(|(id, _)| !is_exempt(id)) {
        for name in module.impls.iter().filter_map(|path| parsed.resolve(id, path).item) {
            files.entry(name).or_default().insert(&module.file);
        }
    }
    files
}

#[test]
fn server_files_and_types_are_within_their_limits() {
    let mut packages = packages();
    packages.retain(|package| package.dir.starts_with("server"));
    let crates: Vec<Crate> = packages.iter().flat_map(Package::crates).collect();
    assert_no_violations(&crates.iter().flat_map(violations).collect::<Vec<_>>());
}

/// Checks a crate that defines the type `S` and has `count` module files, each containing `code`.
fn check(count: usize, code: &str) -> Vec<String> {
    let modules: Vec<String> = (0..count).map(|number| format!("mod m{number};")).collect();
    let root = format!("struct S; {}", modules.concat());
    let read = |file: &Path| if file.ends_with("lib.rs") { root.clone() } else { code.to_owned() };
    violations(&Crate::load(Path::new("lib.rs"), &read))
}

#[test]
fn long_file_is_reported_but_its_tests_do_not_count() {
    let full = "\n".repeat(FILE_LINES_MAX);
    assert_no_violations(&check(1, &format!("{full}#[cfg(test)]\nmod tests {{\n{full}}}\n")));
    assert_eq!(check(1, &format!("{full}\n")), ["m0.rs: file has 801 lines; the limit is 800"]);
}

#[test]
fn type_with_impl_blocks_in_too_many_files_is_reported() {
    for code in [
        "use crate::S; impl S {} impl S {}",
        "impl<F: Fn() -> u8> super::S<F> where F: Send {}",
        "use crate::S as Alias; #[inline] impl<T> From<T> for Alias {}",
    ] {
        assert_no_violations(&check(IMPL_FILES_MAX, code));
        let expected = ["lib.rs: S has impl blocks in 9 files; the limit is 8"];
        assert_eq!(check(IMPL_FILES_MAX + 1, code), expected, "{code}");
    }
}

#[test]
fn distinct_types_with_one_name_are_counted_separately() {
    assert_no_violations(&check(IMPL_FILES_MAX + 1, "struct S; impl S {}"));
}
