//! Renders node status as a table.

use std::collections::BTreeMap;

use protocol::NodeStatus;
use support::availability::Availability;
use support::cluster_report::{ClusterReport, member_role_name};
use support::json::{availability_of, memory_use, role_name};
use support::quorum::name_nodes;

use super::survey::{Node, cluster_report};
use crate::table::Table;

const COLUMNS: [&str; 11] = [
    "NODE", "ADDRESS", "ROLE", "TERM", "LEADER", "COMMIT", "APPLIED", "DURABLE", "REVISION",
    "DISK", "LAG",
];

/// Renders one row per node, followed by the versions, the retained history, the highest memory
/// use, the state of each node that is not serving, warnings, and the errors of unreachable nodes.
pub(super) fn table(nodes: &[Node]) -> String {
    let mut text = Table::new(&COLUMNS).lines(nodes.iter().map(row).collect());
    if let Some(versions) = versions(nodes) {
        text.extend(["\n", &versions]);
    }
    if let Some(history) = history(nodes) {
        text.extend(["\n", &history]);
    }
    let fullest = nodes
        .iter()
        .rev()
        .max_by_key(|node| ["out_of_memory", "memory_bytes"].map(|name| node.figures.get(name)));
    if let Some(memory) = fullest.and_then(memory) {
        text.extend(["\n", &memory]);
    }
    let report = cluster_report(nodes);
    for line in roles(&report).into_iter().chain(report.warning_lines()) {
        text.extend(["\n", &line]);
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
        for warning in [missing_history(node), plaintext(node, nodes)].into_iter().flatten() {
            text.extend(["\n", &warning]);
        }
        if let Err(failure) = &node.status {
            let node = node.id.map_or_else(String::new, |id| format!("node {id}: "));
            text.extend(["\n", &node, &failure.why]);
        }
    }
    if let Some(advice) = compaction_advice(nodes) {
        text.extend(["\n", &advice]);
    }
    if text.ends_with('\n') { text } else { text + "\n" }
}

/// Whether a node serves clients although it has an import marker.
fn has_old_import_marker(node: &Node) -> bool {
    node.figures.get("import_marker") == Some(&1)
        && availability_of(&node.figures) == Some(Availability::Serving)
}

/// Describes the history that a node has not stored yet. Such a node still counts as serving.
fn missing_history(node: &Node) -> Option<String> {
    let id = node.id?;
    if let Some(revision) = node.figures.get("feed_missing_below")
        && !node.figures.contains_key("history_missing_below")
    {
        return Some(format!(
            "node {id} lacks a part of the history below revision {revision}, and needs free space \
             and a peer that has it"
        ));
    }
    match node.figures.get("history_missing_below") {
        Some(revision) => Some(format!(
            "node {id} lacks the history below revision {revision}, and needs a peer that has it"
        )),
        None => node.figures.contains_key("history_unsaved").then(|| {
            format!("node {id} has fetched the history, and has yet to save it in a checkpoint")
        }),
    }
}

/// Names the smallest compaction that leaves a node with the whole feed, if no node that has
/// answered has it. The others can then fetch the rest from that node.
fn compaction_advice(nodes: &[Node]) -> Option<String> {
    let answered = nodes.iter().filter(|node| node.status.is_ok());
    let revision = answered.map(|node| node.figures.get("feed_missing_below")).min()??;
    Some(format!(
        "no node that has answered has the whole history; if the nodes cannot supply it to each \
         other, `holdfast compact {revision}` gives up the missing part and all before it"
    ))
}

/// Lists the members by role, unless all of them are voters.
fn roles(report: &ClusterReport) -> Option<String> {
    let mut ids: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for (id, role) in &report.members {
        ids.entry(member_role_name(*role)).or_default().push(*id);
    }
    let groups: Vec<_> =
        ids.iter().rev().map(|(role, ids)| format!("{role} ({})", name_nodes(ids))).collect();
    (groups.len() > 1).then(|| format!("members: {}", groups.join(", ")))
}

/// Warns of a node that stores in plaintext the data that another node encrypts.
fn plaintext(node: &Node, nodes: &[Node]) -> Option<String> {
    let reports = |node: &Node, value| node.figures.get("data_encrypted") == Some(&value);
    let id = node.id.filter(|_| reports(node, 0) && nodes.iter().any(|it| reports(it, 1)))?;
    Some(format!(
        "warning: node {id} has no --data-key-file, although other nodes encrypt their data"
    ))
}

/// Lists the nodes by version, and states the cluster's feature level.
fn versions(nodes: &[Node]) -> Option<String> {
    let mut ids: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for status in nodes.iter().filter_map(|node| node.status.as_ref().ok()) {
        ids.entry(&status.version).or_default().push(status.node);
    }
    let groups = ids.iter().map(|(version, ids)| format!("{version} ({})", name_nodes(ids)));
    let groups = groups.reduce(|list, group| format!("{list}, {group}"))?;
    // The level only rises, so the highest report is the most recent.
    let highest = |name: &str| nodes.iter().filter_map(|node| node.figures.get(name)).max();
    let level = match highest("feature_level").zip(highest("feature_level_max")) {
        Some((level, max)) if level < max => {
            format!("; feature level {level}, which rises to {max} once all members support that")
        }
        Some((level, _)) => format!("; feature level {level}"),
        None => String::new(),
    };
    Some(format!("versions: {groups}{level}"))
}

