//! Loads etcd's API with an external program instead of the built-in client, to show what an
//! application gets through a real library. `tests/interop/etcd/load` is such a program.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use kit::sandbox::Sandbox;

use crate::error::Error;
use crate::harness::{Harness, Servers};
use crate::load::workload::Workload;
use crate::report::rounds::Sample;

pub(super) fn describe(program: &Path) -> String {
    format!(
        "`{}` generates the load on etcd's API.",
        program.file_name().unwrap_or_default().display()
    )
}

/// Runs the program against the leader of `servers`.
pub(super) fn measure(
    program: &Path,
    harness: &Harness,
    servers: &mut Servers,
    work: Workload,
) -> Result<Sample, Error> {
    let (name, mut command) = (program.display().to_string(), Command::new(program));
    command.args([
        format!("-endpoint={}", servers.leader_endpoint()?),
        format!("-op={}", work.op),
        format!("-connections={}", work.shape.connections),
        format!("-inflight={}", work.shape.inflight),
        format!("-keys={}", harness.keys),
        format!("-value-bytes={}", harness.value_bytes),
        format!("-warmup={}s", harness.warmup),
        format!("-duration={}s", harness.seconds),
    ]);
    let duration = Duration::from_secs_f64(harness.warmup + harness.seconds);
    let printed = Sandbox::create(&harness.dir, &name)?.run(&mut command, duration)?;
    servers.sandbox.require_alive()?;
    serde_json::from_str(&printed).map_err(|error| {
        Error::program(&name)(format!("expected one JSON object, found `{printed}`: {error}"))
    })
}
