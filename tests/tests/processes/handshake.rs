//! The protocol versions that a node accepts in the native handshake.

use client::{Certainty, Connection, ErrorCode};
use protocol::Hello;

use super::{one_node, ready, run};

#[test]
fn node_accepts_clients_of_0_1_6_and_tells_older_ones_to_upgrade() {
    run(async {
        let cluster = one_node();
        ready(&cluster).await;
        let connect = async |version_min, version_max| {
            let hello = Hello { version_min, version_max, ..Hello::new("test") };
            Connection::connect(&cluster.endpoint(1), &hello).await
        };
        for (min, max) in [(1, 10), (8, 10), (10, 11)] {
            assert_eq!(connect(min, max).await.unwrap().welcome().version, max);
        }
        for (min, max) in [(1, 1), (1, 9), (8, 9)] {
            let error = connect(min, max).await.unwrap_err();
            assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
            assert_eq!(error.certainty(), Certainty::NotDone);
            assert!(error.to_string().contains("upgrade the client to release 0.1.6"), "{error}");
        }
    });
}
