//! Accepts client connections, subject to the connection limit.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use parking_lot::{Mutex, RwLock};
use protocol::{Error, ErrorCode};
use replica::bootstrap::MembershipGate;
use replica::{Check, ClientId};
use tokio::runtime::Handle;
use tokio::time::sleep;

use crate::incoming::{Incoming, Listener};
use crate::limits::counters::{ClientCounters, Rejection};
use crate::limits::round_robin::RoundRobin;
use crate::native;
use crate::service::Service;
use crate::service::retry::RETRY_INTERVAL;

use crate::limits::budget::Budget;
use crate::limits::connection_slots::ConnectionSlots;
pub use crate::limits::connection_slots::{ConnectionSlot, EvictionClass, InUse, SlotHandle};

/// The startup phase of a node, which determines whether it serves clients.
pub enum Phase {
    /// The node is opening its log.
    Opening,
    /// The node is bootstrapping or joining the cluster, or loading its state.
    Founding(Arc<Mutex<MembershipGate>>),
    /// The node is serving clients.
    Serving(Arc<Service>),
}

impl Phase {
    /// Returns the service for client connections, or the reason why the node is not serving yet.
    pub fn service(&self) -> Result<Arc<Service>, String> {
        match self {
            Phase::Opening => Err("this node is opening its log".to_owned()),
            Phase::Founding(gate) => Err(bootstrap_reason(&gate.lock())),
            Phase::Serving(service) => Ok(Arc::clone(service)),
        }
    }

    /// Returns the readiness checks for startup. Once running, the replica supplies the remaining
    /// checks.
    pub fn checks(&self) -> Vec<Check> {
        let reason = || self.service().err().unwrap_or_default();
        let mut checks = vec![Check::new("log", !matches!(self, Phase::Opening), reason)];
        if let Phase::Founding(gate) = self {
            let is_member = gate.lock().view().is_some();
            checks.push(Check::new(if is_member { "state" } else { "member" }, false, reason));
        }
        checks
    }
}

/// Waits until the node has a service that is not draining. A restarted replica has a new service.
pub async fn started(phase: &RwLock<Phase>) -> Arc<Service> {
    loop {
        let service = phase.read().service();
        match service {
            Ok(service) if !service.drain().has_begun() => return service,
            Ok(_) | Err(_) => sleep(RETRY_INTERVAL).await,
        }
    }
}

/// The error frame for a native client on the port of another API, which `flag` configures.
pub fn wrong_port(api: &str, flag: &str) -> BytesMut {
    let message = format!(
        "this port serves {api} ({flag}); connect to the node's native client port (--listen)"
    );
    let mut output = BytesMut::new();
    Error::not_done(ErrorCode::BadFrame, message).encode_into(0, &mut output);
    output
}

fn bootstrap_reason(gate: &MembershipGate) -> String {
    gate.waiting_for().unwrap_or_else(|| "this node is loading its state".to_owned())
}

/// Accepts the clients of all of a node's ports, which share one connection limit.
#[derive(Debug)]
pub struct Acceptor {
    slots: Arc<ConnectionSlots>,
    counters: Arc<ClientCounters>,
    /// Created for the runtime that accepts the clients.
    round_robin: OnceLock<Arc<RoundRobin>>,
    next_id: AtomicU64,
}

impl Acceptor {
    /// Creates an acceptor for up to `connections_max` concurrent connections, or fewer if `budget`
    /// is short of memory.
    pub fn new(
        connections_max: usize,
        budget: Arc<Budget>,
        counters: Arc<ClientCounters>,
    ) -> Arc<Acceptor> {
        let slots = Arc::new(ConnectionSlots::new(connections_max, budget, Arc::clone(&counters)));
        let (round_robin, next_id) = (OnceLock::new(), AtomicU64::new(1));
        Arc::new(Acceptor { slots, counters, round_robin, next_id })
    }

