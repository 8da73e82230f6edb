//! The web console: its static files, and the JSON endpoints that its script calls.
//!
//! Keys, logs and locks are subject to the permissions of the user, who authenticates with a client
//! certificate or an `Authorization` header. Sessions, leases, watches, clients and quotas require
//! an administrator, and znodes the `backup` permission. All reads except those of logs are local
//! and may be stale, so that an operator can also inspect a partitioned node.

use std::net::SocketAddr;
use std::sync::Arc;

use base64ct::{Base64, Encoding};
use bytes::Bytes;
use hyper::StatusCode;
use protocol::{
    Consistency, Error, ErrorCode, Expiry, Item, KeyRange, Login, RangeItem, Request, Response,
    Scan,
};
use serde_json::{Map, Value, json};
use service::{Api, ClientCertificate, Credentials, Handle, Service, Source};
use support::http_connections::CONNECTIONS_MAX;
use support::json::{Values, client_json, insert_bytes, item_json, lock_json, quota_json};
use tls::Stream;

use super::Admin;
use super::page::Page;

mod files;
mod logs;
mod parameters;
mod value;
mod znodes;

use parameters::Parameters;

/// Maximum number of requests that wait for authentication. Each holds a connection, possibly for
/// seconds, and health probes need the remaining connections.
pub(super) const LOGINS_MAX: usize = CONNECTIONS_MAX / 2;
/// Maximum number of rows in one response.
const ROWS_MAX: usize = 100;

/// The credentials of one HTTP request, and how its client is connected to the node. It has no
/// `Debug` implementation, so that a password or token cannot reach a log.
#[derive(Clone, Default)]
pub(super) struct HttpClient {
    pub(super) certificate: Option<ClientCertificate>,
    pub(super) address: Option<SocketAddr>,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<String>,
    /// How the client is connected, which determines whether passwords and tokens are accepted.
    pub(super) transport: Transport,
}

/// How an HTTP client is connected to the node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Transport {
    /// From a loopback address, without TLS.
    #[default]
    Local,
    /// From another machine, without TLS. The traffic can be intercepted.
    Open,
    /// The client is connected with TLS.
    Tls,
}

impl Transport {
    pub(super) fn of_stream(stream: &Stream) -> Transport {
        let from = stream.socket().peer_addr();
        match stream {
            Stream::Tls(_) | Stream::Revocable(_) => Transport::Tls,
            Stream::Plain(_) if from.is_ok_and(|from| from.ip().to_canonical().is_loopback()) => {
                Transport::Local
            }
            Stream::Plain(_) => Transport::Open,
        }
    }
}

impl HttpClient {
    fn credentials(&self) -> Result<Credentials, Error> {
        Ok(Credentials {
            login: self.login()?,
            certificate: self.certificate.clone(),
            is_tls: self.transport == Transport::Tls,
            source: Source { api: Api::Admin, address: self.address },
        })
    }

    /// Parses the `Authorization` header, if there is one.
    fn login(&self) -> Result<Option<Login>, Error> {
        let Some(credentials) = &self.authorization else { return Ok(None) };
        if self.transport == Transport::Open {
            return Err(plaintext_login_error());
        }
        let login = credentials.split_once(' ').and_then(|(scheme, credentials)| {
            if scheme.eq_ignore_ascii_case("bearer") {
                return Some(Login::Token(credentials.to_owned()));
            }
            let credentials = Base64::decode_vec(credentials)
                .ok()
                .filter(|_| scheme.eq_ignore_ascii_case("basic"));
            let credentials = String::from_utf8(credentials?).ok()?;
            let (user, password) = credentials.split_once(':')?;
            Some(Login::Password { user: user.to_owned(), password: password.to_owned() })
        });
        let message = "invalid Authorization header: expected `Basic` with a user and a password, or `Bearer` with a token";
        login.map(Some).ok_or_else(|| Error::not_done(ErrorCode::BadRequest, message))
    }
}

