//! The permission matrix: every call of the native, etcd and ZooKeeper APIs, by every kind of caller.
//!
//! Each child module has the rows of one API, and lists that API's calls from its definition. A new
//! call without a row fails `every_call_has_a_row`. A revoked certificate never reaches a call, so
//! its rows use real TLS ports: see `server/tests/cli/tls/revocation.rs`. This matrix
//! checks whether a call is refused, and [`disclosure`] checks what a served call returns.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use protocol::{Login, Operation, Origin, Request, Response};
use service::authenticator::Caller;
use service::{Credentials, Output, OutputQueue};
use state::{ADMIN_ROLE, Grant, Record, ResourceKind, Verb, Verbs};

use crate::auth::{HASH, PASSWORD};
use crate::client::Client;
use crate::harness::Cluster;

mod disclosure;
mod etcd_calls;
mod jwts;
mod native_calls;
mod zookeeper_calls;

/// The callers, from the least to the most privileged. All have logged in before the matrix runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Who {
    Anonymous,
    /// An administrator who has been deleted since.
    Deleted,
    /// An administrator whose password has been changed since.
    Outdated,
    /// A user without permissions.
    Stranger,
    /// A user who may use the keys and locks under `app/`, and who owns the session, the leases and
    /// the protected znode.
    Owner,
    Administrator,
}

/// Who may make a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Need {
    Anyone,
    User,
    /// A user, or anyone on a node that cannot know yet whether the cluster has users.
    Diagnosis,
    Owner,
    /// Only the identity in the znode's ACL, because roles do not apply to znodes.
    Acl,
    Administrator,
}

#[derive(PartialEq, Eq, Debug)]
enum Answer {
    /// The call has passed authorization, whatever its result.
    Served,
    Refused,
    /// The node has not answered, or has returned this retryable error.
    Undecided(String),
}

/// One call with fixed arguments.
struct Row<P> {
    call: String,
    need: Need,
    probe: P,
}

/// A caller's credentials for each API.
struct Actor {
    who: Who,
    caller: Caller,
    token: Option<String>,
}

/// The node under test.
struct Target<'a> {
    cluster: &'a Cluster,
    node: u64,
    /// Whether the node has restarted and cannot reach its peers. It then need not answer.
    is_cut_off: bool,
}

impl Who {
    const ALL: [Who; 6] = [
        Who::Anonymous,
        Who::Deleted,
        Who::Outdated,
        Who::Stranger,
        Who::Owner,
        Who::Administrator,
    ];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Actor {
    fn etcd_client(&self, client: &Client) -> Client {
        self.token.as_ref().map_or(client.clone(), |token| client.with("token", token))
    }
}

impl Need {
    fn allows(self, who: Who) -> bool {
        match self {
            Need::Anyone => true,
            Need::User | Need::Diagnosis => who >= Who::Stranger,
            Need::Owner => who >= Who::Owner,
            Need::Acl => who == Who::Owner,
            Need::Administrator => who == Who::Administrator,
        }
    }
}

impl Target<'_> {
    /// Steps the cluster until `poll` returns a value, or for as long as the node gets to answer.
    fn await_answer<T>(&self, mut poll: impl FnMut(u64) -> Option<T>) -> Option<T> {
        let mut simulated = self.cluster.simulated();
        (0..if self.is_cut_off { 10 } else { 10_000 }).find_map(|_| {
            simulated.step();
            poll(simulated.now_ms())
        })
    }

    /// Describes each cell of `rows` that differs from the expectation.
    async fn check<P>(
        &self,
        rows: &[Row<P>],
        actors: &[Actor],
        ask: impl AsyncFn(&Actor, &P) -> Answer,
    ) -> Vec<String> {
        let cells = rows.iter().flat_map(|row| actors.iter().map(move |actor| (row, actor)));
        let cells = cells.filter(|(Row { need, .. }, actor)| {
            !(self.is_cut_off && (need.allows(actor.who) || *need == Need::Diagnosis))
        });
        let ask = &ask;
        let checks = cells.map(|(Row { call, need, probe }, actor)| async move {
            let answer = ask(actor, probe).await;
            let is_expected = match answer {
                Answer::Served => need.allows(actor.who),
                Answer::Refused => !need.allows(actor.who),
                Answer::Undecided(_) => self.is_cut_off,
            };
            (!is_expected).then(|| format!("{call} ({need:?}) by {:?}: {answer:?}", actor.who))
        });
        // Served calls depend on their order. A node that is cut off must serve none of its calls,
        // so their timeouts can run together.
        let concurrency = if self.is_cut_off { rows.len() * actors.len() } else { 1 };
        let results: Vec<_> = stream::iter(checks).buffered(concurrency).collect().await;
        results.into_iter().flatten().collect()
    }

    /// Runs the whole matrix. `session` belongs to the owner.
    async fn assert_matrix(&self, actors: &[Actor], session: u64, situation: &str) {
        let ask = async |actor: &Actor, probe: &_| native_calls::ask(self, actor, probe);
        let mut differences = self.check(&native_calls::rows(session), actors, ask).await;
        let client = self.cluster.client(self.node).await;
        let ask =
            async |actor: &Actor, probe: &_| etcd_calls::ask(self, &client, actor, probe).await;
        differences.extend(self.check(&etcd_calls::rows(), actors, ask).await);
        let ask = async |actor: &Actor, probe: &_| zookeeper_calls::ask(self, actor, probe);
        differences.extend(self.check(&zookeeper_calls::rows(), actors, ask).await);
        assert!(differences.is_empty(), "{situation}:\n{}", differences.join("\n"));
    }

