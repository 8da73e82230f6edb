//! What an operator sees of a node whose keys have reached `--memory-max`.

use kit::wait;
use serde_json::{Value, json};
use support::condition::Condition;

use crate::support::{Node, run_with_input, words};

/// Regression: `status` gave no warning while the node refused writes, and every lock failed.
#[test]
fn status_says_why_writes_are_refused_and_locks_still_work() {
    let node = Node::start_with(&["--memory-max", "256MiB"]);
    assert!(!node.text(&["status"]).contains("warning"));
    // Keys that share no prefix, with a TTL, take the most memory for each byte written.
    let mut batches = 0;
    let refusal = "warning: the cluster refuses writes that add data";
    // The node may accept more keys once it has returned temporary memory.
    wait::until("every report says that the memory is full", || {
        batches += 1;
        let prefix = format!("{batches}/{}/", "k".repeat(3_900));
        let put =
            json!({ "put_numbered": { "prefix": prefix, "value": "x", "ttl_ms": 3_600_000 } });
        let input = Value::from(vec![put; 200]).to_string();
        let is_refused = |_| {
            let written = run_with_input(&mut node.client(&["txn"]), input.as_bytes());
            written.stderr.contains("resource_exhausted")
        };
        if !(0..25).any(is_refused) {
            return false;
        }
        let status = node.text(&["status"]);
        let json = node.run(&words("status -o json")).json();
        let ready = node.run(&words("status --ready --timeout 500ms"));
        status.contains(refusal)
            && status.contains("on node 1, the memory for keys")
            && [Condition::GrowthRefused, Condition::OutOfMemory]
                .iter()
                .all(|it| node.cluster.shows(1, *it))
            && json[0]["out_of_memory"] == 1
            && json[0]["writes_refused"] == 1
            && ready.code == Some(5)
            && ready.stderr.contains("a member is out of memory")
    });
    node.run(&words("lock job -- true")).expect(0, &[]);
}
