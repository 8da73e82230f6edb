//! A sample of every message type and variant, each named after its golden file.

use bytes::{Bytes, BytesMut};
use protocol::{
    BulkRequest, BulkResponse, Certainty, ChangePosition, ClientLoad, Condition, Consistency,
    ConsumerOffset, DiskStatus, Error, ErrorCode, Event, EventKind, Expect, Filter, Hello,
    ImportBatch, ImportChange, ImportStep, Item, KeyChange, KeyRange, LeaderHint, LeaseStatus,
    Lifetime, Limits, LockClaimant, LockHolder, LockMode, LockStatus, LogRequest, LogResponse,
    MemberChange, MemberRole, MemberStatus, Members, NodeStatus, Operation, OperationResult, Order,
    Origin, PeerState, PeerStatus, Property, Quota, QuotaScope, QuotaStatus, RangeItem, Relation,
    Request, Response, Role, Scan, Stat, StreamRequest, StreamResponse, Wait, Watch, Welcome,
};

use crate::log_samples;

/// A message in either direction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Message {
    Hello(Hello),
    Welcome(Welcome),
    Request(Request),
    Response(Response),
    StreamRequest(StreamRequest),
    StreamResponse(StreamResponse),
    BulkRequest(BulkRequest),
    BulkResponse(BulkResponse),
    LogRequest(LogRequest),
    /// A response, and the protocol version of its connection.
    LogResponse(LogResponse, u16),
}

/// The request ID with which every sample message is encoded.
pub(crate) const REQUEST_ID: u64 = 0x0102_0304_0506_0708;

impl Message {
    pub(crate) fn encode(&self) -> BytesMut {
        let mut out = BytesMut::new();
        match self {
            Message::Hello(hello) => hello.encode_into(REQUEST_ID, &mut out),
            Message::Welcome(welcome) => welcome.encode_into(REQUEST_ID, &mut out),
            Message::Request(request) => request.encode_into(REQUEST_ID, &mut out),
            Message::Response(response) => response.encode_into(REQUEST_ID, &mut out),
            Message::LogRequest(request) => {
                request.encode_for(protocol::IfNotLeader::Refuse, REQUEST_ID, &mut out);
            }
            Message::LogResponse(response, version) => {
                response.encode_for(*version, REQUEST_ID, &mut out);
            }
            Message::BulkRequest(request) => request.encode_into(REQUEST_ID, &mut out),
            Message::BulkResponse(response) => response.encode_into(REQUEST_ID, &mut out),
            Message::StreamRequest(request) => request.encode_into(REQUEST_ID, &mut out),
            Message::StreamResponse(response) => response.encode_into(REQUEST_ID, &mut out),
        }
        out
    }

    /// Decodes `body` as the same category of message as `self`, such as a request or a response.
    pub(crate) fn decode_like(
        &self,
        kind: u8,
        body: Bytes,
    ) -> Result<Message, protocol::DecodeError> {
        match self {
            Message::Hello(_) => Hello::decode(kind, body).map(Message::Hello),
            Message::Welcome(_) => Welcome::decode(kind, body).map(|welcome| match welcome {
                Ok(welcome) => Message::Welcome(welcome),
                Err(error) => Message::Response(Response::Error(error)),
            }),
            Message::Request(_) => Request::decode(kind, body).map(Message::Request),
            Message::Response(_) => Response::decode(kind, body).map(Message::Response),
            Message::LogRequest(_) => LogRequest::decode(kind, body).map(Message::LogRequest),
            Message::LogResponse(_, version) => {
                LogResponse::decode(kind, body).map(|it| Message::LogResponse(it, *version))
            }
            Message::BulkRequest(_) => BulkRequest::decode(kind, body).map(Message::BulkRequest),
            Message::BulkResponse(_) => BulkResponse::decode(kind, body).map(Message::BulkResponse),
            Message::StreamRequest(_) => {
                StreamRequest::decode(kind, body).map(Message::StreamRequest)
            }
            Message::StreamResponse(_) => {
                StreamResponse::decode(kind, body).map(Message::StreamResponse)
            }
        }
    }
}

const ORIGIN: Origin = Origin { session: 5, sequence: 18, lowest_unanswered: 17 };

