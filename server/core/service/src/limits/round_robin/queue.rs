//! The order of the round robin. It performs no I/O and reads no clock.
//!
//! The first host is served for a time slice, or until none of its connections waits. Within a
//! host, each connection gets one turn per round.
//!
//! Invariants:
//! - No permit is free while a connection waits.
//! - A waiting connection is woken exactly once, when it gets a permit.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use replica::ClientId;

/// The time slice: how long the holders of a permit run between two pauses, and how long a host is
/// served before the next one.
pub(super) const SLICE: Duration = Duration::from_millis(1);
/// A new connection waits only one round in total for its first turns, up to this number. Its
/// handshakes, its login and its first request each take one or two turns.
pub(super) const OPENING_TURNS: u8 = 8;

/// The permits, and the connections that wait for one. A `W` wakes a connection.
#[derive(Debug)]
pub(super) struct Queue<W> {
    permits: Vec<Permit>,
    /// The hosts that have a waiting connection, in their order.
    hosts: VecDeque<IpAddr>,
    /// How long the first host has run since it became the first.
    served: Duration,
    /// The waiting connections of each of the `hosts`, in their order.
    waiting: BTreeMap<IpAddr, VecDeque<(ClientId, W)>>,
}

#[derive(Clone, Debug, Default)]
struct Permit {
    holder: Option<ClientId>,
    /// The length of the turns since the last pause.
    used: Duration,
}

/// The state of one connection.
#[derive(Debug)]
pub(super) struct Client {
    id: ClientId,
    host: IpAddr,
    /// The number of finished turns, which saturates.
    turns: u8,
    /// Whether the connection has joined the queue for its next turn.
    has_joined: bool,
}

/// What a connection that has work must do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// Run, and then call [`Queue::end_turn`].
    Proceed,
    /// Let the other tasks run, and then ask again. The connection keeps its permit.
    Pause,
    /// Ask again when woken. Asking earlier is harmless.
    Wait,
}

impl Client {
    pub(super) fn new(id: ClientId, host: IpAddr) -> Client {
        Client { id, host, turns: 0, has_joined: false }
    }
}

impl<W: Clone> Queue<W> {
    pub(super) fn new(permits: usize) -> Queue<W> {
        let (hosts, served, waiting) = Default::default();
        Queue { permits: vec![Permit::default(); permits], hosts, served, waiting }
    }

    /// Takes a permit for the connection, or queues it.
    pub(super) fn begin_turn(&mut self, client: &mut Client, waker: &W) -> Decision {
        if let Some(at) = self.permit_of(Some(client.id)).or_else(|| self.permit_of(None)) {
            let permit = &mut self.permits[at];
            permit.holder = Some(client.id);
            if permit.used < SLICE {
                return Decision::Proceed;
            }
            permit.used = Duration::ZERO;
            return Decision::Pause;
        }
        if !std::mem::replace(&mut client.has_joined, true) {
            let waiting = self.waiting.entry(client.host).or_default();
            if waiting.is_empty() {
                self.hosts.push_back(client.host);
            }
            if (1..OPENING_TURNS).contains(&client.turns) {
                waiting.push_front((client.id, waker.clone()));
            } else {
                waiting.push_back((client.id, waker.clone()));
            }
        }
        Decision::Wait
    }

    /// Ends a turn that has taken `elapsed`. Returns the connection that the caller must wake.
    pub(super) fn end_turn(&mut self, client: &mut Client, elapsed: Duration) -> Option<W> {
        (client.turns, client.has_joined) = (client.turns.saturating_add(1), false);
        if self.hosts.front() == Some(&client.host) {
            self.served += elapsed;
            if self.served >= SLICE {
                self.served = Duration::ZERO;
                self.hosts.rotate_left(1);
            }
        }
        let at = self.permit_of(Some(client.id)).expect("a running connection has a permit");
        self.permits[at].used += elapsed;
        self.pass_on(at)
    }

    /// Removes a connection in any state. Returns the connection that the caller must wake.
    pub(super) fn leave(&mut self, client: &Client) -> Option<W> {
        if let Some(at) = self.permit_of(Some(client.id)) {
            return self.pass_on(at);
        }
        if client.has_joined {
            let waiting = self.waiting.get_mut(&client.host).expect("the connection waits");
            waiting.retain(|(id, _)| *id != client.id);
            if waiting.is_empty() {
                self.remove_host(client.host);
            }
        }
        None
    }

    fn permit_of(&self, holder: Option<ClientId>) -> Option<usize> {
        self.permits.iter().position(|permit| permit.holder == holder)
    }

    /// Gives the permit with the index `at` to the next connection, or frees it.
    fn pass_on(&mut self, at: usize) -> Option<W> {
        self.permits[at].holder = None;
        let host = *self.hosts.front()?;
        let waiting = self.waiting.get_mut(&host).expect("a listed host has a queue");
        let (id, waker) = waiting.pop_front().expect("a listed host has a waiting connection");
        if waiting.is_empty() {
            self.remove_host(host);
        }
        self.permits[at].holder = Some(id);
        Some(waker)
    }

