//! Runs an external benchmark program as a reference point. The program starts its own servers,
//! generates its own puts, and reports only throughput.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kit::sandbox::Sandbox;

use crate::error::Error;
use crate::harness::Harness;
use crate::load::plan::OpKind;
use crate::load::workload::{Concurrency, Workload};

pub(super) fn supports(work: Workload) -> bool {
    work.op == OpKind::Put && work.rate.is_none()
}

pub(super) fn describe(program: &Path, harness: &Harness) -> String {
    let (name, seconds) =
        (program.file_name().unwrap_or_default().display(), harness.seconds.ceil());
    format!("yardstick: `{name}` for {seconds} s, with its own nodes, values and load.")
}

/// Runs the external benchmark. Returns its throughput in puts/s.
pub(super) fn measure(program: &Path, harness: &Harness, shape: Concurrency) -> Result<f64, Error> {
    let (name, seconds) = (program.display().to_string(), harness.seconds.ceil());
    let mut sandbox = Sandbox::create(&harness.dir, &name)?;
    let mut command = Command::new(program);
    command.arg(sandbox.dir()).args([seconds.to_string(), shape.to_string()]);
    let printed = sandbox.run(&mut command, Duration::from_secs_f64(seconds))?;
    rate(&printed, shape).ok_or_else(|| {
        Error::program(&name)(format!("expected a line `{shape}: N puts/s`, found {printed:?}"))
    })
}

fn rate(printed: &str, shape: Concurrency) -> Option<f64> {
    let start = format!("{shape}: ");
    let rate = printed.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix(" puts/s"));
    rate?.parse().ok().filter(|rate| (0.0..f64::INFINITY).contains(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rate_for_the_requested_concurrency_is_parsed() {
        let shape = Concurrency { connections: 3, inflight: 4 };
        assert_eq!(rate("hello\n1x1: 5 puts/s\n3x4: 70 puts/s\n", shape), Some(70.0));
        assert_eq!(rate("13x4: 70 puts/s", shape), None);
        assert_eq!(rate("3x4: NaN puts/s", shape), None);
    }
}