fn bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn item(value: &'static str) -> Item {
    Item { value: bytes(value), create_revision: 2, mod_revision: 9, version: 3, session: 0 }
}

fn leader() -> LeaderHint {
    LeaderHint { node: 2, addr: "127.0.0.1:7401".to_owned() }
}

pub(crate) fn all() -> Vec<(&'static str, Message)> {
    let mut samples = handshake();
    let requests = requests().into_iter().map(|(name, request)| (name, Message::Request(request)));
    samples.extend(requests);
    let replies = replies().into_iter().map(|(name, reply)| (name, Message::Response(reply)));
    samples.extend(replies);
    samples.extend(streams());
    samples.extend(bulk());
    let requests = log_samples::requests().into_iter();
    samples.extend(requests.map(|(name, request)| (name, Message::LogRequest(request))));
    let responses = log_samples::responses().into_iter();
    samples.extend(responses.map(|(name, response)| {
        (name, Message::LogResponse(response, protocol::PROTOCOL_VERSION))
    }));
    samples.push(("log_statuses", Message::LogResponse(log_samples::list(false), 10)));
    let changed = Error::not_done(ErrorCode::ConditionFailed, "the log has changed");
    let changed = Response::Error(Error { last_position: Some(303), ..changed });
    samples.push(("error_last_position", Message::Response(changed)));
    let operations = vec![
        Operation::Require(Condition::holds("orders", 7)),
        Operation::put_numbered(Lifetime::Endless, "orders/", "paid"),
        Operation::put_numbered(Lifetime::Millis(60_000), "orders/", "sent"),
    ];
    samples.push(("append", Message::Request(Request::Transaction { origin: ORIGIN, operations })));
    samples
}

fn handshake() -> Vec<(&'static str, Message)> {
    let cluster_id = 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff;
    let any = Hello::new("golden");
    let hello = Hello { cluster_id: Some(cluster_id), ..any.clone() };
    // A client of release 0.1.6 sends this hello.
    let version_10 = Hello { version_min: 1, version_max: 10, ..any.clone() };
    let limits = Limits {
        key_bytes_max: 4096,
        value_bytes_max: 1_048_576,
        inflight_requests_max: 4096,
        inflight_bytes_max: 16_777_216,
    };
    let welcome = Welcome { version: 11, cluster_id, node: 1, leader: Some(leader()), limits };
    let alone = Welcome { leader: None, ..welcome.clone() };
    vec![
        ("hello_any_cluster", Message::Hello(any)),
        ("hello_one_cluster", Message::Hello(hello)),
        ("hello_version_10", Message::Hello(version_10)),
        ("welcome", Message::Welcome(welcome)),
        ("welcome_without_leader", Message::Welcome(alone)),
    ]
}

