use super::*;

fn load(
    file: Option<&Path>,
    env: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<NodeConfig, String> {
    let env = |name: &str| {
        let found = env.iter().find(|(key, _)| *key == name);
        found.map(|(_, value)| OsString::from(value))
    };
    let flags: Vec<(&str, String)> =
        flags.iter().map(|(flag, value)| (*flag, (*value).to_owned())).collect();
    NodeConfig::load(file, env, &flags).map_err(|error| error.to_string())
}

fn flags(flags: &[(&str, &str)]) -> Result<NodeConfig, String> {
    load(None, &[], flags)
}

/// Writes `text` as a configuration file and loads it.
fn file(text: &str, env: &[(&str, &str)], flags: &[(&str, &str)]) -> Result<NodeConfig, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    load(Some(&path), env, flags)
}

#[track_caller]
fn assert_rejected(result: Result<NodeConfig, String>, parts: &[&str]) {
    let message = result.expect_err("this configuration must be refused");
    for part in parts {
        assert!(message.contains(part), "`{part}` is not in: {message}");
    }
}

const THREE: &str = "1=127.0.0.1:7410,2=127.0.0.1:7411,3=127.0.0.1:7412";

#[test]
fn empty_configuration_has_the_documented_defaults() {
    let config = flags(&[]).unwrap();
    assert_eq!(config.id, 1);
    assert_eq!(config.listen, "127.0.0.1:7400");
    assert_eq!(config.advertise, "127.0.0.1:7400");
    assert_eq!(config.peer_listen, "127.0.0.1:7410");
    assert!(config.peers.is_empty());
    assert_eq!(config.value_bytes_max, 1 << 20);
    assert_eq!(config.checkpoint_interval_bytes, 256 << 20);
    assert_eq!(config.slot_bytes, 64 << 20);
    assert_eq!(config.inflight_frames_max, 4);
    assert_eq!((config.clean_below_percent, config.clean_bytes_per_second), (60, 8 << 20));
    assert_eq!(config.scrub_bytes_per_second, 4 << 20);
    assert_eq!(config.connections_max, 10_000);
    assert_eq!((config.tick_ms, config.heartbeat_ms, config.election_timeout_ms), (10, 50, 250));
}

#[test]
fn flags_win_over_environment_over_file_over_defaults() {
    let text = "connections_max = 1\ntick_ms = 1\nheartbeat_ms = 40\n";
    let env = [("HOLDFAST_CONNECTIONS_MAX", "2"), ("HOLDFAST_TICK_MS", "2")];
    let config = file(text, &env, &[("connections-max", "3")]).unwrap();
    assert_eq!(config.connections_max, 3);
    assert_eq!(config.tick_ms, 2);
    assert_eq!(config.heartbeat_ms, 40);
    assert_eq!(config.election_timeout_ms, 250);
}

#[test]
fn every_setting_is_read_from_file_environment_and_flags() {
    for setting in SETTINGS {
        let refused_by = |origin: &str, result: Result<NodeConfig, String>| {
            let message = result.expect_err("every setting rejects this value");
            assert!(message.starts_with(origin), "{message}");
        };
        let is_path = matches!(setting.value_name, "DIR" | "FILE");
        let bad = if is_path { "\0" } else { "," };
        let key = setting.key();
        let text = format!("{key} = {:?}", bad.replace('\0', ""));
        refused_by(&format!("{key} in "), file(&text, &[], &[]));
        refused_by(&setting.env_name(), load(None, &[(&setting.env_name(), bad)], &[]));
        refused_by(&format!("--{}", setting.flag), flags(&[(setting.flag, bad)]));
    }
}

/// With unexpanded shell syntax in its data path, the node would use the wrong directory, and its
/// store would appear empty.
#[test]
fn path_with_unexpanded_shell_syntax_is_rejected() {
    let refuse = |path: &str, parts: &[&str]| {
        assert_rejected(
            load(None, &[("HOLDFAST_DATA", path)], &[]),
            &[&["HOLDFAST_DATA: `"], parts].concat(),
        );
    };
    refuse("/x\r", &["`/x\\r`", "control characters"]);
    refuse("/x\n", &["`/x\\n`"]);
    refuse("\"/x\"", &["quotes"]);
    refuse("~/x", &["only a shell"]);
    refuse("$HOME/x", &["only a shell"]);
    assert_eq!(flags(&[("data", "/ä b/~1$")]).unwrap().data, Path::new("/ä b/~1$"));
}

