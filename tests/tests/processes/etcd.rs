//! Differential test: sends the same random requests to a node and to etcd 3.4, and compares the
//! replies.
//!
//! Known differences are normalized in [`Etcd::execute`] or never generated:
//!
//! - A read at a revision returns that revision; etcd returns the newest.
//! - A compaction may be repeated and returns the oldest readable revision; etcd rejects compacting
//!   to an already compacted revision.
//! - A page ends at 1 MiB; etcd has no such limit.
//! - A filter that no key can pass is rejected; etcd returns nothing.
//! - etcd rejects a transaction that may write a key twice, and has no preconditions or counters.
//! - In etcd, a range that ends at the key `00` is unbounded, and a range without an end is a
//!   single key.
//! - etcd rejects a watch on an empty range; holdfast accepts it and never reports an event.
//! - A watch from the oldest readable revision gets all changes of that revision; etcd has dropped
//!   its deletes and previous values.

use std::collections::BTreeSet;
use std::env;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command};

use bytes::Bytes;
use client::{
    Client, Condition, Consistency, ErrorCode, Event, EventKind, Filter, Item, KeyRange, Operation,
    OperationResult, Order, Property, RangeItem, Relation, Scan, Watch,
};
use protocol::{Origin, Request, Response};
use serde_json::{Value, json};
use tests::cluster::{Cluster, POLL, WAIT_TIMEOUT};
use tests::sim::random::Random;

use super::{PROGRAM, run};

const SEEDS: [u64; 5] = [1, 2, 3, 4, 5];
const REQUESTS: u64 = 2_000;
/// The test compares the events of a watch once per this many requests.
const WATCHED: u64 = 10;
/// Number of recent writes that the failure message lists when the replies of etcd and holdfast
/// differ.
const SHOWN: usize = 20;

/// The alphabet of keys, chosen so that keys are dense and hit range boundaries.
const KEY_BYTES: [u8; 4] = [0, b'a', b'b', 0xff];

type Reply = Result<Response, ErrorCode>;

#[test]
#[ignore = "long: scripts/soak runs it"]
fn replies_match_etcd() {
    if !kit::require(kit::Capability::Program("etcd")) {
        return;
    }
    for seed in SEEDS {
        run(compare(seed));
    }
}

async fn compare(seed: u64) {
    // `--history keep` makes the node compact only on request, like etcd.
    let cluster = Cluster::start(PROGRAM, 1, &["--slot-bytes", "8MiB", "--history", "keep"]);
    let mut etcd = Etcd::start(&cluster).await;
    cluster.leader().await;
    let client = cluster.client();
    let mut generator = Generator { random: Random::new(seed), newest: 1, compacted: 1 };
    let mut changes = Vec::new();
    let mut watch = None;
    for number in 1..=REQUESTS {
        // While a watch comparison is pending, send two marker writes instead of random requests:
        // set and then delete the first key of the watched range. Every event filter matches one of
        // these writes, so the test knows which event comes last.
        let request = match &watch {
            None => generator.request(),
            Some((watch, left)) => last_change(watch, *left),
        };
        let theirs = etcd.execute(&request);
        let ours = client.call(request.clone()).await;
        let agree = match (&ours, &theirs) {
            (Ok(ours), Ok(theirs)) => ours == theirs,
            (Err(ours), Err(theirs)) => ours.code() == *theirs,
            _ => false,
        };
        assert!(
            agree,
            "seed {seed}, request {number}: the replies differ\n\
             the last changes: {:#?}\nthe request: {request:?}\n\
             holdfast: {ours:?}\netcd: {theirs:?}",
            &changes[changes.len().saturating_sub(SHOWN)..]
        );
        if generator.learn(&theirs) {
            changes.push(format!("{request:?}"));
        }
        watch = match watch {
            None => number.is_multiple_of(WATCHED).then(|| (generator.watch(), 2)),
            Some((watch, 2)) => Some((watch, 1)),
            Some((watch, _)) => {
                let upto = generator.newest - u64::from(watch.kind == EventKind::Set);
                let (ours, theirs) =
                    (collect_events(&client, &watch, upto).await, etcd.watch(&watch, upto));
                assert_eq!(
                    ours,
                    theirs,
                    "seed {seed}, request {number}: the events differ (left: holdfast)\n\
                     the last changes: {:#?}\nthe watch: {watch:?}",
                    &changes[changes.len().saturating_sub(SHOWN)..]
                );
                None
            }
        };
    }
}