fn bulk() -> Vec<(&'static str, Message)> {
    let (key, value) = (bytes("city"), bytes("Berlin"));
    let changes = vec![
        ImportChange::Put {
            key: key.clone(),
            value,
            create_revision: 2,
            mod_revision: 9,
            version: 3,
        },
        ImportChange::Delete { key: bytes("town") },
        ImportChange::Attach { key, lease: -2 },
        ImportChange::Advance { revision: 12 },
    ];
    let batch = ImportBatch { import: 7, sequence: 2, step: ImportStep::Continue, changes };
    let command = bytes("\x05\x11\x02\0/a");
    let grant = BulkRequest::GrantLease { id: -2, ttl_s: 3_600, remaining_ms: 90_000 };
    let live = LeaseStatus { session: 5, id: -2, ttl_s: 3_600, remaining_ms: Some(90_000) };
    let leases = vec![live, LeaseStatus { session: 6, id: 9, ttl_s: 5, remaining_ms: None }];
    let quota =
        Quota { scope: QuotaScope::Prefix(bytes("app/")), keys_max: Some(100), bytes_max: None };
    let status = QuotaStatus { quota: quota.clone(), id: 7, keys: 3, bytes: 40, is_counting: true };
    let client = ClientLoad {
        id: 9,
        api: "etcd".to_owned(),
        address: "127.0.0.1:5000".to_owned(),
        user: "ann".to_owned(),
        requests: 1,
        received_bytes: 2,
        sent_bytes: 3,
        memory_bytes: 4,
        watches: 5,
    };
    let remove = BulkRequest::RemoveQuota(QuotaScope::Znode(bytes("/app")));
    vec![
        ("import", Message::BulkRequest(BulkRequest::Import(batch))),
        ("import_tree", Message::BulkRequest(BulkRequest::ImportTree { command })),
        ("lease_grant", Message::BulkRequest(grant)),
        ("lease_revoke", Message::BulkRequest(BulkRequest::RevokeLease { id: -2 })),
        ("leases", Message::BulkRequest(BulkRequest::Leases { first_session: 5, limit: 2 })),
        ("set_priority", Message::BulkRequest(BulkRequest::SetPriority { node: 3, priority: 10 })),
        ("set_quota", Message::BulkRequest(BulkRequest::SetQuota(quota))),
        ("remove_quota", Message::BulkRequest(remove)),
        ("quotas", Message::BulkRequest(BulkRequest::Quotas)),
        ("clients", Message::BulkRequest(BulkRequest::Clients { limit: 5 })),
        ("quota_list", Message::BulkResponse(BulkResponse::Quotas(vec![status]))),
        ("client_list", Message::BulkResponse(BulkResponse::Clients(vec![client]))),
        ("bulk_done", Message::BulkResponse(BulkResponse::Done)),
        ("lease_list", Message::BulkResponse(BulkResponse::Leases { leases, more: true })),
    ]
}

fn streams() -> Vec<(&'static str, Message)> {
    let watch = Watch { previous: true, ..Watch::after(KeyRange::prefix("jobs/"), 9) };
    vec![
        ("watch_open", Message::StreamRequest(StreamRequest::Open(watch))),
        ("watch_cancel", Message::StreamRequest(StreamRequest::Cancel { stream: 7 })),
        ("watch_progress", Message::StreamRequest(StreamRequest::Progress)),
        ("watch_canceled", Message::StreamResponse(StreamResponse::Canceled)),
        ("watch_progressed", Message::StreamResponse(StreamResponse::Progress { revision: 12 })),
    ]
}

fn requests() -> Vec<(&'static str, Request)> {
    let mut requests = writes();
    requests.extend(reads());
    requests.extend(mvcc_requests());
    requests.extend(sessions_and_locks());
    requests.extend(membership_requests());
    requests
}

fn writes() -> Vec<(&'static str, Request)> {
    let key = bytes("city");
    let value = bytes("Berlin");
    let compare = |expect, value| Request::CompareAndSet {
        origin: ORIGIN,
        key: bytes("city"),
        expect,
        value,
    };
    vec![
        ("put", Request::Put { origin: Origin::NONE, key: key.clone(), value: value.clone() }),
        ("put_in_session", Request::Put { origin: ORIGIN, key: key.clone(), value: value.clone() }),
        ("delete", Request::Delete { origin: ORIGIN, key }),
        ("delete_range", Request::DeleteRange { origin: ORIGIN, range: KeyRange::prefix("jobs/") }),
        (
            "delete_range_to_end",
            Request::DeleteRange { origin: ORIGIN, range: KeyRange::from("j") },
        ),
        ("compare_and_set_absent", compare(Expect::Absent, Some(value.clone()))),
        ("compare_and_set_value", compare(Expect::Value(bytes("Bonn")), Some(value))),
        ("compare_and_delete_revision", compare(Expect::Revision(9), None)),
        ("transaction", Request::Transaction { origin: ORIGIN, operations: operations() }),
        ("transaction_on_values", Request::Transaction { origin: ORIGIN, operations: on_values() }),
        (
            "transaction_on_counter",
            Request::Transaction { origin: ORIGIN, operations: on_counter() },
        ),
        (
            "transaction_log_append",
            Request::Transaction {
                origin: ORIGIN,
                operations: vec![Operation::log_append_after("orders", 9, ["paid", "", "sent"])],
            },
        ),
    ]
}

fn on_counter() -> Vec<Operation> {
    vec![Operation::Require(Condition::counter("stock", Relation::Greater, -1))]
}

