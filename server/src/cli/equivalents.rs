//! Names holdfast's equivalent when a command line of `etcdctl`, `zkCli.sh` or etcd does not parse,
//! and the replacement of a command that holdfast has removed.
//!
//! Spellings with the same meaning in holdfast are aliases of the commands and flags themselves.
//! This module only explains, so it never changes what a valid command line does. A hint never
//! contains a command line that deletes data.

use std::ffi::OsString;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use ctl::outcome::Failure;
use node::config::etcd_flag_hint;

/// Stands for a positional argument that the command does not take.
const EXTRA: &str = "<extra>";
/// Stands for a required argument that is missing.
const MISSING: &str = "<missing>";
/// Stands for an empty argument.
const EMPTY: &str = "<empty>";
/// Stands for a znode path after `-w`, which sets a watch in `zkCli.sh`.
const WATCHED_PATH: &str = "<watched path>";

/// The commands that a rule applies to, the rejected words that it explains, and its hint.
///
/// The empty command is `holdfast` itself, and `*` is every command. A word `a b` matches the
/// unknown subcommand `a` if `b` follows. The first matching rule applies.
type Rule = (&'static [&'static str], &'static [&'static str], &'static str);

const TOP: &[&str] = &[""];
const ANY: &[&str] = &["*"];
const READS: &[&str] = &["get", "range", "count"];
const ZNODES: &[&str] = &["", "znode"];

/// A name in this table must never return with another meaning.
#[rustfmt::skip]
const REMOVED: &[Rule] = &[
    (TOP, &["append"],
     "`holdfast log append NAME VALUE` appends a message to a log; to write a numbered key, use \
      `put_numbered` in the JSON form of `holdfast txn`"),
    (TOP, &["trim"],
     "`holdfast log trim NAME --before N` trims a log; numbered keys are ordinary keys, so see \
      `holdfast help del`"),
    (&["member"], &["trust"], "use `holdfast member force-vote DIR`"),
    (&["member"], &["survivor"], "use `holdfast member force-new-cluster DIR`"),
    (&["member rebuild"], &["--even-if-last"],
     "--force skips the peer check, and --discard-old-log permits deleting the old log"),
    (&["cert"], &["authority"], "use `holdfast cert ca`"),
    (ANY, &["--spin-us"], "omit the flag; it had no effect"),
];

