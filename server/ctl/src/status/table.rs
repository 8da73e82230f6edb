//! Renders node status as a table.

use protocol::NodeStatus;
use support::availability::Availability;
use support::json::{availability_of, memory_use, role_name};

use super::survey::Node;
use crate::table::Table;

const COLUMNS: [&str; 11] = [
    "NODE", "ADDRESS", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "DURABLE", "REVISION",
    "DISK", "LAG",
];

/// Renders one row per node, followed by the retained history, the highest memory use, the state
/// of each node that is not serving, and the errors of unreachable nodes.
pub(super) fn table(nodes: &[Node]) -> String {
    let mut text = Table::new(&COLUMNS).lines(nodes.iter().map(row).collect());
    if let Some(history) = nodes.iter().find_map(history) {
        text.extend(["\n", &history]);
    }
    if let Some(memory) = nodes.iter().rev().max_by_key(|node| used_bytes(node)).and_then(memory) {
        text.extend(["\n", &memory]);
    }
    if nodes.iter().any(has_old_import_marker) {
        text.push_str(
            "\nwarning: an import by an earlier release has not finished, so the data may be \
             incomplete; see `holdfast import status`",
        );
    }
    for node in nodes {
        let state = availability_of(&node.figures).filter(|it| *it != Availability::Serving);
        if let Some((id, state)) = node.id.zip(state) {
            text.extend(["\n", &format!("node {id} is {state}: {}", state.description())]);
        }
        if let Err(failure) = &node.status {
            let node = node.id.map_or_else(String::new, |id| format!("node {id}: "));
            text.extend(["\n", &node, &failure.why]);
        }
    }
    if text.ends_with('\n') { text } else { text + "\n" }
}

/// Whether a node serves clients although it has an import marker.
fn has_old_import_marker(node: &Node) -> bool {
    node.figures.get("import_marker") == Some(&1)
        && availability_of(&node.figures) == Some(Availability::Serving)
}

/// Describes how much history a node retains. All nodes retain the same revisions.
fn history(node: &Node) -> Option<String> {
    let revision = node.figures.get("history_revision")?;
    let age = match node.figures.get("history_ms")? / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    };
    Some(format!("history: {age} retained, oldest readable revision {revision}"))
}

fn memory_uses(node: &Node) -> impl Iterator<Item = (&str, u64)> {
    node.figures.iter().filter_map(|(name, bytes)| Some((memory_use(name)?, *bytes)))
}

fn used_bytes(node: &Node) -> u64 {
    memory_uses(node).fold(0, |sum, (_, bytes)| sum.saturating_add(bytes))
}

/// Describes how a node uses its memory budget.
fn memory(node: &Node) -> Option<String> {
    let (id, budget) = (node.id?, node.figures.get("memory_budget_bytes")? >> 20);
    let uses = memory_uses(node).map(|(name, bytes)| format!("{name} {}", bytes >> 20));
    let (total, uses) = (used_bytes(node) >> 20, uses.collect::<Vec<_>>().join(", "));
    Some(format!("memory: {total} of {budget} MiB on node {id} ({uses})"))
}

fn row(node: &Node) -> Vec<String> {
    let dash = || "-".to_owned();
    let lag = node.lag().map_or_else(dash, |(entries, remark)| match remark {
        Some(remark) => format!("{entries} ({remark})"),
        None => entries.to_string(),
    });
    let id = node.id.map_or_else(dash, |id| id.to_string());
    let address = if node.address.is_empty() { dash() } else { node.address.clone() };
    let mut row = vec![id, address];
    match &node.status {
        Ok(status) => row.extend(cells(status)),
        Err(failure) => {
            row.push(failure.word().to_owned());
            row.extend(std::iter::repeat_with(dash).take(COLUMNS.len() - 4));
        }
    }
    row.push(lag);
    row
}

fn cells(status: &NodeStatus) -> [String; 8] {
    let leader = status.leader.as_ref().map_or_else(|| "-".to_owned(), |it| it.node.to_string());
    let access = if status.disk.direct { "direct" } else { "buffered" };
    [
        role_name(status.role).to_owned(),
        status.term.to_string(),
        leader,
        status.commit_index.to_string(),
        status.applied_index.to_string(),
        status.durable_index.to_string(),
        status.revision.to_string(),
        match status.disk.damaged {
            0 => format!("{}/{access}", status.disk.backend),
            damaged => format!("{}/{access}, {damaged} damaged", status.disk.backend),
        },
    ]
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::nodes;
    use super::*;

    #[test]
    fn table_has_a_row_per_node_and_lists_errors() {
        let expected = "\
NODE  ADDRESS  ROLE         TERM  LEADER  COMMIT  APPLIED  DURABLE  REVISION  DISK                     LAG
1     a:1      leader       3     1       90      89       88       70        uring/direct             -
2     b-too:1  follower     3     1       90      89       88       70        uring/direct, 1 damaged  3
3     c:1      unreachable  -     -       -       -        -        -         -                        9 (disconnected)

history: 2 min retained, oldest readable revision 12
node 3: c:1 refused
";
        assert_eq!(table(&nodes()), expected);
    }

    #[test]
    fn only_nodes_that_are_not_serving_get_a_line_about_their_state() {
        let mut nodes = nodes();
        for (node, state) in nodes.iter_mut().zip([Availability::Serving, Availability::Behind]) {
            node.figures.insert(Availability::STAT.to_owned(), state as u64);
        }
        let text = table(&nodes);
        assert!(text.contains("\nnode 2 is behind: ") && !text.contains("node 1 is"), "{text}");
        assert!(!text.contains("warning"));
        nodes[0].figures.insert("import_marker".to_owned(), 1);
        assert!(table(&nodes).contains("\nwarning: an import by an earlier release"));
    }

    #[test]
    fn memory_of_the_fullest_node_is_shown() {
        let mut nodes = nodes();
        for (node, keys) in nodes.iter_mut().zip([1, 5]) {
            let mib = [("budget", 64), ("cache", 2), ("keys", keys)];
            node.figures.extend(mib.map(|(name, mib)| (format!("memory_{name}_bytes"), mib << 20)));
        }
        assert!(table(&nodes).contains("\nmemory: 7 of 64 MiB on node 2 (cache 2, keys 5)\n"));
    }
}
