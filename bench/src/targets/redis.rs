//! Client for Redis, using RESP2.
//!
//! A lock is a key set with `SET NX`. A script deletes the key if it still names the holder. Locks
//! have no wait queue, so a client that finds a lock held retries immediately.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use protocol::{ErrorCode, Request, Response};

use super::pipeline::{Codec, Pipeline, Step, round_trip};
use super::{Connected, dial, get_response, item, malformed, session_response};

const UNLOCK_SCRIPT: &[u8] =
    b"return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";
const LOCK_TTL_MS: &[u8] = b"10000";
const LINE_END: &[u8] = b"\r\n";

struct Redis {
    /// The SHA-1 digest under which the server has cached [`UNLOCK_SCRIPT`].
    unlock_digest: Bytes,
}

#[derive(Debug, PartialEq)]
enum Pending {
    Put,
    Get,
    Lock { key: Vec<u8>, holder: u64 },
    Unlock,
    Session(Box<Response>),
}

#[derive(Debug, PartialEq)]
enum Message {
    Status,
    Error(String),
    Number(i64),
    Bulk(Option<Bytes>),
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    let mut stream = dial(addr).await?;
    let mut text_of =
        async |args: &[&[u8]]| match round_trip::<Redis>(&mut stream, |out| command(args, out))
            .await?
        {
            Message::Bulk(Some(text)) => Ok(Bytes::copy_from_slice(&text)),
            Message::Error(why) => Err(io::Error::other(why)),
            Message::Status | Message::Number(_) | Message::Bulk(None) => {
                Err(malformed("greeting"))
            }
        };
    let replication = text_of(&[b"INFO", b"replication"]).await?;
    if !String::from_utf8_lossy(&replication).contains("role:master") {
        return Ok(Connected::Follower(None));
    }
    let unlock_digest = text_of(&[b"SCRIPT", b"LOAD", UNLOCK_SCRIPT]).await?;
    Ok(Connected::Leader(Box::new(Pipeline::new(stream, Redis { unlock_digest }))))
}

impl Codec for Redis {
    type Pending = Pending;
    type Message = Message;

    fn put(&mut self, key: &[u8], value: &[u8], out: &mut BytesMut) -> Pending {
        command(&[b"SET", key, value], out);
        Pending::Put
    }

    fn get(&mut self, key: &[u8], out: &mut BytesMut) -> Pending {
        command(&[b"GET", key], out);
        Pending::Get
    }

    fn txn(&mut self, _: &[u8], _: u64, _: &[u8], _: &mut BytesMut) -> Pending {
        unreachable!("the plan excludes conditional updates, because Redis keys have no revision")
    }

    fn encode_other(&mut self, request: &Request, out: &mut BytesMut) -> Pending {
        let key_of = |name: &[u8]| [name, b".lock"].concat();
        if let Request::LockAcquire { origin, name, .. } = request {
            lock(key_of(name), origin.session, out)
        } else if let Request::LockRelease { origin, name, .. } = request {
            let holder = origin.session.to_le_bytes();
            command(&[b"EVALSHA", &self.unlock_digest, b"1", &key_of(name), &holder], out);
            Pending::Unlock
        } else {
            command(&[b"PING"], out);
            Pending::Session(Box::new(session_response(request)))
        }
    }

    fn decode_frame(input: &mut BytesMut) -> io::Result<Option<Message>> {
        let Some(end) = input.windows(2).position(|pair| pair == LINE_END) else { return Ok(None) };
        let line_bytes = end + LINE_END.len();
        let message = match &input[..end] {
            [b'+', ..] => Message::Status,
            [b'-', why @ ..] => Message::Error(String::from_utf8_lossy(why).into_owned()),
            [b':', digits @ ..] => Message::Number(number(digits)?),
            b"$-1" => Message::Bulk(None),
            [b'$', digits @ ..] => {
                let bytes = usize::try_from(number(digits)?).map_err(|_| malformed("length"))?;
                if input.len() < line_bytes + bytes + LINE_END.len() {
                    return Ok(None);
                }
                input.advance(line_bytes);
                let value = input.split_to(bytes).freeze();
                input.advance(LINE_END.len());
                return Ok(Some(Message::Bulk(Some(value))));
            }
            _ => return Err(malformed("answer")),
        };
        input.advance(line_bytes);
        Ok(Some(message))
    }