/// Returns a marker write, which tells the test where a watch's events end. If `left` is 2, the
/// marker puts the first key in the watch's range. Otherwise it deletes that key.
fn last_change(watch: &Watch, left: u32) -> Request {
    let (origin, key) = (Origin::NONE, first_of(&watch.range));
    match left {
        2 => Request::Put { origin, key, value: Bytes::new() },
        _ => Request::Delete { origin, key },
    }
}

/// Collects watch events up to revision `upto`, which must have a matching event.
async fn collect_events(
    client: &Client,
    watch: &Watch,
    upto: u64,
) -> Result<Vec<Event>, ErrorCode> {
    let mut watcher = client.watch(watch.clone()).await.map_err(|error| error.code())?;
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.revision < upto) {
        events.extend(watcher.next().await.map_err(|error| error.code())?);
    }
    // etcd's events have no timestamp.
    Ok(events.into_iter().map(|event| Event { time_ms: 0, ..event }).collect())
}

/// Generates random requests. It tracks the newest and the compacted revision, which are the same
/// in etcd and holdfast.
struct Generator {
    random: Random,
    newest: u64,
    compacted: u64,
}

impl Generator {
    fn request(&mut self) -> Request {
        let (origin, consistency) = (Origin::NONE, Consistency::Linearizable);
        match self.random.below(100) {
            0..30 => Request::Put { origin, key: self.key(), value: self.value() },
            30..40 => {
                let operations = vec![self.choice(&mut BTreeSet::new(), 0)];
                Request::Transaction { origin, operations }
            }
            40..47 => Request::Delete { origin, key: self.key() },
            47..49 => Request::DeleteRange { origin, range: self.range() },
            49 => Request::Compact { revision: self.compaction() },
            50..62 => Request::GetAt { consistency, revision: self.revision(), key: self.key() },
            62..90 => Request::Scan(self.scan()),
            _ => Request::Count { consistency, revision: self.revision(), range: self.range() },
        }
    }

    /// Updates the known revisions from a reply. Returns whether the request was a write or a
    /// compaction.
    fn learn(&mut self, reply: &Reply) -> bool {
        match reply {
            Ok(
                Response::Put { revision }
                | Response::Deleted { revision, .. }
                | Response::Transaction { revision, .. },
            ) => {
                self.newest = *revision;
            }
            Ok(Response::Compacted { revision }) => self.compacted = *revision,
            _ => return false,
        }
        true
    }

    /// Generates an etcd-style transaction, possibly nested. Keys in `written` must not be written
    /// again.
    fn choice(&mut self, written: &mut BTreeSet<Bytes>, depth: u32) -> Operation {
        let conditions = (0..self.random.below(3)).map(|_| self.condition()).collect();
        let then = (0..self.random.below(4)).map(|_| self.operation(written, depth)).collect();
        let otherwise = (0..self.random.below(4)).map(|_| self.operation(written, depth)).collect();
        Operation::If { conditions, then, otherwise }
    }

    fn operation(&mut self, written: &mut BTreeSet<Bytes>, depth: u32) -> Operation {
        if depth < 2 && self.random.below(6) == 0 {
            return self.choice(written, depth + 1);
        }
        let key = self.key();
        if self.random.below(3) == 0 || !written.insert(key.clone()) {
            return Operation::Read(Scan { revision: 0, ..self.scan() });
        }
        match self.random.below(3) {
            0 => Operation::delete(key),
            _ => Operation::put(key, self.value()),
        }
    }

    fn condition(&mut self) -> Condition {
        let relations = [Relation::Equal, Relation::NotEqual, Relation::Less, Relation::Greater];
        let relation = *self.random.pick(&relations);
        let properties = [Property::Version, Property::CreateRevision, Property::ModRevision];
        let (property, number) = (*self.random.pick(&properties), self.random.below(self.newest));
        match self.random.below(6) {
            0 => Condition::absent(self.key()),
            1 => Condition::every(self.range(), property, relation, number),
            2 => Condition::number(self.key(), property, relation, number),
            3 => Condition::every_value(self.range(), relation, self.value()),
            _ => Condition::Value { key: self.key(), relation, value: self.value() },
        }
    }

