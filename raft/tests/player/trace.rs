//! Formats the nodes' writes, messages and events, one per line.
//!
//! Redundant details are omitted: the clock in heartbeats, a follower's last index, and a
//! truncation event that the accompanying write already shows.

use raft::simulated::world::Recorded;
use raft::{
    AppendOutcome, Batch, Event, HardState, Kind, LogId, Membership, Message, NodeId, PeerReport,
    ReadReady, Ready, RoleKind, SnapshotOrder, StepDownCause, Voters, Write,
};

/// The verbosity of a trace. Each level includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Detail {
    /// Shows only key outcomes: read results, membership changes, step-downs, failures and the end
    /// of a recovery from data loss.
    Facts,
    /// Shows every write, message and event except heartbeats and their replies.
    News,
    /// Shows every write, message and event, including heartbeats.
    All,
}

/// Formats the recorded actions at verbosity `wanted`.
pub(crate) fn lines(seen: &[Recorded], wanted: Detail) -> Vec<String> {
    let mut lines = Vec::new();
    for what in seen {
        match what {
            Recorded::Output(node, out, members) => {
                let mut trace = Trace { node: *node, wanted, lines: &mut lines };
                trace.output(out, members);
            }
            Recorded::Installed(node, last) => {
                lines.push(format!("{node}: installed {}", id(*last)));
            }
        }
    }
    lines
}

/// Formats the output of one node.
struct Trace<'a> {
    node: NodeId,
    wanted: Detail,
    lines: &'a mut Vec<String>,
}

impl Trace<'_> {
    fn say(&mut self, detail: Detail, what: impl AsRef<str>) {
        if detail <= self.wanted {
            self.lines.push(format!("{}: {}", self.node, what.as_ref()));
        }
    }

    fn output(&mut self, out: &Ready, members: &Membership) {
        let write = out.write.as_ref();
        let shows_cut = write.is_some_and(|w| w.truncate_from.is_some() || w.reset.is_some());
        let is_in_write = |event: &&Event| shows_cut && matches!(event, Event::Truncated { .. });
        for event in out.events.iter().filter(|event| !is_in_write(event)) {
            self.event(event);
        }
        if out.events.contains(&Event::MembershipChanged) {
            self.say(Detail::Facts, membership(members));
        }
        if let Some(write) = write {
            self.say(Detail::News, written(write));
        }
        for envelope in &out.messages {
            let is_beat = matches!(
                envelope.message,
                Message::Heartbeat { .. } | Message::HeartbeatReply { .. }
            );
            if self.wanted >= (if is_beat { Detail::All } else { Detail::News }) {
                let (to, said) = (envelope.to, message(&envelope.message));
                self.lines.push(format!("{}→{to}: {said}", self.node));
            }
        }
        if !out.committed.is_empty() {
            self.say(Detail::News, format!("apply {}", entries(&out.committed)));
        }
        for ReadReady { token, outcome } in &out.reads {
            let outcome = match outcome {
                Ok(index) => format!("read#{} at {index}", token.0),
                Err(error) => format!("read#{} failed: {error}", token.0),
            };
            self.say(Detail::Facts, outcome);
        }
        for load in &out.loads {
            self.say(Detail::News, format!("load {}..{}", load.first, load.last));
        }
        out.snapshots.iter().for_each(|order| self.say(Detail::News, snapshot_order(order)));
    }

    fn event(&mut self, event: &Event) {
        let (detail, what) = match event {
            Event::RoleChanged { role: kind, term, leader } => {
                (Detail::News, role(*kind, term.0, *leader))
            }
            Event::LeaderReady { .. } => (Detail::News, "is ready".to_owned()),
            Event::SteppedDown { cause, .. } => {
                let cause = match cause {
                    StepDownCause::DiskStalled => "disk stalled",
                    StepDownCause::QuorumSilent => "quorum not responding",
                    StepDownCause::Removed => "removed from the cluster",
                    StepDownCause::Damaged => "log unreadable",
                };
                (Detail::Facts, format!("steps down: {cause}"))
            }
            Event::ProposalsLost { first } => {
                (Detail::Facts, format!("proposals from {first} on have an unknown outcome"))
            }
            Event::Truncated { from } => {
                (Detail::News, format!("truncates its log from {from} on"))
            }
            // Print nothing here: `Trace::output` prints this event, together with the new
            // membership.
            Event::MembershipChanged => return,
            Event::TransferFailed { target } => {
                (Detail::Facts, format!("transfer to {target} failed"))
            }
            Event::PeerForgot { peer, acknowledged, last } => {
                let what = format!("{peer} has lost {}..{acknowledged}", last.next());
                (Detail::Facts, what)
            }
            Event::DoubtEnded { .. } => (Detail::Facts, "recovery ended".to_owned()),
        };
        self.say(detail, what);
    }
}

