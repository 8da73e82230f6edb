//! `holdfast-bench degraded`: runs holdfast, etcd and ZooKeeper with their default settings on slow
//! disks, bad networks and failing nodes, and checks holdfast against a target for each condition.
//!
//! Each run is a copy of this program in private network, mount and PID namespaces. Runs therefore
//! cannot reach each other, and the kernel removes a run's processes, mounts, loop devices and
//! networks however it ends.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use std::{env, fmt, thread};

use clap::{Args, ValueEnum, value_parser};
use kit::sandbox::Sandbox;
use kit::tool::NAMESPACES;
use parking_lot::Mutex;

pub use self::condition::Condition;
use self::condition::Fault;
pub use self::disk::serve_disk;
pub use self::journal::{ApiFigures, Elections};
pub use self::report::{DegradedReport, Outcome, Run};
use super::holdfast::default_program;
use super::rivals::{Programs, Rival};
use super::{locate, parse_output_file, parse_program};
use crate::args::display_as_name;
use crate::clock::Clock;
use crate::error::{Error, usage};

mod clients;
mod companion;
mod condition;
mod disk;
mod faults;
mod goal;
mod journal;
mod links;
mod report;
mod trial;

/// The examples in the command's help.
pub const HELP: &str = "Examples:
  holdfast-bench degraded --jobs 8 --results runs.jsonl
  holdfast-bench degraded --conditions flush-300ms,hung-leader-disk --systems holdfast --rounds 1";

/// The file in which a run leaves its outcome.
const OUTCOME_FILE: &str = "outcome.json";
/// The longest time that one cluster may take, including the waits for `--command`.
const CLUSTER_TIMEOUT: Duration = Duration::from_mins(15);

/// The options of `holdfast-bench degraded`.
#[derive(Debug, Args)]
pub struct DegradedOptions {
    /// The conditions to run [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    conditions: Vec<Condition>,

    /// The systems to run
    #[arg(
        long,
        value_name = "NAME,…",
        value_delimiter = ',',
        default_value = "holdfast,etcd,zookeeper"
    )]
    systems: Vec<System>,

    /// The disk backends with which holdfast runs the conditions that have a disk fault
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', default_value = "uring,syscall")]
    backends: Vec<Backend>,

    /// Runs of each system in each condition
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,

    /// New holdfast clusters in each run of leader-crash and leader-hang; the worst counts
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = value_parser!(u32).range(1..=1000))]
    failovers: u32,

    /// Like --failovers, for etcd and ZooKeeper, which take several seconds for each
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u32).range(1..=1000))]
    rival_failovers: u32,

    /// Concurrent runs; holdfast's runs of leader-crash and leader-hang always run alone
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u32).range(1..=64))]
    jobs: u32,

    /// The holdfast server binary [default: `holdfast` next to this binary]
    #[arg(long, value_name = "PATH", value_parser = parse_program)]
    holdfast: Option<PathBuf>,

    /// Extra argument for `holdfast serve`; may be repeated
    #[arg(long, value_name = "WORD", allow_hyphen_values = true)]
    serve_flag: Vec<String>,

    #[command(flatten)]
    programs: Programs,

    /// Shell command to run against each cluster; its exit with 0 replaces the target
    ///
    /// The command finds the nodes in HOLDFAST_ENDPOINTS, ETCD_ENDPOINTS and ZOOKEEPER_ENDPOINTS.
    /// The condition starts when it prints the line `ready`. Its stdin closes after the condition.
    #[expect(clippy::doc_markdown, reason = "the comment is the option's help")]
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,

    /// Directory for temporary files, and the disk of leader-crash and leader-hang
    #[arg(long, default_value = ".")]
    dir: PathBuf,

    /// Append one JSON line to this file as each run finishes
    #[arg(long, value_name = "FILE", value_parser = parse_output_file)]
    results: Option<PathBuf>,

    /// Keep the nodes' logs in this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,

    /// Perform only the run with this name. Requires: the process has private namespaces.
    #[arg(long, hide = true, requires = "trial_dir")]
    trial: Option<String>,

    /// The temporary directory of --trial
    #[arg(long, hide = true)]
    trial_dir: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum System {
    Holdfast,
    Etcd,
    Zookeeper,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Backend {
    Uring,
    Syscall,
}

/// Identifies a run. The order of the fields is the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Trial {
    condition: Condition,
    system: System,
    backend: Option<Backend>,
    round: u32,
}

