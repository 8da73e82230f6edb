//! `holdfast member`: lists and changes the cluster membership.

use std::collections::BTreeMap;
use std::future::Future;
use std::time::Duration;

use client::{Client, MemberChange, MemberRole, MemberStatus, Members};
use ctl::connect::{ConnectArgs, block_on, unexpected};
use ctl::outcome::{Exit, Failure};
use ctl::output::{ListFormat, ListOutputArgs, Output, OutputArgs, notice};
use ctl::status::collect_report;
use ctl::steps;
use ctl::timing::POLL_INTERVAL;
use protocol::{ErrorCode, Request, Response};
use serde_json::{Value, json};
use support::cluster_report::ClusterReport;
use tokio::time::{Instant, sleep};

use self::priority::Priorities;
use self::progress::Progress;
use self::reachability::{Change, ForceArgs, ForcePromotionArgs, minority_commit_warning};
use self::report::Report;

mod force_new_cluster;
mod history;
mod offline;
mod owner;
mod peer_check;
mod priority;
mod progress;
mod reachability;
mod report;
mod table;

const LONG_ABOUT: &str = "\
Manage cluster membership, and recover from corruption or quorum loss.

Membership changes run while the cluster serves requests. To add a node, start it with `holdfast \
serve --join` and run `holdfast member add`. The node replicates the log first, and becomes a \
voter when it has caught up. Each command waits for its change to complete, and for a new \
voter or a replacement to have the history; interrupting the command does not cancel the change.

A membership change or a leadership transfer is rejected if the reachable voters could not elect \
a leader or commit afterwards. --force overrides this check, except for the removal of a member. \
Even with --force, the leader postpones a promotion until enough voters are reachable, and the \
command waits. A member that may have the last copy of the history is removed only after \
`holdfast compact` has given that history up.

The disaster recovery commands `rebuild`, `force-vote` and `force-new-cluster` operate on the \
data directory of a stopped node.";

const QUORUM_ABOUT: &str = "\
Set the election quorum.

The commit quorum becomes the number of voters minus COUNT plus 1, so that the two always overlap.

A larger election quorum trades fault tolerance for commit latency. With 3 of 3 voters, a write is acknowledged once it is on \
a single disk, and no leader can be elected while any voter is down. The command warns if the commit quorum is below a majority.

Both quorums return to a majority with COUNT 0, and whenever the number of voters changes.";

const PRIORITY_ABOUT: &str = "\
Set a member's leader priority.

Leadership moves to the voter with the highest priority once that voter has been healthy for 30 s. \
Any voter can lead while the preferred ones are down. Every member starts with priority 0.

To prevent flapping, priorities move leadership at most twice per hour. Changing a priority \
resets this limit.";

const AFTER_HELP: &str = "\
Examples:
  holdfast member list                          show each member's role and replication lag
  holdfast member add 4                         add node 4, which was started with --join
  holdfast member remove 1                      remove node 1, which then shuts down
  holdfast member replace 2                     node 2 lost its disk and restarted with --join
  holdfast member replace 2 5                   replace node 2 with node 5, started with --join
  holdfast member transfer 3                    transfer leadership to node 3
  holdfast member priority 1 10                 prefer node 1 as the leader
  holdfast member quorum 0                      restore the default majority quorums
  holdfast member rebuild --yes DIR             rebuild a corrupt node from its peers
  holdfast member force-new-cluster --yes DIR   recover from permanent quorum loss";

/// How long a node that has just started may take to contact the leader, before it counts as
/// missing. Such a node retries at least every 500 ms.
const CONNECT_GRACE: Duration = Duration::from_secs(3);

/// Delay before a leadership transfer is requested again. The leader aborts an unfinished transfer
/// after one election timeout in a healthy cluster, which by default is shorter than this delay.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Total time allowed for a leadership transfer, including retries. On slow disks, the leader
/// allows one attempt more than 10 s.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);

