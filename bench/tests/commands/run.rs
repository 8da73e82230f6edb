//! End-to-end runs against fake nodes. The tests check how the load generator handles leader
//! changes, disconnects and timeouts, and that its reports are accurate.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bench::cli::{Cli, Command};
use bench::clock::pause;
use bench::error::Error;
use bench::load::checker::{CheckResult, check_history};
use bench::load::data::key;
use bench::load::scenarios::dataset::{Action, DatasetReport};
use bench::report::Report;
use bytes::{Bytes, BytesMut};
use checker::Verdict;
use clap::Parser;
use parking_lot::Mutex;
use protocol::{
    DiskStatus, Expect, HANDSHAKE_BODY_BYTES_MAX, Hello, Item, LeaderHint, Limits, NodeStatus,
    RangeItem, Request, Response, Role, Welcome, frame,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// A fake node's reaction to a request.
enum Reaction {
    Reply(Response),
    Silence,
    HangUp,
}

type Behaviour = Arc<dyn Fn(u64, Request) -> Reaction + Send + Sync>;

/// The runtime for fake nodes. Dropping it stops them.
struct Nodes(tokio::runtime::Runtime);

impl Nodes {
    fn new() -> Nodes {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(2).enable_all();
        Nodes(runtime.build().expect("the test machine can start threads"))
    }

    /// Starts a fake node and returns its address. The node's handshake response names `leader` as
    /// the leader. If `leader` is `None`, the node names itself.
    fn start(&self, leader: Option<SocketAddr>, behaviour: Behaviour) -> SocketAddr {
        let listener = self.0.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port is free");
        let addr = listener.local_addr().expect("the listener is bound");
        let node = u64::from(addr.port());
        let leader = leader.unwrap_or(addr);
        let leader = LeaderHint { node: u64::from(leader.port()), addr: leader.to_string() };
        let numbers = Arc::new(AtomicU64::new(0));
        self.0.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let welcome = Welcome {
                    version: protocol::PROTOCOL_VERSION,
                    cluster_id: 7,
                    node,
                    leader: Some(leader.clone()),
                    limits: Limits::default(),
                };
                tokio::spawn(serve(stream, welcome, Arc::clone(&behaviour), Arc::clone(&numbers)));
            }
        });
        addr
    }
}

/// Serves one connection until either side closes it.
async fn serve(
    mut stream: TcpStream,
    welcome: Welcome,
    behaviour: Behaviour,
    numbers: Arc<AtomicU64>,
) -> Option<()> {
    let (mut input, mut out) = (BytesMut::new(), BytesMut::new());
    let hello = next_frame(&mut stream, &mut input).await?;
    Hello::decode(hello.header.kind, hello.body).ok()?;
    welcome.encode_into(hello.header.request_id, &mut out);
    loop {
        stream.write_all_buf(&mut out).await.ok()?;
        let frame = next_frame(&mut stream, &mut input).await?;
        let request = Request::decode(frame.header.kind, frame.body).ok()?;
        match behaviour(numbers.fetch_add(1, Ordering::SeqCst) + 1, request) {
            Reaction::Reply(response) => response.encode_into(frame.header.request_id, &mut out),
            Reaction::Silence => {}
            Reaction::HangUp => return None,
        }
    }
}

async fn next_frame(stream: &mut TcpStream, input: &mut BytesMut) -> Option<protocol::Frame> {
    loop {
        if let Some(frame) = frame::decode(input, HANDSHAKE_BODY_BYTES_MAX).ok()? {
            return Some(frame);
        }
        if stream.read_buf(input).await.ok()? == 0 {
            return None;
        }
    }
}

/// An in-memory key-value store with a revision, which several fake nodes can share.
#[derive(Default)]
struct Store(Mutex<(u64, BTreeMap<Bytes, Bytes>)>);

