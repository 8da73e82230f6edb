//! Tests of the connection limit, with tasks in place of sockets and a paused clock.

use tokio::time::{advance, timeout};

use super::EvictionClass::{Guest, Known, Nobody, Reserved};
use super::*;
use crate::limits::budget::Pool;

struct Node {
    slots: Arc<ConnectionSlots>,
    last_id: u64,
}

struct Client {
    slot: ConnectionSlot,
    /// Closed once the connection's task has been aborted.
    task: oneshot::Sender<()>,
}

impl Node {
    fn new(max: usize) -> Node {
        let budget = Arc::new(Budget::new(Budget::BYTES_MAX_DEFAULT));
        Node { slots: Arc::new(ConnectionSlots::new(max, budget, Arc::default())), last_id: 0 }
    }

    async fn accept(&mut self, host: u8) -> Client {
        let ((task, ended), (sender, slot)) = (oneshot::channel::<()>(), oneshot::channel());
        self.last_id += 1;
        self.slots.serve(ClientId(self.last_id), [127, 0, 0, host].into(), |slot| async {
            sender.send(slot).unwrap();
            ended.await.ok();
        });
        Client { slot: slot.await.unwrap(), task }
    }

    async fn connect(&mut self, host: u8, class: EvictionClass) -> Result<Client, Error> {
        let mut client = self.accept(host).await;
        client.slot.admit(class).map(|()| client)
    }

    fn count(&self, class: EvictionClass) -> usize {
        self.slots.table.lock().count(class)
    }
}

impl Client {
    async fn is_evicted(&mut self) -> bool {
        timeout(Duration::from_millis(1), self.task.closed()).await.is_ok()
    }

    async fn is_overdue_within(&self, seconds: u64, is_required: bool) -> bool {
        let overdue = self.slot.handle().login_overdue(|| is_required);
        timeout(Duration::from_secs(seconds), overdue).await.is_ok()
    }
}

/// Regression test: 10,000 connections that sent nothing locked all clients out.
#[tokio::test(start_paused = true)]
async fn connection_without_a_handshake_is_evicted_first() {
    let mut node = Node::new(2);
    let mut anonymous = node.connect(1, Nobody).await.unwrap();
    let mut silent = node.accept(1).await;
    let _newcomer = node.connect(1, Nobody).await.unwrap();
    assert!(silent.is_evicted().await && !anonymous.is_evicted().await);
}

#[tokio::test(start_paused = true)]
async fn client_of_the_same_address_evicts_only_a_connection_that_has_become_idle() {
    let mut node = Node::new(4);
    let mut clients = Vec::new();
    for _ in 0..4 {
        clients.push(node.connect(1, Nobody).await.unwrap());
    }
    clients[0].slot.handle().set_has_session(true);
    let mut watches = vec![clients[1].slot.handle().begin_use()];
    drop(clients[2].slot.handle().begin_use());
    for (wait, idle) in [(1, 3), (10, 2)] {
        let error = node.connect(1, Nobody).await.err().unwrap();
        assert!(error.message.contains("4 connections (--connections-max)"), "{error}");
        advance(Duration::from_secs(wait)).await;
        clients.push(node.connect(1, Nobody).await.unwrap());
        watches.extend(clients.last().map(|it| it.slot.handle().begin_use()));
        assert!(clients[idle].is_evicted().await);
    }
    advance(Duration::from_hours(1)).await;
    assert!(node.connect(1, Nobody).await.is_err());
}

/// Regression test: a client that logs in after its handshake was rejected before it could, and was
/// evicted as anonymous afterwards.
#[tokio::test(start_paused = true)]
async fn login_after_the_handshake_gains_a_slot_and_keeps_it() {
    let mut node = Node::new(2);
    let mut early = node.connect(1, Nobody).await.unwrap();
    let mut anonymous = node.connect(1, Nobody).await.unwrap();
    early.slot.handle().admit(Known, false).unwrap();
    let mut late = node.accept(1).await;
    late.slot.admit_before_login(Nobody);
    assert_eq!(node.count(Guest), 1);
    late.slot.handle().admit(Known, false).unwrap();
    assert!(anonymous.is_evicted().await && !early.is_evicted().await);
    assert!(!late.is_overdue_within(3_600, true).await);
}

#[tokio::test(start_paused = true)]
async fn deadline_for_a_login_spares_active_connections_and_open_clusters() {
    let mut node = Node::new(1);
    let anonymous = node.connect(1, Nobody).await.unwrap();
    let mut guest = node.accept(1).await;
    guest.slot.admit_before_login(Nobody);
    let (probe, _call) = (anonymous.slot.handle().begin_use(), guest.slot.handle().begin_use());
    assert!(!guest.is_overdue_within(9, true).await && guest.is_overdue_within(2, true).await);
    assert!(!anonymous.is_overdue_within(3_600, true).await);
    drop(probe);
    assert!(!anonymous.is_overdue_within(29, true).await);
    assert!(anonymous.is_overdue_within(2, true).await);
    assert!(!anonymous.is_overdue_within(3_600, false).await);
}

#[tokio::test(start_paused = true)]
async fn administrator_always_connects_and_the_extra_connections_are_bounded() {
    let mut node = Node::new(1);
    let mut user = node.connect(1, Known).await.unwrap();
    user.slot.handle().set_has_session(true);
    let mut clients = vec![node.accept(2).await];
    for number in 0..200 {
        let client = node.accept(1).await;
        if number % 2 == 0 {
            client.slot.handle().admit(Known, true).unwrap();
        }
        clients.push(client);
    }
    let counts = (node.count(Reserved), node.count(Guest));
    assert_eq!(counts, (RESERVED_MAX, OVERFLOW_MAX - RESERVED_MAX));
    assert!(!user.is_evicted().await);
    assert!(!clients[0].is_evicted().await, "a flood from one host spares another host's guest");
    drop((user, clients));
    assert_eq!(node.count(Reserved) + node.count(Guest) + node.slots.table.lock().slots(), 0);
}

/// Regression: a node that was full of keys accepted thousands of connections, and was killed.
#[tokio::test(start_paused = true)]
async fn node_that_is_short_of_memory_accepts_fewer_connections() {
    let mut node = Node::new(10);
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(node.connect(1, Nobody).await.unwrap());
    }
    node.slots.budget.resize(Pool::Watches, 64 << 10);
    let Err(error) = node.connect(1, Nobody).await else { panic!("two connections fit") };
    assert!(error.message.contains("2 connections (below --connections-max"), "{error:?}");
    for client in &mut clients {
        assert!(!client.is_evicted().await);
    }
    node.slots.budget.resize(Pool::Watches, 128 << 10);
    assert!(node.connect(1, Nobody).await.is_ok());
}