/// Formats a role with its term, and a follower's leader.
pub(crate) fn role(role: RoleKind, term: u64, leader: Option<NodeId>) -> String {
    match (role, leader) {
        (RoleKind::Follower, Some(leader)) => format!("follows {leader} t{term}"),
        (RoleKind::Follower, None) => format!("follower t{term}"),
        (RoleKind::PreCandidate, _) => format!("pre-candidate t{term}"),
        (RoleKind::Candidate, _) => format!("candidate t{term}"),
        (RoleKind::Leader, _) => format!("leader t{term}"),
    }
}

pub(crate) fn hard_state(HardState { term, vote }: HardState) -> String {
    vote.map_or(format!("hs(t{term})"), |vote| format!("hs(t{term},v{vote})"))
}

pub(crate) fn id(LogId { term, index }: LogId) -> String {
    if index.0 == 0 { "0".to_owned() } else { format!("t{term}/{index}") }
}

/// Formats entries as runs of one term and kind, ignoring batch boundaries.
fn entries(batches: &[Batch]) -> String {
    let mut runs: Vec<(u64, Kind, u64, u64)> = Vec::new();
    for batch in batches {
        let (term, first, last) = (batch.term().0, batch.first().0, batch.last().0);
        match runs.last_mut() {
            Some((t, Kind::Normal, _, end))
                if (*t, *end + 1, batch.kind()) == (term, first, Kind::Normal) =>
            {
                *end = last;
            }
            _ => runs.push((term, batch.kind(), first, last)),
        }
    }
    let run = |(term, kind, first, last): &(u64, Kind, u64, u64)| {
        let kind = match kind {
            Kind::Normal => "",
            Kind::Noop => "noop ",
            Kind::Membership => "members ",
            Kind::Barrier => "barrier ",
        };
        format!("{kind}{}", span(*term, *first, *last))
    };
    runs.iter().map(run).collect::<Vec<_>>().join(", ")
}

/// Formats a range of entries of one term.
pub(crate) fn span(term: u64, first: u64, last: u64) -> String {
    if first == last { format!("t{term}/{first}") } else { format!("t{term}/{first}..{last}") }
}

