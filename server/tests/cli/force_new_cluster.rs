//! Tests of quorum loss, and of the recovery from it.

use engine::disk::open::{Backend, open_disk};
use kit::wait;
use service::CertificateRule;
use support::clock::Clock;

use crate::support::{Cluster, Process, dead_endpoint, holdfast, layout, run, words};

fn fencing_token(cluster: &Cluster) -> u64 {
    let printed = cluster.run(1, &["lock", "job", "--", "sh", "-c", "echo $HOLDFAST_FENCE"]);
    printed.expect(0, &[]).text().trim().parse().unwrap()
}

#[test]
fn last_surviving_node_forms_a_new_cluster_that_others_join() {
    let mut cluster = Cluster::start(layout(3));
    cluster.run(1, &["put", "kept", "yes"]).expect(0, &[]);
    let token = fencing_token(&cluster);
    cluster.kill_all();

    let mut force = holdfast(&["member", "force-new-cluster"]);
    run(force.arg(cluster.data(1))).expect(1, &["would abandon the cluster", "--yes"]);
    run(force.arg("--yes")).expect(0, &[]);
    // Without this mark, 0.1.6 would let a certificate be a different user on each port.
    let (disk, _) = open_disk(&cluster.data(1), Backend::Syscall).unwrap();
    let incarnation = engine::read_meta(disk, &cluster.data(1)).unwrap().incarnation;
    assert_eq!(CertificateRule::mark_unified(incarnation), incarnation);

    // Restart the survivor with its original settings.
    cluster.start_node(1);
    let get = ["get", "kept", "--timeout", "60s"];
    assert_eq!(cluster.run(1, &get).expect(0, &[]).text(), "yes\n");
    assert!(fencing_token(&cluster) > token + (1 << 40));

    cluster.rejoin(2);
    cluster.change_members(&["member", "add", "2"]);
    assert_eq!(cluster.run(2, &get).expect(0, &[]).text(), "yes\n");
}

/// Regression: while one of its endpoints was down, a command of the old cluster waited forever.
#[test]
fn running_command_exits_and_names_the_new_cluster() {
    let mut cluster = Cluster::start(layout(1));
    cluster.run(1, &["put", "key", "old"]).expect(0, &[]);
    let endpoints = format!("{},{}", cluster.endpoint(1), dead_endpoint());
    let mut watch = cluster.client(1, &["watch", "key", "--now"]);
    let mut watch = Process::piped(watch.env("HOLDFAST_ENDPOINTS", endpoints));
    watch.read_line();
    cluster.kill_all();

    let mut force = holdfast(&["member", "force-new-cluster", "--yes", "--output", "json"]);
    let created = run(force.arg(cluster.data(1))).expect(0, &[]).json();
    cluster.start_node(1);
    wait::until("the command exits", || watch.0.try_wait().unwrap().is_some());
    watch.finish().expect(1, &[created["cluster"].as_str().unwrap(), "restart the client"]);
}

/// Regression test: without a quorum, `backup save` waited for 60 s and `watch --revision` for 36
/// s, regardless of `--timeout`.
#[test]
fn long_running_commands_time_out_if_started_during_an_outage() {
    let mut cluster = Cluster::start(layout(3));
    cluster.run(1, &["put", "key", "value"]).expect(0, &[]);
    cluster.kill(2);
    cluster.kill(3);
    let begun = Clock::start();
    let commands = ["backup save file", "watch --revision 2", "watch", "tail --from 2"]
        .map(|line| Process::piped(cluster.client(1, &words(line)).args(["--timeout", "1s"])));
    for command in commands {
        command.finish().expect(5, &["request timed out ("]);
    }
    assert!(begun.now().0 < 30_000_000, "{:?}", begun.now());
}