impl Admin {
    /// Serves a route of the web console. Returns `None` if `path` is not a console route.
    pub(super) async fn console(
        &self,
        path: &str,
        query: &str,
        http_client: &HttpClient,
    ) -> Option<Page> {
        let Some(what) = path.strip_prefix("/console/") else { return files::page(path) };
        let result = match what {
            // The `history` (recent request rates and latencies) and `members` pages expose no
            // stored data, so they need no login, like `/metrics`.
            "history" => {
                let history = self.history.lock().json(self.clock.now().0);
                return Some(Page::json(StatusCode::OK, &history));
            }
            "members" => return Some(self.members().await),
            "user" => self.user(http_client).await,
            "clients" | "keys" | "key" | "leases" | "locks" | "logs" | "log" | "message"
            | "quotas" | "sessions" | "watches" | "znodes" => {
                self.look_up(what, &Parameters::parse(query), http_client).await
            }
            _ => return None,
        };
        Some(match result {
            Ok(value) => Page::json(StatusCode::OK, &value),
            Err(error) => Page::json(status_of(error.code), &json!({ "error": error.message })),
        })
    }

    /// Names the client's user, and how that user has logged in.
    async fn user(&self, http_client: &HttpClient) -> Result<Value, Error> {
        let (service, credentials) = (self.console_service()?, http_client.credentials()?);
        let requires_login = credentials.is_tls || service.requires_login();
        let method = match credentials.login {
            Some(Login::Token(_)) => "token",
            Some(_) => "password",
            None if credentials.is_tls => "certificate",
            None if requires_login && http_client.transport == Transport::Open => {
                return Err(plaintext_login_error());
            }
            // Every open console polls this page, which must not fill the audit log with refusals.
            None => {
                return Ok(
                    json!({ "user": null, "method": null, "requires_login": requires_login }),
                );
            }
        };
        let caller = self.log_in(http_client, service.authenticate(credentials)).await?;
        Ok(json!({ "user": caller.name(), "method": method, "requires_login": requires_login }))
    }

    fn console_service(&self) -> Result<Arc<Service>, Error> {
        self.phase.read().service().map_err(|why| Error::not_done(ErrorCode::Unavailable, why))
    }

    /// Runs an authentication, unless [`LOGINS_MAX`] others are waiting.
    async fn log_in<T>(
        &self,
        http_client: &HttpClient,
        authentication: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let _permit = self.logins.try_acquire().map_err(|_| {
            let message = format!("{LOGINS_MAX} console logins are already waiting; retry later");
            Error::not_done(ErrorCode::TooManyRequests, message)
        })?;
        authentication.await.map_err(|error| {
            let needs_login = error.code == ErrorCode::Unauthenticated;
            if needs_login && http_client.transport == Transport::Open {
                plaintext_login_error()
            } else {
                error
            }
        })
    }

    async fn look_up(
        &self,
        what: &str,
        parameters: &Parameters,
        http_client: &HttpClient,
    ) -> Result<Value, Error> {
        let (service, credentials) = (self.console_service()?, http_client.credentials()?);
        let mut handle = self.log_in(http_client, service.connect(credentials)).await?;
        let name = |parameter| parameters.bytes(parameter).unwrap_or_default();
        let offset = parameters.number("offset")?;
        let (prefix, after) = (parameters.bytes("prefix"), parameters.bytes("after"));
        let mut range = KeyRange::prefix(prefix.unwrap_or_default());
        if let Some(after) = &after {
            range.start = range.start.max([&after[..], b"\0"].concat().into());
        }
        match what {
            "keys" => keys(&mut handle, range).await,
            "key" => key(&mut handle, name("key"), offset).await,
            "logs" => logs::list(&mut handle, range).await,
            "log" => logs::log(&mut handle, name("name"), parameters.number("before")?).await,
            "message" => {
                let position = parameters.number("position")?;
                logs::message(&mut handle, name("log"), position, offset).await
            }
            "locks" => locks(&mut handle, range).await,
            "leases" => leases(&mut handle, parameters.number("after")?),
            "watches" => watches(&mut handle),
            "clients" => {
                let clients: Value =
                    handle.heaviest_clients(ROWS_MAX)?.iter().map(client_json).collect();
                Ok(
                    json!({ "clients": clients, "limit": ROWS_MAX, "clock_ms": self.clock.now().0 / 1_000 }),
                )
            }
            "quotas" => {
                Ok(json!({ "quotas": handle.quotas()?.iter().map(quota_json).collect::<Value>() }))
            }
            "znodes" => {
                let path = parameters.bytes("path").unwrap_or(Bytes::from_static(b"/"));
                znodes::page(&mut handle, &path, after.as_deref(), offset).await
            }
            _ => sessions(&mut handle, parameters.number("after")?),
        }
    }
}

