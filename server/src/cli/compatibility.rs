//! Checks that the command line of release 0.1.1 is still accepted.
//! `server/src/cli/interface-0.1.1.txt` lists that interface and explains its own format.

use std::fs;
use std::path::Path;

use clap::{Arg, Command, CommandFactory};
use node::config::{NodeConfig, SETTINGS};

use super::Cli;
use super::source_dirs::server_source_dirs;

const INTERFACE: &str = include_str!("interface-0.1.1.txt");

/// Finds an argument of `command`. `name` is a long flag (`--long`) or its alias, a short flag
/// (`-s`), or the index of a positional argument.
fn find<'a>(command: &'a Command, name: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| {
        let longs = argument.get_all_aliases().into_iter().flatten().chain(argument.get_long());
        let mut names = longs
            .map(|long| format!("--{long}"))
            .chain(argument.get_short().map(|short| format!("-{short}")))
            .chain(argument.get_index().map(|index| index.to_string()));
        names.any(|it| it == name)
    })
}

fn accepts(argument: &Arg, value: &str) -> bool {
    // If the flag is a node setting, validate the value by loading a configuration. clap accepts
    // any value for these flags.
    match SETTINGS.iter().find(|setting| argument.get_long() == Some(setting.flag)) {
        Some(setting) => {
            NodeConfig::load(None, |_| None, &[(setting.flag, value.to_owned())]).is_ok()
        }
        None => argument.get_possible_values().iter().any(|it| it.matches(value, false)),
    }
}

#[test]
fn every_command_flag_and_value_of_0_1_1_is_accepted() {
    let mut root = Cli::command();
    root.build();
    let lines: Vec<&str> = INTERFACE.lines().filter(|it| it.starts_with("holdfast")).collect();
    assert!(lines.len() > 60, "only {} commands were found", lines.len());
    for line in lines {
        let (path, arguments) = line.split_once(':').unwrap();
        let command = path.split(' ').skip(1).try_fold(&root, Command::find_subcommand);
        let command = command.unwrap_or_else(|| panic!("`{path}` is gone"));
        for listed in arguments.split_whitespace() {
            let (name, values) = listed.split_once('=').unwrap_or((listed, ""));
            let argument = find(command, name).unwrap_or_else(|| panic!("`{path} {name}` is gone"));
            assert_eq!(argument.get_action().takes_values(), listed.contains('='), "{path} {name}");
            for value in values.split_terminator(',') {
                assert!(accepts(argument, value), "`{path} {name}` rejects `{value}`");
            }
        }
    }
}

/// The Rust source below `path`, without its unit tests.
fn source(path: &Path) -> String {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| source(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|it| it != "rs") || path.ends_with("tests.rs") {
        return String::new();
    }
    let text = fs::read_to_string(path).unwrap();
    text.split("mod tests {").next().unwrap().to_owned()
}

/// Searches the source code for each environment variable of release 0.1.1. clap does not know
/// these variables, because the commands read and set them directly.
#[test]
fn every_variable_of_0_1_1_is_still_used() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let source: String = server_source_dirs().iter().map(|dir| source(&root.join(dir))).collect();
    let names: Vec<&str> = INTERFACE.lines().filter(|it| it.starts_with("HOLDFAST_")).collect();
    assert!(names.len() > 40, "only {} variables were found", names.len());
    for name in names {
        let is_setting = SETTINGS.iter().any(|setting| setting.env_name() == name);
        assert!(is_setting || source.contains(&format!("\"{name}\"")), "{name} is gone");
    }
}
