//! `strain --cases`: runs misbehaving clients beside one quiet client per API, and checks that only
//! the misbehaving client suffers.
//!
//! Each round of a case gets a new cluster, so that its peak memory is its own. The quiet clients
//! have their own thread, so that a busy misbehaving client does not delay them in this process.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, value_parser};
use tokio::task::LocalSet;

use self::cases::{CASES, Case};
use self::quiet::QuietClients;
pub use self::report::CasesReport;
use self::report::{Round, Row};
use self::scene::Scene;
use self::wire::{Addresses, Api};
use super::holdfast::Holdfast;
use super::{Harness, machine, parse_node_count, parse_program};
use crate::args::seconds_to_ns;
use crate::error::{Error, usage};
use crate::load::run::runtime;
use crate::load::scenarios::bad_clients::StrainOptions;
use crate::targets::Target;

mod cases;
mod owner;
mod quiet;
mod report;
mod scene;
mod users;
mod wire;

/// The time that a round may take in addition to its measurements.
const PREPARATION_TIMEOUT: Duration = Duration::from_mins(5);

/// The options of `strain` that start clusters.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Cases")]
pub struct CasesOptions {
    /// Start clusters and run these cases, or `all`; `list` describes them
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub cases: Vec<String>,

    /// APIs of the misbehaving clients [default: all that can express a case]
    #[arg(long, value_enum, value_name = "API,…", value_delimiter = ',', requires = "cases")]
    apis: Vec<Api>,

    /// Connect all clients to a follower instead of the leader
    #[arg(long, requires = "cases")]
    follower: bool,

    /// Nodes in each cluster
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse_node_count, requires = "cases")]
    nodes: usize,

    /// Divide the numbers of clients and keys by N, for a quick trial
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..), requires = "cases")]
    shrink: u32,

    /// The server binary [default: `holdfast` next to this program]
    #[arg(long, value_name = "PATH", value_parser = parse_program, requires = "cases")]
    holdfast: Option<PathBuf>,

    /// Directory on the disk under test; files created in it are removed afterwards
    #[arg(long, default_value = ".", requires = "cases")]
    dir: PathBuf,

    /// Extra argument for `holdfast serve`; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true, requires = "cases")]
    serve_flag: Vec<String>,
}

impl CasesOptions {
    /// Returns the selected cases, each with the selected APIs that can express it.
    fn selection(&self) -> Result<Vec<(&'static Case, Api)>, Error> {
        let is_known = |name: &String| name == "all" || CASES.iter().any(|it| it.name == name);
        if let Some(name) = self.cases.iter().find(|name| !is_known(name)) {
            return Err(usage(format!("there is no case `{name}`; see `--cases list`")));
        }
        let selection: Vec<_> = CASES
            .iter()
            .filter(|case| self.cases.iter().any(|name| name == "all" || name == case.name))
            .flat_map(|case| case.apis.iter().map(move |api| (case, *api)))
            .filter(|(_, api)| self.apis.is_empty() || self.apis.contains(api))
            .collect();
        if selection.is_empty() {
            return Err(usage("none of --apis can express these cases; see `--cases list`"));
        }
        Ok(selection)
    }
}

/// Describes the cases, for `--cases list`.
pub fn list() -> String {
    report::list(CASES).to_string()
}

/// Runs the selected cases. `--seconds` and `--rounds` come from `strain`.
pub fn run(strain: &StrainOptions, options: &CasesOptions) -> Result<CasesReport, Error> {
    let window = Duration::from_nanos(seconds_to_ns("--seconds", strain.load.seconds, true)?);
    if options.follower && options.nodes == 1 {
        return Err(usage("--follower needs --nodes 2 or more"));
    }
    let mut rows = Vec::new();
    for (case, api) in options.selection()? {
        let rounds = (0..strain.rounds).map(|number| run_round(options, case, api, number, window));
        let row = Row::new(case, api, &rounds.collect::<Result<Vec<_>, _>>()?);
        eprintln!("{} through {api}: {}", case.name, row.verdict());
        rows.push(row);
    }
    Ok(CasesReport { rows })
}

fn run_round(
    options: &CasesOptions,
    case: &Case,
    api: Api,
    number: u32,
    window: Duration,
) -> Result<Round, Error> {
    let harness = Harness::for_own_load(options.dir.clone(), options.serve_flag.clone());
    let targets = [Target::Holdfast, Target::Etcd, Target::Zookeeper];
    let (program, flags) = (options.holdfast.as_deref(), case.setup.flags());
    let mut cluster = Holdfast::start_with_apis(&harness, program, options.nodes, flags, &targets)?;
    let node = (cluster.servers.leader()? + usize::from(options.follower)) % options.nodes;
    let [native, etcd, zookeeper] = targets.map(|it| cluster.endpoints(it).swap_remove(node));
    let addresses = Addresses { native, etcd, zookeeper };
    let runtime = runtime(1)?;
    let has_users = case.setup.has_users();
    if has_users {
        runtime.block_on(users::create(&addresses.etcd)).map_err(Error::Etcd)?;
    }
    let (quiet, stop) = QuietClients::start(addresses.clone(), has_users)?;
    let scene = Scene::new(api, addresses, quiet, window, options.shrink, number);
    let (result, journal) = LocalSet::new().block_on(&runtime, async {
        let play = tokio::time::timeout(PREPARATION_TIMEOUT + window * 3, scene.play(case.play));
        let result = play.await.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed)));
        // The misbehaving clients continue until the last quiet request has ended.
        (result, stop.finish().await)
    });
    let sandbox = &mut cluster.servers.sandbox;
    let exit = sandbox.require_alive().err().map(|error| error.to_string());
    let peaks = sandbox.pids().filter_map(|(_, pid)| machine::resident_mib(pid).ok());
    Ok(Round {
        error: exit.or(result.err().map(|error| error.to_string())),
        resident_mib: peaks.map(|[_, peak]| peak).max().unwrap_or(0),
        tally: scene.tally(),
        journal,
    })
}