    fn key(&mut self) -> Bytes {
        let mut key = vec![*self.random.pick(&KEY_BYTES[1..])];
        for _ in 0..self.random.below(3) {
            key.push(*self.random.pick(&KEY_BYTES));
        }
        key.into()
    }

    /// Generates a value. Some are empty, and some are too long to be stored inline in the index.
    fn value(&mut self) -> Bytes {
        match self.random.index(120) {
            0..6 => Bytes::new(),
            width => format!("{:0width$}", self.newest).into(),
        }
    }

    /// Generates a range, which is sometimes empty by construction.
    fn range(&mut self) -> KeyRange {
        let (one, other) = (self.key(), self.key());
        match self.random.below(8) {
            0 => KeyRange::all(),
            1 => KeyRange::from(one),
            2..4 => KeyRange::prefix(one),
            4 => KeyRange::between(one, other),
            _ => KeyRange::between(one.clone().min(other.clone()), one.max(other)),
        }
    }

    /// Generates a revision: the newest (0), a readable one, a compacted one, or a future one.
    fn revision(&mut self) -> u64 {
        match self.random.below(20) {
            0..10 => 0,
            10..18 => self.random.within(&(self.compacted..=self.newest)),
            18 => self.random.below(self.compacted),
            _ => self.newest + self.random.within(&(1..=3)),
        }
    }

    /// Generates a compaction revision that usually keeps more than half of the history.
    fn compaction(&mut self) -> u64 {
        match self.random.below(6) {
            0 => self.newest + self.random.within(&(1..=3)),
            1 => self.random.within(&(1..=self.compacted)),
            2 => self.newest,
            _ => self.compacted + self.random.below(self.newest - self.compacted + 1) / 2,
        }
    }

    fn scan(&mut self) -> Scan {
        let (create_revision_min, create_revision_max) = self.bounds();
        let (mod_revision_min, mod_revision_max) = self.bounds();
        Scan {
            revision: self.revision(),
            order: *self.random.pick(&[Order::Ascending, Order::Descending]),
            limit: *self.random.pick(&[0, 0, 0, 1, 2, 5, 10, 20]),
            keys_only: self.random.below(4) == 0,
            filter: Filter {
                create_revision_min,
                create_revision_max,
                mod_revision_min,
                mod_revision_max,
            },
            ..Scan::new(self.range())
        }
    }

    /// Generates a watch from any revision, including a compacted one or the next one.
    fn watch(&mut self) -> Watch {
        let range = loop {
            let range = self.range();
            if range.contains(&first_of(&range)) {
                break range;
            }
        };
        let after = match self.random.below(10) {
            0 => self.random.below(self.compacted),
            1 => self.newest,
            _ => self.random.within(&(self.compacted..=self.newest)),
        };
        // Avoid starting at the compaction revision, for which etcd keeps only some of the changes.
        let after = if after + 1 == self.compacted { self.compacted } else { after };
        let kinds = [EventKind::Any, EventKind::Set, EventKind::Deleted];
        let (kind, previous) = (*self.random.pick(&kinds), self.random.below(2) == 0);
        Watch { kind, previous, ..Watch::after(range, after) }
    }

    fn bounds(&mut self) -> (u64, u64) {
        let one = self.random.within(&(1..=self.newest));
        let other = self.random.within(&(1..=self.newest));
        match self.random.below(8) {
            0 => (one, 0),
            1 => (0, one),
            2 => (one.min(other), one.max(other)),
            _ => (0, 0),
        }
    }
}

/// A single-member etcd process that uses a test cluster's loopback address and directory.
struct Etcd {
    process: Child,
    address: String,
    compacted: u64,
}

