//! `holdfast member force-new-cluster`: creates a single-node cluster from the data of a surviving
//! member.

use std::path::PathBuf;

use backup::{CLOCK_HINT, CounterArgs};
use ctl::outcome::{Exit, Failure};
use ctl::output::OutputArgs;
use node::force_new_cluster::{self, ConversionError, NewCluster};
use serde_json::json;
use support::text::counted;

use super::offline::check_data_dir;
use super::owner::OwnerArgs;
use super::report::Report;
use crate::commands::data_key::DataKeyArgs;
use crate::commands::lock_wait;

const ABOUT: &str = "\
Create a single-node cluster for disaster recovery after quorum loss.

The new cluster starts from the data of one stopped node. Use this command only if so many \
members are permanently lost that no leader can be elected. If you can restart a majority of the \
members, do that instead.

Acknowledged writes that this node had not received are lost. Choose the node with the most \
recent log (`holdfast wal verify DIR` shows its last entry), and copy its data directory first.

All sessions are closed and all locks are released. Revisions and fencing tokens jump far ahead, \
so that none is issued twice.

The other members of the old cluster do not belong to the new one, so do not restart them with \
their old data. Empty their data directories, start them with --join, and add them with `holdfast \
member add`.";

/// Flags of `member force-new-cluster`.
#[derive(Debug, clap::Args)]
#[command(long_about = ABOUT)]
pub(super) struct ForceNewClusterArgs {
    /// The data directory of a stopped node
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Confirm that the other members are permanently lost; this cannot be undone
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    counters: CounterArgs,
    #[command(flatten)]
    key: DataKeyArgs,
    #[command(flatten)]
    owner: OwnerArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) fn run(args: &ForceNewClusterArgs) -> Result<Exit, Failure> {
    let dir = args.dir.display();
    check_data_dir(&args.dir)?;
    if !args.yes {
        let message = format!(
            "this would abandon the cluster of {dir}, and lose every write that only its \
             other members have"
        );
        return Err(Failure::failed(message)
            .hint("copy the directory, then add --yes if the other members are permanently lost"));
    }
    let keyring = args.key.keyring_for(&args.dir)?;
    args.owner.act_as_owner(&args.dir)?;
    let converted = force_new_cluster::convert_with(
        &args.dir,
        args.counters.bound(),
        keyring.as_ref(),
        &mut lock_wait::print_wait,
    );
    let converted = converted.map_err(|error| failure(&error))?;
    report(&converted).print(args.output)
}

fn report(NewCluster { node, cluster, last, keys, revision }: &NewCluster) -> Report {
    let count = counted(*keys, "key");
    let plain = format!(
        "node {node} is now the only member of cluster {cluster}, with {count} as of log \
         entry {last}; revisions and fencing tokens continue from {revision}\n\
         start the node with its usual flags, and it becomes the leader; to add nodes, start them \
         with --join and run `holdfast member add`"
    );
    let json = json!({
        "node": node,
        "cluster": cluster.to_string(),
        "last_index": last,
        "keys": keys,
        "revision": revision,
    });
    Report { plain, json }
}

fn failure(error: &ConversionError) -> Failure {
    let failure = Failure::failed(error.to_string());
    if matches!(error, ConversionError::Damaged { .. } | ConversionError::Read { .. }) {
        return failure.hint(
            "the node's log and membership are unchanged; try the data directory of another \
             member, even if its log is shorter",
        );
    }
    if matches!(error, ConversionError::Clock(_)) {
        return failure.hint(CLOCK_HINT);
    }
    if matches!(error, ConversionError::Write(_)) {
        return failure.hint("no data was lost; free disk space and run the same command again");
    }
    failure
}
