//! Tests recovery from quorum loss: the last of three nodes forms a new cluster, and another node
//! joins it.

use rustix::process::Signal;

use crate::machines::Machines;
use crate::support::{Process, holdfast, run};

fn fencing_token(machines: &Machines) -> u64 {
    let printed = machines.run(0, &["lock", "job", "--", "sh", "-c", "echo $HOLDFAST_FENCE"]);
    printed.expect(0, &[]).text().trim().parse().unwrap()
}

#[test]
#[ignore = "long: scripts/soak runs it"]
fn last_surviving_node_forms_a_new_cluster_that_others_join() {
    let mut machines = Machines::three();
    let mut nodes: Vec<Process> = (0..3).map(|index| machines.start(index, &[])).collect();
    machines.run(0, &["put", "kept", "yes", "--timeout", "60s"]).expect(0, &[]);
    let token = fencing_token(&machines);
    for node in &mut nodes {
        node.signal(Signal::KILL);
        node.wait();
    }

    let dir = machines.machines[0].data.path().to_str().unwrap();
    run(&mut holdfast(&["member", "force-new-cluster", dir]))
        .expect(1, &["would abandon the cluster", "--yes"]);
    run(&mut holdfast(&["member", "force-new-cluster", "--yes", dir])).expect(0, &[]);

    // Restart the survivor with its original settings.
    let _survivor = machines.start(0, &[]);
    assert_eq!(
        machines.run(0, &["get", "kept", "--timeout", "60s"]).expect(0, &[]).text(),
        "yes\n"
    );
    assert!(fencing_token(&machines) > token + (1 << 40));

    machines.machines[1].data = tempfile::tempdir().unwrap();
    let _joined = machines.start(1, &["--join"]);
    // Build a `member add` call to retry. The command is rejected until node 2 has contacted the
    // leader.
    let add = |_| machines.run(0, &["member", "add", "2", "--timeout", "60s"]);
    let added = (0..1000).map(add).find(|added| added.code != Some(1));
    added.expect("node 2 contacts the leader within 500 ms").expect(0, &[]);
    assert_eq!(
        machines.run(1, &["get", "kept", "--timeout", "60s"]).expect(0, &[]).text(),
        "yes\n"
    );
}
