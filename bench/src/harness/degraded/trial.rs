//! One run: one system in one condition, inside private namespaces.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kit::network::Network;

use super::clients::{Api, Clients};
use super::companion::Companion;
use super::condition::Fault;
use super::disk::Disk;
use super::faults::{Injector, STEADY, wait};
use super::links::Links;
use super::report::Outcome;
use super::{DegradedOptions, Trial};
use crate::clock::pause;
use crate::error::Error;
use crate::harness::holdfast::Holdfast;
use crate::harness::placement::Placement;
use crate::harness::{Harness, Servers};
use crate::targets::Target;

/// The hosts have addresses outside the loopback range, where holdfast requires TLS by default.
const PLAINTEXT_FLAGS: [&str; 3] = ["--insecure", "--etcd-plaintext", "--zookeeper-plaintext"];
const START_TIMEOUT: Duration = Duration::from_mins(1);
/// The time for which all clients run before the fault.
const WARMUP: Duration = Duration::from_millis(200);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The surroundings of a run's clusters.
struct Environment<'a> {
    options: &'a DegradedOptions,
    trial: Trial,
    harness: Harness,
    disks: Vec<Disk>,
    links: Option<Links>,
}

/// Performs `trial` with its files in `dir`. Requires: this process has private namespaces.
pub(super) fn run(options: &DegradedOptions, trial: Trial, dir: &Path) -> Result<Outcome, Error> {
    let (condition, nodes) = (trial.condition, trial.condition.nodes());
    kit::tool::run(Command::new("ip").args(["link", "set", "lo", "up"]))
        .map_err(Error::program("ip"))?;
    Network::new(nodes as u64).map_err(Error::program("the virtual network"))?;
    let links =
        matches!(condition.fault(), Fault::Network(_)).then(Links::intercept).transpose()?;
    // The duration of a failover includes flushes, so it is measured on the real disk.
    let disks = Disk::mount_all(dir, if condition.is_failover() { 0 } else { nodes })?;
    let data = disks.iter().map(|disk| disk.path().join("data")).collect();
    let harness = Harness {
        placement: Placement { wrapper: None, virtual_hosts: Some(data) },
        ..Harness::for_own_load(dir.to_owned(), options.serve_flag.clone())
    };
    let environment = Environment { options, trial, harness, disks, links };
    let mut outcome = environment.measure(1)?;
    for cluster in 2..=options.clusters(trial) {
        outcome.merge(&environment.measure(cluster)?);
    }
    if options.command.is_none() {
        outcome.missed = condition.goal().misses(outcome.elections, &outcome.apis);
    }
    Ok(outcome)
}

impl Environment<'_> {
    /// Starts the run's cluster number `cluster`, and puts it through the condition.
    fn measure(&self, cluster: u32) -> Result<Outcome, Error> {
        // A cluster needs the most CPU time while it starts, so concurrent runs take turns with that.
        let dir = &self.options.dir;
        let turn = File::open(dir).and_then(|file| file.lock().map(|()| file));
        let turn = turn.map_err(Error::file(dir))?;
        let (mut servers, apis) = self.start()?;
        drop(turn);
        let outcome = self.disturb(&servers, apis);
        self.keep_logs(&servers, cluster)?;
        let mut outcome = outcome?;
        if !self.trial.condition.kills_leader() {
            let exit = servers.sandbox.require_alive().err().map(|error| error.to_string());
            outcome
                .notes
                .extend(exit.as_deref().and_then(|text| text.lines().next()).map(String::from));
        }
        Ok(outcome)
    }

    fn start(&self) -> Result<(Servers, Vec<Api>), Error> {
        let (Trial { condition, system, backend, .. }, options) = (self.trial, self.options);
        if let Some(rival) = system.rival() {
            let servers = options.programs.start(rival, &self.harness, condition.nodes())?;
            let api = (rival.target(), servers.endpoints().to_vec());
            return Ok((servers, vec![api]));
        }
        let io = backend.map(|backend| format!("--io={backend}"));
        let flags: Vec<&str> = PLAINTEXT_FLAGS.into_iter().chain(io.as_deref()).collect();
        let program = options.holdfast.as_deref();
        let apis = [Target::Holdfast, Target::Etcd, Target::Zookeeper];
        let cluster =
            Holdfast::start_with_apis(&self.harness, program, condition.nodes(), &flags, &apis)?;
        let apis = apis.map(|api| (api, cluster.endpoints(api)));
        Ok((cluster.servers, apis.into()))
    }

    fn disturb(&self, servers: &Servers, apis: Vec<Api>) -> Result<Outcome, Error> {
        let (condition, script) = (self.trial.condition, self.options.command.as_deref());
        let companion = script.map(|script| Companion::start(script, &apis)).transpose()?;
        let clients = Clients::start(apis, condition.load())?;
        let pids = servers.sandbox.pids().map(|(_, pid)| pid).collect();
        let injector =
            Injector { clients: &clients, pids, disks: &self.disks, links: self.links.as_ref() };
        let is_ready =
            || clients.have_progressed(Duration::ZERO) && clients.journal().leader().is_some();
        if !wait(START_TIMEOUT, is_ready) {
            return Err(Error::program("the clients")("no progress before the fault"));
        }
        pause(WARMUP);

        let window = injector.inject(condition.fault());
        if companion.is_some() && condition.is_failover() {
            // Other clients may take much longer than a failover to give up on the failed node.
            pause(STEADY);
        }
        injector.heal()?;
        let (window, mut notes) = (window?, Vec::new());
        // A client may learn that its session has ended only when the cluster serves it again.
        if !wait(RECOVERY_TIMEOUT, || clients.have_progressed(window.until)) {
            notes.push(format!(
                "a client was still blocked {} s after the fault",
                RECOVERY_TIMEOUT.as_secs()
            ));
        }
        let missed = companion.map(Companion::finish).transpose()?.flatten().into_iter().collect();
        let journal = clients.journal();
        let apis = clients.apis().map(|api| journal.figures(api, window)).collect();
        Ok(Outcome {
            setup: servers.setup.clone(),
            elections: journal.elections(window),
            apis,
            missed,
            notes,
        })
    }

    fn keep_logs(&self, servers: &Servers, cluster: u32) -> Result<(), Error> {
        let Some(dir) = &self.options.logs else { return Ok(()) };
        (0..self.trial.condition.nodes()).try_for_each(|node| {
            let path = dir.join(format!("{}-cluster{cluster}-node{}.log", self.trial, node + 1));
            fs::write(&path, servers.sandbox.log(node)).map_err(Error::file(&path))
        })
    }
}
