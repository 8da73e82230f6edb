//! Tests that need no cluster: help, invalid usage and unreachable endpoints.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use std::process::Stdio;

use bytes::BytesMut;
use protocol::{Error, ErrorCode};

use crate::support::{assert_contains, dead_endpoint, holdfast, run, run_with_input};

#[test]
fn no_arguments_prints_the_help_and_exits_with_2() {
    run(&mut holdfast(&[])).expect(2, &["Usage: holdfast", "dev", "serve", "put", "status"]);
}

#[test]
fn help_goes_to_stdout_and_has_examples_and_exit_codes() {
    let help = run(&mut holdfast(&["--help"])).expect(0, &[]);
    assert_contains(help.text(), &["holdfast dev", "Exit codes:", "holdfast lock"]);
    assert!(!help.text().contains("__exec"));
}

#[test]
fn locks_release_help_warns_that_the_holder_continues() {
    let help = run(&mut holdfast(&["locks", "release", "--help"])).expect(0, &[]);
    assert!(help.text().contains("The holder is not notified. It continues"), "{help:?}");
}

#[test]
fn help_says_what_holdfast_is_and_groups_the_commands() {
    for argument in ["--help", "-h", "help"] {
        let help = run(&mut holdfast(&[argument])).expect(0, &[]);
        assert!(help.text().lines().next().unwrap().contains("log database"), "{help:?}");
        let groups = ["\nKeys:\n  put ", "\nSecurity:\n  user ", "\nOptions:\n  -h, --help"];
        assert_contains(help.text(), &groups);
    }
}

#[test]
fn help_of_serve_names_every_setting_with_its_variable() {
    let help = run(&mut holdfast(&["serve", "--help"])).expect(0, &[]);
    for setting in node::config::SETTINGS.iter().filter(|setting| !setting.is_hidden()) {
        assert!(help.text().contains(&format!("--{}", setting.flag)), "{}", setting.flag);
        assert!(help.text().contains(&setting.env_name()), "{}", setting.flag);
    }
}

#[test]
fn completions_omit_hidden_commands_and_flags() {
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&mut holdfast(&["completions", shell])).expect(0, &[]);
        assert_contains(script.text(), &["completions", "txn", "member", "if-absent"]);
        let text = script.text().replace("zookeeper", "");
        for hidden in ["__exec", "keeper"] {
            assert!(!text.contains(hidden), "{shell}: {hidden}");
        }
    }
    run(&mut holdfast(&["completions", "tcsh"])).expect(2, &["error: ", "bash, zsh, fish"]);
}

#[test]
fn man_writes_a_page_for_each_visible_command() {
    let dir = tempfile::tempdir().unwrap();
    let pages = dir.path().join("man1");
    run(&mut holdfast(&["man", pages.to_str().unwrap()])).expect(0, &[]);
    let page = |name: &str| std::fs::read_to_string(pages.join(name));
    assert_contains(&page("holdfast.1").unwrap(), &["serve", "quota"]);
    // Regression test: the footer of a subcommand's page had no version.
    let footer = concat!("\"holdfast ", env!("CARGO_PKG_VERSION"), "\"");
    assert_contains(&page("holdfast-quota-set.1").unwrap(), &["znode", footer]);
    assert!(page("holdfast-__exec.1").is_err());
    let under_file = pages.join("holdfast.1/more");
    run(&mut holdfast(&["man", under_file.to_str().unwrap()])).expect(1, &["cannot write"]);
}

/// Regression test: two releases that could not form a cluster together printed the same version.
#[test]
fn version_names_the_release_and_the_feature_level() {
    let version = run(&mut holdfast(&["--version"])).expect(0, &[]);
    let (text, level) = (version.text(), state::SUPPORTED_LEVEL);
    assert!(text.starts_with(concat!("holdfast ", env!("CARGO_PKG_VERSION"), " (")), "{text}");
    assert!(text.ends_with(&format!("feature level {level})\n")), "{text}");
}

#[test]
fn closed_stdout_is_not_an_error() {
    let mut help = holdfast(&["serve", "--help"]).stdout(Stdio::piped()).spawn().unwrap();
    drop(help.stdout.take());
    assert!(help.wait().unwrap().success());
}

