//! Tests that scan the source code and check its log lines and error messages for style rules.

use std::fs;
use std::path::{Path, PathBuf};

#[path = "../../../src/cli/source_dirs.rs"]
mod source_dirs;

/// The published crates outside `server/`.
const CRATES: [&str; 5] = ["clients/rust", "engine", "protocol", "raft", "tls"];

/// The keys that the JSON log format writes itself.
const RESERVED: [&str; 6] = ["timestamp", "level", "target", "message", "span", "spans"];

/// The uses of `Debug` formatting that are allowed in log lines and errors, by file and expression.
const DEBUG_ALLOWED: &[(&str, &str)] = &[
    // These messages describe a reply of the wrong type, which only a bug in the server causes.
    ("clients/rust/src/bulk.rs", "{other:?}"),
    ("clients/rust/src/client.rs", "{response:?}"),
    ("clients/rust/src/core/sessions.rs", "{other:?}"),
    ("clients/rust/src/core/watches.rs", "{response:?}"),
    ("clients/rust/src/transaction.rs", "reply.results"),
    ("server/tools/ctl/src/connect.rs", "{response:?}"),
    ("server/tools/ctl/src/hold/keep_alive.rs", "{response:?}"),
    ("server/tools/ctl/src/txn/report.rs", "{result:?}"),
];

/// One macro call or attribute found in the source code, such as a log line or an error message.
struct Call {
    file: PathBuf,
    line: usize,
    /// The top-level arguments.
    arguments: Vec<String>,
}

/// Finds every macro call or attribute in production code that starts with one of `openings`, such
/// as `warn!(`.
fn calls(openings: &[&str]) -> Vec<Call> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut paths: Vec<PathBuf> = CRATES.iter().map(|name| Path::new(name).join("src")).collect();
    paths.extend(source_dirs::server_source_dirs());
    paths.retain(|path| !path.ends_with("mutant/src"));
    let mut calls = Vec::new();
    while let Some(file) = paths.pop() {
        let stem = file.file_stem().unwrap();
        if ["tests", "contract", "fuzzing", "mutant", "explore", "simulated"]
            .iter()
            .any(|name| stem == *name)
        {
            continue;
        }
        if let Ok(entries) = fs::read_dir(root.join(&file)) {
            paths.extend(entries.map(|entry| file.join(entry.unwrap().file_name())));
        } else if file.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(root.join(&file)).unwrap();
            let code = source.split("\nmod tests {").next().unwrap();
            for (at, opening) in openings.iter().flat_map(|opening| code.match_indices(opening)) {
                let line = code[..at].matches('\n').count() + 1;
                let arguments = arguments(&code[at + opening.len()..]);
                calls.push(Call { file: file.clone(), line, arguments });
            }
        }
    }
    assert!(calls.len() > 50, "only {} calls were found", calls.len());
    calls
}

/// Splits the text after an opening parenthesis at its top-level commas.
fn arguments(text: &str) -> Vec<String> {
    let mut arguments = Vec::new();
    let (mut start, mut depth, mut in_string, mut is_escaped) = (0, 0, false, false);
    for (at, letter) in text.char_indices() {
        match letter {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' if in_string || !text[..at].ends_with('\'') => in_string = !in_string,
            _ if in_string => {}
            ',' | ')' if depth == 0 => {
                arguments.push(text[start..at].trim().to_owned());
                start = at + 1;
                if letter == ')' {
                    break;
                }
            }
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' => depth -= 1,
            _ => {}
        }
    }
    arguments
}

#[track_caller]
fn assert_none(calls: &[Call], offends: impl Fn(&Call) -> bool, advice: &str) {
    let places = calls.iter().filter(|call| offends(call));
    let places: Vec<_> =
        places.map(|call| format!("{}:{}", call.file.display(), call.line)).collect();
    assert!(places.is_empty(), "{advice}:\n{}", places.join("\n"));
}

/// Regression test: a field named `level` made the JSON log write that key twice, so `jq .level`
/// printed a number.
#[test]
fn no_log_field_is_named_like_a_key_of_the_json_format() {
    let is_reserved = |argument: &String| {
        let name = argument.split('=').next().unwrap();
        RESERVED.contains(&name.trim_matches([' ', '%', '?', '"']))
    };
    let calls = calls(&["error!(", "warn!(", "info!(", "debug!(", "trace!("]);
    assert_none(&calls, |call| call.arguments.iter().any(is_reserved), "rename the field");
}

/// Regression test: the first line of the log was a dump of a Rust struct.
#[test]
fn no_log_line_or_error_uses_debug_formatting() {
    let is_debug = |argument: &String| {
        argument.starts_with('?') || ["= ?", ":?}", ":#?}"].iter().any(|it| argument.contains(it))
    };
    let is_allowed = |call: &Call| {
        DEBUG_ALLOWED.iter().any(|(file, expression)| {
            call.file == Path::new(file) && call.arguments.iter().any(|it| it.contains(expression))
        })
    };
    let calls = calls(&["error!(", "warn!(", "info!(", "#[error(", "format!(", "format_args!("]);
    let offends = |call: &Call| call.arguments.iter().any(is_debug) && !is_allowed(call);
    assert_none(&calls, offends, "operators read this text, so format it with Display");
}