/// Performs the selected runs. Returns `None` in the process of a single run, which leaves its
/// outcome in a file.
pub fn run(options: &DegradedOptions) -> Result<Option<DegradedReport>, Error> {
    let mut trials = options.trials();
    if let (Some(name), Some(dir)) = (&options.trial, &options.trial_dir) {
        // Anywhere else, the run would change the machine's own network and mounts.
        let trial =
            trials.into_iter().find(|trial| trial.to_string() == *name && std::process::id() == 1);
        let outcome =
            trial::run(options, trial.ok_or_else(|| usage("--trial is for internal use"))?, dir)?;
        let (path, json) = (
            dir.join(OUTCOME_FILE),
            serde_json::to_string(&outcome).expect("an outcome is plain data"),
        );
        return fs::write(&path, json).map(|()| None).map_err(Error::file(&path));
    }
    options.check(&trials)?;
    let progress = Progress::new(options, trials.len())?;
    // One system runs after the other, so that the others' processes do not disturb holdfast.
    trials.sort_by_key(|trial| (trial.system, *trial));
    for batch in trials.chunk_by(|a, b| a.system == b.system) {
        let is_exclusive =
            |trial: &Trial| trial.system == System::Holdfast && trial.condition.is_failover();
        let (exclusive, concurrent): (Vec<Trial>, Vec<Trial>) =
            batch.iter().copied().partition(is_exclusive);
        run_batch(options, &concurrent, options.jobs, &progress)?;
        run_batch(options, &exclusive, 1, &progress)?;
    }
    let mut runs = progress.finished.into_inner();
    runs.sort_by_key(|(trial, _)| *trial);
    Ok(Some(DegradedReport { runs: runs.into_iter().map(|(_, run)| run).collect() }))
}

fn run_batch(
    options: &DegradedOptions,
    trials: &[Trial],
    jobs: u32,
    progress: &Progress<'_>,
) -> Result<(), Error> {
    let queue = Mutex::new(trials.iter().copied());
    let take = || queue.lock().next();
    let work = || {
        std::iter::from_fn(take).try_for_each(|trial| progress.add(trial, perform(options, trial)))
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        workers.into_iter().try_for_each(|worker| worker.join().expect("a worker does not panic"))
    })
}

fn perform(options: &DegradedOptions, trial: Trial) -> Run {
    let clock = Clock::start();
    let (outcome, error) = match perform_isolated(options, trial) {
        Ok(outcome) => (outcome, None),
        Err(error) => (Outcome::default(), Some(error.to_string())),
    };
    let goal = trial.condition.goal().to_string();
    Run {
        condition: trial.condition.to_string(),
        system: trial.system.to_string(),
        backend: trial.backend.map(|backend| backend.to_string()),
        round: trial.round,
        clusters: options.clusters(trial),
        seconds: clock.elapsed().as_secs(),
        target: if options.command.is_some() {
            "the command exits with 0".to_owned()
        } else {
            goal
        },
        met: error.is_none() && outcome.missed.is_empty(),
        error,
        outcome,
    }
}

/// Repeats this process's command line in new namespaces, restricted to one run.
fn perform_isolated(options: &DegradedOptions, trial: Trial) -> Result<Outcome, Error> {
    let parent = options.dir.canonicalize().map_err(Error::file(&options.dir))?;
    let mut sandbox = Sandbox::create(&parent, "the run")?;
    let this = env::current_exe().map_err(Error::program("the path of this executable"))?;
    let mut command = Command::new("unshare");
    command.args(NAMESPACES).arg(this).args(env::args_os().skip(1));
    command.arg(format!("--trial={trial}")).arg("--trial-dir").arg(sandbox.dir());
    eprint!("{}", sandbox.run(&mut command, CLUSTER_TIMEOUT * options.clusters(trial))?);
    let path = sandbox.dir().join(OUTCOME_FILE);
    fs::read(&path).and_then(|json| Ok(serde_json::from_slice(&json)?)).map_err(Error::file(&path))
}