#[rustfmt::skip]
const ETCDCTL: &[Rule] = &[
    (TOP, &["lease"],
     "`holdfast put KEY VALUE --ttl 60s` expires one key, and `holdfast session` keeps ephemeral \
      keys alive; for etcd leases, use etcdctl on the etcd port (--etcd-listen)"),
    (TOP, &["snapshot restore"],
     "`holdfast import etcd FILE` loads an etcd snapshot into an empty cluster, and \
      `holdfast backup restore FILE` a holdfast backup"),
    (TOP, &["snapshot status"],
     "`holdfast import etcd FILE --dry-run` checks an etcd snapshot, and \
      `holdfast backup verify FILE` a holdfast backup"),
    (TOP, &["snapshot"],
     "`holdfast backup save FILE` saves a backup, and `holdfast export etcd FILE` a snapshot in \
      etcd's format"),
    (TOP, &["endpoint hashkv", "hashkv"],
     "`holdfast wal verify DIR` checks a stopped node for corruption; for hashes, use etcdctl on \
      the etcd port (--etcd-listen)"),
    (TOP, &["endpoint", "health"],
     "`holdfast status` shows every node, and `holdfast status --ready` is a health check"),
    (TOP, &["auth"],
     "authentication is enabled while a user has the role admin: \
      `holdfast user add root --role admin` enables it, and `holdfast user list` shows the users"),
    (TOP, &["defrag"],
     "holdfast needs no defragmentation, because nodes reclaim the space of compacted history \
      automatically"),
    (TOP, &["version"],
     "`holdfast --version` shows this program's version, and `holdfast status -o json` each node's"),
    (TOP, &["alarm"],
     "`holdfast status` warns of a full disk or memory, and of etcd's alarms; to clear an alarm, \
      run `etcdctl alarm disarm` on the etcd port (--etcd-listen)"),
    (TOP, &["check"],
     "`holdfast doctor` checks a machine, and the program holdfast-bench measures a cluster"),
    (TOP, &["move-leader"], "`holdfast member transfer ID` transfers leadership"),
    (TOP, &["make-mirror", "migrate"],
     "`holdfast import etcd --from URL` copies a live etcd cluster, and `holdfast tail` streams \
      the changes of a holdfast cluster"),
    (TOP, &["downgrade"],
     "start the earlier release on one node at a time; that works until the cluster's feature \
      level rises"),
    (&["member"], &["update"],
     "to change a member's peer address, use `etcdctl member update` on the etcd port \
      (--etcd-listen)"),
    (&["member add"], &["--peer-urls", "<ID>"],
     "start the new node with --id and --join, and then run `holdfast member add ID`"),
    (&["member remove", "member promote"], &["<ID>"],
     "an ID is the decimal number that `holdfast member list` shows"),
    (&["role"], &["add", "grant-permission"],
     "a grant creates its role: `holdfast role grant ROLE read,write,watch --prefix P`"),
    (&["role"], &["revoke-permission"], "see `holdfast help role revoke`"),
    (&["user add", "user password"], &["--new-user-password", "--interactive"],
     "pass the password with `--new-password-file FILE`, where `-` is stdin"),
    (READS, &[EMPTY], "`holdfast range` lists all keys"),
    (READS, &[EXTRA], "`holdfast range --from A --to B` lists a range"),
    (READS, &["--from-key"], "`holdfast range --from KEY` lists the keys from KEY on"),
    (READS, &["--count-only"], "`holdfast count PREFIX` counts keys"),
    (READS, &["--order", "--sort-by"],
     "keys are sorted by name; `holdfast range PREFIX --reverse` lists them in descending order"),
    (READS, &["--consistency"], "reads are linearizable; --stale makes a read serializable"),
    (READS, &["--print-value-only"],
     "`holdfast get KEY` prints only the value; for many keys, use `holdfast range PREFIX -o json`"),
    (&["put"], &["--lease", "--ignore-lease", "--ignore-value"],
     "--ttl expires a key, and --session attaches it to a session; for etcd leases, use etcdctl \
      on the etcd port (--etcd-listen)"),
    (&["put"], &[MISSING], "`holdfast put KEY -` reads the value from stdin"),
    (&["put", "del"], &["--prev-kv"], "`holdfast history KEY` shows the previous values"),
    (&["del", "watch"], &[EXTRA, "--from-key", "--range"],
     "--from and --to select a range; `holdfast count --from A --to B` shows how many keys it has"),
    (&["watch"], &[EMPTY], "`holdfast watch` watches all keys"),
    (&["watch"], &["-i", "--interactive", "--progress-notify"],
     "a watch has one key or range, and resumes automatically; see `holdfast help watch`"),
    (&["txn"], &["-i", "--interactive"], "`holdfast txn` prompts if stdin is a terminal"),
    (&["compact"], &["--physical"], "omit the flag; nodes reclaim the space in the background"),
    (&["import etcd", "import zookeeper"], &["--password"],
     "pass the source's password with `--from-password-file FILE`"),
    (ANY, &["--password"], "pass the password with `--password-file FILE`, where `-` is stdin"),
    (ANY, &["--dial-timeout", "--keepalive-time", "--keepalive-timeout"],
     "--timeout limits the whole request, including the connection"),
    (ANY, &["--insecure-skip-tls-verify", "--insecure-transport"],
     "--cacert turns TLS on, and certificates are always verified"),
    (&["status"], &["--cluster"], "omit the flag; `holdfast status` always shows all nodes"),
    (ANY, &["--discovery-srv"], "one address in --endpoints finds all nodes"),
    (ANY, &["--hex"], "`-o json` prints binary data in hexadecimal"),
];

#[rustfmt::skip]
const ZKCLI: &[Rule] = &[
    (TOP, &["-s"], "pass --endpoints with the native port (--listen), as in \
      `holdfast znode ls / --endpoints HOST:7400`"),
    (ZNODES, &["ls", "ls2", "getAllChildrenNumber", "getEphemerals"],
     "`holdfast znode ls PATH` lists znodes, and `holdfast range PREFIX` lists keys"),
    (ZNODES, &["stat", "getAcl"], "`holdfast znode stat PATH` shows a znode's metadata and ACL"),
    (&["get", "znode get", "znode ls"], &["-s"],
     "`holdfast znode stat PATH` shows a znode's metadata and ACL"),
    (ZNODES, &["addWatch"], "`holdfast znode watch PATH` watches a znode"),
    (ANY, &[WATCHED_PATH], "`holdfast znode watch PATH` watches a znode"),
    (ZNODES, &["create", "set", "setAcl"],
     "to change znodes, use zkCli.sh on the ZooKeeper port (--zookeeper-listen); \
      `holdfast put KEY VALUE` sets a key"),
    (ZNODES, &["delete", "deleteall", "rmr"],
     "to change znodes, use zkCli.sh on the ZooKeeper port (--zookeeper-listen); for keys, see \
      `holdfast help del`"),
    (ZNODES, &["sync"], "reads are linearizable, so they need no sync"),
    (ZNODES, &["addauth", "whoami"],
     "log in with --user or --token-file; `holdfast can-i` checks your permissions"),
    (ZNODES, &["reconfig"], "`holdfast member list` shows the members; see `holdfast help member`"),
    (ZNODES, &["setquota", "listquota", "delquota"],
     "`holdfast quota set --znode PATH --keys N` limits a znode; see `holdfast help quota`"),
];

/// `etcdctl lock NAME COMMAND` passes the flags after the command on to it.
const LOCK_COMMAND_HINT: &str =
    "to run a command, put `--` before it: `holdfast lock NAME -- COMMAND`";

