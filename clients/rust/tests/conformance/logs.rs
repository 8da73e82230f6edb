//! The operations on logs, producers, readers and consumers.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use holdfast_client::{
    AppendOptions, AsMessage, Commit, Consumer, Log, LogEnd, LogPrefix, LogReader, LogStart,
    LogStatus, Message, NewMessage, Operation, Producer, ProducerOptions, Receipt, Result,
    RetentionChange,
};
use serde_json::{Value, json};

use crate::{
    Object, Outcome, bytes, condition, created, list, number, operations, seconds, shared, text,
    text_json,
};

/// The default limit on the bytes of one read, which a scenario's limit on messages keeps.
const READ_BYTES_MAX: usize = 256 << 10;

/// A producer, with the receipts that no flush has reported yet.
pub(crate) struct Sender {
    /// Absent once the producer is closed.
    producer: Option<Producer>,
    receipts: Vec<Receipt>,
}

/// What a reader or a consumer reads.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Log(&'a Log),
    Prefix(&'a LogPrefix),
}

/// Evaluates a call that [`Log`] and [`LogPrefix`] both have.
macro_rules! on_either {
    ($source:expr, $it:ident => $call:expr) => {
        match $source {
            Source::Log($it) => $call,
            Source::Prefix($it) => $call,
        }
    };
}

pub(crate) async fn on_log(log: &Log, operation: &str, request: &Value) -> Result<Outcome> {
    let name = || bytes(&request["name"]);
    let result = match operation {
        "append" => {
            let mut options = AppendOptions::new();
            if let Some(last) = request["after"].as_u64() {
                options = options.after(last);
            }
            let options = key_operations(request).into_iter().fold(options, AppendOptions::with);
            json!(log.append_with(values(request), options).await?.start)
        }
        "status" => log.status().await?.as_ref().map_or(Value::Null, status_json),
        "trim" => json!(log.trim(number(&request["before"])).await?),
        "retain" => {
            let (age_ms, bytes) = (request["age_ms"].as_u64(), request["bytes"].as_u64());
            json!(log.retain(RetentionChange { age_ms, bytes }).await?)
        }
        "producers" => {
            let producers = log.producers().await?;
            producers
                .iter()
                .map(|it| json!({ "name": text_json(&it.name), "count": it.count }))
                .collect()
        }
        "delete" => json!(log.delete().await?),
        "forget_producer" => json!(log.forget_producer(name()).await?),
        "producer" => {
            let producer = log.producer(producer_options(request)).await?;
            let resumed = json!(producer.resumed_count());
            let sender = Sender { producer: Some(producer), receipts: Vec::new() };
            return Ok((resumed, Some(Object::Producer(shared(sender)))));
        }
        _ => return on_source(Source::Log(log), operation, request).await,
    };
    Ok((result, None))
}

pub(crate) async fn on_source(
    source: Source<'_>,
    operation: &str,
    request: &Value,
) -> Result<Outcome> {
    let name = || bytes(&request["name"]);
    let from = request.get("from").map_or(LogStart::Beginning, start);
    let result = match operation {
        "move_consumer" => {
            json!(on_either!(source, it => it.move_consumer(name(), start(&request["to"])).await?))
        }
        "forget_consumer" => json!(on_either!(source, it => it.forget_consumer(name()).await?)),
        "messages" => {
            let (mut reader, mut messages) =
                (on_either!(source, it => it.reader(from)), Vec::new());
            let before = LogEnd::Position(request["before"].as_u64().unwrap_or(u64::MAX));
            reader.stop_before(request["until_ms"].as_u64().map_or(before, LogEnd::Time));
            while let page = reader.next().await?
                && !page.is_empty()
            {
                messages.extend(page);
            }
            messages_json(&messages)
        }
        "reader" => {
            let mut reader = if from == LogStart::End {
                on_either!(source, it => it.open_reader(from).await?)
            } else {
                on_either!(source, it => it.reader(from))
            };
            if let Some(messages_max) = messages_max(request) {
                reader.set_limits(messages_max, READ_BYTES_MAX);
            }
            return Ok(created(Object::Reader(shared(reader))));
        }
        "consumer" => {
            let mut consumer = on_either!(source, it => it.consumer_from(name(), from).await?);
            if let Some(messages_max) = messages_max(request) {
                consumer.set_limits(messages_max, READ_BYTES_MAX);
            }
            return Ok(created(Object::Consumer(shared(consumer))));
        }
        _ => panic!("unknown operation {operation}"),
    };
    Ok((result, None))
}

