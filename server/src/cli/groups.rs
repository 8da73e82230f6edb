//! The command groups of `holdfast --help`. clap can only list subcommands under one heading, so
//! this module writes the list into the help template.

use std::fmt::Write;

use clap::Command;

/// Each heading with its commands, in display order.
pub(super) const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Keys",
        &["put", "get", "del", "range", "count", "txn", "watch", "tail", "history", "compact"],
    ),
    ("Logs", &["log"]),
    ("Locks, sessions and elections", &["lock", "locks", "session", "elect"]),
    ("ZooKeeper API", &["znode"]),
    ("Nodes and cluster", &["dev", "serve", "config", "status", "top", "member", "quota"]),
    ("Security", &["user", "role", "can-i", "cert"]),
    ("Backup and diagnostics", &["backup", "import", "export", "doctor", "wal", "debug"]),
    ("Shell", &["completions", "man"]),
];

/// Replaces the flat list of commands in the help of `root` with [`GROUPS`].
pub(super) fn with_grouped_help(root: Command) -> Command {
    let (header, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
    let names = GROUPS.iter().flat_map(|(_, names)| *names);
    let width = names.map(|name| name.len()).max().unwrap_or(0);
    let mut list = String::new();
    for (heading, names) in GROUPS {
        writeln!(list, "\n{header}{heading}:{header:#}").expect("writing to a string succeeds");
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            let (name, about) = (command.get_name(), command.get_about().cloned());
            writeln!(list, "  {literal}{name:width$}{literal:#}  {}", about.unwrap_or_default())
                .expect("writing to a string succeeds");
        }
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{list}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    /// clap does not wrap template text, so the grouped command list must fit as written.
    #[test]
    fn grouped_help_fits_100_columns() {
        let help = with_grouped_help(Cli::command()).render_long_help().to_string();
        for line in help.lines() {
            assert!(line.chars().count() <= 100, "{line}");
        }
    }
}
