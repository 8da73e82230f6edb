//! The report of the cluster: its members, their links and their conditions, and the warnings that
//! follow from them. `status`, `member list` and the console all show this report.
//!
//! Each node tells its peers its own conditions and broken links, so any node can produce the
//! report. The report travels to clients as statistics, which `docs/reference/protocol.md` lists.

use std::collections::{BTreeMap, BTreeSet};

use protocol::{MemberRole, Stat};
use serde_json::{Value, json};

use crate::condition::{Condition, Conditions, Description};
use crate::quorum::{Election, majority, name_nodes};

/// The roles, indexed by the value of the statistic `member_ID`. `None` is a reserved ID.
const ROLES: [Option<MemberRole>; 5] = [
    Some(MemberRole::Voter),
    Some(MemberRole::Joining),
    Some(MemberRole::Learner),
    Some(MemberRole::Leaving),
    None,
];

/// What one or more nodes know about their cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ClusterReport {
    /// The role of each member; `None` for an ID that is reserved for a node that has not joined.
    pub members: BTreeMap<u64, Option<MemberRole>>,
    /// How many voters a leader needs to be elected and to commit; 0 if unknown.
    pub quorum: usize,
    /// Whether a reporting node is in contact with a leader.
    pub has_leader: bool,
    /// The nodes that are known to be running.
    pub running: BTreeSet<u64>,
    /// The conditions of each node that has reported.
    pub conditions: BTreeMap<u64, Conditions>,
    /// Each node that has reported, with each member to which it has no link.
    pub unreachable: BTreeSet<(u64, u64)>,
}

/// A problem that causes writes to be rejected, or that endangers the quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Warning {
    /// A stable name: that of a [`Condition`], `quorum_lost`, `quorum_at_risk` or `broken_link`.
    pub name: &'static str,
    /// The nodes concerned; empty if the warning concerns the whole cluster.
    pub nodes: Vec<u64>,
    /// What is wrong.
    pub message: String,
    /// What the operator can do.
    pub remedy: &'static str,
}

