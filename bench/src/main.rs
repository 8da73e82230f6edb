//! The `holdfast-bench` binary.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use bench::cli::{Cli, Command};
use bench::error::Error;
use bench::harness::{
    clients, compare, cost, degraded, kubernetes, replay, restart, scale, strain, tail,
};
use bench::load::checker::{CheckOptions, CheckResult, check_history};
use bench::load::run::run;
use bench::load::scenarios::dataset::{self, Action, DatasetOptions};
use bench::load::scenarios::log::{self, LogCommand};
use bench::load::scenarios::{bad_clients, fanout, sessions, steady, watchers};
use checker::Verdict;
use clap::Parser;
use mimalloc::MiMalloc;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    raise_file_limit();
    match execute(&Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("holdfast-bench: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // Ignore a failure to raise the limit on open files. The first connection beyond the limit then
    // reports the error.
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).ok();
}

/// Runs a command and prints its results. Returns whether the cluster passed the command's checks.
fn execute(command: &Command) -> Result<bool, Error> {
    match command {
        Command::Run(options) => print_report(&run(options.plan()?)?, options.json)?,
        Command::Clients(options) => print_report(&clients::run(options)?, options.harness.json)?,
        Command::Cost(options) => print_report(&cost::run(options)?, options.harness.json)?,
        Command::Replay(options) => print_report(&replay::run(options)?, options.harness.json)?,
        Command::Restart(options) => print_report(&restart::run(options)?, options.harness.json)?,
        Command::Strain { options, cases } if cases.cases.is_empty() => {
            print_report(&bad_clients::run(options)?, options.load.json)?;
        }
        Command::Strain { cases, .. } if cases.cases == ["list"] => print(&strain::list())?,
        Command::Strain { options, cases } => {
            let report = strain::run(options, cases)?;
            return judge(&report, options.load.json, strain::CasesReport::is_success);
        }
        Command::Sessions(options) => print_report(&sessions::run(options)?, options.json)?,
        Command::Compare(options) => {
            let report = compare::run(options)?;
            print_report(&report, options.harness.json)?;
            options.svg.iter().try_for_each(|path| report.chart().save(path))?;
        }
        Command::Tail(options) => {
            let report = tail::run(options)?;
            print_report(&report, options.harness.json)?;
            options.svg.iter().try_for_each(|path| report.chart().save(path))?;
        }
        Command::CatchUp(options) => {
            print_report(&tail::catch_up::run(options)?, options.harness.json)?;
        }
        Command::Scale(options) => {
            scale::run(options, |curve| print_report(curve, options.harness.json))?;
        }
        Command::DegradedDisk => degraded::serve_disk()?,
        Command::Degraded(options) => {
            let Some(report) = degraded::run(options)? else { return Ok(true) };
            return judge(&report, options.json, degraded::DegradedReport::is_success);
        }
        Command::Kubernetes(options) => {
            return judge(&kubernetes::run(options)?, options.json, |it| !it.has_errors());
        }
        Command::Watch(options) => {
            return judge(
                &watchers::run(options)?,
                options.load.json,
                watchers::WatchReport::is_success,
            );
        }
        Command::Steady(options) => {
            return judge(&steady::run(options)?, options.json, steady::SteadyReport::is_success);
        }
        Command::Fanout(options) => {
            return judge(&fanout::run(options)?, options.json, |it| it.failed == 0);
        }
        Command::Fill(options) => return process_dataset(options, Action::Fill),
        Command::Verify(options) => return process_dataset(options, Action::Verify),
        Command::Log(command) => return process_logs(command),
        Command::Check(options) => return check(options),
    }
    Ok(true)
}

fn process_dataset(options: &DatasetOptions, action: Action) -> Result<bool, Error> {
    judge(&dataset::run(options, action)?, options.json, |it| it.wrong == 0)
}

fn process_logs(command: &LogCommand) -> Result<bool, Error> {
    match command {
        LogCommand::Produce(options) => {
            print_report(&log::produce::run(options)?, options.common.json).map(|()| true)
        }
        LogCommand::Read(options) => {
            judge(&log::read::run(options)?, options.common.json, log::read::ReadReport::is_success)
        }
        LogCommand::Tail(options) => {
            judge(&log::tail::run(options)?, options.common.json, |it| it.wrong == 0)
        }
    }
}

fn check(options: &CheckOptions) -> Result<bool, Error> {
    let CheckResult { operations, unknown, verdict } = check_history(options)?;
    let file = options.file.display();
    print(&match &verdict {
        Verdict::Ok => format!("ok: {file}: {operations} operations, {unknown} of unknown outcome"),
        Verdict::Illegal { key, explanation } => {
            format!("illegal: {file}: key {key}: {explanation}")
        }
        Verdict::Unknown { reason } => format!("inconclusive: {file}: {reason}"),
    })?;
    Ok(verdict.is_ok())
}

/// Prints a report, and returns whether it is a success.
fn judge<R: Display + Serialize>(
    report: &R,
    json: bool,
    is_success: fn(&R) -> bool,
) -> Result<bool, Error> {
    print_report(report, json).map(|()| is_success(report))
}

/// Prints a report as one JSON line or as a table.
fn print_report(report: &(impl Display + Serialize), json: bool) -> Result<(), Error> {
    if json {
        return print(&serde_json::to_string(report).expect("a report is plain data"));
    }
    print(report.to_string().trim_end())
}

fn print(text: &str) -> Result<(), Error> {
    writeln!(io::stdout(), "{text}").map_err(Error::Output)
}
