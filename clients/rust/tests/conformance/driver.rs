//! Runs the shared conformance scenarios against the Rust client. `clients/conformance/README.md`
//! describes the line protocol. A malformed request is a mistake in a scenario, so this program
//! panics on it and reports a crash.

#![expect(clippy::print_stdout, reason = "replies go to standard output")]

mod logs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Certainty, Client, ClientOptions, Condition, Consistency, Consumer, Error, Expect, Item,
    KeyRange, Leadership, LockGuard, LockOptions, Log, LogPrefix, LogReader, Login, Operation,
    OperationResult, OptimisticTxn, Pipeline, PipelineReply, RangeItem, ReadFrom, Relation, Result,
    Scan, Session, SessionState, Tls, Wait, Watch, Watcher, secret_in,
};
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;

#[derive(Clone)]
enum Object {
    Client(Client),
    Session(Session),
    OptimisticTxn(Arc<Mutex<OptimisticTxn>>),
    Lock(Arc<Mutex<Option<LockGuard>>>),
    Leadership(Arc<Mutex<Option<Leadership>>>),
    Watcher(Arc<Mutex<Watcher>>),
    Log(Log),
    Prefix(LogPrefix),
    Producer(Arc<Mutex<logs::Sender>>),
    Reader(Arc<Mutex<LogReader>>),
    Consumer(Arc<Mutex<Consumer>>),
}

#[derive(Clone)]
struct Handle {
    object: Object,
    /// Signals that the client was closed. The client and all objects created from it (sessions,
    /// transactions, locks, watchers and logs) share this sender. Each call in flight holds a
    /// receiver.
    closed: watch::Sender<bool>,
}

/// The JSON result of a call, and the new object if the call created one.
type Outcome = (Value, Option<Object>);

#[derive(Default)]
struct Driver {
    handles: Mutex<BTreeMap<String, Handle>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let (lines_to, mut lines) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        std::io::stdin().lines().map_while(std::io::Result::ok).try_for_each(|l| lines_to.send(l))
    });
    let driver = Arc::new(Driver::default());
    while let Some(line) = lines.recv().await {
        let request: Value = serde_json::from_str(&line).expect("a request is JSON");
        let (id, driver) = (request["id"].clone(), driver.clone());
        let call = tokio::spawn(async move { driver.execute(&request).await });
        tokio::spawn(async move {
            let reply = match call.await {
                Ok(Ok(result)) => json!({ "id": id, "result": result }),
                Ok(Err(error)) => json!({ "id": id, "error": error_json(&error) }),
                Err(panic) => json!({ "id": id, "crash": panic.to_string() }),
            };
            println!("{reply}");
        });
    }
}

impl Driver {
    async fn execute(&self, request: &Value) -> Result<Value> {
        let operation = text(&request["do"]);
        let ((result, created), closed) = match operation {
            "ping" => return Ok(json!(["cancel_after"])),
            "connect" => ((Value::Null, Some(connect(request)?)), watch::Sender::new(false)),
            _ => {
                let handle = self.handles.lock().await.get(text(&request["on"])).cloned();
                let Some(Handle { object, closed }) = handle else {
                    return Err(Error::Closed { certainty: Certainty::NotDone });
                };
                if let ("close", Object::Client(client)) = (operation, &object) {
                    return self.close(client, &closed).await.map(|()| Value::Null);
                }
                if let ("close", Object::Watcher(_)) = (operation, &object) {
                    // A Rust application closes a watcher by dropping it.
                    self.handles.lock().await.remove(text(&request["on"]));
                    return Ok(Value::Null);
                }
                if let ("copy", Object::Log(log)) = (operation, &object) {
                    let source = self.handles.lock().await[text(&request["source"])].object.clone();
                    let Object::Reader(reader) = source else { panic!("the source is a reader") };
                    let messages = reader.lock().await.try_next().await?;
                    return Ok(json!(log.append(&messages).await?.start));
                }
                let mut is_closed = closed.subscribe();
                let limit = seconds(&request["cancel_after"]).unwrap_or(Duration::MAX);
                let outcome = tokio::select! {
                    outcome = tokio::time::timeout(limit, call(object, operation, request)) => {
                        outcome.unwrap_or_else(|_| Ok((json!("cancelled"), None)))?
                    }
                    _ = is_closed.changed() => {
                        return Err(Error::Closed { certainty: Certainty::Unknown });
                    }
                };
                (outcome, closed)
            }
        };
        if let Some(object) = created {
            let name = text(&request["as"]).to_owned();
            self.handles.lock().await.insert(name, Handle { object, closed });
        }
        Ok(result)
    }

