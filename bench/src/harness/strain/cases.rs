//! The list of misbehaving clients.

use std::fmt;

use super::scene::Play;
use super::wire::Api;

mod connections;
mod memory;
mod traffic;
mod work;

const ALL: &[Api] = &[Api::Native, Api::Etcd, Api::Gateway, Api::Zookeeper];
/// The APIs that can have many requests in flight on one connection.
const PIPELINED: &[Api] = &[Api::Native, Api::Etcd, Api::Zookeeper];
/// The APIs with key ranges and revisions.
const KEYS: &[Api] = &[Api::Native, Api::Etcd];
const ETCD: &[Api] = &[Api::Etcd];
const ZOOKEEPER: &[Api] = &[Api::Zookeeper];

/// One way to misbehave.
pub(super) struct Case {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// The APIs that can express it.
    pub(super) apis: &'static [Api],
    pub(super) setup: Setup,
    pub(super) goal: Goal,
    pub(super) play: Play,
}

/// The configuration of a case's nodes. All but the default limit memory to 256 MiB.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    Default,
    Small,
    Users,
    FewConnections,
    FewConnectionsAndUsers,
}

/// What a case requires in addition to undisturbed quiet clients.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// Nothing more; the node may refuse the misbehaving client.
    Isolation,
    /// The node serves the demanding client too.
    Served,
    /// The longest pause of the quiet clients barely grows.
    Pause,
    /// The quiet clients stay fast, and barely slow the bulk writer.
    Bulk,
    /// The quiet clients may wait while the nodes apply one costly transaction, but not for
    /// several.
    OneStep,
}

impl Setup {
    pub(super) fn flags(self) -> &'static [&'static str] {
        match self {
            Setup::Default => &[],
            Setup::Small | Setup::Users => &["--memory-max=256MiB"],
            Setup::FewConnections | Setup::FewConnectionsAndUsers => {
                &["--memory-max=256MiB", "--connections-max=500"]
            }
        }
    }

    pub(super) fn memory_mib_max(self) -> Option<u64> {
        (self != Setup::Default).then_some(256)
    }

    pub(super) fn has_users(self) -> bool {
        matches!(self, Setup::Users | Setup::FewConnectionsAndUsers)
    }
}

impl fmt::Display for Setup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags =
            if *self == Setup::Default { "defaults".into() } else { self.flags().join(" ") };
        write!(f, "{flags}{}", if self.has_users() { ", authentication" } else { "" })
    }
}