/// Returns the failure to report instead of clap's `error`, if the rejected part of the command line
/// `words` has an equivalent. clap's own tips, which go by spelling, mislead in these cases.
pub(super) fn explain(error: &clap::Error, words: &[OsString], root: &Command) -> Option<Failure> {
    let words: Vec<_> = words.iter().skip(1).map(|word| word.to_string_lossy()).collect();
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let (path, rest) = split_command(&words, root);
    let rejected = rejected_word(error, rest)?;
    let with_next = rest.get(..2).map(|pair| pair.join(" "));
    let is_rejected = |word: &&str| {
        *word == rejected || rest.first() == Some(&rejected) && with_next.as_deref() == Some(word)
    };
    let applies = |(commands, words, _): &&Rule| {
        (*commands == ANY || commands.contains(&path.as_str())) && words.iter().any(is_rejected)
    };
    // A flag with a similar one is probably misspelled, and clap's tip is right.
    let is_unknown_flag = error.kind() == ErrorKind::UnknownArgument
        && error.get(ContextKind::SuggestedArg).is_none();
    let hint = match path.split(' ').next() {
        _ if let Some(rule) = REMOVED.iter().find(applies) => rule.2.to_owned(),
        // The flags of a node are settings, to which the rules for clients do not apply.
        Some("serve" | "config" | "doctor") => etcd_flag_hint(rejected.strip_prefix("--")?)?,
        Some("dev" | "wal") => return None,
        Some("lock") if is_unknown_flag && has_command(rest) => LOCK_COMMAND_HINT.to_owned(),
        _ => ETCDCTL.iter().chain(ZKCLI).find(applies)?.2.to_owned(),
    };
    let text = error.render().to_string();
    let message = text.split("\n\n").next()?.trim_start_matches("error: ").trim_end();
    Some(Failure::usage(message).hint(hint))
}

/// Splits a command line into the canonical name of its command, such as `user add`, and the rest.
fn split_command<'a>(words: &'a [&'a str], root: &Command) -> (String, &'a [&'a str]) {
    let (mut names, mut command) = (Vec::new(), root);
    while let Some(next) = words.get(names.len()).and_then(|word| command.find_subcommand(word)) {
        names.push(next.get_name());
        command = next;
    }
    (names.join(" "), &words[names.len()..])
}

/// Returns the flag or subcommand that clap rejected, or a placeholder for the kind of mistake.
fn rejected_word<'a>(error: &'a clap::Error, rest: &[&str]) -> Option<&'a str> {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(word)) => Some(word.as_str()),
        _ => None,
    };
    let (argument, value) = (context(ContextKind::InvalidArg), context(ContextKind::InvalidValue));
    match (error.kind(), value) {
        (ErrorKind::InvalidSubcommand, _) => context(ContextKind::InvalidSubcommand),
        (ErrorKind::UnknownArgument, _) => {
            argument.map(|word| if word.starts_with('-') { word } else { EXTRA })
        }
        (ErrorKind::MissingRequiredArgument, _) => Some(MISSING),
        (ErrorKind::InvalidValue, Some(value))
            if rest.contains(&"-w") && value.starts_with('/') =>
        {
            Some(WATCHED_PATH)
        }
        (ErrorKind::ValueValidation, Some("")) if argument == Some("[KEY]") => Some(EMPTY),
        (ErrorKind::ValueValidation, _) => argument,
        _ => None,
    }
}

/// Whether the arguments of `lock` have two consecutive words that are not flags, and no `--`.
fn has_command(rest: &[&str]) -> bool {
    !rest.contains(&"--") && rest.windows(2).any(|pair| !pair.iter().any(|it| it.starts_with('-')))
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::Cli;

    fn rules() -> impl Iterator<Item = &'static Rule> {
        REMOVED.iter().chain(ETCDCTL).chain(ZKCLI)
    }

    #[test]
    fn every_suggested_command_parses() {
        let hints = rules().map(|rule| rule.2).chain([LOCK_COMMAND_HINT]);
        let spans = hints.flat_map(|hint| hint.split('`').skip(1).step_by(2));
        for span in spans.filter(|span| span.starts_with("holdfast ")) {
            let words = span.split(' ').map(|word| match word {
                "ID" | "N" => "1",
                "PATH" => "/a",
                "URL" => "http://a:1",
                _ => word,
            });
            let error = Cli::try_parse_from(words).err().filter(clap::Error::use_stderr);
            assert!(error.is_none() || span == "holdfast can-i", "`{span}`: {error:?}");
        }
    }

    /// A rule for a word that holdfast accepts would never apply.
    #[test]
    fn every_rule_is_for_existing_commands_that_reject_its_words() {
        let root = Cli::command();
        for (commands, words, _) in rules().filter(|rule| rule.0 != ANY) {
            for path in *commands {
                let command = path.split_whitespace().try_fold(&root, Command::find_subcommand);
                let command = command.unwrap_or_else(|| panic!("`{path}` does not exist"));
                let is_unknown = |word: &&str| command.find_subcommand(word).is_none();
                assert!(words.iter().any(is_unknown), "{path}: {words:?}");
            }
        }
    }
}
