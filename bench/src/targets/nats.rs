//! Client for one persistent stream of NATS.
//!
//! A put publishes its value to the stream, and completes with the stream's acknowledgement.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use protocol::{ErrorCode, Request, Response};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::pipeline::{Codec, Pipeline, Step, round_trip};
use super::{Connected, dial, malformed};

/// The name of the stream, and of its subject.
const STREAM: &str = "log";
const LINE_END: &[u8] = b"\r\n";
const UNSUPPORTED: &str = "the plan allows only appends";

struct Nats {
    /// The start of a publish, up to its length.
    publish: String,
}

/// The answer to a publish.
#[derive(Deserialize)]
struct Acknowledgement {
    #[serde(default)]
    seq: u64,
    error: Option<Value>,
}

/// A connection that has subscribed to its replies.
struct Session {
    socket: TcpStream,
    inbox: String,
    /// Whether the connected server leads the stream, and all other replicas are online.
    is_leader: bool,
    records: u64,
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    let Session { socket, inbox, is_leader, .. } = Session::open(addr, "INFO", "").await?;
    if !is_leader {
        return Ok(Connected::Follower(None));
    }
    let publish = format!("PUB {STREAM} {inbox} ");
    Ok(Connected::Leader(Box::new(Pipeline::new(socket, Nats { publish }))))
}

/// Creates the stream with file storage. Succeeds if it exists with the same settings.
pub(crate) async fn create_stream(addr: &str, replicas: usize) -> io::Result<()> {
    let settings =
        json!({"name": STREAM, "subjects": [STREAM], "storage": "file", "num_replicas": replicas});
    Session::open(addr, "CREATE", &settings.to_string()).await.map(drop)
}

/// The number of records that the stream holds.
pub(crate) async fn stored_records(addr: &str) -> io::Result<u64> {
    Ok(Session::open(addr, "INFO", "").await?.records)
}

impl Session {
    /// Connects, and calls a `method` of the stream API that describes the stream in its response.
    async fn open(addr: &str, method: &str, body: &str) -> io::Result<Session> {
        let mut socket = dial(addr).await?;
        let server: Value =
            serde_json::from_slice(&round_trip::<Nats>(&mut socket, |_| {}).await?)?;
        let id = server["server_id"].as_str().ok_or_else(|| malformed("greeting"))?;
        // Every acknowledgement repeats the inbox, so it is about as short as a library's.
        let inbox = format!("_INBOX.{}.{}", id.get(..16).unwrap_or(id), server["client_id"]);
        let request = format!(
            "CONNECT {{\"verbose\":false}}\r\nSUB {inbox} 1\r\n\
             PUB $JS.API.STREAM.{method}.{STREAM} {inbox} {}\r\n{body}\r\n",
            body.len()
        );
        let reply =
            round_trip::<Nats>(&mut socket, |out| out.extend_from_slice(request.as_bytes()));
        let stream: Value = serde_json::from_slice(&reply.await?)?;
        let Some(records) = stream["state"]["messages"].as_u64() else {
            return Err(io::Error::other(format!("the stream is unavailable: {stream}")));
        };
        let cluster = &stream["cluster"];
        let followers = cluster["replicas"].as_array().into_iter().flatten();
        let online = followers.filter(|follower| follower["offline"] != true).count();
        let is_leader = stream["config"]["num_replicas"] == online + 1
            && (online == 0 || cluster["leader"] == server["server_name"]);
        Ok(Session { socket, inbox, is_leader, records })
    }
}

impl Codec for Nats {
    type Pending = ();
    /// The JSON text of the greeting, or the payload of a message.
    type Message = Bytes;

    fn put(&mut self, _: &[u8], value: &[u8], out: &mut BytesMut) {
        let length = value.len().to_string();
        for part in [self.publish.as_bytes(), length.as_bytes(), LINE_END, value, LINE_END] {
            out.extend_from_slice(part);
        }
    }

    fn get(&mut self, _: &[u8], _: &mut BytesMut) {
        unreachable!("{UNSUPPORTED}")
    }

    fn txn(&mut self, _: &[u8], _: u64, _: &[u8], _: &mut BytesMut) {
        unreachable!("{UNSUPPORTED}")
    }

    fn encode_other(&mut self, _: &Request, _: &mut BytesMut) {
        unreachable!("{UNSUPPORTED}")
    }

    fn decode_frame(input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        while let Some(end) = input.windows(2).position(|pair| pair == LINE_END) {
            let line = str::from_utf8(&input[..end]).map_err(|_| malformed("line"))?;
            let (start, bytes) = match line.split_once(' ').unwrap_or((line, "")) {
                ("INFO", text) => (end - text.len(), text.len()),
                ("MSG", fields) => {
                    let length = fields.rsplit(' ').next().and_then(|it| it.parse::<u32>().ok());
                    (end + LINE_END.len(), length.ok_or_else(|| malformed("length"))? as usize)
                }
                // The servers are configured to tolerate unanswered pings.
                ("PING", _) => {
                    input.advance(end + LINE_END.len());
                    continue;
                }
                _ => return Err(io::Error::other(format!("the server sent `{line}`"))),
            };
            let frame_bytes = start + bytes + LINE_END.len();
            let frame = (input.len() >= frame_bytes).then(|| input.split_to(frame_bytes));
            return Ok(frame.map(|frame| frame.freeze().slice(start..start + bytes)));
        }
        Ok(None)
    }

    fn interpret(&mut self, (): (), message: Bytes, _: &mut BytesMut) -> io::Result<Step<()>> {
        Ok(Step::Done(match serde_json::from_slice(&message)? {
            Acknowledgement { error: None, seq } if seq > 0 => Response::Put { revision: seq },
            Acknowledgement { .. } => {
                let why = String::from_utf8_lossy(&message);
                Response::Error(protocol::Error::not_done(ErrorCode::Internal, &*why))
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_reassembled_from_single_bytes_and_pings_are_skipped() {
        let (mut input, mut messages) = (BytesMut::new(), Vec::new());
        for byte in b"INFO {} \r\nPING\r\nMSG inbox 1 4\r\na\r\nb\r\nMSG inbox 1 0\r\n\r\n" {
            input.extend_from_slice(&[*byte]);
            messages.extend(Nats::decode_frame(&mut input).unwrap());
        }
        assert_eq!(messages, ["{} ", "a\r\nb", ""]);
        for bad in ["-ERR 'Stale Connection'\r\n", "MSG inbox 1 x\r\n", "\r\n"] {
            assert!(Nats::decode_frame(&mut bad.into()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn only_an_acknowledgement_with_a_sequence_number_is_a_success() {
        let is_success = |text: &'static str| {
            let mut nats = Nats { publish: String::new() };
            let step = nats.interpret((), text.into(), &mut BytesMut::new()).unwrap();
            matches!(step, Step::Done(Response::Put { .. }))
        };
        assert!(is_success(r#"{"stream":"log","seq":7}"#));
        assert!(!is_success(r#"{"error":{"code":503},"stream":"log","seq":0}"#));
        assert!(!is_success("{}"));
    }
}
