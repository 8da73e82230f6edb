//! Sessions and their deduplication windows.
//!
//! This module knows no deadlines. The leader tracks them, and expires a session with a command
//! that names the session's generation.
//!
//! A session's window starts at the lowest sequence number for which the client has no response.
//! The window caches the outcome of every executed command, so that a retry is answered without
//! being executed again.
//!
//! Invariants:
//! - A session ID is never reused, because the counter is part of the state.
//! - `window[i]` is the outcome of sequence number `lowest + i`, and `i < SESSION_WINDOW`.
//! - An outcome is `Queued` exactly while its claim is in a lock's queue.

use std::collections::{BTreeMap, VecDeque};

use engine::tree::{Tree, allocation_bytes};

use mutant::Mutant;

use crate::command::{Origin, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW};
use crate::hash::{Domain, ItemHash, low_word};
use crate::heap_size::collection_bytes;
use crate::lease::Leases;
use crate::outcome::{Outcome, TreeOutcome};
use crate::self_check::{CheckStatus, Sum};
use crate::session_key::{key_of, session_of_key};

/// The owner of every ZooKeeper session. No user has this ID, so only an administrator can end such
/// a session through another API. The session's nonce is its password, and `lowest` is the sequence
/// number of its next write.
pub(crate) const ZOOKEEPER_OWNER: u64 = u64::MAX;

/// The TTL of a ZooKeeper session that has ended, and whose znodes are still being deleted. Every
/// other session has a longer TTL.
const CLOSING_TTL_MS: u64 = 0;

/// A borrowed view of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SessionView<'a> {
    /// The session ID.
    pub session: u64,
    /// The session's generation, which increases each time the client retries opening the session.
    /// An expiry command takes effect only if it names the current generation.
    pub generation: u64,
    /// The session's TTL, in milliseconds.
    pub ttl_ms: u64,
    /// The label that the client chose.
    pub label: &'a [u8],
    /// The ID of the user who opened the session, or 0 if it was opened without authentication.
    pub user: u64,
}

impl SessionView<'_> {
    /// Returns whether a ZooKeeper client opened the session.
    pub fn is_zookeeper(&self) -> bool {
        self.user == ZOOKEEPER_OWNER
    }

    /// Returns whether the session has ended for its client, and only its znodes remain.
    pub fn is_closing(&self) -> bool {
        self.ttl_ms == CLOSING_TTL_MS
    }
}

#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) generation: u64,
    pub(crate) ttl_ms: u64,
    pub(crate) nonce: u128,
    pub(crate) lowest: u64,
    pub(crate) label: Box<[u8]>,
    pub(crate) user: u64,
    pub(crate) window: VecDeque<Option<CachedResponse>>,
}

/// The cached response to an executed command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CachedResponse {
    pub(crate) outcome: Outcome,
    /// A hash of the request, used to detect a reused sequence number. It is 0 if unknown; the
    /// initial format version (`FIRST_LEVEL`) stores no hash.
    pub(crate) fingerprint: u32,
}

impl CachedResponse {
    /// Encodes the response. The fingerprint occupies the upper half of the outcome's tag word.
    pub(crate) fn to_words(self) -> [u64; 3] {
        let words = self.outcome.to_words();
        let [tag, first, second] = words.expect("only outcomes of executed commands are recorded");
        [tag | u64::from(self.fingerprint) << 32, first, second]
    }

    /// The inverse of [`CachedResponse::to_words`]. Returns `None` for words that it never
    /// produces.
    pub(crate) fn from_words([tag, first, second]: [u64; 3]) -> Option<CachedResponse> {
        let outcome = Outcome::from_words([tag & u64::from(u32::MAX), first, second])?;
        let fingerprint = u32::try_from(tag >> 32).expect("the upper half fits in a u32");
        Some(CachedResponse { outcome, fingerprint })
    }
}