impl ClusterReport {
    /// Reads the report in one node's statistics.
    pub fn from_stats(stats: &BTreeMap<String, u64>) -> ClusterReport {
        let id = |text: &str| text.parse::<u64>().ok();
        let number = |value: u64| usize::try_from(value).unwrap_or(usize::MAX);
        let prefixed = |prefix: &'static str| {
            stats.iter().filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, *value)))
        };
        let member = |(node, role)| Some((id(node)?, *ROLES.get(number(role))?));
        let link = |(pair, _): (&str, u64)| {
            pair.split_once('_').and_then(|(from, to)| id(from).zip(id(to)))
        };
        ClusterReport {
            members: prefixed("member_").filter_map(member).collect(),
            quorum: stats.get("quorum").copied().map_or(0, number),
            has_leader: stats.get("has_leader") == Some(&1),
            running: prefixed("running_").filter_map(|(node, _)| id(node)).collect(),
            conditions: prefixed("conditions_")
                .filter_map(|(node, bits)| Some((id(node)?, Conditions(bits))))
                .collect(),
            unreachable: prefixed("unreachable_").filter_map(link).collect(),
        }
    }

    /// Encodes the report as statistics.
    pub fn to_stats(&self) -> Vec<Stat> {
        let code = |role| ROLES.iter().position(|it| it == role).expect("every role is listed");
        let members = self.members.iter().map(|(id, it)| (format!("member_{id}"), code(it) as u64));
        let conditions = self.conditions.iter().map(|(id, it)| (format!("conditions_{id}"), it.0));
        let links =
            self.unreachable.iter().map(|(from, to)| (format!("unreachable_{from}_{to}"), 1));
        let totals = [("quorum", self.quorum as u64), ("has_leader", self.has_leader.into())];
        let stats = totals.map(|(name, value)| (name.to_owned(), value)).into_iter();
        let running = self.running.iter().map(|id| (format!("running_{id}"), 1));
        let stats = stats.chain(members).chain(running).chain(conditions).chain(links);
        stats.map(|(name, value)| Stat { name, value }).collect()
    }

    /// Merges the report of a node that has an older state. The members and alarms of `self` take
    /// precedence.
    #[must_use]
    pub fn merged(mut self, other: ClusterReport) -> ClusterReport {
        if self.members.is_empty() {
            (self.members, self.quorum) = (other.members, other.quorum);
        }
        self.has_leader |= other.has_leader;
        self.running.extend(other.running);
        for (node, conditions) in other.conditions {
            self.conditions.entry(node).or_default().0 |= conditions.local().0;
        }
        self.unreachable.extend(other.unreachable);
        self
    }

    /// The IDs that have `role`.
    pub fn with_role(&self, role: Option<MemberRole>) -> Vec<u64> {
        self.members.iter().filter(|(_, it)| **it == role).map(|(id, _)| *id).collect()
    }

    /// Whether one of the two nodes reports that it has no link to the other.
    pub fn is_broken(&self, one: u64, other: u64) -> bool {
        self.unreachable.contains(&(one, other)) || self.unreachable.contains(&(other, one))
    }

    /// Returns the warnings, with those on the quorum first.
    pub fn warnings(&self) -> Vec<Warning> {
        let conditions = Condition::ALL.into_iter().filter_map(|it| self.condition_warning(it));
        self.quorum_warning().into_iter().chain(self.link_warnings()).chain(conditions).collect()
    }

    /// Returns the warnings as lines of text.
    pub fn warning_lines(&self) -> Vec<String> {
        let line = |Warning { message, remedy, .. }| format!("warning: {message}; {remedy}");
        self.warnings().into_iter().map(line).collect()
    }

    /// Returns the warnings as a JSON array.
    pub fn warnings_json(&self) -> Value {
        let object = |Warning { name, nodes, message, remedy }| json!({ "name": name, "nodes": nodes, "message": message, "remedy": remedy });
        self.warnings().into_iter().map(object).collect()
    }

    fn has(&self, node: u64, condition: Condition) -> bool {
        self.conditions.get(&node).is_some_and(|it| it.contains(condition))
    }

    fn quorum_warning(&self) -> Option<Warning> {
        let (voters, quorum) = (self.with_role(Some(MemberRole::Voter)), self.quorum);
        // Until a removal has committed, the previous voters need a quorum too.
        let leaving = self.with_role(Some(MemberRole::Leaving));
        let previous = [&voters[..], &leaving].concat();
        let check_without = |stopped: Option<u64>| {
            let is_up = |id| {
                Some(id) != stopped
                    && self.running.contains(&id)
                    && !self.has(id, Condition::Recovering)
            };
            let check = |voters: &[u64], quorum| {
                let election = Election { voters, quorum, candidates: voters };
                election.check(is_up, |one, other| self.is_broken(one, other)).map_err(|it| {
                    format!("a leader needs {quorum} of {} voters, but {it}", voters.len())
                })
            };
            check(&voters, quorum)?;
            if leaving.is_empty() { Ok(()) } else { check(&previous, majority(previous.len())) }
        };
        let (name, nodes, message) = match check_without(None) {
            _ if voters.is_empty() => return None,
            Err(shortfall) if !self.has_leader => {
                return Some(Warning {
                    name: "quorum_lost",
                    nodes: Vec::new(),
                    message: format!("the quorum is lost: {shortfall}"),
                    remedy: "restore the connections, or restart the nodes that are down; nodes \
                        behind a partition may still serve clients, so see `holdfast member \
                        force-new-cluster --help` only if they are lost for good",
                });
            }
            Err(shortfall) => {
                let message = format!("no new leader could be elected: {shortfall}");
                ("quorum_at_risk", Vec::new(), message)
            }
            // A cluster whose quorum is all of its voters is not meant to tolerate a failure.
            Ok(()) if quorum >= voters.len() => return None,
            Ok(()) => {
                let is_critical = |id: &u64| check_without(Some(*id)).is_err();
                let critical: Vec<u64> = voters.iter().copied().filter(is_critical).collect();
                let nodes = match critical.len() {
                    0 => return None,
                    1 => name_nodes(&critical),
                    _ => format!("one of {}", name_nodes(&critical)),
                };
                (
                    "quorum_at_risk",
                    critical,
                    format!("the cluster loses its quorum if {nodes} stops"),
                )
            }
        };
        let remedy = "restore the other voters and their links before you stop a node";
        Some(Warning { name, nodes, message, remedy })
    }

    fn link_warnings(&self) -> Vec<Warning> {
        let is_member = |id| self.members.is_empty() || self.members.contains_key(&id);
        let is_relevant = |id| is_member(id) && self.running.contains(&id);
        let pairs =
            self.unreachable.iter().filter(|(from, to)| is_relevant(*from) && is_relevant(*to));
        let pairs: BTreeSet<_> = pairs.map(|(from, to)| (*from.min(to), *from.max(to))).collect();
        let warning = |(one, other)| Warning {
            name: "broken_link",
            nodes: vec![one, other],
            message: format!(
                "node {one} is not connected to node {other}, although both are running"
            ),
            remedy: "check the firewall between them, and their addresses in --peers",
        };
        pairs.into_iter().map(warning).collect()
    }

    fn condition_warning(&self, condition: Condition) -> Option<Warning> {
        let Description { name, cause, remedy } = condition.describe();
        let nodes: Vec<u64> =
            self.conditions.keys().copied().filter(|id| self.has(*id, condition)).collect();
        let (message, nodes) = match condition.is_cluster_wide() {
            _ if nodes.is_empty() => return None,
            true => (cause.to_owned(), Vec::new()),
            false => (format!("on {}, {cause}", name_nodes(&nodes)), nodes),
        };
        Some(Warning { name, nodes, message, remedy })
    }
}