    fn remove_host(&mut self, host: IpAddr) {
        self.waiting.remove(&host);
        let at = self.hosts.iter().position(|it| *it == host).expect("the host is listed");
        self.hosts.remove(at);
        if at == 0 {
            self.served = Duration::ZERO;
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const CONNECTIONS: usize = 12;
    const HOSTS: usize = 3;

    /// What a connection's task is doing.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    enum Task {
        Idle,
        Waiting,
        /// It has a permit, and the runtime will poll it.
        Woken,
        Running,
    }

    /// Plays the runtime, which polls a waiting task only by accident.
    struct Model {
        queue: Queue<usize>,
        connections: Vec<(Client, Task)>,
        last_id: u64,
    }

    impl Model {
        fn new(permits: usize) -> Model {
            let mut model = Model { queue: Queue::new(permits), connections: vec![], last_id: 0 };
            model.connections = (0..CONNECTIONS).map(|at| model.connect(at)).collect();
            model
        }

        fn connect(&mut self, at: usize) -> (Client, Task) {
            self.last_id += 1;
            let host = IpAddr::from([127, 0, 0, u8::try_from(at % HOSTS).unwrap()]);
            (Client::new(ClientId(self.last_id), host), Task::Idle)
        }

        /// Polls a connection, or ends its turn after `elapsed`.
        fn step(&mut self, at: usize, elapsed: Duration) {
            let (client, task) = &mut self.connections[at];
            if *task == Task::Running {
                *task = Task::Idle;
                let next = self.queue.end_turn(client, elapsed);
                return self.wake(next);
            }
            let turn = self.queue.begin_turn(client, &at);
            assert!(*task == Task::Idle || (*task == Task::Waiting) == (turn == Decision::Wait));
            *task = match turn {
                Decision::Proceed => Task::Running,
                Decision::Pause => Task::Woken,
                Decision::Wait => Task::Waiting,
            };
        }

        fn reconnect(&mut self, at: usize) {
            let next = self.queue.leave(&self.connections[at].0);
            self.connections[at] = self.connect(at);
            self.wake(next);
        }

        fn wake(&mut self, next: Option<usize>) {
            let Some(at) = next else { return };
            assert_eq!(std::mem::replace(&mut self.connections[at].1, Task::Woken), Task::Waiting);
        }

        fn holders(&self) -> Vec<usize> {
            let holds = |at: &usize| matches!(self.connections[*at].1, Task::Woken | Task::Running);
            (0..CONNECTIONS).filter(holds).collect()
        }

        fn check(&self) {
            let waiting =
                self.connections.iter().filter(|(_, task)| *task == Task::Waiting).count();
            assert_eq!(self.queue.waiting.values().map(VecDeque::len).sum::<usize>(), waiting);
            assert_eq!(self.queue.hosts.len(), self.queue.waiting.len());
            let free = self.queue.permits.iter().filter(|it| it.holder.is_none()).count();
            assert_eq!(self.holders().len() + free, self.queue.permits.len());
            assert!(waiting == 0 || free == 0);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        /// Connections close while they are idle, waiting, woken, paused or running.
        #[test]
        fn no_wakeup_and_no_permit_is_lost(
            permits in 1..4_usize,
            steps in prop::collection::vec((0..CONNECTIONS, 0..1_500_u64, 0..16), 0..600),
        ) {
            let mut model = Model::new(permits);
            for (at, us, action) in steps {
                let elapsed = Duration::from_micros(us);
                match (action, model.holders().get(at % permits)) {
                    (0, _) => model.reconnect(at),
                    (1..8, Some(holder)) => model.step(*holder, elapsed),
                    _ => model.step(at, elapsed),
                }
                model.check();
            }
            while let Some(holder) = model.holders().pop() {
                model.step(holder, SLICE);
                model.check();
            }
            assert!(model.connections.iter().all(|(_, task)| *task == Task::Idle));
        }

        /// All connections are always busy, and all but the first reconnect at random.
        #[test]
        fn no_connection_starves(
            permits in 1..4_usize,
            steps in prop::collection::vec((0..6_usize, 250..3_000_u64, 0..6), 2_000),
        ) {
            // A slice has up to four turns, and each other permit may begin one more.
            let wait_max = CONNECTIONS * usize::from(OPENING_TURNS) + HOSTS * (4 + permits);
            let (mut model, mut wait) = (Model::new(permits), 0);
            for (choice, us, action) in steps {
                for at in 0..CONNECTIONS {
                    if model.connections[at].1 == Task::Idle {
                        model.step(at, Duration::ZERO);
                    }
                }
                let at = model.holders()[choice % permits];
                let has_run = model.connections[at].1 == Task::Running;
                model.step(at, Duration::from_micros(us));
                if has_run && at > 0 && action == 0 {
                    model.reconnect(at);
                }
                let is_waiting = model.connections[0].1 == Task::Waiting;
                wait = if is_waiting { wait + usize::from(has_run) } else { 0 };
                assert!(wait <= wait_max, "{wait}");
            }
        }
    }
}