    fn interpret(
        &mut self,
        pending: Pending,
        message: Message,
        out: &mut BytesMut,
    ) -> io::Result<Step<Pending>> {
        let rejection = |code, why: &str| Response::Error(protocol::Error::not_done(code, why));
        Ok(Step::Done(match (pending, message) {
            (Pending::Put, Message::Status) => Response::Put { revision: 0 },
            (Pending::Get, Message::Bulk(value)) => get_response(value.map(|value| item(value, 0))),
            (Pending::Lock { .. }, Message::Status) => Response::LockGranted { token: 0 },
            (Pending::Lock { key, holder }, Message::Bulk(None)) => {
                return Ok(Step::Again(lock(key, holder, out)));
            }
            (Pending::Unlock, Message::Number(1)) => Response::LockReleased,
            (Pending::Unlock, Message::Number(0)) => {
                rejection(ErrorCode::NotHolder, "the lock has expired")
            }
            (Pending::Session(response), Message::Status) => *response,
            (_, Message::Error(why)) if why.starts_with("READONLY") => {
                rejection(ErrorCode::NotLeader, &why)
            }
            (_, Message::Error(why)) => rejection(ErrorCode::Internal, &why),
            (pending, message) => {
                return Err(malformed(&format!("response to {pending:?}: {message:?}")));
            }
        }))
    }
}

fn lock(key: Vec<u8>, holder: u64, out: &mut BytesMut) -> Pending {
    command(&[b"SET", &key, &holder.to_le_bytes(), b"NX", b"PX", LOCK_TTL_MS], out);
    Pending::Lock { key, holder }
}

fn command(args: &[&[u8]], out: &mut BytesMut) {
    put_count(b'*', args.len(), out);
    for arg in args {
        put_count(b'$', arg.len(), out);
        out.extend_from_slice(arg);
        out.extend_from_slice(LINE_END);
    }
}

fn put_count(kind: u8, count: usize, out: &mut BytesMut) {
    out.put_u8(kind);
    put_decimal(count, out);
    out.extend_from_slice(LINE_END);
}

fn put_decimal(number: usize, out: &mut BytesMut) {
    if number >= 10 {
        put_decimal(number / 10, out);
    }
    out.extend_from_slice(&[b"0123456789"[number % 10]]);
}

fn number(digits: &[u8]) -> io::Result<i64> {
    let number = str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
    number.ok_or_else(|| malformed("number"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_is_an_array_of_bulk_strings() {
        let mut out = BytesMut::new();
        command(&[b"SET", b"0123456789", b""], &mut out);
        assert_eq!(out, "*3\r\n$3\r\nSET\r\n$10\r\n0123456789\r\n$0\r\n\r\n");
    }

    #[test]
    fn responses_are_reassembled_from_single_bytes() {
        let (mut input, mut messages) = (BytesMut::new(), Vec::new());
        for byte in b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n:1\r\n-no\r\n" {
            input.put_u8(*byte);
            messages.extend(Redis::decode_frame(&mut input).unwrap());
        }
        let (value, error) = (Message::Bulk(Some("a\r\nb".into())), Message::Error("no".into()));
        assert_eq!(
            messages,
            [Message::Status, value, Message::Bulk(None), Message::Number(1), error]
        );
    }

    #[test]
    fn malformed_response_is_an_error() {
        for bad in ["\r\n", "HTTP/1.1 400\r\n", "$-2\r\n", ":x\r\n"] {
            assert!(Redis::decode_frame(&mut bad.into()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn acquire_of_a_held_lock_is_retried() {
        let (mut first, mut second) = (BytesMut::new(), BytesMut::new());
        let pending = lock(b"k".to_vec(), 7, &mut first);
        let mut redis = Redis { unlock_digest: Bytes::new() };
        let step = redis.interpret(pending, Message::Bulk(None), &mut second).unwrap();
        assert!(matches!(step, Step::Again(_)));
        assert_eq!(first, second);
    }
}
