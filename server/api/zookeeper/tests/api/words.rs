//! The four-letter words.

use zookeeper::simulated::answer;

use crate::harness::*;

fn ask(ensemble: &Ensemble, node: u64, word: &str) -> Option<String> {
    let (service, mut cluster) = (ensemble.service(node), ensemble.cluster());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(cluster.drive(answer(Some(&service), &ensemble.options, word)))
}

#[track_caller]
fn assert_has_lines(answer: Option<String>, lines: &[&str]) {
    let answer = answer.unwrap();
    for line in lines {
        assert!(answer.lines().any(|it| it == *line), "{line:?} is not in {answer}");
    }
}

#[test]
fn words_report_the_role_and_the_counts_but_no_paths() {
    let ensemble = Ensemble::start(3);
    let [leader, follower, _] = ensemble.roles();
    let mut client = ensemble.open(leader);
    client.create("/secret", EPHEMERAL);
    client.ok(&Request::exists("/secret", true));
    let at_leader = |word| ask(&ensemble, leader, word);
    assert_eq!([at_leader("ruok").unwrap(), at_leader("isro").unwrap()], ["imok", "rw"]);
    let zxid = format!("Zxid: {:#x}", client.seen);
    assert_has_lines(at_leader("srvr"), &["Mode: leader", "Node count: 6", &zxid]);
    assert_has_lines(ask(&ensemble, follower, "stat"), &["Clients:", "Mode: follower"]);
    let counts = ["zk_watch_count\t1", "zk_ephemerals_count\t1", "zk_synced_followers\t2"];
    assert_has_lines(at_leader("mntr"), &counts);
    assert_has_lines(at_leader("conf"), &["clientPort=2181", "maxSessionTimeout=40000"]);
    assert_has_lines(at_leader("envi"), &["Environment:"]);
    assert_has_lines(at_leader("wchs"), &["1 connections watching 1 paths"]);
    assert_has_lines(
        at_leader("dump"),
        &["dump is not executed because it is not in the whitelist."],
    );
    assert_eq!(at_leader("\0\0\0-"), None, "a handshake is not a word");
    for word in ["srvr", "stat", "mntr", "conf", "envi", "wchs", "wchp", "wchc"] {
        assert!(!at_leader(word).unwrap().contains("secret"), "{word}");
    }
    assert_has_lines(ask(&Ensemble::start(1), 1, "srvr"), &["Mode: standalone"]);
}

#[test]
fn connections_are_listed_only_if_the_operator_allows_it() {
    let mut ensemble = Ensemble::start(1);
    assert!(ask(&ensemble, 1, "cons").unwrap().contains("not in the whitelist"));
    ensemble.options.lists_clients = true;
    assert_eq!(ask(&ensemble, 1, "cons").unwrap().trim(), "");
}

#[test]
fn isolated_node_is_alive_but_not_serving_unless_it_is_read_only() {
    let mut ensemble = Ensemble::start(3);
    let node = ensemble.roles()[1];
    ensemble.isolate(node);
    let answers = ["ruok", "isro", "srvr"].map(|word| ask(&ensemble, node, word).unwrap());
    let not_serving = "This ZooKeeper instance is not currently serving requests\n";
    assert_eq!(answers, ["imok", "null", not_serving]);
    ensemble.options.serves_read_only = true;
    assert_eq!(ask(&ensemble, node, "isro").unwrap(), "ro");
    assert_has_lines(ask(&ensemble, node, "srvr"), &["Mode: read-only"]);
}

/// Regression test: a node that had restarted without a quorum reported read-only mode, but
/// refused all clients.
#[test]
fn node_that_has_not_applied_its_log_does_not_report_read_only_mode() {
    let cluster = service::simulated::Cluster::before_election(3, protocol::Limits::default());
    let mut ensemble = Ensemble::of(cluster);
    ensemble.options.serves_read_only = true;
    ensemble.isolate(1);
    assert_eq!(ask(&ensemble, 1, "isro").unwrap(), "null");
}

/// Regression: a node whose disk hung kept its clients, accepted more, and reported itself healthy.
#[test]
fn node_that_is_behind_sends_clients_away_and_says_so() {
    let ensemble = Ensemble::start(3);
    let [leader, node, _] = ensemble.roles();
    let (mut writer, mut idle) = (ensemble.open(leader), ensemble.open(node));
    ensemble.cluster().disk(node).stall(60_000_000);
    for _ in 0..30 {
        writer.set("/", b"new");
        ensemble.wait(100);
    }
    idle.assert_closes();
    assert!(ensemble.connect(node, NEW, 0).is_none());
    assert_eq!(ask(&ensemble, node, "isro").unwrap(), "null");
    assert!(ask(&ensemble, node, "srvr").unwrap().contains("not currently serving"));
}
