//! A complete front end for a line-based text protocol, written against the service interface
//! alone. It knows nothing of Raft, the log or the state.
//!
//! ```text
//! put KEY VALUE        → ok REVISION
//! get KEY              → value VALUE | absent
//! move FROM TO VALUE   → ok REVISION      deletes FROM and sets TO in one transaction
//! session              → session ID       opens a session with a TTL of 5 s
//! ping                 → alive            keeps the session alive
//! ephemeral KEY VALUE  → ok REVISION      sets a key that ends with the session
//! quit                 → closed           closes the session
//! watch PREFIX         → watching         then `set KEY VALUE` and `deleted KEY` lines
//! ```
//!
//! The service runs a connection's operations concurrently. This protocol has no request IDs, so the
//! front end submits a command only after the previous one is answered.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use service::protocol::{
    Consistency, Event, KeyRange, Lifetime, Operation, Origin, Request, Response, Watch,
};
use service::simulated::Cluster;
use service::{Credentials, Handle, Op, Output, Service, WatchPolicy};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex, split};

/// The state of one client.
struct Client {
    handle: Handle,
    last_id: u64,
    session: Option<u64>,
    /// Whether the operation with the ID `last_id` is unanswered.
    is_waiting: bool,
}

/// Serves one client until either side closes the connection.
async fn serve(service: Arc<Service>, stream: DuplexStream) -> io::Result<()> {
    let handle = service.connect(Credentials::default()).await;
    let handle = handle.map_err(io::Error::other)?;
    let mut client = Client { handle, last_id: 0, session: None, is_waiting: false };
    let (read, mut write) = split(stream);
    let mut lines = BufReader::new(read).lines();
    loop {
        tokio::select! {
            line = lines.next_line(), if !client.is_waiting && client.handle.has_capacity() => {
                let Some(line) = line? else { return Ok(()) };
                client.submit(&line)?;
            }
            output = client.handle.next() => {
                for line in client.render(output)? {
                    write.write_all(format!("{line}\n").as_bytes()).await?;
                }
            }
        }
    }
}

impl Client {
    fn submit(&mut self, line: &str) -> io::Result<()> {
        self.last_id += 1;
        let op = self.parse(line).ok_or_else(|| io::Error::other("invalid command"))?;
        self.is_waiting = true;
        self.handle.submit(self.last_id, op).map_err(io::Error::other)
    }

    fn parse(&mut self, line: &str) -> Option<Op> {
        let bytes = |word: &str| Bytes::from(word.to_owned());
        let origin = Origin::NONE;
        let request = match line.split(' ').collect::<Vec<_>>()[..] {
            ["put", key, value] => Request::Put { origin, key: bytes(key), value: bytes(value) },
            ["get", key] => {
                Request::Get { consistency: Consistency::Linearizable, key: bytes(key) }
            }
            ["move", from, to, value] => {
                let delete = Operation::Delete(KeyRange::key(bytes(from)));
                let operations = vec![delete, Operation::put(bytes(to), bytes(value))];
                Request::Transaction { origin, operations }
            }
            ["session"] => {
                // Requests with the same nonce open the same session, so the nonce must be random.
                let nonce = u128::from(RandomState::new().hash_one(self.last_id));
                Request::SessionOpen { nonce, ttl_ms: 5_000, label: bytes("text") }
            }
            ["ephemeral", key, value] => {
                let (session, sequence) = (self.session?, self.last_id);
                let origin = Origin { session, sequence, lowest_unanswered: sequence };
                let (key, value) = (bytes(key), bytes(value));
                Request::Transaction {
                    origin,
                    operations: vec![Operation::Put {
                        key,
                        value,
                        life: Lifetime::Session(session),
                    }],
                }
            }
            ["ping"] => Request::SessionKeepAlive { session: self.session? },
            ["quit"] => Request::SessionClose { session: self.session.take()? },
            ["watch", prefix] => {
                return Some(Op::Watch(
                    Watch::new(KeyRange::prefix(bytes(prefix))),
                    WatchPolicy::Native,
                ));
            }
            _ => return None,
        };
        Some(request.into())
    }