#[test]
fn unknown_flags_and_commands_are_bad_usage_and_named() {
    run(&mut holdfast(&["put", "--colour", "k", "v"])).expect(2, &["error: ", "--colour"]);
    run(&mut holdfast(&["fetch", "k"])).expect(2, &["error: ", "fetch"]);
}

#[test]
fn missing_arguments_are_bad_usage() {
    run(&mut holdfast(&["put", "k"])).expect(2, &["<VALUE>"]);
    run(&mut holdfast(&["get"])).expect(2, &["<KEY>"]);
    run(&mut holdfast(&["del"])).expect(2, &["<KEY"]);
    run(&mut holdfast(&["lock"])).expect(2, &["<NAME>"]);
    run(&mut holdfast(&["locks", "release", "name"])).expect(2, &["--token"]);
    run(&mut holdfast(&["elect", "name"])).expect(2, &["<VALUE>"]);
    // `holdfast lock name -- $UNSET` leaves a bare `--`. The user meant to run a command, not to
    // hold the lock until ctrl-C.
    run(&mut holdfast(&["lock", "name", "--"])).expect(2, &["no command after `--`", "hint: "]);
}

#[test]
fn contradicting_flags_are_bad_usage() {
    let contradictions: &[&[&str]] = &[
        &["put", "k", "v", "--if-absent", "--if-revision", "3"],
        &["del", "k", "--prefix", "p"],
        &["del", "--all", "--from", "a"],
        &["range", "p", "--prefix", "q"],
        &["range", "--prefix", "p", "--to", "q"],
        &["lock", "n", "--try", "--wait", "1s", "--", "true"],
        &["lock", "n", "--shared", "--limit", "3", "--", "true"],
        &["put", "k", "v", "--ttl", "1m", "--session", "3"],
        &["elect", "n", "v", "--observe"],
        &["get", "k", "--raw", "-o", "json"],
        &["get", "k", "--prefix", "p"],
        &["get", "--raw", "--prefix", "p"],
        &["count", "p", "--prefix", "q"],
        &["status", "--ready", "-o", "json"],
        &["log", "append", "l", "v", "--lines"],
        &["log", "append", "l", "--lines", "--after", "3"],
        &["log", "append", "l", "v", "--as", "p", "--after", "3"],
        &["log", "read", "l", "--from", "3", "--since", "1h ago"],
        &["log", "forget", "l", "--consumer", "c", "--producer", "p"],
    ];
    for arguments in contradictions {
        run(&mut holdfast(arguments)).expect(2, &["error: ", "cannot be used with"]);
    }
}

/// Regression test: `del --from "$UNSET"` deleted every key.
#[test]
fn empty_argument_never_selects_every_key() {
    for flags in
        [&["--prefix", ""][..], &["--from", ""], &["--to", ""], &["--from", "a", "--to", ""]]
    {
        let parts = ["error: ", flags[flags.len() - 2], "empty", "hint: "];
        // The hint used to suggest `holdfast del --all`.
        let rejected = run(holdfast(&["del"]).args(flags)).expect(2, &parts);
        assert!(!rejected.stderr.contains("--all"), "{rejected:?}");
        run(holdfast(&["range"]).args(flags)).expect(2, &parts);
        run(holdfast(&["count"]).args(flags)).expect(2, &parts);
    }
    run(&mut holdfast(&["range", ""])).expect(2, &["PREFIX", "empty", "hint: "]);
}

/// `--prefix $UNSET` leaves the flag without a value, which must never select every key.
#[test]
fn prefix_without_any_value_is_bad_usage() {
    for command in [&["get"][..], &["range"], &["count"], &["watch"], &["del"], &["locks", "list"]]
    {
        let parts = ["a value is required for --prefix", "hint: "];
        run(holdfast(command).arg("--prefix")).expect(2, &parts);
        run(holdfast(command).args(["--prefix", "-o", "json"])).expect(2, &parts);
        run(holdfast(command).args(["", "--prefix"])).expect(2, &["empty"]);
    }
    run(&mut holdfast(&["watch", "--prefix", "--", "true"])).expect(2, &["--prefix"]);
}

