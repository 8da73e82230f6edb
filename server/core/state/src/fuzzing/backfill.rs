//! A node that installs a snapshot without history, and then fetches the history while it applies
//! entries. Every read must give the sender's result, or report that history is missing.

use bytes::Bytes;
use protocol::ChangePosition;

use super::generator::{Clients, Spread};
use super::harness::{Node, checkpoint, restore, snapshot, trim};
use super::trial::reopen;
use crate::{
    Backfill, Expander, InvalidHistory, ItemRef, NextPage, Order, Origin, Piece, RevisionError,
    SCALE_LEVEL, ValueRef,
};

/// Returns the snapshot of `node` for a peer at revision `reuse_upto`, as it is sent.
pub fn state_snapshot(node: &Node, reuse_upto: u64) -> Vec<u8> {
    let (mut expander, mut pieces) = (Expander::for_peer(reuse_upto), Vec::new());
    let checkpoint = checkpoint(&node.state);
    let bytes = expander.push(&checkpoint, &mut pieces).unwrap();
    assert_eq!(expander.snapshot_bytes(checkpoint.len() as u64), Some(bytes));
    let bytes = pieces.into_iter().flat_map(|piece| match piece {
        Piece::Bytes(bytes) | Piece::Reused { record: bytes, .. } => bytes,
        Piece::Value(wanted) => node.log.read(&wanted).to_vec(),
    });
    bytes.collect()
}

/// One stream of history pages.
struct Fetch {
    backfill: Backfill,
    end: ChangePosition,
}

impl Fetch {
    fn new(late: &Node) -> Fetch {
        let before = late.state.missing_history().map_or(1, |missing| missing.end);
        Fetch { backfill: Backfill::new(300), end: (before - 1).into() }
    }

    fn next_page(&mut self, sender: &Node, bytes_max: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        if let NextPage::Page(page) = sender.state.history_page(self.end, bytes_max) {
            self.end = page.start();
            page.encode(&mut bytes, |wanted, out| out.extend(sender.log.read(&wanted)));
        }
        bytes
    }

    fn receive(&mut self, late: &mut Node, page: &[u8]) -> Result<(), InvalidHistory> {
        for mut batch in self.backfill.push(page)? {
            self.backfill.set_batch_location(late.log.put(&batch.take()));
        }
        trim(&mut late.state);
        late.state.backfill(&mut self.backfill, usize::MAX)
    }
}

/// Returns a node at the current feature level that has applied `entries` random entries.
fn sender(clients: &mut Clients, entries: usize) -> Node {
    let mut sender = Node::new();
    sender.raise(SCALE_LEVEL);
    for _ in 0..entries {
        apply(clients, &mut [&mut sender]);
    }
    sender
}

/// Applies one random entry to all `nodes`, which must agree on its outcomes.
fn apply(clients: &mut Clients, nodes: &mut [&mut Node]) {
    let unchanged = [0, 0, 0, 0, 1, 2, 7][clients.random.below_usize(7)];
    for node in &mut *nodes {
        node.state.take_revisions(unchanged);
    }
    clients.observe(&nodes[0].state);
    let mut commands: Vec<(Origin, _)> = clients.entry(6);
    // Most compactions would end the fetch at once.
    let compacts = clients.random.below(30) == 0;
    commands.retain(|(_, command)| compacts || !matches!(command, crate::Command::Compact { .. }));
    if commands.is_empty() {
        return;
    }
    let ms = 1_000 + 30 * nodes[0].state.applied_index();
    let outcomes: Vec<_> = nodes.iter_mut().map(|node| node.apply_at(ms, &commands)).collect();
    assert!(outcomes.iter().all(|outcome| *outcome == outcomes[0]));
    trim(&mut nodes[0].state);
}

