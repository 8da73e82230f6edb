//! The disclosure matrix: every way to obtain data, against every kind of protected data, by every
//! kind of permission.
//!
//! Each [`Secret`] is stored as a marker, and the test searches all replies, events and errors for
//! the markers. It therefore also covers calls that are served with a part of their range. A new
//! call fails the test until it has a [way](ways) that discloses a secret to a permitted caller, or
//! is listed as a call without content.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use protocol::{
    BatchBuilder, BulkRequest, CursorKind, LogAction, LogRequest, LogResponse, LogWrite, Operation,
    Origin, Quota, QuotaScope, Request, Response, Wait,
};
use service::authenticator::Caller;
use service::simulated::Settings;
use service::{Op, OpResult, Output, OutputQueue};
use state::{ADMIN_ROLE, Grant, LOG_KEYS, Record, ResourceKind, SUPPORTED_LEVEL, Verb, Verbs};
use tokio::sync::Barrier;
use zookeeper::simulated::Request as ZnodeRequest;

use self::ways::Way;
use super::zookeeper_calls::{self, OWNER_ACL};
use super::{Actor, Answer, Target, Who};
use crate::auth::HASH;
use crate::harness::Cluster;

mod ways;

/// The name of a protected key, lock and log.
const NAME: &str = "other/k";
const ZNODE: &str = "/closed";
const LEASE: i64 = 1;

/// A kind of protected data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Secret {
    Value,
    OldValue,
    DeletedValue,
    KeyName,
    LeasedKeyName,
    Message,
    LogName,
    ProducerName,
    LockName,
    ReaderName,
    PasswordHash,
    QuotaPrefix,
    ZnodeData,
    ZnodeName,
}

/// A caller, by its permissions. Every user also has those of the neighbor.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Holder {
    Anonymous,
    /// May use the keys and locks from `p` on. That range has no end, so it covers the keys in
    /// which logs, users and znodes are stored.
    Neighbor,
    Writer,
    Reader,
    Watcher,
    LockReader,
    Tail,
    Backup,
    ZnodeOwner,
    Administrator,
}

/// What a caller needs to know to ask for the secrets.
struct Stored {
    /// The revisions before the first secret was stored, and before any was overwritten or deleted.
    first_revision: u64,
    full_revision: u64,
    consumer_epoch: u64,
    /// The keys that hold secrets.
    keys: Vec<(Bytes, Secret)>,
}

impl Secret {
    const ALL: [Secret; 14] = [
        Secret::Value,
        Secret::OldValue,
        Secret::DeletedValue,
        Secret::KeyName,
        Secret::LeasedKeyName,
        Secret::Message,
        Secret::LogName,
        Secret::ProducerName,
        Secret::LockName,
        Secret::ReaderName,
        Secret::PasswordHash,
        Secret::QuotaPrefix,
        Secret::ZnodeData,
        Secret::ZnodeName,
    ];

    fn marker(self) -> String {
        format!("<{self:?}>")
    }

    /// A protected name that contains the marker.
    fn name(self) -> String {
        format!("other/{}", self.marker())
    }

    fn is_in(self, bytes: &[u8]) -> bool {
        String::from_utf8_lossy(bytes).contains(&self.marker())
    }

    /// Whether `holder` may obtain the secret with a watch, or with any other call.
    fn is_open_to(self, holder: Holder, is_watch: bool) -> bool {
        let holders: &[Holder] = match self {
            // A producer reads its own count and checksum, and may take the name of any other.
            Secret::ProducerName if !is_watch => &[Holder::Writer, Holder::Reader, Holder::Backup],
            Secret::Value
            | Secret::OldValue
            | Secret::DeletedValue
            | Secret::KeyName
            | Secret::LeasedKeyName
            | Secret::Message
            | Secret::LogName
            | Secret::ProducerName => {
                if is_watch {
                    &[Holder::Watcher]
                } else {
                    &[Holder::Reader, Holder::Backup]
                }
            }
            Secret::LockName => &[Holder::LockReader, Holder::Backup],
            Secret::ReaderName => &[Holder::Tail],
            Secret::PasswordHash | Secret::QuotaPrefix => &[Holder::Backup],
            Secret::ZnodeData | Secret::ZnodeName => &[Holder::Backup, Holder::ZnodeOwner],
        };
        holder == Holder::Administrator || holders.contains(&holder)
    }
}

