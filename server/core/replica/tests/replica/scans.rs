//! Paged reads of an old revision, which the leader must not compact.

use bytes::Bytes;
use replica::{HistoryLimits, Input};
use state::{CREDENTIAL_LEVEL, Command};

use crate::cluster::Cluster;

/// Regression: a backup through a follower failed, because only the follower knew which revision
/// the backup was reading, and the leader compacted it.
#[test]
fn leader_retains_the_revision_that_a_follower_serves() {
    let history = HistoryLimits { changes: 2, ..HistoryLimits::default() };
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.history = history);
    let follower = leader % 3 + 1;
    cluster.await_state(follower, |state| state.level() >= CREDENTIAL_LEVEL);
    for number in 0..20 {
        let put = Command::Put { key: format!("key-{number}").into(), value: Bytes::new() };
        cluster.execute(leader, &put);
    }
    cluster.push(follower, Input::Scan { revision: 10 });
    let oldest = |cluster: &mut Cluster| cluster.node(leader).state().read().oldest_revision();
    let oldest = cluster.run_until(|cluster| Some(oldest(cluster)).filter(|oldest| *oldest > 1));
    assert_eq!(oldest, 10);
}