#[test]
fn non_utf8_variable_is_rejected() {
    use std::os::unix::ffi::OsStringExt;
    let env =
        |name: &str| (name == "HOLDFAST_DATA").then(|| OsString::from_vec(b"/d\xE4".to_vec()));
    let message = NodeConfig::load(None, env, &[]).unwrap_err().to_string();
    assert!(message.contains("HOLDFAST_DATA") && message.contains("UTF-8"), "{message}");
}

#[test]
fn removed_key_is_rejected_with_the_advice_to_remove_it() {
    assert_rejected(file("id = 1\nspin_us = 0\n", &[], &[]), &["line 2", "`spin_us`", "remove"]);
}

#[test]
fn utf16_file_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    let text = "id = 1\r\ndata = '/dätä'\r\n";
    let units = std::iter::once(0xFEFF).chain(text.encode_utf16());
    std::fs::write(&path, units.flat_map(u16::to_le_bytes).collect::<Vec<u8>>()).unwrap();
    assert_eq!(load(Some(&path), &[], &[]).unwrap().data, Path::new("/dätä"));
    std::fs::write(&path, b"id = 1\ndata = '/d\xE4t\xE4'\n").unwrap();
    assert_rejected(load(Some(&path), &[], &[]), &["node.toml", "line 2", "0xE4", "UTF-8"]);
}

/// If this node's peer address is loopback, remote peers would dial their own machines instead of
/// this node.
#[test]
fn loopback_address_with_remote_peers_requires_peer_listen() {
    let peers = [("id", "1"), ("peers", "1=localhost:7410,2=10.0.0.2:7410")];
    assert_rejected(flags(&peers), &["node 2", "localhost:7410", "--peer-listen"]);
    assert!(flags(&[peers[0], peers[1], ("peer-listen", "127.0.0.1:7410")]).is_ok());
    assert!(flags(&[("id", "2"), peers[1]]).is_ok());
}

#[test]
fn empty_environment_variable_counts_as_not_set() {
    assert_eq!(load(None, &[("HOLDFAST_ID", "")], &[]).unwrap().id, 1);
}

#[test]
fn peers_of_the_file_are_a_string_or_a_table() {
    let table = "id = 2\n[peers]\n1 = '10.0.0.1:7410'\n2 = '10.0.0.2:7410'\n";
    let string = "id = 2\npeers = '1=10.0.0.1:7410,2=10.0.0.2:7410'\n";
    let config = file(table, &[], &[]).unwrap();
    assert_eq!(config, file(string, &[], &[]).unwrap());
    assert_eq!(config.peers.len(), 2);
    assert_eq!(config.peer_listen, "10.0.0.2:7410");
}

#[test]
fn unknown_key_error_has_a_line_and_a_suggestion() {
    for (key, meant) in [("lisen", "listen"), ("peer-listen", "peer_listen"), ("Data_Dir", "data")]
    {
        let refusal = format!("node.toml, line 2: unknown key `{key}`; did you mean `{meant}`?");
        assert_rejected(file(&format!("id = 1\n{key} = 'x'\n"), &[], &[]), &[&refusal]);
    }
    assert_rejected(
        file("[server]\nid = 1\n", &[], &[]),
        &["line 1: unknown key `server`", "not in a section"],
    );
}

/// Regression test: each start reported only the first configuration error, so fixing a file took
/// several attempts.
#[test]
fn all_errors_are_reported_together() {
    let text = "id = 0\nlisten = 'here'\nspeed = 9\nheartbeat_ms = 5\nslot_bytes = '1536KiB'\n";
    let env = [("HOLDFAST_IO", "fast")];
    let message = file(text, &env, &[("tick-ms", "x")]).unwrap_err();
    let parts = [
        ["id in ", "node.toml, line 1: `0` is not"],
        ["listen in ", "node.toml, line 2: `here` is not an address"],
        ["node.toml, line 3", "unknown key `speed`"],
        ["HOLDFAST_IO", "`fast` is not auto"],
        ["--tick-ms", "`x` is not an integer"],
        ["--slot-bytes 1572864 is not a multiple of 1MiB", "(slot_bytes in "],
    ];
    for parts in parts {
        let is_reported = message.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(is_reported, "{parts:?} is not in: {message}");
    }
    // `--tick-ms` is invalid, so a conflict with the heartbeat interval cannot be determined.
    assert!(!message.contains("--heartbeat-ms"), "{message}");
}

