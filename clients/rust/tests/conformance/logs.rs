//! The operations on logs, producers, readers and consumers.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use holdfast_client::{
    AppendOptions, Commit, Consumer, Log, LogReader, LogStart, LogStatus, Message, Operation,
    Producer, ProducerOptions, Receipt, Result, RetentionChange,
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

pub(crate) async fn on_log(log: &Log, operation: &str, request: &Value) -> Result<Outcome> {
    let name = || bytes(&request["name"]);
    let result = match operation {
        "append" => {
            let mut options = AppendOptions::new();
            if let Some(last) = request["after"].as_u64() {
                options = options.after(last);
            }
            let options = key_operations(request).into_iter().fold(options, AppendOptions::with);
            json!(log.append_with(list(&request["values"], bytes), options).await?.start)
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
        "move_consumer" => json!(log.move_consumer(name(), start(&request["to"])).await?),
        "forget_consumer" => json!(log.forget_consumer(name()).await?),
        "forget_producer" => json!(log.forget_producer(name()).await?),
        "producer" => {
            let producer = log.producer(producer_options(request)).await?;
            let resumed = json!(producer.resumed_count());
            let sender = Sender { producer: Some(producer), receipts: Vec::new() };
            return Ok((resumed, Some(Object::Producer(shared(sender)))));
        }
        "reader" => {
            let from = start(&request["from"]);
            let mut reader =
                if from == LogStart::End { log.open_reader(from).await? } else { log.reader(from) };
            if let Some(messages_max) = messages_max(request) {
                reader.set_limits(messages_max, READ_BYTES_MAX);
            }
            return Ok(created(Object::Reader(shared(reader))));
        }
        "consumer" => {
            let mut consumer = log.consumer(name()).await?;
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
            for value in list(&request["values"], bytes) {
                receipts.push(producer.send(value).await?);
            }
            Value::Null
        }
        "offer" => {
            let producer = producer.as_ref().expect("the producer is open");
            let (wait, before) = (seconds(&request["wait"]).expect("a wait"), receipts.len());
            for value in list(&request["values"], bytes) {
                let Ok(sent) = tokio::time::timeout(wait, producer.send(value)).await else {
                    break;
                };
                receipts.push(sent?);
            }
            json!(receipts.len() - before)
        }
        "resume" => {
            let producer = producer.as_ref().expect("the producer is open");
            producer.resume(list(&request["values"], bytes))?.map(|it| text_json(&it)).collect()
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
                commit = commit.append(bytes(&append["log"]), list(&append["values"], bytes));
            }
            consumer.commit(commit).await?;
            Value::Null
        }
        _ => panic!("unknown operation {operation}"),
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
    let message_json = |it: &Message| json!({ "position": it.position, "time_ms": it.time_ms, "value": text_json(&it.value) });
    messages.iter().map(message_json).collect()
}

fn status_json(status: &LogStatus) -> Value {
    let consumers = status.consumers.iter().map(|it| {
        let name = text_json(&it.name);
        json!({ "name": name, "position": it.position, "lag": it.lag, "missed": it.has_missed })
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