    fn execute(&self, caller: &Caller, request: Request) -> Response {
        let service = self.cluster.simulated().service(self.node).clone();
        let mut dispatcher = service.open(caller.clone(), OutputQueue::default());
        dispatcher.submit(1, request).unwrap();
        let output = self.await_answer(|_| dispatcher.poll());
        let Some(Output::Reply { result, .. }) = output else { panic!("{output:?}") };
        result.unwrap()
    }

    fn change_records(&self, operations: Vec<Operation>) {
        let transaction = Request::Transaction { origin: Origin::NONE, operations };
        self.execute(&Caller::Administrator, transaction);
    }

    async fn log_in(&self, who: Who, name: &str) -> Actor {
        let service = self.cluster.simulated().service(self.node).clone();
        let login = Some(Login::Password { user: name.to_owned(), password: PASSWORD.into() });
        let caller = service.authenticate(Credentials { login, ..Credentials::default() });
        let ttl = Duration::from_hours(1);
        let token = service::auth::log_in(&service, None, name, PASSWORD, ttl).await.unwrap();
        Actor { who, caller: caller.await.unwrap(), token: Some(token) }
    }

    /// Creates the users, logs each one in, and then revokes two of the logins.
    async fn create_actors(&self) -> Vec<Actor> {
        let put = |record: Record<'_>, value| Operation::put(record.to_key(), Bytes::from(value));
        let mut records = vec![put(Record::Role("app"), "")];
        for over in [ResourceKind::Keys, ResourceKind::Locks] {
            let verbs = Verbs::of([Verb::Read, Verb::Write, Verb::Watch]);
            let grant = Grant { verbs, over, start: b"app/", end: Some(b"app0") };
            records.push(put(Record::Grant { role: "app", grant }, ""));
        }
        let (verbs, over) = (Verbs::of([Verb::Manage]), ResourceKind::Keys);
        let grant = Grant { verbs, over, start: b"app/", end: Some(b"app0") };
        records.push(put(Record::Grant { role: "app", grant }, ""));
        for who in &Who::ALL[1..] {
            let (user, role) = (&who.name(), if *who == Who::Owner { "app" } else { ADMIN_ROLE });
            records.push(put(Record::User(user), HASH));
            records.extend((*who != Who::Stranger).then(|| put(Record::Member { user, role }, "")));
        }
        self.change_records(records);

        let mut actors = vec![Actor { who: Who::Anonymous, caller: Caller::Nobody, token: None }];
        for &who in &Who::ALL[1..] {
            actors.push(self.log_in(who, &who.name()).await);
        }
        self.change_records(vec![
            Operation::delete(Record::User(&Who::Deleted.name()).to_key()),
            put(Record::User(&Who::Outdated.name()), HASH),
        ]);
        actors
    }

    /// Creates what the calls refer to, and what the previous run has consumed. Returns the session.
    async fn create_objects(&self, actors: &[Actor], nonce: u128) -> u64 {
        let owner = actors.iter().find(|actor| actor.who == Who::Owner).unwrap();
        etcd_calls::create_leases(self.cluster.client(self.node).await, owner).await;
        zookeeper_calls::create_znodes(self, owner);
        let open = Request::SessionOpen { nonce, ttl_ms: 3_600_000, label: Bytes::new() };
        let opened = self.execute(&owner.caller, open);
        let Response::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        session
    }
}

/// Returns the name and the value of each constant of this type in a source file.
fn constants<'a>(source: &'a str, kind: &str) -> Vec<(&'a str, &'a str)> {
    let separator = format!(": {kind} = ");
    let constant = |line: &'a str| {
        line.trim().strip_prefix("pub const ")?.strip_suffix(';')?.split_once(&separator)
    };
    source.lines().filter_map(constant).collect()
}

#[test]
fn every_call_has_a_row() {
    fn names<P>(rows: Vec<Row<P>>) -> BTreeSet<String> {
        rows.into_iter().map(|row| row.call).collect()
    }
    assert_eq!(names(native_calls::rows(1)), native_calls::all().into_values().collect());
    assert_eq!(names(etcd_calls::rows()), etcd_calls::all());
    assert_eq!(names(zookeeper_calls::rows()), zookeeper_calls::all().into_values().collect());
}

#[tokio::test]
async fn leader_serves_each_call_to_exactly_its_callers() {
    let cluster = Cluster::start(3).await;
    let target = Target { cluster: &cluster, node: cluster.leader(), is_cut_off: false };
    let actors = target.create_actors().await;
    let session = target.create_objects(&actors, 1).await;
    target.assert_matrix(&actors, session, "on the leader").await;
}

#[tokio::test]
async fn follower_serves_each_call_to_exactly_its_callers_before_and_after_a_crash() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    let target = Target { cluster: &cluster, node, is_cut_off: false };
    let actors = target.create_actors().await;
    let session = target.create_objects(&actors, 1).await;
    target.assert_matrix(&actors, session, "on a follower").await;
    let session = target.create_objects(&actors, 2).await;

    cluster.restart(node);
    cluster.advance(Duration::from_secs(5)).await;
    let target = Target { cluster: &cluster, node, is_cut_off: true };
    target.assert_matrix(&actors, session, "after a crash, without a quorum").await;

    cluster.simulated().reconnect();
    cluster.advance(Duration::from_secs(10)).await;
    let target = Target { is_cut_off: false, ..target };
    target.assert_matrix(&actors, session, "after a crash").await;
}
