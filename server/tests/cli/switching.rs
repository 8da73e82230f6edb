//! Tests of the command lines that users of `etcdctl` and `zkCli.sh` type: each works, or its error
//! names the equivalent.

use kit::cluster::Port;

use crate::support::{BINARY, Node, holdfast, program, run, words};

/// Regression test: all of these were usage errors.
#[test]
fn etcdctl_spellings_with_the_same_meaning_work() {
    let node = Node::with_history();
    node.put("tower", "Pisa");
    for (line, expected) in [
        ("get to --prefix --keys-only", "tower\ntown\n"),
        ("get --prefix to --limit=1", "tower\tPisa\n"),
        ("get city --rev=2", "Bonn\n"),
        ("get town --print-value-only -w simple", "Ulm\n"),
        ("count -w json", "{\"count\":2,\"revision\":6}\n"),
        ("--command-timeout=30s --write-out=json count", "{\"count\":2,\"revision\":6}\n"),
        ("watch city --rev 3 --prev-kv --limit 1", "3\tset\tcity\tBerlin\n"),
        ("compaction 2", "revision 2\n"),
    ] {
        assert_eq!(node.run(&words(line)).expect(0, &[]).text(), expected, "{line}");
    }
    for line in [
        "-w table member list",
        "role grant reader read --all",
        "role get reader",
        "user add app --no-password",
        "user grant-role app reader",
        "user get app",
        "user revoke-role app reader",
        "user delete app",
        "role delete reader",
    ] {
        node.run(&words(line)).expect(0, &[]);
    }
    node.run(&words("elect -l main value")).expect(2, &["'--observe' cannot be used with"]);
    node.run(&words("get /brokers")).expect(3, &["hint: ", "`holdfast znode get PATH`"]);
}

/// Regression test: these had no tip, or one that went by spelling, such as `--key` for
/// `--keys-only`.
#[test]
fn other_command_lines_name_their_equivalent() {
    for (line, equivalent) in [
        ("lease grant 60", "--ttl 60s"),
        ("--endpoints a:1 lease list", "holdfast session"),
        ("snapshot save a.db", "holdfast backup save FILE"),
        ("snapshot restore a.db", "holdfast import etcd FILE`"),
        ("snapshot status a.db", "--dry-run"),
        ("-w table endpoint status --cluster", "`holdfast status`"),
        ("endpoint health", "holdfast status --ready"),
        ("endpoint hashkv", "holdfast wal verify"),
        ("auth enable", "--role admin"),
        ("defrag", "no defragmentation"),
        ("version", "holdfast --version"),
        ("alarm list", "full disk"),
        ("check perf", "holdfast-bench"),
        ("move-leader 2", "holdfast member transfer"),
        ("member add db-4 --peer-urls=https://a:1", "--join"),
        ("member remove 8e9e05c52164694d", "decimal"),
        ("role add reader", "holdfast role grant"),
        ("--user root role grant-permission reader read a", "holdfast role grant"),
        ("user add app --new-user-password x", "--new-password-file"),
        ("user passwd app --interactive=false", "--new-password-file"),
        ("get '' --prefix --keys-only", "`holdfast range`"),
        ("get a c", "--from A --to B"),
        ("get a --from-key", "--from KEY"),
        ("get a --prefix --count-only", "holdfast count"),
        ("get a --prefix --order=DESCEND", "--reverse"),
        ("get a --consistency=s", "--stale"),
        ("get a --prefix --print-value-only", "-o json"),
        ("put a", "holdfast put KEY -"),
        ("put a b --lease=694d", "--session"),
        ("del a c", "--from and --to"),
        ("del a --prev-kv", "holdfast history"),
        ("txn -i", "prompts"),
        ("lock job sh -c true", "holdfast lock NAME -- COMMAND"),
        ("--user root --password=x get a", "--password-file"),
        ("--endpoints a:1 --dial-timeout=2s get a", "--timeout"),
        ("config check --listen-client-urls=http://a:1", "--etcd-listen"),
        ("serve --data-dir absent", "holdfast config from-etcd"),
        ("-server a:2181 ls /", "--endpoints"),
        ("ls /", "holdfast znode ls"),
        ("stat /a", "holdfast znode stat"),
        ("get -s /a", "holdfast znode stat"),
        ("get -w /a", "holdfast znode watch"),
        ("create /a data", "--zookeeper-listen"),
        ("znode set /a data", "--zookeeper-listen"),
        ("deleteall /a", "--zookeeper-listen"),
        ("addauth digest a:b", "--user"),
    ] {
        let rejected = run(&mut holdfast(&words(line))).expect(2, &["error: "]);
        let (error, hint) = rejected.stderr.split_once("\nhint: ").unwrap_or_default();
        assert!(hint.contains(equivalent) && !error.contains("tip:"), "{line}: {rejected:?}");
    }
    // A misspelling still gets clap's tip.
    run(&mut holdfast(&["stauts"])).expect(2, &["tip: ", "'status'"]);
}

/// Regression test: etcdctl's `lock job echo hi` held three locks indefinitely and ran nothing.
#[test]
fn command_without_a_separator_is_not_taken_for_lock_names() {
    for (line, meant) in [
        ("lock job echo hi", "`holdfast lock job -- echo hi`"),
        ("lock job ./work.sh", "`holdfast lock job -- ./work.sh`"),
        ("lock --ttl 5s job /bin/sh", "`holdfast lock job -- /bin/sh`"),
    ] {
        run(&mut holdfast(&words(line))).expect(2, &["hint: ", meant, "--hold"]);
    }
    let node = Node::start();
    for line in ["lock from to", "lock a /jobs/echo", "lock job echo --hold"] {
        let mut holder = node.spawn(&words(line));
        holder.read_until(|token| token.parse::<u64>().is_ok());
    }
    node.run(&words("lock other true -- true")).expect(0, &[]);
}

/// A colon is valid in a user name, so etcdctl's `NAME:PASSWORD` cannot be split.
#[test]
fn password_in_a_user_name_causes_a_warning() {
    // Without a terminal, the command ends at the prompt, before it connects.
    run(&mut program("setsid", &["--wait", BINARY, "get", "a", "--user", "root:secret"]))
        .expect(2, &["warning: the text after `:`", "--password-file"]);
}

/// Regression test: the admin port as an endpoint gave a timeout and `[48, 54, 54, 50]`.
#[test]
fn admin_port_identifies_itself() {
    let (_node, admin) = Node::listening(Port::Admin, &[]);
    run(&mut holdfast(&["get", "a", "--timeout", "20s", "--endpoints", &admin]))
        .expect(1, &["this port serves HTTP", "--listen"]);
}
