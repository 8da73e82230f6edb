//! Runs an external benchmark that starts its own servers and put load, and reports only
//! throughput.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use crate::error::Error;
use crate::options::OpKind;
use crate::stage::Stage;
use crate::stage::site::Site;
use crate::work::{Shape, Work};

pub(super) fn can_do(work: Work) -> bool {
    work.op == OpKind::Put && work.rate.is_none()
}

pub(super) fn describe(program: &Path, stage: &Stage) -> String {
    let (name, seconds) = (program.file_name().unwrap_or_default().display(), stage.seconds.ceil());
    format!("yardstick: `{name}` for {seconds} s, with nodes, values and a load of its own.")
}

/// Runs the external benchmark. Returns its throughput in puts/s.
pub(super) fn measure(program: &Path, stage: &Stage, shape: Shape) -> Result<f64, Error> {
    let (name, seconds) = (program.display().to_string(), stage.seconds.ceil());
    let mut site = Site::create(&stage.dir, &name)?;
    let mut command = Command::new(program);
    command.arg(site.dir()).args([seconds.to_string(), shape.to_string()]);
    let printed = site.run(&mut command, Duration::from_secs_f64(seconds))?;
    rate(&printed, shape).ok_or_else(|| {
        let problem = format!("expected a line `{shape}: N puts/s`, found {printed:?}");
        Error::Program { name, problem }
    })
}

fn rate(printed: &str, shape: Shape) -> Option<f64> {
    let start = format!("{shape}: ");
    let rate = printed.lines().find_map(|line| line.strip_prefix(&start)?.strip_suffix(" puts/s"));
    rate?.parse().ok().filter(|rate| (0.0..f64::INFINITY).contains(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rate_of_the_shape_that_was_asked_for_is_taken() {
        let shape = Shape { connections: 3, inflight: 4 };
        assert_eq!(rate("hello\n1x1: 5 puts/s\n3x4: 70 puts/s\n", shape), Some(70.0));
        assert_eq!(rate("13x4: 70 puts/s", shape), None);
        assert_eq!(rate("3x4: NaN puts/s", shape), None);
    }
}