impl Etcd {
    async fn start(cluster: &Cluster) -> Etcd {
        // Give etcd the same IP address as the cluster. That loopback address is private to the
        // cluster, so etcd's default ports are free.
        let endpoint = cluster.endpoint(1);
        let (host, _) = endpoint.rsplit_once(':').expect("an endpoint has a port");
        let (address, peers) = (format!("{host}:2379"), format!("http://{host}:2380"));
        let clients = format!("http://{address}");
        let log = cluster.dir().join("etcd.log");
        let out = File::create(&log).expect("the cluster's directory is writable");
        let mut command = Command::new("etcd");
        // etcd treats every `ETCD_*` environment variable as a flag.
        command.env_clear().envs(env::vars_os().filter(|(name, _)| name == "PATH"));
        command.arg("--data-dir").arg(cluster.dir().join("etcd"));
        command.args(["--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        command.args(["--listen-peer-urls", &peers, "--initial-advertise-peer-urls", &peers]);
        command.args(["--initial-cluster", &format!("default={peers}")]);
        command.stdout(out.try_clone().expect("the file handle can be cloned")).stderr(out);
        let process = command.spawn().unwrap_or_else(|error| {
            panic!("etcd 3.4 must be on the PATH (Debian: apt install etcd-server): {error}")
        });
        let etcd = Etcd { process, address, compacted: 1 };
        let any = json!({ "key": base64(b"a") });
        let ready = async {
            while !etcd.post("kv/range", &any).is_ok_and(|reply| reply["header"].is_object()) {
                tokio::time::sleep(POLL).await;
            }
        };
        let ready = tokio::time::timeout(WAIT_TIMEOUT, ready).await;
        let log = fs::read_to_string(log).unwrap_or_default();
        assert!(ready.is_ok(), "etcd does not respond\n{log}");
        etcd
    }

    /// Sends `request` to etcd and converts the result to the reply that a holdfast node should
    /// give.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "only some requests have an etcd equivalent"
    )]
    fn execute(&mut self, request: &Request) -> Reply {
        match request {
            Request::Put { key, value, .. } => {
                let body = json!({ "key": base64(key), "value": base64(value) });
                let done = self.call("put", &body)?;
                Ok(Response::Put { revision: newest(&done) })
            }
            Request::Delete { key, .. } => self.delete(&json!({ "key": base64(key) })),
            Request::DeleteRange { range, .. } => self.delete(&keys(range)),
            Request::Transaction { operations, .. } => {
                let [operation] = &operations[..] else { unreachable!("{operations:?}") };
                let done = self.call("txn", &transaction(operation))?;
                let results = vec![result(operation, &done)];
                Ok(Response::Transaction { revision: newest(&done), results })
            }
            Request::Compact { revision } => self.compact(*revision),
            Request::GetAt { revision, key, .. } => {
                let (revision, found) = self.read(*revision, json!({ "key": base64(key) }))?;
                let item = items(&found).pop().map(|found| found.item);
                Ok(Response::Get { revision, item })
            }
            Request::Scan(scan) => {
                let (revision, found) = self.read(scan.revision, query(scan))?;
                let more = found["more"].as_bool().unwrap_or_default();
                Ok(Response::Range { revision, items: items(&found), more })
            }
            Request::Count { revision, range, .. } => {
                let mut body = keys(range);
                body["count_only"] = true.into();
                let (revision, found) = self.read(*revision, body)?;
                Ok(Response::Counted { revision, count: number(&found["count"]) })
            }
            other => unreachable!("{other:?} is never generated"),
        }
    }

    fn delete(&self, body: &Value) -> Reply {
        let done = self.call("deleterange", body)?;
        Ok(Response::Deleted { revision: newest(&done), deleted: number(&done["deleted"]) })
    }

    fn compact(&mut self, revision: u64) -> Reply {
        // With `physical`, etcd replies only after the old versions are removed.
        match self.call("compaction", &json!({ "revision": revision, "physical": true })) {
            Ok(_) => self.compacted = revision,
            Err(ErrorCode::Compacted) => {}
            Err(refused) => return Err(refused),
        }
        Ok(Response::Compacted { revision: self.compacted })
    }

    /// Reads at `revision`, where 0 is the newest. Returns the actual revision and the result.
    fn read(&self, revision: u64, mut body: Value) -> Result<(u64, Value), ErrorCode> {
        body["revision"] = revision.into();
        let found = self.call("range", &body)?;
        Ok((if revision == 0 { newest(&found) } else { revision }, found))
    }

