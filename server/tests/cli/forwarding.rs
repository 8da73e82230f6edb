//! Tests that a client can do everything through any single node, which forwards requests to the
//! leader.

use std::net::TcpListener;
use std::thread;

use crate::support::{Cluster, layout};

/// Returns an address that closes every connection. The test's nodes advertise it, so that clients
/// cannot follow redirects to the leader.
fn closing_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || listener.incoming().for_each(drop));
    address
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