    fn render(&mut self, output: Output) -> io::Result<Vec<String>> {
        let is_answer = self.is_waiting
            && matches!(output, Output::Reply { id, .. } | Output::Events { id, .. } if id == self.last_id);
        self.is_waiting &= !is_answer;
        Ok(match output {
            Output::Reply { result: Ok(response), .. } => vec![self.render_reply(response)],
            Output::Reply { result: Err(error), .. } => {
                vec![format!("error {}", error.code.name())]
            }
            Output::Events { page, .. } => {
                let confirmation = is_answer.then(|| "watching".to_owned());
                confirmation.into_iter().chain(page.events().iter().map(render_event)).collect()
            }
            Output::WatchFailed { error, .. } | Output::Closed(error) => {
                return Err(io::Error::other(error));
            }
            Output::Value { .. } | Output::WatchCanceled { .. } | Output::Progress { .. } | _ => {
                Vec::new()
            }
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "no command has another response")]
    fn render_reply(&mut self, response: Response) -> String {
        match response {
            Response::Put { revision } | Response::Transaction { revision, .. } => {
                format!("ok {revision}")
            }
            Response::Get { item: Some(item), .. } => format!("value {}", text(&item.value)),
            Response::Get { item: None, .. } => "absent".to_owned(),
            Response::SessionOpened { session, .. } => {
                self.session = Some(session);
                format!("session {session}")
            }
            Response::SessionAlive { .. } => "alive".to_owned(),
            Response::SessionClosed { .. } => "closed".to_owned(),
            other => unreachable!("{other:?}"),
        }
    }
}

fn render_event(event: &Event) -> String {
    match &event.item {
        Some(item) => format!("set {} {}", text(&event.key), text(&item.value)),
        None => format!("deleted {}", text(&event.key)),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends all commands at once, and returns the next `count` lines.
async fn exchange(
    stream: &mut BufReader<DuplexStream>,
    commands: &str,
    count: usize,
) -> Vec<String> {
    stream.write_all(commands.as_bytes()).await.expect("the front end is running");
    let (mut lines, mut received) = (stream.lines(), Vec::new());
    while received.len() < count {
        received.push(lines.next_line().await.ok().flatten().expect("the front end is running"));
    }
    received
}

#[tokio::test]
async fn text_front_end_serves_keys_transactions_sessions_and_watches_through_a_follower() {
    let mut cluster = Cluster::start(3);
    let service = Arc::clone(cluster.service(cluster.follower()));
    let view = service.view();
    assert!(view.term > 0 && view.leader.is_some_and(|leader| leader.node != view.node));
    let [mut writer, mut watcher] = [(); 2].map(|()| {
        let (near, far) = duplex(4096);
        tokio::spawn(serve(Arc::clone(&service), far));
        BufReader::new(near)
    });
    let clients = async {
        assert_eq!(exchange(&mut watcher, "watch job/\n", 1).await, ["watching"]);
        let commands = "get a\nput a 1\nget a\nput a 2\nget a\nmove a job/1 3\nget a\n";
        let expected = ["absent", "ok 2", "value 1", "ok 3", "value 2", "ok 4", "absent"];
        assert_eq!(exchange(&mut writer, commands, expected.len()).await, expected);

        assert!(exchange(&mut writer, "session\n", 1).await[0].starts_with("session "));
        let commands = "ephemeral job/2 4\nping\nquit\nget job/2\n";
        let expected = ["ok 5", "alive", "closed", "absent"];
        assert_eq!(exchange(&mut writer, commands, expected.len()).await, expected);

        let events = ["set job/1 3", "set job/2 4", "deleted job/2"];
        assert_eq!(exchange(&mut watcher, "", events.len()).await, events);
    };
    cluster.drive(clients).await;
}