fn on_values() -> Vec<Operation> {
    let all_done = Condition::every_value(KeyRange::prefix("jobs/"), Relation::Equal, "done");
    vec![Operation::Require(all_done)]
}

/// Returns sample operations for a transaction. Together with `on_values` and `on_counter`,
/// they cover every type of condition, and of operation on keys.
fn operations() -> Vec<Operation> {
    let jobs = || KeyRange::prefix("jobs/");
    let every = |property, relation, number| Condition::every(jobs(), property, relation, number);
    let conditions = vec![
        Condition::value("city", "Bonn"),
        every(Property::Version, Relation::Less, 5),
        every(Property::CreateRevision, Relation::Greater, 1),
        every(Property::ModRevision, Relation::NotEqual, 9),
    ];
    let (then, otherwise) = (
        vec![Operation::put_for(Lifetime::Session(5), "city", "Berlin")],
        vec![Operation::get("city")],
    );
    vec![
        Operation::Require(Condition::holds("job", 41)),
        Operation::If { conditions, then, otherwise },
        Operation::Delete(jobs()),
        Operation::add("count", -2),
        Operation::put_sequential(Lifetime::Session(5), "queue/", "job"),
        Operation::advance("register", 41),
    ]
}

fn reads() -> Vec<(&'static str, Request)> {
    let range = |consistency, range, limit, keys_only| Request::Range {
        consistency,
        range,
        limit,
        keys_only,
    };
    let between = KeyRange::between("a", "c");
    vec![
        ("ping", Request::Ping),
        ("status", Request::Status),
        ("get", Request::Get { consistency: Consistency::Linearizable, key: bytes("city") }),
        ("get_stale", Request::Get { consistency: Consistency::Stale, key: bytes("city") }),
        ("range", range(Consistency::Linearizable, between, 10, false)),
        ("range_keys", range(Consistency::Stale, KeyRange::all(), 0, true)),
    ]
}

fn mvcc_requests() -> Vec<(&'static str, Request)> {
    let consistency = Consistency::Linearizable;
    let filter = Filter {
        create_revision_min: 2,
        create_revision_max: 7,
        mod_revision_min: 5,
        mod_revision_max: 9,
    };
    let scan = Scan {
        consistency: Consistency::Stale,
        revision: 9,
        order: Order::Descending,
        limit: 10,
        keys_only: true,
        filter,
        ..Scan::new(KeyRange::prefix("jobs/"))
    };
    let watch = Watch {
        after: Some(ChangePosition { revision: 9, changes: 2 }),
        kind: EventKind::Deleted,
        previous: true,
        keys_only: true,
        wait: false,
        ..Watch::new(KeyRange::key("city"))
    };
    let count = |revision, range| Request::Count { consistency, revision, range };
    let history =
        |before, limit| Request::History { consistency, key: bytes("city"), before, limit };
    vec![
        ("figures", Request::Figures),
        ("compact", Request::Compact { revision: 9 }),
        ("jump_ahead", Request::JumpAhead { number: 1 << 40 }),
        ("get_at", Request::GetAt { consistency, revision: 9, key: bytes("city") }),
        ("scan", Request::Scan(Scan::new(KeyRange::all()))),
        ("scan_descending", Request::Scan(scan)),
        ("count", count(0, KeyRange::all())),
        ("count_at", count(9, KeyRange::between("a", "c"))),
        ("history", history(0, 0)),
        ("history_before", history(9, 10)),
        ("keep_place", Request::KeepPlace { reader: bytes("index"), revision: 9 }),
        ("readers", Request::Readers { consistency }),
        ("watch", Request::Watch(Watch::new(KeyRange::prefix("jobs/")))),
        ("watch_on", Request::Watch(watch)),
    ]
}

fn membership_requests() -> Vec<(&'static str, Request)> {
    let change = |change| Request::ChangeMembers(change);
    vec![
        ("members", Request::Members),
        ("survey", Request::Survey),
        ("member_add", change(MemberChange::Add { node: 4, votes: true })),
        ("member_promote", change(MemberChange::Promote { node: 4 })),
        ("member_remove", change(MemberChange::Remove { node: 2 })),
        ("member_quorum", change(MemberChange::Quorum { election: 3 })),
        ("transfer", Request::Transfer { node: Some(2) }),
        ("transfer_to_anyone", Request::Transfer { node: None }),
    ]
}