impl DegradedOptions {
    /// The selected runs, in the order of the report.
    fn trials(&self) -> Vec<Trial> {
        let conditions =
            if self.conditions.is_empty() { Condition::value_variants() } else { &self.conditions };
        let mut trials = Vec::new();
        for &condition in conditions {
            for &system in &self.systems {
                let has_backend =
                    system == System::Holdfast && matches!(condition.fault(), Fault::Disk(_));
                for backend in self.backends.iter().map(|backend| has_backend.then_some(*backend)) {
                    trials.extend((1..=self.rounds).map(|round| Trial {
                        condition,
                        system,
                        backend,
                        round,
                    }));
                }
            }
        }
        trials.sort_unstable();
        trials.dedup();
        trials
    }

    /// The number of clusters in a run.
    fn clusters(&self, trial: Trial) -> u32 {
        match trial.system {
            _ if !trial.condition.is_failover() => 1,
            System::Holdfast => self.failovers,
            System::Etcd | System::Zookeeper => self.rival_failovers,
        }
    }

    /// Checks that this machine has what `trials` need.
    fn check(&self, trials: &[Trial]) -> Result<(), Error> {
        let mut rivals = self.systems.iter().filter_map(|system| system.rival());
        if let Some(missing) = rivals.find_map(|rival| self.programs.missing(rival)) {
            return Err(usage(format!(
                "{missing}; install it, or leave the system out of --systems"
            )));
        }
        if self.holdfast.is_none() && self.systems.contains(&System::Holdfast) {
            default_program()?;
        }
        let mut tools =
            vec![("unshare", "util-linux"), ("ip", "iproute2"), ("mkfs.ext4", "e2fsprogs")];
        if trials.iter().any(|trial| matches!(trial.condition.fault(), Fault::Network(_))) {
            tools.push(("iptables", "iptables"));
        }
        if let Some((name, package)) =
            tools.iter().find(|(name, _)| locate(Path::new(name)).is_none())
        {
            return Err(usage(format!("cannot find `{name}` (Debian package: {package})")));
        }
        let probe = kit::tool::run(Command::new("unshare").args(NAMESPACES).arg("true"));
        probe
            .map_err(|reason| usage(format!("cannot create namespaces; run as root: {reason}")))?;
        self.logs.iter().try_for_each(|dir| fs::create_dir_all(dir).map_err(Error::file(dir)))
    }
}

/// Collects the finished runs, and reports each at once.
struct Progress<'a> {
    total: usize,
    results: Option<(File, &'a Path)>,
    finished: Mutex<Vec<(Trial, Run)>>,
}

impl Progress<'_> {
    fn new(options: &DegradedOptions, total: usize) -> Result<Progress<'_>, Error> {
        let open = |path| {
            File::options()
                .create(true)
                .append(true)
                .open(path)
                .map(|file| (file, path))
                .map_err(Error::file(path))
        };
        let results = options.results.as_deref().map(open).transpose()?;
        Ok(Progress { total, results, finished: Mutex::default() })
    }

    fn add(&self, trial: Trial, run: Run) -> Result<(), Error> {
        let mut finished = self.finished.lock();
        eprintln!("[{}/{}] {run} ({} s)", finished.len() + 1, self.total, run.seconds);
        if let Some((file, path)) = &self.results {
            let line = serde_json::to_string(&run).expect("a run is plain data") + "\n";
            Write::write_all(&mut &*file, line.as_bytes()).map_err(Error::file(path))?;
        }
        finished.push((trial, run));
        Ok(())
    }
}

impl System {
    fn rival(self) -> Option<Rival> {
        match self {
            System::Holdfast => None,
            System::Etcd => Some(Rival::Etcd),
            System::Zookeeper => Some(Rival::Zookeeper),
        }
    }
}

display_as_name!(System, Backend);

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.condition, self.system)?;
        self.backend.iter().try_for_each(|backend| write!(f, "-{backend}"))?;
        write!(f, "-round{}", self.round)
    }
}
