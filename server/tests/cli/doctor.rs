//! Tests of `holdfast doctor`, including next to a running node.

use serde_json::Value;

use crate::support::{Dir, Node, holdfast, run};

fn check<'a>(report: &'a Value, name: &str) -> &'a Value {
    let checks = report["checks"].as_array().unwrap();
    checks.iter().find(|check| check["check"] == name).unwrap_or_else(|| panic!("{name}: {report}"))
}

#[test]
fn doctor_does_not_disturb_a_running_node() {
    let node = Node::start();
    node.put("city", "Berlin");
    let mut doctor = node.client(&["doctor", "-o", "json", "--listen", &node.endpoint]);
    doctor.args(["--endpoints", &node.endpoint, "--data"]).arg(node.directory());
    let report = run(&mut doctor).json();
    assert!(check(&report, "writes")["p50_us"].as_u64() > Some(0), "{report}");
    assert_eq!(check(&report, "encryption")["state"], "ok", "{report}");
    assert!(check(&report, "space")["free_bytes"].is_u64(), "{report}");
    assert!(
        check(&report, "port")["text"].as_str().unwrap().contains("in use by a node"),
        "{report}"
    );
    assert!(check(&report, "node")["clock_difference_ms"].is_u64(), "{report}");
    // Subdirectories are not listed, because the running node creates files in them.
    assert_eq!(Dir::names(&node.directory()), ["LOCK", "META", "ckpt", "seg"]);
    assert_eq!(node.run(&["get", "city"]).expect(0, &[]).stdout, b"Berlin\n");
}

#[test]
fn doctor_exits_with_1_if_a_node_could_not_run() {
    let rejected = run(&mut holdfast(&["doctor", "--data", "/proc/holdfast"]));
    assert_eq!(rejected.code, Some(1), "{rejected:?}");
    let bad: Vec<&str> = rejected.text().lines().filter(|line| line.starts_with("bad ")).collect();
    assert!(bad.iter().any(|line| line.contains("cannot write in /proc")), "{rejected:?}");
    let rejected = run(&mut holdfast(&["doctor", "--id", "0"])).expect(1, &[]);
    assert!(rejected.text().starts_with("bad      settings   --id: `0` is not"), "{rejected:?}");
}