/// Refuses the keys of the znode tree, which hold password hashes and data that ACLs protect.
fn check_outside_tree(key: &[u8]) -> Result<(), Error> {
    if key.starts_with(znode::keys::PREFIX) {
        let message = "this prefix stores the znode tree; use the Znodes page";
        return Err(Error::not_done(ErrorCode::BadRequest, message));
    }
    Ok(())
}

async fn keys(handle: &mut Handle, range: KeyRange) -> Result<Value, Error> {
    check_outside_tree(&range.start)?;
    let limit = u32::try_from(ROWS_MAX).expect("ROWS_MAX fits in u32");
    let scan = Scan { consistency: Consistency::Stale, keys_only: true, limit, ..Scan::new(range) };
    let response = handle.call(Request::Scan(scan)).await?;
    let Response::Range { revision, items, more } = response else {
        return Err(unexpected_response());
    };
    let item = |RangeItem { key, item }: &RangeItem| describe(handle, key, item);
    let items: Vec<Map<String, Value>> = items.iter().map(item).collect();
    Ok(json!({ "items": items, "more": more, "revision": revision }))
}

/// Describes a key, with the part of its value that starts at `offset`.
async fn key(handle: &mut Handle, key: Bytes, offset: u64) -> Result<Value, Error> {
    check_outside_tree(&key)?;
    let get = Request::Get { consistency: Consistency::Stale, key: key.clone() };
    let Response::Get { item, .. } = handle.call(get).await? else {
        return Err(unexpected_response());
    };
    let Some(item) = item else { return Ok(Value::Null) };
    let mut object = describe(handle, &key, &item);
    object.insert("value_bytes".to_owned(), item.value.len().into());
    value::insert_part(&mut object, "value", &item.value, offset);
    Ok(object.into())
}

/// Describes a key, with the ID of its lease if it has one.
fn describe(handle: &Handle, key: &[u8], item: &Item) -> Map<String, Value> {
    let mut object = item_json(key, item, Values::Left);
    if let Expiry::Session(session) = item.end()
        && let Some(id) = handle.lease_id(session)
    {
        object.insert("lease".to_owned(), lease_name(id).into());
    }
    object
}

/// A lease ID as `etcdctl` prints it. JavaScript could not hold the ID as a number.
fn lease_name(id: i64) -> String {
    format!("{id:016x}")
}

async fn locks(handle: &mut Handle, range: KeyRange) -> Result<Value, Error> {
    let limit = u32::try_from(ROWS_MAX).expect("ROWS_MAX fits in u32");
    let locks = Request::Locks { consistency: Consistency::Stale, range, limit };
    let Response::Locks { now_ms, locks, more } = handle.call(locks).await? else {
        return Err(unexpected_response());
    };
    let locks: Vec<Map<String, Value>> = locks.iter().map(lock_json).collect();
    Ok(json!({ "locks": locks, "more": more, "now_ms": now_ms }))
}

/// Lists the sessions whose ids are greater than `after`.
fn sessions(handle: &mut Handle, after: u64) -> Result<Value, Error> {
    let sessions = handle.sessions(after, ROWS_MAX + 1)?;
    let rows = sessions.iter().take(ROWS_MAX).map(|session| {
        let mut object = Map::new();
        object.insert("session".to_owned(), session.session.into());
        insert_bytes(&mut object, "label", &session.label);
        object.insert("ttl_ms".to_owned(), session.ttl_ms.into());
        object.insert("user".to_owned(), session.user.clone().into());
        object
    });
    let rows: Vec<Map<String, Value>> = rows.collect();
    Ok(json!({ "sessions": rows, "more": sessions.len() > ROWS_MAX }))
}

