//! Builds the module tree of a crate from its source, and resolves paths within the crate.
//!
//! Items under `#[cfg(test)]` are left out, as are modules that `#[path]` borrows from another
//! crate. Macros are not expanded, but their arguments are scanned like other code.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::tokens::{Token, text_at, tokenize};

/// The segments of a Rust path. A module is identified by its path from the crate root.
pub(super) type Segments = Vec<String>;

/// Keywords that are followed by the name of the item that they define.
const DEFINITIONS: [&str; 8] =
    ["const", "enum", "fn", "static", "struct", "trait", "type", "union"];

/// The parsed module tree of a library or a binary.
#[derive(Default)]
pub(super) struct Crate {
    pub(super) modules: BTreeMap<Segments, Module>,
    /// The number of lines of each file, excluding `#[cfg(test)]` items.
    pub(super) lines: BTreeMap<PathBuf, usize>,
}

/// One module, without its children.
#[derive(Default)]
pub(super) struct Module {
    pub(super) file: PathBuf,
    /// Every path in the module's code, including single identifiers.
    pub(super) paths: BTreeSet<Segments>,
    /// The names of the items that the module defines.
    items: BTreeSet<String>,
    /// The target of each name that the module imports.
    imports: BTreeMap<String, Segments>,
    /// The prefix of each glob import.
    globs: Vec<Segments>,
}

impl Crate {
    /// Parses the file `root` and the modules that it declares, using `read` to get their text.
    pub(super) fn load(root: &Path, read: &dyn Fn(&Path) -> String) -> Crate {
        let mut parser = Parser { dir: root.parent().unwrap(), read, parsed: Crate::default() };
        parser.file(&[], root);
        parser.parsed
    }

    /// Parses a crate from the names and contents of its files. The root is `lib.rs`.
    pub(super) fn from_files(files: &[(&str, &str)]) -> Crate {
        Crate::load(Path::new("lib.rs"), &|file| {
            let found = files.iter().find(|(name, _)| Path::new(name) == file);
            found.unwrap_or_else(|| panic!("no file {}", file.display())).1.to_owned()
        })
    }

    /// Resolves `path` as written in the module `scope`, following imports and re-exports. Returns
    /// the visited modules, in order.
    pub(super) fn resolve(&self, scope: &[String], path: &[String]) -> Vec<Segments> {
        let mut resolver = Resolver { parsed: self, visited: Vec::new(), active: Vec::new() };
        resolver.resolve(scope, path);
        resolver.visited
    }
}

struct Resolver<'a> {
    parsed: &'a Crate,
    visited: Vec<Segments>,
    /// The name lookups in progress. They stop infinite recursion on `use x::x`, or on two modules
    /// that glob-import each other.
    active: Vec<Segments>,
}

impl Resolver<'_> {
    fn resolve(&mut self, scope: &[String], path: &[String]) -> Option<Segments> {
        self.visited.push(scope.to_vec());
        let Some((name, rest)) = path.split_first() else { return Some(scope.to_vec()) };
        match name.as_str() {
            "crate" => self.resolve(&[], rest),
            "super" => self.resolve(scope.split_last()?.1, rest),
            "self" => self.resolve(scope, rest),
            _ if self.active.contains(&child(scope, name)) => None,
            _ => self.look_up(scope, name, rest),
        }
    }

    fn look_up(&mut self, scope: &[String], name: &str, rest: &[String]) -> Option<Segments> {
        let (module, absolute) = (&self.parsed.modules[scope], child(scope, name));
        if self.parsed.modules.contains_key(&absolute) {
            return self.resolve(&absolute, rest);
        }
        if module.items.contains(name) {
            return Some(absolute);
        }
        self.active.push(absolute);
        let item = if let Some(target) = module.imports.get(name) {
            self.resolve(scope, &[target, rest].concat())
        } else {
            let visited = self.visited.len();
            module.globs.iter().find_map(|glob| {
                let item = self.resolve(scope, &[&child(glob, name), rest].concat());
                if item.is_none() {
                    self.visited.truncate(visited);
                }
                item
            })
        };
        self.active.pop();
        item
    }
}

fn child(parent: &[String], name: &str) -> Segments {
    [parent, &[name.to_owned()]].concat()
}

struct Parser<'a> {
    /// The directory of the crate's root file.
    dir: &'a Path,
    read: &'a dyn Fn(&Path) -> String,
    parsed: Crate,
}