    /// Closes a client as a Rust application does: drops its futures and handles, and calls
    /// `Client::close`. The producers, and the locks that they may require, outlive that call.
    async fn close(&self, client: &Client, closed: &watch::Sender<bool>) -> Result<()> {
        closed.send_replace(true);
        closed.closed().await;
        // Remove the handles of all closed clients. This affects only the current client, because
        // the handles of earlier closed clients are already gone.
        let mut kept = Vec::new();
        self.handles.lock().await.retain(|_, handle| {
            let is_closed = *handle.closed.borrow();
            if is_closed && matches!(handle.object, Object::Producer(_) | Object::Lock(_)) {
                kept.push(handle.object.clone());
            }
            !is_closed
        });
        let flushed = client.clone().close().await;
        drop(kept);
        flushed?;
        client.settle().await
    }
}

fn connect(request: &Value) -> Result<Object> {
    let endpoints: Vec<String> = list(&request["endpoints"], |addr| text(addr).to_owned());
    let mut options = ClientOptions::default();
    options.timeout = seconds(&request["timeout"]).expect("a client has a timeout");
    options.tls = request["cacert"].as_str().map(Tls::new);
    if request["read_from"] == "endpoints" {
        options.read_from = ReadFrom::Endpoints;
    }
    if let Some(user) = request["user"].as_str() {
        options.login_file = request["password_file"].as_str().map(Into::into);
        let password = match &options.login_file {
            Some(file) => secret_in(file).expect("the password file is readable"),
            None => text(&request["password"]).to_owned(),
        };
        options.login = Some(Login::Password { user: user.to_owned(), password });
    } else if let Some(file) = request["token_file"].as_str() {
        let file = options.login_file.insert(file.into());
        options.login = Some(Login::Token(secret_in(file).expect("the token file is readable")));
    }
    Client::connect(&endpoints, options).map(Object::Client)
}

async fn call(object: Object, operation: &str, request: &Value) -> Result<Outcome> {
    let result = match (object, operation) {
        (Object::Client(client), _) => return on_client(&client, operation, request).await,
        (Object::Session(session), _) => return on_session(session, operation, request).await,
        (Object::OptimisticTxn(draft), _) => {
            on_draft(&mut *draft.lock().await, operation, request).await?
        }
        (Object::Log(log), _) => return logs::on_log(&log, operation, request).await,
        (Object::Prefix(prefix), _) => {
            return logs::on_source(logs::Source::Prefix(&prefix), operation, request).await;
        }
        (Object::Producer(sender), _) => {
            logs::on_producer(&mut *sender.lock().await, operation, request).await?
        }
        (Object::Reader(reader), _) => {
            logs::on_reader(&mut *reader.lock().await, operation).await?
        }
        (Object::Consumer(consumer), _) => {
            logs::on_consumer(&mut *consumer.lock().await, operation, request).await?
        }
        (Object::Lock(lock), "state") => {
            state_json(lock.lock().await.as_ref().expect("the lock is held").session())
        }
        (Object::Lock(lock), "release") => {
            json!(lock.lock().await.take().expect("the lock is held").release().await?)
        }
        (Object::Leadership(leadership), "proclaim") => {
            let mut leadership = leadership.lock().await;
            json!(leadership.as_mut().expect("it leads").proclaim(bytes(&request["value"])).await?)
        }
        (Object::Leadership(leadership), "resign") => {
            json!(leadership.lock().await.take().expect("it leads").resign().await?)
        }
        (Object::Watcher(watcher), "catch_up") => catch_up(&mut *watcher.lock().await).await?,
        (Object::Watcher(watcher), "next") => {
            let wait = seconds(&request["wait"]).unwrap_or(Duration::MAX);
            let events = tokio::time::timeout(wait, watcher.lock().await.next()).await;
            let events = events.unwrap_or(Ok(Vec::new()))?;
            events.into_iter().map(|event| pair(&event.key, event.item)).collect()
        }
        (Object::Lock(_) | Object::Leadership(_) | Object::Watcher(_), _) => {
            panic!("unknown operation {operation}")
        }
    };
    Ok((result, None))
}

