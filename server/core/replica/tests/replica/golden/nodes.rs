//! Runs the test cluster on the data directories of an earlier release.

use std::path::Path;

use bytes::Bytes;
use replica::{Answer, HistoryLimits};
use state::{ADMINISTRATOR, Command, Origin, Outcome, ValueRef};

use super::contents::Set;
use crate::cluster::Cluster;

impl Cluster {
    /// Fills the disks of all nodes without starting any.
    pub(crate) fn of(set: &Set) -> Cluster {
        let nodes = set.nodes();
        let mut cluster = Cluster::stopped(nodes.keys().copied());
        cluster.settings.checkpoint_interval_bytes = 1 << 20;
        cluster.settings.entry_bytes_max = None;
        cluster.user = ADMINISTRATOR;
        cluster.settings.history = HistoryLimits::UNLIMITED;
        for (id, files) in nodes {
            for (path, bytes) in &files {
                if Path::new(path).extension().is_some_and(|extension| extension == "seg") {
                    cluster.settings.engine.slot_bytes = bytes.len() as u64;
                }
                cluster.disk(id).write_file(path, bytes);
            }
        }
        cluster
    }

    /// Runs until all running nodes have the same state. Checks that no node has closed a link.
    pub(crate) fn catch_up(&mut self) {
        self.assert_converges();
        for id in self.nodes().map(|node| node.raft().id()).collect::<Vec<_>>() {
            assert_eq!(self.node(id.0).outbox().closed, []);
        }
    }

    /// Reads all keys of a node as (key, value, [create revision, mod revision, version]).
    pub(crate) fn items(&mut self, id: u64) -> Vec<(Bytes, Bytes, [u64; 3])> {
        let node = self.node(id);
        let (mut items, mut wanted) = (Vec::new(), Vec::new());
        for (key, item) in node.state().read().scan(b"", None) {
            let value = match item.value {
                ValueRef::Inline(value) => Bytes::copy_from_slice(value),
                ValueRef::At(_) => Bytes::new(),
            };
            let history = [item.create_revision, item.mod_revision, item.version];
            let located = item.value_request(&key.bytes());
            items.push((Bytes::copy_from_slice(&key.bytes()), value, history, located.is_some()));
            wanted.extend(located);
        }
        let mut values = self.fetch(id, wanted).into_iter();
        let whole = |(key, inline, history, is_located)| {
            let value = if is_located { values.next().flatten() } else { Some(inline) };
            (key, value.expect("every value can be read"), history)
        };
        items.into_iter().map(whole).collect()
    }

    /// Proposes a command on a node and returns its outcome.
    pub(crate) fn outcome(&mut self, id: u64, origin: Origin, command: &Command) -> Outcome {
        let request = self.propose(id, origin, command);
        let answer = self.answer(id, request);
        let Answer::Outcome(outcome) = answer else { panic!("{answer:?}") };
        outcome
    }
}