impl Parser<'_> {
    fn file(&mut self, id: &[String], file: &Path) {
        let source = (self.read)(file);
        self.parsed.lines.insert(file.to_owned(), source.lines().count());
        self.module(id, file, &tokenize(&source));
    }

    fn module(&mut self, id: &[String], file: &Path, tokens: &[Token<'_>]) {
        let mut module = Module { file: file.to_owned(), ..Module::default() };
        self.scan(id, &mut module, tokens, true);
        self.parsed.modules.insert(id.to_vec(), module);
    }

    /// Adds the items, imports and paths in `tokens` to `module`. `is_top_level` is false inside an
    /// item.
    fn scan(
        &mut self,
        id: &[String],
        module: &mut Module,
        tokens: &[Token<'_>],
        is_top_level: bool,
    ) {
        let mut at = 0;
        while let Some(token) = tokens.get(at) {
            let (previous, rest) = (text_at(tokens, at.wrapping_sub(1)), &tokens[at + 1..]);
            at += 1;
            match token.text {
                "#" if rest.first().is_some_and(excludes_item) => {
                    let item = &rest[..item_length(rest)];
                    let lines = item.last().unwrap().last_line + 1 - token.first_line;
                    *self.parsed.lines.get_mut(&module.file).unwrap() -= lines;
                    at += item.len();
                }
                "mod" if text_at(rest, 1) == ";" => {
                    let id = child(id, rest[0].text);
                    self.file(&id, &self.dir.join(id.join("/")).with_extension("rs"));
                }
                "mod" if text_at(rest, 1) == "{" => {
                    self.module(&child(id, rest[0].text), &module.file, &rest[1].inner);
                    at += 2;
                }
                // `use<..>` is a capture bound, not an import.
                "use" if text_at(rest, 0) != "<" => {
                    let end = rest.iter().position(|token| token.text == ";").unwrap_or(0);
                    module.import(Vec::new(), &rest[..end]);
                    at += end;
                }
                // The path in `pub(in crate::x)` is not an import.
                "(" if previous == "pub" => {}
                "(" | "[" | "{" => {
                    self.scan(id, module, &token.inner, is_top_level && previous == "!");
                }
                name if DEFINITIONS.contains(&previous) && token.is_word() => {
                    module.items.extend(is_top_level.then(|| name.to_owned()));
                }
                _ if token.is_word() && !matches!(previous, "::" | ".") => {
                    module.paths.insert(leading_path(&tokens[at - 1..]));
                }
                _ => {}
            }
        }
    }
}

impl Module {
    /// Records the use tree in `tokens`, whose paths start with `prefix`.
    fn import(&mut self, mut prefix: Segments, tokens: &[Token<'_>]) {
        let Some(last) = tokens.last() else { return };
        prefix.extend(leading_path(tokens));
        match last.text {
            "{" => {
                for tree in last.inner.split(|token| token.text == ",") {
                    self.import(prefix.clone(), tree);
                }
                return;
            }
            "*" => self.globs.push(prefix.clone()),
            "self" => _ = self.imports.insert(prefix[prefix.len() - 2].clone(), prefix.clone()),
            name => _ = self.imports.insert(name.to_owned(), prefix.clone()),
        }
        self.paths.insert(prefix);
    }
}

/// Returns whether an attribute is `#[cfg(test)]` or `#[path]`. The structure checks skip items
/// with these attributes.
fn excludes_item(attribute: &Token<'_>) -> bool {
    match &attribute.inner[..] {
        [name, condition] if name.text == "cfg" => text_at(&condition.inner, 0) == "test",
        inner => text_at(inner, 0) == "path",
    }
}

/// Returns the number of tokens in the leading item, statement, field or variant.
fn item_length(tokens: &[Token<'_>]) -> usize {
    // Tracks whether the tokens form an item rather than a field or a variant. A comma ends a field
    // or a variant, but a comma in generic parameters does not end an item.
    let mut is_item = false;
    let end = tokens.iter().position(|token| {
        is_item |= token.text == "impl" || DEFINITIONS.contains(&token.text);
        matches!(token.text, ";" | "{") || (token.text == "," && !is_item)
    });
    end.map_or(tokens.len(), |end| end + 1)
}

/// Returns the `a::b::c` at the start of `tokens`.
fn leading_path(tokens: &[Token<'_>]) -> Segments {
    let mut path = Vec::new();
    for pair in tokens.chunks(2).take_while(|pair| pair[0].is_word()) {
        path.push(pair[0].text.to_owned());
        if text_at(pair, 1) != "::" {
            break;
        }
    }
    path
}
