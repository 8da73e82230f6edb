//! Starts and stops the replica thread. If the in-memory state fails verification, the process
//! starts a new replica thread, which reloads the state from disk.

use std::io;
use std::net::TcpListener as StdListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::RwLock;
use replica::{Input, ReplicaError, StateReloads};
use service::clients::{Clients, Closing};
use service::inbox::Inbox;
use service::listener::Phase;
use support::clock::Clock;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use super::error::NodeError;
use super::event_loop;
use super::startup::{ClientSide, Directory, Startup};
use crate::config::NodeConfig;
use crate::peer::PeerEvent;
use crate::ports::Ports;

/// How long a stopping node waits for its connections to write their last responses.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A replica that runs until shutdown or until the state must be reloaded from disk. Holds the
/// replica's thread and the main thread's channels to it.
pub(super) struct RunningReplica {
    clients: Arc<Clients>,
    inbox: Arc<Inbox>,
    stop_requested: Arc<AtomicBool>,
    events: mpsc::UnboundedSender<PeerEvent>,
    ended: oneshot::Receiver<Result<(), NodeError>>,
    thread: ReplicaThread,
}

/// The replica's thread. It outlives the replica, so that peer links and client connections can
/// flush their last messages.
struct ReplicaThread {
    handle: JoinHandle<()>,
    /// Dropping this sender lets the replica thread exit.
    running: oneshot::Sender<()>,
}

/// The reason why a replica has stopped, and the resources that are still to be closed.
pub(super) struct StoppedReplica {
    clients: Arc<Clients>,
    thread: ReplicaThread,
    was_requested: bool,
    result: Result<(), NodeError>,
}

impl RunningReplica {
    pub(super) fn spawn(
        config: &NodeConfig,
        ports: &Ports,
        peers: Vec<StdListener>,
        phase: &Arc<RwLock<Phase>>,
        reloads: StateReloads,
        clock: Clock,
        client_side: &ClientSide,
    ) -> Result<RunningReplica, NodeError> {
        let clients = Arc::new(Clients::with_counters(Arc::clone(&client_side.counters)));
        let (events, event_receiver) = mpsc::unbounded_channel();
        let (inbox, stop_requested) = (Arc::default(), Arc::default());
        let (runtime, unparked) = event_loop::runtime()?;
        let replica = Startup {
            stop_requested: Arc::clone(&stop_requested),
            config: config.clone(),
            ports: ports.clone(),
            peers,
            phase: Arc::clone(phase),
            clients: Arc::clone(&clients),
            client_side: client_side.clone(),
            inbox: Arc::clone(&inbox),
            events: events.clone(),
            event_receiver,
            entry_bytes_max: 0,
            reloads,
            clock,
            unparked,
        };
        let ((ends, ended), (running, released)) = (oneshot::channel(), oneshot::channel());
        let handle = spawn("holdfast-replica", move || {
            let mut directory = Directory::default();
            // The send fails only if the main thread is gone, and then the process is exiting.
            ends.send(runtime.block_on(replica.run(&mut directory))).ok();
            runtime.block_on(async {
                yield_now().await;
                released.await.ok();
            });
            // Dropping the runtime closes the peer links.
            drop(runtime);
            drop(directory);
        })?;
        Ok(RunningReplica {
            clients,
            inbox,
            stop_requested,
            events,
            ended,
            thread: ReplicaThread { handle, running },
        })
    }

    /// Waits until the replica stops, either because of an error or after a shutdown request.
    pub(super) async fn run(
        self,
        stopping: &mut (impl Future<Output = io::Result<()>> + Unpin),
    ) -> Result<StoppedReplica, NodeError> {
        let RunningReplica { clients, inbox, stop_requested, events, mut ended, thread } = self;
        let (result, was_requested) = tokio::select! {
            result = &mut ended => (result, false),
            requested = stopping => {
                requested?;
                // Signal all three places where the replica thread may be waiting. This flag ends
                // the wait for the directory lock; the two messages below end the bootstrap and the
                // event loop.
                stop_requested.store(true, Ordering::Relaxed);
                events.send(PeerEvent::Stop).ok();
                inbox.push(Input::Stop);
                (ended.await, true)
            }
        };
        let result = result.expect("the replica thread sends its result unless it panics");
        Ok(StoppedReplica { clients, thread, was_requested, result })
    }
}

impl StoppedReplica {
    /// Decides whether the replica restarts. It restarts if its in-memory state failed verification
    /// and no shutdown was requested. In that case, returns the updated count of state reloads for
    /// the next run.
    pub(super) fn reloads(&self) -> Option<StateReloads> {
        match &self.result {
            Err(NodeError::Replica(ReplicaError::Quarantined { renewals, .. })) => {
                (!self.was_requested).then_some(*renewals)
            }
            Err(NodeError::Replica(ReplicaError::Discarding)) => {
                (!self.was_requested).then(StateReloads::default)
            }
            _ => None,
        }
    }

    /// Closes all client connections, joins the replica thread, and returns the replica's result. A
    /// failed verification of the in-memory state is not returned as an error, because the next run
    /// reloads the state from disk.
    pub(super) fn close(self, runtime: &Runtime) -> Result<(), NodeError> {
        let result = match self.result {
            Err(NodeError::Replica(
                ReplicaError::Quarantined { .. } | ReplicaError::Discarding,
            )) => Ok(()),
            result => result,
        };
        let closing = if result.is_ok() { Closing::Stopped } else { Closing::Failed };
        runtime.block_on(self.clients.close(closing, CLOSE_TIMEOUT));
        drop(self.thread.running);
        join(self.thread.handle);
        result
    }
}

pub(super) fn spawn<T: Send + 'static>(
    name: &str,
    main: impl FnOnce() -> T + Send + 'static,
) -> io::Result<JoinHandle<T>> {
    std::thread::Builder::new().name(name.to_owned()).spawn(main)
}

pub(super) fn join<T>(thread: JoinHandle<T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
