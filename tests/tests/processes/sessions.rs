//! The session states that an application sees while the cluster is unreachable.

use std::time::Duration;

use client::SessionState;
use tests::cluster::Observe;

use super::{one_node, run};

/// The session's TTL. The client reports the session as in jeopardy when a third of the TTL is
/// left, and the paused node must respond again within that time.
const TTL: Duration = Duration::from_secs(9);

#[test]
fn session_is_in_jeopardy_while_the_cluster_is_paused_and_then_recovers() {
    run(async {
        let mut cluster = one_node();
        cluster.leader().await;
        let session = cluster.client().session(TTL, "worker").await.unwrap();
        assert_eq!(session.state(), SessionState::Safe);
        cluster.pause(1);
        assert_eq!(session.changed(&SessionState::Safe).await, SessionState::Jeopardy);
        cluster.resume(1);
        assert_eq!(session.changed(&SessionState::Jeopardy).await, SessionState::Safe);
        session.put("still", "here").await.unwrap();

        cluster.kill_all();
        assert_eq!(session.changed(&SessionState::Safe).await, SessionState::Jeopardy);
        let lost = session.changed(&SessionState::Jeopardy).await;
        assert!(lost.is_lost() && session.is_lost());
        assert_eq!(session.changed(&lost).await, lost, "a lost session never changes state");
    });
}
