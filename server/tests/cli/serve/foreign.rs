//! Tests of what `serve` does with the directories, files and variables of etcd and ZooKeeper.

use std::fs;
use std::path::Path;

use crate::support::{Dir, Node, holdfast, run};

fn create(directory: &Path, file: &str) {
    let file = directory.join(file);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, "data").unwrap();
}

/// Regression test: on etcd's data directory, a node started an empty, healthy cluster.
#[test]
fn data_directory_of_another_system_is_refused_unless_overridden() {
    for (file, data, import) in [
        ("member/snap/db", "", "member/snap/db --skip-hash-check"),
        ("member/snap/db", "member", "member/snap/db --skip-hash-check"),
        ("member/wal/0-0.wal", "", "holdfast import etcd"),
        ("version-2/snapshot.0", "", "holdfast import zookeeper"),
        ("version-2/log.1", "version-2", "holdfast import zookeeper"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        create(dir.path(), file);
        let data = dir.path().join(data);
        let with = |arguments: &[&str]| run(holdfast(arguments).arg("--data").arg(&data));
        with(&["config", "check"]).expect(2, &[import, "--ignore-foreign-data"]);
        with(&["serve"]).expect(2, &[import]);
        assert!(!data.join("LOCK").exists());
        with(&["config", "check", "--ignore-foreign-data"]).expect(0, &[]);
    }
}

/// Release 0.1.3 created its files beside those of etcd.
#[test]
fn directory_with_a_store_opens_beside_foreign_files() {
    let mut node = Node::start();
    node.put("k", "v");
    create(&node.directory(), "member/snap/db");
    create(&node.directory(), "version-2/snapshot.0");
    node.restart();
    assert_eq!(node.text(&["get", "k"]), "v\n");
}

/// Regression test: with etcd's variables, a single node started without an etcd port or a warning.
#[test]
fn variables_of_an_etcd_server_cause_a_warning() {
    let mut check = holdfast(&["config", "check"]);
    check.env("ETCD_DATA_DIR", "/x").env("ETCD_VERSION", "3").env("ETCD_SERVICE_HOST", "a");
    run(&mut check).expect(0, &["warning: ", "here ETCD_DATA_DIR;", "config from-etcd"]);
}

/// Regression test: etcd's YAML file gave one TOML error per line.
#[test]
fn foreign_configuration_file_gets_one_error_with_the_command_that_translates_it() {
    for (text, answer) in [
        ("name: a\ndata-dir: /x\nsnapshot-count: 5\n", "config from-etcd file"),
        ("ETCD_NAME=a\nETCD_DATA_DIR=/x\n", "config from-etcd file"),
        ("apiVersion: v1\nkind: Pod\nmetadata:\n  name: etcd\n", "config from-etcd file"),
        ("tickTime=2000\ndataDir=/x\nclientPort=2181\n", "config from-zookeeper file"),
        ("listen-client-urls = 'http://a:1'\n", "did you mean `etcd_listen`"),
    ] {
        let serve = Dir::with(&[("file", text)]).run(&["serve", "--config", "file"]);
        assert_eq!(serve.expect(2, &[answer]).stderr.matches("error: ").count(), 1);
    }
}

/// Regression test: the refusal of a common `jute.maxbuffer` gave no reason.
#[test]
fn packet_limit_of_10_mib_is_refused_with_the_limit_and_its_reason() {
    let check = ["config", "check", "--zookeeper-packet-bytes-max", "10485760"];
    run(&mut holdfast(&check)).expect(2, &["to 4MiB", "jute.maxbuffer has no equivalent"]);
}
