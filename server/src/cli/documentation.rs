//! Checks the operator documentation against the code: every documented command must parse, and
//! every quoted message must exist in the source.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;

use super::source_dirs::server_source_dirs;
use super::*;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn page(name: &str) -> String {
    fs::read_to_string(root().join("docs").join(name)).unwrap()
}

const PAGES: [&str; 17] = [
    "operations/authentication.md",
    "operations/backup.md",
    "operations/deploy.md",
    "operations/encryption.md",
    "operations/maintenance.md",
    "operations/membership.md",
    "operations/monitoring.md",
    "operations/quotas.md",
    "operations/recovery.md",
    "operations/restore.md",
    "operations/security.md",
    "operations/sites.md",
    "operations/sizing.md",
    "operations/tls.md",
    "operations/troubleshooting.md",
    "operations/upgrade.md",
    "reference/cli.md",
];

/// Returns the lines of all `sh` code blocks, with trailing comments removed.
fn shell_lines(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", "");
    let blocks = text.split("```sh\n").skip(1).map(|block| block.split("```").next().unwrap());
    let lines = blocks.flat_map(str::lines).map(|line| line.split(" #").next().unwrap().trim());
    lines.filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Returns the inline code spans of a Markdown page, skipping fenced blocks.
fn spans(text: &str) -> Vec<String> {
    let outside = text.split("```").step_by(2).collect::<String>();
    let spans = outside.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.map(str::to_owned).collect()
}

/// Extracts the `holdfast` invocations from a shell line, including those in pipelines and after
/// `kubectl exec` or `docker exec`.
fn holdfast_commands(line: &str) -> Vec<Vec<String>> {
    // A quoted argument is one word.
    let mut pieces: Vec<String> = line.split('\'').map(str::to_owned).collect();
    pieces.iter_mut().skip(1).step_by(2).for_each(|quoted| *quoted = quoted.replace(' ', "_"));
    let line = pieces.concat();
    let parts = line.split(['|', ';', '&']).map(|part| part.split_whitespace().collect::<Vec<_>>());
    let own = parts.filter_map(|words| {
        let at = words.iter().position(|word| *word == "holdfast")?;
        let is_run = at == 0 || matches!(words[..at], ["kubectl" | "docker", "exec", ..]);
        let arguments = words[at..].iter().take_while(|word| **word != ">");
        is_run.then(|| arguments.map(|word| (*word).to_owned()).collect())
    });
    own.collect()
}

fn parse_error(words: &[String]) -> Option<clap::Error> {
    // Substitute a number for each placeholder that the reader would fill in.
    let is_placeholder = |word: &str| matches!(word, "ID" | "N" | "PID" | "…");
    let words = words.iter().map(|word| if is_placeholder(word) { "1" } else { word });
    Cli::try_parse_from(words).err().filter(|error| error.kind() != ErrorKind::DisplayHelp)
}

/// Whether parsing failed only because an argument or value is missing. Prose may mention a command
/// or flag without its arguments.
fn is_incomplete(words: &[String], error: &clap::Error) -> bool {
    let kinds = [
        ErrorKind::MissingRequiredArgument,
        ErrorKind::MissingSubcommand,
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
    ];
    let ends_with_flag = words.last().is_some_and(|word| word.starts_with("--"));
    kinds.contains(&error.kind()) || ends_with_flag && error.kind() == ErrorKind::InvalidValue
}

#[test]
fn every_documented_command_parses() {
    let mut count = 0;
    for name in PAGES.into_iter().chain(["../README.md", "kafka.md", "etcd.md", "zookeeper.md"]) {
        for command in shell_lines(&page(name)).iter().flat_map(|line| holdfast_commands(line)) {
            count += 1;
            if let Some(error) = parse_error(&command) {
                panic!("{name}: `{}`: {error}", command.join(" "));
            }
        }
        for span in spans(&page(name)).iter().filter(|span| span.starts_with("holdfast ")) {
            for command in holdfast_commands(span) {
                let rejected =
                    parse_error(&command).filter(|error| !is_incomplete(&command, error));
                if let Some(error) = rejected {
                    panic!("{name}: `{span}`: {error}");
                }
            }
        }
    }
    assert!(count > 15, "only {count} commands were found");
}

#[test]
fn every_documented_flag_exists() {
    fn collect(command: &clap::Command, flags: &mut BTreeSet<String>) {
        flags.extend(command.get_arguments().filter_map(clap::Arg::get_long).map(str::to_owned));
        command.get_subcommands().for_each(|command| collect(command, flags));
    }
    let mut flags = BTreeSet::new();
    collect(&Cli::command(), &mut flags);
    // The documentation also mentions these flags, which belong to other programs.
    flags.extend(["no-healthcheck", "listen-metrics-urls"].map(str::to_owned));
    for name in PAGES {
        for span in spans(&page(name)) {
            let Some(flag) = span.strip_prefix("--").and_then(|it| it.split([' ', '=']).next())
            else {
                continue;
            };
            assert!(flags.contains(flag), "{name}: `{span}`");
        }
    }
}

#[test]
fn every_documented_file_exists() {
    let mut count = 0;
    for line in PAGES.iter().flat_map(|name| shell_lines(&page(name))) {
        let words = line.split_whitespace();
        for file in words.filter(|word| word.starts_with("deploy/") || word.starts_with("scripts/"))
        {
            count += 1;
            assert!(root().join(file).exists(), "{file}");
        }
    }
    assert!(count > 5, "only {count} files were found");
}

/// Concatenates the source of the server and the clients, so that tests can search it for message
/// text.
fn sources() -> String {
    fn read(dir: &Path, text: &mut String) {
        for entry in fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path()) {
            if entry.is_dir() {
                read(&entry, text);
            } else if entry.extension().is_some_and(|it| it == "rs" || it == "py") {
                text.push_str(&fs::read_to_string(entry).unwrap());
            }
        }
    }
    let mut text = String::new();
    let dirs = [
        "engine/src",
        "protocol/src",
        "clients/rust/src",
        "tls/src",
        "clients/python/holdfast_client",
    ];
    for dir in dirs.map(PathBuf::from).into_iter().chain(server_source_dirs()) {
        read(&root().join(dir), &mut text);
    }
    // Join string literals that continue on the next line after a backslash.
    let mut joined = String::new();
    for part in text.split("\\\n") {
        joined.push_str(if joined.is_empty() { part } else { part.trim_start() });
    }
    joined
}

#[test]
fn every_troubleshooting_message_exists_in_the_source() {
    let (page, sources) = (page("operations/troubleshooting.md"), sources());
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let mut count = 0;
    for row in rows {
        let message = row.trim_start_matches("| ").split(" | ").next().unwrap();
        let message = message.trim_matches('`').trim();
        count += 1;
        let parts: Vec<&str> = message.split('…').filter(|part| part.trim().len() > 1).collect();
        assert!(parts.iter().any(|part| part.len() >= 10), "too short to be found: {message}");
        for part in parts {
            assert!(sources.contains(part), "`{part}` is not in the source: {message}");
        }
    }
    assert!(count > 50, "only {count} messages were found");
}

/// Regression test: a restore into a live cluster, and a delete with an unset variable, both
/// suggested the command that deletes all keys.
#[test]
fn no_message_suggests_a_command_that_deletes_keys() {
    // Split the text, so that this test does not find itself.
    let command = ["`holdfast", "del "].join(" ");
    let sources = sources();
    let lines = sources.lines().filter(|line| !line.trim_start().starts_with("//"));
    let suggestions: Vec<&str> = lines.filter(|line| line.contains(&command)).collect();
    assert!(suggestions.is_empty(), "{suggestions:#?}");
}