impl Session {
    fn view(&self, id: u64) -> SessionView<'_> {
        let Session { generation, ttl_ms, ref label, user, .. } = *self;
        SessionView { session: id, generation, ttl_ms, label, user }
    }

    /// Returns whether this is a ZooKeeper session that its client can still use.
    fn serves_zookeeper(&self) -> bool {
        self.user == ZOOKEEPER_OWNER && self.ttl_ms != CLOSING_TTL_MS
    }

    /// Iterates over the cached responses, each with its sequence number.
    pub(crate) fn responses(&self) -> impl Iterator<Item = (u64, CachedResponse)> {
        // `lowest + offset` cannot overflow for a cached response, because a command carried that
        // sequence number.
        let numbered = (0..).zip(&self.window);
        numbered.filter_map(|(offset, response)| Some((self.lowest + offset, (*response)?)))
    }

    fn hash(&self, id: u64) -> u128 {
        let words = [id, self.generation, self.ttl_ms];
        let nonce = [low_word(self.nonce), low_word(self.nonce >> 64)];
        let hash = ItemHash::new(Domain::Session).words(words).words(nonce).bytes(&self.label);
        if self.user == 0 { hash.finish() } else { hash.words([self.user]).finish() }
    }

    pub(crate) fn hash_with_window(&self, id: u64) -> u128 {
        let responses =
            self.responses().map(|(sequence, response)| hash_response(id, sequence, response));
        let sum = responses.fold(self.hash(id), u128::wrapping_add);
        sum.wrapping_add(hash_lowest(id, self.lowest))
    }

    /// Advances the session's deduplication window to `origin.lowest_unanswered`, and discards
    /// older cached responses. If a discarded response belongs to a waiting lock acquisition,
    /// appends its sequence number to `withdrawn`. Returns the change in the state hash.
    fn advance(&mut self, origin: Origin, withdrawn: &mut Vec<u64>) -> u128 {
        let Origin { session: id, lowest_unanswered, .. } = origin;
        let mut moved =
            hash_lowest(id, lowest_unanswered).wrapping_sub(hash_lowest(id, self.lowest));
        for sequence in self.lowest..lowest_unanswered {
            let Some(response) = self.window.pop_front() else { break };
            let Some(response) = response else { continue };
            moved = moved.wrapping_sub(hash_response(id, sequence, response));
            if response.outcome == Outcome::Queued {
                withdrawn.push(sequence);
            }
        }
        self.lowest = lowest_unanswered;
        moved
    }

    /// Locates a sequence number relative to the session's deduplication window.
    fn position(&self, sequence: u64) -> WindowPosition {
        match sequence.checked_sub(self.lowest) {
            None => WindowPosition::Below,
            Some(offset) if offset < SESSION_WINDOW => WindowPosition::At(
                usize::try_from(offset).expect("the offset is below the window size"),
            ),
            Some(_) => WindowPosition::Above,
        }
    }
}

enum WindowPosition {
    Below,
    At(usize),
    Above,
}

fn hash_lowest(id: u64, lowest: u64) -> u128 {
    ItemHash::new(Domain::Lowest).words([id, lowest]).finish()
}

fn hash_response(id: u64, sequence: u64, response: CachedResponse) -> u128 {
    ItemHash::new(Domain::CachedResponse).words([id, sequence]).words(response.to_words()).finish()
}

/// The result of looking up a command in its session's deduplication window.
pub(crate) enum Admission {
    /// The command is new: execute it and record its outcome.
    Execute,
    /// Reply with this outcome and do not execute the command.
    Reply(Outcome),
}

/// The session table. Its methods see only native sessions; the field `leases` holds the sessions
/// that represent leases.
///
/// Invariants:
/// - `sum` is the sum of the hashes of all sessions, including their windows.
/// - `nonces` contains the nonzero nonce of every live session.
#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) table: Tree<Session>,
    nonces: BTreeMap<u128, u64>,
    pub(crate) leases: Leases,
    /// The highest session number issued, to a native session or a lease.
    pub(crate) opened: u64,
    sum: Sum,
    /// The total length of all deduplication windows.
    window_slots: usize,
    /// The heap bytes of all labels.
    label_bytes: u64,
}

