//! Collects the wall clocks of the voters, and finds the time on which a majority agrees.
//!
//! A reading holds only for the link that carried it. It counts from its arrival, so a delayed
//! message makes a clock appear behind, and never ahead.

use std::collections::BTreeMap;

use engine::disk::Disk;
use raft::{Link, NodeId, VOTERS_MAX};
use state::RELEASE_0_2_LEVEL;
use support::quorum::majority;

use super::reading::Reading;
use crate::context::Context;
use crate::input::Outbox;

/// Two clocks agree if they differ by at most this much.
pub(super) const TOLERANCE_MS: u64 = 10_000;

/// What the clocks of the voters say about the time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// The clocks of a majority agree, and have all reached `ms`.
    Agreed { ms: u64 },
    /// The clocks of a majority have reached `ms`, but do not confirm each other.
    Disputed { ms: u64 },
    /// This node is the only voter.
    SoleVoter,
    /// Every connected majority includes a voter whose release does not report its clock.
    Unreported,
    /// This node is not connected to a majority.
    Unknown,
}

/// The last wall clock reading of each peer.
#[derive(Debug, Default)]
pub(super) struct PeerClocks {
    readings: BTreeMap<NodeId, (Link, Reading)>,
}

impl PeerClocks {
    pub(super) fn record(&mut self, peer: NodeId, link: Link, reading: Reading) {
        self.readings.insert(peer, (link, reading));
    }

    /// Compares the clocks of the voters, of which this node's shows `wall_ms`. During a membership
    /// change, the new voters count.
    pub(super) fn verdict(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        wall_ms: u64,
    ) -> Verdict {
        let (own, voters) = (cx.raft.id(), &cx.raft.membership().voters.ids);
        if *voters == [own] {
            return Verdict::SoleVoter;
        }
        let (mut clocks, mut known, mut unreported) = ([0; VOTERS_MAX], 0, 0);
        for &voter in voters {
            let reading = self.readings.get(&voter).filter(|it| cx.peers.link(voter) == Some(it.0));
            let peer_ms = reading.map(|(_, reading)| reading.ms_at(cx.now));
            if let Some(ms) = if voter == own { Some(wall_ms) } else { peer_ms } {
                (clocks[known], known) = (ms, known + 1);
            } else if let Some(level) = cx.peers.level(voter) {
                unreported += usize::from(level.min(cx.tuning.level_max) < RELEASE_0_2_LEVEL);
            }
        }
        judge(&mut clocks[..known], unreported, majority(voters.len()))
    }
}

fn judge(clocks: &mut [u64], unreported: usize, majority: usize) -> Verdict {
    clocks.sort_unstable();
    let groups = || clocks.windows(majority).rev();
    // A learner cannot tell whether the clock of a sole voter has jumped.
    let agrees = |group: &&[u64]| majority > 1 && group[majority - 1] - group[0] <= TOLERANCE_MS;
    match (groups().find(agrees), groups().next()) {
        (Some(group), _) => Verdict::Agreed { ms: group[0] },
        (None, Some(group)) => Verdict::Disputed { ms: group[0] },
        (None, None) if clocks.len() + unreported >= majority => Verdict::Unreported,
        (None, None) => Verdict::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use raft::Micros;

    use super::Verdict::{Agreed, Disputed, Unknown, Unreported};
    use super::*;
    use crate::simulated::member;
    use crate::testing::{Fixture, LINK};

    #[test]
    fn majority_agrees_on_the_latest_time_that_all_its_clocks_have_reached() {
        const FAR: u64 = 1_000_000;
        let cases: [(&[u64], _, _, _); 11] = [
            (&[7, 5, 6], 0, 2, Agreed { ms: 6 }),
            (&[5, FAR, 6], 0, 2, Agreed { ms: 5 }),
            (&[FAR, 0, FAR + 1], 0, 2, Agreed { ms: FAR }),
            (&[5, 6, 7, FAR, FAR], 0, 3, Agreed { ms: 5 }),
            (&[5, 5 + TOLERANCE_MS], 0, 2, Agreed { ms: 5 }),
            (&[5, 6 + TOLERANCE_MS], 1, 2, Disputed { ms: 5 }),
            (&[5, FAR, u64::MAX], 0, 2, Disputed { ms: FAR }),
            (&[5, 5, FAR, FAR], 0, 3, Disputed { ms: 5 }),
            (&[FAR], 0, 1, Disputed { ms: FAR }),
            (&[5], 1, 2, Unreported),
            (&[5], 1, 3, Unknown),
        ];
        for (clocks, unreported, majority, expected) in cases {
            assert_eq!(judge(&mut clocks.to_vec(), unreported, majority), expected, "{clocks:?}");
        }
    }

    #[test]
    fn only_the_readings_of_connected_voters_count() {
        let (mut node, mut clocks) = (Fixture::follower(), PeerClocks::default());
        let reading = Reading { ms: 5_000, taken: Micros(0) };
        node.peers.up(member(4), None, LINK, String::new());
        clocks.record(NodeId(4), LINK, reading);
        assert_eq!(clocks.verdict(&node.cx(), 9_000), Unknown);
        clocks.record(NodeId(2), LINK, reading);
        node.now = Micros(1_000_000);
        assert_eq!(clocks.verdict(&node.cx(), 9_000), Agreed { ms: 6_000 });
        node.peers.up(member(2), None, Link(7), String::new());
        assert_eq!(clocks.verdict(&node.cx(), 9_000), Unknown);
        node.peers.set_level(NodeId(2), Link(7), RELEASE_0_2_LEVEL - 1);
        assert_eq!(clocks.verdict(&node.cx(), 9_000), Unreported);
    }
}
