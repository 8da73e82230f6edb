//! Checks that sibling modules form no import cycle, at any level of any crate. A reader can then
//! study the modules of a directory in dependency order.
//!
//! A module's imports include those of its descendants. A child may use the items that its parent
//! defines. If the parent only re-exports an item, using it counts as an import of the defining
//! module.

use std::collections::{BTreeMap, BTreeSet};

use super::modules::{Crate, Segments};
use super::{Package, assert_no_violations, packages};

/// The import graph between sibling modules. Maps each module to the siblings that it imports, and
/// gives one example import for the failure message.
type Imports = BTreeMap<Segments, BTreeMap<Segments, String>>;

fn imports(parsed: &Crate) -> Imports {
    let mut imports = Imports::new();
    for (id, module) in &parsed.modules {
        for path in &module.paths {
            let visited = parsed.resolve(id, path);
            // Find the imported module: the first module on the path that is neither `id` nor one
            // of its ancestors. It is a child of `id`, a sibling of `id`, or a sibling of an
            // ancestor.
            let Some(target) = visited.into_iter().find(|other| !id.starts_with(other)) else {
                continue;
            };
            if let Some(source) = id.get(..target.len()) {
                let example = format!("{} uses {}", module.file.display(), path.join("::"));
                imports.entry(source.to_vec()).or_default().entry(target).or_insert(example);
            }
        }
    }
    imports
}

fn reaches(imports: &Imports, from: &Segments, to: &Segments) -> bool {
    let (mut seen, mut stack) = (BTreeSet::new(), vec![from]);
    while let Some(module) = stack.pop() {
        if seen.insert(module) {
            stack.extend(imports.get(module).into_iter().flat_map(BTreeMap::keys));
        }
    }
    seen.contains(to)
}

/// Describes every import that lies on a cycle.
fn violations(parsed: &Crate) -> Vec<String> {
    let imports = imports(parsed);
    let mut violations = Vec::new();
    for (source, targets) in &imports {
        for (target, example) in targets {
            if reaches(&imports, target, source) {
                let (source, target) = (source.join("::"), target.join("::"));
                violations.push(format!("cycle through {source} -> {target}: {example}"));
            }
        }
    }
    violations
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    let crates: Vec<Crate> = packages().iter().flat_map(Package::crates).collect();
    assert_no_violations(&crates.iter().flat_map(violations).collect::<Vec<_>>());
}

/// Checks a crate in which `a` imports `b`, and `b` contains `code`.
fn check(code: &str) -> Vec<String> {
    let root = "mod a; mod b; pub use a::{A, Old as New}; pub use self::a::inner::*; struct Root;";
    violations(&Crate::from_files(&[
        ("lib.rs", root),
        ("a.rs", "pub mod inner; use crate::b::B; pub struct A; pub struct Old;"),
        ("a/inner.rs", "pub trait Trait {}"),
        ("b.rs", code),
    ]))
}

#[test]
fn cycle_is_found_however_the_import_is_written() {
    for code in [
        "use crate::a::A;",
        "use crate::a::{self, inner::{Trait}};",
        "use crate::A;",
        "use crate::{New as Other, Root};",
        "use crate::Trait;",
        "use super::a::A;",
        "use self::super::a::*;",
        "use super::*; fn f(a: A) {}",
        "mod inner { fn f() -> super::super::A {} }",
        "fn f() { println!(\"//{}\", crate::a::f::<u8>()); }",
        "macro_rules! m { () => { $crate::A }; }",
        // Regression test: everything after `mod tests;` was ignored, which hid a cycle.
        "#[cfg(test)] mod tests; use crate::a::A;",
        "#[cfg(test)] mod tests {} use crate::a::A;",
        "struct B { #[cfg(test)] count: u8, a: crate::A }",
    ] {
        assert_eq!(check(code).len(), 2, "{code}");
    }
}

#[test]
fn parent_items_comments_and_exempt_modules_form_no_cycle() {
    for code in [
        "use crate::Root;",
        "use super::*; fn f(root: Root) {}",
        "/// See [`crate::a::A`].\nconst TEXT: &str = \"crate::a::A\";",
        "#[cfg(test)] mod tests { use crate::a::A; }",
        "#[cfg(test)] fn f<T, U>(a: crate::A) {}",
    ] {
        assert_no_violations(&check(code));
    }
}

#[test]
fn cycle_of_three_nested_modules_is_reported_without_its_importers() {
    let parsed = Crate::from_files(&[
        ("lib.rs", "mod p;"),
        ("p.rs", "mod a; mod b; mod c; mod d; use self::c::C;"),
        ("p/a.rs", "use super::b::B;"),
        ("p/b.rs", "use super::C;"),
        ("p/c.rs", "use crate::p::a::A;"),
        ("p/d.rs", "use super::a::A;"),
    ]);
    let expected = [
        "cycle through p::a -> p::b: p/a.rs uses super::b::B",
        "cycle through p::b -> p::c: p/b.rs uses super::C",
        "cycle through p::c -> p::a: p/c.rs uses crate::p::a::A",
    ];
    assert_eq!(violations(&parsed), expected);
}