async fn on_client(client: &Client, operation: &str, request: &Value) -> Result<Outcome> {
    let field = |name: &str| bytes(&request[name]);
    let ttl = seconds(&request["ttl"]);
    let result = match operation {
        "put" => json!(match ttl {
            Some(ttl) => client.put_with_ttl(field("key"), field("value"), ttl).await?,
            None => client.put(field("key"), field("value")).await?,
        }),
        "get" => value_json(match request["revision"].as_u64() {
            Some(revision) => client.get_at(revision, field("key")).await?.item,
            None if request["stale"] == true => {
                client.get_with(Consistency::Stale, field("key")).await?.item
            }
            None => client.get(field("key")).await?.item,
        }),
        "get_many" => {
            let keys = repeated(request, "keys").map(text).collect::<Vec<_>>();
            client.get_many(keys).await?.items.into_iter().map(value_json).collect()
        }
        "pipeline" => run_pipeline(client.pipeline(), request).await,
        "burst" => burst(client, request).await,
        "delete" if request["key"].is_string() => json!(client.delete(field("key")).await?.deleted),
        "delete" => json!(client.delete_range(keys(request)).await?.deleted),
        "range" => {
            let (mut pages, mut items) = (client.pages(Scan::new(keys(request))), Vec::new());
            while let Some(page) = pages.next().await? {
                items.extend(page.items);
            }
            items_json(items)
        }
        "history" => {
            let changes = client.history(field("key"), 0, 0).await?.changes;
            changes.into_iter().map(|change| value_json(change.item)).collect()
        }
        "compare_and_set" => {
            let (expect, value) = swap(request);
            json!(client.compare_and_set(field("key"), expect, value).await?.swapped)
        }
        "add" => json!(client.add(field("key"), amount(request)).await?),
        "transaction" => {
            results_json(client.transaction(operations(&request["operations"])).await?.results)
        }
        "fence_advance" => json!(client.fence_advance(field("key"), token(request)).await?),
        "compact" => json!(client.compact(number(&request["revision"])).await?),
        "lock_state" => {
            let state = client.lock_state(field("name")).await?;
            json!({ "token": state.holder.map(|holder| holder.token), "waiters": state.waiters })
        }
        "revoke_lock" => json!(client.revoke_lock(field("name"), token(request)).await?),
        "leader" => {
            let leader = client.observe(field("name")).next().await?;
            leader.map_or(Value::Null, |leader| text_json(&leader.value))
        }
        "put_numbered" => json!(client.put_numbered(field("prefix"), field("value")).await?),
        "logs" => {
            client.logs(keys(request)).await?.iter().map(|log| text_json(&log.name)).collect()
        }
        "log" => return Ok(created(Object::Log(client.log(field("name"))))),
        "log_prefix" => return Ok(created(Object::Prefix(client.log_prefix(field("prefix"))))),
        "lock" => {
            let (names, options, wait) = claim(request);
            let ttl = ttl.expect("a client's lock has a TTL");
            return Ok(granted(client.lock_with(names, options, wait, ttl, "").await?));
        }
        "session" => {
            let session = client.session(ttl.expect("a session has a TTL"), "").await?;
            return Ok(created(Object::Session(session)));
        }
        "draft" => return Ok(created(Object::OptimisticTxn(shared(client.draft())))),
        "watch" => {
            let after = request["after"].as_u64().map(Into::into);
            let watcher = client.watch(Watch { after, ..Watch::new(keys(request)) }).await?;
            return Ok(created(Object::Watcher(shared(watcher))));
        }
        "mirror" => return Ok(created(Object::Watcher(shared(client.mirror(keys(request)))))),
        _ => panic!("unknown operation {operation}"),
    };
    Ok((result, None))
}

