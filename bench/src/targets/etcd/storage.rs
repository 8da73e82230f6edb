//! A connection that several tasks share, for one watch and for calls that are rare or large.

use std::io;

use bytes::Bytes;
use etcd_api::client::Error;
use etcd_api::client::method::{self, Method};
use etcd_api::{
    CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
    WatchProgressRequest, WatchRequest,
};
use protocol::KeyRange;
use tokio::sync::{mpsc, oneshot};

use super::grpc::{CallId, Connection, Event};
use super::messages::{Changes, Page, revision};
use super::protobuf::Encode;

/// A handle to the task that owns a connection. The connection closes once all clones are dropped.
#[derive(Clone)]
pub(crate) struct Storage(mpsc::UnboundedSender<Command>);

type Responder = oneshot::Sender<io::Result<Bytes>>;
/// Gets each response of a watch, or the error that ends it.
type Observer = Box<dyn FnMut(io::Result<Changes<'_>>) + Send>;

enum Command {
    Call(Method, Box<dyn Encode + Send>, Responder),
    Watch(WatchCreateRequest, Observer),
    RequestProgress,
}

/// The task that owns the connection. The watch's call has the tag `None`.
struct Driver {
    connection: Connection<Option<Responder>>,
    watch: Option<(CallId, Observer)>,
}

impl Storage {
    pub(crate) async fn connect(addr: &str) -> io::Result<Storage> {
        let driver = Driver { connection: Connection::open(addr).await?, watch: None };
        let (sender, commands) = mpsc::unbounded_channel();
        tokio::spawn(driver.run(commands));
        Ok(Storage(sender))
    }

    /// Writes a key, and returns the revision.
    pub(crate) async fn put(&self, put: PutRequest) -> io::Result<i64> {
        revision(&self.call(method::PUT, put).await?)
    }

    /// Writes all `puts` in one transaction, and returns its revision.
    pub(crate) async fn put_all(&self, puts: Vec<PutRequest>) -> io::Result<i64> {
        let success = puts.into_iter().map(RequestOp::from).collect();
        revision(&self.call(method::TXN, TxnRequest { success, ..TxnRequest::default() }).await?)
    }

    /// Returns the encoded response, for [`Page::decode`].
    pub(crate) async fn range(&self, request: RangeRequest) -> io::Result<Bytes> {
        self.call(method::RANGE, request).await
    }

    /// Counts the keys with `prefix`.
    pub(crate) async fn count(&self, prefix: &str) -> io::Result<i64> {
        let response = self.range(RangeRequest { count_only: true, ..all_of(prefix) }).await?;
        Ok(Page::decode(&response, drop)?.count)
    }

    /// Returns the current revision, from a linearizable read of the absent key `prefix`.
    pub(crate) async fn revision(&self, prefix: &str) -> io::Result<i64> {
        revision(&self.range(RangeRequest::new(prefix.to_owned(), "")).await?)
    }

    /// Compacts the history. With `physical`, waits until the server has removed the old revisions.
    pub(crate) async fn compact(&self, revision: i64, physical: bool) -> io::Result<()> {
        self.call(method::COMPACT, CompactionRequest { revision, physical }).await.map(drop)
    }

    /// Watches `prefix` for changes after `revision`, with their previous values, as kube-apiserver
    /// does. Returns once the watch exists. The connection's task then calls `observe` with each
    /// response, and with the error that ends the watch. Requires: the connection has no watch.
    pub(crate) async fn watch(
        &self,
        prefix: &str,
        revision: i64,
        mut observe: impl FnMut(io::Result<Changes<'_>>) + Send + 'static,
    ) -> io::Result<()> {
        let RangeRequest { key, range_end, .. } = all_of(prefix);
        let create = WatchCreateRequest {
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::new(key, range_end)
        };
        let (sender, created) = oneshot::channel();
        let mut sender = Some(sender);
        // The first response only confirms the creation. Its revision is not a progress report.
        let observer: Observer = Box::new(move |response| match sender.take() {
            Some(sender) => drop(sender.send(response.map(drop))),
            None => observe(response),
        });
        self.0.send(Command::Watch(create, observer)).map_err(closed)?;
        created.await.map_err(closed)?
    }

    /// Asks for a progress report on the watch.
    pub(crate) fn request_progress(&self) -> io::Result<()> {
        self.0.send(Command::RequestProgress).map_err(closed)
    }

    async fn call(
        &self,
        method: Method,
        request: impl Encode + Send + 'static,
    ) -> io::Result<Bytes> {
        let (responder, response) = oneshot::channel();
        self.0.send(Command::Call(method, Box::new(request), responder)).map_err(closed)?;
        response.await.map_err(closed)?
    }
}

impl Driver {
    async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        loop {
            tokio::select! {
                biased;
                command = commands.recv() => match command {
                    Some(command) => self.execute(command),
                    None => return,
                },
                event = self.connection.event() => match event {
                    Ok(event) => self.deliver(event),
                    Err(error) => return self.end_watch(error),
                },
            }
        }
    }

    fn execute(&mut self, command: Command) {
        match command {
            Command::Call(method, request, responder) => {
                self.connection.call(method, &*request, Some(responder));
            }
            Command::Watch(create, observer) => {
                let call = self.connection.stream(method::WATCH, &WatchRequest::from(create), None);
                self.watch = Some((call, observer));
            }
            Command::RequestProgress => {
                if let Some((call, _)) = self.watch {
                    self.connection.send(call, &WatchRequest::from(WatchProgressRequest {}));
                }
            }
        }
    }

    fn deliver(&mut self, event: Event<Option<Responder>>) {
        match event {
            Event::Message(message) => match (Changes::decode(&message), &mut self.watch) {
                (Ok(changes), Some((_, observer))) => observer(Ok(changes)),
                (Ok(_), None) => {}
                (Err(error), _) => self.end_watch(error),
            },
            // The caller may have stopped waiting.
            Event::Ended(Some(responder), result) => {
                drop(responder.send(result.map_err(Into::into)));
            }
            Event::Ended(None, result) => {
                self.end_watch(result.err().unwrap_or(Error::Truncated).into());
            }
        }
    }

    fn end_watch(&mut self, error: io::Error) {
        if let Some((_, mut observer)) = self.watch.take() {
            observer(Err(error));
        }
    }
}

/// Returns a read of all keys with `prefix`.
pub(crate) fn all_of(prefix: &str) -> RangeRequest {
    let KeyRange { start: key, end } = KeyRange::prefix(prefix.to_owned());
    RangeRequest::new(key, end.expect("a text prefix has an end"))
}

fn closed<E>(_: E) -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionAborted, "the connection has failed")
}