impl Store {
    #[expect(clippy::wildcard_enum_match_arm, reason = "an unexpected request fails the test")]
    fn answer(&self, request: Request) -> Response {
        let (revision, keys) = &mut *self.0.lock();
        match request {
            Request::Put { key, value, .. } => {
                keys.insert(key, value);
                *revision += 1;
                Response::Put { revision: *revision }
            }
            Request::Get { key, .. } => {
                Response::Get { revision: *revision, item: keys.get(&key).map(item) }
            }
            Request::Delete { key, .. } => {
                let deleted = u64::from(keys.remove(&key).is_some());
                *revision += deleted;
                Response::Deleted { revision: *revision, deleted }
            }
            Request::CompareAndSet { key, expect, value: Some(value), .. } => {
                let swapped = match (expect, keys.get(&key)) {
                    (Expect::Absent, None) => true,
                    (Expect::Value(expected), Some(held)) => expected == *held,
                    _ => false,
                };
                if swapped {
                    keys.insert(key, value);
                    *revision += 1;
                }
                Response::CompareAndSet { revision: *revision, swapped, mod_revision: *revision }
            }
            Request::Range { range, .. } => {
                let end = range.end.expect("every range has an end");
                let mut found = keys.range(range.start..end);
                // Return at most seven keys per page, so that the `verify` command has to paginate.
                let listed =
                    |(key, value): (&Bytes, _)| RangeItem { key: key.clone(), item: item(value) };
                let items = found.by_ref().take(7).map(listed).collect();
                Response::Range { revision: *revision, items, more: found.next().is_some() }
            }
            other => panic!("unexpected request: {other:?}"),
        }
    }
}

fn item(value: &Bytes) -> Item {
    Item { value: value.clone(), create_revision: 1, mod_revision: 1, version: 1, session: 0 }
}

/// Returns a fake node's request handler, which answers every request from `store`.
fn serving(store: &Arc<Store>) -> Behaviour {
    let store = Arc::clone(store);
    Arc::new(move |_, request| Reaction::Reply(store.answer(request)))
}

/// Parses the arguments of `holdfast-bench`.
fn parse(words: &str) -> Command {
    let words = ["holdfast-bench"].into_iter().chain(words.split_whitespace());
    Cli::try_parse_from(words).expect("the options are valid").command
}

fn run(endpoint: SocketAddr, options: &str) -> Result<Report, Error> {
    let Command::Run(options) = parse(&format!("run --endpoints {endpoint} --warmup 0 {options}"))
    else {
        unreachable!("the subcommand is run")
    };
    bench::load::run::run(options.plan()?)
}

/// Fills or verifies 1,000 keys with 10-byte values.
fn run_dataset(endpoint: SocketAddr, action: Action) -> Result<DatasetReport, Error> {
    let words = format!("fill --endpoints {endpoint} --keys 1000 --value-bytes 10");
    let Command::Fill(options) = parse(&words) else { unreachable!("the subcommand is fill") };
    bench::load::scenarios::dataset::run(&options, action)
}

/// Runs with a history, and checks that history.
fn run_and_check(endpoint: SocketAddr, options: &str) -> (Report, CheckResult) {
    let file = tempfile::NamedTempFile::new().expect("the directory is writable");
    let path = file.path().display();
    let report = run(endpoint, &format!("{options} --history {path}")).expect("the run succeeds");
    let Command::Check(options) = parse(&format!("check {path}")) else {
        unreachable!("the subcommand is check")
    };
    (report, check_history(&options).expect("the history is well formed"))
}

#[test]
fn load_follows_the_leader_hint() {
    let nodes = Nodes::new();
    let leader = nodes.start(None, serving(&Arc::default()));
    let refuse: Behaviour = Arc::new(|_, request| panic!("a follower received {request:?}"));
    let follower = nodes.start(Some(leader), refuse);
    let report = run(follower, "--op put --seconds 0.2 --inflight 3").unwrap();
    assert!(report.ops > 0);
    assert_eq!((report.errors, report.reconnects), (0, 0));
}

#[test]
fn verify_reports_missing_and_changed_keys() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let node = nodes.start(None, serving(&store));
    assert_eq!(run_dataset(node, Action::Fill).unwrap().keys, 1_000);
    let all = run_dataset(node, Action::Verify).unwrap();
    assert_eq!((all.keys, all.wrong, all.tenths.len()), (1_000, 0, 10));
    let key = |index| Bytes::copy_from_slice(&key(index));
    let damage = |keys: &mut BTreeMap<Bytes, Bytes>| {
        keys.remove(&key(999));
        keys.remove(&key(20));
        keys.insert(key(500), Bytes::from_static(b"0123456789"));
        keys.insert(Bytes::from_static(b"bench/000000000000000300x"), Bytes::new());
    };
    damage(&mut store.0.lock().1);
    let some = run_dataset(node, Action::Verify).unwrap();
    assert_eq!((some.keys, some.wrong, some.first_wrong), (997, 3, Some(20)));
}