#[test]
fn conflict_names_the_origins_of_its_settings() {
    assert_rejected(
        file("\nheartbeat_ms = 5\n", &[("HOLDFAST_TICK_MS", "10")], &[]),
        &["--heartbeat-ms 5 is less", "(heartbeat_ms in ", "line 2; HOLDFAST_TICK_MS)"],
    );
}

/// TOML parses settings after `[peers]` as more peers, which produced a misleading error.
#[test]
fn setting_below_the_peers_table_is_reported_as_misplaced() {
    let text = "id = 1\n[peers]\n1 = 'a:1'\n2 = 'b'\nlisten = '10.0.0.1:1'\n";
    assert_rejected(
        file(text, &[], &[]),
        &["line 5: `listen` is in the [peers] table", "line 4: `2=b`"],
    );
}

#[test]
fn syntax_error_has_a_line_and_a_suggestion() {
    assert_rejected(
        file("id = 1\nlisten = \n", &[], &[]),
        &["node.toml", "invalid TOML", "line 2", "missing"],
    );
    let bare = file("listen = 10.0.0.1:7400\nio = fast\ndata = “/x”\n", &[], &[]);
    let lines = ["line 1: `listen = 10.0.0.1:7400`", "line 2: `io = fast`", "line 3: "];
    assert_rejected(bare, &[&lines[..], &["in quotes, as in \"fast\"", "typographic"]].concat());
    let copied = file("```toml\nid = 1\n```\n", &[], &[]);
    assert_rejected(copied, &["line 1: ", "remove this line", "line 3: "]);
    assert_rejected(file("id = 1\ntick_ms =\u{a0}9\n", &[], &[]), &["line 2: ", "no-break space"]);
    assert_eq!(file("id = 1\rtick_ms = 9\r", &[], &[]).unwrap().tick_ms, 9);
}

#[test]
fn missing_file_is_refused_with_its_path() {
    assert_rejected(
        load(Some(Path::new("/nowhere/node.toml")), &[], &[]),
        &["--config /nowhere/node.toml"],
    );
}

#[test]
fn value_of_a_wrong_type_is_refused_with_key_and_file() {
    assert_rejected(file("listen = true", &[], &[]), &["listen in ", "node.toml", "`true`"]);
    assert_rejected(file("id = 1.5", &[], &[]), &["id in ", "`1.5`"]);
}

#[test]
fn bad_value_is_refused_even_where_a_flag_overrides_it() {
    assert_rejected(file("id = 0", &[], &[("id", "1")]), &["id in ", "node.toml", "`0`"]);
}

#[test]
fn errors_name_the_flag_the_value_and_what_is_allowed() {
    assert_rejected(flags(&[("id", "0")]), &["--id: `0` is not an integer from 1 to"]);
    assert_rejected(flags(&[("id", "x")]), &["--id: `x` is not an integer from 1 to"]);
    assert_rejected(
        flags(&[("listen", "here")]),
        &["--listen: `here` is not an address `host:port`"],
    );
    assert_rejected(flags(&[("io", "fast")]), &["--io: `fast` is not auto, uring or syscall"]);
    assert_rejected(flags(&[("value-bytes-max", "9MiB")]), &["`9MiB`", "from 1 to 8388608 bytes"]);
    assert_rejected(
        flags(&[("connections-max", "0")]),
        &["--connections-max: `0`", "from 1 to 1000000"],
    );
}

#[test]
fn peers_must_be_distinct_and_include_this_node() {
    assert_rejected(flags(&[("peers", THREE)]), &["--id is required with --peers", "1, 2, 3"]);
    assert_rejected(
        flags(&[("peers", THREE), ("id", "4")]),
        &["--id 4 is not in --peers", "1, 2, 3"],
    );
    assert_rejected(flags(&[("peers", "1=a:1,1=b:1"), ("id", "1")]), &["ID 1 appears twice"]);
    assert_rejected(flags(&[("peers", "1=a:1,2=a:1"), ("id", "1")]), &["nodes 1 and 2", "a:1"]);
    assert_rejected(flags(&[("peers", "a:1"), ("id", "1")]), &["`a:1` has no `=`"]);
    assert_rejected(flags(&[("peers", "0=a:1"), ("id", "1")]), &["the ID `0`"]);
    assert_rejected(
        flags(&[("peers", "1=0.0.0.0:1,2=a:1"), ("id", "1")]),
        &["0.0.0.0:1", "node 1"],
    );
}

