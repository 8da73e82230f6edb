//! Tests of a node at its limit on open files.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use client::{Client, ClientOptions, KeyRange};
use kit::cluster::Site;
use kit::wait;
use protocol::ErrorCode;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use support::condition::Condition;

use crate::support::{Node, layout};

const SMALL_FILES: [&str; 4] = ["--slot-bytes", "1MiB", "--value-bytes-max", "160KiB"];

/// Starts each node with this limit on open files.
struct Limited(u64);

impl Site for Limited {
    fn command(&self, _id: u64, program: &Path) -> Command {
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!(r#"ulimit -n {}; exec "$0" "$@""#, self.0)).arg(program);
        command
    }
}

fn limited(limit: u64) -> Node {
    Node::of(layout(1).at(Arc::new(Limited(limit))).flags(SMALL_FILES))
}

async fn put(client: &Client, number: u64) -> Result<u64, client::Error> {
    client.put(format!("key/{number}"), vec![7; 150_000]).await
}

/// Puts keys until the node rejects new data.
fn fill(node: &Node) {
    node.with_client(ClientOptions::default(), async |client| {
        for number in 0.. {
            if let Err(error) = put(&client, number).await
                && error.code() == ErrorCode::ResourceExhausted
            {
                assert!(error.to_string().contains("no file descriptors"), "{error}");
                break;
            }
        }
    });
}

fn check_deletes_make_room(node: &Node) {
    node.with_client(ClientOptions::default(), async |client| {
        client.with_timeout(wait::TIMEOUT).delete_range(KeyRange::prefix("key/")).await.unwrap();
    });
    // Three log files' worth.
    for number in 0..20 {
        wait::until("the node accepts data", || {
            node.with_client(ClientOptions::default(), async |it| put(&it, number).await.is_ok())
        });
    }
}

fn connect(node: &Node, count: usize) -> Vec<TcpStream> {
    (0..count).map(|_| TcpStream::connect(&node.endpoint).unwrap()).collect()
}

fn set_limit(node: &Node, current: u64, maximum: u64) {
    let pid = Pid::from_raw(node.cluster.pid(1).unwrap().cast_signed());
    let limit = Rlimit { current: Some(current), maximum: Some(maximum) };
    prlimit(pid, Resource::Nofile, limit).unwrap();
}

/// Regression: clients and log files each got most of the limit. Together they left no descriptor
/// for probes, administrators and the checkpoints that free log files.
#[test]
fn full_log_and_all_clients_leave_descriptors_for_probes_and_checkpoints() {
    let node = limited(300);
    node.cluster.wait_for_metric(1, "holdfast_connections_max 44");
    fill(&node);
    // The first rejections may only mean that the node is still freeing its log.
    let mut number = 1_000_000;
    wait::until("the condition is shown", || {
        number += 1;
        node.with_client(ClientOptions::default(), async |it| put(&it, number).await.is_err())
            && node.cluster.shows(1, Condition::OutOfDescriptors)
    });
    let _clients = connect(&node, 200);
    assert!(node.cluster.page(1, "/livez").is_some());
    node.run(&["status"]).expect(0, &[]);
    check_deletes_make_room(&node);
    let log = node.cluster.log(1);
    assert!(log.contains("the log files have reached the limit on open files"), "{log}");
    assert!(!log.contains("cannot accept") && !log.contains("the disk is full"), "{log}");
}

/// Release 0.1.5 let the log files take all but 64 descriptors of a small limit.
#[test]
fn log_that_exceeds_its_share_opens_and_recovers() {
    let mut node = limited(300);
    fill(&node);
    node.kill();
    let files = std::fs::read_dir(node.directory().join("seg")).unwrap().count() as u64;
    let layout = node.cluster.layout_mut();
    *layout = layout.clone().at(Arc::new(Limited(files + 64)));
    node.start_without_waiting();
    wait::until("the node serves reads", || node.run(&["get", "key/0"]).code == Some(0));
    check_deletes_make_room(&node);
}

/// Regression: each listener logged 20 warnings per second.
#[test]
fn failing_listener_warns_once() {
    let node = limited(300);
    set_limit(&node, 1, 300);
    let _clients = connect(&node, 1);
    node.cluster.wait_for_log(1, "cannot accept a connection");
    // The listener retries many times while this command waits.
    node.run(&["get", "key", "--timeout", "500ms"]).expect(5, &[]);
    set_limit(&node, 300, 300);
    wait::until("the node accepts clients", || node.run(&["count"]).code == Some(0));
    let log = node.cluster.log(1);
    let warnings: Vec<_> = log.lines().filter(|line| line.contains("cannot accept")).collect();
    assert!(warnings.len() <= 2 && warnings[0].contains("port="), "{log}");
}