async fn on_session(session: Session, operation: &str, request: &Value) -> Result<Outcome> {
    let field = |name: &str| bytes(&request[name]);
    let result = match operation {
        "put" if request["ephemeral"] == true => {
            json!(session.put_ephemeral(field("key"), field("value")).await?)
        }
        "put" => json!(session.put(field("key"), field("value")).await?),
        "put_numbered" => json!(session.put_numbered(field("prefix"), field("value")).await?),
        "delete" => json!(session.delete(field("key")).await?.deleted),
        "compare_and_set" => {
            let (expect, value) = swap(request);
            json!(session.compare_and_set(field("key"), expect, value).await?.swapped)
        }
        "add" => json!(session.add(field("key"), amount(request)).await?),
        "transaction" => {
            results_json(session.transaction(operations(&request["operations"])).await?.results)
        }
        "pipeline" => run_pipeline(session.pipeline(), request).await,
        "state" => state_json(&session),
        "close" => json!(session.close().await?),
        "lock" => {
            let (names, options, wait) = claim(request);
            return Ok(granted(session.lock_with(names, options, wait).await?));
        }
        "campaign" => {
            let leadership = session.campaign(field("name"), field("value"), Wait::Forever).await?;
            let token = json!(leadership.as_ref().map(Leadership::token));
            return Ok((token, Some(Object::Leadership(shared(leadership)))));
        }
        "log" => return Ok(created(Object::Log(session.log(field("name"))))),
        "draft" => return Ok(created(Object::OptimisticTxn(shared(session.draft())))),
        _ => panic!("unknown operation {operation}"),
    };
    Ok((result, None))
}

async fn on_draft(draft: &mut OptimisticTxn, operation: &str, request: &Value) -> Result<Value> {
    let field = |name: &str| bytes(&request[name]);
    Ok(match operation {
        "get" => draft.get(field("key")).await?.map_or(Value::Null, |value| text_json(&value)),
        "range" => {
            let items = draft.range(keys(request)).await?;
            items.iter().map(|(key, value)| json!([text_json(key), text_json(value)])).collect()
        }
        "put" => {
            draft.put(field("key"), field("value"));
            Value::Null
        }
        "delete" => {
            draft.delete(field("key"));
            Value::Null
        }
        "log_append" => {
            match request["after"].as_u64() {
                Some(last) => draft.log_append_after(field("log"), last, logs::values(request)),
                None => draft.log_append(field("log"), logs::values(request)),
            }
            Value::Null
        }
        "commit" => json!(draft.commit().await?),
        _ => panic!("unknown operation {operation}"),
    })
}

/// Requests progress, and returns the events that precede the report.
async fn catch_up(watcher: &mut Watcher) -> Result<Value> {
    watcher.request_progress();
    let mut pairs = Vec::new();
    loop {
        let events = watcher.next().await?;
        if events.is_empty() {
            return Ok(pairs.into());
        }
        pairs.extend(events.into_iter().map(|event| pair(&event.key, event.item)));
    }
}

