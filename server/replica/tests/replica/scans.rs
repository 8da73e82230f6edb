//! Paged reads of an old revision, which the leader must not compact.

use bytes::Bytes;
use replica::{HistoryLimits, Input};
use state::{CREDENTIAL_LEVEL, Command, Origin};

use crate::cluster::Cluster;

/// Regression: a backup through a follower failed, because only the follower knew which revision
/// the backup was reading, and the leader compacted it.
#[test]
fn leader_retains_the_revision_that_a_follower_serves() {
    let history = HistoryLimits { changes: 2, ..HistoryLimits::default() };
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.history = history);
    let follower = leader % 3 + 1;
    let level = |cluster: &mut Cluster| cluster.node(follower).state().read().level();
    cluster.run_until(|cluster| (level(cluster) >= CREDENTIAL_LEVEL).then_some(()));
    for number in 0..20 {
        let put = Command::Put { key: format!("key-{number}").into(), value: Bytes::new() };
        let request = cluster.propose(leader, Origin::NONE, &put);
        cluster.answer(leader, request);
    }
    cluster.push(follower, Input::Scan { revision: 10 });
    let oldest = |cluster: &mut Cluster| cluster.node(leader).state().read().oldest_revision();
    let oldest = cluster.run_until(|cluster| Some(oldest(cluster)).filter(|oldest| *oldest > 1));
    assert_eq!(oldest, 10);
}
