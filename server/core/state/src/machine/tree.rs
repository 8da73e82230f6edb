//! Executes a command for the znode tree, and prefetches the keys of such commands.

use engine::Location;
use engine::tree::Hint;
use smallvec::SmallVec;
use znode::keys::KeyList;
use znode::{Command, EntryResults, Operations, Sender, Write, path};

use crate::budget::ApplyBudget;
use crate::entry::DecodedCommand;
use crate::history::RevisionMeta;
use crate::outcome::{Outcome, TreeOutcome};
use crate::rbac::Record;
use crate::session::Sessions;
use crate::store::{Store, TreeEdit, ZnodeHints};

/// The number of ACL entries that can be checked in the time of deleting one key.
const ACL_ENTRIES_PER_KEY: u64 = 16;

/// The parts of the state that a command on the tree changes.
pub(super) struct Tables<'a> {
    pub(super) store: &'a mut Store,
    pub(super) sessions: &'a mut Sessions,
    pub(super) results: &'a mut EntryResults,
}

/// Executes a command that is at `place` in this node's log.
pub(super) fn execute(
    tables: Tables<'_>,
    command: Command<'_>,
    place: Location,
    hints: ZnodeHints,
    meta: RevisionMeta,
    budget: &mut ApplyBudget,
) -> Outcome {
    let Tables { store, sessions, results } = tables;
    // ZooKeeper clients reconnect on their own, and must neither see nor change a partial tree.
    if matches!(command, Command::Open { .. })
        && store.keys.item(&Record::Import.to_key()).is_some()
    {
        return Outcome::Tree(TreeOutcome::ImportUnfinished);
    }
    let creates_tree = matches!(command, Command::Open { .. } | Command::Import(_));
    if creates_tree {
        let mut edit = store.edit(meta);
        let exists = TreeEdit::new(&mut edit, place, hints).ensure_tree();
        edit.finish();
        if !exists {
            return Outcome::Tree(TreeOutcome::RangeInUse);
        }
    }
    let mut write = |sender: Sender<'_>, operations: Operations<'_>| {
        let (revision, mut edit) = (store.revision, store.edit(meta));
        let mut tree = TreeEdit::new(&mut edit, place, hints);
        let result = znode::execute(&mut tree, sender, operations, results);
        budget.spend(tree.scanned() / ACL_ENTRIES_PER_KEY);
        // One operation changes about two keys, and costs little more than a put.
        budget.spend(edit.changes().saturating_sub(2));
        Outcome::Tree(match result {
            Ok(()) => TreeOutcome::Done { revision: edit.finish() },
            Err(failure) => {
                edit.undo();
                TreeOutcome::Failed { revision, failure }
            }
        })
    };
    match command {
        Command::Open { password, timeout_ms, label } => {
            sessions.open_zookeeper(timeout_ms, password, label)
        }
        Command::Resume { session, password, timeout_ms } => {
            sessions.resume(session, password, timeout_ms)
        }
        Command::Write(writer, operations) => {
            let sender = Sender { session: writer.ticket.session, identities: writer.identities };
            sessions
                .redeem(writer.ticket)
                .map_or_else(|outcome| outcome, |()| write(sender, operations))
        }
        Command::Import(operations) => write(Sender::default(), operations),
    }
}

/// Prefetches what the first operation of each command uses, and returns the hints for each.
pub(super) fn prefetch(store: &Store, commands: &[DecodedCommand<'_>]) -> Vec<ZnodeHints> {
    let mut list = KeyList::with_capacity(2 * commands.len());
    // For each command, the list indexes of its record, its parent's record and its data.
    let mut uses: SmallVec<_, 64> = smallvec::from_elem([None; 3], commands.len());
    let mut last_parent = None;
    for (decoded, uses) in commands.iter().zip(&mut uses) {
        let Some(first) = decoded.command.to_tree().and_then(|it| it.operations().next()) else {
            continue;
        };
        let (has_name, has_data, changes_parent) = match first.write {
            Write::Create { is_sequential, data, .. } => {
                (!is_sequential, data.is_some_and(|it| !it.is_empty()), true)
            }
            Write::Delete { .. } | Write::Remove { .. } => (true, false, true),
            Write::SetData { .. } => (true, true, false),
            Write::Put { .. } => (true, true, true),
            Write::SetAcl { .. } | Write::Check { .. } | Write::SetMode { .. } => {
                (true, false, false)
            }
            Write::Fail | Write::Require { .. } => continue,
        };
        let path = first.write.path();
        let record = has_name.then(|| list.push_node(path));
        let data = record.filter(|_| has_data).map(|record| list.push_data_of(record));
        let parent = changes_parent.then(|| path::parent(path)).flatten().map(|parent| {
            // Consecutive commands often have the same parent, and share its key.
            let same = last_parent.filter(|(last, _)| *last == parent);
            last_parent.insert(same.unwrap_or_else(|| (parent, list.push_node(parent)))).1
        });
        *uses = [record, parent, data];
    }
    let keys: SmallVec<_, 128> = list.iter().collect();
    let hints = store.keys.warm(&keys);
    store.keys.warm_values(uses.iter().filter_map(|[record, ..]| Some(hints[(*record)?])));
    if let Some(history) = &store.history {
        let created_or_deleted = uses.iter().filter_map(|[record, parent, _]| parent.and(*record));
        history
            .warm_tombstones(&created_or_deleted.map(|at| keys[at]).collect::<SmallVec<_, 64>>());
    }
    let hint = |at: Option<usize>| at.map_or((0, Hint::NONE), |at| (keys[at].len(), hints[at]));
    let of_command = |&[record, parent, data]: &[Option<usize>; 3]| ZnodeHints {
        records: [hint(record), hint(parent)],
        data: hint(data).1,
    };
    uses.iter().map(of_command).collect()
}

/// Counts the znodes other than the built-in ones.
pub(super) fn count_znodes(store: &Store) -> u64 {
    let all = store.keys.count(znode::keys::ROOT, Some(znode::keys::NODES_END));
    store.records_end().map_or(0, |_| all.saturating_sub(znode::BUILT_IN_PATHS.len() as u64))
}
