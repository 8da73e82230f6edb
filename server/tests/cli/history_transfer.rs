//! Replacements of members whose history is much larger than their current data.

use kit::wait;

use crate::support::{Cluster, layout};

/// Regression: `member replace` returned before the new node had the history, so replacing each
/// member in turn destroyed it.
#[test]
fn replacing_every_member_keeps_the_history() {
    let mut cluster = Cluster::start(layout(3).flags(["--history", "keep"]));
    let put = |cluster: &Cluster, value: &str| {
        cluster
            .run(1, &["put", "key", value, "-o", "json", "--timeout", "60s"])
            .expect(0, &[])
            .json()
    };
    let revision = put(&cluster, "old")["revision"].to_string();
    for _ in 0..60 {
        put(&cluster, &"x".repeat(100_000));
    }
    for id in 1..=3 {
        cluster.rejoin(id);
        let (other, name) = (id % 3 + 1, id.to_string());
        let replace = ["member", "replace", &name, "--timeout", "60s"];
        wait::until("the node is replaced", || cluster.run(other, &replace).code == Some(0));
        // The history must also be durable.
        cluster.kill(id);
        let fetches = cluster.log(id).matches("fetching the history").count();
        cluster.start_node(id);
        cluster.wait_until_ready(id);
        assert_eq!(cluster.log(id).matches("fetching the history").count(), fetches);
    }
    let old = cluster.run(1, &["get", "key", "--revision", &revision, "--timeout", "60s"]);
    assert_eq!(old.expect(0, &[]).text(), "old\n");
}