#[test]
fn empty_keys_names_and_endpoints_are_bad_usage() {
    let commands: &[&[&str]] = &[
        &["put", "", "v"],
        &["get", ""],
        &["get", "--prefix", ""],
        &["history", ""],
        &["del", ""],
        &["lock", "", "--", "true"],
        &["lock", "a", "", "--", "true"],
        &["locks", "why", ""],
        &["locks", "list", "--prefix", ""],
        &["locks", "list", ""],
        &["locks", "waiters", ""],
        &["locks", "release", "", "--token", "1"],
        &["count", ""],
        &["watch", ""],
        &["watch", "--prefix", ""],
        &["watch", "--from", ""],
        &["tail", "--as", ""],
        &["tail", "--forget", ""],
        &["elect", "", "v"],
        &["log", "append", "", "v"],
        &["log", "append", "l", "v", "--as", ""],
        &["log", "read", "l", "--as", ""],
        &["log", "list", "--prefix", ""],
        &["log", "delete", ""],
        &["get", "k", "--endpoints", ""],
    ];
    for arguments in commands {
        run(&mut holdfast(arguments)).expect(2, &["error: ", "empty"]);
    }
}

#[test]
fn out_of_range_values_are_reported_with_flag_and_valid_range() {
    run(&mut holdfast(&["get", "k", "--timeout", "5"])).expect(2, &["'5'", "--timeout", "10s"]);
    run(&mut holdfast(&["get", "k", "--endpoints", "here"]))
        .expect(2, &["--endpoints: `here` is not an address `host:port`"]);
    run(holdfast(&["get", "k"]).env("HOLDFAST_ENDPOINTS", "a:1,b"))
        .expect(2, &["HOLDFAST_ENDPOINTS: `b` is not"]);
    run(&mut holdfast(&["lock", "n", "--ttl", "0s", "--", "true"])).expect(2, &["--ttl", "24h"]);
    run(&mut holdfast(&["range", "--limit", "0"])).expect(2, &["--limit"]);
    run(&mut holdfast(&["history", "k", "--limit", "0"])).expect(2, &["--limit"]);
    run(&mut holdfast(&["log", "read", "l", "--from", "last"])).expect(2, &["--from", "`end`"]);
    run(&mut holdfast(&["log", "read", "l", "--since", "2026-03-14 09:26"])).expect(2, &["zone"]);
    run(&mut holdfast(&["log", "retain", "l", "--age", "7"])).expect(2, &["--age", "`none`"]);
    run(&mut holdfast(&["log", "delete", "a\tb"])).expect(2, &["control characters"]);
    run(&mut holdfast(&["dev", "--nodes", "10"])).expect(2, &["--nodes", "1..=9"]);
    run(&mut holdfast(&["dev", "--base-port", "65507"])).expect(2, &["--base-port"]);
    run(&mut holdfast(&["dev", "--io", "fast"])).expect(2, &["--io", "auto, uring or syscall"]);
}

/// Regression: `append orders x` wrote a key that the consumers of the log `orders` never saw.
#[test]
fn removed_commands_name_their_replacement() {
    for (line, replacement) in [
        ("append orders x", "`holdfast log append NAME VALUE`"),
        ("--endpoints a:1 append orders x", "`put_numbered`"),
        ("trim orders --before 3", "`holdfast log trim NAME"),
        ("member trust data", "`holdfast member force-vote DIR`"),
        ("member survivor --yes data", "`holdfast member force-new-cluster DIR`"),
        ("member rebuild --yes --even-if-last data", "--discard-old-log"),
        ("cert authority", "`holdfast cert ca`"),
        ("config check --spin-us 5", "no effect"),
        ("backup make file:///absent out --clock follower", "agent"),
    ] {
        run(&mut holdfast(&crate::support::words(line))).expect(2, &[replacement]);
    }
}

