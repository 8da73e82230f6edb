//! A simulated cluster that keeps the state of every revision, and changes during every request.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Write;
use std::rc::Rc;

use bytes::Bytes;
use ctl::outcome::Failure;
use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};
use protocol::{
    BatchPage, ChangePosition, ErrorCode, Event, Expiry, Item, KeyRange, LeaseStatus, LogChanges,
};
use state::RESERVED_KEYS;

use crate::follow::cluster::{Cluster, Page, Status};
use crate::format::{Header, KeyRecord, LeaseRecord, Omissions, Record, Writer};

pub(super) const CLUSTER: u128 = 7;
/// One of the prefixes of the simulated keys.
pub(super) const SKIPPED: &str = "skip/";

/// A handle to the simulated cluster.
#[derive(Clone)]
pub(super) struct Model(pub(super) Rc<RefCell<World>>);

pub(super) struct World {
    random: TestRng,
    pub(super) cluster: u128,
    /// The true time, and how far the cluster time is ahead of it.
    pub(super) now_ms: u64,
    pub(super) ahead_ms: u64,
    /// The revision at which the cluster has started.
    pub(super) start: u64,
    /// The last fencing token granted.
    pub(super) token: u64,
    /// The keys and the events of each revision from `start` on.
    pub(super) revisions: Vec<(BTreeMap<Bytes, Item>, Vec<Event>)>,
    pub(super) oldest: u64,
    pub(super) cursor: u64,
    /// All sessions by number, from 1 on.
    sessions: Vec<Session>,
    /// The chances, in percent, that a request is preceded by a write, and that it fails.
    pub(super) write_percent: u64,
    pub(super) failure_percent: u64,
    /// The chance that a request for leases is preceded by a compaction that ignores the cursor.
    pub(super) compaction_percent: u64,
    pub(super) is_denied: bool,
    /// A revision that watches cannot read, and their error.
    pub(super) unreadable: Option<(u64, ErrorCode)>,
}

struct Session {
    lease: Option<i64>,
    ended_revision: Option<u64>,
}

impl Model {
    pub(super) fn new(seed: u64) -> Model {
        let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
        Model(Rc::new(RefCell::new(World {
            random,
            cluster: CLUSTER,
            now_ms: 1_700_000_000_000,
            ahead_ms: 0,
            start: 0,
            token: 0,
            revisions: vec![Default::default()],
            oldest: 0,
            cursor: 0,
            sessions: Vec::new(),
            write_percent: 0,
            failure_percent: 0,
            compaction_percent: 0,
            is_denied: false,
            unreadable: None,
        })))
    }

    /// Lets other clients write, and then runs a request. A failed request has taken effect.
    fn request<T>(
        &self,
        serve: impl FnOnce(&mut World) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let world = &mut *self.0.borrow_mut();
        while world.below(100) < world.write_percent {
            world.write();
        }
        let response = serve(world);
        if world.is_denied {
            Err(failure(ErrorCode::PermissionDenied))
        } else if world.below(100) < world.failure_percent {
            Err(failure(ErrorCode::Unavailable))
        } else {
            response
        }
    }
}