#[test]
fn more_than_nine_nodes_are_refused() {
    let ten: Vec<String> = (1..=10).map(|id| format!("{id}=host{id}:7410")).collect();
    assert_rejected(flags(&[("peers", &ten.join(",")), ("id", "1")]), &["at most 9 nodes", "10"]);
}

#[test]
fn wildcard_listener_of_a_cluster_needs_an_address_for_clients() {
    let cluster = [("peers", THREE), ("id", "1"), ("listen", "0.0.0.0:7400")];
    assert_rejected(flags(&cluster), &["0.0.0.0:7400", "--advertise"]);
    let mut advertised = cluster.to_vec();
    advertised.push(("advertise", "db1.example.org:7400"));
    assert_eq!(flags(&advertised).unwrap().advertise, "db1.example.org:7400");
    assert!(flags(&[("listen", "0.0.0.0:7400")]).is_ok(), "a single node never redirects");
}

#[test]
fn conflicting_sizes_are_rejected() {
    assert_rejected(
        flags(&[("slot-bytes", "1536KiB")]),
        &["--slot-bytes 1572864", "multiple of 1MiB"],
    );
    assert_rejected(
        flags(&[("value-bytes-max", "1MiB"), ("slot-bytes", "4MiB")]),
        &["--value-bytes-max 1048576", "--slot-bytes 4194304", "at least 5MiB"],
    );
    assert_rejected(
        flags(&[("checkpoint-interval-bytes", "32MiB"), ("slot-bytes", "64MiB")]),
        &["--checkpoint-interval-bytes 33554432", "--slot-bytes 67108864"],
    );
    assert_rejected(
        flags(&[("space-max", "511MiB"), ("slot-bytes", "64MiB")]),
        &["--space-max 535822336", "at least 536870912"],
    );
    assert_eq!(flags(&[("space-max", "512MiB")]).unwrap().space_bytes_max, 512 << 20);
    assert!(flags(&[("value-bytes-max", "8MiB")]).is_ok());
}

/// Regression test: with a corrupt `META` file, a node reported that `--checkpoint-interval-bytes`
/// was less than `--slot-bytes`, although `--slot-bytes` was not set.
#[test]
fn default_log_file_size_fits_the_checkpoint_interval() {
    let slot_bytes = |given: &[_]| flags(given).unwrap().slot_bytes;
    assert_eq!(slot_bytes(&[("checkpoint-interval-bytes", "33000KiB")]), 32 << 20);
    assert_eq!(slot_bytes(&[("checkpoint-interval-bytes", "2GiB")]), 64 << 20);
}

/// Regression test: with a small `--space-max`, the first checkpoint was due only after the quota
/// was exhausted, so writes were rejected.
#[test]
fn small_quota_shrinks_log_files_and_checkpoint_interval() {
    let sizes = |given: &[_]| {
        let config = flags(given).unwrap();
        (config.slot_bytes >> 20, config.checkpoint_interval_bytes >> 20)
    };
    assert_eq!(sizes(&[("space-max", "256MiB")]), (8, 32));
    assert_eq!(sizes(&[("space-max", "64MiB")]), (8, 8));
    assert_eq!(sizes(&[("space-max", "512MiB"), ("slot-bytes", "64MiB")]), (64, 64));
    assert_eq!(sizes(&[("space-max", "100GiB")]), (64, 256));
    assert_eq!(sizes(&[("slot-bytes", "1GiB")]), (1024, 1024));
    assert_eq!(sizes(&[("space-max", "1GiB"), ("checkpoint-interval-bytes", "1GiB")]), (32, 1024));
}

#[test]
fn conflicting_timings_are_rejected() {
    assert_rejected(flags(&[("heartbeat-ms", "5")]), &["--heartbeat-ms 5", "--tick-ms 10"]);
    assert_rejected(
        flags(&[("election-timeout-ms", "149")]),
        &["--election-timeout-ms 149", "3 times --heartbeat-ms 50"],
    );
    assert!(flags(&[("election-timeout-ms", "150")]).is_ok());
}

#[test]
fn listening_twice_on_one_address_is_refused() {
    assert_rejected(flags(&[("listen", "127.0.0.1:7410")]), &["--listen and --peer-listen"]);
}