#[test]
fn deposed_leader_causes_errors_and_one_reconnect() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let successor = nodes.start(None, serving(&store));
    let deposed: Behaviour = Arc::new(move |number, request| {
        let hint = LeaderHint { node: u64::from(successor.port()), addr: successor.to_string() };
        Reaction::Reply(match number {
            0..10 => store.answer(request),
            _ => Response::Error(protocol::Error::not_leader(Some(hint))),
        })
    });
    let deposed = nodes.start(None, deposed);
    let report = run(deposed, "--op put --seconds 1 --inflight 4").unwrap();
    assert!(report.ops > 9, "{report:?}");
    assert_eq!(report.errors_by_code.keys().collect::<Vec<_>>(), ["not_leader"]);
    assert_eq!((report.unknown, report.reconnects), (0, 1));
}

#[test]
fn disconnect_records_requests_in_flight_as_unknown() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let breaking: Behaviour = Arc::new(move |number, request| {
        let reply = store.answer(request);
        // Drop the connection after applying request 45, without a response. Requests 1 to 5 only
        // delete the keys, so request 45 is part of the load.
        if number == 45 { Reaction::HangUp } else { Reaction::Reply(reply) }
    });
    let node = nodes.start(None, breaking);
    let (report, checked) = run_and_check(node, "--op mixed --seconds 0.3 --inflight 4");
    assert_eq!(report.errors_by_code.keys().collect::<Vec<_>>(), ["disconnected"]);
    assert!((1..=4).contains(&report.unknown), "{report:?}");
    checked.verdict.expect_ok();
    assert_eq!(checked.unknown as u64, report.unknown);
}

#[test]
fn lost_write_makes_the_history_illegal() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let lossy: Behaviour = Arc::new(move |number, request| {
        let before = store.0.lock().1.clone();
        let reply = store.answer(request);
        if number > 5 {
            store.0.lock().1 = before; // The write is acknowledged but lost.
        }
        Reaction::Reply(reply)
    });
    let node = nodes.start(None, lossy);
    let verdict = run_and_check(node, "--op put --keys 1 --rate 200 --seconds 0.3").1.verdict;
    assert!(matches!(verdict, Verdict::Illegal { .. }), "{verdict:?}");
}

#[test]
fn request_timeout_causes_a_reconnect() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let silent: Behaviour = Arc::new(move |number, request| match number {
        6..=8 => Reaction::Silence,
        _ => Reaction::Reply(store.answer(request)),
    });
    let node = nodes.start(None, silent);
    let options = "--op put --seconds 1 --inflight 3 --timeout 0.1";
    let report = run(node, options).unwrap();
    assert!(report.ops > 5, "{report:?}");
    assert_eq!(report.errors_by_code.keys().collect::<Vec<_>>(), ["no_answer"]);
    // The fake node ignores three requests. On a busy machine, other requests may time out as well.
    assert!(report.unknown >= 3 && report.unknown == report.errors, "{report:?}");
    assert!(report.reconnects >= 1, "{report:?}");
}

#[test]
fn run_without_successes_fails_and_lists_the_errors() {
    let nodes = Nodes::new();
    let node = nodes.start(None, Arc::new(|_, _| Reaction::Silence));
    let options = "--op put --seconds 0.3 --timeout 0.1 --rate 100";
    let error = run(node, options).unwrap_err();
    assert!(matches!(error, Error::NothingDone { .. }));
    let text = error.to_string();
    assert!(text.contains("no_answer") && text.contains("never_started"), "{text}");
    assert_eq!(error.exit_code(), 1);
}

#[test]
fn keys_are_written_before_they_are_read() {
    let nodes = Nodes::new();
    let store: Arc<Store> = Arc::default();
    let node = nodes.start(None, serving(&store));
    let options = "--op get --keys 300 --value-bytes 10 --seconds 0.1";
    let report = run(node, options).unwrap();
    assert!(report.ops > 0);
    let store = store.0.lock();
    assert_eq!(store.1.len(), 300);
    assert!(store.1.values().all(|value| value.len() == 10));
}