/// Runs one fetch to its end, with restarts. Returns the number of revisions that were missing.
pub fn trial(mut clients: Clients) -> u64 {
    let mut sender = sender(&mut clients, 30);
    let mut late = restore(&state_snapshot(&sender, 0));
    let missing = late.state.missing_history().map_or(0, |missing| missing.end - missing.start);
    let mut fetch = Fetch::new(&late);
    while late.state.missing_history().is_some() {
        assert_same_or_missing(&late, &sender);
        match clients.random.below(10) {
            0 => {
                late = reopen(&late);
                fetch = Fetch::new(&late);
            }
            1..4 => apply(&mut clients, &mut [&mut sender, &mut late]),
            _ => {
                let page = fetch.next_page(&sender, 1 + clients.random.below_usize(2_000));
                fetch.receive(&mut late, &page).unwrap();
            }
        }
    }
    assert_same_or_missing(&late, &sender);
    assert_eq!(late.state.hash_history(), sender.state.hash_history());
    assert_eq!(restore(&snapshot(&late)).state.hash_history(), sender.state.hash_history());
    missing
}

/// Sends a node the whole history with the bits of `noise` flipped. The node must reject what does not
/// fit, and remain able to write and load a checkpoint.
pub(super) fn receive_corrupt(noise: &[u8], spread: Spread) {
    let sender = sender(&mut Clients::new(3, spread), 10);
    let mut late = restore(&state_snapshot(&sender, 0));
    let mut fetch = Fetch::new(&late);
    let mut page = fetch.next_page(&sender, usize::MAX);
    page.iter_mut().zip(noise).for_each(|(byte, noise)| *byte ^= noise);
    fetch.receive(&mut late, &page).ok();
    assert_eq!(reopen(&late).state.hash(), sender.state.hash());
}

/// An item with its value in place of its location.
type Loaded = (Bytes, ItemRef<'static>);

fn load(node: &Node, key: &[u8], item: Option<ItemRef<'_>>) -> Option<Loaded> {
    let item = item?;
    let ItemRef { value_bytes, checksum, create_revision, mod_revision, version, end, .. } = item;
    let value = ValueRef::Inline(&[]);
    let bare =
        ItemRef { value, value_bytes, checksum, create_revision, mod_revision, version, end };
    Some((node.value_in(key, &item), bare))
}

fn assert_same_or_missing(late: &Node, sender: &Node) {
    assert_eq!(late.state.hash(), sender.state.hash());
    let held_from = late.state.missing_history().map_or(0, |missing| missing.end);
    let (oldest, newest) = (sender.state.oldest_revision(), sender.state.revision());
    for revision in [oldest, held_from.saturating_sub(2), held_from.saturating_sub(1), newest] {
        let revision = revision.max(oldest);
        if revision + 1 < held_from {
            assert_eq!(late.state.readable(revision), Err(RevisionError::Missing { revision }));
            let error = late.state.changes_after(revision.into()).err();
            assert!(matches!(error, Some(RevisionError::Missing { .. })), "{error:?}");
            continue;
        }
        assert_eq!(late.state.readable(revision), Ok(revision));
        assert_eq!(keys_at(late, revision), keys_at(sender, revision));
        assert_eq!(changes_after(late, revision), changes_after(sender, revision));
    }
    if held_from == 0 {
        for (key, _) in keys_at(sender, oldest).into_iter().chain(keys_at(sender, newest)) {
            let [ours, theirs] = [late, sender].map(|node| {
                let versions = node.state.versions(&key, 0);
                versions.map(|(at, item)| (at, load(node, &key, item))).collect::<Vec<_>>()
            });
            assert_eq!(ours, theirs);
        }
    }
}

fn keys_at(node: &Node, revision: u64) -> Vec<(Vec<u8>, Loaded)> {
    let keys = node.state.scan_at((b"", None), Order::Ascending, revision.into());
    keys.filter_map(|it| Some((it.key.to_vec(), load(node, &it.key.bytes(), it.item)?))).collect()
}

fn changes_after(node: &Node, revision: u64) -> Vec<impl PartialEq + std::fmt::Debug + use<>> {
    let changes = node.state.changes_after(revision.into()).unwrap().map(|change| {
        let key = change.key.to_vec();
        let items = [change.before, change.after].map(|item| load(node, &key, item));
        (change.revision, node.state.revision_meta(change.revision), key, items)
    });
    changes.collect()
}