/// Starts many transactions at once, each in its own task, and cancels those that outlast `seconds`.
async fn burst(client: &Client, request: &Value) -> Value {
    let operations = Arc::new(repeated(request, "operations").map(operation).collect::<Vec<_>>());
    let mut calls = JoinSet::new();
    for _ in 0..number(&request["calls"]) {
        let (client, operations) = (client.clone(), operations.clone());
        calls.spawn(async move { client.transaction(operations.to_vec()).await.is_ok() });
    }
    tokio::time::sleep(seconds(&request["seconds"]).expect("a burst has a duration")).await;
    calls.shutdown().await;
    Value::Null
}

async fn run_pipeline(mut pipeline: Pipeline, request: &Value) -> Value {
    for call in repeated(request, "calls") {
        let field = |name: &str| text(&call[name]);
        match (field("do"), seconds(&call["ttl"])) {
            ("get", _) => pipeline.get(field("key")),
            ("put", None) => pipeline.put(field("key"), field("value")),
            ("put", Some(ttl)) => pipeline.put_with_ttl(field("key"), field("value"), ttl),
            ("delete", _) => pipeline.delete(field("key")),
            ("compare_and_set", _) => {
                let (expect, value) = swap(call);
                pipeline.compare_and_set(field("key"), expect, value.as_deref())
            }
            ("transaction", _) => pipeline.transaction(operations(&call["operations"])),
            (other, _) => panic!("unknown call {other}"),
        };
    }
    let outcome_json = |outcome: Result<PipelineReply>| match outcome {
        Ok(PipelineReply::Get(reply)) => json!({ "result": value_json(reply.item) }),
        Ok(PipelineReply::Put { revision }) => json!({ "result": revision }),
        Ok(PipelineReply::Delete(reply)) => json!({ "result": reply.deleted }),
        Ok(PipelineReply::CompareAndSet(reply)) => json!({ "result": reply.swapped }),
        Ok(PipelineReply::Transaction(reply)) => json!({ "result": results_json(reply.results) }),
        Ok(other) => panic!("unknown reply {other:?}"),
        Err(error) => json!({ "error": error_json(&error) }),
    };
    pipeline.run().await.into_iter().map(outcome_json).collect()
}

/// The elements of a list in the request, repeated as often as its field `times` says.
fn repeated<'a>(request: &'a Value, name: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
    let elements = request[name].as_array().expect("the field is a list");
    (0..request["times"].as_u64().unwrap_or(1)).flat_map(move |_| elements)
}

fn shared<T>(value: T) -> Arc<Mutex<T>> {
    Arc::new(Mutex::new(value))
}

fn created(object: Object) -> Outcome {
    (Value::Null, Some(object))
}

fn granted(guard: Option<LockGuard>) -> Outcome {
    let token = json!(guard.as_ref().map(LockGuard::token));
    (token, guard.map(|guard| Object::Lock(shared(Some(guard)))))
}

fn text(value: &Value) -> &str {
    value.as_str().expect("the field is a string")
}

fn bytes(value: &Value) -> Bytes {
    text(value).to_owned().into()
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("the field is a number")
}

fn seconds(value: &Value) -> Option<Duration> {
    value.as_f64().map(Duration::from_secs_f64)
}

fn list<T>(value: &Value, element: impl Fn(&Value) -> T) -> Vec<T> {
    value.as_array().expect("the field is a list").iter().map(element).collect()
}

fn token(request: &Value) -> u64 {
    number(&request["token"])
}

fn amount(request: &Value) -> i64 {
    request["amount"].as_i64().expect("the amount is a number")
}

fn keys(request: &Value) -> KeyRange {
    match (request.get("prefix"), request.get("starting_at")) {
        (Some(prefix), _) => KeyRange::prefix(bytes(prefix)),
        (None, Some(start)) => KeyRange::from(bytes(start)),
        (None, None) => KeyRange::key(bytes(&request["key"])),
    }
}

fn swap(request: &Value) -> (Expect, Option<Bytes>) {
    let expect = match &request["expected"] {
        value if value.is_null() => Expect::Absent,
        revision if revision.is_number() => Expect::Revision(number(revision)),
        value => Expect::Value(bytes(value)),
    };
    (expect, request["value"].is_string().then(|| bytes(&request["value"])))
}