fn sessions_and_locks() -> Vec<(&'static str, Request)> {
    let acquire = |wait| Request::LockAcquire { origin: ORIGIN, name: bytes("job"), wait };
    let open = Request::SessionOpen { nonce: 77, ttl_ms: 10_000, label: bytes("worker 3") };
    vec![
        ("session_open", open),
        ("session_keep_alive", Request::SessionKeepAlive { session: 5 }),
        ("session_close", Request::SessionClose { session: 5 }),
        ("lock_try", acquire(Wait::Try)),
        ("lock_wait", acquire(Wait::Millis(2_000))),
        ("lock_wait_for_ever", acquire(Wait::Forever)),
        (
            "lock_claim",
            Request::LockClaim {
                origin: ORIGIN,
                names: vec![bytes("job"), bytes("tool")],
                mode: LockMode::Limited(3),
                delay_ms: 15_000,
                wait: Wait::Millis(2_000),
            },
        ),
        (
            "locks",
            Request::Locks {
                consistency: Consistency::Linearizable,
                range: KeyRange::prefix("jo"),
                limit: 10,
            },
        ),
        (
            "lock_revoke",
            Request::LockRelease { origin: Origin::NONE, name: bytes("job"), token: 41 },
        ),
        ("lock_release", Request::LockRelease { origin: ORIGIN, name: bytes("job"), token: 41 }),
        (
            "lock_query",
            Request::LockQuery { consistency: Consistency::Linearizable, name: bytes("job") },
        ),
    ]
}

fn replies() -> Vec<(&'static str, Response)> {
    let swapped =
        |swapped, mod_revision| Response::CompareAndSet { revision: 12, swapped, mod_revision };
    let lock = |holder, waiters| Response::LockState { revision: 12, holder, waiters };
    let items = vec![
        RangeItem { key: bytes("a"), item: item("1") },
        RangeItem { key: bytes("b"), item: item("") },
    ];
    let changes = vec![
        KeyChange { revision: 11, item: None },
        KeyChange { revision: 9, item: Some(item("Bonn")) },
    ];
    let event = |revision, item, previous| {
        let (time_ms, user, key) = (1_700_000_000_000, "ada".to_owned(), bytes("city"));
        Event { revision, time_ms, user, key, item, previous }
    };
    let place = ConsumerOffset { name: bytes("index"), revision: 9 };
    let events = vec![event(9, Some(item("Bonn")), None), event(11, None, Some(item("Bonn")))];
    let history = |changes, more| Response::History { revision: 12, compacted: 4, changes, more };
    let figure = |name: &str, value| Stat { name: name.to_owned(), value };
    let figures = vec![figure("history_revision", 4), figure("history_ms", 90_000)];
    let opened = Response::SessionOpened { session: 5, generation: 6, ttl_ms: 10_000 };
    let refused = Error::not_done(ErrorCode::TooManyRequests, "slow down").with_retry_after_ms(100);
    let unknown = Error::new(ErrorCode::LeadershipLost, Certainty::Unknown, "a new leader came");
    vec![
        ("pong", Response::Pong),
        ("node_status", Response::Status(Box::new(node_status()))),
        ("member_list", Response::Members(Box::new(members()))),
        ("changing_members", Response::ChangingMembers),
        ("transferring", Response::Transferring { node: 2 }),
        ("figure_list", Response::Figures(figures)),
        ("put_done", Response::Put { revision: 12 }),
        ("deleted", Response::Deleted { revision: 12, deleted: 3 }),
        ("compared_swapped", swapped(true, 12)),
        ("compared_not_swapped", swapped(false, 9)),
        ("compacted", Response::Compacted { revision: 9 }),
        ("transaction_done", Response::Transaction { revision: 12, results: results() }),
        (
            "transaction_appended",
            Response::Transaction {
                revision: 12,
                results: vec![OperationResult::Appended { first: 10, last: 12 }],
            },
        ),
        ("jumped_ahead", Response::JumpedAhead { revision: 1 << 40 }),
        ("got", Response::Get { revision: 12, item: Some(item("Berlin")) }),
        ("got_nothing", Response::Get { revision: 12, item: None }),
        ("range_page", Response::Range { revision: 12, items, more: true }),
        ("range_page_empty", Response::Range { revision: 12, items: Vec::new(), more: false }),
        ("counted", Response::Counted { revision: 12, count: 80 }),
        ("history_page", history(changes, true)),
        ("history_page_empty", history(Vec::new(), false)),
        ("place_kept", Response::PlaceKept),
        ("reader_list", Response::Readers { revision: 12, readers: vec![place] }),
        ("events", Response::Events { upto: ChangePosition::from(11), events, more: true }),
        (
            "events_none",
            Response::Events { upto: ChangePosition::from(12), events: Vec::new(), more: false },
        ),
        ("session_opened", opened),
        ("session_alive", Response::SessionAlive { ttl_ms: 10_000 }),
        ("session_closed", Response::SessionClosed { existed: true }),
        ("lock_granted", Response::LockGranted { token: 41 }),
        ("lock_not_acquired", Response::LockNotAcquired),
        ("lock_released", Response::LockReleased),
        (
            "lock_list",
            Response::Locks { now_ms: 1_700_000_000_000, locks: vec![lock_status()], more: true },
        ),
        ("lock_state_held", lock(Some(LockHolder { session: 5, token: 41 }), 2)),
        ("lock_state_free", lock(None, 0)),
        ("error_not_leader", Response::Error(Error::not_leader(Some(leader())))),
        ("error_retry_after", Response::Error(refused)),
        ("error_unknown", Response::Error(unknown)),
    ]
}