/// Describes how much history the node with the longest history has.
fn history(nodes: &[Node]) -> Option<String> {
    let oldest = |node: &Node| {
        let held = node.figures.get("history_missing_below").map(|it| it.saturating_sub(1));
        Some(held.unwrap_or(0).max(*node.figures.get("history_revision")?))
    };
    let readable = nodes.iter().filter_map(|node| Some((oldest(node)?, node)));
    // A new member may still be fetching the feed.
    let feed_bytes = |node: &Node| node.figures.get("feed_bytes").copied().unwrap_or(0);
    let (revision, node) =
        readable.min_by_key(|(revision, node)| (*revision, std::cmp::Reverse(feed_bytes(node))))?;
    let age = |name: &str| match node.figures.get(name)? / 1000 {
        seconds @ ..120 => Some(format!("{seconds} s")),
        seconds => Some(format!("{} min", seconds / 60)),
    };
    let text =
        format!("history: {} retained, oldest readable revision {revision}", age("history_ms")?);
    let feed = node.figures.get("feed_revision").filter(|first| **first < revision);
    let Some((first, age)) = feed.zip(age("feed_ms")) else { return Some(text) };
    let bytes = size(feed_bytes(node));
    Some(format!("{text}; watches can replay {age} from revision {first} ({bytes} on disk)"))
}

/// Describes the memory of a node's process, as `top` shows it, and the use of its memory budget.
fn memory(node: &Node) -> Option<String> {
    let (id, resident) = (node.id?, size(*node.figures.get("memory_bytes")?));
    let text = format!("memory: {resident} resident on node {id}");
    let Some(budget) = node.figures.get("memory_budget_bytes") else { return Some(text) };
    let uses = node.figures.iter().filter_map(|(name, bytes)| Some((memory_use(name)?, *bytes)));
    let total = uses.clone().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(bytes));
    let parts =
        uses.filter(|(_, bytes)| *bytes > 0).map(|(name, it)| format!("{name} {}", size(it)));
    let parts = parts.reduce(|list, part| format!("{list}, {part}"));
    let parts = parts.map_or_else(String::new, |parts| format!(" ({parts})"));
    Some(format!("{text}; data and caches use {} of {}{parts}", size(total), size(*budget)))
}

/// Formats a size in MiB. A smaller size is rounded up to KiB, so that it never shows as 0.
fn size(bytes: u64) -> String {
    match bytes >> 20 {
        0 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        mib => format!("{mib} MiB"),
    }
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

versions: 0.1.0 (nodes 1, 2)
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

    /// Regression test: the oldest retained revision was shown as readable, although no node had
    /// it.
    #[test]
    fn history_that_nodes_lack_is_not_shown_as_readable() {
        let mut nodes = nodes();
        nodes[1].figures = nodes[0].figures.clone();
        nodes[0].figures.insert("history_missing_below".to_owned(), 50);
        let text = table(&nodes);
        assert!(text.contains("revision 12\nnode 1 lacks the history below revision 50"), "{text}");
        nodes[1].figures.insert("history_missing_below".to_owned(), 40);
        assert!(table(&nodes).contains("oldest readable revision 39\n"), "{}", table(&nodes));
    }

    /// Regression test: each node had its own advice, which discarded history that another had.
    #[test]
    fn compaction_is_advised_once_and_only_if_every_node_has_a_gap() {
        let mut nodes = nodes();
        nodes[0].figures.insert("feed_missing_below".to_owned(), 92);
        assert!(!table(&nodes).contains("compact"), "{}", table(&nodes));
        nodes[1].figures.insert("feed_missing_below".to_owned(), 14);
        let text = table(&nodes);
        assert!(text.contains("`holdfast compact 14`"), "{text}");
        assert_eq!(text.matches("compact").count(), 1);
    }

    /// Regression test: nothing showed that one member of an encrypted cluster stored plaintext.
    #[test]
    fn plaintext_node_is_shown_only_beside_an_encrypted_one() {
        let mut nodes = nodes();
        nodes[1].figures.insert("data_encrypted".to_owned(), 0);
        assert!(!table(&nodes).contains("warning"));
        nodes[0].figures.insert("data_encrypted".to_owned(), 1);
        let text = table(&nodes);
        assert!(text.contains("\nwarning: node 2 has no --data-key-file"), "{text}");
        assert_eq!(text.matches("warning").count(), 1);
    }

    /// Regression test: the line read `memory: 0` where `top` showed 40 MiB.
    #[test]
    fn memory_of_the_fullest_node_is_shown() {
        let mut nodes = nodes();
        for (node, resident) in nodes.iter_mut().zip([30, 40]) {
            let uses = [("budget", 64 << 20), ("cache", 2 << 20), ("keys", 100), ("log", 0)];
            node.figures.extend(uses.map(|(name, bytes)| (format!("memory_{name}_bytes"), bytes)));
            node.figures.insert("memory_bytes".to_owned(), resident << 20);
        }
        let line = "\nmemory: 40 MiB resident on node 2; data and caches use 2 MiB of 64 MiB \
            (cache 2 MiB, keys 1 KiB)\n";
        assert!(table(&nodes).contains(line), "{}", table(&nodes));
        nodes[0].figures.insert("out_of_memory".to_owned(), 1);
        assert!(table(&nodes).contains("memory: 30 MiB resident on node 1"), "{}", table(&nodes));
    }

    #[test]
    fn mixed_cluster_shows_each_version_and_the_pending_feature_level() {
        let mut nodes = nodes();
        "0.2.0".clone_into(&mut nodes[0].status.as_mut().unwrap().version);
        let levels = [("feature_level", 12), ("feature_level_max", 13)];
        nodes[0].figures.extend(levels.map(|(name, level)| (name.to_owned(), level)));
        let line = "versions: 0.1.0 (node 2), 0.2.0 (node 1); feature level 12, which rises to 13 \
            once all members support that";
        assert_eq!(versions(&nodes).unwrap(), line);
        assert_eq!(versions(&nodes[2..]), None);
    }
}