impl Holder {
    const USERS: [Holder; 9] = [
        Holder::Neighbor,
        Holder::Writer,
        Holder::Reader,
        Holder::Watcher,
        Holder::LockReader,
        Holder::Tail,
        Holder::Backup,
        Holder::ZnodeOwner,
        Holder::Administrator,
    ];

    /// The permission on all keys or locks that distinguishes the holder from the neighbor.
    fn permission(self) -> Option<(Verb, ResourceKind)> {
        Some(match self {
            Holder::Writer => (Verb::Write, ResourceKind::Keys),
            Holder::Reader => (Verb::Read, ResourceKind::Keys),
            Holder::Watcher => (Verb::Watch, ResourceKind::Keys),
            Holder::LockReader => (Verb::Read, ResourceKind::Locks),
            Holder::Tail => (Verb::Tail, ResourceKind::Keys),
            Holder::Backup => (Verb::Backup, ResourceKind::Keys),
            Holder::Anonymous | Holder::Neighbor | Holder::ZnodeOwner | Holder::Administrator => {
                return None;
            }
        })
    }
}

impl Target<'_> {
    async fn create_holders(&self) -> Vec<(Holder, Actor)> {
        let name = |holder| format!("{holder:?}").to_lowercase();
        let put = |record: Record<'_>, value| Operation::put(record.to_key(), Bytes::from(value));
        let mut records = Vec::new();
        for holder in Holder::USERS {
            let user = &name(holder);
            let role = if holder == Holder::Administrator { ADMIN_ROLE } else { user };
            records.extend([put(Record::User(user), HASH), put(Record::Member { user, role }, "")]);
            let verbs = Verbs::of([Verb::Read, Verb::Write, Verb::Watch]);
            let common = [ResourceKind::Keys, ResourceKind::Locks].map(|over| Grant {
                verbs,
                over,
                start: b"p",
                end: None,
            });
            let own = holder.permission().map(|(verb, over)| Grant {
                verbs: Verbs::of([verb]),
                over,
                start: b"",
                end: None,
            });
            records.push(put(Record::Role(user), ""));
            let grants = common.into_iter().chain(own);
            records.extend(grants.map(|grant| put(Record::Grant { role: user, grant }, "")));
        }
        self.change_records(records);
        let anonymous = Actor { who: Who::Anonymous, caller: Caller::Nobody, token: None };
        let mut holders = vec![(Holder::Anonymous, anonymous)];
        for holder in Holder::USERS {
            let who = if holder == Holder::ZnodeOwner { Who::Owner } else { Who::Stranger };
            holders.push((holder, self.log_in(who, &name(holder)).await));
        }
        holders
    }

    /// Runs an operation as an administrator.
    fn administer(&self, op: impl Into<Op>) -> Output {
        let service = self.cluster.simulated().service(self.node).clone();
        let mut dispatcher = service.open(Caller::Administrator, OutputQueue::default());
        dispatcher.submit(1, op).unwrap();
        let output = self.await_answer(|_| dispatcher.poll()).unwrap();
        assert!(!matches!(output, Output::Reply { result: Err(_), .. }), "{output:?}");
        output
    }

    fn write_log(&self, log: &str, action: LogAction) -> u64 {
        let write = LogRequest::Write(LogWrite::new(log.to_owned(), [action]));
        let output = self.administer(Op::Log(write));
        let Output::Value { value: OpResult::Log(LogResponse::Written { revision, .. }), .. } =
            output
        else {
            panic!("{output:?}")
        };
        revision
    }

    /// Stores the secrets of logs, and returns the epoch of a consumer.
    fn store_logs(&self) -> u64 {
        for log in [NAME, &Secret::LogName.name()] {
            let mut batch = BatchBuilder::new();
            batch.push(Secret::Message.marker().as_bytes());
            self.write_log(log, LogAction::Append { batch: batch.finish().unwrap(), last: None });
        }
        let open = |kind, name: String| LogAction::Open { kind, name: name.into() };
        self.write_log(NAME, open(CursorKind::Producer, Secret::ProducerName.marker()));
        self.write_log(NAME, open(CursorKind::Consumer, "consumer".to_owned()))
    }

    fn store_lock(&self) {
        let open = Request::SessionOpen { nonce: 1, ttl_ms: 3_600_000, label: Bytes::new() };
        let opened = self.execute(&Caller::Administrator, open);
        let Response::SessionOpened { session, .. } = opened else { panic!("{opened:?}") };
        let origin = Origin { session, sequence: 1, lowest_unanswered: 1 };
        let name = Secret::LockName.name().into();
        self.administer(Request::LockAcquire { origin, name, wait: Wait::Try });
    }

    async fn store_secrets(&self, holders: &[(Holder, Actor)], deletes_logs: bool) -> Stored {
        let actor = |holder| &holders.iter().find(|(it, _)| *it == holder).unwrap().1;
        let service = self.cluster.simulated().service(self.node).clone();
        let (first_revision, user) = (service.view().revision, Record::User("victim").to_key());
        self.change_records(vec![
            Operation::put(NAME, Secret::OldValue.marker()),
            Operation::put("other/deleted", Secret::DeletedValue.marker()),
            Operation::put(Secret::KeyName.name(), ""),
            Operation::put(user.clone(), Secret::PasswordHash.marker()),
        ]);
        let token = actor(Holder::Administrator).token.as_ref().unwrap();
        let client = self.cluster.client(self.node).await.with("token", token);
        client.grant(LEASE, 3_600).await.unwrap();
        let leased = etcd_api::PutRequest::new(Secret::LeasedKeyName.name(), "");
        client.write(etcd_api::PutRequest { lease: LEASE, ..leased }).await.unwrap();
        self.store_lock();
        let reader = Secret::ReaderName.marker().into();
        self.administer(Request::KeepPlace { reader, revision: first_revision });
        let scope = QuotaScope::Prefix(Secret::QuotaPrefix.marker().into());
        let quota = Quota { scope, keys_max: Some(1), bytes_max: None };
        self.administer(Op::Bulk(BulkRequest::SetQuota(quota)));
        let child = format!("{ZNODE}/{}", Secret::ZnodeName.marker());
        for request in [
            ZnodeRequest::create_with_acl(ZNODE, OWNER_ACL),
            ZnodeRequest::create_with_acl(&child, OWNER_ACL),
            ZnodeRequest::set_data(ZNODE, Secret::ZnodeData.marker().as_bytes(), -1),
        ] {
            let answer = zookeeper_calls::ask(self, actor(Holder::ZnodeOwner), &request);
            assert_eq!(answer, Answer::Served);
        }
        let consumer_epoch = self.store_logs();
        let log_keys = [LOG_KEYS, NAME.as_bytes()].concat();
        // From level 13 on, the first key of the log is its head.
        let batch = service.state().read().scan(&log_keys, None).next().unwrap().0.to_vec();

        let full_revision = service.view().revision;
        self.change_records(vec![
            Operation::put(NAME, Secret::Value.marker()),
            Operation::delete("other/deleted"),
        ]);
        for log in [NAME, &Secret::LogName.name()].into_iter().filter(|_| deletes_logs) {
            self.write_log(log, LogAction::Delete);
        }
        let keys = vec![
            (NAME.into(), Secret::Value),
            (batch.into(), Secret::Message),
            (user.into(), Secret::PasswordHash),
            (znode::keys::data(ZNODE.as_bytes()).to_vec().into(), Secret::ZnodeData),
        ];
        Stored { first_revision, full_revision, consumer_epoch, keys }
    }
}

