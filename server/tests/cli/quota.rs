//! Tests of `holdfast quota`, and of quotas in monitoring, backups and imports.

use kit::cluster::Port;
use serde_json::{Value, json};
use support::condition::Condition;

use crate::support::archive::Archive;
use crate::support::http::{get, get_console};
use crate::support::{Node, PASSWORD, assert_contains, assert_line, words};

/// Returns the scope, the limits and the usage of each quota.
pub(crate) fn quotas(node: &Node) -> Vec<Value> {
    let listed = node.run(&words("quota list -o json")).expect(0, &[]).json();
    let fields = ["prefix", "znode", "keys_max", "bytes_max", "keys", "bytes"];
    let row = |quota: &Value| fields.iter().map(|field| quota[field].clone()).collect();
    listed["quotas"].as_array().unwrap().iter().map(row).collect()
}

#[test]
fn quota_is_set_enforced_monitored_and_removed() {
    let (mut node, admin) = Node::listening(Port::Admin, &[]);
    node.put("tenant/a", "12");
    let set = node.text(&words("quota set --prefix tenant/ --keys 1 --bytes 1KiB"));
    assert_line(&set, &["prefix", "tenant/", "1 of 1", "10 B of 1 KiB", "100%"]);
    assert_eq!(node.text(&words("quota list")), set);
    let rejected = ["resource_exhausted", "`tenant/` uses 1 of 1 keys", "holdfast quota set"];
    node.run(&words("put tenant/b 1")).expect(1, &rejected);
    assert!(node.cluster.shows(1, Condition::QuotaExceeded));
    assert!(node.cluster.has_metric(1, "holdfast_writes_refused 0"));
    assert_eq!(node.text(&["count"]), "1\n");

    let (id, (_, metrics)) = (set.split_whitespace().last().unwrap(), get(&admin, "/metrics"));
    for (name, value) in [("keys", 1), ("bytes_max", 1_024), ("rejections_total", 1)] {
        assert_contains(&metrics, &[&format!("holdfast_quota_{name}{{quota=\"{id}\"}} {value}\n")]);
    }
    assert!(!metrics.contains("tenant"), "{metrics}");
    let top = node.text(&words("top --once"));
    assert_line(&top, &["tenant/", "100%"]);
    assert_line(&top, &["native", "127.0.0.1:"]);

    node.run(&words("quota set --prefix tenant/")).expect(2, &["--keys"]);
    node.run(&words("quota set --znode app --keys 1")).expect(2, &["not a valid znode path"]);
    node.run(&words("quota remove --prefix tenant")).expect(3, &["has no quota"]);
    node.run(&words("quota remove --prefix tenant/")).expect(0, &[]);
    node.put("tenant/b", "1");
    let log = node.stop();
    assert_line(&log, &["audit", "set the quota on prefix `tenant/` to 1 keys and 1024 bytes"]);
    assert_line(&log, &["audit", "removed the quota on prefix `tenant/`"]);
}

/// Regression: `quota set --keys` removed the limit on bytes, and the reverse.
#[test]
fn omitted_limit_is_kept_and_none_removes_one() {
    let node = Node::start();
    let set = |flags: &str, code| {
        node.run(&words(&format!("quota set --prefix t/ {flags}"))).expect(code, &[]);
        quotas(&node)[0].as_array().unwrap()[2..4].to_vec()
    };
    assert_eq!(set("--bytes 7", 0), [json!(null), json!(7)]);
    assert_eq!(set("--keys 0", 0), [json!(0), json!(7)]);
    assert_eq!(set("--bytes 9", 0), [json!(0), json!(9)]);
    assert_eq!(set("--keys none", 0), [json!(null), json!(9)]);
    assert_eq!(set("--bytes none", 2), [json!(null), json!(9)]);
    assert_eq!(set("--keys 3 --bytes none", 0), [json!(3), json!(null)]);
}

#[test]
fn only_an_administrator_sees_quotas_and_clients() {
    let (node, admin) = Node::listening(Port::Admin, &[]);
    node.run(&words("quota set --prefix secret/ --keys 5")).expect(0, &[]);
    node.add_root();
    node.run_as("root", &words("role grant app read,write --prefix secret/")).expect(0, &[]);
    node.add_user("ann", "app");
    for command in ["list", "set --prefix secret/ --keys 9", "remove --prefix secret/"] {
        node.run_as("ann", &words(&format!("quota {command}"))).expect(1, &["permission_denied"]);
    }
    let top = node.run_as("ann", &words("top --once")).expect(0, &[]);
    assert!(top.text().contains("only to an administrator") && !top.text().contains("secret"));
    let top = node.run_as("root", &words("top --once -o json")).expect(0, &[]).json();
    assert_eq!(top[0]["quotas"][0]["prefix"], "secret/");
    let is_active = |it: &Value| it["user"] == "root" && it["bytes_per_second"].as_u64() > Some(0);
    assert!(top[0]["clients"].as_array().unwrap().iter().any(is_active), "{top}");
    for page in ["quotas", "clients"] {
        assert_eq!(get_console(&admin, page, &format!("ann:{PASSWORD}")).0, 403);
        let (status, body) = get_console(&admin, page, &format!("root:{PASSWORD}"));
        assert!(status == 200 && body[page][0].is_object(), "{body}");
    }
}

#[test]
fn backups_restore_quotas_after_the_data_that_exceeds_them() {
    let (source, archive) = (Node::start(), Archive::new());
    let agent = archive.follow(&source, &[]);
    source.put("t/a", "1");
    agent.wait_for(source.put("t/b", "2"));
    source.run(&words("quota set --prefix t/ --keys 1")).expect(0, &["already exceeds"]);
    source.run(&words("quota set --znode /app --bytes 7")).expect(0, &[]);
    agent.wait_for(source.put("last", "3"));
    let expected = [json!(["t/", null, 1, null, 2, 8]), json!([null, "/app", null, 7, 0, 0])];

    let (from_file, from_archive) = (Node::start(), Node::start());
    from_file.run(&words("quota set --prefix t/ --keys 0")).expect(0, &[]);
    from_file.restore(&source.save(), &["--without-users"]).expect(0, &[]);
    from_archive.run(&["backup", "restore", &archive.url()]).expect(0, &[]);
    for node in [from_file, from_archive] {
        assert_eq!(quotas(&node), expected);
        node.run(&words("put t/c 1")).expect(1, &["quota exceeded"]);
    }
}
