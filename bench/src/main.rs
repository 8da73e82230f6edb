//! The `holdfast-bench` binary.

#![forbid(unsafe_code)]

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;

use bench::cli::{
    CheckOptions, Cli, Command, DatasetOptions, FanoutOptions, RunOptions, SessionsOptions,
    SteadyOptions, StrainOptions, WatchOptions,
};
use bench::error::Error;
use bench::harness::clients::{self, ClientsOptions};
use bench::harness::compare::{self, CompareOptions};
use bench::harness::cost::{self, CostOptions};
use bench::harness::degraded::{self, DegradedOptions};
use bench::harness::kubernetes::{self, KubernetesOptions};
use bench::harness::scale::{self, ScaleOptions};
use bench::harness::tail::{self, TailOptions};
use bench::load::checker::{CheckResult, check_history};
use bench::load::run::run;
use bench::load::scenarios::dataset::{self, Action};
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
    let result = match Cli::parse().command {
        Command::Run(options) => run_and_report(options),
        Command::Compare(options) => compare_and_report(&options),
        Command::Clients(options) => clients_and_report(&options),
        Command::Cost(options) => cost_and_report(&options),
        Command::Scale(options) => scale_and_report(&options),
        Command::Tail(options) => tail_and_report(&options),
        Command::Degraded(options) => degraded_and_report(&options),
        Command::DegradedDisk => degraded::serve_disk().map(|()| ExitCode::SUCCESS),
        Command::Kubernetes(options) => kubernetes_and_report(&options),
        Command::Watch(options) => watch_and_report(options),
        Command::Strain(options) => strain_and_report(options),
        Command::Steady(options) => steady_and_report(options),
        Command::Fanout(options) => fanout_and_report(options),
        Command::Sessions(options) => sessions_and_report(options),
        Command::Check(options) => check_and_report(&options),
        Command::Fill(options) => dataset_and_report(options, Action::Fill),
        Command::Verify(options) => dataset_and_report(options, Action::Verify),
    };
    match result {
        Ok(code) => code,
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

fn run_and_report(options: RunOptions) -> Result<ExitCode, Error> {
    let plan = options.plan()?;
    let json = plan.json;
    print_report(&run(plan)?, json)?;
    Ok(ExitCode::SUCCESS)
}

fn compare_and_report(options: &CompareOptions) -> Result<ExitCode, Error> {
    let report = compare::run(options)?;
    print_report(&report, options.harness.json)?;
    if let Some(path) = &options.svg {
        report.chart().save(path)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn tail_and_report(options: &TailOptions) -> Result<ExitCode, Error> {
    let report = tail::run(options)?;
    print_report(&report, options.harness.json)?;
    if let Some(path) = &options.svg {
        report.chart().save(path)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn clients_and_report(options: &ClientsOptions) -> Result<ExitCode, Error> {
    print_report(&clients::run(options)?, options.harness.json)?;
    Ok(ExitCode::SUCCESS)
}

fn cost_and_report(options: &CostOptions) -> Result<ExitCode, Error> {
    print_report(&cost::run(options)?, options.harness.json)?;
    Ok(ExitCode::SUCCESS)
}

fn scale_and_report(options: &ScaleOptions) -> Result<ExitCode, Error> {
    let curves = scale::run(options)?;
    if let Some(dir) = &options.svg_dir {
        std::fs::create_dir_all(dir).map_err(Error::file(dir))?;
    }
    for curve in curves {
        let curve = curve?;
        print_report(&curve, options.harness.json)?;
        if let Some(dir) = &options.svg_dir {
            curve.chart().save(&dir.join(format!("scale-{}.svg", curve.axis)))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn degraded_and_report(options: &DegradedOptions) -> Result<ExitCode, Error> {
    let Some(report) = degraded::run(options)? else { return Ok(ExitCode::SUCCESS) };
    print_report(&report, options.json)?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn kubernetes_and_report(options: &KubernetesOptions) -> Result<ExitCode, Error> {
    let report = kubernetes::run(options)?;
    print_report(&report, options.json)?;
    Ok(if report.has_errors() { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn watch_and_report(options: WatchOptions) -> Result<ExitCode, Error> {
    let plan = options.plan()?;
    let report = watchers::run(&plan)?;
    print_report(&report, plan.load.json)?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn strain_and_report(options: StrainOptions) -> Result<ExitCode, Error> {
    let plan = options.plan()?;
    print_report(&bad_clients::run(&plan)?, plan.load.json)?;
    Ok(ExitCode::SUCCESS)
}

fn steady_and_report(options: SteadyOptions) -> Result<ExitCode, Error> {
    let json = options.json;
    let report = steady::run(&options.plan()?)?;
    print_report(&report, json)?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn fanout_and_report(options: FanoutOptions) -> Result<ExitCode, Error> {
    let plan = options.plan()?;
    let report = fanout::run(&plan)?;
    print_report(&report, plan.json)?;
    Ok(if report.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn sessions_and_report(options: SessionsOptions) -> Result<ExitCode, Error> {
    let plan = options.plan()?;
    print_report(&sessions::run(&plan)?, plan.json)?;
    Ok(ExitCode::SUCCESS)
}

fn dataset_and_report(options: DatasetOptions, action: Action) -> Result<ExitCode, Error> {
    let plan = options.plan(action)?;
    let report = dataset::run(&plan)?;
    print_report(&report, plan.json)?;
    Ok(if report.wrong == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check_and_report(options: &CheckOptions) -> Result<ExitCode, Error> {
    let CheckResult { operations, unknown, verdict } = check_history(&options.plan())?;
    let file = options.file.display();
    match verdict {
        Verdict::Ok => {
            print(&format!("ok: {file}: {operations} operations, {unknown} of unknown outcome"))?;
            Ok(ExitCode::SUCCESS)
        }
        Verdict::Illegal { key, explanation } => {
            print(&format!("illegal: {file}: key {key}: {explanation}"))?;
            Ok(ExitCode::FAILURE)
        }
        Verdict::Unknown { reason } => {
            print(&format!("inconclusive: {file}: {reason}"))?;
            Ok(ExitCode::FAILURE)
        }
    }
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