fn lock_status() -> LockStatus {
    let claimant = |session, token, mode| LockClaimant {
        session,
        sequence: 18,
        label: bytes("worker"),
        token,
        mode,
        since_ms: 1_699_999_990_000,
    };
    LockStatus {
        name: bytes("job"),
        closed_until_ms: 0,
        holders: 1,
        waiters: 1,
        claims: vec![claimant(5, 41, LockMode::Exclusive), claimant(6, 0, LockMode::Shared)],
    }
}

/// Returns one operation result of every type.
fn results() -> Vec<OperationResult> {
    let items = vec![RangeItem { key: bytes("city"), item: item("Bonn") }];
    let read = OperationResult::Read { items, more: false };
    vec![
        OperationResult::Done,
        OperationResult::If { held: false, results: vec![read] },
        OperationResult::Deleted(3),
        OperationResult::Added(-2),
        OperationResult::Created(bytes("queue/00000000000000000012")),
    ]
}

fn peer(node: u64, state: PeerState, connected: bool) -> PeerStatus {
    let addr = format!("127.0.0.1:741{node}");
    PeerStatus { node, addr, match_index: 100, lag_entries: 3, state, connected }
}

fn members() -> Members {
    let member = |node, role, in_doubt| MemberStatus {
        peer: peer(node, PeerState::Replicate, true),
        peer_addr: format!("127.0.0.1:742{node}"),
        role,
        in_doubt,
    };
    Members {
        leader: 1,
        changing: true,
        election_quorum: 2,
        commit_quorum: 2,
        members: vec![
            member(1, MemberRole::Voter, false),
            member(2, MemberRole::Leaving, true),
            member(3, MemberRole::Learner, false),
            member(4, MemberRole::Joining, false),
        ],
        waiting: vec![5],
    }
}

fn node_status() -> NodeStatus {
    NodeStatus {
        node: 1,
        cluster_id: 0x0011_2233_4455_6677_8899_aabb_ccdd_eeff,
        version: "0.1.0".to_owned(),
        role: Role::Leader,
        term: 4,
        leader: Some(leader()),
        commit_index: 103,
        applied_index: 102,
        last_index: 104,
        durable_index: 101,
        revision: 90,
        keys: 80,
        sessions: 2,
        locks: 1,
        connections: 7,
        disk: DiskStatus { backend: "uring".to_owned(), direct: true, damaged: 3 },
        peers: vec![
            peer(2, PeerState::Replicate, true),
            peer(3, PeerState::Probe, false),
            peer(4, PeerState::Snapshot, true),
            peer(5, PeerState::Unknown, false),
        ],
    }
}