/// The name of a role in tables and JSON.
pub fn member_role_name(role: Option<MemberRole>) -> &'static str {
    match role {
        Some(MemberRole::Voter) => "voter",
        Some(MemberRole::Joining) => "joining",
        Some(MemberRole::Learner) => "learner",
        Some(MemberRole::Leaving) => "leaving",
        None => "reserved",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three voters, of which `reporters` have reported the `unreachable` members.
    fn report(reporters: &[u64], unreachable: &[(u64, u64)]) -> ClusterReport {
        ClusterReport {
            members: (1..=3).map(|id| (id, Some(MemberRole::Voter))).collect(),
            quorum: 2,
            has_leader: reporters.len() > 1,
            running: reporters.iter().copied().collect(),
            conditions: reporters.iter().map(|id| (*id, Conditions::default())).collect(),
            unreachable: unreachable.iter().copied().collect(),
        }
    }

    fn names(report: &ClusterReport) -> Vec<(&'static str, Vec<u64>)> {
        report.warnings().into_iter().map(|it| (it.name, it.nodes)).collect()
    }

    #[test]
    fn report_keeps_its_statistics() {
        let mut report = report(&[1], &[(1, 3)]);
        report.members.extend([(3, Some(MemberRole::Learner)), (4, None)]);
        report.conditions.insert(1, Conditions(6));
        let stats: BTreeMap<_, _> =
            report.to_stats().into_iter().map(|it| (it.name, it.value)).collect();
        let text = stats.iter().map(|(name, value)| format!("{name}={value} "));
        let expected = "conditions_1=6 has_leader=0 member_1=0 member_2=0 member_3=2 member_4=4 \
            quorum=2 running_1=1 unreachable_1_3=1 ";
        assert_eq!(text.collect::<Vec<_>>().concat(), expected);
        assert_eq!(ClusterReport::from_stats(&stats), report);
    }

    /// Regression: the commands showed only the leader's links.
    #[test]
    fn broken_link_between_followers_is_named_with_the_risk_to_the_quorum() {
        assert_eq!(names(&report(&[1, 2, 3], &[])), []);
        let expected = [("quorum_at_risk", vec![1]), ("broken_link", vec![2, 3])];
        assert_eq!(names(&report(&[1, 2, 3], &[(2, 3), (3, 2)])), expected);
        assert_eq!(names(&report(&[1, 2, 3], &[(3, 2)])), expected);
    }

    #[test]
    fn stopped_node_is_no_broken_link() {
        assert_eq!(names(&report(&[1, 2], &[(1, 3), (2, 3)])), [("quorum_at_risk", vec![1, 2])]);
        let lines = report(&[1], &[(1, 2), (1, 3)]).warning_lines();
        let lost = "warning: the quorum is lost: a leader needs 2 of 3 voters, but nodes 2, 3 are";
        assert!(lines.len() == 1 && lines[0].starts_with(lost), "{lines:?}");
    }

    #[test]
    fn voters_before_an_unfinished_removal_need_a_quorum_too() {
        let mut report = ClusterReport { has_leader: false, ..report(&[1, 2], &[]) };
        report.members.insert(4, Some(MemberRole::Leaving));
        assert_eq!(names(&report), [("quorum_lost", vec![])]);
    }

    #[test]
    fn recovering_voter_does_not_count_toward_the_quorum() {
        let mut report = report(&[1, 2, 3], &[]);
        report.conditions.insert(3, Conditions::from_iter([Condition::Recovering]));
        assert_eq!(names(&report), [("quorum_at_risk", vec![1, 2]), ("recovering", vec![3])]);
    }

    #[test]
    fn merged_report_names_each_condition_once() {
        let with = |node, conditions: [Condition; 2]| {
            let mut report = report(&[1, 2, 3], &[]);
            report.conditions.insert(node, Conditions::from_iter(conditions));
            report
        };
        let full = [Condition::OutOfSpace, Condition::NoSpaceAlarm];
        let merged = with(1, full).merged(with(3, full));
        assert_eq!(names(&merged), [("out_of_space", vec![1, 3]), ("nospace_alarm", vec![])]);
        // Node 3 has yet to apply the end of the alarm.
        let merged = report(&[1, 2, 3], &[]).merged(with(3, full));
        assert_eq!(names(&merged), [("out_of_space", vec![3])]);
    }
}
