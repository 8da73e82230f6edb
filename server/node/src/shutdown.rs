//! Shutdown requests, from signals or from a handle.

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Requests a graceful shutdown of a node. Dropping the handle also requests one.
#[derive(Debug)]
pub struct StopHandle {
    requested: watch::Sender<bool>,
}

impl StopHandle {
    /// Requests the shutdown: the node rejects new requests, makes queued writes durable, and
    /// exits.
    pub fn stop(&self) {
        self.requested.send_replace(true);
    }
}

/// Waits for a shutdown request.
#[derive(Clone, Debug)]
pub struct Stop {
    requested: Option<watch::Receiver<bool>>,
    signals: bool,
}

impl Stop {
    /// Stops on SIGTERM or SIGINT. SIGHUP, SIGUSR1 and SIGUSR2 are logged and ignored.
    pub fn on_signals() -> Stop {
        Stop { requested: None, signals: true }
    }

    /// Stops only through the returned handle.
    pub fn manual() -> (StopHandle, Stop) {
        let (sender, receiver) = watch::channel(false);
        (StopHandle { requested: sender }, Stop { requested: Some(receiver), signals: false })
    }

    /// Waits for a shutdown request. Requires a tokio runtime with I/O enabled.
    pub(crate) async fn requested(mut self) -> std::io::Result<()> {
        let requested = async {
            match &mut self.requested {
                // Dropping the handle also ends the wait.
                Some(requested) => drop(requested.wait_for(|requested| *requested).await),
                None => std::future::pending().await,
            }
        };
        let signalled = async {
            if !self.signals {
                return std::future::pending().await;
            }
            let mut terminate = signal(SignalKind::terminate())?;
            let mut interrupt = signal(SignalKind::interrupt())?;
            // Install handlers for SIGHUP, SIGUSR1 and SIGUSR2, so that they are only logged; their
            // default action would kill the process. They can come from `systemctl reload`, log
            // rotation or a closed terminal.
            let mut hangup = signal(SignalKind::hangup())?;
            let mut user1 = signal(SignalKind::user_defined1())?;
            let mut user2 = signal(SignalKind::user_defined2())?;
            loop {
                let ignored = tokio::select! {
                    _ = terminate.recv() => return Ok(()),
                    _ = interrupt.recv() => return Ok(()),
                    _ = hangup.recv() => "SIGHUP",
                    _ = user1.recv() => "SIGUSR1",
                    _ = user2.recv() => "SIGUSR2",
                };
                tracing::info!(
                    "ignoring {ignored}: settings are read only at startup, and the log is \
                     written to stderr"
                );
            }
        };
        tokio::select! {
            () = requested => Ok(()),
            signalled = signalled => signalled,
        }
    }
}