impl World {
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.random.next_u64() % bound
    }

    pub(super) fn revision(&self) -> u64 {
        self.start + self.revisions.len() as u64 - 1
    }

    pub(super) fn time_ms(&self) -> u64 {
        self.now_ms + self.ahead_ms
    }

    /// Becomes a new cluster with the keys and leases of `records`, whose counters start at `first`.
    pub(super) fn recover(&mut self, records: Vec<KeyRecord>, first: u64) {
        self.sessions.clear();
        let mut keys = BTreeMap::new();
        for KeyRecord { key, value, expires_ms, lease, .. } in records {
            let session = match (lease, expires_ms) {
                (0, 0) => 0,
                (0, _) => Expiry::Time(expires_ms).to_word(),
                _ => self.session_of(Some(lease)),
            };
            let item =
                Item { value, create_revision: first, mod_revision: first, version: 1, session };
            keys.insert(key, item);
        }
        (self.cluster, self.revisions) = (self.cluster + 1, vec![(keys, Vec::new())]);
        (self.start, self.oldest, self.token, self.cursor) = (first, first, first, 0);
    }

    /// Creates one revision.
    pub(super) fn write(&mut self) {
        let mut keys = self.revisions.last().unwrap().0.clone();
        let (revision, mut changes) = (self.revision() + 1, Vec::new());
        if self.below(8) == 0 {
            changes.extend(self.end_session(&keys, revision).into_iter().map(|key| (key, None)));
        } else if self.below(20) == 0 {
            changes.extend(keys.keys().map(|key| (key.clone(), None)));
        }
        for _ in 0..u64::from(changes.is_empty()) * (1 + self.below(3)) {
            let (key, session) = self.key_and_expiry();
            let value = format!("secret-{revision}").into();
            let (create_revision, version) =
                keys.get(&key).map_or((revision, 1), |old| (old.create_revision, old.version + 1));
            let item = Item { value, create_revision, mod_revision: revision, version, session };
            changes.push((key, Some(item)));
        }
        let mut events = Vec::new();
        for (key, item) in changes {
            match &item {
                Some(item) => keys.insert(key.clone(), item.clone()),
                None => keys.remove(&key),
            };
            let (time_ms, user) = (self.time_ms(), String::new());
            events.push(Event { revision, time_ms, user, key, item, previous: None });
        }
        self.token += 1;
        self.revisions.push((keys, events));
    }

    /// The keys that a backup of `revision` holds.
    pub(super) fn records_at(&self, revision: u64, excluded: &[Bytes]) -> Vec<KeyRecord> {
        let record = |(key, item): (&Bytes, &Item)| {
            let (expires_ms, lease) = match item.end() {
                Expiry::Never => (0, 0),
                Expiry::Time(ms) => (ms, 0),
                Expiry::Session(session) => (0, self.sessions[index(session - 1)].lease?),
            };
            let (key, Item { value, create_revision, mod_revision, version, .. }) =
                (key.clone(), item.clone());
            Some(KeyRecord {
                key,
                value,
                expires_ms,
                lease,
                create_revision,
                mod_revision,
                version,
            })
        };
        let keys = self.revisions[index(revision - self.start)].0.iter();
        let keys = keys.filter(|(key, _)| !excluded.iter().any(|prefix| key.starts_with(prefix)));
        keys.filter_map(record).collect()
    }

    fn key_and_expiry(&mut self) -> (Bytes, u64) {
        let name = self.below(8).to_string();
        let key = |prefix: &[u8]| Bytes::from([prefix, name.as_bytes()].concat());
        match self.below(10) {
            0 => (key(&[RESERVED_KEYS, b"u"].concat()), 0),
            1 => (key(SKIPPED.as_bytes()), 0),
            2 => (key(b"key/"), (1 << 63) + self.now_ms + 5_000),
            3..=6 => (key(b"key/"), self.live_session()),
            _ => (key(b"key/"), 0),
        }
    }

    /// Returns a native session or a lease. There are few lease IDs, so they are reused.
    fn live_session(&mut self) -> u64 {
        let lease = Some(self.below(4).cast_signed()).filter(|id| *id != 0);
        self.session_of(lease)
    }

    fn session_of(&mut self, lease: Option<i64>) -> u64 {
        let is_it = |it: &Session| it.lease == lease && it.ended_revision.is_none();
        let index = self.sessions.iter().position(is_it).unwrap_or_else(|| {
            self.sessions.push(Session { lease, ended_revision: None });
            self.sessions.len() - 1
        });
        index as u64 + 1
    }

    /// Ends a session, and returns its keys.
    fn end_session(&mut self, keys: &BTreeMap<Bytes, Item>, revision: u64) -> Vec<Bytes> {
        let session = self.live_session();
        self.sessions[index(session - 1)].ended_revision = Some(revision);
        let keys = keys.iter().filter(|(_, item)| item.session == session);
        keys.map(|(key, _)| key.clone()).collect()
    }

    fn listing(&self) -> impl Iterator<Item = LeaseStatus> {
        (1..).zip(&self.sessions).filter_map(|(session, &Session { lease, ended_revision })| {
            let id = lease.filter(|_| ended_revision.is_none_or(|end| end > self.oldest))?;
            let remaining_ms = ended_revision.is_none().then_some(10_000);
            Some(LeaseStatus { session, id, ttl_s: 10, remaining_ms })
        })
    }
}