/// Lists the leases of the etcd API whose session numbers are greater than `after`.
fn leases(handle: &mut Handle, after: u64) -> Result<Value, Error> {
    let leases = handle.leases(after, ROWS_MAX + 1)?;
    let rows = leases.iter().take(ROWS_MAX).map(|(session, lease)| {
        json!({
            "lease": lease_name(lease.id),
            "session": session,
            "ttl_ms": lease.ttl_ms(),
            "expires_ms": lease.is_long().then_some(lease.deadline_ms),
        })
    });
    Ok(json!({ "leases": rows.collect::<Vec<_>>(), "more": leases.len() > ROWS_MAX }))
}

/// Lists the key ranges and the znodes that this node's clients watch, with the number of watches
/// on each.
fn watches(handle: &mut Handle) -> Result<Value, Error> {
    let mut watches = handle.watched_ranges()?;
    watches.sort_by(|(one, _), (other, _)| one.start.cmp(&other.start));
    let rows = watches.iter().take(ROWS_MAX).map(|(range, count)| {
        let mut object = Map::new();
        insert_bytes(&mut object, "from", &range.start);
        if let Some(end) = &range.end {
            insert_bytes(&mut object, "to", end);
        }
        object.insert("count".to_owned(), (*count).into());
        object
    });
    let rows: Vec<Map<String, Value>> = rows.collect();
    let paths = handle.watched_paths(ROWS_MAX + 1)?;
    let znodes = paths
        .iter()
        .take(ROWS_MAX)
        .map(|(path, count)| json!({ "path": String::from_utf8_lossy(path), "count": count }));
    Ok(json!({
        "watches": rows,
        "more": watches.len() > ROWS_MAX,
        "znodes": znodes.collect::<Vec<_>>(),
        "more_znodes": paths.len() > ROWS_MAX,
    }))
}

/// The error for a login over an unencrypted remote connection. It is not a 401, so that neither
/// the browser nor the console asks for a password.
fn plaintext_login_error() -> Error {
    let message = "login without TLS is allowed only from the node's own host, because the password would cross the network unencrypted";
    Error::not_done(ErrorCode::PermissionDenied, message)
}

/// The error for a response whose type does not match the request, which would be a bug.
fn unexpected_response() -> Error {
    Error::not_done(ErrorCode::Internal, "the node returned an unexpected response type")
}

fn status_of(code: ErrorCode) -> StatusCode {
    if code == ErrorCode::Unauthenticated {
        StatusCode::UNAUTHORIZED
    } else if code == ErrorCode::PermissionDenied {
        StatusCode::FORBIDDEN
    } else if code == ErrorCode::BadRequest {
        StatusCode::BAD_REQUEST
    } else if code == ErrorCode::TooManyRequests {
        StatusCode::TOO_MANY_REQUESTS
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(header: &str) -> Result<Option<Login>, ErrorCode> {
        let authorization = Some(header.to_owned());
        let http_client = HttpClient { authorization, ..HttpClient::default() };
        http_client.login().map_err(|error| error.code)
    }

    #[test]
    fn basic_and_bearer_authorization_are_parsed() {
        let (user, password) = ("ada".to_owned(), "a:b é".to_owned());
        let expected = Login::Password { user, password };
        assert_eq!(login("Basic YWRhOmE6YiDDqQ=="), Ok(Some(expected)));
        assert_eq!(login("bearer abc"), Ok(Some(Login::Token("abc".to_owned()))));
        for bad in ["", "Basic", "Basic %", "Basic YWRh", "Digest YWRhOmE="] {
            assert_eq!(login(bad), Err(ErrorCode::BadRequest), "{bad}");
        }
    }
}