    /// Collects etcd's watch events up to revision `upto`.
    fn watch(&self, watch: &Watch, upto: u64) -> Result<Vec<Event>, ErrorCode> {
        let after = watch.after.expect("a revision was drawn").revision;
        let mut create = keys(&watch.range);
        create["start_revision"] = (after + 1).into();
        create["prev_kv"] = watch.previous.into();
        create["filters"] = match watch.kind {
            EventKind::Any => json!([]),
            EventKind::Set => json!(["NODELETE"]),
            EventKind::Deleted => json!(["NOPUT"]),
        };
        let body = json!({ "create_request": create });
        let mut lines = BufReader::new(self.send("watch", &body).expect("etcd listens")).lines();
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|event| event.revision < upto) {
            let line = lines.next().expect("the stream continues").expect("etcd responds");
            // Skip the HTTP header lines.
            let Ok(reply) = serde_json::from_str::<Value>(&line) else { continue };
            let reply = &reply["result"];
            if number(&reply["compact_revision"]) > 0 {
                return Err(ErrorCode::Compacted);
            }
            events.extend(reply["events"].as_array().into_iter().flatten().map(event));
        }
        Ok(events)
    }

    fn call(&self, method: &str, body: &Value) -> Result<Value, ErrorCode> {
        let reply = self.post(&format!("kv/{method}"), body).expect("etcd responds");
        match reply["error"].as_str() {
            None => Ok(reply),
            Some(error) if error.ends_with("has been compacted") => Err(ErrorCode::Compacted),
            Some(error) if error.ends_with("is a future revision") => {
                Err(ErrorCode::FutureRevision)
            }
            Some(error) => panic!("etcd rejects {method} {body}: {error}"),
        }
    }

    fn send(&self, method: &str, body: &Value) -> io::Result<TcpStream> {
        let body = body.to_string();
        let head = format!("POST /v3/{method} HTTP/1.0\r\nContent-Length: {}", body.len());
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
        Ok(stream)
    }

    /// Sends a request and reads to EOF, since an HTTP/1.0 reply ends with its connection.
    fn post(&self, method: &str, body: &Value) -> io::Result<Value> {
        let mut reply = String::new();
        self.send(method, body)?.read_to_string(&mut reply)?;
        let (_, reply) = reply.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        Ok(serde_json::from_str(reply)?)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // Killing a process that has already exited may fail, which is harmless.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

fn keys(range: &KeyRange) -> Value {
    let start = if range.start.is_empty() { b"\0" } else { &range.start[..] };
    json!({ "key": base64(start), "range_end": base64(range.end.as_deref().unwrap_or(b"\0")) })
}

fn query(scan: &Scan) -> Value {
    let mut query = keys(&scan.range);
    query["limit"] = scan.limit.into();
    query["keys_only"] = scan.keys_only.into();
    query["sort_order"] = match scan.order {
        Order::Ascending => "NONE".into(),
        Order::Descending => "DESCEND".into(),
    };
    query["min_create_revision"] = scan.filter.create_revision_min.into();
    query["max_create_revision"] = scan.filter.create_revision_max.into();
    query["min_mod_revision"] = scan.filter.mod_revision_min.into();
    query["max_mod_revision"] = scan.filter.mod_revision_max.into();
    query
}

fn transaction(operation: &Operation) -> Value {
    let Operation::If { conditions, then, otherwise } = operation else {
        unreachable!("{operation:?} is not an etcd transaction")
    };
    let list = |operations: &[Operation]| operations.iter().map(part).collect::<Value>();
    let compare = conditions.iter().map(compared).collect::<Value>();
    json!({ "compare": compare, "success": list(then), "failure": list(otherwise) })
}

fn part(operation: &Operation) -> Value {
    match operation {
        Operation::If { .. } => json!({ "request_txn": transaction(operation) }),
        Operation::Put { key, value, .. } => {
            json!({ "request_put": { "key": base64(key), "value": base64(value) } })
        }
        Operation::Delete(range) => json!({ "request_delete_range": keys(range) }),
        Operation::Read(scan) => json!({ "request_range": query(scan) }),
        Operation::Require(_)
        | Operation::Add { .. }
        | Operation::PutSequential { .. }
        | Operation::Advance { .. } => unreachable!("{operation:?}"),
    }
}

fn compared(condition: &Condition) -> Value {
    let result = |relation| match relation {
        Relation::Equal => "EQUAL",
        Relation::NotEqual => "NOT_EQUAL",
        Relation::Less => "LESS",
        Relation::Greater => "GREATER",
    };
    match condition {
        Condition::Value { key, relation, value } => json!({
            "key": base64(key), "target": "VALUE", "result": result(*relation), "value": base64(value),
        }),
        Condition::Values { start, end, relation, value } => {
            let mut compare = keys(&KeyRange { start: start.clone(), end: end.clone() });
            compare["target"] = "VALUE".into();
            compare["result"] = result(*relation).into();
            compare["value"] = base64(value).into();
            compare
        }
        Condition::Number { start, end, property, relation, number } => {
            let mut compare = keys(&KeyRange { start: start.clone(), end: end.clone() });
            let (target, field) = match property {
                Property::Version => ("VERSION", "version"),
                Property::CreateRevision => ("CREATE", "create_revision"),
                Property::ModRevision => ("MOD", "mod_revision"),
            };
            compare["target"] = target.into();
            compare["result"] = result(*relation).into();
            compare[field] = (*number).into();
            compare
        }
        Condition::Holds { .. } => unreachable!("{condition:?}"),
    }
}

/// Converts an operation's part of an etcd reply to its result.
fn result(operation: &Operation, reply: &Value) -> OperationResult {
    match operation {
        Operation::If { then, otherwise, .. } => {
            let held = reply["succeeded"].as_bool().unwrap_or_default();
            let taken = if held { then } else { otherwise };
            let parts = reply["responses"].as_array().into_iter().flatten();
            let part = |(operation, part): (&Operation, &Value)| {
                let reply = part.as_object().and_then(|part| part.values().next());
                result(operation, reply.expect("each part has one reply"))
            };
            OperationResult::If { held, results: taken.iter().zip(parts).map(part).collect() }
        }
        Operation::Put { .. } => OperationResult::Done,
        Operation::Delete(_) => OperationResult::Deleted(number(&reply["deleted"])),
        Operation::Read(_) => OperationResult::Read {
            items: items(reply),
            more: reply["more"].as_bool().unwrap_or_default(),
        },
        Operation::Require(_)
        | Operation::Add { .. }
        | Operation::PutSequential { .. }
        | Operation::Advance { .. } => unreachable!("{operation:?}"),
    }
}

/// The first key that a range may hold.
fn first_of(range: &KeyRange) -> Bytes {
    if range.start.is_empty() { Bytes::from_static(b"\0") } else { range.start.clone() }
}

fn event(event: &Value) -> Event {
    let held = |field: &Value| items(&json!({ "kvs": [field] })).pop().map(|found| found.item);
    let (is_deleted, kv, previous) = (event["type"] == "DELETE", &event["kv"], &event["prev_kv"]);
    Event {
        revision: number(&kv["mod_revision"]),
        time_ms: 0,
        user: String::new(),
        key: bytes(&kv["key"]),
        item: held(kv).filter(|_| !is_deleted),
        previous: Some(previous).filter(|kv| kv.is_object()).and_then(held),
    }
}

fn newest(reply: &Value) -> u64 {
    number(&reply["header"]["revision"])
}

fn items(reply: &Value) -> Vec<RangeItem> {
    let found = reply["kvs"].as_array().into_iter().flatten();
    let item = |found: &Value| Item {
        value: bytes(&found["value"]),
        create_revision: number(&found["create_revision"]),
        mod_revision: number(&found["mod_revision"]),
        version: number(&found["version"]),
        session: 0,
    };
    found.map(|found| RangeItem { key: bytes(&found["key"]), item: item(found) }).collect()
}

/// Parses a number from etcd's JSON, which encodes numbers as strings and omits zeros.
fn number(field: &Value) -> u64 {
    field.as_str().map_or(0, |digits| digits.parse().expect("a number"))
}

const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let byte = |at: usize| group.get(at).map_or(0, |byte| usize::from(*byte));
        let bits = byte(0) << 16 | byte(1) << 8 | byte(2);
        for place in 0..4 {
            let digit = DIGITS[bits >> (18 - 6 * place) & 63];
            text.push(if place <= group.len() { char::from(digit) } else { '=' });
        }
    }
    text
}

fn bytes(field: &Value) -> Bytes {
    let text = field.as_str().unwrap_or_default().trim_end_matches('=').as_bytes();
    let value = |digit: &u8| DIGITS.iter().position(|known| known == digit).expect("base64");
    let mut bytes = Vec::new();
    for group in text.chunks(4) {
        let digit = |at: usize| group.get(at).map_or(0, value);
        let bits = digit(0) << 18 | digit(1) << 12 | digit(2) << 6 | digit(3);
        let [low, middle, high, ..] = bits.to_le_bytes();
        bytes.extend_from_slice(&[high, middle, low][..group.len() - 1]);
    }
    bytes.into()
}