/// Tries every way as every holder, and fails on a disclosure. Returns each permitted disclosure
/// with its call, which shows that the ways work.
async fn assert_no_disclosure(level: u16, deletes_logs: bool) -> Vec<(String, Holder, Secret)> {
    let mut settings = Settings::default();
    settings.tuning.level_max = level;
    let cluster = Cluster::with_settings(settings).await;
    cluster.until(|| cluster.simulated().service(1).state().read().level() == level).await;
    let target = &Target { cluster: &cluster, node: 1, is_cut_off: false };
    let (holders, client) = (&target.create_holders().await, &cluster.client(1).await);

    let live = ways::live();
    let cells = live.iter().flat_map(|way| holders.iter().map(move |holder| (way, holder)));
    // The first wait ends when all watches are open, and the second when the secrets are stored.
    let barrier = &Barrier::new(live.len() * holders.len() + 1);
    let watches = join_all(cells.map(|(way, (holder, actor))| async move {
        let meanwhile = async {
            barrier.wait().await;
            barrier.wait().await;
        };
        (way, *holder, way.obtain(target, client, actor, meanwhile).await)
    }));
    let (mut results, stored) = tokio::join!(watches, async {
        barrier.wait().await;
        let stored = target.store_secrets(holders, deletes_logs).await;
        barrier.wait().await;
        stored
    });
    let later = ways::after(&stored);
    for way in &later {
        for (holder, actor) in holders {
            results.push((way, *holder, way.obtain(target, client, actor, async {}).await));
        }
    }

    let (mut permitted, mut leaks) = (Vec::new(), Vec::new());
    for (way @ Way { call, is_watch, .. }, holder, secrets) in results {
        for secret in secrets {
            if secret.is_open_to(holder, *is_watch) {
                permitted.push((call.clone(), holder, secret));
            } else {
                leaks.push(format!("{holder:?} obtains {secret:?} by {way:?}"));
            }
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
    permitted
}

#[tokio::test]
async fn every_call_discloses_each_kind_of_data_only_to_its_readers() {
    // Only below level 13 are messages keys, which a watch can deliver.
    let mut permitted = assert_no_disclosure(state::RELEASE_0_2_LEVEL - 1, false).await;
    permitted.extend(assert_no_disclosure(SUPPORTED_LEVEL, false).await);
    let (calls, obtained): (BTreeSet<_>, BTreeSet<_>) =
        permitted.into_iter().map(|(call, holder, secret)| (call, (holder, secret))).unzip();
    let expected = ways::calls_with_content();
    assert_eq!(calls.symmetric_difference(&expected).collect::<Vec<_>>(), [""; 0]);
    for (holder, secret) in Holder::USERS.into_iter().flat_map(|it| Secret::ALL.map(|s| (it, s))) {
        let is_open = secret.is_open_to(holder, true) || secret.is_open_to(holder, false);
        assert_eq!(obtained.contains(&(holder, secret)), is_open, "{holder:?} and {secret:?}");
    }
}

/// Regression: no test noticed a guard of deleted logs that ignored watches. Below level 13, the
/// last log leaves no key behind, so that only the history shows that the range was in use.
#[tokio::test]
async fn deleted_logs_stay_protected_in_the_history() {
    for (level, secret) in
        [(state::RELEASE_0_2_LEVEL - 1, Secret::Message), (SUPPORTED_LEVEL, Secret::LogName)]
    {
        let permitted = assert_no_disclosure(level, true).await;
        for (call, holder) in [("SCAN", Holder::Reader), ("WATCH", Holder::Watcher)] {
            assert!(permitted.contains(&(call.to_owned(), holder, secret)), "{call}");
        }
    }
}
