//! Seeds that failed once, each with its story. A seed replays its schedule only as long as the simulator draws the
//! same numbers; what a bug needs to come back is kept by the test that its story names.

/// One seed that failed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Regression {
    /// Which.
    pub seed: u64,
    /// With which profile.
    pub profile: &'static str,
    /// What went wrong, why, and where its own test is.
    #[expect(dead_code, reason = "for people, and for the text of a failure")]
    pub story: &'static str,
}

/// All of them.
pub(crate) const ALL: &[Regression] = &[
    Regression {
        seed: 58,
        profile: "mixed",
        story: "a full disk refused a checkpoint, which was due again at once: the loop turned without ever waiting",
    },
    Regression {
        seed: 1019,
        profile: "mixed",
        story: "an entry that waited for its frame was committed, and applied with the place of the entry that it \
                replaced; its test is in engine/src/log/places.rs",
    },
    Regression {
        seed: 21,
        profile: "chaos",
        story: "an acquire was committed, and applied when the leadership that had proposed it was over: it waited for \
                the lock in a queue of a follower, which nobody answers",
    },
    Regression {
        seed: 50,
        profile: "churn",
        story: "the founder of a cluster of one was replaced; its successor had an empty log, took itself for the only voter \
                and led; its test is in server/src/founding.rs",
    },
    Regression {
        seed: 24,
        profile: "churn",
        story: "a new node knew its leader's id from the founding membership, took the leader for the node that had been \
                replaced, and closed the link: it never got the log; its test is in server/src/replica/peers.rs",
    },
    Regression {
        seed: 139,
        profile: "churn",
        story: "a node was away while it was removed, and its leader changed: its links were older than that, nobody told \
                it, and it took itself for a member for ever; its test is in server/src/replica/peers.rs",
    },
    Regression {
        seed: 21,
        profile: "churn",
        story: "a learner that had been let in was listed as waiting, so its operator took it for another node and replaced \
                it; its test is in server/src/founding.rs",
    },
    Regression {
        seed: 83,
        profile: "churn",
        story: "the oracle took what came over a link that had been replaced for word of a leader, and objected to a vote",
    },
    Regression {
        seed: 12,
        profile: "ruin",
        story: "the header of the newest segment had rotted, and one wrong reading hid the promises behind it: the log \
                opened as if the segment had never been; its test is in engine/tests/log/lies.rs",
    },
    Regression {
        seed: 10,
        profile: "churn",
        story: "a node had been let in and all were killed before it knew: it was listed as waiting for a place that another \
                one has, and its operator took it out; its test is in server/tests/replica/main.rs",
    },
    Regression {
        seed: 1777,
        profile: "mixed",
        story: "a node was let in, and heard of the members when they had changed: it knew the founders alone, was linked \
                with another new node, and was never fed; its test is in server/src/founding.rs",
    },
    Regression {
        seed: 111,
        profile: "ruin",
        story: "the first write of a segment was lost, and the older checkpoint rotted: the log began in the old life of that very \
                slot, which was not searched for promises then, and ended before the lost segment; its test is in \
                engine/tests/log/lies.rs",
    },
    Regression {
        seed: 492,
        profile: "mixed",
        story: "what a node had missed came all at once: its leader, the vote by which that one handed over, and the vote of a later \
                term; the oracle objected to the last, as if the leader still led",
    },
    Regression {
        seed: 694,
        profile: "mixed",
        story: "two nodes were removed while they were away, and had each other: neither looked for anybody who could tell \
                them; its test is in server/src/founding.rs",
    },
    Regression {
        seed: 712,
        profile: "mixed",
        story: "a removed node knew nobody but others that were gone, and waited for ever: nobody can tell it, and the simulator \
                no longer asks for that",
    },
    Regression {
        seed: 48,
        profile: "churn",
        story: "a node was let in, started anew before it was fed, and had forgotten who told it; its leader had the larger id \
                and did not call; its test is in server/src/founding.rs",
    },
    Regression {
        seed: 50_363,
        profile: "mixed",
        story: "after a start, a node whose log removes it, and that had been let in after its last checkpoint, did not stand, \
                though nobody else could be elected without it",
    },
    Regression {
        seed: 2_000_269,
        profile: "churn",
        story: "a new node had caught up on a full disk: it could not write that its doubt was over, and its process ended; \
                its test is in server/tests/replica/doubt.rs",
    },
    Regression {
        seed: 65_291_702_137_395,
        profile: "rot",
        story: "the recent frames were full to the byte beside a frame of the largest size in flight; the bound of the check \
                had left out the block by which its buffer is aligned",
    },
    Regression {
        seed: 158_478_645_364_048,
        profile: "ruin",
        story: "the only node answered a put after its memory had flipped, and never opened its damaged log again; the check \
                missed the put among the changes, which it does not learn from such a node",
    },
];