fn claim(request: &Value) -> (Vec<Bytes>, LockOptions, Wait) {
    let options = match request["limit"].as_u64() {
        Some(limit) => LockOptions::limited(limit.try_into().expect("the limit is small")),
        None if request["shared"] == true => LockOptions::shared(),
        None => LockOptions::default(),
    };
    let wait = match seconds(&request["wait"]) {
        None => Wait::Forever,
        Some(Duration::ZERO) => Wait::Try,
        Some(wait) => Wait::Millis(wait.as_millis().try_into().expect("the wait is short")),
    };
    (list(&request["names"], bytes), options, wait)
}

fn condition(fields: &Value) -> Condition {
    if fields["token"].is_number() {
        Condition::holds(bytes(&fields["lock"]), token(fields))
    } else if let Some(number) = fields["above"].as_i64() {
        Condition::counter(bytes(&fields["key"]), Relation::Greater, number)
    } else if fields["value"].is_null() {
        Condition::absent(bytes(&fields["key"]))
    } else {
        Condition::value(bytes(&fields["key"]), bytes(&fields["value"]))
    }
}

fn operations(value: &Value) -> Vec<Operation> {
    list(value, operation)
}

fn operation(fields: &Value) -> Operation {
    match text(&fields["do"]) {
        "if" => Operation::If {
            conditions: vec![condition(fields)],
            then: operations(&fields["then"]),
            otherwise: operations(&fields["else"]),
        },
        "require" => Operation::Require(condition(fields)),
        "put" => Operation::put(bytes(&fields["key"]), bytes(&fields["value"])),
        "add" => Operation::add(bytes(&fields["key"]), amount(fields)),
        "delete" => Operation::Delete(keys(fields)),
        "range" => Operation::Read(Scan::new(keys(fields))),
        "log_append" => {
            let (log, messages) = (bytes(&fields["log"]), logs::values(fields));
            match fields["after"].as_u64() {
                Some(last) => Operation::log_append_after(log, last, messages),
                None => Operation::log_append(log, messages),
            }
        }
        other => panic!("unknown operation {other}"),
    }
}

fn text_json(bytes: &[u8]) -> Value {
    json!(String::from_utf8_lossy(bytes))
}

fn value_json(item: Option<Item>) -> Value {
    item.map_or(Value::Null, |item| text_json(&item.value))
}

fn pair(key: &[u8], item: Option<Item>) -> Value {
    json!([text_json(key), value_json(item)])
}

fn items_json(items: Vec<RangeItem>) -> Value {
    items.into_iter().map(|found| pair(&found.key, Some(found.item))).collect()
}

fn results_json(results: Vec<OperationResult>) -> Value {
    let result_json = |result| match result {
        OperationResult::Done | OperationResult::Created(_) => Value::Null,
        OperationResult::If { held, results } => {
            json!({ "held": held, "results": results_json(results) })
        }
        OperationResult::Deleted(count) => json!(count),
        OperationResult::Added(number) => json!(number),
        OperationResult::Read { items, .. } => items_json(items),
        OperationResult::Appended { first, last } => json!({ "first": first, "last": last }),
        _ => panic!("unknown result"),
    };
    results.into_iter().map(result_json).collect()
}

fn state_json(session: &Session) -> Value {
    json!(match session.state() {
        SessionState::Safe => "safe",
        SessionState::Jeopardy => "jeopardy",
        SessionState::Lost { .. } => "lost",
    })
}

fn error_json(error: &Error) -> Value {
    let certainty = match error.certainty() {
        Certainty::NotDone => "not_done",
        Certainty::Unknown => "unknown",
        Certainty::Done => "done",
    };
    json!({
        "code": error.code().name(),
        "certainty": certainty,
        "message": error.to_string(),
        "last_position": error.last_position(),
    })
}
