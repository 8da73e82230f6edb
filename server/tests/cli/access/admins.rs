//! Tests of the protection against removing the last administrator.

use std::process::Stdio;

use rustix::process::Signal;

use super::AuthCluster;
use crate::support::{Node, Process, free_port, holdfast, run};

const OVERRIDE: &str = "--allow-no-admin";

/// Regression test: removing the only user disabled authentication, with exit code 0 and no output.
#[test]
fn removing_the_last_user_needs_a_flag_and_warns() {
    let secured = AuthCluster::start();
    let root = |arguments: &[&str]| secured.run_as("root", arguments);
    root(&["user", "remove", "root"]).expect(1, &["disable authentication", OVERRIDE]);
    secured.node.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    root(&["user", "remove", "root", OVERRIDE])
        .expect(0, &["warning: authentication is now disabled"]);
    secured.node.run(&["get", "app/a"]).expect(0, &[]);
}

/// Regression test: the check that protects the last administrator counted only users with the role
/// `admin`. Also, `role revoke` and `role remove` skipped the check.
#[test]
fn every_way_to_remove_the_last_administrator_needs_the_flag() {
    let secured = AuthCluster { node: Node::start(), secrets: tempfile::tempdir().unwrap() };
    let anonymous = |arguments: &[&str]| secured.node.run(arguments).expect(0, &[]);
    // While authentication is disabled, removing the only user needs no override flag.
    anonymous(&["user", "add", "app", "--no-password"]);
    assert_eq!(anonymous(&["user", "remove", "app"]).stderr, "");

    anonymous(&["role", "grant", "ops", "read,admin", "--all"]);
    anonymous(&["user", "add", "oncall", "--role", "ops", "--no-password"]);
    let token = secured.secret("token", anonymous(&["user", "token", "oncall"]).text());
    anonymous(&["user", "add", "root", "--role", "admin", "--no-password"]);
    let login = ["--token-file", token.to_str().unwrap()];
    let oncall = |arguments: &[&str]| secured.node.run(&[arguments, &login].concat());
    assert_eq!(oncall(&["user", "revoke", "root", "admin"]).expect(0, &[]).stderr, "");
    oncall(&["role", "revoke", "ops", "read", "--all"]).expect(0, &[]);
    for removal in [
        &["user", "remove", "oncall"][..],
        &["user", "revoke", "oncall", "ops"],
        &["role", "revoke", "ops", "admin"],
        &["role", "remove", "ops"],
    ] {
        oncall(removal).expect(1, &["the last administrator (oncall)", OVERRIDE]);
    }
    oncall(&["role", "remove", "ops", OVERRIDE])
        .expect(0, &["warning: the cluster has no administrator"]);
    oncall(&["can-i", "admin"]).expect(4, &[]);
    secured.node.run(&["get", "a"]).expect(1, &["unauthenticated"]);
}

/// Regression test: the node's log had no record that authentication had been disabled.
#[test]
fn audit_log_records_when_authentication_is_enabled_and_disabled() {
    let directory = tempfile::tempdir().unwrap();
    let [endpoint, peers] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut serve = holdfast(&["serve", "--listen", &endpoint, "--peer-listen", &peers]);
    serve.args(["--slot-bytes", "8MiB", "--data"]).arg(directory.path().join("data"));
    let mut node = Process::spawn(serve.env("HOLDFAST_LOG", "audit=info").stderr(Stdio::piped()));
    let password = directory.path().join("password");
    std::fs::write(&password, "correct horse\n").unwrap();
    let password = password.to_str().unwrap();
    let connect = ["--endpoints", &endpoint, "--timeout", "60s"];
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", password];
    run(holdfast(&add).args(connect)).expect(0, &[]);
    let remove =
        ["user", "remove", "root", OVERRIDE, "--user", "root", "--password-file", password];
    run(holdfast(&remove).args(connect)).expect(0, &[]);
    node.signal(Signal::TERM);
    let log = node.read_stderr();
    let (_, later) = log.split_once("authentication is enabled").expect(&log);
    assert!(later.contains("authentication is disabled"), "{log}");
}