/// Manage cluster membership, and recover from quorum loss
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the members, their replication lag, and the nodes waiting to join
    List(ListArgs),
    /// Add a node that was started with --join
    Add(AddArgs),
    /// Promote a learner to a voter
    Promote(PromoteArgs),
    /// Remove a member, or cancel the reservation of an ID
    Remove(NodeArgs),
    /// Replace a failed member with a new node
    Replace(ReplaceArgs),
    /// Transfer leadership to another voter
    Transfer(TransferArgs),
    /// Set a member's leader priority, so that leadership moves to the preferred healthy voter
    #[command(long_about = PRIORITY_ABOUT)]
    Priority(PriorityArgs),
    /// Set the election quorum, which also determines the commit quorum
    #[command(long_about = QUORUM_ABOUT)]
    Quorum(QuorumArgs),
    /// Reset a stopped node after corruption, so that it recovers from its peers
    Rebuild(offline::RebuildArgs),
    /// Allow a stopped node to vote before it has recovered (can lose writes)
    ForceVote(offline::ForceVoteArgs),
    /// Create a single-node cluster for disaster recovery after quorum loss
    ForceNewCluster(force_new_cluster::ForceNewClusterArgs),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

#[derive(Debug, clap::Args)]
struct AddArgs {
    /// The --id of the new node
    #[arg(value_name = "ID")]
    node: u64,
    /// Add the node as a learner, which replicates the log but does not vote
    #[arg(long)]
    learner: bool,
    #[command(flatten)]
    force: ForcePromotionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct PromoteArgs {
    /// The ID of the learner
    #[arg(value_name = "ID")]
    node: u64,
    #[command(flatten)]
    force: ForcePromotionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct NodeArgs {
    /// The ID of the member
    #[arg(value_name = "ID")]
    node: u64,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct ReplaceArgs {
    /// The ID of the failed member
    #[arg(value_name = "ID")]
    old: u64,
    /// The ID of the replacement node [default: the same ID]
    #[arg(value_name = "NEW")]
    new: Option<u64>,
    #[command(flatten)]
    force: ForcePromotionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct TransferArgs {
    /// The new leader [default: the healthy voter with the highest priority, or the most up-to-date]
    #[arg(value_name = "ID")]
    node: Option<u64>,
    #[command(flatten)]
    force: ForceArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct PriorityArgs {
    /// The ID of the member
    #[arg(value_name = "ID")]
    node: u64,
    /// The priority; the highest is preferred, and 0 is the default
    #[arg(value_name = "N")]
    priority: u32,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct QuorumArgs {
    /// The number of votes needed to elect a leader; 0 restores majority quorums
    #[arg(value_name = "COUNT")]
    election: u8,
    #[command(flatten)]
    force: ForceArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast member`.
pub(crate) fn run(args: Args) -> Result<Exit, Failure> {
    match args.command {
        Command::List(args) => list(&args),
        Command::Add(AddArgs { node, learner, force, connect, output }) => {
            run_change(&connect, output, |client| async move {
                if learner {
                    return add(&client, node, false).await;
                }
                force.check(&client, node).await?;
                let report = add(&client, node, true).await?;
                history::wait_until_stored(&client, node).await.map(|()| report)
            })
        }
        Command::Promote(PromoteArgs { node, force, connect, output }) => {
            run_change(&connect, output, |client| async move {
                check_member(&client, node).await?;
                force.check(&client, node).await?;
                change(&client, MemberChange::Promote { node }).await?;
                let report = wait_until_voter(&client, node).await?;
                history::wait_until_stored(&client, node).await.map(|()| report)
            })
        }
        Command::Remove(NodeArgs { node, connect, output }) => {
            run_change(&connect, output, |client| async move {
                // Reject a node that is not a member. The cluster treats its removal as a success,
                // but on the command line it is probably a typo.
                if !cancel_reservation(&client, node).await? {
                    check_member(&client, node).await?;
                }
                remove(&client, node).await
            })
        }
        Command::Replace(ReplaceArgs { old, new, force, ref connect, output }) => {
            run_change(connect, output, |client| async move {
                let report = replace(&client, connect, old, new, force).await?;
                history::wait_until_stored(&client, new.unwrap_or(old)).await.map(|()| report)
            })
        }
        Command::Transfer(TransferArgs { node, force, connect, output }) => {
            run_change(&connect, output, |client| async move {
                let priorities = Priorities::read(&client).await?;
                let report = transfer(&client, node, force).await?;
                warn_if_outranked(&client, &priorities).await;
                Ok(report)
            })
        }
        Command::Priority(PriorityArgs { node, priority, ref connect, output }) => {
            run_change(connect, output, |client| async move {
                set_priority(&client, connect, node, priority).await
            })
        }
        Command::Quorum(QuorumArgs { election, force, connect, output }) => {
            run_change(&connect, output, |client| async move {
                set_quorum(&client, election, force).await
            })
        }
        Command::Rebuild(args) => offline::rebuild(&args),
        Command::ForceVote(args) => offline::force_vote(&args),
        Command::ForceNewCluster(args) => force_new_cluster::run(&args),
    }
}

/// Connects to the cluster, runs `work`, and prints the resulting report.
fn run_change<F: Future<Output = Result<Report, Failure>>>(
    connect: &ConnectArgs,
    output: OutputArgs,
    work: impl FnOnce(Client) -> F,
) -> Result<Exit, Failure> {
    block_on(async { work(connect.cluster()?.client).await })?.print(output)
}

fn list(args: &ListArgs) -> Result<Exit, Failure> {
    let (members, priorities, report) = block_on(collect(&args.connect))?;
    let mut output = Output::stdout();
    match args.output.format {
        ListFormat::Plain | ListFormat::Table => {
            output.write(table::table(&members, &priorities, &report).as_bytes())?
        }
        ListFormat::Json => output.json(&table::json(&members, &priorities, &report))?,
    };
    Ok(Exit::Done)
}

/// Returns the member list as `member list -o json` prints it.
pub(super) async fn collect_json(connect: &ConnectArgs) -> Result<Value, Failure> {
    let (members, priorities, report) = collect(connect).await?;
    Ok(table::json(&members, &priorities, &report))
}

async fn collect(connect: &ConnectArgs) -> Result<(Members, Priorities, ClusterReport), Failure> {
    let client = connect.cluster()?.client;
    // The member list comes first, because it makes the client find the leader.
    let members = match client.members().await.map_err(Failure::from) {
        Err(failure) if failure.exit == Exit::Unavailable => {
            for line in collect_report(connect).await?.warning_lines() {
                notice(&line);
            }
            return Err(failure);
        }
        members => members?,
    };
    let stats = leader_stats(&client).await?;
    Ok((members, Priorities::from_stats(&stats), ClusterReport::from_stats(&stats)))
}

/// Returns the statistics of the leader, which the client must have found.
async fn leader_stats(client: &Client) -> Result<BTreeMap<String, u64>, Failure> {
    stats_of(client.call(Request::Figures).await?)
}

/// Lets the leader test its peers and the links between them, and returns those that have answered.
/// Returns `None` if the leader runs release 0.1.6, which lacks the request.
async fn survey(client: &Client) -> Result<Option<ClusterReport>, Failure> {
    match client.call(Request::Survey).await {
        Err(error) if error.code() == ErrorCode::UnsupportedVersion => Ok(None),
        response => Ok(Some(ClusterReport::from_stats(&stats_of(response?)?))),
    }
}

fn stats_of(response: Response) -> Result<BTreeMap<String, u64>, Failure> {
    let Response::Figures(stats) = response else { return Err(unexpected(&response)) };
    Ok(stats.into_iter().map(|it| (it.name, it.value)).collect())
}

/// Submits a membership change, which continues if the command fails later.
async fn change(client: &Client, change: MemberChange) -> Result<(), Failure> {
    client.change_members(change).await?;
    let name = match change {
        MemberChange::Add { node, .. } => format!("addition of node {node}"),
        MemberChange::Promote { node } => format!("promotion of node {node}"),
        MemberChange::Remove { node } => format!("removal of node {node}"),
        MemberChange::Quorum { .. } => "change of the quorum".to_owned(),
    };
    steps::record(format!("the leader accepted the {name}"));
    Ok(())
}

/// Cancels the reservation that etcd's `MemberAdd` has made for `node`, and returns whether there was
/// one. The node may have joined meanwhile, so the caller must still remove it.
async fn cancel_reservation(client: &Client, node: u64) -> Result<bool, Failure> {
    let mut was_reserved = false;
    loop {
        client.members().await?;
        if ClusterReport::from_stats(&leader_stats(client).await?).members.get(&node) != Some(&None)
        {
            return Ok(was_reserved);
        }
        change(client, MemberChange::Remove { node }).await?;
        was_reserved = true;
        sleep(POLL_INTERVAL).await;
    }
}

async fn set_priority(
    client: &Client,
    connect: &ConnectArgs,
    node: u64,
    priority: u32,
) -> Result<Report, Failure> {
    let members = check_member(client, node).await?;
    priority::set(connect, node, priority).await?;
    if priority > 0 && member(&members, node).is_some_and(|it| it.role == MemberRole::Learner) {
        notice(&format!("warning: node {node} is a learner, and cannot lead until it is promoted"));
    }
    Ok(Report {
        plain: format!("node {node} has priority {priority}"),
        json: json!({ "node": node, "priority": priority }),
    })
}

/// Warns if a voter's priority will undo a transfer. The transfer has succeeded in any case.
async fn warn_if_outranked(client: &Client, priorities: &Priorities) {
    if let Some(node) = client.members().await.ok().and_then(|it| priorities.preferred(&it)) {
        notice(&format!(
            "warning: node {node} has a higher priority than the leader, and takes over once it \
             has been healthy for 30 s; `holdfast member priority {node} 0` prevents that"
        ));
    }
}

async fn set_quorum(client: &Client, election: u8, force: ForceArgs) -> Result<Report, Failure> {
    force.check(client, Change::Quorum(election)).await?;
    change(client, MemberChange::Quorum { election }).await?;
    let members = wait(client, |members| !members.changing).await?;
    if let Some(warning) = minority_commit_warning(&members) {
        notice(&warning);
    }
    let Members { election_quorum, commit_quorum, .. } = members;
    Ok(Report {
        plain: format!("election quorum: {election_quorum}, commit quorum: {commit_quorum}"),
        json: json!({ "election_quorum": election_quorum, "commit_quorum": commit_quorum }),
    })
}

async fn add(client: &Client, node: u64, votes: bool) -> Result<Report, Failure> {
    change(client, MemberChange::Add { node, votes }).await?;
    if votes {
        return wait_until_voter(client, node).await;
    }
    wait(client, |members| member(members, node).is_some() && !members.changing).await?;
    Ok(Report {
        plain: format!("node {node} is a learner"),
        json: json!({ "node": node, "role": "learner" }),
    })
}

async fn wait_until_voter(client: &Client, node: u64) -> Result<Report, Failure> {
    let mut progress = Progress::new(node);
    let mut was_member = false;
    let members = wait(client, |members| {
        let member = member(members, node);
        progress.show(members, member);
        was_member |= member.is_some();
        member.map_or(was_member, |member| member.role == MemberRole::Voter) && !members.changing
    })
    .await?;
    if member(&members, node).is_none() {
        return Err(Failure::failed(format!("node {node} was removed before it became a voter")));
    }
    Ok(Report {
        plain: format!("node {node} is a voter"),
        json: json!({ "node": node, "role": "voter" }),
    })
}

async fn remove(client: &Client, node: u64) -> Result<Report, Failure> {
    change(client, MemberChange::Remove { node }).await?;
    wait(client, |members| member(members, node).is_none() && !members.changing).await?;
    Ok(Report {
        plain: format!("removed node {node}"),
        json: json!({ "node": node, "removed": true }),
    })
}

/// Replaces the member `old`. If that member is a learner, so is its replacement.
///
/// A replacement with a new id is added before the old member is removed, so that the number of
/// voters never drops. If the cluster already has the maximum number of voters, the replacement
/// joins as a learner and is promoted after the removal.
///
/// A replacement that reuses the id is added after the removal, because the old vote must be gone
/// before the new one counts.
///
/// The removal discards the old member's priority. A new id therefore gets the priority before the
/// removal. A reused id can only get it afterwards, so the operator first learns how to restore it.
async fn replace(
    client: &Client,
    connect: &ConnectArgs,
    old: u64,
    new: Option<u64>,
    force: ForcePromotionArgs,
) -> Result<Report, Failure> {
    if let Some(new) = new.filter(|new| *new != old) {
        let members = client.members().await?;
        let Some(role) = member(&members, old).map(|member| member.role) else {
            return Err(not_a_member(old).hint(format!(
                "if it was already removed, `holdfast member promote {new}` completes the \
                     replacement"
            )));
        };
        let is_voter = |role| role == MemberRole::Voter;
        let count = members.members.iter().filter(|member| is_voter(member.role)).count();
        let votes = is_voter(role) && count < raft::VOTERS_MAX;
        if votes {
            force.check(client, new).await?;
        }
        add(client, new, votes).await?;
        if let inherited @ 1.. = Priorities::read(client).await?.of(old) {
            priority::set(connect, new, inherited).await?;
        }
        // A running member may be the one that supplies the history.
        if member(&members, old).is_some_and(|member| member.peer.connected) {
            history::wait_until_stored(client, new).await?;
        }
        remove(client, old).await?;
        if is_voter(role) {
            change(client, MemberChange::Promote { node: new }).await?;
            wait_until_voter(client, new).await?;
        }
        return Ok(Report {
            plain: format!("replaced node {old} with node {new}"),
            json: json!({ "node": new, "replaced": old }),
        });
    }
    // The replacement reuses the id. Wait up to `CONNECT_GRACE` until it is waiting to join, and
    // only then remove the old member. Otherwise a typo could remove a healthy member.
    let begun = Instant::now();
    let is_waiting = |members: &Members| members.waiting.contains(&old);
    let members = wait(client, |members| is_waiting(members) || begun.elapsed() > CONNECT_GRACE);
    let members = members.await?;
    if !is_waiting(&members) {
        return Err(Failure::failed(format!(
            "no replacement node with ID {old} is waiting to join"
        ))
        .hint(format!("start it first, with --join, --id {old} and an empty --data directory")));
    }
    // The replacement becomes a voter unless the old member is a learner. The old member is absent
    // if an interrupted replacement has already removed it.
    let votes = member(&members, old).is_none_or(|member| member.role != MemberRole::Learner);
    let inherited = Priorities::read(client).await?.of(old);
    let rejoin = async {
        remove(client, old).await?;
        wait(client, is_waiting).await?;
        add(client, old, votes).await
    };
    if inherited == 0 {
        rejoin.await?;
    } else {
        let advice = format!(
            "once node {old} is a member again, `holdfast member priority {old} {inherited}` \
             restores its priority"
        );
        notice(&format!("if this command is interrupted: {advice}"));
        let add_hint = |failure| with_advice(failure, &advice);
        rejoin.await.map_err(add_hint)?;
        priority::set(connect, old, inherited).await.map_err(add_hint)?;
    }
    let role = if votes { "voter" } else { "learner" };
    Ok(Report {
        plain: format!("replaced node {old}; it is a {role} with a new data directory"),
        json: json!({ "node": old, "replaced": old }),
    })
}

/// Adds `advice` to the hint of `failure`.
fn with_advice(mut failure: Failure, advice: &str) -> Failure {
    let hint = failure.hint.take();
    failure.hint(hint.map_or_else(|| advice.to_owned(), |hint| format!("{hint}; {advice}")))
}

async fn check_member(client: &Client, node: u64) -> Result<Members, Failure> {
    let members = client.members().await?;
    if member(&members, node).is_some() { Ok(members) } else { Err(not_a_member(node)) }
}

fn not_a_member(node: u64) -> Failure {
    Failure::new(Exit::NotFound, format!("node {node} is not a member"))
        .hint("`holdfast member list` shows the members")
}

/// Transfers leadership, with retries. The leader aborts a transfer if the target falls behind its
/// usual latency.
async fn transfer(client: &Client, node: Option<u64>, force: ForceArgs) -> Result<Report, Failure> {
    if let Some(node) = node
        && check_member(client, node).await?.leader == node
    {
        return Ok(Report {
            plain: format!("node {node} is the leader"),
            json: json!({ "leader": node }),
        });
    }
    force.check(client, Change::Transfer(node)).await?;
    let (begun, mut target) = (Instant::now(), node);
    loop {
        let wanted = client.transfer(target).await.map_err(transfer_failure)?;
        target = Some(wanted);
        let requested_at = Instant::now();
        let members = wait(client, |members| {
            members.leader == wanted || requested_at.elapsed() > TRANSFER_RETRY_DELAY
        });
        let leader = members.await?.leader;
        if leader == wanted {
            return Ok(Report {
                plain: format!("node {wanted} is the leader"),
                json: json!({ "leader": wanted }),
            });
        }
        if begun.elapsed() > TRANSFER_TIMEOUT {
            let message = format!(
                "leadership transfer to node {wanted} timed out; node {leader} is the leader"
            );
            return Err(Failure::failed(message));
        }
    }
}

/// If the leader has refused a transfer, the endpoints and the quorum are not the problem.
fn transfer_failure(error: client::Error) -> Failure {
    let failure = Failure::from(error);
    if failure.exit != Exit::Unavailable || !failure.message.contains("cannot transfer leadership")
    {
        return failure;
    }
    failure.hint(
        "the new leader must be a running voter that has caught up; `holdfast member list` shows \
         the state of each member",
    )
}

fn member(members: &Members, node: u64) -> Option<&MemberStatus> {
    members.members.iter().find(|member| member.peer.node == node)
}

/// Polls the member list until `is_done` accepts it.
async fn wait(
    client: &Client,
    mut is_done: impl FnMut(&Members) -> bool,
) -> Result<Members, Failure> {
    loop {
        let members = client.members().await?;
        if is_done(&members) {
            return Ok(members);
        }
        sleep(POLL_INTERVAL).await;
    }
}
