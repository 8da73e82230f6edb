//! Names the resource that keeps a node's log from growing, for errors and log lines.

use engine::disk::{Health, Shortage};

/// Why the log cannot grow, and what the operator can do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Advice {
    pub(crate) resource: &'static str,
    pub(crate) cause: &'static str,
    pub(crate) remedy: &'static str,
}

/// Returns the advice for a disk that is low on space, and whose condition is `health`.
pub(crate) fn advice_for(health: Health) -> Advice {
    let (cause, remedy) = match health.shortage {
        Some(Shortage::Inodes) => {
            ("the disk has no free inodes (`df -i`)", "delete other files on that disk, or keys")
        }
        Some(Shortage::Descriptors) => (
            "the log files have reached the limit on open files",
            "raise the limit (`ulimit -n`, or LimitNOFILE= in systemd), lower --connections-max, \
             or delete keys",
        ),
        None if health.is_low_for_overwrites => (
            "the disk is full, and the log shares blocks with a copy or a snapshot",
            "delete that copy or snapshot, or free other space",
        ),
        None => {
            ("the disk is full", "free space or delete keys, or raise --space-max if it is set")
        }
    };
    let resource = match health.shortage {
        Some(Shortage::Inodes) => "inodes",
        Some(Shortage::Descriptors) => "file descriptors",
        None => "disk space",
    };
    Advice { resource, cause, remedy }
}
