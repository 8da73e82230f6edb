//! Supports connection options before the subcommand, as in `holdfast --endpoints … get k`.

use std::ffi::{OsStr, OsString};

use clap::Command;

/// The options of client commands that `etcdctl` takes before the subcommand. Each takes a value.
const OPTIONS: [&str; 15] = [
    "--endpoints",
    "--cacert",
    "--cert",
    "--key",
    "--user",
    "--password-file",
    "--token-file",
    "--read-from",
    "--context",
    "--timeout",
    "--command-timeout",
    "--output",
    "--write-out",
    "-o",
    "-w",
];

/// Reorders the command line so that connection options, such as `--endpoints`, come after the
/// subcommand name. clap accepts them only there.
pub fn move_leading_options(words: Vec<OsString>, commands: &Command) -> Vec<OsString> {
    let mut words = words.into_iter().peekable();
    let program = words.next();
    let mut leading = Vec::new();
    while let Some(has_value) = words.peek().and_then(|word| connection_option(word)) {
        leading.extend(words.next());
        if !has_value {
            leading.extend(words.next());
        }
    }
    let (mut reordered, mut command) = (Vec::from_iter(program), commands);
    while let Some(next) = words.peek().and_then(|word| command.find_subcommand(word)) {
        command = next;
        reordered.extend(words.next());
    }
    // Without a known subcommand, the error must be about the next word, not about an option.
    if command.is_subcommand_required_set() {
        reordered.extend(words.by_ref());
    }
    reordered.extend(leading);
    reordered.extend(words);
    reordered
}

/// Checks whether `word` is a connection option. Returns `Some(true)` for the form `--name=value`,
/// `Some(false)` if the value is the next word, and `None` for any other word.
fn connection_option(word: &OsStr) -> Option<bool> {
    let word = word.to_str()?;
    let (name, has_value) = word.split_once('=').map_or((word, false), |(name, _)| (name, true));
    OPTIONS.contains(&name).then_some(has_value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reordered(line: &str) -> String {
        let commands = Command::new("holdfast")
            .subcommand_required(true)
            .subcommand(Command::new("get"))
            .subcommand(Command::new("member").subcommand(Command::new("list")));
        let words = line.split(' ').map(OsString::from).collect();
        let reordered = move_leading_options(words, &commands);
        reordered.join(OsStr::new(" ")).into_string().unwrap()
    }

    #[test]
    fn leading_options_move_after_the_subcommand() {
        for (given, meant) in [
            ("holdfast get k", "holdfast get k"),
            ("holdfast --endpoints a:1 get k", "holdfast get --endpoints a:1 k"),
            (
                "holdfast --key=k --cert c member list -o json",
                "holdfast member list --key=k --cert c -o json",
            ),
            ("holdfast --endpoints a:1 get get", "holdfast get --endpoints a:1 get"),
            ("holdfast -w json lease list", "holdfast lease list -w json"),
            ("holdfast --help", "holdfast --help"),
            ("holdfast --endpoints", "holdfast --endpoints"),
            ("holdfast --endpoints a:1", "holdfast --endpoints a:1"),
            ("holdfast --colour get k", "holdfast --colour get k"),
        ] {
            assert_eq!(reordered(given), meant);
        }
    }
}