pub(super) const CASES: &[Case] = &[
    Case {
        name: "bulk-writer",
        about: "16 × 4,000 puts of 1 KiB in flight",
        apis: PIPELINED,
        setup: Setup::Default,
        goal: Goal::Bulk,
        play: |scene| Box::pin(traffic::bulk_writer(scene)),
    },
    Case {
        name: "bulk-writer-small-node",
        about: "The same on small nodes",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::bulk_writer_alone(scene)),
    },
    Case {
        name: "large-values",
        about: "16 × 8 puts of 1 MB in flight",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::large_values(scene)),
    },
    Case {
        name: "large-transactions",
        about: "8 × 4 transactions of the largest common size in flight",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::large_transactions(scene)),
    },
    Case {
        name: "greedy-reader",
        about: "16 × 4,000 gets in flight",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::greedy_reader(scene)),
    },
    Case {
        name: "list-storm",
        about: "32 clients list 50,000 keys in a loop",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::list_storm(scene)),
    },
    Case {
        name: "watch-fanout",
        about: "500 clients watch a key that changes continuously",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::watch_fanout(scene)),
    },
    Case {
        name: "history-replay",
        about: "50 clients watch 50,000 old changes in a loop",
        apis: KEYS,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(traffic::history_replay(scene)),
    },
    Case {
        name: "idle-watches",
        about: "320 clients set 4,000 watches each",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::idle_watches(scene)),
    },
    Case {
        name: "many-watches",
        about: "10 million ZooKeeper watches, or a million others",
        apis: PIPELINED,
        setup: Setup::Default,
        goal: Goal::Served,
        play: |scene| Box::pin(memory::many_watches(scene)),
    },
    Case {
        name: "pooled-responses",
        about: "80 clients read 10 MB each and stay connected",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::pooled_responses(scene)),
    },
    Case {
        name: "unread-responses",
        about: "60 clients request 66 MB each and do not read",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::unread_responses(scene)),
    },
    Case {
        name: "abandoned-lists",
        about: "16 clients request 20 MB and disconnect, in a loop",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::abandoned_lists(scene)),
    },
    Case {
        name: "abandoned-writes",
        about: "16 clients send 4 puts of 1 MB and disconnect, in a loop",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::abandoned_writes(scene)),
    },
    Case {
        name: "canceled-lists",
        about: "One client requests 20 MB and cancels, in a loop",
        apis: ETCD,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::canceled_lists(scene)),
    },
    Case {
        name: "unread-watches",
        about: "220 unread watches on a key with values of 10 kB",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::unread_watches(scene)),
    },
    Case {
        name: "unread-deletes",
        about: "150 clients do not read 10,000 deletes of long keys",
        apis: PIPELINED,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::unread_deletes(scene)),
    },
    Case {
        name: "unfinished-uploads",
        about: "500 clients withhold the last byte of a 1 MB put",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::unfinished_uploads(scene)),
    },
    Case {
        name: "large-headers",
        about: "14,000 streams with a header of 15 kB each",
        apis: ETCD,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::large_headers(scene)),
    },
    Case {
        name: "silent-streams",
        about: "16,384 streams without a login or a message",
        apis: ETCD,
        setup: Setup::Users,
        goal: Goal::Isolation,
        play: |scene| Box::pin(memory::silent_streams(scene)),
    },
    Case {
        name: "refill",
        about: "Deletes 2 million keys and refills the range at once",
        apis: KEYS,
        setup: Setup::Default,
        goal: Goal::Pause,
        play: |scene| Box::pin(work::refill(scene)),
    },
    Case {
        name: "session-close",
        about: "Closes a session that owns 200,000 keys",
        apis: PIPELINED,
        setup: Setup::Default,
        goal: Goal::Pause,
        play: |scene| Box::pin(work::session_close(scene)),
    },
    Case {
        name: "many-deletes",
        about: "Deletes 500 ranges of 2,000 keys at once",
        apis: KEYS,
        setup: Setup::Default,
        goal: Goal::Pause,
        play: |scene| Box::pin(work::many_deletes(scene)),
    },
    Case {
        name: "range-conditions",
        about: "4 × 1,000 transactions in flight that compare 25,000 versions",
        apis: KEYS,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(work::range_conditions(scene)),
    },
    Case {
        name: "value-comparisons",
        about: "Transactions that compare 128 values of 1 MB",
        apis: KEYS,
        setup: Setup::Small,
        goal: Goal::OneStep,
        play: |scene| Box::pin(work::value_comparisons(scene)),
    },
    Case {
        name: "sorted-range",
        about: "Asks for the oldest of 7,000 values of 10 kB",
        apis: ETCD,
        setup: Setup::Small,
        goal: Goal::Served,
        play: |scene| Box::pin(work::sorted_range(scene)),
    },
    Case {
        name: "empty-filters",
        about: "Scans 200,000 keys with a filter that matches none",
        apis: KEYS,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(work::empty_filters(scene)),
    },
    Case {
        name: "ephemeral-queries",
        about: "Searches 100,000 ephemeral znodes without a match",
        apis: ZOOKEEPER,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(work::ephemeral_queries(scene)),
    },
    Case {
        name: "long-acl",
        about: "Reads a znode with 1,000 ACL entries 50,000 times per request",
        apis: ZOOKEEPER,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(work::long_acl(scene)),
    },
    Case {
        name: "lease-permissions",
        about: "A limited user adds keys to a lease with 100,000 keys",
        apis: ETCD,
        setup: Setup::Users,
        goal: Goal::Isolation,
        play: |scene| Box::pin(work::lease_permissions(scene)),
    },
    Case {
        name: "leaked-connections",
        about: "One host opens 510 connections",
        apis: ALL,
        setup: Setup::FewConnections,
        goal: Goal::Isolation,
        play: |scene| Box::pin(connections::leak(scene)),
    },
    Case {
        name: "idle-without-login",
        about: "One host opens 510 connections and does not log in",
        apis: ALL,
        setup: Setup::FewConnectionsAndUsers,
        goal: Goal::Isolation,
        play: |scene| Box::pin(connections::leak_without_login(scene)),
    },
    Case {
        name: "reconnect-storm",
        about: "64 clients reconnect for every request",
        apis: ALL,
        setup: Setup::Small,
        goal: Goal::Isolation,
        play: |scene| Box::pin(connections::reconnect_storm(scene)),
    },
    Case {
        name: "wrong-passwords",
        about: "64 clients try new passwords",
        apis: PIPELINED,
        setup: Setup::Users,
        goal: Goal::Isolation,
        play: |scene| Box::pin(connections::wrong_passwords(scene)),
    },
];