impl Cluster for Model {
    /// Pages are tiny, so that they often end within a revision.
    fn watch(&mut self, range: KeyRange, after: ChangePosition) -> Result<Page, Failure> {
        self.request(|world| {
            if after.revision < world.oldest {
                return Err(failure(ErrorCode::Compacted));
            } else if after.revision > world.revision() {
                return Err(failure(ErrorCode::FutureRevision));
            }
            let (mut upto, mut events) = (after, Vec::new());
            for _ in 0..=world.below(40) {
                let Some((_, changes)) =
                    world.revisions.get(index(upto.revision + 1 - world.start))
                else {
                    break;
                };
                if let Some((_, code)) = world.unreadable.filter(|it| it.0 == upto.revision + 1) {
                    return Err(failure(code));
                }
                let event = &changes[index(upto.changes)];
                events.extend(range.contains(&event.key).then(|| event.clone()));
                upto.changes += 1;
                if index(upto.changes) == changes.len() {
                    upto = (upto.revision + 1).into();
                }
            }
            Ok(Page { events, upto, more: upto.revision < world.revision() })
        })
    }

    /// The model has no logs.
    fn batches(&mut self, _: LogChanges) -> Result<BatchPage, Failure> {
        Ok(BatchPage::default())
    }

    fn status(&mut self) -> Result<Status, Failure> {
        self.request(|world| {
            let (revision, oldest_revision) = (world.revision(), world.oldest);
            let (token, time_ms, local_ms) = (world.token, world.time_ms(), world.now_ms);
            Ok(Status { revision, oldest_revision, token, time_ms, local_ms, local_error_ms: 0 })
        })
    }

    fn leases(&mut self, first_session: u64) -> Result<Vec<LeaseStatus>, Failure> {
        self.request(|world| {
            // Compact at the worst time: between the page and the listing that explains it.
            if world.below(100) < world.compaction_percent {
                world.oldest = world.revision();
            }
            Ok(world.listing().filter(|lease| lease.session >= first_session).collect())
        })
    }

    fn retain_after(&mut self, revision: u64) -> Result<(), Failure> {
        self.request(|world| {
            world.cursor = revision;
            Ok(())
        })
    }

    fn save(&mut self, excluded: &[Bytes], to: &mut dyn Write) -> Result<Header, Failure> {
        self.request(|world| {
            let (revision, created_ms) = (world.revision(), world.time_ms());
            let (cluster, token) = (world.cluster, world.token);
            let header = Header { cluster, revision, token, created_ms, has_tree: false };
            let record = |LeaseStatus { id, ttl_s, remaining_ms, .. }| {
                (
                    id,
                    Record::Lease(LeaseRecord {
                        id,
                        ttl_s,
                        remaining_ms: remaining_ms.unwrap_or(0),
                    }),
                )
            };
            let leases: BTreeMap<_, _> = world.listing().map(record).collect();
            let keys = world.records_at(revision, excluded).into_iter().map(Record::Key);
            let mut writer = Writer::begin(to, &header, &Omissions::default()).unwrap();
            for record in leases.into_values().chain(keys) {
                writer.push(&record).unwrap();
            }
            writer.finish().unwrap();
            Ok(header)
        })
    }
}

fn index(number: u64) -> usize {
    usize::try_from(number).unwrap()
}

fn failure(code: ErrorCode) -> Failure {
    Failure { code: Some(code), ..Failure::failed(format!("{code:?}")) }
}