fn written(write: &Write) -> String {
    let Write { number, hard_state: promise, reset, truncate_from, repairs, batches } = write;
    let some = |verb: &str, batches: &[Batch]| {
        (!batches.is_empty()).then(|| format!("{verb} {}", entries(batches)))
    };
    let parts = [
        Some(format!("write#{}", number.0)),
        promise.map(hard_state),
        reset.as_ref().map(|meta| format!("restart after {}", id(meta.last))),
        truncate_from.map(|from| format!("cut {from}..")),
        some("repair", repairs),
        some("append", batches),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

/// The name of a message type in scenario commands.
pub(crate) fn name(message: &Message) -> &'static str {
    match message {
        Message::Append { .. } => "append",
        Message::AppendReply { .. } => "append_reply",
        Message::Heartbeat { .. } => "heartbeat",
        Message::HeartbeatReply { .. } => "heartbeat_reply",
        Message::PreVote { .. } => "pre_vote",
        Message::PreVoteReply { .. } => "pre_vote_reply",
        Message::Vote { .. } => "vote",
        Message::VoteReply { .. } => "vote_reply",
        Message::Snapshot { .. } => "snapshot",
        Message::TimeoutNow { .. } => "timeout_now",
        Message::Read { .. } => "read",
        Message::ReadReply { .. } => "read_reply",
    }
}

fn message(message: &Message) -> String {
    let verdict = |granted: &bool| if *granted { "granted" } else { "refused" }.to_owned();
    let rest = match message {
        Message::Append { prev, commit, batches, .. } => {
            let entries = if batches.is_empty() { String::new() } else { entries(batches) + ", " };
            format!("after {}: {entries}commit {commit}", id(*prev))
        }
        Message::AppendReply { outcome, report, .. } => outcome_of(*outcome) + &limits(report),
        Message::Heartbeat { commit, round, .. } => format!("commit {commit} round {}", round.0),
        Message::HeartbeatReply { round, report, .. } => {
            format!("round {}{}", round.0, limits(report))
        }
        Message::PreVote { last, .. } | Message::Vote { last, transfer: false, .. } => {
            format!("last {}", id(*last))
        }
        Message::Vote { last, transfer: true, .. } => format!("last {} by transfer", id(*last)),
        Message::PreVoteReply { granted, .. } | Message::VoteReply { granted, .. } => {
            verdict(granted)
        }
        Message::Snapshot { meta, .. } => {
            format!("upto {}, {}", id(meta.last), membership(&meta.membership))
        }
        Message::TimeoutNow { .. } => String::new(),
        Message::Read { request, .. } => format!("#{request}"),
        Message::ReadReply { request, index, .. } => match index {
            Some(index) => format!("#{request} at {index}"),
            None => format!("#{request} refused"),
        },
    };
    format!("{} t{} {rest}", name(message), message.term()).trim_end().to_owned()
}

fn outcome_of(outcome: AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Accepted { match_index } => format!("match {match_index}"),
        AppendOutcome::Rejected { prev, hint } => {
            format!("rejected after {}, try {}", id(prev), id(hint))
        }
    }
}

/// Formats the free space and recovery state that a follower reports, unless they are the defaults.
fn limits(report: &PeerReport) -> String {
    let credit = match report.credit_bytes {
        u32::MAX => String::new(),
        bytes => format!(", credit {bytes} bytes"),
    };
    let recovering = if report.doubt.is_some() { ", recovering" } else { "" };
    credit + recovering
}

fn snapshot_order(order: &SnapshotOrder) -> String {
    match order {
        SnapshotOrder::Send { peer, .. } => format!("sends {peer} a snapshot"),
        SnapshotOrder::StopSending { .. } => "stops sending the snapshot".to_owned(),
        SnapshotOrder::Install { meta, from, .. } => {
            format!("installs {} from {from}", id(meta.last))
        }
        SnapshotOrder::StopInstalling { .. } => "stops installing the snapshot".to_owned(),
    }
}

/// Formats a membership, such as `members 1,2,4 and 1,2,3, learners 5`. In a joint membership the
/// incoming voters come first.
pub(crate) fn membership(members: &Membership) -> String {
    let outgoing = members.outgoing.iter().map(|outgoing| format!(" and {}", voters(outgoing)));
    let outgoing: String = outgoing.collect();
    let learners = match &members.learners[..] {
        [] => String::new(),
        learners => format!(", learners {}", list(learners)),
    };
    format!("members {}{outgoing}{learners}", voters(&members.voters))
}

fn voters(voters: &Voters) -> String {
    let quorums = voters.quorums;
    if quorums == raft::Quorums::majority(voters.ids.len()) {
        return list(&voters.ids);
    }
    format!("{} ({} elect, {} commit)", list(&voters.ids), quorums.election, quorums.commit)
}

fn list(ids: &[NodeId]) -> String {
    ids.iter().map(NodeId::to_string).collect::<Vec<_>>().join(",")
}
