//! Reports the state of certificate revocation in the log. The reload itself is part of `tls`.

use std::time::Duration;

use tls::{Problem, RELOAD_INTERVAL, Severity};
use tokio::time::{Instant, sleep};

use crate::ports::Ports;

/// How often a lasting problem is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_hours(24);

/// Reloads changed lists and logs each new problem, until the runtime stops. The startup checks
/// have already reported the problems in `logged`.
pub(crate) async fn monitor(ports: Ports, mut logged: Vec<Problem>) {
    let Some(revocations) = &ports.revocations else { return };
    let mut reminded = Instant::now();
    loop {
        sleep(RELOAD_INTERVAL).await;
        revocations.refresh().await;
        if reminded.elapsed() >= REMINDER_INTERVAL {
            (logged, reminded) = (Vec::new(), Instant::now());
        }
        let problems = ports.revocation_problems();
        for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
            if problem.severity == Severity::Warning {
                tracing::warn!("{}", problem.error);
            } else {
                tracing::error!("{}", problem.error);
            }
        }
        logged = problems;
    }
}