/// Regression: a node kept the memory limit with which it had started.
#[tokio::test]
async fn running_node_derives_its_memory_limit_again() {
    use std::sync::Arc;

    use service::budget::Budget;
    use service::listener::Phase;
    use tokio::time::{sleep, timeout};

    let settings = load(None, &[], &[("memory-max", "256MiB")]).unwrap().memory_settings;
    let earlier = MemoryLimits::new(64 << 30);
    let budget = Arc::new(Budget::new(earlier.request_bytes_max));
    let phase = Arc::new(parking_lot::RwLock::new(Phase::Opening));
    tokio::spawn(crate::memory_monitor::run(settings, earlier, Arc::clone(&budget), phase));
    let shrunk = async {
        while budget.bytes_max() > 64 << 20 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(10), shrunk).await.expect("the pool follows the new limit");
}

/// Regression: after a burst of large writes, a node of 256 MiB kept 130 MiB of mostly free pages,
/// and accepted a sixth of the keys.
#[tokio::test]
async fn small_node_returns_freed_pages_without_a_delay() {
    use std::sync::Arc;

    use mimalloc::sys::mi_option_purge_delay;
    use service::budget::Budget;
    use service::listener::Phase;
    use tokio::time::{sleep, timeout};

    let config = load(None, &[], &[("memory-max", "256MiB")]).unwrap();
    let budget = Arc::new(Budget::new(config.memory.request_bytes_max));
    let phase = Arc::new(parking_lot::RwLock::new(Phase::Opening));
    tokio::spawn(crate::memory_monitor::run(config.memory_settings, config.memory, budget, phase));
    // Other nodes in this process set the option too, so it may be 0 only briefly.
    let is_immediate = async {
        while mimalloc::option_get(mi_option_purge_delay) != 0 {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(Duration::from_secs(10), is_immediate).await.expect("the purge has no delay");
}

#[test]
fn memory_limit_bounds_the_other_memory_settings() {
    let load = |recent: &str| {
        let flags = [("memory-max", "256MiB".to_owned()), ("recent-bytes-max", recent.to_owned())];
        NodeConfig::load(None, |_| None, &flags)
    };
    assert_eq!(load("1MiB").unwrap().memory.request_bytes_max, 64 << 20);
    assert!(load("1GiB").unwrap_err().to_string().contains("exceeds half of --memory-max"));
}

/// Regression test: the node started, and then admitted no client at all.
#[test]
fn initial_administrator_requires_tls() {
    assert_rejected(flags(&[("initial-admin", "root")]), &["--initial-admin", "--tls-cert"]);
}

#[test]
fn conflicting_zookeeper_settings_are_rejected() {
    let with = |flag| flags(&[("zookeeper-listen", "127.0.0.1:2181"), flag]);
    assert!(with(("history", "keep")).is_ok());
    assert_rejected(with(("zookeeper-session-timeout-min", "1m")), &["60000ms", "40000ms"]);
    assert_rejected(with(("zookeeper-require-sasl", "true")), &["--zookeeper-sasl-users"]);
    assert_rejected(with(("zookeeper-tls-optional", "true")), &["requires TLS"]);
    assert_rejected(with(("zookeeper-tls-cert", "a")), &["--zookeeper-tls-key"]);
    assert_rejected(with(("zookeeper-super-digest", "super:secret")), &["NAME:HASH"]);
}

#[test]
fn kafka_port_never_advertises_a_wildcard() {
    let advertised = |list, more: &[_]| {
        let config = flags(&[&[("kafka-listen", list)], more].concat());
        config.map(|it| it.kafka.options.advertise)
    };
    assert_eq!(advertised("127.0.0.1:1,10.0.0.1:2", &[]).unwrap(), "10.0.0.1:2");
    assert_eq!(advertised("[::]:1", &[("advertise", "db-1:7400")]).unwrap(), "db-1:1");
    assert_eq!(advertised("[::]:1", &[("kafka-advertise", "[::1]:2")]).unwrap(), "[::1]:2");
    for wildcard in [("listen", "0.0.0.0:7400"), ("kafka-advertise", "[::]:9092")] {
        let config = flags(&[("kafka-listen", "[::]:9092"), wildcard]);
        assert_rejected(config, &["wildcard", "set --kafka-advertise"]);
    }
}

#[test]
fn invalid_kafka_settings_are_rejected() {
    let with = |flag| flags(&[("kafka-listen", "127.0.0.1:9092"), flag]);
    assert_rejected(with(("kafka-advertise", "PLAINTEXT://a:1")), &["without a scheme"]);
    assert_rejected(with(("kafka-partitions", "0")), &["from 1 to 1024"]);
    assert_rejected(with(("kafka-retention-age", "0s")), &["at least 1ms"]);
    assert_rejected(with(("kafka-tls-crl", "a")), &["--kafka-tls-crl has no effect"]);
    let mixed =
        [("kafka-listen", "http://a:1,a:2"), ("kafka-tls-cert", "a"), ("kafka-tls-key", "b")];
    assert_rejected(flags(&mixed), &["a:1 asks for plaintext"]);
}

#[test]
fn history_has_an_automatic_age_limit_unless_a_time_is_set() {
    let is_automatic = |set: &[_]| flags(set).unwrap().history.unwrap().is_age_automatic;
    assert!(is_automatic(&[]) && is_automatic(&[("history", "auto")]));
    assert!(!is_automatic(&[("history", "10m")]));
}

/// Regression: `keep` had a hidden size limit, and refused any other.
#[test]
fn keep_is_an_unlimited_age_that_combines_with_the_sizes() {
    let limits = |set: &[_]| {
        let limits = flags(set).unwrap().history.unwrap();
        (limits.age_ms, limits.changes, limits.feed_bytes)
    };
    let (keep, none) = (("history", "keep"), u64::MAX);
    assert_eq!(limits(&[keep, ("space-max", "1GiB")]), (none, none, none));
    let sized = [keep, ("history-bytes-max", "2GiB"), ("history-changes-max", "7")];
    assert_eq!(limits(&sized), (none, 7, 2 << 30));
}

#[test]
fn history_by_revisions_has_no_age_limit() {
    let limits = flags(&[("history", "1000revisions")]).unwrap().history.unwrap();
    assert_eq!((limits.revisions, limits.age_ms), (1_000, u64::MAX));
    for invalid in ["0revisions", "-1revisions", "revisions", "1000"] {
        assert_rejected(flags(&[("history", invalid)]), &["1000revisions"]);
    }
}

#[test]
fn lists_are_strings_or_arrays_of_addresses_and_urls() {
    let array = "listen = ['127.0.0.1:1', '[::1]:1', '10.0.0.1:1']\n\
        etcd_listen = ['HTTP://localhost:2/', '[::]:3']\npeers = ['1=http://10.0.0.1:4']\nid = 1";
    let string = "listen = '127.0.0.1:1, [::1]:1, 10.0.0.1:1'\n\
        etcd_listen = 'http://localhost:2,[::]:3'\npeers = '1=10.0.0.1:4'\nid = 1";
    let config = file(array, &[], &[]).unwrap();
    assert_eq!(config, file(string, &[], &[]).unwrap());
    assert_eq!(config.addresses(PortKind::Client).len(), 3);
    assert_eq!(config.advertise, "10.0.0.1:1");
    assert_eq!(config.etcd.options.advertise, ["http://10.0.0.1:3"]);
    assert_rejected(file("listen = []", &[], &[]), &["listen in "]);
    assert_rejected(file("data = ['a']", &[], &[]), &["data in "]);
    assert_rejected(flags(&[("listen", "a:1,b")]), &["`b` is not", "the port is missing"]);
    assert_rejected(flags(&[("listen", "a:1,a:1")]), &["--listen lists a:1 twice"]);
}

#[test]
fn url_never_gets_another_transport_than_its_scheme_states() {
    for kind in PortKind::ALL {
        let flag = kind.flag().trim_start_matches('-');
        assert_rejected(flags(&[(flag, "https://127.0.0.1:1")]), &[flag, "asks for TLS"]);
    }
    assert_rejected(flags(&[("id", "1"), ("peers", "1=https://a:1")]), &["asks for TLS"]);
    let with_tls = |more: &[(&str, &str)]| {
        flags(&[&[("tls-cert", "a"), ("tls-key", "b"), ("tls-ca", "c")], more].concat())
    };
    assert_rejected(with_tls(&[("listen", "http://a:1")]), &["asks for plaintext"]);
    assert_rejected(with_tls(&[("id", "1"), ("peers", "1=http://a:1")]), &["asks for plaintext"]);
    let mixed = [("zookeeper-listen", "a:1,tls://a:2"), ("zookeeper-plaintext", "true")];
    let config = with_tls(&mixed).unwrap();
    let addresses = config.addresses(PortKind::ZooKeeper);
    assert_eq!(addresses.iter().map(|it| it.has_tls).collect::<Vec<_>>(), [false, true]);
}