impl Sessions {
    pub(crate) fn new() -> Sessions {
        Sessions {
            table: Tree::new(),
            nonces: BTreeMap::new(),
            leases: Leases::default(),
            opened: 0,
            sum: Sum::default(),
            window_slots: 0,
            label_bytes: 0,
        }
    }

    /// Estimates the heap bytes of the sessions, their cached responses and the leases.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.table.memory_bytes()
            + self.label_bytes
            + collection_bytes::<Option<CachedResponse>>(self.window_slots)
            + collection_bytes::<(u128, u64)>(self.nonces.len())
            + self.leases.memory_bytes()
    }

    pub(crate) fn sum(&self) -> u128 {
        self.sum.total()
    }

    /// Continues the memory self-check, which recomputes the hashes of about `items_max` more
    /// sessions and cached responses; see [`super::self_check`].
    pub(crate) fn check(&mut self, items_max: usize) -> CheckStatus {
        self.sum.check(&self.table, items_max, |key, session| {
            (session.hash_with_window(session_of_key(key)), 1 + session.window.len())
        })
    }

    /// Flips one bit of one session, to simulate memory corruption; see [`super::State::flip`].
    #[cfg(any(test, feature = "simulated"))]
    pub(crate) fn flip(&mut self, choice: usize) -> bool {
        let ids: Vec<u64> = self.iter().map(|view| view.session).collect();
        let Some(id) = ids.get(choice % ids.len().max(1)) else { return false };
        self.table.get_mut(&key_of(*id)).expect("the lookup above found it").ttl_ms ^= 1;
        true
    }

    pub(crate) fn recompute_sum(&self) -> u128 {
        let hash =
            |(key, session): (&[u8], &Session)| session.hash_with_window(session_of_key(key));
        self.table.iter().map(hash).fold(0, u128::wrapping_add)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = SessionView<'_>> {
        self.from(0)
    }

    /// Iterates over the sessions whose ID is at least `id`.
    pub(crate) fn from(&self, id: u64) -> impl Iterator<Item = SessionView<'_>> {
        self.table.range(&key_of(id), None).map(|(key, session)| session.view(session_of_key(key)))
    }

    pub(crate) fn view(&self, id: u64) -> Option<SessionView<'_>> {
        self.table.get(&key_of(id)).map(|session| session.view(id))
    }

    pub(crate) fn open(&mut self, ttl_ms: u64, nonce: u128, label: &[u8], user: u64) -> Outcome {
        if let Some(&id) = self.nonces.get(&nonce) {
            return self.reopen(id);
        }
        let session = Session {
            generation: 1,
            ttl_ms: ttl_ms.clamp(SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX),
            nonce,
            lowest: 1,
            label: label.into(),
            user,
            window: VecDeque::new(),
        };
        let ttl_ms = session.ttl_ms;
        let id = self.opened + 1;
        self.opened = id;
        self.restore(id, session);
        Outcome::SessionOpened { session: id, generation: 1, ttl_ms }
    }

    fn reopen(&mut self, id: u64) -> Outcome {
        let session =
            self.table.get_mut(&key_of(id)).expect("every nonce belongs to a live session");
        self.sum.subtract(&key_of(id), session.hash(id));
        session.generation += 1;
        self.sum.add(&key_of(id), session.hash(id));
        let Session { generation, ttl_ms, .. } = *session;
        Outcome::SessionOpened { session: id, generation, ttl_ms }
    }

    /// Opens a ZooKeeper session, unless another session has this password as its nonce.
    pub(crate) fn open_zookeeper(&mut self, ttl_ms: u64, password: u128, label: &[u8]) -> Outcome {
        if self.has_nonce(password) {
            return Outcome::SessionUnknown;
        }
        self.open(ttl_ms, password, label, ZOOKEEPER_OWNER)
    }

    /// Returns whether `id` is a live ZooKeeper session with this password.
    pub(crate) fn has_password(&self, id: u64, password: u128) -> bool {
        let session = self.table.get(&key_of(id));
        session.is_some_and(|it| it.serves_zookeeper() && it.nonce == password)
    }

    /// Starts the next generation of a ZooKeeper session, if the password is right.
    pub(crate) fn resume(&mut self, id: u64, password: u128, ttl_ms: u64) -> Outcome {
        if !self.has_password(id, password) {
            return Outcome::SessionUnknown;
        }
        let session = self.table.get_mut(&key_of(id)).expect("the session was found above");
        self.sum.subtract(&key_of(id), session.hash_with_window(id));
        session.ttl_ms = ttl_ms.clamp(SESSION_TTL_MS_MIN, SESSION_TTL_MS_MAX);
        session.lowest = 1;
        self.sum.add(&key_of(id), session.hash_with_window(id));
        self.reopen(id)
    }

    /// Counts a write of a ZooKeeper session, or returns why the write must not be executed.
    pub(crate) fn redeem(&mut self, ticket: znode::Ticket) -> Result<(), Outcome> {
        let znode::Ticket { session: id, generation, sequence } = ticket;
        let session = self.table.get_mut(&key_of(id)).filter(|it| it.serves_zookeeper());
        let session = session.ok_or(Outcome::SessionUnknown)?;
        let is_checked = !mutant::is(Mutant::TicketNotChecked);
        if is_checked && generation != session.generation {
            return Err(Outcome::Tree(TreeOutcome::SessionMoved));
        }
        if is_checked && sequence != session.lowest || session.lowest == u64::MAX {
            return Err(Outcome::Tree(TreeOutcome::OutOfSequence));
        }
        let origin = Origin { session: id, sequence, lowest_unanswered: session.lowest + 1 };
        self.sum.add(&key_of(id), session.advance(origin, &mut Vec::new()));
        Ok(())
    }

    /// Ends a ZooKeeper session for its client, and returns the session's generation.
    pub(crate) fn begin_closing(&mut self, id: u64) -> u64 {
        let session = self.table.get_mut(&key_of(id)).expect("a closing session exists");
        self.sum.subtract(&key_of(id), session.hash(id));
        session.ttl_ms = CLOSING_TTL_MS;
        self.sum.add(&key_of(id), session.hash(id));
        session.generation
    }

    /// Removes a session and returns whether it existed. The caller must release the session's
    /// locks and withdraw its queued acquires.
    pub(crate) fn end(&mut self, id: u64) -> bool {
        let Some(session) = self.table.remove(&key_of(id)) else { return false };
        self.nonces.remove(&session.nonce);
        self.window_slots -= session.window.len();
        self.label_bytes -= allocation_bytes(session.label.len());
        self.sum.subtract(&key_of(id), session.hash_with_window(id));
        true
    }

    /// Advances the session's deduplication window, and decides whether the command is new or a
    /// retry. Waiting lock acquisitions may drop out of the window; their sequence numbers are
    /// appended to `withdrawn`.
    pub(crate) fn admit(
        &mut self,
        origin: Origin,
        fingerprint: u32,
        withdrawn: &mut Vec<u64>,
    ) -> Admission {
        let session = self.table.get_mut(&key_of(origin.session));
        let Some(session) = session.filter(|session| session.user != ZOOKEEPER_OWNER) else {
            return Admission::Reply(Outcome::SessionUnknown);
        };
        if origin.lowest_unanswered > session.lowest {
            let slots = session.window.len();
            self.sum.add(&key_of(origin.session), session.advance(origin, withdrawn));
            self.window_slots -= slots - session.window.len();
        }
        match session.position(origin.sequence) {
            WindowPosition::Below => Admission::Reply(Outcome::SequenceStale),
            WindowPosition::Above => Admission::Reply(Outcome::SequenceTooFar),
            WindowPosition::At(position) => match session.window.get(position) {
                Some(Some(response)) if response.fingerprint.min(fingerprint) == 0 => {
                    Admission::Reply(response.outcome)
                }
                Some(Some(response)) if response.fingerprint != fingerprint => {
                    Admission::Reply(Outcome::SequenceReused)
                }
                Some(Some(response)) => Admission::Reply(response.outcome),
                _ => Admission::Execute,
            },
        }
    }

    /// Caches the response to an executed command.
    ///
    /// Requires: [`admit`](Sessions::admit) returned [`Admission::Execute`] for it.
    pub(crate) fn record(&mut self, origin: Origin, response: CachedResponse) {
        let session = self
            .table
            .get_mut(&key_of(origin.session))
            .expect("an admitted command has a live session");
        let WindowPosition::At(position) = session.position(origin.sequence) else {
            panic!("an admitted sequence number is in the window");
        };
        if mutant::is(Mutant::AnswerForgotten) && response.outcome != Outcome::Queued
            || mutant::is(Mutant::AppendRepeated)
                && matches!(response.outcome, Outcome::Appended { .. })
        {
            return;
        }
        // Reserve no spare capacity for the first cached response, because many sessions only ever
        // acquire one lock.
        if session.window.capacity() == 0 {
            session.window.reserve_exact(position + 1);
        }
        while session.window.len() <= position {
            session.window.push_back(None);
            self.window_slots += 1;
        }
        let before = session.window[position].replace(response);
        assert_eq!(before, None, "a command is executed once");
        debug_assert!(session.window.len() as u64 <= SESSION_WINDOW);
        let hash = hash_response(origin.session, origin.sequence, response);
        self.sum.add(&key_of(origin.session), hash);
    }

    /// Replaces the cached `Queued` response of a lock acquire with its final outcome.
    ///
    /// Requires: the acquire was queued until now, and its session is live.
    pub(crate) fn resolve(&mut self, id: u64, sequence: u64, outcome: Outcome) {
        let session = self.table.get_mut(&key_of(id)).expect("a waiter has a live session");
        let WindowPosition::At(position) = session.position(sequence) else {
            panic!("a waiter's sequence number is in the window");
        };
        let queued = session.window[position].expect("a waiter's acquire was executed");
        assert_eq!(queued.outcome, Outcome::Queued, "only a queued acquire can be resolved");
        let resolved = CachedResponse { outcome, ..queued };
        session.window[position] = Some(resolved);
        let queued = hash_response(id, sequence, queued);
        let resolved = hash_response(id, sequence, resolved);
        self.sum.add(&key_of(id), resolved.wrapping_sub(queued));
    }

    /// Counts the queued lock acquires by scanning the cached responses of all sessions.
    pub(crate) fn queued_count(&self) -> usize {
        let responses = self.table.iter().flat_map(|(_, session)| session.responses());
        responses.filter(|(_, response)| response.outcome == Outcome::Queued).count()
    }

    /// Returns whether the session has a queued acquire with this sequence number.
    pub(crate) fn is_queued(&self, id: u64, sequence: u64) -> bool {
        let Some(session) = self.table.get(&key_of(id)) else {
            return false;
        };
        let WindowPosition::At(position) = session.position(sequence) else {
            return false;
        };
        let response = session.window.get(position).copied().flatten();
        response.is_some_and(|response| response.outcome == Outcome::Queued)
    }

    /// Returns whether a command from `origin` would get a reply without being executed, because
    /// its response is cached or already discarded.
    pub(crate) fn is_answered(&self, origin: Origin) -> bool {
        let session = self.table.get(&key_of(origin.session));
        session.is_some_and(|session| match session.position(origin.sequence) {
            WindowPosition::Below => true,
            WindowPosition::At(position) => matches!(session.window.get(position), Some(Some(_))),
            WindowPosition::Above => false,
        })
    }

    pub(crate) fn has_nonce(&self, nonce: u128) -> bool {
        self.nonces.contains_key(&nonce)
    }

    /// Inserts a new session or one from a snapshot.
    ///
    /// Requires: no session with this ID exists.
    pub(crate) fn restore(&mut self, id: u64, session: Session) {
        debug_assert!((1..=self.opened).contains(&id), "session IDs come from the counter");
        self.sum.add(&key_of(id), session.hash_with_window(id));
        if session.nonce != 0 {
            self.nonces.insert(session.nonce, id);
        }
        self.window_slots += session.window.len();
        self.label_bytes += allocation_bytes(session.label.len());
        self.table.add(&key_of(id), session);
    }
}
