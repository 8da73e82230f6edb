//! Tests of the protection against removing the last administrator.

use super::start;
use crate::support::{Node, assert_line};

const OVERRIDE: &str = "--allow-no-admin";

/// Regression test: removing the only user disabled authentication, with exit code 0 and no output.
/// The node's log had no record of it either.
#[test]
fn removing_the_last_user_needs_a_flag_warns_and_is_audited() {
    let mut node = start();
    let root = |arguments: &[&str]| node.run_as("root", arguments);
    root(&["user", "remove", "root"])
        .expect(1, &["disable authentication", "--initial-admin", OVERRIDE]);
    node.run(&["get", "app/a"]).expect(1, &["unauthenticated"]);
    root(&["user", "remove", "root", OVERRIDE])
        .expect(0, &["warning: authentication is now disabled", "--initial-admin"]);
    node.run(&["get", "app/a"]).expect(0, &[]);
    let log = node.stop();
    let (_, later) = log.split_once("authentication is enabled").expect(&log);
    assert_line(later, &["audit", "authentication is disabled"]);
}

/// Regression test: the check that protects the last administrator counted only users with the role
/// `admin`. Also, `role revoke` and `role remove` skipped the check.
#[test]
fn every_way_to_remove_the_last_administrator_needs_the_flag() {
    let node = Node::start();
    let anonymous = |arguments: &[&str]| node.run(arguments).expect(0, &[]);
    // While authentication is disabled, removing the only user needs no override flag.
    anonymous(&["user", "add", "app", "--no-password"]);
    assert_eq!(anonymous(&["user", "remove", "app"]).stderr, "");

    anonymous(&["role", "grant", "ops", "read,admin", "--all"]);
    anonymous(&["user", "add", "oncall", "--role", "ops", "--no-password"]);
    node.files().write("token", anonymous(&["user", "token", "oncall"]).text());
    anonymous(&["user", "add", "root", "--role", "admin", "--no-password"]);
    let login = ["--token-file", "token"];
    let oncall = |arguments: &[&str]| node.run(&[arguments, &login].concat());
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
    node.run(&["get", "a"]).expect(1, &["unauthenticated"]);
}