    /// Accepts clients, and runs `serve` for each in a new task. The task is aborted if the
    /// connection is evicted. Never returns.
    pub async fn run<Served>(
        &self,
        mut listener: Listener,
        serve: impl Fn(Incoming, ConnectionSlot) -> Served + Clone + Send + 'static,
    ) where
        Served: Future<Output = io::Result<()>> + Send + 'static,
    {
        let threads = Handle::current().metrics().num_workers();
        let round_robin = self.round_robin.get_or_init(|| RoundRobin::new(threads));
        loop {
            self.slots.wait_for_evicted().await;
            let (incoming, serve) = (listener.accept().await, serve.clone());
            let id = ClientId(self.next_id.fetch_add(1, Ordering::Relaxed));
            let from = incoming.remote_address();
            let member = round_robin.join(id, from.ip());
            self.slots.serve(id, from.ip(), move |slot| async move {
                if let Err(error) = member.run(pin!(serve(incoming, slot))).await {
                    tracing::debug!(%error, %from, client = id.0, "client connection closed");
                }
            });
        }
    }

    /// Accepts clients of the native protocol. Never returns.
    pub async fn run_native(self: Arc<Self>, listener: Listener, phase: Arc<RwLock<Phase>>) {
        let shared = Arc::new((phase, Arc::clone(&self.counters)));
        let serve = move |incoming, slot| {
            let shared = Arc::clone(&shared);
            async move {
                let (phase, counters) = &*shared;
                serve(incoming, slot, phase, counters).await
            }
        };
        self.run(listener, serve).await;
    }
}

async fn serve(
    incoming: Incoming,
    slot: ConnectionSlot,
    phase: &RwLock<Phase>,
    counters: &ClientCounters,
) -> io::Result<()> {
    // Boxed, so that the handshake's memory is freed when it completes.
    let accepted = Box::pin(native::accept_tls(incoming)).await?;
    let Some(stream) = accepted else { return Ok(()) };
    let service = phase.read().service();
    match service {
        Ok(service) => native::serve(stream, slot, service).await,
        Err(reason) => {
            counters.connections.reject(Rejection::Starting);
            native::reject(stream, Error::not_done(ErrorCode::Unavailable, reason)).await
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::task::Poll;

    use raft::NodeId;
    use replica::bootstrap::{HelloOutcome, LocalNode};
    use replica::membership::Member;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    fn member(id: u64) -> Member {
        Member { id: NodeId(id), incarnation: u128::from(id) }
    }

    /// Regression test: the node accepted connections faster than the evicted ones closed, and ran
    /// out of file descriptors.
    #[tokio::test]
    async fn connection_storm_keeps_a_bounded_number_of_sockets_open() {
        const STORM: u64 = 120;
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for _ in 0..STORM {
            TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        }
        let listener = Listener::new("client", vec![(socket, tls::Port::default())]);
        let (acceptor, token) =
            (Acceptor::new(1, Arc::new(Budget::new(1 << 20)), Arc::default()), Arc::new(()));
        // Every connection has a copy of the closure, and so of the token, until its task ends.
        let open = Arc::downgrade(&token);
        let mut run = pin!(acceptor.run(listener, move |incoming, slot| {
            let connection = (incoming, slot, Arc::downgrade(&token));
            async move {
                let _connection = connection;
                pending().await
            }
        }));
        poll_fn(|cx| {
            assert!(run.as_mut().poll(cx).is_pending());
            assert!(open.strong_count() <= 90, "{}", open.strong_count());
            let is_done = acceptor.next_id.load(Ordering::Relaxed) > STORM;
            if is_done { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    /// Regression test: a bootstrapped node that was loading its state reported that it was waiting
    /// for peers. Also, a node that was waiting for peers still listed those that had connected
    /// since startup.
    #[test]
    fn starting_node_reports_what_it_currently_waits_for() {
        let gate = |id| {
            let listed = (1..=3).map(|id| (NodeId(id), String::new())).collect();
            let local = LocalNode { me: member(id), address: String::new(), listed, joins: false };
            MembershipGate::new(local, None)
        };
        let new_gate = gate;
        let gate = Arc::new(Mutex::new(gate(1)));
        let phase = Phase::Founding(Arc::clone(&gate));
        let reason = || phase.service().err().expect("the node is not serving");
        assert!(reason().ends_with("waiting for nodes 2, 3"), "{}", reason());
        let mut outcome = None;
        for (id, expected) in [(2, "waiting for nodes 3"), (3, "is bootstrapping")] {
            let hello = new_gate(id).hello(NodeId(1), "");
            outcome = Some(gate.lock().handle_hello(&hello).unwrap());
            assert!(reason().ends_with(expected), "{}", reason());
        }
        let Some(HelloOutcome::Found(membership)) = outcome else { panic!("{outcome:?}") };
        gate.lock().become_member(&membership);
        assert_eq!(reason(), "this node is loading its state");
    }
}