#[test]
fn invalid_revision_is_a_usage_error() {
    for bad in ["0", "newest", "-1", "18446744073709551616", ""] {
        let allowed = "a positive integer";
        for command in [&["get", "k"][..], &["get", "--prefix", "k"], &["range"], &["count"]] {
            let flag = format!("--revision={bad}");
            run(holdfast(command).arg(&flag)).expect(2, &["error: ", "--revision", allowed]);
        }
        run(&mut holdfast(&["compact", "--", bad])).expect(2, &["error: ", "<REVISION>", allowed]);
    }
}

#[test]
fn serve_checks_its_settings_before_it_starts() {
    run(&mut holdfast(&["serve", "--id", "0"])).expect(2, &["error: --id: `0` is not"]);
    run(holdfast(&["serve"]).env("HOLDFAST_IO", "fast")).expect(2, &["HOLDFAST_IO: `fast`"]);
    run(holdfast(&["serve"]).env("HOLDFAST_LOG", "server=loud")).expect(2, &["HOLDFAST_LOG"]);
    run(&mut holdfast(&["serve", "--peers", "1=a:1,2=b:1"])).expect(2, &["--id is required"]);
    run(&mut holdfast(&["serve", "--config", "/nowhere.toml"]))
        .expect(2, &["--config /nowhere.toml"]);
}

#[test]
fn unreachable_cluster_exits_with_5_and_a_hint() {
    let unreachable = dead_endpoint();
    let commands: &[&[&str]] = &[
        &["put", "k", "v"],
        &["get", "k"],
        &["get", "k", "--stale"],
        &["del", "k"],
        &["range"],
        &["range", "-o", "json"],
        &["range", "--stale"],
        &["count"],
        &["history", "k", "-o", "json"],
        &["compact", "2"],
        &["locks", "list", "-o", "json"],
        &["locks", "release", "l", "--token", "7"],
        &["lock", "l"],
        &["lock", "l", "--", "echo", "ran"],
        &["session"],
        &["log", "append", "l", "v"],
        &["log", "append", "l", "--lines"],
        &["log", "read", "l", "--follow"],
        &["log", "list", "-o", "json"],
        &["elect", "--observe", "e"],
        &["status"],
        &["status", "--ready"],
    ];
    for arguments in commands {
        let mut command = holdfast(&["--timeout", "200ms", "--endpoints", &unreachable]);
        let ended = run(command.args(*arguments)).expect(5, &["error: ", &unreachable, "hint: "]);
        assert!(ended.stdout.is_empty() || *arguments == ["status"], "{ended:?}");
    }
}

/// Regression test: a client with an unsupported protocol version kept retrying, and then reported
/// a timeout.
#[test]
fn unsupported_protocol_version_fails_immediately() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let node = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        // Read the start of the client's handshake before replying, and the rest before closing.
        // Closing a socket with unread data resets the connection and discards the reply.
        stream.read_exact(&mut [0; 24]).unwrap();
        let mut output = BytesMut::new();
        let message = "the client speaks protocol versions 10 to 11, this server 9";
        Error::not_done(ErrorCode::UnsupportedVersion, message).encode_into(1, &mut output);
        stream.write_all(&output).unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
    });
    let mut get = holdfast(&["get", "k", "--timeout", "60s", "--endpoints", &endpoint]);
    run(&mut get).expect(1, &["error: ", &endpoint, "this server 9", "hint: ", "release"]);
    node.join().unwrap();
}

#[test]
fn oversized_value_on_stdin_is_rejected_before_connecting() {
    let long = vec![b'x'; protocol::VALUE_BYTES_MAX + 1];
    run_with_input(&mut holdfast(&["put", "k", "-"]), &long)
        .expect(1, &["exceeds the limit of 8388608"]);
}

#[test]
fn dev_rejects_a_node_count_that_differs_from_its_directory() {
    let dir = tempfile::tempdir().unwrap();
    for id in 1..=2 {
        std::fs::create_dir(dir.path().join(format!("node-{id}"))).unwrap();
    }
    run(holdfast(&["dev", "--nodes", "3", "--dir"]).arg(dir.path()))
        .expect(2, &["--nodes 3", "a cluster of 2 nodes", "hint: "]);
}