/// The session state of a fake node: a map from session ID to TTL, and the number of keep-alives
/// received.
#[derive(Default)]
struct Sessions(Mutex<(BTreeMap<u64, u64>, u32)>);

impl Sessions {
    /// Handles a request. Each put expires one session that has a short TTL.
    #[expect(clippy::wildcard_enum_match_arm, reason = "an unexpected request fails the test")]
    fn answer(&self, number: u64, request: Request) -> Response {
        let (sessions, kept) = &mut *self.0.lock();
        match request {
            Request::SessionOpen { ttl_ms, .. } => {
                sessions.insert(number, ttl_ms);
                Response::SessionOpened { session: number, generation: 1, ttl_ms }
            }
            Request::SessionKeepAlive { session } => {
                *kept += 1;
                Response::SessionAlive { ttl_ms: sessions[&session] }
            }
            Request::SessionClose { session } => {
                Response::SessionClosed { existed: sessions.remove(&session).is_some() }
            }
            Request::Status => Response::Status(Box::new(status(sessions.len() as u64))),
            Request::Put { .. } => {
                let ending = sessions.iter().find(|(_, ttl_ms)| **ttl_ms < 60_000);
                let ending = ending.map(|(session, _)| *session);
                ending.and_then(|session| sessions.remove(&session));
                Response::Put { revision: number }
            }
            other => panic!("unexpected request: {other:?}"),
        }
    }
}

#[test]
fn sessions_run_sends_keep_alives_awaits_expiry_and_closes_sessions() {
    let (nodes, sessions) = (Nodes::new(), Arc::new(Sessions::default()));
    let shared = Arc::clone(&sessions);
    let answer = move |number, request| Reaction::Reply(shared.answer(number, request));
    let (endpoint, pid) = (nodes.start(None, Arc::new(answer)), std::process::id());
    let Command::Sessions(options) = parse(&format!(
        "sessions --endpoints {endpoint} --leader-pid {pid} --sessions 3000 --ending 5 --seconds 1"
    )) else {
        unreachable!("the subcommand is sessions")
    };
    let report = bench::load::scenarios::sessions::run(&options).unwrap();
    assert_eq!((report.sessions, report.ending.sessions), (3_000, 5));
    assert!(report.keep_alive_cores.is_some());
    let (left, kept) = &*sessions.0.lock();
    assert_eq!(
        *kept,
        100 + 5,
        "one keep-alive per session every 30 s, plus one per expiring session"
    );
    assert_eq!(left.len(), 0);
}

fn status(sessions: u64) -> NodeStatus {
    NodeStatus {
        node: 1,
        cluster_id: 7,
        version: "fake".to_owned(),
        role: Role::Leader,
        term: 1,
        leader: None,
        commit_index: 1,
        applied_index: 1,
        last_index: 1,
        durable_index: 1,
        revision: 1,
        keys: 0,
        sessions,
        locks: 0,
        connections: 1,
        disk: DiskStatus { backend: "none".to_owned(), direct: false, damaged: 0 },
        peers: Vec::new(),
    }
}

#[test]
fn read_modify_write_counts_as_one_operation() {
    let (nodes, store) = (Nodes::new(), Arc::<Store>::default());
    let node = nodes.start(None, serving(&store));
    let options = "--workload f --no-fill --rate 1000 --seconds 0.1";
    let report = run(node, options).unwrap();
    assert_eq!((report.ops, report.errors), (100, 0));
    let writes = store.0.lock().0;
    assert!((35..65).contains(&writes), "{writes}");
}

#[test]
fn an_open_loop_that_falls_behind_reports_the_rate_it_achieved() {
    let (nodes, store) = (Nodes::new(), Store::default());
    let slow: Behaviour = Arc::new(move |_, request| {
        pause(Duration::from_millis(20));
        Reaction::Reply(store.answer(request))
    });
    let options = "--op put --rate 100 --seconds 0.05";
    let report = run(nodes.start(None, slow), options).unwrap();
    // One put at a time, at 20 ms each, allows at most 50 puts/s. A busy machine can only lower
    // that rate.
    assert!(report.ops_per_s <= 50.0, "{report:?}");
}