pub(crate) async fn on_producer(
    sender: &mut Sender,
    operation: &str,
    request: &Value,
) -> Result<Value> {
    let Sender { producer, receipts } = sender;
    Ok(match operation {
        "send" => {
            let producer = producer.as_ref().expect("the producer is open");
            for value in values(request) {
                receipts.push(producer.send(value).await?);
            }
            Value::Null
        }
        "offer" => {
            let producer = producer.as_ref().expect("the producer is open");
            let (wait, before) = (seconds(&request["wait"]).expect("a wait"), receipts.len());
            for value in values(request) {
                let Ok(sent) = tokio::time::timeout(wait, producer.send(value)).await else {
                    break;
                };
                receipts.push(sent?);
            }
            json!(receipts.len() - before)
        }
        "resume" => {
            let producer = producer.as_ref().expect("the producer is open");
            producer.resume(values(request))?.map(|it| text_json(it.value())).collect()
        }
        "flush" => {
            producer.as_ref().expect("the producer is open").flush().await?;
            stored_positions(receipts)?
        }
        "close" => {
            producer.take().expect("the producer is open").close().await?;
            stored_positions(receipts)?
        }
        _ => panic!("unknown operation {operation}"),
    })
}

/// Takes the positions of the receipts without waiting, which would hide a flush that ends early.
fn stored_positions(receipts: &mut Vec<Receipt>) -> Result<Value> {
    let mut cx = Context::from_waker(Waker::noop());
    let position = |mut receipt: Receipt| match Pin::new(&mut receipt).poll(&mut cx) {
        Poll::Ready(position) => position,
        Poll::Pending => panic!("the flush has ended before a message was stored"),
    };
    receipts.drain(..).map(position).collect()
}

pub(crate) async fn on_reader(reader: &mut LogReader, operation: &str) -> Result<Value> {
    Ok(match operation {
        "next" => messages_json(&reader.next().await?),
        "try_next" => messages_json(&reader.try_next().await?),
        "position" => json!(reader.position()),
        "skip_missed" => json!(reader.skip_missed()),
        _ => panic!("unknown operation {operation}"),
    })
}

pub(crate) async fn on_consumer(
    consumer: &mut Consumer,
    operation: &str,
    request: &Value,
) -> Result<Value> {
    Ok(match operation {
        "next" => messages_json(&consumer.next().await?),
        "try_next" => messages_json(&consumer.try_next().await?),
        "position" => json!(consumer.position()),
        "skip_missed" => json!(consumer.skip_missed()),
        "commit" => {
            let mut commit = key_operations(request).into_iter().fold(Commit::new(), Commit::with);
            for append in request["appends"].as_array().into_iter().flatten() {
                commit = commit.append(bytes(&append["log"]), values(append));
            }
            consumer
                .commit(request["position"].as_u64().into_iter().fold(commit, Commit::at))
                .await?;
            Value::Null
        }
        _ => panic!("unknown operation {operation}"),
    })
}

/// Returns the messages in the field `values`.
pub(crate) fn values(request: &Value) -> Vec<NewMessage> {
    list(&request["values"], |fields| {
        let message = NewMessage::new(bytes(fields.get("value").unwrap_or(fields)));
        let message = fields["key"].as_str().into_iter().fold(message, NewMessage::key);
        let headers = fields["headers"].as_array().into_iter().flatten();
        headers.fold(message, |message, header| message.header(text(&header[0]), text(&header[1])))
    })
}

fn producer_options(request: &Value) -> ProducerOptions {
    let mut options = ProducerOptions::new();
    if let Some(name) = request.get("name") {
        options = options.named(bytes(name));
    }
    if let Some(required) = request.get("require") {
        options = options.require(condition(required));
    }
    if let Some(timeout) = seconds(&request["timeout"]) {
        options = options.timeout(timeout);
    }
    options.linger(seconds(&request["linger"]).unwrap_or_default())
}

fn key_operations(request: &Value) -> Vec<Operation> {
    request.get("operations").map_or_default(operations)
}

fn messages_max(request: &Value) -> Option<usize> {
    request["messages_max"].as_u64().map(|limit| limit.try_into().expect("the limit is small"))
}

fn start(value: &Value) -> LogStart {
    if value.is_number() {
        LogStart::Position(number(value))
    } else if let Some(count) = value["last"].as_u64() {
        LogStart::Last(count)
    } else if value.is_object() {
        LogStart::Time(number(&value["time_ms"]))
    } else {
        match text(value) {
            "beginning" => LogStart::Beginning,
            "end" => LogStart::End,
            other => panic!("unknown start {other}"),
        }
    }
}

fn messages_json(messages: &[Message]) -> Value {
    let message_json = |it: &Message| {
        let headers = it.headers().map(|(name, value)| json!([name, text_json(value)]));
        json!({
            "position": it.position,
            "time_ms": it.time_ms,
            "value": text_json(&it.value),
            "key": it.key().map(text_json),
            "headers": headers.collect::<Value>(),
            "log": it.log().map(|log| text_json(log)),
        })
    };
    messages.iter().map(message_json).collect()
}

fn status_json(status: &LogStatus) -> Value {
    let consumers = status.consumers.iter().map(|it| {
        json!({
            "name": text_json(&it.name),
            "position": it.position,
            "lag": it.lag,
            "lag_ms": it.lag_ms,
            "missed": it.has_missed,
        })
    });
    json!({
        "first": status.first,
        "last": status.last,
        "messages": status.messages,
        "bytes": status.bytes,
        "producers": status.producers,
        "retention": { "age_ms": status.retention.age_ms, "bytes": status.retention.bytes },
        "consumers": consumers.collect::<Value>(),
    })
}
