//! Tests that a client can do everything through any single node, which forwards requests to the
//! leader.

use std::io::{self, Read};
use std::net::{TcpListener, TcpStream};
use std::thread;

use crate::support::{Cluster, layout, run};

/// Returns an address that closes every connection. The test's nodes advertise it, so that clients
/// cannot follow redirects to the leader.
fn closing_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || listener.incoming().for_each(drop));
    address
}

/// Returns the address of a balancer that sends a connection to a dead host, unless the client
/// keeps another such connection open. It then forwards the connection to `node`.
fn balancer_with_a_dead_host(node: String) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let is_open = |mut silent: &TcpStream| {
        let end = silent.read_to_end(&mut Vec::new());
        end.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    thread::spawn(move || {
        let mut silent = None;
        for client in listener.incoming().map(Result::unwrap) {
            if silent.as_ref().is_some_and(is_open) {
                let node = TcpStream::connect(&node).unwrap();
                let replies = (node.try_clone().unwrap(), client.try_clone().unwrap());
                for (mut from, mut to) in [(client, node), replies] {
                    thread::spawn(move || io::copy(&mut from, &mut to));
                }
            } else {
                client.set_nonblocking(true).unwrap();
                silent = Some(client);
            }
        }
    });
    address
}

/// Regression: a command with one address made one connection attempt at a time, and so waited for
/// the connect timeout whenever the balancer chose a dead host.
#[test]
fn commands_do_not_wait_for_a_dead_host_behind_a_balancer() {
    let cluster = Cluster::start(layout(1));
    let balancer = balancer_with_a_dead_host(cluster.endpoint(1));
    for command in [&["put", "key", "v"][..], &["get", "key", "--stale"], &["quota", "list"]] {
        let mut command = cluster.client(1, command);
        run(command.env("HOLDFAST_ENDPOINTS", &balancer).args(["--timeout", "30s"])).expect(0, &[]);
    }
}

#[test]
fn commands_work_with_the_address_of_any_one_node() {
    let cluster = Cluster::start(layout(3).flags(["--advertise", &closing_address()]));
    for id in 1..=3 {
        let tell = |arguments: &[&str]| cluster.run(id, arguments).expect(0, &[]);
        let (key, fence) = (format!("key-{id}"), "echo $HOLDFAST_FENCE");
        tell(&["put", &key, "v"]);
        assert_eq!(tell(&["get", &key]).text(), "v\n");
        assert_ne!(tell(&["lock", "job", "--", "sh", "-c", fence]).text(), "\n");
        tell(&["del", &key]);
        cluster.run(id, &["get", &key]).expect(3, &[]);
    }
}
