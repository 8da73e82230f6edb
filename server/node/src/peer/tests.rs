//! Tests of the tokio driver for peer links, over loopback sockets. `replica::link` tests the
//! protocol itself.

use std::pin::pin;
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use raft::{Kind, Lane, SendId};
use replica::bootstrap::LocalNode;
use replica::membership::{InitialMembership, Member, MemberInfo};
use replica::peer_message::{PeerMessage, encode, keep_alive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::commit_notices::tests::append;
use super::*;

const TIMEOUT: Duration = Duration::from_mins(1);

fn member(id: u64) -> Member {
    Member { id: NodeId(id), incarnation: 7 }
}

async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Creates the peer links of node `id` in a cluster of nodes 1 and 2. Node 2 is configured at
/// `address`.
fn links(id: u64, address: &str) -> Arc<Links> {
    let listed = [(NodeId(2), address.to_owned())].into();
    let local = LocalNode { me: member(id), address: String::new(), listed, joins: false };
    let initial = InitialMembership::new(vec![member(1), member(2)]).unwrap();
    let gate = MembershipGate::new(local, Some(&LocalMembership::initial(initial)));
    let (gate, (events, _)) = (Arc::new(Mutex::new(gate)), mpsc::unbounded_channel());
    Links::new(
        gate,
        String::new(),
        &Ports::default(),
        Arc::default(),
        events,
        super::PeerTraffic::default(),
    )
}

/// Waits for the replica's next inputs.
async fn inputs(links: &Links) -> Vec<Input> {
    let mut inputs = Vec::new();
    while inputs.is_empty() {
        timeout(TIMEOUT, links.inbox.filled()).await.expect("an input arrives");
        links.inbox.take(&mut inputs);
    }
    inputs
}

/// Regression test: all nodes of a cluster had moved. The member list still had their old
/// addresses, which other hosts were now using.
#[tokio::test]
async fn moved_peer_is_linked_at_its_configured_address_and_receives_messages() {
    let ((old, old_address), (new, address)) = (listen().await, listen().await);
    let (one, two) = (links(1, &address), links(2, &address));
    let moved = MemberInfo { member: member(2), address: old_address, becomes_voter: false };
    let table = one.founder.lock().view().unwrap().roster.with(moved);
    one.members(LogIndex(9), &table, table.clone());
    tokio::spawn(Arc::clone(&one).serve(vec![listen().await.0]));
    tokio::spawn(Arc::clone(&two).serve(vec![new]));
    drop(old.accept().await.unwrap());
    let [Input::PeerUp { peer, link, .. }] = inputs(&one).await[..] else { panic!("no link") };
    assert!(matches!(inputs(&two).await[..], [Input::PeerUp { peer: NodeId(1), .. }]));

    let bytes = Bytes::from_static(b"chunk");
    let chunk = PeerMessage::SnapshotChunk { send: SendId(1), offset: 0, total: 5, bytes };
    one.queues.to(peer).push(link, Lane::Bulk, chunk.clone());
    one.queues.to(peer).wake();
    assert!(matches!(&inputs(&two).await[..], [Input::Peer { message, .. }] if *message == chunk));

    one.disconnect(peer, link);
    for links in [one, two] {
        assert!(matches!(inputs(&links).await[0], Input::PeerLost { .. }));
    }
}

#[tokio::test]
async fn commit_notice_waits_only_while_the_follower_has_no_clients() {
    let (listener, address) = listen().await;
    let (leader, follower) = (links(1, &address), links(2, &address));
    tokio::spawn(Arc::clone(&leader).serve(vec![listen().await.0]));
    tokio::spawn(Arc::clone(&follower).serve(vec![listener]));
    let [Input::PeerUp { link, .. }] = inputs(&leader).await[..] else { panic!("no link") };
    let [Input::PeerUp { link: back, .. }] = inputs(&follower).await[..] else { panic!("no link") };
    let (queue, replies) = (leader.queues.to(NodeId(2)), follower.queues.to(NodeId(1)));
    // A fixed time keeps all notices in one burst, however slowly the test runs.
    let (now, mut index) = (leader.epoch.now(), 0);
    for has_clients in [false, true, false] {
        replies.set_has_clients(has_clients);
        replies.push(back, Lane::Bulk, PeerMessage::SnapshotGone { send: SendId(1) });
        replies.wake();
        inputs(&leader).await;
        let mut waits = false;
        for _ in 0..2 {
            index += 1;
            for message in
                [append(index - 1, index - 1, Some(Kind::Normal)), append(index, index, None)]
            {
                queue.push(link, Lane::Bulk, message.clone());
                waits = queue.wait_until(link, || now).is_some();
                queue.wake();
                assert!(
                    matches!(&inputs(&follower).await[..], [Input::Peer { message: got, .. }] if *got == message)
                );
            }
        }
        assert_eq!(waits, !has_clients);
    }
}

/// Regression test: two followers exchanged no messages, so their link timed out every five
/// seconds.
#[tokio::test]
async fn idle_link_sends_a_keep_alive() {
    let (listener, address) = listen().await;
    let (one, two) = (links(1, &address), links(2, &address));
    let hello = |from: &Links, to: &Links| {
        let to = to.me();
        encode(&PeerMessage::Hello(from.founder.lock().hello(to, ""))).concat()
    };
    tokio::spawn(Arc::clone(&two).serve(vec![listener]));
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&hello(&one, &two)).await.unwrap();
    // The version and the first ping come before the keep-alive, and have its size.
    let (hello, keep_alive) = (hello(&two, &one), keep_alive().concat());
    let mut received = vec![0; hello.len() + 3 * keep_alive.len()];
    timeout(TIMEOUT, stream.read_exact(&mut received)).await.unwrap().unwrap();
    assert!(received.starts_with(&hello) && received.ends_with(&keep_alive), "{received:?}");
}

/// Regression test: the peer's queue and the replica learned of a new link after the link manager
/// was unlocked. After two concurrent handshakes, the replica could keep the replaced link and then
/// send that peer nothing.
#[tokio::test]
async fn new_link_is_published_while_the_link_manager_is_locked() {
    /// Reports whether the link manager is locked and the queue is open when the inbox is filled.
    struct Observer(Arc<Links>, mpsc::UnboundedSender<(bool, bool)>);

    impl Wake for Observer {
        fn wake(self: Arc<Self>) {
            let Observer(links, seen) = &*self;
            seen.send((links.manager.is_locked(), links.queues.to(NodeId(2)).is_open())).unwrap();
        }
    }

    let (listener, address) = listen().await;
    let (one, two) = (links(1, &address), links(2, &address));
    let (sender, mut seen) = mpsc::unbounded_channel();
    let waker = Waker::from(Arc::new(Observer(Arc::clone(&one), sender)));
    let mut filled = pin!(one.inbox.filled());
    assert!(filled.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());
    tokio::spawn(Arc::clone(&one).serve(vec![listen().await.0]));
    tokio::spawn(two.serve(vec![listener]));
    assert_eq!(timeout(TIMEOUT, seen.recv()).await.unwrap(), Some((true, true)));
}
