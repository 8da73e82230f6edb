//! Seeds that once failed, each with a description of the bug. A seed reproduces its bug only as
//! long as the simulator draws the same random numbers. Where a description names a dedicated test,
//! that test is the lasting protection.

use tests::sim::Profile;

use super::run_seed;

/// A simulator seed that once failed.
#[derive(Clone, Copy, Debug)]
struct Regression {
    /// The seed number.
    seed: u64,
    /// The name of the profile.
    profile: &'static str,
    /// What went wrong, why, and where the dedicated test is.
    #[expect(dead_code, reason = "only shown in the Debug output")]
    story: &'static str,
}

/// All regression seeds.
const ALL: &[Regression] = &[
    Regression {
        seed: 58,
        profile: "mixed",
        story: "a checkpoint failed on a full disk and was due again immediately, causing a busy \
                loop",
    },
    Regression {
        seed: 1019,
        profile: "mixed",
        story: "an entry committed before its frame was written was applied with the location of \
                the entry that it replaced; tested in engine/src/log/locations.rs",
    },
    Regression {
        seed: 21,
        profile: "chaos",
        story: "an acquire was applied after its proposer had lost leadership, so it waited in a \
                follower's lock queue and never got a response",
    },
    Regression {
        seed: 50,
        profile: "churn",
        story: "the only initial member was replaced; its successor had an empty log, considered \
                itself the only voter and became leader; tested in server/core/replica/src/bootstrap.rs",
    },
    Regression {
        seed: 24,
        profile: "churn",
        story: "a new node knew its leader's id from the initial membership, mistook the leader \
                for the replaced node and closed the link, so it never got the log; tested in \
                server/core/replica/src/peers.rs",
    },
    Regression {
        seed: 139,
        profile: "churn",
        story: "a node was down during its removal and a leader change; its links predated both, \
                so it never learned of its removal; tested in server/core/replica/src/peers.rs",
    },
    Regression {
        seed: 21,
        profile: "churn",
        story: "a learner that had been added was still listed as waiting, so the operator \
                mistook it for another node and replaced it; tested in server/core/replica/src/bootstrap.rs",
    },
    Regression {
        seed: 83,
        profile: "churn",
        story: "the oracle counted a message on a replaced link as contact with a leader, and \
                rejected a valid vote",
    },
    Regression {
        seed: 12,
        profile: "ruin",
        story: "the newest segment's header was corrupt and one bad read hid the durability \
                watermarks after it, so the log opened without that segment; tested in \
                engine/tests/log/silent_faults.rs",
    },
    Regression {
        seed: 10,
        profile: "churn",
        story: "all nodes were killed before a new member learned that it had been added; it was \
                listed as waiting for an id already in use, and the operator removed it; tested \
                in server/core/replica/tests/replica/main.rs",
    },
    Regression {
        seed: 1777,
        profile: "mixed",
        story: "a new member learned the membership after it had changed: it knew only the \
                initial members, was linked to another new node, and never got the log; tested in \
                server/core/replica/src/bootstrap.rs",
    },
    Regression {
        seed: 111,
        profile: "ruin",
        story: "a segment's first write was lost and the older checkpoint was corrupt; the log \
                began in the previous segment of that slot, which was not searched for durability \
                watermarks, and ended before the lost segment; tested in engine/tests/log/silent_faults.rs",
    },
    Regression {
        seed: 492,
        profile: "mixed",
        story: "a node received its leader's message, a transfer vote and a vote of a later term \
                all at once; the oracle rejected the last vote as if the old leader were still in \
                place",
    },
    Regression {
        seed: 694,
        profile: "mixed",
        story: "two nodes were removed while down and stayed linked to each other, so neither \
                searched for a member that could report their removal; tested in \
                server/core/replica/src/bootstrap.rs",
    },
    Regression {
        seed: 712,
        profile: "mixed",
        story: "a removed node knew only other removed nodes and waited forever; it cannot learn \
                of its removal, so the simulator no longer requires that",
    },
    Regression {
        seed: 48,
        profile: "churn",
        story: "a new member restarted before it got the log and forgot which node had admitted \
                it; its leader had the larger id and did not dial; tested in \
                server/core/replica/src/bootstrap.rs",
    },
    Regression {
        seed: 50_363,
        profile: "mixed",
        story: "a node added after its last checkpoint and removed later in its log did not \
                campaign after a restart, although no other node could be elected without it",
    },
    Regression {
        seed: 2_000_269,
        profile: "churn",
        story: "a new node caught up on a full disk, could not persist the end of its recovery, \
                and exited; tested in server/core/replica/tests/replica/recovery.rs",
    },
    Regression {
        seed: 65_291_702_137_395,
        profile: "rot",
        story: "the cache of recent frames was exactly full while a maximum-size frame was in \
                flight; the memory check had omitted the buffer's alignment block",
    },
    Regression {
        seed: 158_478_645_364_048,
        profile: "ruin",
        story: "the only node acknowledged a put after a memory bit flip and never reopened its \
                corrupt log; the checker missed the put because it records no changes from such a \
                node",
    },
    Regression {
        seed: 910_008,
        profile: "access",
        story: "a token's expiry shared the timestamp of the preceding revision, and the checker \
                reported it as early; tested in tests/src/sim/access.rs",
    },
    Regression {
        seed: 1025,
        profile: "disk",
        story: "the simulator cut off one of three voters after another had discarded its data, \
                and then expected a quorum",
    },
    Regression {
        seed: 296_356_237_938,
        profile: "sites",
        story: "the leader took rejected probes for failed installs, and canceled every snapshot \
                offer; tested in raft/tests/catch_up.rs",
    },
    Regression {
        seed: 79_279_744_154,
        profile: "chaos",
        story: "the simulator made a voter discard its data after the faults had ended, although \
                the lasting partition left no quorum without that voter",
    },
    Regression {
        seed: 79_279_745_252,
        profile: "partition",
        story: "a new leader waited for its first replies as long as for its votes, which the \
                checker did not allow; tested in tests/src/sim/oracle/tests.rs",
    },
    Regression {
        seed: 930_102_781,
        profile: "churn",
        story: "the operator wiped the last copy of the feed, and did not compact as the refusal \
                to remove that member advised",
    },
    Regression {
        seed: 78_726_142_829,
        profile: "rot",
        story: "a watcher's application kept stalling after the faults had ended, and so used up \
                the time for catching up",
    },
    Regression {
        seed: 1_015_503_049_656,
        profile: "logs",
        story: "two voters dropped the same changes on full disks; the simulator cut off the \
                third, and still expected a watch to get those changes",
    },
    Regression {
        seed: 1_799_138_769,
        profile: "mixed",
        story: "an injected bit flip in a key's lease decided a transaction on one node, and the \
                checker expected that node's watchers to get the events of the intact nodes",
    },
    Regression {
        seed: 1_799_173_099,
        profile: "clocks",
        story: "a follower with a full disk purged the first entries of a write that was only \
                partly durable, and failed an assertion of Raft",
    },
    Regression {
        seed: 1_799_173_273,
        profile: "chaos",
        story: "a watch kept its long poll on a node that was cut off, although its progress poll \
                had found events on the new leader",
    },
];

#[test]
#[ignore = "takes a minute; scripts/soak runs it"]
fn regression_seeds_pass() {
    for regression in ALL {
        eprintln!("{regression:?}");
        run_seed(Profile::by_name(regression.profile).unwrap(), regression.seed);
    }
}
